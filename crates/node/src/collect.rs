//! Copies on this node's volumes that nobody needs.
//!
//! **Orphans** are those of blocks that nobody publishes and nobody ever will (rule P10). They are left by clients that
//! died between put and publishing, by puts that came late, and by groups that a put gave up for another one.
//!
//! **Surplus copies** are those of blocks in use in whose placement groups this node has no replica, or has none any more: it
//! was away, and others took its replicas. They stay until every replica has its own (rule P13): one of them may be the only copy.
//! The state does not know of a disk that has died what it has lost, so they also stay while a volume with such a replica has
//! failed or is searched for lost copies ([`crate::reconcile`]), or its node does not answer.
//!
//! **What it does.** Round after round it takes the ids on each volume in pages, and asks a view of the replicated state
//! which of them nobody needs. Those go into quarantine, and are removed from that volume in the first round after it that
//! judges them so again (rule P9), if the newest state agrees.
//!
//! **Bounds.** A page at a time, with a pause after each; a bounded number of copies in quarantine, the others wait for the
//! next round.
//!
//! **Crash.** All that it knows is in memory: rounds and quarantines begin anew, which removes copies later and never
//! too many. A removal is one of the block store's own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use namespace::View;
use runtime::metrics::{Counter, Gauge, Metrics};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use types::{BlockId, NodeId, Replica, VolumeId};

use crate::NodeError;
use crate::member::Member;
use crate::replacing::sound_volumes;
use crate::services::survey;
use crate::ticks::{self, QUARANTINE_TICKS};

/// Blocks that are judged together.
const PAGE: usize = 1000;
/// After each page; so a round looks at ten thousand blocks a second at most.
const PAGE_PAUSE: Duration = Duration::from_millis(100);
/// After each round, in ticks.
const ROUND_PAUSE: u32 = 10;
/// Copies in quarantine: a few MiB of memory. A node that has more of them takes more rounds.
const QUARANTINE_MAX: usize = 65_536;

/// How long it counts what nodes have said of their volumes: some thousand copies are removed meanwhile, and nobody is asked
/// for each page of them.
const WORD_HOLDS: Duration = Duration::from_secs(10);

/// The copies on this node that nobody needs.
pub struct Orphans {
    quarantined: Gauge,
    removed: Counter,
    /// For each volume, held from the last judgement of its copies until they are removed.
    removal: BTreeMap<VolumeId, Semaphore>,
}

impl Orphans {
    /// Those of some volumes, with figures that Prometheus sees.
    #[must_use]
    pub fn new(metrics: &Metrics, volumes: &[VolumeId]) -> Self {
        Self {
            quarantined: metrics.gauge(
                "node_orphans_quarantined",
                "Copies on this node that nobody needs and that wait for their removal",
            ),
            removed: metrics.counter("node_orphans_removed", "Copies that were removed because nobody needed them"),
            removal: volumes.iter().map(|volume| (*volume, Semaphore::new(1))).collect(),
        }
    }

    /// Keeps all copies of a volume from being removed for as long as the permit is held. A disk that hangs while copies
    /// are removed from it holds up nothing on the others.
    pub async fn hold_off(&self, volume: VolumeId) -> Option<SemaphorePermit<'_>> {
        // It is never closed.
        self.removal.get(&volume)?.acquire().await.ok()
    }

    /// How many wait for their removal.
    #[must_use]
    pub fn in_quarantine(&self) -> i64 {
        self.quarantined.get()
    }
}

/// Runs until the member stops.
pub async fn run(member: Arc<Member>) {
    let shutdown = member.front.shutdown();
    let pause = ticks::period(member.config.sessions.lease_seconds) * ROUND_PAUSE;
    let (mut quarantine, mut sound) = (Quarantine::default(), SoundVolumes::default());
    while !shutdown.is_cancelled() {
        for volume in member.volumes.ids() {
            let looking = Box::pin(look(&member, volume, &mut quarantine, &mut sound));
            let Some(looked) = shutdown.unless_cancelled(looking).await else { return };
            if let Err(error) = looked {
                tracing::info!(%volume, %error, "cannot look for orphans now");
            }
        }
        quarantine.end_round();
        member.orphans.quarantined.set(i64::try_from(quarantine.since.len()).unwrap_or(i64::MAX));
        shutdown.unless_cancelled(member.platform.clock.sleep(pause)).await;
    }
}

/// Judges all blocks of a volume.
async fn look(
    member: &Arc<Member>,
    volume: VolumeId,
    quarantine: &mut Quarantine,
    sound: &mut SoundVolumes,
) -> Result<(), NodeError> {
    let (node, mut after) = (member.node(), None);
    loop {
        let page = member.volumes.blocks(volume, after, PAGE).await?;
        let Some(&last) = page.last() else { return Ok(()) };
        after = Some(last);
        let judge = move |view: View| Ok::<_, NodeError>((not_needed(&view, node, &page, |_| true)?, view.ticks()));
        let (found, ticks) = member.read_local(judge).await?;
        let due = quarantine.judge(found, ticks);
        if !due.is_empty() {
            let sound = sound.now(member).await;
            remove(member, volume, due, sound).await?;
        }
        member.platform.clock.sleep(PAGE_PAUSE).await;
    }
}

