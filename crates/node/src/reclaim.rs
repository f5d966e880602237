//! Giving space back: dying snapshots, the objects of ended jobs, the files that ended sessions held and what replaced
//! nodes were to delete on the leader, freed copies on every node. And what is done in steps like these: counting what
//! directories held when they got a quota, or lost one, and noting what nodes lack that got the replicas of others.
//!
//! All are rows in the replicated state until somebody says that they are done (rules P8 and P9), so nothing is lost by
//! a crash: whoever starts next finds the rows and goes on. A freed copy is taken out of the block store before it is
//! acknowledged; a crash between the two removes it a second time, which changes nothing. What a broken volume keeps is
//! passed over and met again in the next round. What one may have that did not open, or hangs, counts as removed
//! ([`crate::volumes::Volumes::remove`]).
//!
//! **Quarantine.** A freed copy stays readable for some ticks, for whoever has listed the extents of a file just before
//! it was removed or written over. It is no promise, as a snapshot is one: from a volume that is short of room the copies
//! are removed at once, those first that were freed first. To refuse what is written for the sake of what was removed
//! would help nobody.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use namespace::View;
use types::{
    BlockId, Change, CopyOperation, FreedCopy, JobOperation, Operation, Outcome, QuotaOperation, SnapshotId,
    SnapshotState,
};

use crate::NodeError;
use crate::member::Member;
use crate::ticks::QUARANTINE_TICKS;
use crate::volumes::Removal;

/// Between two looks when there is nothing to do.
const PERIOD: Duration = Duration::from_secs(2);
/// For each page of copies that was searched for those in the way of a full volume: some ten times what that takes.
const REST_AFTER_PAGE: Duration = Duration::from_millis(100);
/// After the longest of such searches: whoever removes files because a volume is full has room no later.
const REST_MAX: Duration = Duration::from_secs(60);
/// Rows that one operation drops (rule P8 allows ten thousand); small, because it holds up what is behind it.
const ROWS_PER_STEP: u32 = 1000;
/// Copies that a node may lack while more are noted: enough to keep it busy, and no burden for the state.
pub const MISSING_MAX: u64 = 100_000;
/// Copies that one operation acknowledges.
const COPIES_PER_STEP: usize = 1000;
/// Operations for what others have left, between two looks.
const LEFTOVER_STEPS: usize = 16;

/// Removes the freed copies of this node, until the member stops. It is a task of its own: a disk that fails or hangs here
/// holds up nothing that the leader does for all.
pub async fn run(member: Arc<Member>) {
    let shutdown = member.front.shutdown();
    let mut round = Round::default();
    while !shutdown.is_cancelled() {
        let looked = shutdown.unless_cancelled(Box::pin(remove_freed(&member, &mut round))).await;
        rest(&member, looked, round.rest()).await;
    }
}

/// Does the leader's share whenever this node leads, until the member stops.
pub async fn lead(member: Arc<Member>) {
    let shutdown = member.front.shutdown();
    while !shutdown.is_cancelled() {
        let looked = shutdown.unless_cancelled(Box::pin(look_after_all(&member))).await;
        rest(&member, looked, PERIOD).await;
    }
}

/// Waits until the next look is due, which is `idle` after one that found nothing. One that was broken off has no result,
/// and then this ends at once, too.
async fn rest(member: &Member, looked: Option<Result<Found, NodeError>>, idle: Duration) {
    let pause = match looked {
        Some(Ok(Found::Something)) => Duration::ZERO,
        Some(Ok(Found::Nothing)) | None => idle,
        Some(Err(error)) => {
            tracing::info!(%error, "cannot give space back now");
            PERIOD
        }
    };
    member.front.shutdown().unless_cancelled(member.platform.clock.sleep(pause)).await;
}

/// Whether there was something to do.
#[derive(PartialEq, Eq)]
enum Found {
    Something,
    Nothing,
}

/// How far this node is with its freed copies.
#[derive(Default)]
struct Round {
    after: Option<FreedCopy>,
    /// Pages of copies that were looked at more or less in vain: those in quarantine, which were searched for copies in the
    /// way of a full volume, and those of which a volume keeps some.
    searched: u32,
}

