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
use wire::{AlertCode, AlertGroup, v1};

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
/// The evaluations in a row that must have an alert before it is sent, so that an election sends nothing.
const EVALUATIONS_MIN: u32 = 2;
/// The evaluations for which one of [`SYMPTOMS`] waits for its cause.
const SYMPTOM_EVALUATIONS: u32 = 6;
/// The evaluations after which an alert that ended while it waited is forgotten: more than a day at the default interval.
const REMEMBERED_EVALUATIONS: u32 = 20_000;
/// The alerts that often appear before their cause. A dying disk fails single reads before it fails as a whole.
const SYMPTOMS: [AlertCode; 8] = [
    AlertCode::AddressUnassigned,
    AlertCode::BackupPartial,
    AlertCode::BlocksCorrupt,
    AlertCode::BlocksLost,
    AlertCode::DataUnreadable,
    AlertCode::PoolUnwritable,
    AlertCode::SmbUnavailable,
    AlertCode::UnderReplicated,
];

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
    ages: Ages,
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

/// For how long an alert has been present, in evaluations.
#[derive(Clone, Copy, Default)]
struct Age {
    in_a_row: u32,
    /// The length of its earlier appearances that ended before they were due. A single evaluation does not count.
    earlier: u32,
    /// The evaluations since it was last present.
    absent: u32,
    was_due: bool,
}

impl Age {
    const fn total(self) -> u32 {
        self.in_a_row.saturating_add(self.earlier)
    }

    /// Counts an evaluation without the alert, and returns whether the alert is still worth remembering.
    const fn miss(&mut self) -> bool {
        if self.in_a_row >= EVALUATIONS_MIN {
            self.earlier = self.total();
        }
        self.in_a_row = 0;
        self.absent += 1;
        !self.was_due && self.earlier > 0 && self.absent < REMEMBERED_EVALUATIONS
    }
}

/// The age of each alert, by its key.
#[derive(Default)]
struct Ages(BTreeMap<String, Age>);

impl Ages {
    /// Counts an evaluation, and returns those of its alerts that are due to be sent, in their order.
    fn advance(&mut self, alerts: &[v1::Alert]) -> Vec<v1::Alert> {
        let present: BTreeSet<_> = alerts.iter().map(v1::Alert::key).collect();
        self.0.retain(|key, age| present.contains(key) || age.miss());
        for key in present {
            let age = self.0.entry(key).or_default();
            *age = Age { in_a_row: age.in_a_row.saturating_add(1), absent: 0, ..*age };
        }
        let is_settled = |group: &AlertGroup<'_>| {
            let is_symptom = SYMPTOMS.iter().any(|code| group.cause.is(*code));
            self.has_lasted(group.cause, if is_symptom { SYMPTOM_EVALUATIONS } else { EVALUATIONS_MIN })
        };
        let groups = AlertGroup::all(alerts);
        let settled: BTreeSet<_> =
            groups.iter().filter(|group| is_settled(group)).flat_map(AlertGroup::members).map(v1::Alert::key).collect();
        let is_due = |alert: &&v1::Alert| {
            // That the tasks of a failed disk fail is no news, unless it outlasts the disk's alert.
            let is_expected = alert.is(AlertCode::TaskFailing) && !alert.causes.is_empty();
            // A cause that comes and goes must not hold back a consequence that stays.
            let needed = if settled.contains(&alert.key()) { EVALUATIONS_MIN } else { SYMPTOM_EVALUATIONS + 1 };
            alert.severity() >= v1::Severity::Warning && !is_expected && self.has_lasted(alert, needed)
        };
        let due: Vec<_> = alerts.iter().filter(is_due).cloned().collect();
        for alert in &due {
            self.0.entry(alert.key()).or_default().was_due = true;
        }
        due
    }

    /// Returns whether an alert is present steadily now, and has been for this many evaluations in all.
    fn has_lasted(&self, alert: &v1::Alert, evaluations: u32) -> bool {
        self.0.get(&alert.key()).is_some_and(|age| age.in_a_row >= EVALUATIONS_MIN && age.total() >= evaluations)
    }
}

