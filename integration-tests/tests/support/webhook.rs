//! An HTTP server that receives notifications.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;

const NO_ANSWER: u16 = 0;
const LATE_ANSWER: u16 = 1;
/// Longer than `notify test` waits.
const DELAY: Duration = Duration::from_secs(10);

pub struct Webhook {
    /// Its path is a secret, `secret-token`.
    pub url: String,
    status: Arc<AtomicU16>,
    /// The bodies of the accepted requests; null for a GET.
    accepted: Arc<Mutex<Vec<Value>>>,
    refused: Arc<AtomicU32>,
}

impl Webhook {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/secret-token", listener.local_addr().unwrap());
        let webhook =
            Self { url, status: Arc::new(AtomicU16::new(200)), accepted: Arc::default(), refused: Arc::default() };
        let status = Arc::clone(&webhook.status);
        let accepted = Arc::clone(&webhook.accepted);
        let refused = Arc::clone(&webhook.refused);
        std::thread::spawn(move || {
            let mut unanswered = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let body = read_body(&stream);
                let mut status = status.load(Ordering::Relaxed);
                if matches!(status, 200 | NO_ANSWER | LATE_ANSWER) {
                    accepted.lock().unwrap().push(body);
                } else {
                    refused.fetch_add(1, Ordering::Relaxed);
                }
                if status == LATE_ANSWER {
                    std::thread::sleep(DELAY);
                    status = 200;
                }
                if status == NO_ANSWER {
                    unanswered.push(stream);
                    continue;
                }
                // The sender may have been killed.
                let _ = write!(stream, "HTTP/1.1 {status} Test\r\ncontent-length: 0\r\n\r\n");
            }
        });
        webhook
    }

    /// Accepts messages, but leaves their senders waiting.
    pub fn withhold_answers(&self) {
        self.answer_with(NO_ANSWER);
    }

    pub fn delay_answers(&self) {
        self.answer_with(LATE_ANSWER);
    }

    pub fn refused(&self) -> u32 {
        self.refused.load(Ordering::Relaxed)
    }

    pub fn answer_with(&self, status: u16) {
        self.status.store(status, Ordering::Relaxed);
    }

    pub fn accepted(&self) -> Vec<Value> {
        self.accepted.lock().unwrap().clone()
    }
}

fn read_body(stream: &TcpStream) -> Value {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default()
}
