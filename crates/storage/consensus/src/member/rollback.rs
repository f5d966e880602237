//! Keeps a member whose directory was put back to an older copy out of elections
//! (docs/protocols/storage-cluster.md#rolled-back-nodes).
//!
//! Such a member has forgotten entries that it acknowledged, so its vote could elect a leader that lacks them. Only
//! others can tell. Each member therefore announces its *mark*, a committed index that it has synced, and the others
//! store it. A log never ends before a committed entry again, so a member that finds a later mark has been rolled back.
//!
//! A starting member neither votes nor campaigns until another has answered, which any election needs anyway. A recent
//! copy has no later mark, so for some elections it then supports only the newest log among those who have answered.
//!
//! A rolled-back member does vote for a candidate that has the newest log of all voters, or a group in which most were
//! rolled back would never have a leader. Reaching the mark is not enough: the member acknowledged later entries too.
//!
//! A member whose [repair](crate::repair) has discarded entries is in the same position, but knows where its log ended. It
//! votes as it would have with that log. If it is one of two voters, the other has every committed entry, unless it is
//! incomplete too. Any log that reaches the other's may then lead, including this member's own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use runtime::{Files, blocking};
use tokio::time::Instant;
use types::NodeId;

use super::LocalMember;
use super::route::ReadMode;
use crate::log::LogStore;
use crate::net::message::{MarkResponse, Message, Response, decode_response, encode_message};
use crate::raft::{Position, VoteRequest};
use crate::repair::{Incomplete, markers};
use crate::{ConsensusError, LogError, MessageKind, Result};

/// How often a member announces its mark. A copy that is younger may go unnoticed.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);
/// How often a repaired member that has not caught up says what to do.
const ADVICE_INTERVAL: Duration = Duration::from_secs(60);
/// For how many election timeouts a starting member waits for the voter with the newest log to win.
const PREFERRED_ELECTIONS: u32 = 4;
/// Far more than the voters of a group. Beyond it, the lowest mark is forgotten.
const MARKS_MAX: usize = 256;

/// The progress of a member that has found its directory to be an older copy, or whose repair has discarded entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// It may still lack entries that it had acknowledged.
    CatchingUp,
    /// It has caught up with a leader.
    CaughtUp,
}

/// Whether this member may take part in elections. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct ElectionGate(Arc<Mutex<Gate>>);

#[derive(Default)]
struct Gate {
    is_open: bool,
    /// The end of the newest log that another voter has reported to this starting member.
    newest: Option<Position>,
    /// Until when a candidate must reach `newest`. That voter may be unable to win.
    preferred_until: Option<Instant>,
}

impl ElectionGate {
    pub fn is_open(&self) -> bool {
        self.0.lock().is_open
    }

    /// Returns whether this member may send or grant the request.
    pub fn admits(&self, request: &VoteRequest, now: Instant) -> bool {
        let gate = self.0.lock();
        let is_newest = request.last_log_id.map(Position::from) >= gate.newest;
        gate.is_open && (is_newest || request.leadership_transfer || Some(now) >= gate.preferred_until)
    }

    fn set(&self, is_open: bool) {
        self.0.lock().is_open = is_open;
    }

    fn prefer(&self, last_log: Option<Position>, until: Instant) {
        let mut gate = self.0.lock();
        if last_log > gate.newest {
            gate.newest = last_log;
            gate.preferred_until = Some(until);
        }
    }
}

/// The marks of other members, and the file that stores them.
pub(crate) struct Marks {
    files: Files,
    path: PathBuf,
    by_node: Mutex<BTreeMap<u64, u64>>,
    /// Orders the writes of the file, without delaying a member that only asks.
    writing: Mutex<()>,
}

impl Marks {
    /// Reads the file. One that is missing or damaged has no marks. Blocks.
    pub fn open(files: Files, path: PathBuf) -> Self {
        let by_node = markers::read(&files, &path).unwrap_or_default();
        Self { files, path, by_node: Mutex::new(by_node), writing: Mutex::new(()) }
    }

    /// Returns a member's highest mark.
    pub fn of(&self, node: u64) -> u64 {
        self.by_node.lock().get(&node).copied().unwrap_or(0)
    }

    /// Raises a member's mark. Blocks.
    pub fn raise(&self, node: u64, mark: u64) -> Result<(), LogError> {
        let _writing = self.writing.lock();
        let mut by_node = self.by_node.lock();
        let known = by_node.entry(node).or_default();
        *known = mark.max(*known);
        if by_node.len() > MARKS_MAX
            && let Some((&lowest, _)) = by_node.iter().min_by_key(|(_, mark)| **mark)
        {
            by_node.remove(&lowest);
        }
        let marks = by_node.clone();
        drop(by_node);
        markers::write(&self.files, &self.path, &marks)
    }
}

