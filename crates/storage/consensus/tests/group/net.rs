//! An in-process network with partitions, delays and dropped responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{ConsensusError, Handle, MessageKind, Transport, TransportError};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{Clock, OnError, Tasks};
use tokio::sync::oneshot;
use types::NodeId;

use crate::fixture::TIMEOUT;

/// The tag of `Message::Install`, which follows the version, field mask and recipient bytes.
const INSTALL: u8 = 6;

/// The running members and the injected faults.
#[derive(Clone, Default)]
pub struct Net {
    state: Arc<Mutex<NetState>>,
}

#[derive(Default)]
struct NetState {
    /// Each message being served also holds a reference.
    members: BTreeMap<NodeId, Arc<Handle>>,
    isolated: BTreeSet<NodeId>,
    /// Partitioned pairs.
    partition: BTreeSet<(NodeId, NodeId)>,
    /// Members that receive everything except log entries.
    entries_dropped_to: BTreeSet<NodeId>,
    /// Members that respond but whose own requests are dropped.
    mute: BTreeSet<NodeId>,
    /// Members whose host is frozen: connections stay open, but nothing is sent or answered.
    frozen: BTreeSet<NodeId>,
    /// Whether responses to forwarded requests are dropped.
    drops_responses: bool,
    /// The number of snapshot messages still allowed, if limited.
    snapshot_messages: Option<u64>,
    /// Whether further snapshot messages block instead of failing.
    snapshots_wait: bool,
    waiting: u64,
    /// Whether install requests block until healed.
    installations_wait: bool,
    /// Whether the next install response is dropped.
    loses_installation: bool,
    /// Link speed to a member in bytes per second, applied per message.
    rates: BTreeMap<NodeId, u32>,
    /// Log entries to these members block until healed.
    held: BTreeSet<NodeId>,
    /// Forwarded requests that contain this text block until healed.
    held_text: Option<&'static str>,
}

impl Net {
    /// Connects a member.
    pub fn join(&self, node: NodeId, member: Handle) {
        self.state.lock().members.insert(node, Arc::new(member));
    }

    /// Disconnects a member. The returned `Arc` is shared with messages still being served.
    pub fn leave(&self, node: NodeId) -> Option<Arc<Handle>> {
        self.state.lock().members.remove(&node)
    }

    /// Partitions a member from all others.
    pub fn isolate(&self, node: NodeId) {
        self.state.lock().isolated.insert(node);
    }

    /// Partitions two members from each other.
    pub fn partition(&self, one: NodeId, other: NodeId) {
        self.state.lock().partition.extend([(one, other), (other, one)]);
    }

    /// Drops log entries to a member, but no other messages.
    pub fn drop_entries(&self, node: NodeId) {
        self.state.lock().entries_dropped_to.insert(node);
    }

    /// Drops a member's requests, but not its responses.
    pub fn mute(&self, node: NodeId) {
        self.state.lock().mute.insert(node);
    }

    /// Simulates a frozen host.
    pub fn freeze(&self, node: NodeId) {
        self.state.lock().frozen.insert(node);
    }

