//! The choice of placement group for new blocks.
//!
//! Small files are placed by directory, and larger ones by file and 16 MiB stripe, so that related data shares disks
//! and a backup worker can read it locally. After each 16 MiB of small files, a writer moves on to further groups, so that a large
//! directory is spread like a large file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use types::{Lin, Name, PgId, PgVersion, PlacementGroup, Pool, PoolId, SessionId, VolumeId};

/// The stripe size: small enough for the read-ahead of one stream to span several disks, and ten times what a hard disk
/// could read during a seek.
pub const STRIPE_LENGTH: u64 = 16 << 20;

/// Selects a placement group. Equal keys select the same group while the set of writable groups is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacementKey {
    /// The file or directory whose placement rule selects the pool.
    pub owner: Lin,
    hash: u64,
    is_small_file: bool,
}

impl PlacementKey {
    /// Returns the key for the small files of a directory.
    pub fn of_directory(directory: Lin) -> Self {
        Self { is_small_file: true, ..Self::hashed(directory, &[]) }
    }

    /// Returns the key for an offset in a new large file, which has no LIN yet.
    pub fn of_range(directory: Lin, name: &Name, offset: u64) -> Self {
        Self::hashed(directory, &[name.as_bytes()]).at(offset)
    }

    /// Returns the key for an offset in an existing file.
    pub fn of_file(file: Lin, offset: u64) -> Self {
        Self::hashed(file, &[b"/"]).at(offset)
    }

    /// Consecutive stripes take consecutive groups, which were given different disks. Random ones would often share a disk.
    const fn at(self, offset: u64) -> Self {
        Self { hash: self.hash.wrapping_add(offset / STRIPE_LENGTH), ..self }
    }

    /// Returns whether this is the key for the small files of a directory.
    pub const fn is_small_file(self) -> bool {
        self.is_small_file
    }

    /// Returns the same key under another inode's placement rule.
    #[must_use]
    pub const fn owned_by(self, owner: Lin) -> Self {
        Self { owner, ..self }
    }

    fn hashed(owner: Lin, parts: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&owner.0.to_be_bytes());
        for part in parts {
            hasher.update(part);
        }
        let mut number = [0; 8];
        hasher.finalize_xof().fill(&mut number);
        Self { owner, hash: u64::from_be_bytes(number), is_small_file: false }
    }
}

/// Divides the small files that one session writes into stripes. Files that are written one after the other thus stay together
/// on their disks, but no directory fills a group.
#[derive(Debug)]
pub struct SmallFileStripes {
    session: SessionId,
    written_bytes: AtomicU64,
}

impl SmallFileStripes {
    /// Starts with the group of each directory.
    pub const fn new(session: SessionId) -> Self {
        Self { session, written_bytes: AtomicU64::new(0) }
    }

    /// Counts a block of `length` bytes, and returns its key in the current stripe. The key of a large file stays as it is.
    pub fn place(&self, key: PlacementKey, length: u32) -> PlacementKey {
        if !key.is_small_file {
            return key;
        }
        let offset = self.written_bytes.fetch_add(length.into(), Ordering::Relaxed);
        // The sessions that fill one directory must not all move on to the same groups.
        let shift = if offset < STRIPE_LENGTH { 0 } else { self.session.0 };
        PlacementKey { hash: key.hash.wrapping_add(shift), ..key }.at(offset)
    }
}

/// A version of a writable placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    /// The placement group.
    pub id: PgId,
    /// The version of its replica set.
    pub version: PgVersion,
}

/// The placement groups that have a quorum of active replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementMap {
    /// The writable groups of every pool: first those for small files, then the others, each sorted by ID.
    pools: BTreeMap<PoolId, Vec<Group>>,
    /// For each pool with erasure coding, the shard pool to which its blocks are converted.
    shard_pools: BTreeMap<PoolId, PoolId>,
    /// The volumes of each writable group.
    volumes: BTreeMap<PgId, Vec<VolumeId>>,
    small_file_groups: BTreeSet<PgId>,
}

