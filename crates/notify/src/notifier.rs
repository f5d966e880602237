//! Sends each alert once when it fires, and once when it clears.
//!
//! The leader compares the alerts with those that a notification's record lists as delivered, sends the difference, and
//! then updates the record. A new leader thus continues where the old one stopped, and only a crash between the two steps
//! repeats an alert, which then has the same ID.
//!
//! Without a quorum nothing can be recorded. One node then reports that, and notes it in a local file. Once there is a
//! quorum again, it adds the report to the records, so that the leader reports the recovery, and empties the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use control::StateError;
use futures::future::join_all;
use runtime::{Files, blocking};
use tokio::time::Instant;
use types::Stored;
use wire::{AlertCode, v1};

use crate::Notifications;
use crate::message::{Message, Notice};
use crate::notifications::Notification;
use crate::transport::Transport;

const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);
/// The alerts that one notification tracks. Further ones wait until others have cleared.
const DELIVERED_MAX: usize = 256;
const FAILURE_LENGTH_MAX: usize = 500;

/// What a node sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The leader of a quorum: all alerts and heartbeats.
    Leader,
    /// Another node that has a quorum: nothing.
    Follower,
    /// The node with the lowest ID among those that reach each other but no quorum: only that alert.
    MinorityReporter,
    /// Another node without a quorum: nothing.
    Minority,
}

/// One node's sender of notifications.
pub struct Notifier {
    notifications: Notifications,
    /// The keys of the previous evaluation. Two in a row must agree on a change, so that an election sends nothing.
    previous: Option<BTreeSet<String>>,
    /// The loss of the quorum as this node has reported it, by the ID of the notification's secret.
    unrecorded: BTreeMap<u64, Notice>,
    files: Files,
    /// The file that keeps `unrecorded` across restarts.
    path: PathBuf,
    next_heartbeat: Option<Instant>,
}

impl Notifier {
    /// Creates a notifier that has seen nothing yet. It keeps what it sends without a quorum in the file at `path`.
    pub const fn new(notifications: Notifications, files: Files, path: PathBuf) -> Self {
        Self { notifications, previous: None, unrecorded: BTreeMap::new(), files, path, next_heartbeat: None }
    }

    /// Takes the result of an evaluation, most severe first, and sends what is due. The next call retries what failed.
    pub async fn notify(&mut self, alerts: &[v1::Alert], role: Role) -> Result<(), StateError> {
        let current: BTreeSet<_> = alerts.iter().map(v1::Alert::key).collect();
        let Some(previous) = self.previous.replace(current.clone()) else {
            self.load_unrecorded().await;
            return Ok(());
        };
        let is_firing =
            |alert: &&v1::Alert| alert.severity() >= v1::Severity::Warning && previous.contains(&alert.key());
        let firing: Vec<_> = alerts.iter().filter(is_firing).collect();
        // The local state is current if there is a quorum, because the evaluation has just confirmed that.
        let all = self.notifications.state.read_local(|view| view.records::<Notification>()).await?;
        match role {
            Role::Minority => {}
            Role::MinorityReporter => self.report_lost_quorum(&all, &firing).await,
            _ if !self.unrecorded.is_empty() => self.record_lost_quorum(&all).await?,
            Role::Follower => {}
            Role::Leader => {
                let now = self.notifications.clock.now();
                let is_heartbeat_due = self.next_heartbeat.is_none_or(|next| next <= now);
                if is_heartbeat_due {
                    self.next_heartbeat = Some(now + HEARTBEAT_INTERVAL);
                }
                let due =
                    all.iter().filter(|stored| is_heartbeat_due || stored.value.transport != Transport::Heartbeat);
                let seen = &current | &previous;
                let results = join_all(due.map(|stored| self.deliver(stored, &firing, &seen))).await;
                return results.into_iter().collect();
            }
        }
        Ok(())
    }

