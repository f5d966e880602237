//! Retention by age, in both audits.

use namespace::AuditRetention;
use types::{
    Action, AuditEvent, Author, Condition, FileAction, FileKind, Lin, NodeId, Operation, Principal, RecordUpdate,
    Request, Timestamp,
};

use super::{ALICE, all_events, author, by, observed};
use crate::fixture::{Fixture, create, request};

const DAY_SECONDS: i64 = 86_400;
/// The events in a sealed block.
const BLOCK: usize = 256;

/// A cluster of two nodes, and its clock.
struct Calendar {
    fixture: Fixture,
    nodes: [NodeId; 2],
    now: Timestamp,
}

impl Calendar {
    fn new() -> Self {
        let mut fixture = Fixture::new();
        let nodes = [1, 2].map(|number| fixture.add_node(number));
        Self { now: fixture.next_time(), fixture, nodes }
    }

    fn apply(&mut self, requests: Vec<Request>) {
        let count = requests.len();
        let entry = self.fixture.entry_at(self.now, requests);
        let results = self.fixture.store.apply(&[entry]).unwrap().remove(0);
        assert!(results.len() == count && results.iter().all(Result::is_ok), "{results:?}");
    }

    fn keep(&mut self, node: usize, days: u32) {
        let name = self.nodes[node].to_string();
        self.apply(vec![request(RecordUpdate::default().put(&name, &AuditRetention { days }, Condition::Any).into())]);
    }

    fn count(&mut self, length_ms: u32) {
        let after = self.fixture.view().confirmed_time();
        self.apply(vec![request(Operation::CountTime { after, length_ms })]);
    }

    fn pass_days(&mut self, days: u32) {
        for _ in 0..days {
            self.count(1000 * DAY_SECONDS as u32);
            self.now.seconds += DAY_SECONDS;
            self.count(0);
        }
    }

    /// Records an action of an admin and one of a client, and fills a block of changes and one of reads.
    fn act(&mut self, label: &str) {
        let note = |principal| Request {
            key: None,
            author: Some(Author { principal, request_id: Some(label.to_owned()), ..author(ALICE) }),
            operation: Operation::Audit(AuditEvent { action: Action::CreateTokens, resource: label.to_owned() }),
        };
        self.apply(vec![note(Principal::Admin("ada".into())), note(Principal::Client("eve".into()))]);
        let change = |number| by(ALICE, create(Lin::ROOT, &format!("{label}-{number}"), FileKind::File));
        self.apply((0..BLOCK).map(change).collect());
        self.apply((0..BLOCK).map(|_| observed(ALICE, false, Lin::ROOT, label)).collect());
    }

    /// Returns how many records of [`Self::act`] remain, and how many blocks of changes.
    fn remaining(&self) -> [usize; 2] {
        self.fixture.check();
        let view = self.fixture.view();
        let log = view.audit_log(None, usize::MAX).unwrap();
        let records = log.iter().filter(|(_, record)| record.event.action == Action::CreateTokens).count();
        let changes = all_events(&view).into_iter().filter(|event| event.action == FileAction::Create);
        [records, changes.count() / BLOCK]
    }
}

#[test]
fn all_but_the_actions_of_admins_expire_after_the_longest_period() {
    let mut calendar = Calendar::new();
    calendar.keep(0, 30);
    calendar.keep(1, 40);
    calendar.act("old");
    calendar.pass_days(10);
    calendar.act("new");
    calendar.pass_days(29);
    assert_eq!(calendar.remaining(), [4, 2]);
    calendar.pass_days(2);
    assert_eq!(calendar.remaining(), [3, 1]);
    calendar.pass_days(10);
    assert_eq!(calendar.remaining(), [2, 0]);
    let status = calendar.fixture.view().file_audit().unwrap();
    assert!(status.bytes == 0 && status.complete_since.is_some(), "{status:?}");
    calendar.act("later");
    assert_eq!(calendar.remaining(), [4, 1]);
}

#[test]
fn nothing_expires_until_every_node_has_a_period() {
    let mut calendar = Calendar::new();
    calendar.keep(0, 30);
    calendar.act("old");
    calendar.pass_days(40);
    assert_eq!(calendar.remaining(), [2, 1]);
    calendar.keep(1, 30);
    calendar.count(0);
    assert_eq!(calendar.remaining(), [1, 0]);
}

#[test]
fn accepted_jump_expires_nothing() {
    let mut calendar = Calendar::new();
    calendar.keep(0, 30);
    calendar.keep(1, 30);
    calendar.act("old");
    calendar.now.seconds += 1000 * DAY_SECONDS;
    calendar.apply(vec![request(Operation::AcceptTime { shown: calendar.now })]);
    calendar.pass_days(29);
    assert_eq!(calendar.remaining(), [2, 1]);
    calendar.pass_days(2);
    assert_eq!(calendar.remaining(), [1, 0]);
}
