//! Forwards large puts along a *chain* of replicas, so that each node sends each byte once
//! (docs/protocols/storage-data.md#forwarding).
//!
//! The *origin* of a put sends it to the first member of the chain, the *head*. Each member stores the blocks and passes them on
//! at the same time. It answers with the members that have them, and how long each took. The origin writes directly to a member
//! that the answer leaves out, and also if the answer does not come. Storing a block twice is harmless.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, Shared, join};
use types::{NodeId, Replica, WritePriority};
use wire::Failure;

use super::in_flight::LARGE_BYTES;
use super::write::Acknowledgement;
use super::{BlockWriter, Put};
use crate::Result;

/// A more distant member is written directly, so that it delays no other.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(100);
/// The members within this round trip come first in a chain.
const NEAR: Duration = Duration::from_millis(20);
/// A member has stalled if it acknowledges no large put for this long, plus the time that the put takes at [`RATE_MIN`].
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// In bytes per second.
const RATE_MIN: u64 = 2 << 20;
/// A put has stalled after this long, even if others are acknowledged.
const WAIT_MAX: Duration = Duration::from_secs(10);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A member is late if each of its hops took twice as long as those of the fastest member, and this much more in all.
const LATE: Duration = Duration::from_millis(500);

/// How long each leading member of a chain took to store a put, counted from when it was sent to the head.
type Times = Vec<Duration>;

/// The members to which one put is forwarded. The first that is written starts the put to the head.
#[derive(Clone)]
pub(super) struct Chain {
    members: Arc<[Replica]>,
    answer: Shared<BoxFuture<'static, Result<Times, Failure>>>,
}

impl BlockWriter {
    /// Returns the chain for a put, or `None` if the put is small or fewer than two other members are near and timely.
    pub(super) fn chain(&self, put: &Put, priority: WritePriority, avoided: &BTreeSet<NodeId>) -> Option<Chain> {
        if put.bytes() < LARGE_BYTES {
            return None;
        }
        let this_node = self.state.node;
        let now = self.state.clock.now();
        let is_usable = |member: &&Replica| {
            member.node != this_node
                && !avoided.contains(&member.node)
                && self.peers.is_online(member.node)
                && !self.peers.registry.is_slow(member.volume)
                && self.in_flight.replica(member).may_forward(now)
        };
        let round_trip = |member: &Replica| self.peers.links.round_trip(member.node).unwrap_or(Duration::MAX);
        let usable = put.group.replicas.iter().filter(is_usable);
        let mut members: Vec<Replica> = usable.filter(|member| round_trip(member) <= ROUND_TRIP_MAX).cloned().collect();
        // All puts of a node take the same way round, so that each link carries a single flow in each direction. But a slow link
        // into the head delays all members alike, so none is late. A congested head thus moves to the end, where it can be.
        members.sort_by_cached_key(|member| {
            let congested = self.in_flight.replica(member).last_congestion();
            (congested, round_trip(member) > NEAR, member.node < this_node, member.node)
        });
        let [head, rest @ ..] = &members[..] else { return None };
        if rest.is_empty() {
            return None;
        }
        let rest: Vec<NodeId> = rest.iter().map(|member| member.node).collect();
        let (writer, put, head) = (self.clone(), put.clone(), head.clone());
        let answer = async move { writer.send_along(&put, &head, &rest, priority).await.map_err(Failure::from) };
        Some(Chain { members: members.into(), answer: answer.boxed().shared() })
    }

    /// Writes a put to one member: through `chain` if that includes it, and otherwise or after a failure directly.
    pub(super) async fn write_member(
        &self,
        put: &Put,
        member: &Replica,
        chain: Option<Chain>,
        priority: WritePriority,
    ) -> Result<Acknowledgement> {
        if let Some(Chain { members, answer }) = chain
            && let Some(head) = members.first()
            && let Some(position) = members.iter().position(|chained| chained.node == member.node)
        {
            let times = match position {
                0 => answer.await?,
                _ => self.unless_stalled(head, put, answer).await.and_then(Result::ok).unwrap_or_default(),
            };
            if let Some(is_late) = is_late(&times, position) {
                return Ok(Acknowledgement::Chained { is_late });
            }
            tracing::debug!(node = %member.node, through = %head.node, "forwarding failed; writing directly");
            self.in_flight.replica(member).record_missed_forward(self.state.clock.now());
        }
        self.write_replica(put, member, priority).await.map(|()| Acknowledgement::Direct)
    }

