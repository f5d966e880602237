//! `holdfast status`: summarizes the health of the cluster, backups, repositories and snapshot schedules.

pub mod path;
pub mod repositories;

use policy::schedule;
use serde_json::{Value, json};
use types::{JobId, Timestamp};
use wire::v1::Exposure;
use wire::{AlertCode, JobName, v1};

use crate::commands::cluster;
use crate::commands::cluster::job;
use crate::commands::protection::settings::{self, Fields};
use crate::ui::problem;
use crate::ui::{Format, Output, row, text};
use crate::{CliError, Invocation, Result};

/// Headings for [`cells`], excluding the name column.
pub const COLUMNS: [&str; 4] = ["STATUS", "SCHEDULE", "LAST SUCCESS", "NEXT RUN"];

pub async fn run(invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    let (cluster, alerts) = futures::try_join!(client.status(), client.alerts())?;
    let health = cluster.health_name();
    // Without a quorum, or with damaged metadata, the other requests might only time out.
    let is_intact = cluster.nodes.iter().all(|node| node.metadata_damage.is_empty());
    let is_known = is_intact && !cluster.pools.is_empty() && !alerts.iter().any(|alert| alert.is(AlertCode::NoQuorum));
    let (schedules, jobs, sites, tiered) = if is_known {
        futures::try_join!(
            client.schedule_status(),
            client.unresolved_jobs(),
            client.verification_status(),
            client.tiering_status()
        )?
    } else {
        Default::default()
    };
    let has_shards = cluster.pools.iter().any(|pool| pool.holds_shards);
    let pools = if has_shards { client.pools().await? } else { v1::ListPoolsResponse::default() };
    let failures = alerts.iter().filter(|alert| alert.is_failure());
    let subjects: Vec<_> = failures.map(|alert| client::printable(alert.key().as_bytes()).to_string()).collect();
    let v1::ScheduleStatusResponse { policies, snapshot_schedules, exposures } = schedules;
    if output.format() == Format::Json {
        let values = |statuses: &[_]| is_known.then(|| statuses.iter().map(value).collect::<Vec<_>>());
        let site_records = if jobs.is_empty() { Vec::new() } else { client.sites().await? };
        let value = json!({
            "healthy": subjects.is_empty(),
            "alerts": cluster::health::alerts_value(&alerts),
            "cluster_health": health,
            "cluster": cluster::value(&cluster),
            "shard_pools": cluster::pool::erasure_value(&pools),
            "jobs": jobs.iter().map(|of| job::value(of, &site_records)).collect::<Vec<_>>(),
            "policies": values(&policies),
            "exposure": is_known.then(|| exposures.iter().map(exposure_value).collect::<Vec<_>>()),
            "tiering": is_known.then(|| tiering_value(&tiered)),
            "snapshot_schedules": values(&snapshot_schedules),
            "sites": is_known.then(|| sites.iter().map(repositories::value).collect::<Vec<_>>()),
        });
        output.result("", &value)?;
    } else {
        print_cluster(&cluster, &alerts, output)?;
        output.lines(cluster::pool::erasure_lines(&pools))?;
        output.lines(jobs.iter().map(job::status_line))?;
        for (kind, statuses) in [("POLICY", &policies), ("SNAPSHOT SCHEDULE", &snapshot_schedules)] {
            output.section(&[&[kind][..], &COLUMNS].concat(), statuses.iter().map(cells).collect())?;
        }
        print_exposures(&exposures, output)?;
        repositories::print(&sites, output)?;
        print_tiering(&tiered, output)?;
    }
    if subjects.is_empty() { Ok(()) } else { Err(CliError::Unhealthy { subjects: subjects.join(", ") }) }
}

fn print_cluster(cluster: &v1::ClusterStatus, alerts: &[v1::Alert], output: &mut Output) -> Result<()> {
    let health = cluster.health_name();
    let online = cluster.nodes.iter().filter(|node| node.reachable).count();
    let members = text::plural(cluster.nodes.len() as u64, "node");
    output.line(format!("Cluster {}: {health}, {online} of {members} up", cluster.cluster))?;
    output.lines(cluster::health::lines(alerts, cluster))
}

/// Returns the name and [`COLUMNS`] of a schedule, with times in its time zone.
pub fn cells(status: &v1::ScheduleStatus) -> Vec<String> {
    let spec = status.schedule.clone().unwrap_or_default();
    let zone = schedule::time_zone(spec.timezone.as_deref()).unwrap_or(jiff::tz::TimeZone::UTC);
    let local = |time| utc(time).to_zoned_datetime(zone.clone()).strftime("%F %T %Z").to_string();
    let expression = spec.expression.as_deref().unwrap_or("manual");
    let last_success = status.last_success.map_or_else(|| "never".to_owned(), local);
    row![status.name, status.states().join(", "), expression, last_success, text::or_dash(status.next_run.map(local))]
}

