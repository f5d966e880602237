//! Evens out the use of the volumes, in proportion to their capacity.
//!
//! The emptiest volume repeatedly takes a replica from the fullest one that can give it one. Each move lowers the
//! variance of the volumes' use, so the process ends, and a new volume is filled without moves between the old ones.
//!
//! After the set of volumes has changed, this continues until they are nearly equal. At other times it corrects only
//! differences that matter for free space, so that ordinary writes and restarts move nothing. The same holds during a
//! rebuild, which needs the disks more.
//!
//! During a hold a move frees nothing. Groups then leave only a nearly full volume, so that they can accept writes again.

use types::{DiskClass, NodeVolume};

use super::projection::{ProjectedGroup, Projection, ReplicaSlot, capacity, shuffle};
use super::repair::is_movable;
use crate::Volume;

/// Volumes whose use differs by less than this factor count as equal.
const TOLERANCE: f64 = 1.04;
/// The difference in use, as a fraction of capacity, that starts a move although no volume has come or gone.
const DRIFT_MAX: f64 = 0.05;
/// A move for balance fills a volume beyond this fraction of its capacity only if its source is fuller still.
const FILL_MAX: f64 = 0.75;

/// What is being evened out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Measure {
    /// The data.
    Bytes,
    /// The number of groups, and thus future writes. Only empty groups move for this.
    Groups,
}

impl Measure {
    /// Returns a group's weight, or 0 if it must not move.
    fn of_group(self, group: &ProjectedGroup<'_>) -> f64 {
        match self {
            Self::Bytes => group.usage.live.bytes as f64,
            Self::Groups => u8::from(group.usage.live.bytes == 0).into(),
        }
    }

    fn of_volume(self, projection: &Projection<'_>, volume: &Volume) -> f64 {
        let load = projection.load(volume.id);
        (if self == Self::Bytes { load.bytes } else { load.groups }) as f64
    }

    /// Returns a volume's use after `change` has been added to its weight.
    fn usage(self, projection: &Projection<'_>, volume: &Volume, change: f64) -> f64 {
        (self.of_volume(projection, volume) + change) / capacity(volume)
    }
}

/// Plans moves from fuller to emptier volumes.
pub fn balance(projection: &mut Projection<'_>) {
    let mut groups = projection.groups.clone();
    groups.sort_by_key(|group| shuffle((group.current.id, group.current.version)));
    let topology = projection.topology;
    if topology.balanced == Some(topology.fingerprint()) || groups.iter().any(|group| is_rebuilding(projection, group))
    {
        Pass { measure: Measure::Bytes, difference_min: DRIFT_MAX, groups: &groups }.run(projection);
    } else {
        for measure in [Measure::Bytes, Measure::Groups] {
            Pass { measure, difference_min: 0.0, groups: &groups }.run(projection);
        }
    }
}

/// Returns whether a replica on an offline volume is being replaced, by this plan or an earlier one.
fn is_rebuilding(projection: &Projection<'_>, group: &ProjectedGroup<'_>) -> bool {
    let replaced = group.usage.backfills.values().filter_map(|backfill| backfill.replaces);
    let changing = group.current.replicas.iter().map(|replica| replica.volume).filter(|_| projection.is_changed(group));
    replaced.chain(changing).any(|volume| !projection.topology.is_online(volume))
}

struct Pass<'p> {
    measure: Measure,
    /// The smallest difference in use to correct, as a fraction of capacity.
    difference_min: f64,
    groups: &'p [ProjectedGroup<'p>],
}

impl<'p> Pass<'p> {
    fn run(&self, projection: &mut Projection<'_>) {
        let topology = projection.topology;
        let mut volumes: Vec<&Volume> = topology.volumes.values().filter(|volume| volume.is_target()).collect();
        let weight: f64 = volumes.iter().map(|volume| self.measure.of_volume(projection, volume)).sum();
        let mean = weight / volumes.iter().map(|volume| capacity(volume)).sum::<f64>();
        let mut saturated: Vec<_> = topology.slow.iter().copied().collect();
        loop {
            let usage = |volume: &Volume| self.measure.usage(projection, volume, 0.0);
            volumes.sort_by(|a, b| usage(a).total_cmp(&usage(b)));
            let Some(&to) = volumes.iter().find(|volume| !saturated.contains(&volume.id)) else { return };
            // A volume above the mean may be about to lose replicas to the moves that follow the current ones.
            if usage(to) >= mean && projection.is_moving() {
                return;
            }
            match volumes.iter().rev().find_map(|&from| Some((self.choose(projection, from, to)?, from))) {
                Some((group, from)) => projection.move_replica(group, place(from), place(to)),
                None => saturated.push(to.id),
            }
        }
    }

    /// Returns a group whose replica on `from` would be better placed on `to`.
    fn choose(&self, projection: &Projection<'_>, from: &Volume, to: &Volume) -> Option<&'p ProjectedGroup<'p>> {
        let improves = |weight: f64| {
            let fuller = self.measure.usage(projection, from, -weight / 2.0);
            let emptier = self.measure.usage(projection, to, weight / 2.0);
            fuller > emptier * TOLERANCE && projection.stored(fuller - emptier) >= self.difference_min
        };
        let is_relief = is_nearly_full(from) && !is_nearly_full(to);
        if !improves(0.0) || (projection.topology.is_held && !is_relief) {
            return None;
        }
        let takes_small_files = is_nearly_full(from) || projection.topology.classes.is(to.id, DiskClass::Ssd);
        self.groups.iter().find(|group| {
            let weight = self.measure.of_group(group);
            if weight == 0.0 || !group.replicas.contains(&place(from)) || !improves(weight) {
                return false;
            }
            let slot = ReplicaSlot::new(group, Some(place(from)));
            is_movable(projection, group)
                && (takes_small_files || !group.is_for_small_files)
                && !projection.leaves_class(group.pool, from.id, to.id)
                && projection.admits(to, &slot)
                && projection.has_room(to, &slot)
                && !overfills(projection, from, to, slot.bytes)
                && projection.colocated(to.id, &slot.others) <= projection.colocated(from.id, &slot.others)
        })
    }
}

/// Judges a move of `bytes` by what the volumes really store, since their data may compress very differently.
fn overfills(projection: &Projection<'_>, from: &Volume, to: &Volume, bytes: u64) -> bool {
    let after = (used(to) + projection.load(to.id).incoming_bytes + bytes) as f64 / capacity(to);
    bytes > 0 && after > FILL_MAX.max(used(from) as f64 / capacity(from))
}

pub fn is_nearly_full(volume: &Volume) -> bool {
    used(volume) as f64 / capacity(volume) > FILL_MAX
}

fn used(volume: &Volume) -> u64 {
    volume.space.map_or(0, |space| space.capacity_bytes.saturating_sub(space.free_bytes))
}

const fn place(volume: &Volume) -> NodeVolume {
    NodeVolume { node: volume.node, volume: volume.id }
}