/// Returns whether a log that ends at `candidate` has every committed entry that `voter` has or knows of. A voter that
/// names other `voters` rules it out, since those have not been asked.
fn is_covered(voter: &MarkResponse, candidate: Option<Position>, voters: &[u64]) -> bool {
    voter.voters == voters && candidate >= voter.last_log && candidate.is_some_and(|last| last.index >= voter.mark)
}

impl LocalMember {
    /// The task that opens the election gate and then announces marks. `log_end` is the last index at startup.
    pub(super) async fn watch_for_rollback(self: Arc<Self>, log: LogStore, log_end: u64) {
        if self.incomplete.is_some() {
            self.complete_repair().await;
        } else {
            self.check_marks(log_end).await;
        }
        self.announce_marks(&log, log_end).await;
    }

    /// Returns whether the election gate allows a vote for this candidate.
    pub(super) async fn may_vote_for(&self, request: &VoteRequest) -> bool {
        if self.election_gate.is_open() {
            return self.election_gate.admits(request, self.clock.now());
        }
        let candidate = request.last_log_id.map(Position::from);
        if let Some(incomplete) = self.incomplete {
            let is_reached = |partner: MarkResponse| is_covered(&partner, candidate, &partner.voters);
            return incomplete.admits(candidate) || self.ask_partner().await.is_some_and(is_reached);
        }
        if self.rollback.lock().is_none() {
            return false;
        }
        let voters = self.voter_ids();
        let responses = self.exchange_marks(0).await;
        responses.iter().all(|response| response.as_ref().is_some_and(|voter| is_covered(voter, candidate, &voters)))
    }

    /// Returns the response of the only other voter, if that has its whole log and names the same voters.
    async fn ask_partner(&self) -> Option<MarkResponse> {
        let partner = self.partner.as_ref()?;
        self.send_mark(partner.node, &partner.address, 0).await.filter(|response| response.voters == partner.voters)
    }

    fn voter_ids(&self) -> Vec<u64> {
        self.status().voters().map(NodeId::get).collect()
    }

    /// Stores a member's mark, and returns the one that was known.
    pub(super) async fn handle_mark(&self, node: u64, mark: u64) -> Result<Response> {
        let known = self.marks.of(node);
        if mark > known {
            let marks = Arc::clone(&self.marks);
            blocking(move || marks.raise(node, mark)).await?;
        }
        // Both are empty until the core has started, and the voters are published last. No one relies on the log of a member
        // that names no voters.
        let is_incomplete = self.incomplete.is_some() && *self.rollback.lock() == Some(Rollback::CatchingUp);
        let voters = if is_incomplete { Vec::new() } else { self.voter_ids() };
        let last_log = self.raft.data_metrics().borrow_watched().last_log.map(Position::from);
        Ok(Response::Mark(MarkResponse { mark: known, last_log, voters }))
    }

    /// Asks the other voters for this member's mark until it has caught up with a leader.
    async fn check_marks(&self, log_end: u64) {
        // The status lists no members until the core has started.
        if self.raft.with_raft_state(|_| ()).await.is_err() {
            return;
        }
        let find_later_mark = async {
            loop {
                let marks = self.exchange_marks(0).await;
                if let Some(mark) = marks.iter().flatten().map(|voter| voter.mark).find(|mark| *mark > log_end) {
                    self.election_gate.set(false);
                    *self.rollback.lock() = Some(Rollback::CatchingUp);
                    tracing::error!(
                        log_end,
                        mark,
                        "the data directory is an older copy; until it has caught up, this node votes only if all voters respond"
                    );
                    return;
                }
                let newest = marks.iter().flatten().filter_map(|voter| voter.last_log).max();
                self.election_gate
                    .prefer(newest, self.clock.now() + self.options.timing.election_max * PREFERRED_ELECTIONS);
                if marks.is_empty() || marks.iter().any(Option::is_some) {
                    self.election_gate.set(true);
                }
                if marks.iter().all(Option::is_some) {
                    return;
                }
                self.clock.sleep(self.options.timing.heartbeat).await;
            }
        };
        let mut catch_up = std::pin::pin!(self.catch_up());
        tokio::select! {
            biased;
            () = find_later_mark => if !self.election_gate.is_open() { catch_up.await },
            () = async {
                // Lets the first round report a rollback, and spares most starts the read.
                self.clock.sleep(self.options.timing.election_max).await;
                catch_up.as_mut().await;
            } => {}
        }
        self.election_gate.set(true);
        if let Some(rollback) = self.rollback.lock().as_mut() {
            *rollback = Rollback::CaughtUp;
        }
    }

