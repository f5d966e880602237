//! Brings lost blocks back from a repository (docs/protocols/storage-data.md#healing).
//!
//! No extent changes, so a block heals every file, clone and snapshot that shares it, even after it has been given up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use backup::{MaintenanceError, verify};
use bytes::Bytes;
use cluster::ClusterError;
use cluster::data::{Put, StoredBlock, given_up_digest};
use cluster::repair::{losses, unreadable};
use control::job::{JobError, JobKind, NeedsSecret, Progress};
use futures::{StreamExt as _, stream};
use namespace::{Losses, View};
use repo::{FoundBlock, PrivateKey, RecoveryKit, Secret};
use types::problem::{Remedy, Span};
use types::{
    Action, BlockId, BlockLocation, ErrorKind, Extent, Lin, Operation, PlacementGroup, Principal, Replica,
    ReplicaOperation, ReplicaState, Site, SiteId, text,
};
use wire::v1::HealReport;
use wire::{ErrorCode, Failure, JobName, invalid_setting, refused_setting, v1};

use crate::backups::Heal;
use crate::daemon::Member;

/// Lost blocks for each pass over the repository's `blocks` table.
const BATCH_BLOCKS: usize = 100_000;
/// The blocks that are downloaded and stored at a time.
const TRANSFERS_MAX: usize = 16;
/// The paths in a report.
const PATHS_MAX: usize = 100;
/// How long a check waits for the site. A client waits longer for the answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// The first pause between passes while the other job runs. It doubles, because each pass reads every extent.
const PAUSE_MIN: Duration = Duration::from_mins(1);
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// Starts a [`Heal`] job on this node, or only checks that one could read a backup.
///
/// # Errors
/// `InvalidRequest` if the key is that of no site. A check also fails if the site has no backup, or cannot be read.
pub async fn start(member: &Member, principal: Principal, request: v1::HealRequest) -> Result<v1::Job, Failure> {
    let v1::HealRequest { private_key, after_job, validate_only } = request;
    after_job.as_deref().map(parse_job_name).transpose()?;
    let key = <[u8; 32]>::try_from(&private_key[..]).map_err(|_| invalid_setting("a private key has 32 bytes"))?;
    let private = PrivateKey::new(Secret::new(key));
    let sites = member.state.read(|view| view.sites()).await?;
    let site = sites.into_iter().find(|site| site.data_key_public == private.public());
    let site = site.ok_or_else(|| invalid_setting("the recovery kit is that of no site of this cluster"))?;
    let kit = RecoveryKit { url: site.url.clone(), repository: site.repository, private };
    if validate_only {
        return Box::pin(check_readable(member, &site, kit)).await.map(|()| v1::Job::default());
    }
    let heal = Heal { site: site.id, site_name: site.name, after: after_job, kit: member.platform.seed.u64() };
    member.backups()?.heal_kits.start(member.jobs(), principal, &heal, kit, &member.background).await
}

async fn check_readable(member: &Member, site: &Site, kit: RecoveryKit) -> Result<(), Failure> {
    let name = Span::site(&site.name);
    if site.state.head.is_none() {
        return Err(refused_setting(text!("site {} has no backup yet, so nothing can come back from it", name)));
    }
    let opening = Box::pin(member.backups()?.maintainer.unlock_blocks(site, kit));
    let silent = |_| Failure::new(ErrorKind::Unavailable, ErrorCode::Site, text!("site {} does not answer", name));
    member.platform.clock.timeout(CHECK_TIMEOUT, opening).await.map_err(silent)??;
    Ok(())
}

fn parse_job_name(name: &str) -> Result<JobName, Failure> {
    name.parse().map_err(|_| invalid_setting(format!("{name:?} is not the name of a job")))
}

impl NeedsSecret for Heal {
    type Secret = RecoveryKit;

    fn secret_id(&self) -> u64 {
        self.kit
    }
}

impl JobKind for Heal {
    const NAME: &'static str = "heal";
    const ACTION: Action = Action::RestoreBlock;

    type Context = Arc<Member>;
    type Report = HealReport;

    fn subject(&self) -> String {
        self.site_name.clone()
    }

    /// The alerts about the lost blocks remain, and advise the way on.
    fn is_quiet(&self) -> bool {
        true
    }

    async fn run(&self, member: &Arc<Member>, progress: &Progress) -> Result<HealReport, JobError> {
        self.heal(member, progress).await.map_err(|error| match error {
            JobError::Failed(failure) => JobError::Failed(failure.remedy(Remedy::heal_from_site(&self.site_name))),
            interrupted @ JobError::Interrupted(_) => interrupted,
        })
    }
}

