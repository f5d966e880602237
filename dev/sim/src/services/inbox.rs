//! The receiver of all e-mails, webhook requests and heartbeats.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;

use crate::{Trace, World};

/// Accepts every notification.
pub struct Inbox {
    trace: Trace,
    messages: Mutex<Vec<Value>>,
}

impl Inbox {
    /// Makes all machines send their notifications here.
    pub fn install(world: &World) -> Arc<Self> {
        let inbox = Arc::new(Self { trace: world.trace().clone(), messages: Mutex::default() });
        world.provide::<dyn notify::Sender>(None, Arc::<Self>::clone(&inbox));
        inbox
    }

    /// Removes and returns the messages that have arrived, in the form that a webhook gets. Heartbeats are only traced.
    pub fn take(&self) -> Vec<Value> {
        std::mem::take(&mut *self.messages.lock())
    }
}

impl notify::Sender for Inbox {
    fn send(&self, url: &str, message: Option<Value>) -> BoxFuture<'static, Result<(), String>> {
        self.trace.record(format_args!("{url} is notified"));
        self.messages.lock().extend(message);
        Box::pin(async { Ok(()) })
    }
}
