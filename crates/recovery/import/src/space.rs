//! Refuses a job whose data cannot fit, before it writes any (docs/protocols/storage-data.md#room).
//!
//! A refusal cannot be overridden, so the estimates err on the low side. A job that runs out of space later waits.

use std::collections::BTreeSet;

use backup::Configuration;
use cluster::balance::assume_offline_room;
use cluster::data::PreviousBlocks;
use placement::Topology;
use repo::{Backup, ExtentRecord, FileRows, InodeRecord, InodeRow, RepoError, Repository, RowStream};
use types::problem::{Problem, Remedy, Span, Text};
use types::{
    Digest, ErasurePolicy, ErasureScheme, ErrorKind, FileKind, INLINE_LENGTH_MAX, Pool, PoolId, WritePriority,
    rounded_bytes, text,
};

use crate::copy::PARTS_IN_FLIGHT;
use crate::job::{Job, Scope};
use crate::plan::{Originals, Plan, Seen, UNIT_BYTES};
use crate::runner::WORKERS;
use crate::standby::clones::Position;
use crate::{ImportContext, ImportError, Result};

/// Blocks that are looked up on the previous volumes at a time.
const LOOKUP_BLOCKS: usize = 4096;
/// About the most that a node stores before it publishes anything, and so before it frees any previous block.
const IN_FLIGHT_BYTES: u64 = WORKERS as u64 * PARTS_IN_FLIGHT as u64 * UNIT_BYTES;
const DELETE_PREVIOUS: &str = "stop one node at a time, delete `previous/` in its volume directories and start it again, \
                               so that the blocks are downloaded instead";

/// The stored bytes of one copy of some data.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    /// The bytes in blocks that always stay replicated.
    small: u64,
    /// The bytes in blocks that may be coded.
    large: u64,
}

/// How a pool stores its blocks.
#[derive(Clone, Copy, Debug)]
struct Layout {
    replicas: u16,
    scheme: Option<ErasureScheme>,
}

/// Bytes on all volumes together.
#[derive(Debug, PartialEq, Eq)]
struct Shortage {
    needed: u64,
    available: u64,
}

/// Estimates the stored bytes of one replica of a file's extent.
pub fn stored_bytes(file: &InodeRecord, extent: &ExtentRecord) -> u64 {
    if file.size <= INLINE_LENGTH_MAX as u64 {
        return 0;
    }
    let block = extent.location.stored_estimate();
    block.saturating_mul(extent.length.into()).checked_div(extent.location.plain_length.into()).unwrap_or_default()
}

/// Fails if the restore of a path has not begun, and cannot fit.
pub async fn check_restore(context: &ImportContext, job: &Job, plan: &Plan) -> Result<()> {
    if !matches!(job.scope, Scope::Path(_)) || job.queue.plan.is_some() || plan.stored_bytes == 0 {
        return Ok(());
    }
    let room = assume_offline_room(context.host.topology().await?).background_room().unwrap_or(u64::MAX);
    // If another node has begun meanwhile, the missing room may be what it has written.
    if plan.stored_bytes <= room || context.job(job.id).await?.queue.plan.is_some() {
        return Ok(());
    }
    let message = format!(
        "the files do not fit into the cluster: they need at least {}, and {} are available; delete files or snapshots, \
         add capacity, or restore less",
        rounded_bytes(plan.stored_bytes),
        rounded_bytes(room)
    );
    Err(ImportError::rejected(ErrorKind::NoSpace, message))
}

/// Fails if the job's sources cannot fit with the pool settings that the recovery will restore.
pub async fn check_recovery(
    context: &ImportContext,
    job: &Job,
    from: &Repository,
    saved: &Configuration,
) -> Result<()> {
    let previous = context.host.previous_blocks();
    let previous_bytes = match previous {
        Some(previous) => previous.stored_bytes().await?,
        None => 0,
    };
    // A rehearsal leaves the previous volumes their space.
    let released = previous.filter(|_| previous_bytes > 0 && job.scope.adopts());
    if released.is_some() && job.scope.is_instant() {
        return Err(cannot_reuse_instantly(previous_bytes));
    }
    let mut reuse = Reuse { previous: released, pending: Vec::new(), bytes: 0, originals: Originals::default() };
    let demand = match Box::pin(measure(recovered_backups(job, from, saved)?, &mut reuse)).await {
        // The copy stage reports the damage, and recovers the other policies.
        Err(error) if error.is_damage() => return Ok(()),
        measured => measured?,
    };
    let topology = context.host.topology().await?;
    let layouts = layouts(&topology, saved);
    let room = Room { topology, layouts, priority: job.priority() };
    let message = if let Some(shortage) = room.shortage(demand, previous_bytes) {
        let tiers = !job.scope.is_instant() && saved.policies.iter().any(|policy| policy.spec.tiers());
        shortage.in_cluster(tiers)
    } else if let Some(shortage) = room.shortage_while_reusing(demand, reuse.bytes.min(previous_bytes)) {
        shortage.beside_previous(previous_bytes).into()
    } else {
        return Ok(());
    };
    Err(ImportError::rejected(ErrorKind::NoSpace, message))
}