impl Heal {
    #[runtime::boxed]
    async fn heal(&self, member: &Member, progress: &Progress) -> Result<HealReport, JobError> {
        let Some(kit) = member.backups()?.heal_kits.of(self) else {
            let message = "its key was lost with the process that had it. What has been healed stays so";
            return Err(JobError::Failed(Failure::new(ErrorKind::Conflict, ErrorCode::NoGrant, message)));
        };
        let after = self.after.as_deref().map(parse_job_name).transpose()?;
        let mut healer = Healer { member, site: self.site, kit: &kit, progress, report: HealReport::default() };
        let mut pause = PAUSE_MIN;
        loop {
            progress.begin("waiting for the disk");
            let is_last = match &after {
                Some(name) => member.platform.clock.timeout(pause, member.jobs().ended(name)).await.is_ok(),
                None => true,
            };
            let refusal = Box::pin(healer.pass()).await?;
            if is_last {
                let nodes = member.survey.nodes().await.map_err(Failure::from)?;
                member.state.read(move |view| check_no_disk_is_awaited(&view, &nodes)).await.map_err(Failure::from)?;
                return refusal.map_or(Ok(healer.report), |failure| Err(failure.into()));
            }
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

/// Fails if some data is only on disks that have failed, but have not been given up. It does not count as lost, and so is not healed.
fn check_no_disk_is_awaited(view: &View, nodes: &[v1::NodeStatus]) -> Result<(), ClusterError> {
    const REPAIRS_CHECKED: usize = 100;
    let count = |losses: Losses| losses.count(|_| true, REPAIRS_CHECKED).map(|count| count.blocks);
    if count(unreadable(view, nodes)?)? <= count(losses(view)?)? {
        return Ok(());
    }
    let message =
        "some data is only on a disk or a node that has failed, and is healed only once that has been given up";
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::LastReplicas, message).remedy(Remedy::replace_a_disk()).into())
}

struct Healer<'a> {
    member: &'a Member,
    site: SiteId,
    kit: &'a RecoveryKit,
    progress: &'a Progress,
    /// Counts the healed blocks of all passes, and the damaged files of the last.
    report: HealReport,
}

/// The lost blocks of some files.
#[derive(Default)]
struct Batch {
    extents: BTreeMap<BlockId, Extent>,
    files: Vec<DamagedFile>,
    next: Option<Lin>,
}

struct DamagedFile {
    path: Bytes,
    blocks: Vec<BlockId>,
}

impl Batch {
    fn read(view: &View, after: Option<Lin>) -> Result<Self, ClusterError> {
        let losses = losses(view)?;
        let mut batch = Self { next: after, ..Self::default() };
        while batch.next.is_some() && batch.extents.len().max(batch.files.len()) < BATCH_BLOCKS {
            let page = losses.files(batch.next)?;
            for file in page.files {
                batch.files.push(DamagedFile { path: file.path, blocks: file.blocks.keys().copied().collect() });
                for (block, lost) in file.blocks {
                    batch.extents.insert(block, view.extent_to_heal(file.lin, lost.extent)?);
                }
            }
            batch.next = page.next;
        }
        Ok(batch)
    }
}

impl Healer<'_> {
    /// Heals what is lost now. Returns why the cluster has refused a block, if it has, so that one unwritable pool holds back no other.
    async fn pass(&mut self) -> Result<Option<Failure>, JobError> {
        self.report.damaged_files = 0;
        self.report.damaged_paths.clear();
        let mut refusal = None;
        let mut after = Some(Lin(0));
        while after.is_some() {
            self.progress.begin("searching");
            let batch = self.member.state.read(move |view| Batch::read(&view, after)).await.map_err(Failure::from)?;
            let healed = Box::pin(self.heal(&batch, &mut refusal)).await?;
            for file in batch.files.into_iter().filter(|file| !file.blocks.iter().all(|block| healed.contains(block))) {
                self.report.damaged_files += 1;
                if self.report.damaged_paths.len() < PATHS_MAX {
                    self.report.damaged_paths.push(file.path);
                }
            }
            after = batch.next;
        }
        Ok(refusal)
    }

    /// Returns the blocks of a batch that it has brought back.
    async fn heal(&mut self, batch: &Batch, refusal: &mut Option<Failure>) -> Result<BTreeSet<BlockId>, JobError> {
        let mut healed = BTreeSet::new();
        if batch.extents.is_empty() {
            return Ok(healed);
        }
        let member = self.member;
        let site = member.site(self.site).await.map_err(Failure::from)?;
        // A prune may have moved blocks since the last batch.
        let mut search = Box::pin(member.backups()?.maintainer.unlock_blocks(&site, self.kit.clone())).await?;
        let digests = batch.extents.values().map(|extent| search.keys().keyed(&extent.digest)).collect();
        let mut found = BTreeMap::new();
        Box::pin(search.find(digests, &mut found)).await.map_err(MaintenanceError::from)?;
        let mut transfers = Vec::new();
        let mut bytes_total = 0;
        for extent in batch.extents.values() {
            if let Some(block) = found.get(&search.keys().keyed(&extent.digest)) {
                bytes_total += u64::from(extent.block_length);
                transfers.push(transfer(member, extent, block));
            }
        }
        self.progress.begin_transfer("healing", bytes_total);
        let mut bytes_done = 0;
        let mut transfers = stream::iter(transfers).buffer_unordered(TRANSFERS_MAX);
        while let Some(outcome) = transfers.next().await {
            match outcome? {
                Transfer::Healed { block, bytes } => {
                    healed.insert(block);
                    self.report.healed_blocks += 1;
                    self.report.healed_bytes += bytes;
                    bytes_done += bytes;
                    self.progress.set_bytes(bytes_done);
                }
                Transfer::NoIntactCopy => {}
                Transfer::Refused(failure) => _ = refusal.get_or_insert(failure),
            }
        }
        Ok(healed)
    }
}

