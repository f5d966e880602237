//! Lists the files with lost blocks, and the backups that have those blocks (docs/protocols/storage-data.md#lost-blocks).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::ClusterError;
use cluster::repair::{Evidence, Restorable, losses, unreadable};
use cluster::status::{Scope, cluster_status};
use control::Task;
use futures::future::join_all;
use namespace::{LostFile, LostPage, View};
use runtime::Clock;
use tokio::sync::mpsc;
use tonic::Status;
use types::{Condition, Digest, Lin, Name, RecordUpdate, Site, SiteId};
use wire::v1;
use wire::v1::ListLostFilesResponse;

use crate::backups::coverage_failure;
use crate::daemon::Member;

/// The snapshots that the description of a file names.
const SNAPSHOTS_MAX: usize = 16;
/// A site that takes longer to look up the blocks of a page counts as unchecked.
const SITE_TIMEOUT: Duration = Duration::from_secs(60);

/// How often the leader checks whether the sites must be searched for blocks that were given up.
const SEARCH_POLL: Duration = Duration::from_secs(5);
/// The delay after a search that a site has not answered.
const SEARCH_RETRY_DELAY: Duration = Duration::from_mins(1);

/// A page of lost files, as far as the replicated state describes them.
struct Page {
    files: Vec<Entry>,
    sites: Vec<Site>,
    next: Option<Lin>,
}

struct Entry {
    file: LostFile,
    /// The newest backups of policies that were made of a version with the lost blocks.
    backups: Vec<NewestBackup>,
}

struct NewestBackup {
    site: SiteId,
    policy: String,
    number: u64,
}

/// The lost blocks that a site has.
struct SiteContents {
    site: Site,
    /// `None` if it could not be read.
    digests: Option<BTreeSet<Digest>>,
}

/// Returns the page of lost files after `after`. With `offline`, what no working disk can provide counts as lost.
pub async fn list(member: &Member, after: Option<Lin>, offline: bool) -> Result<ListLostFilesResponse, ClusterError> {
    let mut nodes = Vec::new();
    if offline {
        nodes = Box::pin(cluster_status(&member.survey, &member.identity, Scope::AllNodes)).await?.nodes;
    }
    let read = move |view: View| {
        let losses = if offline { unreadable(&view, &nodes)? } else { losses(&view)? };
        Page::read(&view, losses.files(after)?)
    };
    let page = member.state.read(read).await?;
    let wanted = page.digests();
    let sites = join_all(page.sites.into_iter().map(|site| Box::pin(look_up(member, site, &wanted)))).await;
    Ok(ListLostFilesResponse {
        files: page.files.iter().map(|entry| entry.describe(&sites)).collect(),
        next_page_token: page.next.map(|lin| lin.0.to_string()).unwrap_or_default(),
    })
}

async fn look_up(member: &Member, site: Site, wanted: &BTreeSet<Digest>) -> SiteContents {
    let Ok(backups) = member.backups() else { return SiteContents { site, digests: None } };
    let lookup = Box::pin(backups.maintainer.blocks_at(site.id, wanted));
    let digests = member.platform.clock.timeout(SITE_TIMEOUT, lookup).await.ok().and_then(Result::ok);
    SiteContents { site, digests }
}

/// The leader's task that keeps [`Restorable`] up to date.
pub struct SiteSearcher(pub Arc<Member>);

impl Task for SiteSearcher {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        let state = &self.0.state;
        let is_due = state.consensus.is_leader() && state.read_local(|view| Restorable::is_outdated(&view)).await?;
        Ok(if !is_due || search_sites(&self.0).await? { SEARCH_POLL } else { SEARCH_RETRY_DELAY })
    }
}

/// Records whether a site has a block of a current file that has been given up, unless that is known. Returns false if only a site that
/// cannot be read could tell.
#[runtime::boxed]
pub async fn search_sites(member: &Member) -> Result<bool, ClusterError> {
    let read = |view: View| Ok::<_, ClusterError>(Restorable::is_outdated(&view)?.then(|| view.last_loss()));
    let Some(last_loss) = member.state.read(read).await? else { return Ok(true) };
    let sites = member.state.read(|view| view.sites()).await?;
    let mut found = Restorable { last_loss, evidence: None };
    let mut is_complete = true;
    let mut after = (!sites.is_empty()).then_some(Lin(0));
    while after.is_some() && found.evidence.is_none() {
        let read = move |view: View| Ok::<_, ClusterError>((losses(&view)?.files(after)?, view.state_time()));
        let (page, time) = member.state.read(read).await?;
        let mut given_up = BTreeMap::new();
        for file in &page.files {
            let current = file.blocks.values().filter(|lost| lost.is_current && lost.is_given_up);
            given_up.extend(current.map(|lost| (lost.extent.digest, (file.lin, &lost.extent))));
        }
        let wanted: BTreeSet<Digest> = given_up.keys().copied().collect();
        for site in sites.iter().filter(|_| !wanted.is_empty()) {
            let digests = Box::pin(look_up(member, site.clone(), &wanted)).await.digests;
            is_complete &= digests.is_some();
            if let Some(&(file, extent)) = digests.iter().flatten().find_map(|digest| given_up.get(digest)) {
                found.evidence =
                    Some(Evidence { site: site.id, file, offset: extent.offset, block: extent.block, time });
                break;
            }
        }
        after = page.next;
    }
    let is_known = is_complete || found.evidence.is_some();
    if is_known {
        member.state.propose(RecordUpdate::default().put(Restorable::NAME, &found, Condition::Any)).await?;
    }
    Ok(is_known)
}