/// A recall reads only from the sites, and the recovery would then delete the previous volumes unused.
fn cannot_reuse_instantly(previous_bytes: u64) -> ImportError {
    let message = text!(
        "an instant recovery cannot reuse the {} that the volumes have kept: omit {}, or {}",
        Span::bytes(previous_bytes),
        Span::setting("instant"),
        DELETE_PREVIOUS
    );
    ImportError::rejected(ErrorKind::InvalidRequest, message)
}

/// Returns what to add to the error of a job that waits for space, if previous volumes or a standby's test hold some of it.
pub async fn advice(context: &ImportContext, job: &Job, error: &ImportError) -> Option<Problem> {
    let lacks_space = matches!(error, ImportError::Cluster(error) if error.kind() == ErrorKind::NoSpace);
    if let Some(name) = job.standby().and_then(|standby| standby.test_snapshot.as_ref()).filter(|_| lacks_space) {
        return Some(Text::from("the test's files take space").remedy(Remedy::delete_snapshot(name)));
    }
    let previous = context.host.previous_blocks().filter(|_| lacks_space && job.is_importing())?;
    let bytes = rounded_bytes(previous.stored_bytes().await.ok().filter(|bytes| *bytes > 0)?);
    Some(
        text!(
            "the blocks of the lost cluster still take {}: to let the job continue, {}",
            Span::value(bytes),
            DELETE_PREVIOUS
        )
        .into(),
    )
}

impl Shortage {
    fn in_cluster(&self, tiers: bool) -> Problem {
        text!(
            "the data does not fit into this cluster: its replicas and shards need at least {}, \
             and the volumes have room for {}; make room, then repeat the command",
            Span::bytes(self.needed),
            Span::bytes(self.available)
        )
        .remedy(Remedy::add_disk())
        .with_remedies([Remedy::join_node(), Remedy::use_less_redundancy()])
        .with_remedies(tiers.then(Remedy::recover_instantly))
    }

    fn beside_previous(&self, previous_bytes: u64) -> String {
        format!(
            "the data does not fit beside the blocks of the lost cluster, which take {}: the recovery needs at least {}, and \
             the volumes have room for {}; add nodes or disks, or {DELETE_PREVIOUS}; then repeat the command",
            rounded_bytes(previous_bytes),
            rounded_bytes(self.needed),
            rounded_bytes(self.available)
        )
    }
}

/// What a recovery can write to.
struct Room {
    topology: Topology,
    layouts: Vec<Layout>,
    priority: WritePriority,
}

impl Room {
    /// Returns what is missing even if the previous volumes give up `freed` bytes.
    fn shortage(&self, demand: Demand, freed: u64) -> Option<Shortage> {
        let mut topology = self.topology.clone();
        let online: Vec<_> = topology.volumes.values_mut().filter_map(|volume| volume.space.as_mut()).collect();
        let freed_per_volume = freed.checked_div(online.len() as u64).unwrap_or(0);
        // The cluster has no files, so the blocks on its volumes will be deleted.
        for space in online {
            space.free_bytes = space.free_bytes.saturating_add(space.block_bytes).saturating_add(freed_per_volume);
        }
        let topology = assume_offline_room(topology);
        // Which files a rule governs is not known yet, so the most compact pool decides.
        let shortages: Option<Vec<_>> =
            self.layouts.iter().map(|layout| layout.shortage(demand, &topology, self.priority)).collect();
        shortages.into_iter().flatten().min_by_key(|found| found.needed)
    }

    /// Like [`Self::shortage`], but the `reused` bytes become free only after units have been stored. With room for less than
    /// all nodes store at once, each could wait for the space that the others take.
    fn shortage_while_reusing(&self, demand: Demand, reused: u64) -> Option<Shortage> {
        let nodes: BTreeSet<_> = self.topology.volumes.values().map(|volume| volume.node).collect();
        let in_flight = IN_FLIGHT_BYTES * nodes.len() as u64;
        let large = demand.large.min(in_flight);
        let first_units = Demand { small: demand.small.min(in_flight - large), large };
        self.shortage(demand, reused).or_else(|| self.shortage(first_units, 0))
    }
}