/// Returns the status of a schedule for JSON output. Times are RFC 3339, in UTC.
pub fn fields(status: &v1::ScheduleStatus) -> Fields {
    let time = |time: Option<_>| json!(time.map(|time| utc(time).to_string()));
    vec![
        ("health", json!(status.health_name())),
        ("problem", json!(status.problem.as_ref().map(problem::value))),
        ("warnings", problem::values(&status.warnings)),
        ("consecutive_failures", json!(status.consecutive_failures)),
        ("last_success", time(status.last_success)),
        ("next_run", time(status.next_run)),
        ("running_job", json!(status.running_job.map(|id| JobName::backup(JobId(id)).to_string()))),
    ]
}

fn value(status: &v1::ScheduleStatus) -> Value {
    let settings = settings::schedule_fields(status.schedule.clone().unwrap_or_default().into());
    Value::from_iter([vec![("name", json!(status.name))], settings, fields(status)].concat())
}

fn utc(time: v1::Timestamp) -> jiff::Timestamp {
    schedule::utc(Timestamp { seconds: time.seconds, nanoseconds: 0 })
}

/// Prints the changes that have not reached a site, in one row for each policy and site.
fn print_exposures(exposures: &[Exposure], output: &mut Output) -> Result<()> {
    let row = |of: &Exposure| {
        let mode = if of.continuous { "continuous" } else { "backups" };
        let point = text::time_of(of.recovery_point).map_or_else(|| "none".to_owned(), text::time);
        vec![of.policy.clone(), of.site.clone(), mode.to_owned(), point, exposure_summary(of)]
    };
    let headings = ["EXPOSURE", "SITE", "PROTECTION", "RECOVERY POINT", "UNPROTECTED"];
    output.section(&headings, exposures.iter().map(row).collect())
}

/// Describes the unprotected changes in a few words.
fn exposure_summary(exposure: &Exposure) -> String {
    if !exposure.changed {
        return "nothing".to_owned();
    }
    let files = text::plural(exposure.files, "file");
    let bytes = text::bytes(exposure.bytes);
    let bound = if exposure.truncated { "at least " } else { "" };
    format!("{} s, {bound}{files}, {bytes}", exposure.age.map_or(0, wire::whole_seconds))
}

fn exposure_value(exposure: &Exposure) -> Value {
    json!({
        "policy": exposure.policy,
        "site": exposure.site,
        "continuous": exposure.continuous,
        "recovery_point": text::exact_time_of(exposure.recovery_point),
        "changed": exposure.changed,
        "unprotected_seconds": exposure.age.map_or(0, wire::whole_seconds),
        "unprotected_files": exposure.files,
        "unprotected_bytes": exposure.bytes,
        "truncated": exposure.truncated,
        "problem": exposure.problem.as_ref().map(problem::value),
    })
}

fn tiering_value(status: &v1::TieringStatus) -> Value {
    let site = |site: &v1::SiteTiering| {
        json!({
            "site": site.name,
            "has_tiering_key": site.has_tiering_key,
            "has_private_key": site.has_private_key,
            "tiered_blocks": site.tiered_blocks,
            "tiered_bytes": site.tiered_bytes,
        })
    };
    let problems = status.problems.iter().map(|(subject, note)| (subject.clone(), problem::value(note)));
    json!({ "sites": status.sites.iter().map(site).collect::<Vec<_>>(), "problems": Value::Object(problems.collect()) })
}

fn print_tiering(status: &v1::TieringStatus, output: &mut Output) -> Result<()> {
    let usage = |site: &v1::SiteTiering| {
        let key = match (site.has_private_key, site.has_tiering_key) {
            (true, _) => "the nodes hold its private key until the recovery has ended",
            (false, true) => "the nodes hold its tiering key",
            (false, false) => "this node lacks its tiering key",
        };
        format!("Site {}: {} tiered; {key}", site.name, text::bytes(site.tiered_bytes))
    };
    let sites =
        status.sites.iter().filter(|site| site.has_private_key || site.has_tiering_key || site.tiered_blocks > 0);
    let lines: Vec<_> = sites.map(usage).collect();
    if lines.is_empty() { Ok(()) } else { output.result(format!("\n{}", lines.join("\n")), &Value::Null) }
}
