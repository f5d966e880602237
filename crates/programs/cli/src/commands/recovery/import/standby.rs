//! `holdfast cluster follow`, `promote` and `demote`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use client::{Client, ClientError};
use runtime::Clock;
use serde_json::json;
use types::{Policy, Shrinkage, Site, Timestamp};
use wire::JobName;
use wire::v1::{self, start_restore_request};

use super::{Until, wait};
use crate::commands::cluster::job;
use crate::commands::protection::backup;
use crate::commands::protection::site::SiteOptions;
use crate::commands::recovery::repo::open::RepositoryOptions;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{notify, warn};
use crate::ui::text;

/// How often, and how many times, a demotion looks whether the journals have all changes.
const JOURNAL_POLL: Duration = Duration::from_millis(250);
const JOURNAL_POLLS_MAX: u32 = 120;

/// Arguments of `cluster follow`.
#[derive(Debug, Args)]
#[command(mut_arg("at_commit", |arg| arg.hide(true)), mut_arg("version_at", |arg| arg.hide(true)))]
#[command(mut_arg("deleted", |arg| arg.hide(true)))]
pub struct Follow {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Follow this policy; required if the repository has several
    #[arg(long)]
    policy: Option<String>,
    /// Start the job and return, rather than wait until the standby is up to date
    #[arg(long)]
    detach: bool,
}

/// Arguments of `cluster promote`.
#[derive(Debug, Args)]
pub struct Promote {
    /// Only say how old the data is
    #[arg(long)]
    dry_run: bool,
    /// Give up the changes that the standby cannot apply; on a demoted cluster, do not check that it still owns its sites
    #[arg(long)]
    force: bool,
    /// Only stop following and become writable, without a site: for a rehearsal, or if the bucket is lost
    #[arg(long, conflicts_with_all = ["new_authority", "credentials_file", "profile"])]
    no_adopt: bool,
    /// After a compromise: reject all certificates of the primary, and leave out its passwords, share links and notifications
    #[arg(long)]
    new_authority: bool,
    /// Read credentials that may write from this file [default: the environment, or else those of `cluster follow`]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Use this AWS profile [default: AWS_PROFILE]
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
}

pub async fn follow(arguments: Follow, invocation: &mut Invocation) -> Result<(), CliError> {
    let Follow { repository, policy, detach } = arguments;
    if repository.deleted {
        return Err(CliError::usage("a standby does not follow deleted backups"));
    }
    let client = invocation.connect().await?;
    let follow = v1::FollowRepository { policy: policy.unwrap_or_default(), has_kit: repository.kit()?.is_some() };
    let started =
        client.start_restore(repository.grant(None, start_restore_request::Scope::Follow(follow)).await?).await?;
    if detach {
        return job::show(&started, &client, &mut invocation.output).await;
    }
    wait(&job::name(&started)?, Until::Serving, &client, &mut invocation.output).await
}

pub async fn promote(arguments: Promote, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let jobs = client.unresolved_jobs().await?;
    let mut restores = jobs.iter().filter(|job| !job.has_ended()).filter_map(v1::Job::unpack::<v1::RestoreJob>);
    let followed = restores.find(|job| job.standby.is_some());
    let credentials = followed.map(|job| arguments.credentials(&job.url)).transpose()?.flatten();
    let Promote { dry_run, force, no_adopt, new_authority, .. } = arguments;
    let response = client
        .promote(v1::PromoteRequest { dry_run, force, credentials, no_adopt, new_authority, ..Default::default() })
        .await?;
    let output = &mut invocation.output;
    let (Some(served), Some(newest)) = (text::time_of(response.served_time), text::time_of(response.newest_time))
    else {
        let line = if dry_run { "the cluster would become writable again" } else { "the cluster is writable again" };
        return output.summary(line, &json!({ "writable": !dry_run }));
    };
    let age = text::between(newest, Timestamp { seconds: Clock::real().wall().seconds, nanoseconds: 0 });
    let [served, newest] = [served, newest].map(text::exact_time);
    let line = format!("the newest recovery point is {newest}, {age} ago; the standby has applied that of {served}");
    if dry_run {
        return output.result(line, &json!({ "recovery_point": newest, "applied": served }));
    }
    notify(output.format(), &line);
    let name: JobName = response.job.parse().map_err(|_| ClientError::missing("promote the cluster", "job"))?;
    wait(&name, Until::Ended, &client, output).await
}

impl Promote {
    /// Returns `None` if neither an option nor the environment names credentials.
    fn credentials(&self, url: &str) -> Result<Option<v1::SiteCredentials>, CliError> {
        let (credentials_file, profile) = (self.credentials_file.clone(), self.profile.clone());
        let options = SiteOptions { credentials_file, profile, ..SiteOptions::default() };
        let credentials = options.credentials(&url.parse()?)?;
        let is_found = !matches!(credentials.identity, None | Some(site::Identity::Ambient));
        Ok(is_found.then(|| credentials.into()))
    }
}

pub async fn demote(force: bool, invocation: &mut Invocation) -> Result<(), CliError> {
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
        warn(invocation.output.format(), &warning);
    }
    if policies.len() > 1 {
        let warning =
            "a standby has the files of only one policy: `holdfast cluster promote --dry-run` there names the others";
        warn(invocation.output.format(), &warning);
    }
    for policy in policies {
        // A backup that is running may lack the last changes.
        for open in policy.targets.iter().filter_map(|target| target.open_job) {
            job::watch(&JobName::backup(open), &client, &invocation.output).await?;
        }
        let name = &policy.spec.name;
        let before = client.policy(name).await?;
        Box::pin(backup::run_now(&before, Shrinkage::Reject, false, false, &client, invocation)).await?;
        let after = client.policy(name).await?;
        let base = |policy: &Policy, site: &Site| policy.target(site.id).map(|target| target.base);
        for site in
            sites.iter().filter(|site| base(&after, site).is_some() && base(&after, site) == base(&before, site))
        {
            let warning = format!(
                "site {} did not get this backup of policy {name}: do not promote a standby that follows it",
                site.name
            );
            warn(invocation.output.format(), &warning);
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
async fn wait_for_journals(client: &Client) -> Result<(), CliError> {
    for _ in 0..JOURNAL_POLLS_MAX {
        let exposures = client.schedule_status().await?.exposures;
        if !exposures.iter().any(|exposure| exposure.continuous && exposure.changed && exposure.problem.is_none()) {
            break;
        }
        Clock::real().sleep(JOURNAL_POLL).await;
    }
    Ok(())
}