/// Adds up what a recovery deletes from the previous volumes as it proceeds. Blocks that no backup uses stay until its end.
struct Reuse<'a> {
    /// `None` if it deletes nothing.
    previous: Option<&'a PreviousBlocks>,
    /// Blocks to look up.
    pending: Vec<Digest>,
    /// The size of their replicas and shards. A block may count more than once, so this errs on the high side.
    bytes: u64,
    /// The blocks counted so far.
    originals: Originals,
}

impl Reuse<'_> {
    async fn add(&mut self, digest: Digest) -> Result<()> {
        self.pending.push(digest);
        if self.pending.len() >= LOOKUP_BLOCKS { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<()> {
        let digests = std::mem::take(&mut self.pending);
        let Some(previous) = self.previous else { return Ok(()) };
        let removable = Box::pin(previous.removable_bytes(&digests)).await?;
        self.bytes = self.bytes.saturating_add(removable);
        Ok(())
    }
}

/// Returns the sources whose data will be stored in the cluster, newest first.
fn recovered_backups(job: &Job, repository: &Repository, saved: &Configuration) -> Result<Vec<Backup>, RepoError> {
    let tiers = |name: &str| saved.policies.iter().any(|policy| policy.spec.name == name && policy.spec.tiers());
    let stored = job.sources.iter().filter(|source| !(job.scope.is_instant() && tiers(&source.policy)));
    stored.map(|source| repository.at(source.set, source.epoch)).collect()
}

/// Returns the layouts that the pools will have. The new cluster's own settings win, and what its nodes cannot meet is left out.
fn layouts(topology: &Topology, saved: &Configuration) -> Vec<Layout> {
    let Some(default) = topology.pools.iter().find(|pool| pool.id == PoolId::DEFAULT) else { return Vec::new() };
    let nodes = topology.eligible_nodes(&default.constraint);
    let layout = |old: &Pool| {
        let chosen = old.replicas_chosen.unwrap_or(old.replicas);
        let is_kept = old.id == PoolId::DEFAULT && default.replicas_fixed;
        let is_restored = old.replicas_fixed && !is_kept && usize::from(chosen) <= nodes;
        let scheme = default.erasure.or(old.erasure).map(|policy| policy.scheme);
        Layout {
            replicas: if is_restored { chosen } else { default.replicas },
            scheme: scheme.filter(|scheme| usize::from(scheme.shards()) <= nodes),
        }
    };
    let used = saved.pools.iter().filter(|old| old.pool.id == PoolId::DEFAULT || !old.directories.is_empty());
    let layouts: Vec<_> = used.map(|old| layout(&old.pool)).collect();
    if layouts.is_empty() { vec![layout(default)] } else { layouts }
}

impl Layout {
    fn shortage(self, demand: Demand, topology: &Topology, priority: WritePriority) -> Option<Shortage> {
        let spread_over = |nodes: u16, needed: u64| {
            let available =
                topology.room_for(&Pool::new(PoolId::DEFAULT, nodes), priority).saturating_mul(nodes.into());
            (needed > available).then_some(Shortage { needed, available })
        };
        let replicated = |bytes: u64| bytes.saturating_mul(self.replicas.into());
        let Some(scheme) = self.scheme else {
            return spread_over(self.replicas, replicated(demand.small.saturating_add(demand.large)));
        };
        let shards = u16::from(scheme.shards());
        let coded = (demand.large / u64::from(scheme.data).max(1)).saturating_mul(shards.into());
        spread_over(self.replicas.min(shards), replicated(demand.small).saturating_add(coded))
            .or_else(|| spread_over(shards, coded))
    }
}

/// A scan of the files of one backup.
struct Files<'a> {
    backup: &'a Backup,
    inodes: RowStream<InodeRow>,
    rows: FileRows,
    next: Option<InodeRow>,
}

impl<'a> Files<'a> {
    async fn open(backup: &'a Backup) -> Result<Self, RepoError> {
        let mut inodes = backup.inodes().await?;
        let next = inodes.next().await?;
        Ok(Self { backup, inodes, rows: FileRows::scan(backup).await?, next })
    }

    async fn count(&mut self, row: InodeRow, demand: &mut Demand, reuse: &mut Reuse<'_>) -> Result<()> {
        let Some(file) = row.inode.filter(|inode| inode.kind == FileKind::File) else { return Ok(()) };
        while let Some((offset, extent)) = self.rows.extent(row.lin).await? {
            let seen = reuse.originals.add(&file, Position { lin: row.lin, offset }, &extent);
            if matches!(seen, Seen::InOther(_)) {
                continue;
            }
            let is_large = extent.location.plain_length >= ErasurePolicy::BLOCK_LENGTH_MIN;
            let total = if is_large { &mut demand.large } else { &mut demand.small };
            *total = total.saturating_add(stored_bytes(&file, &extent));
            if reuse.previous.is_some() && seen == Seen::Nowhere {
                reuse.add(self.backup.keys().unkeyed(&extent.digest)).await?;
            }
        }
        Ok(())
    }
}

