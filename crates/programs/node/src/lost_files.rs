//! Lists the files with lost blocks, and the backups that have those blocks (docs/protocols/storage-data.md#lost-blocks).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use backup::verify::SiteBlocks;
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
pub const SITE_TIMEOUT: Duration = Duration::from_secs(60);
/// The leader doubles that time after each search that was too slow, up to this. A long journal takes minutes to read.
const SITE_TIMEOUT_MAX: Duration = Duration::from_hours(1);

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
    digests: BTreeSet<Digest>,
    /// Whether it has none of the others. That is unknown if it could not be read in time.
    is_complete: bool,
}

/// Looks up blocks at one site, which it opens on first use.
struct SiteLookup<'a> {
    member: &'a Member,
    site: Site,
    blocks: Option<SiteBlocks>,
}

impl<'a> SiteLookup<'a> {
    const fn new(member: &'a Member, site: Site) -> Self {
        Self { member, site, blocks: None }
    }

    async fn find(&mut self, wanted: &BTreeSet<Digest>, timeout: Duration) -> SiteContents {
        let Self { member, site, blocks } = self;
        let lookup = async {
            if blocks.is_none() {
                *blocks = Box::pin(member.backups().ok()?.maintainer.blocks_at(site.id)).await.ok()?;
            }
            let Some(blocks) = blocks else { return Some(()) };
            blocks.find(wanted).await.ok()
        };
        let is_complete = member.platform.clock.timeout(timeout, Box::pin(lookup)).await.is_ok_and(|end| end.is_some());
        let digests = blocks.as_mut().map(SiteBlocks::take_found).unwrap_or_default();
        SiteContents { site: site.clone(), digests, is_complete }
    }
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
    let mut lookups: Vec<_> = page.sites.into_iter().map(|site| SiteLookup::new(member, site)).collect();
    let sites = join_all(lookups.iter_mut().map(|lookup| lookup.find(&wanted, SITE_TIMEOUT))).await;
    Ok(ListLostFilesResponse {
        files: page.files.iter().map(|entry| entry.describe(&sites)).collect(),
        next_page_token: page.next.map(|lin| lin.0.to_string()).unwrap_or_default(),
    })
}

/// The leader's task that keeps [`Restorable`] up to date.
pub struct SiteSearcher {
    member: Arc<Member>,
    timeout: Duration,
}

impl SiteSearcher {
    pub const fn new(member: Arc<Member>) -> Self {
        Self { member, timeout: SITE_TIMEOUT }
    }
}

impl Task for SiteSearcher {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        let state = &self.member.state;
        let is_due = state.consensus.is_leader() && state.read_local(|view| Restorable::is_outdated(&view)).await?;
        if is_due && !search_sites(&self.member, self.timeout).await? {
            self.timeout = SITE_TIMEOUT_MAX.min(2 * self.timeout);
            return Ok(SEARCH_RETRY_DELAY);
        }
        self.timeout = SITE_TIMEOUT;
        Ok(SEARCH_POLL)
    }
}

/// Records whether a site has a block of a current file that has been given up, unless that is known. Returns false if only a site that
/// cannot be read could tell.
#[runtime::boxed]
pub async fn search_sites(member: &Member, timeout: Duration) -> Result<bool, ClusterError> {
    let read = |view: View| Ok::<_, ClusterError>(Restorable::is_outdated(&view)?.then(|| view.last_loss()));
    let Some(last_loss) = member.state.read(read).await? else { return Ok(true) };
    let sites = member.state.read(|view| view.sites()).await?;
    let mut found = Restorable { last_loss, evidence: None };
    let mut is_complete = true;
    let mut after = (!sites.is_empty()).then_some(Lin(0));
    let mut lookups: Vec<_> = sites.into_iter().map(|site| SiteLookup::new(member, site)).collect();
    while after.is_some() && found.evidence.is_none() {
        let read = move |view: View| Ok::<_, ClusterError>((losses(&view)?.files(after)?, view.state_time()));
        let (page, time) = member.state.read(read).await?;
        let mut given_up = BTreeMap::new();
        for file in &page.files {
            let current = file.blocks.values().filter(|lost| lost.is_current && lost.is_given_up);
            given_up.extend(current.map(|lost| (lost.extent.digest, (file.lin, &lost.extent))));
        }
        let wanted: BTreeSet<Digest> = given_up.keys().copied().collect();
        for lookup in lookups.iter_mut().filter(|_| !wanted.is_empty()) {
            let contents = lookup.find(&wanted, timeout).await;
            is_complete &= contents.is_complete;
            if let Some(&(file, extent)) = contents.digests.iter().find_map(|digest| given_up.get(digest)) {
                found.evidence =
                    Some(Evidence { site: contents.site.id, file, offset: extent.offset, block: extent.block, time });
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
        let unchecked = sites.iter().filter(|contents| !contents.is_complete && self.copy_at(contents).is_none());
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

    fn copy_at(&self, SiteContents { site, digests, .. }: &SiteContents) -> Option<v1::LostFileCopy> {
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
