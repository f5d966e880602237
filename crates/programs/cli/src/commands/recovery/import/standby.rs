//! `holdfast cluster follow`, `promote` and `demote`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use client::{Client, ClientError};
use runtime::Clock;
use serde_json::json;
use types::{Policy, Shrinkage, Site, Timestamp};
use wire::JobName;
use wire::v1::{self, PromoteRequest, RestoreJob, start_restore_request};

use super::recover::adopt_other_site;
use super::{Until, wait};
use crate::commands::cluster::job;
use crate::commands::protection::backup;
use crate::commands::protection::site::{AccessOptions, SiteOptions};
use crate::commands::recovery::repo::open::{RepositoryOptions, locate, read_kit};
use crate::ui::confirmation::Confirmation;
use crate::ui::problem;
use crate::ui::{Output, notify, text};
use crate::{CliError, Invocation, Result};

/// How often, and how many times, a demotion looks whether the journals have all changes.
const JOURNAL_POLL: Duration = Duration::from_millis(250);
const JOURNAL_POLLS_MAX: u32 = 120;

/// Arguments of `cluster follow`.
#[derive(Debug, Args)]
#[command(mut_arg("at_commit", |arg| arg.hide(true)), mut_arg("version_at", |arg| arg.hide(true)))]
#[command(mut_arg("deleted", |arg| arg.hide(true)), mut_group("RepositoryOptions", |group| group.required(false)))]
pub struct Follow {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Follow this policy; required if the repository has several
    #[arg(long)]
    policy: Option<String>,
    /// Start the job and return, rather than wait until the standby is up to date
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Arguments of `cluster promote`.
#[derive(Debug, Args)]
pub struct Promote {
    /// Only check what the promotion needs: the recovery point, credentials, other sites, addresses and space
    #[arg(long)]
    dry_run: bool,
    /// Rehearse: become writable without writing to a site, until `cluster follow` discards the changes
    #[arg(long, conflicts_with_all = ["force", "no_adopt", "new_authority", "kit", "credentials_file", "profile"])]
    test: bool,
    /// Give up the changes that the standby cannot apply; on a demoted cluster, do not check that it still owns its sites
    #[arg(long)]
    force: bool,
    /// Become writable without contacting the followed site, if that is lost; `site adopt` takes it over later
    #[arg(long)]
    no_adopt: bool,
    /// After a compromise: reject all certificates of the primary, turn NFS off, and leave out its passwords, links and notifications
    #[arg(long)]
    new_authority: bool,
    /// Fence the primary at the site of this recovery kit too, and adopt it; repeat it for each site
    #[arg(long, value_name = "FILE")]
    kit: Vec<PathBuf>,
    /// Read credentials that may write from this file [default: the environment, or else those of `cluster follow`]; give one
    /// for all sites or one for each, in the order of the kits; the followed site comes first unless its kit is given
    #[arg(long, value_name = "FILE")]
    credentials_file: Vec<PathBuf>,
    /// Use this AWS profile [default: AWS_PROFILE]
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub async fn follow(arguments: Follow, invocation: &mut Invocation) -> Result<()> {
    let Follow { repository, policy, detach, confirmation } = arguments;
    if repository.deleted {
        return Err(CliError::usage("a standby does not follow deleted backups"));
    }
    let client = invocation.connect().await?;
    let consequence = "This cluster becomes a read-only standby. Any changes that exist only here are discarded.";
    confirmation.require(consequence.to_owned()).await?;
    let started = if repository.is_selected() {
        let follow = v1::FollowRepository { policy: policy.unwrap_or_default(), has_kit: repository.kit()?.is_some() };
        client.start_restore(repository.grant(None, start_restore_request::Scope::Follow(follow)).await?).await?
    } else if policy.is_some() || repository.access().specifies_credentials() {
        return Err(CliError::usage("specify --kit, --site or --url, or no option at all to end a test"));
    } else {
        client.end_test().await?
    };
    if detach {
        return job::show(&started, &client, &mut invocation.output).await;
    }
    wait(&job::name(&started)?, Until::Serving, &client, &mut invocation.output).await
}

pub async fn promote(arguments: Promote, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let jobs = client.unresolved_jobs().await?;
    let mut restores = jobs.iter().filter(|job| !job.has_ended()).filter_map(v1::Job::unpack::<RestoreJob>);
    let Promote { dry_run, force, no_adopt, new_authority, test, .. } = arguments;
    let mut request = PromoteRequest { dry_run, force, no_adopt, new_authority, test, ..Default::default() };
    let followed = restores.find(|job| job.standby.is_some() && !test);
    let others = followed.map(|job| arguments.add_sites(&job, &mut request)).transpose()?.unwrap_or_default();
    if !dry_run && !test {
        let consequence = "This cluster becomes the primary. Another primary is fenced, and its changes that have not \
                           reached the site will be missing here.";
        arguments.confirmation.require(consequence.to_owned()).await?;
    }
    let response = client.promote(request).await?;
    let output = &mut invocation.output;
    if !response.checks.is_empty() {
        return show_checks(&response, output);
    }
    let Some(age) = age(&response) else {
        let line = if dry_run { "the cluster would become writable again" } else { "the cluster is writable again" };
        return output.summary(line, &json!({ "writable": !dry_run }));
    };
    let name: JobName = response.job.parse().map_err(|_| ClientError::missing("promote the cluster", "job"))?;
    if test {
        return wait(&name, Until::Serving, &client, output).await;
    }
    // Without the site, the newest recovery point is unknown.
    if !no_adopt {
        notify(output.format(), &age);
    }
    // A forced promotion fails although the cluster is promoted.
    let promoted = wait(&name, Until::Promoted, &client, output).await;
    if matches!(promoted, Err(CliError::PromotionLost)) {
        return promoted;
    }
    for (kit, options) in others {
        adopt_other_site(&client, &kit, options, output).await;
    }
    promoted
}

/// Says how old the files of a promotion are, if that is known.
fn age(response: &v1::PromoteResponse) -> Option<String> {
    let newest = text::time_of(response.newest_time)?;
    let age = text::between(newest, Timestamp { seconds: Clock::real().wall().seconds, nanoseconds: 0 });
    let [served, newest] = [text::time_of(response.served_time)?, newest].map(text::exact_time);
    Some(format!("the newest recovery point is {newest}, {age} ago; the standby has applied that of {served}"))
}

/// Prints the result of a dry run, and fails if the promotion would.
fn show_checks(response: &v1::PromoteResponse, output: &mut Output) -> Result<()> {
    let result =
        |check: &v1::PromotionCheck| check.outcome().as_str_name().trim_start_matches("OUTCOME_").to_lowercase();
    let detail = |check: &v1::PromotionCheck| check.detail.as_ref().map(problem::worded).unwrap_or_default();
    let rows = response.checks.iter().map(|check| vec![check.name.clone(), result(check), detail(check)]);
    output.text_table(&["CHECK", "RESULT", "DETAIL"], rows)?;
    let check = |of: &v1::PromotionCheck| json!({ "name": of.name, "result": result(of), "detail": of.detail.as_ref().map(problem::value) });
    let checks = response.checks.iter().map(check);
    let [newest, served] = [response.newest_time, response.served_time].map(text::exact_time_of);
    let value = json!({ "recovery_point": newest, "applied": served, "checks": Vec::from_iter(checks) });
    output.result(age(response).unwrap_or_default(), &value)?;
    let failed = response.checks.iter().filter(|check| check.outcome() == v1::promotion_check::Outcome::Failed);
    let subjects = Vec::from_iter(failed.map(|check| check.name.as_str())).join(", ");
    if subjects.is_empty() { Ok(()) } else { Err(CliError::Unhealthy { subjects }) }
}

impl Promote {
    /// Adds the credentials of the `followed` site and the kits of the others to a request. Returns the others' kits and options.
    fn add_sites(&self, followed: &RestoreJob, request: &mut PromoteRequest) -> Result<Vec<(PathBuf, SiteOptions)>> {
        let mut sites: Vec<(site::Location, _)> = Vec::new();
        for path in &self.kit {
            let kit = read_kit(path)?;
            let (location, settings) = locate(&kit.url, Some(&kit.url), &AccessOptions::default())?;
            // The URL does not decide, because two providers can have buckets of the same name.
            if followed.standby.as_ref().is_some_and(|standby| standby.repository == kit.repository.to_string()) {
                sites.push((followed.url.parse()?, None));
            } else {
                sites.push((location, Some((path, kit, settings))));
            }
        }
        if sites.iter().all(|(_, other)| other.is_some()) {
            sites.insert(0, (followed.url.parse()?, None));
        }
        let mut others = Vec::new();
        for (index, (location, other)) in sites.into_iter().enumerate() {
            let credentials_file = self.credentials_file.get(index).or(self.credentials_file.last()).cloned();
            let options = SiteOptions { credentials_file, profile: self.profile.clone(), ..SiteOptions::default() };
            let credentials =
                location.provider().map(|_| options.credentials(&location)).transpose()?.unwrap_or_default();
            let Some((path, kit, settings)) = other else {
                let is_found = !matches!(credentials.identity, None | Some(site::Identity::Ambient));
                request.credentials = is_found.then(|| credentials.into());
                continue;
            };
            request.other_sites.push(v1::RepositoryGrant {
                url: location.to_string(),
                settings: Some(settings.into()),
                repository: kit.repository.to_string(),
                private_key: kit.private.expose().to_vec().into(),
                credentials: Some(credentials.into()),
            });
            others.push((path.clone(), options));
        }
        Ok(others)
    }
}

pub async fn demote(force: bool, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    client.demote(v1::DemoteRequest { force }).await?;
    let advice = "the cluster is read-only; do not promote the standby before this command has succeeded";
    notify(invocation.output.format(), &advice);
    wait_for_journals(&client).await?;
    let sites = client.sites().await?;
    // A promotion pauses the policies whose files the cluster lacks. A backup of one could expire the last that has them.
    let (paused, policies): (Vec<_>, Vec<_>) =
        client.policies().await?.into_iter().partition(|policy| policy.spec.schedule.paused);
    for name in paused.iter().map(|policy| &policy.spec.name) {
        let warning = format!("policy {name} is paused, and gets no backup: do not promote a standby that follows it");
        invocation.output.warn(warning);
    }
    if policies.len() > 1 {
        let warning =
            "a standby has the files of only one policy: `holdfast cluster promote --dry-run` there names the others";
        invocation.output.warn(warning);
    }
    for policy in policies {
        // A backup that is running may lack the last changes.
        for open in policy.targets.iter().filter_map(|target| target.open_job) {
            job::watch(&JobName::backup(open), &client, &invocation.output).await?;
        }
        let name = &policy.spec.name;
        let before = client.policy(name).await?;
        Box::pin(backup::run_now(&before, Shrinkage::Reject, false, false, &client, &mut invocation.output)).await?;
        let after = client.policy(name).await?;
        let base = |policy: &Policy, site: &Site| policy.target(site.id).map(|target| target.base);
        let is_behind = |site: &&Site| base(&after, site).is_some() && base(&after, site) == base(&before, site);
        for Site { name: site, .. } in sites.iter().filter(is_behind) {
            let advice = "do not promote a standby that follows it";
            invocation.output.warn(format!("site {site} did not get this backup of policy {name}: {advice}"));
        }
    }
    let exception = if paused.is_empty() { "" } else { ", except by the paused policies" };
    let advice = format!(
        "the files that the policies include are backed up{exception}: run `holdfast cluster promote` on the standby"
    );
    notify(invocation.output.format(), &advice);
    Ok(())
}

/// An interval that is later than the backup would keep the standby from using that backup as its base.
async fn wait_for_journals(client: &Client) -> Result<()> {
    for _ in 0..JOURNAL_POLLS_MAX {
        let exposures = client.schedule_status().await?.exposures;
        if !exposures.iter().any(|exposure| exposure.continuous && exposure.changed && exposure.problem.is_none()) {
            break;
        }
        Clock::real().sleep(JOURNAL_POLL).await;
    }
    Ok(())
}
