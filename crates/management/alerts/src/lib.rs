//! The one list of alerts behind `holdfast status`, the console, metrics and notifications.
//!
//! Each crate has the checks of its own feature. This one runs them all, adds those of certificates, jobs and quotas, and links
//! consequences to their causes. It therefore sits above nearly every other crate.

mod causes;
pub mod disk_tasks;
mod losses;
mod quotas;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use auth::{Identity, Roots};
use cluster::health::HealthMonitor;
use cluster::net::Survey;
use cluster::status::{Scope, cluster_status};
use cluster::{ClusterError, ReplicatedState};
use control::{Task, wall_time};
use namespace::View;
use notify::{History, Notifier, Role};
use runtime::metrics::{Family, Gauge, Labels};
use runtime::{Clock, Metrics};
use types::problem::{Problem, Remedy, Span, Text};
use types::{Stored, Timestamp, User, text};
use wire::{AlertCode, Failure, JobName, v1};

/// Long, because replacing the CA involves every node and client.
const AUTHORITY_NOTICE_SECONDS: u64 = 365 * 86_400;

/// Computes the list of alerts on this node.
#[derive(Clone)]
pub struct Alerts {
    /// The replicated state, of which the checks read the local copy.
    pub state: ReplicatedState,
    /// Reports the status of each node.
    pub survey: Survey,
    /// This node's identity.
    pub identity: Identity,
    /// The time source.
    pub clock: Clock,
    /// The roots of the CA, whose expiry is checked.
    pub roots: tokio::sync::watch::Receiver<Roots>,
    /// Remembers when each alert began.
    pub history: History,
    /// Lets the checks of backups read no file while none changes.
    pub backup_cache: Arc<backup::AlertCache>,
    /// Has the credentials of sites, whose expiry is checked.
    pub secrets: Arc<backup::sites::Secrets>,
    /// This node's name.
    pub name: String,
}

impl Alerts {
    /// Returns the cluster's status with all alerts, most severe first. Works without a quorum.
    pub async fn evaluate(&self) -> Result<v1::ClusterStatus, ClusterError> {
        Box::pin(self.collect()).await.or_else(|error| self.of_damage().ok_or(error))
    }

    /// Returns what can be said without reading the state, if this node's metadata is damaged.
    pub fn of_damage(&self) -> Option<v1::ClusterStatus> {
        let damage = self.state.consensus.damage()?.to_string();
        let is_alone = self.state.consensus.status().members.len() <= 1;
        Some(self.unknown_status(vec![cluster::metadata_damage(&self.name, &damage, is_alone)]))
    }

    /// Returns a status without nodes and pools. The alerts say why they are unknown.
    fn unknown_status(&self, mut alerts: Vec<v1::Alert>) -> v1::ClusterStatus {
        self.history.date(&mut alerts, wall_time(&self.clock));
        let raft = self.state.consensus.status();
        v1::ClusterStatus {
            cluster: self.identity.cluster.to_string(),
            answered_by: self.state.node.0,
            leader: raft.leader.map(types::NodeId::get),
            term: raft.term,
            health: v1::ClusterHealth::Unavailable.into(),
            alerts,
            ..Default::default()
        }
    }

    async fn collect(&self) -> Result<v1::ClusterStatus, ClusterError> {
        let status = cluster_status(&self.survey, &self.identity, Scope::AllNodes).await;
        let unknown = |error| self.unknown_status(v1::Alert::of_check("nodes", Err::<Vec<_>, _>(error)));
        let mut status = status.unwrap_or_else(|error| self.of_damage().unwrap_or_else(|| unknown(error)));
        let now = wall_time(&self.clock);
        let mut alerts = std::mem::take(&mut status.alerts);
        alerts.extend(status.nodes.iter().filter_map(|node| of_node_certificate(node, status.nodes.len() == 1, now)));
        alerts.extend(status.nodes.iter().flat_map(|node| of_listener_certificates(node, now)));
        let root = self.roots.borrow().current();
        alerts.extend(root.ok().and_then(|root| of_authority(root.expires(), now)));
        let cache = Arc::clone(&self.backup_cache);
        let state = self.state.clone();
        let secrets = Arc::clone(&self.secrets);
        let complete = move |view: View| {
            alerts.extend(of_state(&state, &view, &cache, now));
            alerts.extend(v1::Alert::of_check("credentials of sites", secrets.expiry_alerts(&view, now)));
            let notifications = notify::alerts(&view, &mut alerts);
            alerts.extend(v1::Alert::of_check("notifications", notifications.map(|()| None)));
            Ok::<_, ClusterError>(alerts)
        };
        status.alerts = self.state.read_local(complete).await?;
        self.explain(status).await
    }