    /// Removes all partitions and delays.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.isolated.clear();
        state.partition.clear();
        state.entries_dropped_to.clear();
        state.mute.clear();
        state.frozen.clear();
        state.rates.clear();
        state.held.clear();
        state.held_text = None;
        state.snapshot_messages = None;
        state.installations_wait = false;
    }

    /// Drops snapshot messages after the first `messages`.
    pub fn drop_snapshots_after(&self, messages: u64) {
        let mut state = self.state.lock();
        (state.snapshot_messages, state.snapshots_wait) = (Some(messages), false);
    }

    /// Blocks snapshot messages after the first `messages` until healed.
    pub fn hold_snapshots_after(&self, messages: u64) {
        let mut state = self.state.lock();
        (state.snapshot_messages, state.snapshots_wait, state.waiting) = (Some(messages), true, 0);
    }

    /// Blocks install requests until healed.
    pub fn hold_installations(&self) {
        self.state.lock().installations_wait = true;
    }

    /// Drops the next install response, and then allows one more snapshot message.
    pub fn drop_install_response(&self) {
        self.state.lock().loses_installation = true;
    }

    /// Decides whether to drop the response to a snapshot message.
    fn drops_install_response(&self, installs: bool) -> bool {
        let mut state = self.state.lock();
        let loses = installs && std::mem::take(&mut state.loses_installation);
        if loses {
            (state.snapshot_messages, state.snapshots_wait) = (Some(1), false);
        }
        loses
    }

    /// Waits until that many snapshot messages are blocked.
    pub async fn wait_for_held(&self, messages: u64) {
        let clock = Clock::real();
        let held = async {
            while self.state.lock().waiting < messages {
                clock.sleep(Duration::from_millis(10)).await;
            }
        };
        clock.timeout(TIMEOUT, held).await.unwrap();
    }

    /// Blocks log entries to a member until healed.
    pub fn hold_entries(&self, node: NodeId) {
        self.state.lock().held.insert(node);
    }

    /// Blocks forwarded requests that contain `text` until healed.
    pub fn hold_requests(&self, text: &'static str) {
        self.state.lock().held_text = Some(text);
    }

    /// Returns whether a message is blocked.
    fn holds(&self, to: NodeId, kind: MessageKind, message: &[u8]) -> bool {
        let state = self.state.lock();
        let has = |text: &str| message.windows(text.len()).any(|part| part == text.as_bytes());
        match kind {
            MessageKind::Replication => state.held.contains(&to),
            MessageKind::Forward => state.held_text.is_some_and(has),
            MessageKind::Heartbeat | MessageKind::Snapshot => false,
        }
    }

    /// Limits the link speed to a member.
    pub fn slow_down(&self, node: NodeId, bytes_per_second: u32) {
        self.state.lock().rates.insert(node, bytes_per_second);
    }

    /// Returns whether the limit on snapshot messages has been reached.
    pub fn snapshots_are_blocked(&self) -> bool {
        self.state.lock().snapshot_messages == Some(0)
    }

    /// Drops responses to forwarded requests.
    pub fn drop_responses(&self) {
        self.state.lock().drops_responses = true;
    }

    /// Stops dropping responses.
    pub fn restore_responses(&self) {
        self.state.lock().drops_responses = false;
    }

    fn is_frozen(&self, from: NodeId, to: NodeId) -> bool {
        let state = self.state.lock();
        state.frozen.contains(&from) || state.frozen.contains(&to)
    }

    fn route(&self, from: NodeId, to: NodeId, kind: MessageKind) -> Option<Arc<Handle>> {
        let state = self.state.lock();
        let entries_dropped_to = kind == MessageKind::Replication && state.entries_dropped_to.contains(&to);
        let partition = entries_dropped_to
            || state.mute.contains(&from)
            || state.partition.contains(&(from, to))
            || state.isolated.contains(&from)
            || state.isolated.contains(&to);
        state.members.get(&to).filter(|_| !partition).cloned()
    }

    /// Consumes one allowed snapshot message, if any is left.
    fn admit_snapshot_message(&self) -> bool {
        match &mut self.state.lock().snapshot_messages {
            None => true,
            Some(0) => false,
            Some(messages) => {
                *messages -= 1;
                true
            }
        }
    }

    /// Admits, drops or blocks a snapshot message.
    async fn passes_snapshot(&self, clock: &Clock, installs: bool) -> bool {
        let is_held = || installs && self.state.lock().installations_wait;
        if is_held() {
            self.state.lock().waiting += 1;
        }
        while is_held() {
            clock.sleep(Duration::from_millis(10)).await;
        }
        if self.admit_snapshot_message() {
            return true;
        }
        if !self.state.lock().snapshots_wait {
            return false;
        }
        self.state.lock().waiting += 1;
        while !self.admit_snapshot_message() {
            clock.sleep(Duration::from_millis(10)).await;
        }
        true
    }

    /// Returns the transfer time on a rate-limited link.
    fn transfer_time(&self, to: NodeId, bytes: usize) -> Option<Duration> {
        let rate = *self.state.lock().rates.get(&to)?;
        Some(Duration::from_secs(bytes as u64) / rate)
    }
}

/// One member's transport.
pub struct MemberTransport {
    pub from: NodeId,
    pub net: Net,
    pub clock: Clock,
    pub tasks: Tasks,
}

impl MemberTransport {
    /// Serves a message. Snapshot writes continue after the sender times out, so they run in a task that keeps the
    /// member alive.
    async fn deliver(&self, member: Arc<Handle>, kind: MessageKind, message: Bytes) -> Result<Bytes, ConsensusError> {
        if kind != MessageKind::Snapshot {
            return member.serve(message).await;
        }
        let (reply, response) = oneshot::channel();
        self.tasks.spawn("deliver", OnError::Log, async move { drop(reply.send(member.serve(message).await)) });
        match response.await {
            Ok(served) => served,
            // The test has ended.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Transport for MemberTransport {
    fn send<'a>(
        &'a self,
        to: NodeId,
        address: &'a str,
        kind: MessageKind,
        message: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        Box::pin(async move {
            let address = address.to_owned();
            let installs = kind == MessageKind::Snapshot && message.get(3) == Some(&INSTALL);
            let passes = match kind {
                MessageKind::Snapshot => {
                    self.clock.timeout(deadline, self.net.passes_snapshot(&self.clock, installs)).await
                }
                _ => Ok(true),
            };
            let passes = passes.unwrap_or(false);
            let Some(member) = self.net.route(self.from, to, kind).filter(|_| passes) else {
                return Err(TransportError::Unreachable { node: to, address, reason: "partitioned".into() });
            };
            let frozen = self.net.is_frozen(self.from, to);
            let transfer_time = self.net.transfer_time(to, message.len());
            let serving = async {
                if let Some(transfer_time) = transfer_time {
                    self.clock.sleep(transfer_time).await;
                }
                while self.net.holds(to, kind, &message) {
                    self.clock.sleep(Duration::from_millis(10)).await;
                }
                if frozen {
                    drop(member);
                    return std::future::pending().await;
                }
                self.deliver(member, kind, message).await
            };
            let served = self.clock.timeout(deadline, serving).await;
            let lost = |reason: &str| TransportError::NoAnswer { node: to, address, reason: reason.into() };
            let drops_responses = match kind {
                MessageKind::Forward => self.net.state.lock().drops_responses,
                _ => self.net.drops_install_response(installs),
            };
            match served {
                Err(_) => Err(lost("timed out")),
                Ok(_) if drops_responses || self.net.route(self.from, to, kind).is_none() => Err(lost("lost")),
                Ok(Err(error)) => Err(TransportError::Rejected { node: to, reason: error.to_string() }),
                Ok(Ok(response)) => Ok(response),
            }
        })
    }
}
