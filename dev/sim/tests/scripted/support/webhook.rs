//! A receiver of notifications.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::Value;
use sim::cluster::{free_ports, world};

const NO_ANSWER: u16 = 0;
const LATE_ANSWER: u16 = 1;
/// Longer than `notify test` waits.
const DELAY: Duration = Duration::from_secs(10);

thread_local! {
    /// By URL. Each also answers at longer URLs, such as one with a rotated token.
    static RECEIVERS: RefCell<BTreeMap<String, Rc<Receiver>>> = const { RefCell::new(BTreeMap::new()) };
}

pub struct Webhook {
    /// Its path is a secret, `secret-token`.
    pub url: String,
    receiver: Rc<Receiver>,
}

#[derive(Default)]
struct Receiver {
    status: Cell<u16>,
    /// The bodies of the accepted requests; null for a GET.
    accepted: RefCell<Vec<Value>>,
    refused: Cell<u32>,
}

impl Webhook {
    pub fn start() -> Self {
        let url = format!("http://127.0.0.1:{}/secret-token", free_ports(1).unwrap()[0]);
        let receiver = Rc::new(Receiver { status: Cell::new(200), ..Receiver::default() });
        RECEIVERS.with_borrow_mut(|receivers| receivers.insert(url.clone(), Rc::clone(&receiver)));
        world().provide::<dyn notify::Sender>(None, Arc::new(Dispatcher));
        Self { url, receiver }
    }

    /// Accepts messages, but leaves their senders waiting.
    pub fn withhold_answers(&self) {
        self.answer_with(NO_ANSWER);
    }

    pub fn delay_answers(&self) {
        self.answer_with(LATE_ANSWER);
    }

    pub fn refused(&self) -> u32 {
        self.receiver.refused.get()
    }

    pub fn answer_with(&self, status: u16) {
        self.receiver.status.set(status);
    }

    pub fn accepted(&self) -> Vec<Value> {
        self.receiver.accepted.borrow().clone()
    }
}

impl Receiver {
    /// Returns the status to answer with.
    fn receive(&self, message: Option<Value>) -> u16 {
        if matches!(self.status.get(), 200 | NO_ANSWER | LATE_ANSWER) {
            self.accepted.borrow_mut().push(message.unwrap_or_default());
        } else {
            self.refused.set(self.refused.get() + 1);
        }
        self.status.get()
    }
}

struct Dispatcher;

impl notify::Sender for Dispatcher {
    fn send(&self, url: &str, message: Option<Value>) -> BoxFuture<'static, Result<(), String>> {
        let status = RECEIVERS.with_borrow(|receivers| {
            let found = receivers.iter().find(|(prefix, _)| url.starts_with(prefix.as_str()));
            found.map(|(_, receiver)| receiver.receive(message))
        });
        Box::pin(async move {
            match status {
                None => Err("Connection refused".to_owned()),
                Some(200) => Ok(()),
                Some(NO_ANSWER) => std::future::pending().await,
                Some(LATE_ANSWER) => {
                    tokio::time::sleep(DELAY).await;
                    Ok(())
                }
                Some(status) => Err(format!("HTTP status {}", http::StatusCode::from_u16(status).unwrap())),
            }
        })
    }
}