    /// Dates the alerts of a status, links them to their causes, and sorts them by severity.
    pub async fn explain(&self, mut status: v1::ClusterStatus) -> Result<v1::ClusterStatus, ClusterError> {
        if status.alerts.is_empty() {
            return Ok(status);
        }
        self.history.date(&mut status.alerts, wall_time(&self.clock));
        let explain = move |view: View| {
            causes::explain(&mut status, &view);
            status.alerts.sort_by_key(|alert| Reverse(alert.severity));
            Ok::<_, ClusterError>(status)
        };
        self.state.read_local(explain).await
    }
}

/// Runs each check of the replicated state, whether or not the others succeed. Performs blocking I/O.
fn of_state(state: &ReplicatedState, view: &View, cache: &backup::AlertCache, now: Timestamp) -> Vec<v1::Alert> {
    let expiring =
        |users: Vec<Stored<User>>| users.into_iter().filter_map(move |user| of_certificate(&user.value, now));
    [
        backup::alerts(view, now, cache),
        v1::Alert::of_check("jobs", of_jobs(view, now)),
        v1::Alert::of_check("recoveries", import::alerts(view, now)),
        v1::Alert::of_check("tiering", of_tiering(view)),
        v1::Alert::of_check("quotas", quotas::alerts(state, view)),
        v1::Alert::of_check("erasure coding", cluster::erasure::alerts(view)),
        v1::Alert::of_check("mounts", service::mount_losses::alerts(view)),
        v1::Alert::of_check("exports", rollback::missing_export_alerts(view)),
        v1::Alert::of_check("addresses", address::alerts(view)),
        v1::Alert::of_check("SMB shares", smb::alerts(view)),
        v1::Alert::of_check("file events", audit::retention_alert(view, now)),
        v1::Alert::of_check("certificates", view.records().map(expiring)),
    ]
    .concat()
}

/// Backups are missing here, because their failures are those of their policies.
fn of_jobs(view: &View, now: Timestamp) -> Result<Vec<v1::Alert>, ClusterError> {
    let mut jobs = control::job::list(view, now)?;
    jobs.retain(|job| !job.has_ended() || !job.problems.is_empty());
    jobs.iter_mut().try_for_each(|job| import::describe(view, job, now))?;
    let alert = |job: &v1::Job| {
        // A partial restore has left files without their data.
        let is_partial = job.state() == v1::JobState::Partial && job.kind != JobName::RESTORE;
        let code = if is_partial { AlertCode::JobPartial } else { AlertCode::JobFailed };
        let problems = Vec::from_iter(job.problems.iter().map(Problem::from));
        let alert = code.alert(&job.name, job_summary(job)).since(job.end_time).reporting(&problems);
        // The job's own problems advise its dismissal too, which cures nothing.
        let mut remedies = alert.typed_remedies();
        remedies.sort_by_key(|remedy| *remedy == Remedy::dismiss_job(&job.name));
        alert.with_remedies(remedies)
    };
    Ok(jobs.iter().filter(|job| !job.problems.is_empty()).map(alert).collect())
}

/// Of a restore's errors, gives the count and one example. The job lists more.
fn job_summary(job: &v1::Job) -> Text {
    let name = Span::job(&job.name);
    let v1::RestoreJob { failed, failures, .. } = job.unpack().unwrap_or_default();
    let Some(example) = failures.first().filter(|_| failed > 1) else {
        return text!("Job {}: {}.", name, Problem::join(job.problems.iter().map(Problem::from), "; ").text);
    };
    let others = job.problems.iter().filter(|problem| !failures.contains(problem));
    let shown = Problem::join(std::iter::once(example).chain(others).map(Problem::from), "; ");
    text!("Job {} has {}. For example: {}.", name, Span::count(failed, "error"), shown.text)
}

fn of_tiering(view: &View) -> Result<Vec<v1::Alert>, ClusterError> {
    let sites = view.sites()?;
    let alert = |(subject, problem): (String, v1::Problem)| {
        let problem = Problem::from(problem);
        let summary = text!("The tiering of {} fails: {}.", Span::value(&subject), problem.text.clone());
        let tests = sites.iter().map(|site| Remedy::test_site(&site.name));
        AlertCode::TieringFailing.alert(&subject, summary).preferring(tests).reporting(&[problem])
    };
    Ok(tiering::status(view, |_| true)?.problems.into_iter().map(alert).collect())
}

fn of_certificate(user: &User, now: Timestamp) -> Option<v1::Alert> {
    let is_certified = !user.revoked && user.expires != User::NEVER_CERTIFIED;
    if !is_certified || !auth::is_expiring(user.expires, user.lifetime_seconds, now) {
        return None;
    }
    let name = &user.name;
    let summary = expiry(text!("user {}", Span::user(name)), user.expires, now);
    // No certificate outlasts its account.
    let extension = user.ends.is_some_and(|ends| ends <= user.expires).then(|| Remedy::extend_account(name));
    Some(AlertCode::CertificateExpiring.alert(name, summary).preferring(extension))
}

