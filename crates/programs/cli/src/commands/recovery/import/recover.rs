//! `holdfast cluster recover`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use repo::RecoveryKit;
use restore::archive::Objects;
use restore::sites::is_before;
use restore::{Plan, Selection, Source, Spool};
use runtime::Files;
use site::ThawTier;
use site::settings::{from_kit_url, to_kit_url};
use types::problem::Remedy;
use types::{SiteSettings, Timestamp};
use wire::v1::{self, start_restore_request};

use super::{Until, wait};
use crate::commands::cluster::job;
use crate::commands::protection::site::SiteOptions;
use crate::commands::protection::site::{Address, adopt};
use crate::commands::recovery::repo::kit::{KIT_MODE, check_kit_path};
use crate::commands::recovery::repo::kits::{failure_at, newest_site};
use crate::commands::recovery::repo::open::{BackupOptions, RepositoryOptions, read_kit};
use crate::commands::recovery::thaw::{ArchivedJournal, DownloadOptions, thaw};
use crate::ui::{Output, notify, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `cluster recover`.
#[derive(Debug, Args)]
#[command(mut_arg("at_commit", |arg| arg.hide(true)), mut_arg("version_at", |arg| arg.hide(true)))]
pub struct Recover {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Serve as soon as the metadata is loaded, and download file data on demand and in the background
    #[arg(long, conflicts_with_all = ["thaw", "bandwidth_limit"])]
    instant: bool,
    /// Recover the newest backups or journal intervals at or before this time, such as 2027-01-05T10:41:07Z
    #[arg(long, value_name = "TIME", value_parser = text::parse_local_time)]
    at: Option<Timestamp>,
    /// If the repository is not where the kit says, write a new kit to this file [default: the kit's, plus ".new"]
    #[arg(long, value_name = "FILE", conflicts_with = "no_adopt")]
    new_kit: Option<PathBuf>,
    /// Rehearse: never write to the repository, and leave it with its owner
    #[arg(long)]
    no_adopt: bool,
    /// After a compromise: reject all certificates of the lost cluster, turn NFS off, and leave out its links and notifications
    #[arg(long)]
    new_authority: bool,
    #[command(flatten)]
    download: DownloadOptions,
    /// Start the job and return
    #[arg(long)]
    detach: bool,
}

pub async fn recover(arguments: Recover, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let mut others = arguments.repository.each()?;
    let (newest, answering) = match others.len() {
        1 => (0, Vec::new()),
        _ => Box::pin(newest_site(&others, arguments.at, &invocation.output)).await?,
    };
    let mut fallbacks = Vec::new();
    for other in answering.into_iter().filter_map(|index| others.get(index)) {
        fallbacks.push(other.access_to(None).await?);
    }
    let options = others.remove(newest);
    if let Some(tier) = arguments.download.thaw {
        Box::pin(thaw_policies(&options, arguments.at, tier, &invocation.output)).await?;
    }
    let adopt = !arguments.no_adopt;
    let at = arguments.at.map(Into::into);
    let Recover { instant, new_authority, .. } = arguments;
    let has_kit = options.kit()?.is_some();
    let cluster = v1::RecoverCluster { adopt, instant, at, has_kit, new_authority, deleted: options.deleted };
    let mut request = options.grant(None, start_restore_request::Scope::Cluster(cluster)).await?;
    request.fallbacks = fallbacks;
    arguments.download.apply(&mut request);
    if let Some(kit) = options.kit()?.filter(|_| adopt)
        && let Some(advice) = renew_kit(kit, arguments.new_kit.as_deref(), &request)?
    {
        invocation.output.warn(advice);
    }
    let started = client.start_restore(request).await?;
    if adopt && !others.is_empty() {
        let when = if arguments.detach { "the job adopts only one site" } else { "if this command is interrupted" };
        let advice = format!("{when}: afterwards, run `holdfast site adopt SITE --kit FILE` for the other sites");
        notify(invocation.output.format(), &advice);
    }
    if arguments.detach {
        return job::show(&started, &client, &mut invocation.output).await;
    }
    wait(&job::name(&started)?, Until::Serving, &client, &mut invocation.output).await?;
    for options in others.iter().filter(|_| adopt) {
        let Some(kit) = options.kit()? else { continue };
        adopt_other_site(&client, kit, options.access(), &invocation.output).await;
    }
    if arguments.instant && adopt && !others.is_empty() {
        let advice = "files are read from one site only: if it fails, run `holdfast fs recall / --kit FILE` with \
                      the kit of another";
        invocation.output.warn(advice);
    }
    Ok(())
}

/// Adopts a further site after a recovery or a promotion. A failure is only a warning.
pub async fn adopt_other_site(client: &client::Client, kit: &Path, options: SiteOptions, output: &Output) {
    let format = output.format();
    match Box::pin(adopt(client, kit, options, Address::OfKit)).await {
        Ok(name) => {
            notify(format, &format!("adopted site {name}; its continuous protection begins with the next backup"));
        }
        Err(error) => {
            let problem = failure_at(&format!("{}: not adopted", kit.display()), &error);
            output.warn_of(problem.remedy(Remedy::adopt_other_sites()));
        }
    }
}

/// Thaws what the newest recovery point of each policy needs. The job would wait for one policy after the other.
async fn thaw_policies(
    options: &RepositoryOptions,
    at: Option<Timestamp>,
    tier: ThawTier,
    output: &Output,
) -> Result<()> {
    let repository = options.open_head(output).await?;
    let backups = repository.backups().iter().filter(|backup| at.is_none_or(|at| is_before(backup.snapshot_time, at)));
    let mut objects = Objects::new();
    for policy in BTreeSet::from_iter(backups.map(|backup| &backup.policy)) {
        let point =
            BackupOptions::of_policy(options.clone(), policy, at).open(ArchivedJournal::Thaw(tier), output).await?;
        let info = point.backup.info();
        let source = Source { repository: point.repository, set: info.set, epoch: info.epoch };
        let spool = Spool::default();
        let plan = Plan::build(&source, &Selection::Everything, &Files::real(), spool.options("names")).await?;
        objects.extend(Box::pin(plan.summary()).await?.objects);
    }
    thaw(repository.site(), objects, tier, output).await
}

/// Writes a kit for the location in `request`, if the kit in `file` leads elsewhere. Returns what to tell the user.
fn renew_kit(file: &Path, target: Option<&Path>, request: &v1::StartRestoreRequest) -> Result<Option<String>> {
    let kit = read_kit(file)?;
    let settings: SiteSettings = request.settings.clone().unwrap_or_default().into();
    let (location, old) = from_kit_url(&kit.url)?;
    if (&location.to_string(), &old.endpoint, &old.account) == (&request.url, &settings.endpoint, &settings.account) {
        return Ok(None);
    }
    let target = target.map_or_else(|| PathBuf::from(format!("{}.new", file.display())), Path::to_owned);
    // An earlier attempt may have written it.
    if target == file || !read_kit(&target).is_ok_and(|earlier| earlier.repository == kit.repository) {
        check_kit_path(&target)?;
    }
    let renewed = RecoveryKit { url: to_kit_url(&request.url, &settings), ..kit };
    Files::real().write_atomic(&target, renewed.to_text().as_bytes(), KIT_MODE).map_err(|error| {
        CliError::usage(format!(
            "cannot write a recovery kit for the new location: {error}; choose a file with --new-kit"
        ))
    })?;
    let file = file.display();
    let target = target.display();
    Ok(Some(format!("{file} still leads to {location}: replace all its copies with the new recovery kit {target}")))
}