impl Page {
    fn read(view: &View, page: LostPage) -> Result<Self, ClusterError> {
        let mut files = Vec::new();
        for file in page.files {
            files.push(Entry { backups: newest_backups(view, &file)?, file });
        }
        let sites = if files.is_empty() { Vec::new() } else { view.sites()? };
        Ok(Self { files, sites, next: page.next })
    }

    fn digests(&self) -> BTreeSet<Digest> {
        self.files.iter().flat_map(|entry| entry.file.blocks.values()).map(|lost| lost.extent.digest).collect()
    }
}

fn newest_backups(view: &View, file: &LostFile) -> Result<Vec<NewestBackup>, ClusterError> {
    let mut backups = Vec::new();
    for policy in view.policies()? {
        for target in &policy.targets {
            if let Some((epoch, base)) = target.base.zip(target.base_snapshot)
                && let Some(definition) = &target.base_definition
                && file.snapshots.iter().any(|snapshot| snapshot.id == base)
                && target.base_unreadable.iter().all(|(unreadable, _)| *unreadable != file.lin)
            {
                let members = backup::members(&view.at(base)?, definition, vec![file.lin]);
                if !members.map_err(|error| coverage_failure(&error))?.is_empty() {
                    backups.push(NewestBackup { site: target.site, policy: policy.spec.name.clone(), number: epoch.0 });
                }
            }
        }
    }
    Ok(backups)
}

impl Entry {
    fn describe(&self, sites: &[SiteContents]) -> v1::LostFile {
        let file = &self.file;
        let given_up = file.blocks.values().filter(|lost| lost.is_given_up).count();
        let unchecked = sites.iter().filter(|contents| contents.digests.is_none());
        v1::LostFile {
            path: file.path.clone(),
            lin: file.lin.0,
            current: file.is_current,
            snapshots: file.snapshots.iter().rev().take(SNAPSHOTS_MAX).map(|snapshot| snapshot.name.clone()).collect(),
            snapshots_total: file.snapshots.len() as u64,
            lost_blocks: (file.blocks.len() - given_up) as u64,
            given_up_blocks: given_up as u64,
            copies: sites.iter().filter_map(|contents| self.copy_at(contents)).collect(),
            unchecked_sites: unchecked.map(|contents| contents.site.name.clone()).collect(),
        }
    }

    fn copy_at(&self, SiteContents { site, digests }: &SiteContents) -> Option<v1::LostFileCopy> {
        let digests = digests.as_ref()?;
        let newest = self.backups.iter().find(|newest| newest.site == site.id);
        self.file.blocks.values().all(|lost| digests.contains(&lost.extent.digest)).then(|| v1::LostFileCopy {
            site: site.name.clone(),
            policy: newest.map(|newest| newest.policy.clone()).unwrap_or_default(),
            backup: newest.map(|newest| newest.number),
        })
    }
}

/// Sends the blocks at or below `root` that are known to be lost or given up, which a walk of the current files does not
/// reach: those that only snapshots use, or all of them if `with_current`. Blocks, until the receiver is dropped.
pub fn send_known(
    view: &View,
    root: &[Name],
    with_current: bool,
    sender: &mpsc::Sender<Result<v1::LostBlock, Status>>,
) -> Result<(), ClusterError> {
    let losses = losses(view)?;
    let mut after = Some(Lin(0));
    while after.is_some() && !sender.is_closed() {
        let page = losses.files(after)?;
        for file in page.files.into_iter().filter(|file| is_within(&file.path, root)) {
            for lost in file.blocks.into_values().filter(|lost| with_current || !lost.is_current) {
                let extent = view.extent_to_heal(file.lin, lost.extent)?;
                let block = v1::LostBlock { path: file.path.clone(), extent: Some(extent.into()) };
                if runtime::send_blocking(sender, Ok(block)).is_err() {
                    return Ok(());
                }
            }
        }
        after = page.next;
    }
    Ok(())
}

fn is_within(path: &[u8], root: &[Name]) -> bool {
    let mut names = path.split(|byte| *byte == b'/').skip(1);
    root.iter().all(|name| names.next() == Some(name.as_bytes()))
}