impl Round {
    /// How long to wait for the next one, in which all of them are looked at again.
    fn rest(&self) -> Duration {
        (REST_AFTER_PAGE * self.searched).clamp(PERIOD, REST_MAX)
    }
}

async fn look_after_all(member: &Arc<Member>) -> Result<Found, NodeError> {
    if !member.consensus.is_leader() {
        return Ok(Found::Nothing);
    }
    let found = [
        drop_dying(member).await?,
        forget_objects(member).await?,
        count_entries(member).await?,
        release_ended(member).await?,
        forget_replaced(member).await?,
        join_holders(member).await?,
        go_on_with_leftovers(member).await?,
    ];
    Ok(if found.contains(&Found::Something) { Found::Something } else { Found::Nothing })
}

/// Removes the copies that this node no longer has to keep.
async fn remove_freed(member: &Arc<Member>, round: &mut Round) -> Result<Found, NodeError> {
    let (node, after) = (member.node(), round.after);
    if after.is_none() {
        round.searched = 0;
    }
    let read = move |view: View| Ok::<_, NodeError>((view.freed(node, after, COPIES_PER_STEP)?, view.ticks()));
    let (freed, ticks) = member.read_local(read).await?;
    let mut copies = due(freed.clone(), ticks);
    let mut last = copies.last().copied();
    if copies.is_empty()
        && !freed.is_empty()
        && let Some(in_the_way) = member.volumes.in_the_way(&blocks(&freed)).await
    {
        round.searched += 1;
        last = freed.last().copied();
        copies = freed;
        copies.retain(|copy| in_the_way.contains(&copy.block));
    }
    // Behind the last one that was looked at the next look goes on; behind all of them the next round begins.
    round.after = last;
    if copies.is_empty() {
        return Ok(if last.is_some() { Found::Something } else { Found::Nothing });
    }
    let Removal { removed, failure } = member.volumes.remove(blocks(&copies)).await;
    let removed: BTreeSet<BlockId> = removed.into_iter().collect();
    copies.retain(|copy| removed.contains(&copy.block));
    if !copies.is_empty() {
        tracing::debug!(copies = copies.len(), "removed freed copies");
        member.propose(Operation::Change(Change::AcknowledgeFreed { node, copies })).await?;
    }
    if let Some(error) = failure {
        // What is behind them does not wait for the disk that keeps these.
        tracing::debug!(%error, "a volume keeps copies that were freed");
        round.searched += 1;
    }
    Ok(Found::Something)
}

fn blocks(copies: &[FreedCopy]) -> Vec<BlockId> {
    copies.iter().map(|copy| copy.block).collect()
}

/// Those copies whose quarantine is over.
fn due(mut copies: Vec<FreedCopy>, ticks: u64) -> Vec<FreedCopy> {
    copies.retain(|copy| ticks.saturating_sub(copy.since) >= QUARANTINE_TICKS);
    copies
}

/// Lets the state get on with what operations leave to later ones: nobody else may come for hours. Some steps at a time,
/// with the pause of an idle node between, so that it is never more than a murmur.
async fn go_on_with_leftovers(member: &Arc<Member>) -> Result<Found, NodeError> {
    let are_left = || member.read_local(|view| Ok::<_, NodeError>(view.has_leftovers()));
    let nothing = Change::AcknowledgeFreed { node: member.node(), copies: Vec::new() };
    work_off(are_left, || member.propose(Operation::Change(nothing.clone()))).await?;
    Ok(Found::Nothing)
}

/// Takes steps while there is something left, and no more than a look may take.
async fn work_off<L, S>(are_left: impl Fn() -> L, step: impl Fn() -> S) -> Result<(), NodeError>
where
    L: Future<Output = Result<bool, NodeError>>,
    S: Future<Output = Result<Outcome, NodeError>>,
{
    for _ in 0..LEFTOVER_STEPS {
        if !are_left().await? {
            break;
        }
        step().await?;
    }
    Ok(())
}