/// The result of the last two evaluations.
struct Agreed {
    role: Role,
    /// The alerts that are due to be sent, most severe first.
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
        Self {
            notifications,
            previous: None,
            ages: Ages::default(),
            agreed: watch::Sender::new(None),
            senders,
            unrecorded,
        }
    }

    /// Takes the result of an evaluation, with the most severe alerts first, and has what is due sent in the background.
    pub async fn notify(&mut self, status: &v1::ClusterStatus, role: Role) -> Result<(), StateError> {
        let unreachable = status.nodes.iter().filter(|node| !node.reachable);
        let current = Evaluation {
            keys: status.alerts.iter().map(v1::Alert::key).collect(),
            unreachable: unreachable.filter_map(|node| Some(node.node.as_ref()?.name.clone())).collect(),
            is_complete: !status.alerts.iter().any(|alert| alert.is(AlertCode::CheckFailed)),
        };
        let firing = self.ages.advance(&status.alerts);
        let Some(previous) = self.previous.replace(current.clone()) else {
            self.unrecorded.lock().await.load().await;
            return Ok(());
        };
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
        let sent = self.send(&to.value, agreed, fired, cleared.values().copied().cloned().collect()).await;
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
    async fn send(
        &mut self,
        to: &Notification,
        agreed: &Agreed,
        firing: Vec<Notice>,
        resolved: Vec<Notice>,
    ) -> Result<(), String> {
        let Notifications { seed, clock, .. } = &self.notifications;
        let refresh = |(key, notice): (&String, &Notice)| {
            let present = agreed.firing.iter().find(|alert| alert.key() == *key);
            present.map_or_else(|| notice.clone(), |alert| notice.refreshed(alert))
        };
        let lasting = to.delivered.iter().filter(|(_, notice)| !resolved.contains(notice)).map(refresh).collect();
        let message = Message::new(self.notifications.origin().await, firing, resolved, seed).with_lasting(lasting);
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
        if let Err(error) = self.send(to, agreed, vec![notice.clone()], Vec::new()).await {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn due(ages: &mut Ages, alerts: &[v1::Alert]) -> Vec<String> {
        ages.advance(alerts).iter().map(v1::Alert::key).collect()
    }

    #[test]
    fn consequence_that_appears_first_is_sent_together_with_its_cause() {
        let mut ages = Ages::default();
        let lost = AlertCode::BlocksLost.alert("", "");
        for _ in 0..4 {
            assert!(due(&mut ages, std::slice::from_ref(&lost)).is_empty());
        }
        let disk = AlertCode::DiskFailed.alert("n1:/d", "");
        let alerts = [v1::Alert { causes: vec![disk.key()], ..lost }, disk];
        assert!(due(&mut ages, &alerts).is_empty());
        assert_eq!(due(&mut ages, &alerts), ["blocks_lost", "disk_failed n1:/d"]);
    }

    #[test]
    fn consequence_without_a_cause_is_sent_in_the_end_and_delays_no_other_alert() {
        let mut ages = Ages::default();
        let alerts = [AlertCode::BlocksLost.alert("", ""), AlertCode::SiteFull.alert("s", "")];
        let counts = Vec::from_iter((0..6).map(|_| due(&mut ages, &alerts).len()));
        assert_eq!(counts, [0, 1, 1, 1, 1, 2]);
    }

    #[test]
    fn brief_consequence_is_sent_once_it_recurs() {
        let mut ages = Ages::default();
        let alerts = [AlertCode::PoolUnwritable.alert("default", "")];
        let mut is_sent = |length: usize, pause: u32| {
            let sent: usize = (0..length).map(|_| due(&mut ages, &alerts).len()).sum();
            (0..pause).for_each(|_| assert!(due(&mut ages, &[]).is_empty()));
            sent > 0
        };
        assert_eq!([3, 3, 3].map(|length| is_sent(length, 100)), [false, true, false]);
        assert_eq!([1; 8].map(|length| is_sent(length, REMEMBERED_EVALUATIONS / 8)), [false; 8], "elections");
        assert!(!is_sent(2, REMEMBERED_EVALUATIONS) && !is_sent(5, 0), "the earlier ones are forgotten");
    }
}