    /// Stores a put from another node on `own`, this node's member of the group, and passes it on to `forward_to`. Returns how
    /// long this node took, followed by the times of the leading nodes of `forward_to` that have stored it too.
    ///
    /// # Errors
    /// This node's volume has not stored the blocks. A failure of another node only shortens the result.
    #[runtime::boxed]
    pub async fn store_and_forward(
        &self,
        put: &Put,
        own: &Replica,
        forward_to: &[NodeId],
        priority: WritePriority,
    ) -> Result<Vec<Duration>> {
        let clock = &self.state.clock;
        let started = clock.now();
        let storing = async { self.write_locally(put, own, priority).await.map(|()| clock.now() - started) };
        let (stored, forwarded) = join(storing, Box::pin(self.forward(put, forward_to, priority))).await;
        Ok(std::iter::once(stored?).chain(forwarded.unwrap_or_default()).collect())
    }

    /// Passes a put on. Returns `None` if the next member is unsuitable, fails or stalls.
    async fn forward(&self, put: &Put, nodes: &[NodeId], priority: WritePriority) -> Option<Times> {
        let (next, rest) = nodes.split_first()?;
        let next = put.group.replica_of(*next)?;
        // This node may know of a rule that the origin has not applied yet.
        let (_, excluded) = self.check_rule(&put.group).await.ok()?;
        if excluded.contains(&next.node) || self.is_silent(next.node) {
            return None;
        }
        // The budget may be held by puts whose own forwarders wait for this node, so waiting for it could deadlock.
        let _permit = self.in_flight.replica(next).budget.for_write(put.bytes()).try_acquire(put.bytes())?;
        let sent = self.unless_stalled(next, put, self.send_along(put, next, rest, priority)).await?;
        sent.inspect_err(|error| tracing::info!(node = %next.node, %error, "cannot forward a put")).ok()
    }

    /// Sends a put to `head`, which passes it on to `rest`.
    async fn send_along(&self, put: &Put, head: &Replica, rest: &[NodeId], priority: WritePriority) -> Result<Times> {
        let started = self.state.clock.now();
        let reported = self.send(put, head, rest, priority).await?.stored_after_micros;
        let reported: Times = reported.into_iter().map(Duration::from_micros).collect();
        // The head answers when the slowest member has finished. The remainder was spent on the way to the head.
        let slowest = reported.iter().max().copied().unwrap_or_default();
        let transfer = (self.state.clock.now() - started).saturating_sub(slowest);
        if transfer > LATE && !rest.is_empty() {
            self.in_flight.replica(head).record_congestion(self.state.clock.now());
        }
        Ok(reported.into_iter().map(|time| time.saturating_add(transfer)).collect())
    }

    /// Awaits the answer of `member` to a put, or returns `None` once it has stalled. The time of a single put does not show
    /// that, because a busy link may have seconds of other puts ahead of it.
    async fn unless_stalled<T>(&self, member: &Replica, put: &Put, answer: impl Future<Output = T>) -> Option<T> {
        let clock = &self.state.clock;
        let writes = self.in_flight.replica(member);
        let started = clock.now();
        let silence_max = SILENCE_MAX + Duration::from_millis(put.bytes() * 1000 / RATE_MIN);
        let is_progressing = || {
            let heard = writes.last_answer().map_or(started, |answered| answered.max(started));
            clock.now() < (heard + silence_max).min(started + WAIT_MAX) && !self.is_silent(member.node)
        };
        let stall = async {
            while is_progressing() {
                clock.sleep(STALL_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            answer = answer => Some(answer),
            () = stall => None,
        }
    }

    /// Returns whether a node is offline or has missed its latest heartbeat.
    fn is_silent(&self, node: NodeId) -> bool {
        !self.peers.is_online(node) || self.peers.liveness.overdue().contains(&node)
    }
}

/// Returns whether the member at `position` of a chain was late, or `None` if it has not stored the put. Each hop takes time, so
/// the last member always finishes long after the first.
fn is_late(times: &[Duration], position: usize) -> Option<bool> {
    let with_hops = || times.iter().copied().zip(1_u32..);
    let (time, hops) = with_hops().nth(position)?;
    let fastest_hop = with_hops().map(|(time, hops)| time / hops).min()?;
    Some(time > fastest_hop.saturating_mul(2 * hops).saturating_add(LATE))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn late(millis: &[u64]) -> [Option<bool>; 2] {
        let times: Times = millis.iter().copied().map(Duration::from_millis).collect();
        [0, 1].map(|position| is_late(&times, position))
    }

    #[test]
    fn lateness_counts_for_each_hop() {
        assert_eq!(late(&[1000, 2200]), [Some(false), Some(false)], "two hops on slow links");
        assert_eq!(late(&[30, 900]), [Some(false), Some(true)], "the last member has a slow link or disk");
        assert_eq!(late(&[900, 60]), [Some(true), Some(false)], "the head has a slow disk");
        assert_eq!(late(&[30]), [Some(false), None]);
    }
}
