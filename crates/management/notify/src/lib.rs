//! Tells people about alerts: by e-mail, by webhook, and by a heartbeat whose absence an outside service notices.
//!
//! [`Notifications`] manages the destinations. On each node, a [`History`] follows the alerts, and a [`Notifier`] sends
//! the changes. This crate does not decide what an alert is.

mod message;
mod notifications;
mod notifier;
mod origin;
mod text;
mod transport;

pub use notifications::{Notifications, alerts};
pub use notifier::{History, Notifier, Role};
pub use transport::Sender;