impl PlacementMap {
    /// Selects the writable groups.
    pub fn new(pools: &[Pool], groups: &[PlacementGroup]) -> Self {
        let is_writable = |group: &&PlacementGroup| {
            let pool = pools.iter().find(|pool| pool.id == group.pool);
            let active = group.replicas.iter().filter(|replica| replica.state.counts_towards_quorum()).count();
            pool.is_some_and(|pool| active >= usize::from(group.write_quorum(pool)))
        };
        let mut writable: Vec<_> = groups.iter().filter(is_writable).collect();
        writable.sort_by_key(|group| group.id);
        let of_pool = |pool: &Pool| {
            let groups = writable.iter().filter(|group| group.pool == pool.id);
            (pool.id, groups.map(|group| Group { id: group.id, version: group.version }).collect())
        };
        let with_shard_pool = |pool: &Pool| {
            let target = pool.conversion_target()?;
            Some((pool.id, pools.iter().find(|coded| coded.shards == Some(target))?.id))
        };
        let volumes = |group: &PlacementGroup| group.replicas.iter().map(|replica| replica.volume).collect();
        Self {
            volumes: writable.iter().map(|group| (group.id, volumes(group))).collect(),
            pools: pools.iter().map(of_pool).collect(),
            shard_pools: pools.iter().filter_map(with_shard_pool).collect(),
            small_file_groups: BTreeSet::new(),
        }
    }

    /// Makes these groups the first choice of small files, and of no others; see [`crate::Classes::small_file_groups`].
    #[must_use]
    pub fn with_small_file_groups(mut self, small_file_groups: BTreeSet<PgId>) -> Self {
        for groups in self.pools.values_mut() {
            groups.sort_by_key(|group| !small_file_groups.contains(&group.id));
        }
        Self { small_file_groups, ..self }
    }

    /// Returns a pool's group for a key, or `None` if it has no writable one. Each further attempt selects the next.
    pub fn choose(&self, pool: PoolId, key: PlacementKey, attempt: u32) -> Option<Group> {
        let groups = self.pools.get(&pool)?;
        let small = groups.partition_point(|group| self.small_file_groups.contains(&group.id)) as u64;
        let preferred = if key.is_small_file { 0..small } else { small..groups.len() as u64 };
        let first = key.hash.checked_rem(preferred.end - preferred.start).map_or(key.hash, |at| preferred.start + at);
        // The groups for small files tend to fill up together, so a retry skips the rest of them.
        let first = if attempt > 0 && first < small && small < groups.len() as u64 { first + small - 1 } else { first };
        let index = first.wrapping_add(attempt.into()).checked_rem(groups.len() as u64)?;
        groups.get(usize::try_from(index).ok()?).copied()
    }

    /// Returns how many attempts lead from the last of the `full` groups to the next one that shares the fewest volumes with them.
    /// Returns `None` if that group is unknown, or alone in its pool.
    pub fn attempts_to_avoid(&self, full: &[PgId]) -> Option<u32> {
        let last = *full.last()?;
        let groups = self.pools.values().find(|groups| groups.iter().any(|group| group.id == last))?;
        let volumes = |pg: PgId| self.volumes.get(&pg).map_or(&[][..], Vec::as_slice);
        let shared = |pg: PgId| {
            full.iter().flat_map(|other| volumes(*other)).filter(|volume| volumes(pg).contains(volume)).count()
        };
        let following = groups.iter().cycle().skip_while(|group| group.id != last).take(groups.len()).skip(1);
        (1..).zip(following).min_by_key(|(_, group)| shared(group.id)).map(|(attempts, _)| attempts)
    }