/// Adds up the files of some backups. A file that several have counts as it is in the first.
async fn measure(backups: Vec<Backup>, reuse: &mut Reuse<'_>) -> Result<Demand> {
    let mut scans = Vec::new();
    for backup in &backups {
        scans.push(Box::pin(Files::open(backup)).await?);
    }
    let mut demand = Demand::default();
    loop {
        let lowest = scans.iter().filter_map(|scan| Some(scan.next.as_ref()?.lin)).min();
        let Some(lin) = lowest else { return reuse.flush().await.map(|()| demand) };
        let mut is_counted = false;
        for scan in &mut scans {
            let Some(row) = scan.next.take_if(|row| row.lin == lin) else { continue };
            scan.next = scan.inodes.next().await?;
            if !is_counted {
                scan.count(row, &mut demand, reuse).await?;
                is_counted = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use placement::{Disposition, Space, Volume};
    use types::{Labels, NodeId, VolumeId};

    use super::*;

    /// Returns one node for each size.
    fn nodes(sizes: &[u64]) -> Topology {
        let seed = runtime::Seed::from_os();
        let mut topology = Topology::default();
        for (number, &bytes) in (1..).zip(sizes) {
            let id = VolumeId(seed.uuid());
            let space = Some(Space { capacity_bytes: bytes, free_bytes: bytes, block_bytes: 0 });
            let labels = Labels::default();
            let disposition = Disposition::Target;
            topology
                .volumes
                .insert(id, Volume { id, node: NodeId(number), labels, disposition, space, is_reconciled: true });
        }
        topology
    }

    #[test]
    fn recovery_needs_room_to_start_and_for_what_it_does_not_reuse() {
        let room = |free_bytes| {
            let layouts = vec![Layout { replicas: 1, scheme: None }];
            Room { topology: nodes(&[free_bytes]), layouts, priority: WritePriority::Client }
        };
        let demand = Demand { small: 0, large: 10 * IN_FLIGHT_BYTES };
        assert_eq!(room(IN_FLIGHT_BYTES).shortage_while_reusing(demand, 9 * IN_FLIGHT_BYTES), None);
        let unused_blocks = Shortage { needed: 10 * IN_FLIGHT_BYTES, available: 6 * IN_FLIGHT_BYTES };
        assert_eq!(room(IN_FLIGHT_BYTES).shortage_while_reusing(demand, 5 * IN_FLIGHT_BYTES), Some(unused_blocks));
        let one_unit = Shortage { needed: IN_FLIGHT_BYTES, available: UNIT_BYTES };
        assert_eq!(room(UNIT_BYTES).shortage_while_reusing(demand, 20 * IN_FLIGHT_BYTES), Some(one_unit));
    }

    #[test]
    fn offline_volume_may_have_room() {
        let mut topology = nodes(&[1000; 4]);
        topology.volumes.values_mut().next().unwrap().space = None;
        let topology = assume_offline_room(topology);
        let layout = Layout { replicas: 3, scheme: None };
        let shortage = |small| layout.shortage(Demand { small, large: 0 }, &topology, WritePriority::Background);
        assert_eq!(shortage(1200), None);
        assert!(shortage(1500).is_some(), "two replicas of each block are on the other nodes");
    }

    #[test]
    fn coded_data_fits_where_its_replicas_would_not() {
        let shortage = |scheme: Option<&str>, small, large, sizes: &[u64]| {
            let layout = Layout { replicas: 3, scheme: scheme.map(|scheme| scheme.parse().unwrap()) };
            layout.shortage(Demand { small, large }, &nodes(sizes), WritePriority::Background)
        };
        assert_eq!(shortage(Some("2+1"), 0, 1700, &[1000; 3]), None);
        assert_eq!(shortage(None, 0, 1700, &[1000; 3]), Some(Shortage { needed: 5100, available: 2850 }));
        assert_eq!(shortage(Some("2+1"), 200, 1700, &[1000; 3]), Some(Shortage { needed: 3150, available: 2850 }));
        let with_small_node = [1000, 1000, 1000, 1000, 100];
        assert_eq!(shortage(Some("3+2"), 0, 600, &with_small_node), Some(Shortage { needed: 1000, available: 475 }));
    }
}
