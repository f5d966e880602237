//! The records of notifications, and their creation and deletion.
//!
//! Creation sends a test message, distributes the secret, and then commits the records. A crash before that leaves only a
//! secret that nothing refers to, which the nodes delete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use control::secrets::{Distributor, NotificationSecret, SharedSecret, SiteSecrets};
use control::{By, State, StateError};
use namespace::{StoreError, View};
use runtime::{Clock, Seed, blocking};
use serde::{Deserialize, Serialize};
use types::problem::Span;
use types::{Action, ClusterId, Condition, ErrorKind, Principal, Record, RecordUpdate, Stored, Timestamp, text};
use wire::v1::NotificationKind;
use wire::{AlertCode, ErrorCode, Failure, RequestId, invalid_setting, v1};

use crate::message::{Message, Notice};
use crate::origin::Origin;
use crate::transport::{SHORT_TIMEOUT, Secret, Transport};

const NOTIFICATIONS_MAX: usize = 16;
const RECIPIENTS_MAX: usize = 32;
const SETTING_LENGTH_MAX: usize = 2048;

/// A destination of alerts, and what it has been told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notification {
    pub transport: Transport,
    pub server: String,
    /// The ID of its secret, which also tells it from an earlier notification with the same name.
    pub secret: u64,
    /// The ID of the request that created it.
    request: Option<String>,
    /// The alerts that it has received and that have not been reported as cleared, by key.
    pub delivered: BTreeMap<String, Notice>,
    /// The number of recorded messages, which tells one occurrence of an alert from the next.
    pub messages: u64,
    /// Why deliveries began to fail; `None` after a success.
    pub failure: Option<String>,
}

impl Record for Notification {
    const KIND: &'static str = "notification";
}

impl Notification {
    fn describe(self, name: String) -> v1::Notification {
        let Self { server, failure, secret: version, .. } = self;
        let described = v1::Notification { name, server, failure, version, ..Default::default() };
        match self.transport {
            Transport::Email { sender, recipients } => {
                v1::Notification { kind: NotificationKind::Email.into(), sender, recipients, ..described }
            }
            Transport::Webhook => v1::Notification { kind: NotificationKind::Webhook.into(), ..described },
            Transport::Heartbeat => v1::Notification { kind: NotificationKind::Heartbeat.into(), ..described },
        }
    }
}

/// Adds an alert for each notification that fails, and dates `alerts` as they were announced, so that their start times
/// survive restarts and are the same on all nodes. Blocks.
pub fn alerts(view: &View, alerts: &mut Vec<v1::Alert>) -> Result<(), StoreError> {
    let notifications = view.records::<Notification>()?;
    for Stored { name, value, .. } in &notifications {
        let summary = |failure| {
            let server = Span::address(&value.server);
            text!("Notification {} cannot deliver to {}: {}.", Span::notification(name), server, Span::detail(failure))
        };
        alerts
            .extend(value.failure.as_ref().map(|failure| AlertCode::NotificationFailing.alert(name, summary(failure))));
    }
    for alert in alerts.iter_mut().filter(|alert| alert.start_time.is_none()) {
        let key = alert.key();
        let notices = notifications.iter().filter_map(|stored| stored.value.delivered.get(&key));
        let announced = notices.filter_map(|notice| notice.since.parse::<jiff::Timestamp>().ok()).min();
        alert.start_time = announced.map(|since| Timestamp { seconds: since.as_second(), nanoseconds: 0 }.into());
    }
    Ok(())
}

/// One node's access to the notifications.
#[derive(Clone)]
pub struct Notifications {
    /// Identifies the cluster in messages.
    pub cluster: ClusterId,
    /// The URL of this node's console, to which messages link; `None` if that is disabled.
    pub console_url: Option<String>,
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// This node's secrets.
    pub secrets: Arc<dyn SiteSecrets>,
    /// Sends a new secret to the other nodes.
    pub distributor: Arc<dyn Distributor>,
    /// The clock for timeouts.
    pub clock: Clock,
    /// The source of the IDs of secrets and test messages.
    pub seed: Seed,
}

