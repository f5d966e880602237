//! Sends each alert once when it fires, and once when it clears.
//!
//! The leader compares the alerts with those that a notification's record lists as delivered, sends the difference, and
//! then updates the record. A new leader thus continues where the old one stopped, and only a crash between the two steps
//! repeats an alert, which then has the same ID.
//!
//! Without a quorum nothing can be recorded. One node then reports that, and notes it in a local file. Once there is a
//! quorum again, it adds the report to the records, so that the leader reports the recovery, and empties the file.
//!
//! Each notification has a task of its own, so that a slow destination delays neither the others nor the evaluation.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use control::{StateError, Supervisor, TaskRunner};
use runtime::{Files, blocking};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use types::{Stored, Timestamp};
use wire::{AlertCode, v1};

use crate::Notifications;
use crate::message::{Message, Notice};
use crate::notifications::Notification;
use crate::transport::{LONG_TIMEOUT, SHORT_TIMEOUT, Transport};

const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);
/// The pause after a failed delivery, which doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_mins(5);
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
    /// Two evaluations in a row must agree on a change, so that an election sends nothing.
    previous: Option<Evaluation>,
    agreed: watch::Sender<Option<Arc<Agreed>>>,
    /// By the ID of the notification's secret.
    senders: Supervisor<u64>,
    unrecorded: Arc<Mutex<Unrecorded>>,
}

#[derive(Clone)]
struct Evaluation {
    /// The keys of the alerts.
    keys: BTreeSet<String>,
    /// The names of the members that have not reported on themselves.
    unreachable: BTreeSet<String>,
    /// Whether every check has run. Otherwise an alert may be absent only because its check has failed.
    is_complete: bool,
}

/// The result of the last two evaluations.
struct Agreed {
    role: Role,
    /// The alerts to send that were in both, most severe first.
    firing: Vec<v1::Alert>,
    evaluations: [Evaluation; 2],
}

impl Agreed {
    fn has_cleared(&self, key: &str, notice: &Notice) -> bool {
        self.evaluations.iter().all(|Evaluation { keys, unreachable, is_complete }| {
            *is_complete && !keys.contains(key) && notice.reporter().is_none_or(|node| !unreachable.contains(node))
        })
    }
}

impl Notifier {
    /// Creates a notifier that has seen nothing yet. It keeps what it sends without a quorum in the file at `path`.
    pub fn new(notifications: Notifications, runner: &TaskRunner, files: Files, path: PathBuf) -> Self {
        let senders = runner.supervisor(BACKOFF_MIN);
        let unrecorded = Arc::new(Mutex::new(Unrecorded { notices: BTreeMap::new(), files, path }));
        Self { notifications, previous: None, agreed: watch::Sender::new(None), senders, unrecorded }
    }

    /// Takes the result of an evaluation, with the most severe alerts first, and has what is due sent in the background.
    pub async fn notify(&mut self, status: &v1::ClusterStatus, role: Role) -> Result<(), StateError> {
        let unreachable = status.nodes.iter().filter(|node| !node.reachable);
        let current = Evaluation {
            keys: status.alerts.iter().map(v1::Alert::key).collect(),
            unreachable: unreachable.filter_map(|node| Some(node.node.as_ref()?.name.clone())).collect(),
            is_complete: !status.alerts.iter().any(|alert| alert.is(AlertCode::CheckFailed)),
        };
        let Some(previous) = self.previous.replace(current.clone()) else {
            self.unrecorded.lock().await.load().await;
            return Ok(());
        };
        let is_firing = |alert: &&v1::Alert| {
            // That the tasks of a failed disk fail is no news, unless it outlasts the disk's alert.
            let is_expected = alert.is(AlertCode::TaskFailing) && !alert.causes.is_empty();
            alert.severity() >= v1::Severity::Warning && previous.keys.contains(&alert.key()) && !is_expected
        };
        let firing = status.alerts.iter().filter(is_firing).cloned().collect();
        let all = self.notifications.state.read_local(|view| view.records::<Notification>()).await?;
        let wanted: BTreeMap<_, _> = all.into_iter().map(|stored| (stored.value.secret, stored.name)).collect();
        self.unrecorded.lock().await.notices.retain(|secret, _| wanted.contains_key(secret));
        self.senders.reconcile(wanted, |&secret, name| {
            let sender = Sender {
                notifications: self.notifications.clone(),
                name,
                secret,
                unrecorded: Arc::clone(&self.unrecorded),
                next_attempt: None,
                backoff: BACKOFF_MIN,
            };
            (format!("notification-{}", sender.name), sender.run(self.agreed.subscribe()))
        });
        self.agreed.send_replace(Some(Arc::new(Agreed { role, firing, evaluations: [previous, current] })));
        Ok(())
    }
}

/// The task that sends to one destination.
struct Sender {
    notifications: Notifications,
    name: String,
    secret: u64,
    unrecorded: Arc<Mutex<Unrecorded>>,
    /// Nothing is sent before this time.
    next_attempt: Option<Instant>,
    backoff: Duration,
}

impl Sender {
    /// Skips the evaluations that pass during a slow delivery.
    async fn run(mut self, mut evaluations: watch::Receiver<Option<Arc<Agreed>>>) -> Result<(), Infallible> {
        while evaluations.changed().await.is_ok() {
            let Some(agreed) = evaluations.borrow_and_update().clone() else { continue };
            if let Err(error) = Box::pin(self.step(&agreed)).await {
                tracing::info!(notification = self.name, %error, "cannot record what was sent");
            }
        }
        Ok(())
    }