    /// Like [`Self::choose`], among the coded groups to which the blocks of `pool` are converted.
    pub fn choose_coded(&self, pool: PoolId, key: PlacementKey, attempt: u32) -> Option<Group> {
        self.choose(*self.shard_pools.get(&pool)?, key, attempt)
    }

    /// Returns the pool if there is only one, in which case no placement rule needs to be looked up.
    pub fn only_pool(&self) -> Option<PoolId> {
        self.pools.keys().next().copied().filter(|_| self.pools.len() == 1)
    }

    /// Returns whether a writable group is in the default pool.
    pub fn is_in_default_pool(&self, group: Group) -> bool {
        self.pools.get(&PoolId::DEFAULT).is_some_and(|groups| groups.contains(&group))
    }

    /// Returns whether no group is writable.
    pub fn is_empty(&self) -> bool {
        self.pools.values().all(Vec::is_empty)
    }

    /// Returns whether the group is writable at that version.
    pub fn contains(&self, group: Group) -> bool {
        self.pools.values().any(|groups| groups.contains(&group))
    }
}

#[cfg(test)]
mod tests {
    use types::{NodeId, Replica, ReplicaState, VolumeId};

    use super::*;

    fn group(id: u32, active: usize) -> PlacementGroup {
        let volume: VolumeId = "6ba7b810-9dad-11d1-80b4-00c04fd430c8".parse().unwrap();
        let state = |replica| if replica < active { ReplicaState::Active } else { ReplicaState::Backfilling };
        let replicas = (0..3)
            .map(|replica| Replica { node: NodeId(replica as u64 + 1), volume, state: state(replica), shard: 0 })
            .collect();
        PlacementGroup { id: PgId(id), pool: PoolId(1), version: PgVersion(1), replicas, scheme: None }
    }

    #[test]
    fn only_groups_with_active_quorum_are_writable() {
        let pools = [Pool::new(PoolId(1), 3)];
        let placement = PlacementMap::new(&pools, &[group(3, 2), group(1, 3), group(2, 0)]);
        assert_eq!(placement.pools[&PoolId(1)].iter().map(|group| group.id.0).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(PlacementMap::default().choose(PoolId(1), PlacementKey::of_directory(Lin(5)), 0), None);
    }

    #[test]
    fn each_attempt_selects_another_group() {
        let pools = [Pool::new(PoolId(1), 3)];
        let placement = PlacementMap::new(&pools, &[group(1, 3), group(2, 3), group(3, 3)]);
        let key = PlacementKey::of_directory(Lin(77));
        let chosen: BTreeSet<_> = (0..3).map(|attempt| placement.choose(PoolId(1), key, attempt).unwrap().id).collect();
        assert_eq!(chosen.len(), 3);
    }

    #[test]
    fn small_files_stay_together_for_a_stripe() {
        let stripes = SmallFileStripes::new(SessionId(7));
        let [directory, large] = [PlacementKey::of_directory(Lin(1)), PlacementKey::of_file(Lin(2), 0)];
        let keys: Vec<_> = (0..64).map(|_| stripes.place(directory, 1 << 20)).collect();
        assert_eq!(Vec::from_iter(keys.chunk_by(PlacementKey::eq).map(<[_]>::len)), [16; 4]);
        assert!(keys[0] == directory && keys.iter().all(|key| key.owner == Lin(1) && key.is_small_file()));
        assert_eq!(stripes.place(large, 1 << 20), large);
    }

    #[test]
    fn keys_differ_by_file_and_stripe() {
        let name = Name::new("a").unwrap();
        let near = PlacementKey::of_range(Lin(1), &name, 0);
        assert_eq!(near, PlacementKey::of_range(Lin(1), &name, STRIPE_LENGTH - 1));
        assert_ne!(near, PlacementKey::of_range(Lin(1), &name, STRIPE_LENGTH));
        assert_ne!(near, PlacementKey::of_range(Lin(2), &name, 0));
        assert_ne!(near, PlacementKey::of_directory(Lin(1)));
    }
}
