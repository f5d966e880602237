//! Measures what the file audit costs, and how long queries over ten million events take. See benches/README.md.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, missing_docs, reason = "a bench fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "a bench measures real time")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use namespace::{Entry, Store, View};
use tempfile::TempDir;
use types::{
    ActorFilter, Author, Batch, Change, Create, FileAction, FileAuditOperation, FileEventFilter, FileKind, Lin, Name,
    NewInode, NodeId, Operation, Origin, Outcome, Principal, Protocol, Removal, Request, Revision, Timestamp,
};

const USERS: u64 = 50;
/// Each file is created and deleted, so an entry has twice as many events.
const FILES_PER_ENTRY: u64 = 500;
/// The events with which the cost of applying is compared.
const COMPARED_EVENTS: u64 = 500_000;
const PAGE: usize = 100;
const QUERY_TIME_MAX: Duration = Duration::from_secs(2);

struct Office {
    store: Store,
    index: u64,
    /// Each user's directory.
    homes: Vec<Lin>,
    _dir: TempDir,
}

impl Office {
    fn new(audit_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let mut office = Self { store, index: 0, homes: Vec::new(), _dir: dir };
        let operation = Operation::FileAudit(Box::new(FileAuditOperation::Resize { bytes: audit_bytes }));
        office.apply(vec![Request { key: None, author: None, operation }]);
        // This user does nothing else.
        let home = office.mkdir(USERS, Lin::ROOT, "home");
        for user in 0..USERS {
            let own = office.mkdir(user, home, &format!("user{user}"));
            let documents = office.mkdir(user, own, "documents");
            office.homes.push(documents);
        }
        office
    }

    /// Applies an entry, and returns its first outcome.
    fn apply(&mut self, requests: Vec<Request>) -> Outcome {
        self.index += 1;
        let count = requests.len();
        let proposed_at = Timestamp { seconds: self.index.cast_signed(), nanoseconds: 0 };
        let batch = Some(Batch { proposed_at, requests });
        let entry = Entry { index: self.index, position: Bytes::from_static(b"here"), membership: None, batch };
        let mut results = self.store.apply(&[entry]).unwrap().remove(0);
        assert!(results.len() == count && results.iter().all(Result::is_ok));
        results.swap_remove(0).unwrap()
    }

    fn mkdir(&mut self, user: u64, parent: Lin, name: &str) -> Lin {
        let inode = NewInode::new(FileKind::Directory, 0o755);
        let create = Create::new(parent, Name::new(name.to_owned()).unwrap(), inode);
        let Outcome::Inode(created) = self.apply(vec![by(user, Change::Create(create))]) else { panic!("no inode") };
        created.lin
    }

    /// Lets all users work at once, so that each occurs in every block. Returns the time per event.
    fn work(&mut self, events: u64) -> Duration {
        let mut spent = Duration::ZERO;
        for entry in 0..events / (2 * FILES_PER_ENTRY) {
            let files = entry * FILES_PER_ENTRY..(entry + 1) * FILES_PER_ENTRY;
            let requests = files.flat_map(|file| self.create_and_delete(file)).collect();
            let start = Instant::now();
            self.apply(requests);
            spent += start.elapsed();
        }
        spent.div_f64(events as f64)
    }

    fn create_and_delete(&self, file: u64) -> [Request; 2] {
        let user = file % USERS;
        let parent = *self.homes.get(user as usize).unwrap();
        let name = Name::new(format!("report-{file}.docx")).unwrap();
        let create = Create::new(parent, name.clone(), NewInode::new(FileKind::File, 0o644));
        [by(user, Change::Create(create)), by(user, Change::Remove { parent, name, expect: Removal::NotDirectory })]
    }
}

fn by(user: u64, change: Change) -> Request {
    let address = Some([192, 0, 2, user as u8].into());
    let origin = Some(Origin { protocol: Protocol::Smb, uid: Some(user as u32), address, is_verified: true });
    let author = Author { principal: Principal::User(0), node: NodeId(1), request_id: None, origin };
    Request { key: None, author: Some(author), operation: Operation::Change(change) }
}

fn filter(user: Option<u64>, path: Option<&'static str>) -> FileEventFilter {
    let actor = ActorFilter { uid: user.map(|user| user as u32), ..ActorFilter::default() };
    FileEventFilter { actor, path: path.map(Bytes::from), ..FileEventFilter::default() }
}

/// Reads pages until one page's worth of events has been found, or none are left.
fn time_query(view: &View, title: &str, filter: &FileEventFilter, mut before: Option<Revision>) -> Duration {
    let start = Instant::now();
    let mut found = 0;
    loop {
        let page = view.file_events(filter, before, PAGE).unwrap();
        found += page.events.len();
        before = page.next;
        if before.is_none() || found >= PAGE {
            break;
        }
    }
    let time = start.elapsed();
    println!("{title}: {found} events in {time:.2?}");
    time
}

fn main() {
    // `cargo test --all-targets` runs this too, without that argument.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    for (title, bytes) in [("off", 0), ("on", 1 << 30)] {
        println!("apply with the audit {title}: {:.2?} per change", Office::new(bytes).work(COMPARED_EVENTS));
    }
    let events = testkit::number("HOLDFAST_EVENTS", 10_000_000);
    let mut office = Office::new(u64::MAX);
    office.work(events);
    office.store.flush().unwrap();
    let view = office.store.view().unwrap();
    println!("{events} events of {} bytes each", view.file_audit().unwrap().bytes / events);
    let mut by_host = filter(None, Some("/home/user2"));
    by_host.actor.network = "192.0.2.1".parse().ok();
    let deletions = FileEventFilter { action: Some(FileAction::Delete), ..filter(None, Some("/home")) };
    let times = [
        time_query(&view, "a rare user", &filter(Some(USERS), None), None),
        time_query(&view, "an absent path", &filter(None, Some("/finance")), None),
        time_query(&view, "a user and a path that never meet", &filter(Some(1), Some("/home/user2")), None),
        time_query(&view, "a host and a path that never meet", &by_host, None),
        time_query(&view, "the oldest deletions", &deletions, Some(Revision(events / 100))),
    ];
    assert!(times.iter().all(|time| *time < QUERY_TIME_MAX), "a query took more than {QUERY_TIME_MAX:?}");
}