/// What became of a block that the repository lists.
enum Transfer {
    Healed { block: BlockId, bytes: u64 },
    NoIntactCopy,
    Refused(Failure),
}

#[runtime::boxed]
async fn transfer(member: &Member, extent: &Extent, block: &FoundBlock) -> Result<Transfer, MaintenanceError> {
    let Some(data) = block.read().await? else { return Ok(Transfer::NoIntactCopy) };
    let healed = Transfer::Healed { block: extent.block, bytes: data.len() as u64 };
    Ok(restore_block(member, extent.clone(), data)
        .await
        .map_or_else(|error| Transfer::Refused(error.into()), |()| healed))
}

/// Stores the uncompressed `data` of a lost block.
///
/// # Errors
/// The data does not match the block's digest, or its pool accepts no writes.
pub async fn restore_block(member: &Member, extent: Extent, data: Bytes) -> Result<(), ClusterError> {
    let block = extent.block;
    let (location, view) = member.state.read(move |view| view.block_location(block).map(|at| (at, view))).await?;
    let (from, pg, id) = match location {
        Some(BlockLocation::Replicas { pg, id }) => (BlockLocation::Replicas { pg, id }, pg, id),
        Some(BlockLocation::Lost) => (BlockLocation::Lost, extent.pg, block),
        // A block that has been freed or tiered meanwhile needs no healing.
        Some(BlockLocation::Cloud(_)) | None => return Ok(()),
    };
    let given_up = if from == BlockLocation::Lost { given_up_digest(view.clone(), block).await? } else { None };
    let encode = move || {
        let message = format!("the data is not block {block}");
        let invalid = || Failure::new(ErrorKind::InvalidRequest, ErrorCode::WrongDigest, message.clone());
        let digest =
            view.block_digest(id)?.or(given_up).filter(|digest| *digest == extent.digest).ok_or_else(invalid)?;
        let stored = verify::encode_block(&extent, &data).ok_or_else(invalid)?;
        Ok::<_, ClusterError>((view.placement_group(pg)?, StoredBlock { id: block, digest, stored }))
    };
    let (group, block) = runtime::blocking(encode).await?;
    if group.scheme.is_some() || from == BlockLocation::Lost {
        cluster::erasure::heal(&member.mover(), from, pg, block).await?;
    } else {
        restore_replicas(member, group, StoredBlock { id, ..block }).await?;
    }
    Ok(())
}

/// Stores a lost block in its placement group, and records the new replicas at once. The block would otherwise count as lost
/// until the next pass of repair.
async fn restore_replicas(member: &Member, group: PlacementGroup, block: StoredBlock) -> Result<(), ClusterError> {
    let id = block.id;
    let acknowledged = member.files.writer.replicate(Put { group: group.clone(), blocks: vec![block] }).await?;
    for (index, &Replica { node, volume, state, .. }) in group.replicas.iter().enumerate() {
        // A volume that has just joined the group may still be deleting a stray replica of the block.
        if acknowledged.contains(index) && state == ReplicaState::Active {
            let repaired = ReplicaOperation::Repaired { node, volume, blocks: vec![id] };
            member.state.propose(Operation::Replicas(repaired)).await?;
        }
    }
    Ok(())
}
