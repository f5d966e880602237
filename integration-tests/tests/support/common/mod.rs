//! Helpers that work on real and on simulated clusters. The scripted tests in `dev/sim` include this module too.
//!
//! The parent module chooses the backend, by importing `Cluster`, `Cli` and the other names that this one takes from it.

mod certificate;
pub mod credentials;
pub mod failing_disk;
mod lease_holder;
pub mod nfs;
pub mod recovery;
pub mod repository;
pub mod runbooks;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use namespace::{Family, damage};
use serde_json::{Value, json};
use testkit::compare::{CompareOptions, compare};
use types::{Content, Create, FileKind, Lin, Name, NewInode};

pub use self::certificate::Certificate;
pub use self::lease_holder::Holder;
use super::{Cli, Cluster, Runtime, Webhook, eventually, free_ports, open_channel, patient, wait_for};

/// The configuration of a node that sends alerts without much delay.
pub const PROMPT_ALERTS: &str = "[alerts]\ninterval_seconds = 1\n";

/// Asserts that two trees are equal, with their metadata.
#[track_caller]
pub fn assert_same(left: &Path, right: &Path) {
    assert_eq!(compare(left, right, CompareOptions::default()).unwrap().differences, []);
}

/// Writes a file of random bytes.
pub fn write_random(path: &Path, length: usize) {
    let mut bytes = vec![0; length];
    // Files with different names must differ, since a backup would store the same bytes once.
    testkit::seed().child(&path.file_name().unwrap().to_string_lossy()).fill(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Returns the files below a directory, sorted.
pub fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { pending.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    found
}

/// Returns the names of the live snapshots with a prefix, oldest first.
pub fn snapshots(cli: &Cli, prefix: &str) -> Vec<String> {
    let live = cli.rows("snapshot list").into_iter().filter(|snapshot| snapshot["state"] == "live");
    live.map(|snapshot| snapshot["name"].as_str().unwrap().to_owned()).filter(|name| name.starts_with(prefix)).collect()
}

/// Returns the creation of a file that contains its name.
pub fn create(parent: Lin, name: &'static str) -> Create {
    let content = Content::Inline(name.into());
    let inode = NewInode { content, size: name.len() as u64, ..NewInode::new(FileKind::File, 0o644) };
    Create::new(parent, Name::new(name).unwrap(), inode)
}

/// Writes an extended attribute of an inode that does not exist into the state store of a stopped node.
pub fn plant_dangling_xattr(node: &Path) {
    let stores = node.join("data/raft/state");
    let current = fs::read_to_string(stores.join("CURRENT")).unwrap();
    let key = [&0xdead_u64.to_be_bytes()[..], b"x\0"].concat();
    // Row version 1, the mask of both fields, revision 1, empty value.
    damage::put_row(&stores.join(current.trim()), Family::Xattr, &key, &[1, 0b11, 1, 0]).unwrap();
}

/// Asserts that an alert has all its texts, and a start time.
#[track_caller]
pub fn assert_complete(alert: &Value) {
    let text = |field: &str| alert[field].as_str().unwrap_or_default();
    let is_sentence = |field| text(field).ends_with('.') || types::problem::is_wordless();
    assert!(["summary", "risk", "remedy"].into_iter().all(is_sentence), "{alert}");
    assert!(text("since").parse::<jiff::Timestamp>().is_ok_and(|since| since.as_second() > 0), "{alert}");
}

impl Webhook {
    /// Starts a receiver, and creates a notification for it.
    pub fn subscribe(cli: &Cli, name: &str) -> Self {
        let webhook = Self::start();
        cli.ok(&["notify", "create", name, "--webhook", &webhook.url]);
        webhook
    }

    /// Counts the messages without alerts. The total depends on the host, whose disk may be nearly full.
    pub fn test_messages(&self) -> usize {
        let has_no_alerts = |body: &&Value| ["firing", "resolved"].iter().all(|state| body[state] == json!([]));
        self.accepted().iter().filter(has_no_alerts).count()
    }

    /// Returns each report of the alert with this code and subject as `firing` or `resolved`.
    pub fn reports(&self, state: &str, key: &str) -> Vec<Value> {
        let alerts = self.accepted().into_iter().flat_map(|body| body[state].as_array().cloned().unwrap_or_default());
        let key_of =
            |alert: &Value| format!("{} {}", alert["code"].as_str().unwrap(), alert["subject"].as_str().unwrap());
        alerts.filter(|alert| key_of(alert).starts_with(key)).collect()
    }

    /// Waits for a report, which must say since when, what is at risk and what to do.
    #[track_caller]
    pub fn wait_for(&self, state: &str, key: &str) -> Value {
        let find = || self.reports(state, key).pop().ok_or_else(|| format!("{:?}", self.accepted()));
        let alert = wait_for(&format!("{key} to be {state}"), Duration::from_mins(2), find).unwrap();
        assert_complete(&alert);
        alert
    }
}