    /// Opens the election gate once this member durably has what a repair had discarded.
    async fn complete_repair(self: &Arc<Self>) {
        tokio::select! {
            () = self.catch_up() => {}
            _ = join(self.campaign_with_partner(), self.advise()) => {}
        }
        let store = self.store.clone();
        let files = self.files.clone();
        let dir = self.options.dir.clone();
        let record = move || {
            store.flush()?;
            Ok::<_, ConsensusError>(Incomplete::remove(&files, &dir)?)
        };
        match blocking(record).await {
            Ok(()) => tracing::info!("the repair is complete: this node has caught up"),
            Err(error) => tracing::warn!(%error, "cannot record that the repair is complete"),
        }
        self.raft.runtime_config().elect(true);
        self.election_gate.set(true);
        *self.rollback.lock() = Some(Rollback::CaughtUp);
    }

    /// Lets this member campaign once it needs the vote of a partner that has every committed entry. What is left of its log
    /// may be longer than the partner's, which could then not be elected.
    async fn campaign_with_partner(&self) {
        let Some(partner) = &self.partner else { return };
        // An earlier membership may name this member as the only voter.
        while self.membership_position() != partner.since || self.ask_partner().await.is_none() {
            self.clock.sleep(self.options.timing.election_min).await;
        }
        self.raft.runtime_config().elect(true);
        self.election_gate.set(true);
    }

    fn membership_position(&self) -> Option<Position> {
        let stored = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        (*stored.log_id()).map(Position::from)
    }

    /// Never returns. The log must say this, because a node without a state cannot report its status.
    async fn advise(&self) {
        loop {
            self.clock.sleep(ADVICE_INTERVAL).await;
            tracing::warn!(
                "this node has not fetched its repaired metadata yet. If the cluster has no leader, start and connect every \
                 voter. If it still has none, stop all nodes and start the most intact one with `holdfastd \
                 --force-new-cluster`: see docs/runbooks.md"
            );
        }
    }

    /// Waits until this member has everything that the group has committed.
    async fn catch_up(&self) {
        loop {
            if let Ok(index) = self.read_round(ReadMode::Quorum, 0).await
                && self.wait_applied(index).await.is_ok()
            {
                return;
            }
            self.clock.sleep(self.options.timing.heartbeat).await;
        }
    }

    /// Announces the first mark beyond `log_end` promptly, so that a copy from before this start is always noticed.
    ///
    /// A stored mark that this process has not sent shows that it was resumed from a snapshot, or that a clone has run.
    async fn announce_marks(&self, log: &LogStore, log_end: u64) {
        let mut announced = log_end;
        let mut sent = log_end;
        loop {
            let mark = log.synced_committed();
            let responses = if mark > announced { self.exchange_marks(mark).await } else { Vec::new() };
            if responses.iter().flatten().any(|voter| voter.mark > sent) {
                *self.rollback.lock() = Some(Rollback::CaughtUp);
            }
            sent = sent.max(mark);
            if responses.iter().any(Option::is_some) {
                announced = mark;
                self.clock.sleep(ANNOUNCE_INTERVAL).await;
            } else {
                self.clock.sleep(self.options.timing.election_min).await;
            }
        }
    }

    /// Sends a mark to each other voter, and returns their responses.
    async fn exchange_marks(&self, mark: u64) -> Vec<Option<MarkResponse>> {
        let node = self.options.node;
        let members = self.status().members;
        let others = members.iter().filter(|member| member.node != node && member.vote == crate::Vote::Voter);
        join_all(others.map(|member| self.send_mark(member.node, &member.address, mark))).await
    }

    async fn send_mark(&self, to: NodeId, address: &str, mark: u64) -> Option<MarkResponse> {
        let message = encode_message(to, &Message::Mark { node: self.options.node.get(), mark });
        // A mark of 0 needs no write. The channel for heartbeats must not wait for one.
        let kind = if mark == 0 { MessageKind::Heartbeat } else { MessageKind::Forward };
        let response = self.transport.send(to, address, kind, message, self.options.timing.election_min).await;
        if let Ok(Response::Mark(known)) = decode_response(&response.ok()?) { Some(known) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidate_must_reach_the_log_and_the_mark_under_the_same_voters() {
        let at = |term, index| Some(Position { term, leader: 1, index });
        let voter = MarkResponse { mark: 10, last_log: at(2, 8), voters: vec![1, 2, 3] };
        assert!(is_covered(&voter, at(2, 10), &[1, 2, 3]));
        assert!(!is_covered(&voter, at(2, 9), &[1, 2, 3]), "it ends before the mark");
        assert!(!is_covered(&voter, at(1, 20), &[1, 2, 3]), "it is longer, but older");
        assert!(!is_covered(&voter, at(2, 10), &[1, 2, 4]), "the third voter has not been asked");
    }
}