impl Notifications {
    /// Sends a test message, and creates or replaces the notification if that is accepted. The caller has checked the name.
    pub async fn create(
        &self,
        principal: Principal,
        request: v1::CreateNotificationRequest,
    ) -> Result<v1::Notification, Failure> {
        let name = request.name.clone();
        let v1::CreateNotificationRequest { replace, validate_only, .. } = request;
        let (transport, secret) = parse(request)?;
        let server = transport.validate(&secret).map_err(|reason| invalid_at("url", reason))?;
        let request = RequestId::current().map(|request| request.to_string());
        let existing = self.state.read(|view| view.records::<Notification>()).await?;
        let encoded = serde_json::to_vec(&secret).expect("strings are representable in JSON");
        let old = existing.iter().find(|stored| stored.name == name);
        if let Some(Stored { value, .. }) = old {
            let is_retry = request.is_some() && value.request == request;
            if !is_retry && !replace {
                let message = format!("notification {name:?} already exists");
                return Err(Failure::new(ErrorKind::AlreadyExists, ErrorCode::Exists, message));
            }
            if is_retry || (value.transport == transport && self.secret(value).await?.as_ref() == Some(&encoded)) {
                return Ok(value.clone().describe(name));
            }
        } else if existing.len() >= NOTIFICATIONS_MAX {
            return Err(invalid_setting(format!("there are {NOTIFICATIONS_MAX} notifications already: delete one")));
        }
        let delivered = BTreeMap::new();
        let mut record = Notification { transport, server, secret: 0, request, delivered, messages: 0, failure: None };
        if validate_only {
            return Ok(record.describe(name));
        }
        let sent = record
            .transport
            .send(&secret, &Message::test(self.origin().await, &self.seed), &self.clock, SHORT_TIMEOUT)
            .await;
        sent.map_err(|reason| undelivered(&record.server, &reason))?;

        if let Some(old) = old {
            self.announce_removal(old, "replaced").await;
        }
        let id = self.seed.u64();
        record.secret = id;
        self.distributor.distribute(SharedSecret::Notification(id), encoded).await?;
        let update = RecordUpdate::default()
            .put(&name, &record, if old.is_some() { Condition::Present } else { Condition::Absent })
            .put(&name, &NotificationSecret { id }, Condition::Any)
            .audited(Action::CreateNotification, &name);
        self.state.submit(Some(principal), update.into()).await?;
        Ok(record.describe(name))
    }

    /// Lists all notifications by name.
    pub async fn list(&self) -> Result<Vec<v1::Notification>, StateError> {
        let records = self.state.read(|view| view.records::<Notification>()).await?;
        Ok(records.into_iter().map(|stored| stored.value.describe(stored.name)).collect())
    }

    /// Tells a destination that it will get no more alerts, so that nobody can silence it unnoticed. One that is
    /// unreachable must still be removable, and a heartbeat's monitor notices by itself.
    async fn announce_removal(&self, stored: &Stored<Notification>, how: &'static str) {
        let Stored { name, value, .. } = stored;
        if value.transport == Transport::Heartbeat {
            return;
        }
        let summary = text!("Notification {} is being {} by an administrator.", Span::notification(name), how);
        let now = control::wall_time(&self.clock);
        let alert = AlertCode::NotificationRemoved.alert(name, summary).since(Some(now.into()));
        let message = Message::new(self.origin().await, vec![Notice::new(&alert, value)], Vec::new(), &self.seed);
        if let Err(error) = self.send(value, &message, SHORT_TIMEOUT).await {
            tracing::warn!(notification = name, error, "failed to announce the removal of the notification");
        }
    }

    /// Deletes a notification, after telling its destination. The nodes then delete its secret.
    pub async fn delete(&self, principal: Principal, name: &str) -> Result<(), StateError> {
        let key = name.to_owned();
        if let Some(stored) = self.state.read(move |view| view.record::<Notification>(&key)).await? {
            self.announce_removal(&stored, "deleted").await;
        }
        let update = RecordUpdate::default()
            .delete::<Notification>(name, Condition::Present)
            .delete::<NotificationSecret>(name, Condition::Any)
            .audited(Action::DeleteNotification, name);
        self.state.submit(Some(principal), update.into()).await.map(drop)
    }

