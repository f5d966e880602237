//! Refuses a job whose data cannot fit, before it writes any (docs/protocols/storage-data.md#room).
//!
//! A refusal cannot be overridden, so the estimates err on the low side. A job that runs out of space later waits.

use backup::Configuration;
use cluster::balance::assume_offline_room;
use placement::Topology;
use repo::{Backup, ExtentRecord, FileRows, InodeRecord, InodeRow, Listed, RepoError, Repository, RowStream};
use types::{
    ErasurePolicy, ErasureScheme, ErrorKind, FileKind, INLINE_LENGTH_MAX, Pool, PoolId, WritePriority, rounded_bytes,
};

use crate::copy::CODED_IMPORT_LEVEL;
use crate::job::{Job, Scope};
use crate::plan::Plan;
use crate::{ImportContext, ImportError};

/// The stored bytes of one copy of some data.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    /// In blocks that always stay replicated.
    small: u64,
    /// In blocks that may be coded.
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

/// Returns about what one replica of an extent of a file takes.
pub fn stored_bytes(file: &InodeRecord, extent: &ExtentRecord) -> u64 {
    if file.size <= INLINE_LENGTH_MAX as u64 {
        return 0;
    }
    let block = extent.location.stored_estimate();
    block.saturating_mul(extent.length.into()).checked_div(extent.location.plain_length.into()).unwrap_or_default()
}

/// Fails if the restore of a path has not begun, and cannot fit.
pub async fn check_restore(context: &ImportContext, job: &Job, plan: &Plan) -> Result<(), ImportError> {
    if !matches!(job.scope, Scope::Path { .. }) || job.queue.plan.is_some() || plan.stored_bytes == 0 {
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
    repository: &Repository<Listed>,
    saved: &Configuration,
) -> Result<(), ImportError> {
    // A rehearsal and an instant recovery leave the previous volumes their space.
    let reusable = match context.host.previous_blocks().filter(|_| job.scope.adopts() && !job.scope.is_instant()) {
        Some(previous) => previous.stored_bytes().await?,
        None => 0,
    };
    let demand = match Box::pin(measure(recovered_backups(job, repository, saved)?)).await {
        // The copy stage reports it, and recovers the other policies.
        Err(error) if error.is_damage() => return Ok(()),
        measured => measured?,
    };
    let mut topology = context.host.topology().await?;
    let reusable_per_volume = reusable.checked_div(topology.volumes.len() as u64).unwrap_or(0);
    // The cluster has no files, so the blocks on its volumes are either reused or deleted.
    for space in topology.volumes.values_mut().filter_map(|volume| volume.space.as_mut()) {
        space.free_bytes = space.free_bytes.saturating_add(space.block_bytes).saturating_add(reusable_per_volume);
    }
    let topology = assume_offline_room(topology);
    let level = context.state.read(|view| cluster::format_level::current(&view)).await?;
    let may_code = job.scope.is_instant() || level >= CODED_IMPORT_LEVEL;
    // Which files a rule governs is not known yet, so the most compact pool decides.
    let shortages: Option<Vec<_>> = layouts(&topology, saved, may_code)
        .into_iter()
        .map(|layout| layout.shortage(demand, &topology, job.scope.priority()))
        .collect();
    let Some(Shortage { needed, available }) = shortages.into_iter().flatten().min_by_key(|found| found.needed) else {
        return Ok(());
    };
    let tiers = !job.scope.is_instant() && saved.policies.iter().any(|policy| policy.spec.tiers());
    let message = format!(
        "the data does not fit into this cluster: its replicas and shards need at least {}, and the volumes have room for \
         {}; add nodes or disks, or choose fewer replicas or erasure coding with `holdfast pool set`, then repeat the command{}",
        rounded_bytes(needed),
        rounded_bytes(available),
        if tiers { "; with --instant, the files of policies that tier stay at the site" } else { "" }
    );
    Err(ImportError::rejected(ErrorKind::NoSpace, message))
}

/// Returns the sources whose data will be stored in the cluster, newest first.
fn recovered_backups(
    job: &Job,
    repository: &Repository<Listed>,
    saved: &Configuration,
) -> Result<Vec<Backup>, RepoError> {
    let tiers = |name: &str| saved.policies.iter().any(|policy| policy.spec.name == name && policy.spec.tiers());
    let stored = job.sources.iter().filter(|source| !(job.scope.is_instant() && tiers(&source.policy)));
    stored.map(|source| repository.at(source.set, source.epoch)).collect()
}

/// Returns the layouts that the pools will have. The new cluster's own settings win, and what its nodes cannot meet is left out.
fn layouts(topology: &Topology, saved: &Configuration, may_code: bool) -> Vec<Layout> {
    let Some(default) = topology.pools.iter().find(|pool| pool.id == PoolId::DEFAULT) else { return Vec::new() };
    let nodes = topology.eligible_nodes(&default.constraint);
    let layout = |old: &Pool| {
        let chosen = old.replicas_chosen.unwrap_or(old.replicas);
        let is_kept = old.id == PoolId::DEFAULT && default.replicas_fixed;
        let is_restored = old.replicas_fixed && !is_kept && usize::from(chosen) <= nodes;
        let scheme = default.erasure.or(old.erasure).map(|policy| policy.scheme);
        Layout {
            replicas: if is_restored { chosen } else { default.replicas },
            scheme: scheme.filter(|scheme| may_code && usize::from(scheme.shards()) <= nodes),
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
struct Files {
    inodes: RowStream<InodeRow>,
    rows: FileRows,
    next: Option<InodeRow>,
}

impl Files {
    async fn open(backup: &Backup) -> Result<Self, RepoError> {
        let mut inodes = backup.inodes().await?;
        let next = inodes.next().await?;
        Ok(Self { inodes, rows: FileRows::scan(backup).await?, next })
    }

    async fn count(&mut self, row: InodeRow, demand: &mut Demand) -> Result<(), RepoError> {
        let Some(file) = row.inode.filter(|inode| inode.kind == FileKind::File) else { return Ok(()) };
        while let Some((_, extent)) = self.rows.extent(row.lin).await? {
            let is_large = extent.length >= ErasurePolicy::BLOCK_LENGTH_MIN;
            let total = if is_large { &mut demand.large } else { &mut demand.small };
            *total = total.saturating_add(stored_bytes(&file, &extent));
        }
        Ok(())
    }
}

/// Adds up the files of some backups. A file that several have counts as it is in the first.
async fn measure(backups: Vec<Backup>) -> Result<Demand, RepoError> {
    let mut scans = Vec::new();
    for backup in &backups {
        scans.push(Box::pin(Files::open(backup)).await?);
    }
    let mut demand = Demand::default();
    loop {
        let lowest = scans.iter().filter_map(|scan| Some(scan.next.as_ref()?.lin)).min();
        let Some(lin) = lowest else { return Ok(demand) };
        let mut is_counted = false;
        for scan in &mut scans {
            let Some(row) = scan.next.take_if(|row| row.lin == lin) else { continue };
            scan.next = scan.inodes.next().await?;
            if !is_counted {
                scan.count(row, &mut demand).await?;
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