/// Drops some rows of the oldest dying snapshot.
async fn drop_dying(member: &Arc<Member>) -> Result<Found, NodeError> {
    let Some(snapshot) = member.read_local(oldest_dying).await? else { return Ok(Found::Nothing) };
    let step = Change::DropStep { snapshot, rows_max: ROWS_PER_STEP };
    if let Outcome::Remaining(0) = member.propose(Operation::Change(step)).await? {
        tracing::info!(%snapshot, "a deleted snapshot is gone");
    }
    Ok(Found::Something)
}

/// Forgets some objects of a job that has ended with more of them than its end may drop.
async fn forget_objects(member: &Arc<Member>) -> Result<Found, NodeError> {
    let Some(job) = member.read_local(|view| view.forgotten_job()).await? else { return Ok(Found::Nothing) };
    let step = JobOperation::ForgetObjects { job, rows_max: ROWS_PER_STEP };
    if let Outcome::Remaining(0) = member.propose(Operation::Job(step)).await? {
        tracing::info!(%job, "the objects of an ended job are forgotten");
    }
    Ok(Found::Something)
}

/// Takes some of what it held from a session that has ended with more than its end may take.
async fn release_ended(member: &Arc<Member>) -> Result<Found, NodeError> {
    let Some(session) = member.read_local(|view| view.ended_holder()).await? else { return Ok(Found::Nothing) };
    member.propose(Operation::CloseSession { session }).await?;
    Ok(Found::Something)
}

/// Acknowledges some freed copies in the place of a node that was replaced.
async fn forget_replaced(member: &Arc<Member>) -> Result<Found, NodeError> {
    let Some((node, copies)) = member.read_local(|view| view.freed_by_replaced(COPIES_PER_STEP)).await? else {
        return Ok(Found::Nothing);
    };
    member.propose(Operation::Change(Change::AcknowledgeFreed { node, copies })).await?;
    Ok(Found::Something)
}

/// Counts some entries of directories whose quotas were set or removed.
async fn count_entries(member: &Arc<Member>) -> Result<Found, NodeError> {
    if !member.read_local(|view| Ok::<_, NodeError>(view.has_uncounted())).await? {
        return Ok(Found::Nothing);
    }
    let step = QuotaOperation::Count { entries_max: ROWS_PER_STEP };
    if let Outcome::Remaining(0) = member.propose(Operation::Quota(step)).await? {
        tracing::info!("all is counted for the quotas of directories");
    }
    Ok(Found::Something)
}

/// Notes some of what the new holders of replicas lack, or makes replicas full whose nodes lack nothing any more.
async fn join_holders(member: &Arc<Member>) -> Result<Found, NodeError> {
    let Some(since) = member.read_local(|view| view.next_joining(MISSING_MAX)).await? else {
        return Ok(Found::Nothing);
    };
    let step = CopyOperation::Join { since, blocks_max: ROWS_PER_STEP };
    if let Outcome::Remaining(0) = member.propose(Operation::Copies(step)).await? {
        tracing::info!("all replicas that passed to other nodes are full");
    }
    Ok(Found::Something)
}

fn oldest_dying(view: View) -> Result<Option<SnapshotId>, NodeError> {
    let dying = view.snapshots()?.into_iter().filter(|snapshot| snapshot.state == SnapshotState::Dying);
    Ok(dying.map(|snapshot| snapshot.id).min())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[test]
    fn a_long_search_for_copies_in_the_way_is_followed_by_a_long_rest() {
        let rest = |searched| Round { after: None, searched }.rest().as_secs();
        assert_eq!([0, 1, 20, 100, 600, 10_000].map(rest), [2, 2, 2, 10, 60, 60]);
    }

    #[tokio::test]
    async fn leftovers_are_worked_off_some_steps_at_a_time_and_then_nothing_is_proposed() {
        let left = Cell::new(LEFTOVER_STEPS + 3);
        let are_left = || ready(Ok(left.get() > 0));
        let step = || {
            left.set(left.get() - 1);
            ready(Ok(Outcome::Done))
        };
        let mut after = Vec::new();
        for _ in 0..3 {
            work_off(are_left, step).await.unwrap();
            after.push(left.get());
        }
        assert_eq!(after, [3, 0, 0]);
    }
}