    /// Sends a test message from this node.
    pub async fn test(&self, name: &str) -> Result<(), Failure> {
        let key = name.to_owned();
        let stored = self.state.read(move |view| view.record::<Notification>(&key)).await?;
        let missing =
            || Failure::new(ErrorKind::NotFound, ErrorCode::NoRecord, format!("no notification is named {name:?}"));
        let notification = stored.ok_or_else(missing)?.value;
        let sent = self.send(&notification, &Message::test(self.origin().await, &self.seed), SHORT_TIMEOUT).await;
        sent.map_err(|reason| undelivered(&notification.server, &reason))
    }

    /// Describes the cluster from the local state, which needs no quorum.
    pub(crate) async fn origin(&self) -> Origin {
        let (cluster, url) = (self.cluster, self.console_url.clone());
        let read = self.state.read_local(move |view| Origin::read(&view, cluster, url)).await;
        read.unwrap_or_else(|_| Origin::unknown(cluster, self.console_url.clone()))
    }

    /// Returns the encoded secret, if this node has it.
    async fn secret(&self, notification: &Notification) -> Result<Option<Vec<u8>>, Failure> {
        let secrets = Arc::clone(&self.secrets);
        let name = SharedSecret::Notification(notification.secret);
        blocking(move || secrets.export(name)).await
    }

    pub(crate) async fn send(&self, to: &Notification, message: &Message, timeout: Duration) -> Result<(), String> {
        let encoded = self.secret(to).await.map_err(|failure| failure.message.to_string())?;
        let secret = encoded.and_then(|encoded| serde_json::from_slice(&encoded).ok());
        let secret = secret.ok_or("this node lacks its secret; if that persists, delete it and create it again")?;
        to.transport.send(&secret, message, &self.clock, timeout).await
    }

    /// Changes the record of a notification, unless it has been deleted or replaced.
    pub(crate) async fn update(
        &self,
        of: &Stored<Notification>,
        change: impl Fn(&mut Notification) + Send + Sync,
    ) -> Result<(), StateError> {
        let name = of.name.clone();
        let read = move |view: &View| view.record::<Notification>(&name);
        let plan = |stored: Option<Stored<Notification>>| {
            let mut update = RecordUpdate::default();
            if let Some(stored) = stored.filter(|stored| stored.value.secret == of.value.secret) {
                let mut record = stored.value.clone();
                change(&mut record);
                if record != stored.value {
                    update = update.put(&of.name, &record, Condition::as_read(Some(&stored)));
                }
            }
            Ok((update, ()))
        };
        self.state.transact(By::NODE, read, plan).await
    }
}

fn parse(request: v1::CreateNotificationRequest) -> Result<(Transport, Secret), Failure> {
    let kind = request.kind();
    let v1::CreateNotificationRequest { url, recipients, sender, smtp_user, smtp_password, .. } = request;
    let longest = recipients.iter().chain([&url, &sender, &smtp_user, &smtp_password]).map(String::len).max();
    if recipients.len() > RECIPIENTS_MAX || longest > Some(SETTING_LENGTH_MAX) {
        let advice = format!("use at most {RECIPIENTS_MAX} recipients, and {SETTING_LENGTH_MAX} bytes a setting");
        return Err(invalid_setting(advice));
    }
    let transport = match kind {
        NotificationKind::Email => {
            let first = recipients.first().ok_or_else(|| invalid_at("recipients", "an e-mail needs a recipient"))?;
            for recipient in &recipients {
                crate::transport::mailbox(recipient).map_err(|reason| invalid_at("recipients", reason))?;
            }
            let sender = if sender.is_empty() { first.clone() } else { sender };
            crate::transport::mailbox(&sender).map_err(|reason| invalid_at("sender", reason))?;
            Transport::Email { sender, recipients }
        }
        NotificationKind::Webhook => Transport::Webhook,
        NotificationKind::Heartbeat => Transport::Heartbeat,
        NotificationKind::Unspecified => return Err(invalid_setting("choose e-mail, a webhook or a heartbeat")),
    };
    Ok((transport, Secret { url, user: smtp_user, password: smtp_password }))
}

/// Refuses a request because of one of its fields, at which a form then shows the reason.
fn invalid_at(field: &'static str, reason: impl ToString) -> Failure {
    invalid_setting(reason).with("setting", field)
}

/// Not `Unavailable`, which a client would retry.
fn undelivered(server: &str, reason: &str) -> Failure {
    let advice = "check the scheme, host, port and login, and that the nodes can reach it and trust its certificate";
    invalid_at("url", format!("cannot deliver to {server}: {reason}; {advice}"))
}