    async fn step(&mut self, agreed: &Agreed) -> Result<(), StateError> {
        let name = self.name.clone();
        // The local state is current if there is a quorum, because the evaluation has just confirmed that.
        let stored = self.notifications.state.read_local(move |view| view.record::<Notification>(&name)).await?;
        let Some(stored) = stored.filter(|stored| stored.value.secret == self.secret) else { return Ok(()) };
        let unrecorded = self.unrecorded.lock().await.notices.get(&self.secret).cloned();
        let is_due = self.next_attempt.is_none_or(|next| next <= self.notifications.clock.now());
        match (agreed.role, unrecorded) {
            (Role::MinorityReporter, None) if is_due => self.report_lost_quorum(&stored.value, agreed).await,
            (Role::Leader | Role::Follower, Some(notice)) => self.record_lost_quorum(&stored, notice).await?,
            (Role::Leader, None) if is_due => self.deliver(&stored, agreed).await?,
            _ => {}
        }
        Ok(())
    }

    /// Sends the alerts that are new to the notification, and those that have cleared.
    async fn deliver(&mut self, to: &Stored<Notification>, agreed: &Agreed) -> Result<(), StateError> {
        let Notification { delivered, transport, .. } = &to.value;
        let is_heartbeat = *transport == Transport::Heartbeat;
        let is_own_failure = |alert: &v1::Alert| alert.is(AlertCode::NotificationFailing) && alert.subject == to.name;
        let is_new =
            |alert: &&v1::Alert| !is_heartbeat && !delivered.contains_key(&alert.key()) && !is_own_failure(alert);
        let new = agreed.firing.iter().filter(is_new).take(DELIVERED_MAX.saturating_sub(delivered.len()));
        let new: Vec<_> = new.map(|alert| (alert.key(), Notice::new(alert, &to.value))).collect();
        let cleared: BTreeMap<_, _> =
            delivered.iter().filter(|(key, notice)| agreed.has_cleared(key, notice)).collect();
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

    /// Sends a message, and sets the time of the next attempt.
    async fn send(&mut self, to: &Notification, firing: Vec<Notice>, resolved: Vec<Notice>) -> Result<(), String> {
        let Notifications { cluster, seed, clock, .. } = &self.notifications;
        let lasting = to.delivered.values().filter(|notice| !resolved.contains(notice)).cloned().collect();
        let message = Message::new(*cluster, firing, resolved, seed).with_lasting(lasting);
        if to.transport == Transport::Heartbeat {
            self.next_attempt = Some(clock.now() + HEARTBEAT_INTERVAL);
            return self.notifications.send(to, &message, SHORT_TIMEOUT).await;
        }
        let sent = self.notifications.send(to, &message, LONG_TIMEOUT).await;
        self.next_attempt = sent.is_err().then(|| clock.now() + self.backoff);
        self.backoff = if sent.is_ok() { BACKOFF_MIN } else { BACKOFF_MAX.min(self.backoff * 2) };
        sent
    }

    async fn report_lost_quorum(&mut self, to: &Notification, agreed: &Agreed) {
        let alert = agreed.firing.iter().find(|alert| alert.is(AlertCode::NoQuorum));
        let Some(alert) = alert.filter(|_| to.transport != Transport::Heartbeat) else { return };
        let notice = Notice::new(alert, to);
        if let Err(error) = self.send(to, vec![notice.clone()], Vec::new()).await {
            tracing::warn!(notification = self.name, error, "failed to report the lost quorum");
            return;
        }
        let mut unrecorded = self.unrecorded.lock().await;
        unrecorded.notices.insert(self.secret, notice);
        unrecorded.save().await;
    }

    async fn record_lost_quorum(&self, stored: &Stored<Notification>, notice: Notice) -> Result<(), StateError> {
        let add = |record: &mut Notification| drop(record.delivered.insert(notice.code.clone(), notice.clone()));
        self.notifications.update(stored, add).await?;
        let mut unrecorded = self.unrecorded.lock().await;
        unrecorded.notices.remove(&self.secret);
        unrecorded.save().await;
        Ok(())
    }
}

/// The loss of the quorum as this node has reported it.
struct Unrecorded {
    /// By the ID of the notification's secret.
    notices: BTreeMap<u64, Notice>,
    files: Files,
    /// The file that keeps them across restarts.
    path: PathBuf,
}

impl Unrecorded {
    /// Ignores a file that cannot be read, at the cost of a repeated message.
    async fn load(&mut self) {
        let files = self.files.clone();
        let path = self.path.clone();
        let bytes = blocking(move || files.read(&path)).await.unwrap_or_default();
        self.notices = serde_json::from_slice(&bytes).unwrap_or_default();
    }

    /// Only logs a failure, because a full disk must not stop notifications.
    async fn save(&self) {
        let files = self.files.clone();
        let path = self.path.clone();
        let bytes = serde_json::to_vec(&self.notices).expect("numbers and strings are representable in JSON");
        if let Err(error) = blocking(move || files.write_atomic(&path, &bytes, 0o600)).await {
            tracing::warn!(%error, "failed to save the notifications sent without a quorum");
        }
    }
}

/// The alerts of the last evaluation, and when each was first seen. Clones share it.
#[derive(Clone, Default)]
pub struct History(Arc<parking_lot::Mutex<BTreeMap<String, v1::Timestamp>>>);

impl History {
    /// Gives each alert without a start time the one that is remembered, or else `now`.
    pub fn date(&self, alerts: &mut [v1::Alert], now: Timestamp) {
        let seen = self.0.lock();
        for alert in alerts {
            alert.start_time = alert.start_time.or_else(|| seen.get(&alert.key()).copied()).or(Some(now.into()));
        }
    }

    /// Remembers the start times of `alerts`, and forgets all others.
    pub fn remember(&self, alerts: &[v1::Alert]) {
        *self.0.lock() = alerts.iter().filter_map(|alert| Some((alert.key(), alert.start_time?))).collect();
    }
}