    /// Sends the `firing` alerts that are new to a notification, and clears those that are not among the `seen`.
    async fn deliver(
        &self,
        to: &Stored<Notification>,
        firing: &[&v1::Alert],
        seen: &BTreeSet<String>,
    ) -> Result<(), StateError> {
        let Notification { delivered, transport, .. } = &to.value;
        let is_heartbeat = *transport == Transport::Heartbeat;
        let is_own_failure = |alert: &v1::Alert| alert.is(AlertCode::NotificationFailing) && alert.subject == to.name;
        let new: Vec<_> = firing
            .iter()
            .filter(|alert| !is_heartbeat && !delivered.contains_key(&alert.key()) && !is_own_failure(alert))
            .take(DELIVERED_MAX.saturating_sub(delivered.len()))
            .map(|alert| (alert.key(), Notice::new(alert, &to.value)))
            .collect();
        let cleared: BTreeMap<_, _> = delivered.iter().filter(|(key, _)| !seen.contains(*key)).collect();
        // After a failure with nothing left to say, a test message finds out whether the destination works again.
        if new.is_empty() && cleared.is_empty() && !is_heartbeat && to.value.failure.is_none() {
            return Ok(());
        }
        let fired = new.iter().map(|(_, notice)| notice.clone()).collect();
        let sent = self.send(&to.value, fired, cleared.values().copied().cloned().collect()).await;
        let record = |record: &mut Notification| match &sent {
            Ok(()) => {
                record.failure = None;
                record.messages += u64::from(!new.is_empty() || !cleared.is_empty());
                record.delivered.retain(|key, _| !cleared.contains_key(key));
                record.delivered.extend(new.iter().cloned());
            }
            Err(reason) => {
                record.failure.get_or_insert_with(|| reason.chars().take(FAILURE_LENGTH_MAX).collect());
            }
        };
        self.notifications.update(to, record).await
    }

    async fn send(&self, to: &Notification, firing: Vec<Notice>, resolved: Vec<Notice>) -> Result<(), String> {
        let Notifications { cluster, seed, .. } = &self.notifications;
        self.notifications.send(to, &Message::new(*cluster, firing, resolved, seed)).await
    }

    async fn report_lost_quorum(&mut self, all: &[Stored<Notification>], firing: &[&v1::Alert]) {
        let Some(alert) = firing.iter().find(|alert| alert.is(AlertCode::NoQuorum)) else { return };
        let is_due = |stored: &&Stored<Notification>| {
            stored.value.transport != Transport::Heartbeat && !self.unrecorded.contains_key(&stored.value.secret)
        };
        let due: Vec<_> = all.iter().filter(is_due).map(|stored| (stored, Notice::new(alert, &stored.value))).collect();
        let sends = due.iter().map(|(stored, notice)| self.send(&stored.value, vec![notice.clone()], Vec::new()));
        let results = join_all(sends).await;
        let is_changed = results.iter().any(Result::is_ok);
        for ((stored, notice), result) in due.into_iter().zip(results) {
            match result {
                Ok(()) => drop(self.unrecorded.insert(stored.value.secret, notice)),
                Err(error) => tracing::warn!(notification = stored.name, error, "failed to report the lost quorum"),
            }
        }
        if is_changed {
            self.save_unrecorded().await;
        }
    }

    async fn record_lost_quorum(&mut self, all: &[Stored<Notification>]) -> Result<(), StateError> {
        for stored in all {
            let Some(notice) = self.unrecorded.get(&stored.value.secret) else { continue };
            let add = |record: &mut Notification| drop(record.delivered.insert(notice.code.clone(), notice.clone()));
            self.notifications.update(stored, add).await?;
            self.unrecorded.remove(&stored.value.secret);
        }
        self.unrecorded.clear();
        self.save_unrecorded().await;
        Ok(())
    }

    /// Ignores a file that cannot be read, at the cost of a repeated message.
    async fn load_unrecorded(&mut self) {
        let files = self.files.clone();
        let path = self.path.clone();
        let bytes = blocking(move || files.read(&path)).await.unwrap_or_default();
        self.unrecorded = serde_json::from_slice(&bytes).unwrap_or_default();
    }

    /// Only logs a failure, because a full disk must not stop notifications.
    async fn save_unrecorded(&self) {
        let files = self.files.clone();
        let path = self.path.clone();
        let bytes = serde_json::to_vec(&self.unrecorded).expect("numbers and strings are representable in JSON");
        if let Err(error) = blocking(move || files.write_atomic(&path, &bytes, 0o600)).await {
            tracing::warn!(%error, "failed to save the notifications sent without a quorum");
        }
    }
}