fn of_node_certificate(status: &v1::NodeStatus, is_alone: bool, now: Timestamp) -> Option<v1::Alert> {
    let expires = Timestamp { seconds: status.certificate_expiry_time?.seconds, nanoseconds: 0 };
    let node = &status.node.as_ref()?.name;
    let summary =
        text!("{} Its automatic renewal has failed.", expiry(text!("node {}", Span::node(node)), expires, now));
    let alert = AlertCode::NodeCertificateExpiring.alert(node, summary);
    Some(if is_alone { alert.with_remedies([Remedy::read_node_log(node)]) } else { alert })
}

fn of_listener_certificates(status: &v1::NodeStatus, now: Timestamp) -> Vec<v1::Alert> {
    let alert = |v1::ListenerCertificate { listener, expiry_time }: &v1::ListenerCertificate| {
        let node = &status.node.as_ref()?.name;
        let owner = text!("the {} listener of node {}", Span::value(listener), Span::node(node));
        let summary = match expiry_time {
            Some(time) => expiry(owner, Timestamp { seconds: time.seconds, nanoseconds: 0 }, now),
            None => text!("The certificate of {} cannot be loaded, for the reason in that node's log.", owner),
        };
        let alert = AlertCode::ListenerCertificateExpiring.alert(&format!("{node}:{listener}"), summary);
        Some(alert.with_remedies([Remedy::replace_listener_certificate(node)]))
    };
    status.expiring_certificates.iter().filter_map(alert).collect()
}

fn of_authority(expires: Timestamp, now: Timestamp) -> Option<v1::Alert> {
    (expires.seconds_after(now) <= AUTHORITY_NOTICE_SECONDS).then(|| {
        AlertCode::AuthorityExpiring.alert("", expiry(text!("the cluster's certificate authority"), expires, now))
    })
}

fn expiry(owner: Text, expires: Timestamp, now: Timestamp) -> Text {
    let tense = if expires.seconds_after(now) == 0 { "expired" } else { "expires" };
    text!("The certificate of {} {} at {}.", owner, tense, Span::time(expires))
}

/// The task that evaluates the alerts, exports them as metrics and sends notifications.
pub struct AlertMonitor {
    alerts: Alerts,
    notifier: Notifier,
    /// Gets each status too, which spares it a survey of its own.
    health: HealthMonitor,
    interval: Duration,
    gauges: Family<Labels, Gauge>,
    exported: BTreeSet<Labels>,
}

impl AlertMonitor {
    /// Creates the task and registers its metric.
    pub fn new(
        alerts: Alerts,
        notifier: Notifier,
        health: HealthMonitor,
        interval: Duration,
        metrics: &Metrics,
    ) -> Self {
        let gauges = metrics.gauges("alert", "1 for each alert that holdfast status lists");
        Self { alerts, notifier, health, interval, gauges, exported: BTreeSet::new() }
    }

    fn export(&mut self, alerts: &[v1::Alert]) {
        // Metrics need no login, so they name no file. The encoder does not escape label values.
        let subject =
            |alert: &v1::Alert| alert.public_subject().replace(|c: char| c.is_control() || c == '"' || c == '\\', "_");
        let labels = |alert: &v1::Alert| {
            vec![("code", alert.code.clone()), ("severity", alert.severity().name()), ("subject", subject(alert))]
        };
        let current: BTreeSet<_> = alerts.iter().map(labels).collect();
        for cleared in self.exported.difference(&current) {
            self.gauges.remove(cleared);
        }
        for labels in &current {
            self.gauges.get_or_create(labels).set(1);
        }
        self.exported = current;
    }
}

impl Task for AlertMonitor {
    type Error = Failure;

    async fn step(&mut self, _: &Clock) -> Result<Duration, Failure> {
        let status = self.alerts.evaluate().await?;
        self.alerts.history.remember(&status.alerts);
        self.export(&status.alerts);
        self.health.export(&status);
        self.notifier.notify(&status, role(&status)).await?;
        Ok(self.interval)
    }
}

fn role(status: &v1::ClusterStatus) -> Role {
    let this = Some(status.answered_by);
    if !status.alerts.iter().any(|alert| alert.is(AlertCode::NoQuorum)) {
        return if status.leader == this { Role::Leader } else { Role::Follower };
    }
    let lowest =
        status.nodes.iter().filter(|node| node.reachable).filter_map(|status| Some(status.node.as_ref()?.id)).min();
    if lowest == this { Role::MinorityReporter } else { Role::Minority }
}