/// Those of some blocks whose copies on a node nobody needs, if one can count on those of sound replicas.
fn not_needed(
    view: &View,
    node: NodeId,
    blocks: &[BlockId],
    is_sound: impl Fn(&Replica) -> bool,
) -> Result<Vec<BlockId>, NodeError> {
    Ok([view.orphaned_blocks(blocks)?, view.surplus_copies(node, blocks, is_sound)?].concat())
}

/// Removes copies from a volume, unless the newest state needs them: this node may have got its replica back, and then what it
/// still has counts as soon as a repair has found it. Others of the same blocks are found on their own volumes. What has to
/// stay begins its quarantine anew.
async fn remove(
    member: &Arc<Member>,
    volume: VolumeId,
    copies: Vec<BlockId>,
    sound: Arc<BTreeSet<VolumeId>>,
) -> Result<(), NodeError> {
    let _alone = member.orphans.hold_off(volume).await;
    let node = member.node();
    let is_sound = move |replica: &Replica| sound.contains(&replica.volume);
    let copies = member.read(move |view| not_needed(&view, node, &copies, is_sound)).await?;
    if copies.is_empty() {
        return Ok(());
    }
    member.volumes.remove_from_one(volume, &copies).await?;
    member.orphans.removed.inc_by(copies.len() as u64);
    tracing::info!(%volume, copies = copies.len(), "removed copies that nobody needed");
    Ok(())
}

/// The volumes of the cluster on whose copies one can count, as their nodes have said not long ago.
#[derive(Default)]
struct SoundVolumes {
    volumes: Arc<BTreeSet<VolumeId>>,
    asked: Option<Instant>,
}

impl SoundVolumes {
    /// Asks the nodes, unless what they have said still counts. Without an answer no volume is sound.
    async fn now(&mut self, member: &Arc<Member>) -> Arc<BTreeSet<VolumeId>> {
        let now = member.platform.clock.now();
        if self.asked.is_none_or(|asked| now.duration_since(asked) >= WORD_HOLDS) {
            let states = survey::nodes(member).await.unwrap_or_else(|error| {
                tracing::info!(%error, "cannot ask how the volumes are");
                Vec::new()
            });
            self.volumes = Arc::new(states.iter().flat_map(sound_volumes).collect());
            self.asked = Some(now);
        }
        Arc::clone(&self.volumes)
    }
}

/// Copies that wait for their removal, with the count of ticks when they were found.
#[derive(Default)]
struct Quarantine {
    since: BTreeMap<BlockId, u64>,
    /// Those of this round; what is not found again is not kept.
    found: BTreeMap<BlockId, u64>,
}

impl Quarantine {
    /// Takes orphans in, and gives those that have waited long enough.
    fn judge(&mut self, orphans: Vec<BlockId>, ticks: u64) -> Vec<BlockId> {
        let mut due = Vec::new();
        for orphan in orphans {
            let since = self.since.get(&orphan).copied().unwrap_or(ticks);
            if ticks.saturating_sub(since) >= QUARANTINE_TICKS {
                due.push(orphan);
            } else if self.found.len() < QUARANTINE_MAX {
                self.found.insert(orphan, since);
            }
        }
        due
    }

    fn end_round(&mut self) {
        self.since = std::mem::take(&mut self.found);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use types::SessionId;
    use uuid::Uuid;

    use super::*;

    fn blocks(sequences: impl IntoIterator<Item = u64>) -> Vec<BlockId> {
        sequences.into_iter().map(|sequence| BlockId { session: SessionId(1), sequence }).collect()
    }

    #[test]
    fn a_volume_from_which_copies_are_removed_holds_up_no_other() {
        let [first, second] = [1, 2].map(|number| VolumeId(Uuid::from_u128(number)));
        let orphans = Orphans::new(&Metrics::new(), &[first, second]);
        let permit = |volume| orphans.hold_off(volume).now_or_never().flatten();
        let held = permit(first);
        assert!(held.is_some() && permit(first).is_none() && permit(second).is_some());
    }

    #[test]
    fn an_orphan_is_due_when_it_is_judged_one_again_after_its_quarantine() {
        let mut quarantine = Quarantine::default();
        assert!(quarantine.judge(blocks([1, 2]), 5).is_empty());
        quarantine.end_round();
        assert!(quarantine.judge(blocks([1, 3]), 5 + QUARANTINE_TICKS - 1).is_empty());
        quarantine.end_round();
        assert_eq!(quarantine.judge(blocks([1, 2, 3]), 5 + QUARANTINE_TICKS), blocks([1]), "2 was gone for a round");
        quarantine.end_round();
        assert_eq!(quarantine.since.len(), 2);
    }

    #[test]
    fn a_quarantine_has_a_bound_and_what_it_has_no_room_for_comes_later() {
        let mut quarantine = Quarantine::default();
        let many = QUARANTINE_MAX as u64 + 1;
        assert!(quarantine.judge(blocks(0..many), 0).is_empty());
        quarantine.end_round();
        assert_eq!(quarantine.judge(blocks(0..many), QUARANTINE_TICKS).len(), QUARANTINE_MAX);
        quarantine.end_round();
        assert_eq!(quarantine.since.len(), 1);
    }
}
