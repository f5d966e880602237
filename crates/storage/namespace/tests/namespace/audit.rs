//! The audit log.

use bytes::Bytes;
use namespace::{Entry, MembershipChange};
use types::{
    Account, Action, AuditEvent, AuditRecord, Author, Change, ErrorKind, FileKind, Generation, JobOperation, Limits,
    Lin, NodeId, Operation, OperationError, Outcome, PolicySpec, Principal, QuotaOperation, RecordKind, Registration,
    RepositoryId, Request, RequestKey, Revision, Shrinkage, Site, Timestamp,
};
use uuid::Uuid;

use crate::fixture::{Fixture, OperationResult, create};

/// The retention limit in records.
const MANY: u64 = 100_000;

fn admin(name: &str, request: &str) -> Author {
    Author { principal: Principal::Admin(name.into()), node: NodeId(1), request_id: Some(request.into()), origin: None }
}

fn take(name: &str) -> Operation {
    Operation::Change(Change::cluster_snapshot(name))
}

fn note(resource: &str) -> Operation {
    Operation::Audit(AuditEvent { action: Action::CreateTokens, resource: resource.into() })
}

impl Fixture {
    fn run_for(&mut self, author: &Author, operation: Operation) -> OperationResult {
        self.apply(vec![Request { key: None, author: Some(author.clone()), operation }]).remove(0)
    }

    /// Sends a request twice with one id, through different nodes, and asserts that it runs once.
    fn run_twice(&mut self, request: &str, operation: Operation) -> Outcome {
        let ada = admin("ada", request);
        let records = self.log().len();
        let first = self.run_for(&ada, operation.clone());
        assert_eq!(self.run_for(&Author { node: NodeId(7), ..ada }, operation), first);
        assert_eq!(self.log().len(), records + 1);
        first.unwrap()
    }

    fn log(&self) -> Vec<(Revision, AuditRecord)> {
        self.view().audit_log(None, usize::MAX).unwrap()
    }

    /// Returns the (action, resource) pairs, newest first.
    fn actions(&self) -> Vec<(&'static str, String)> {
        self.log().into_iter().map(|(_, record)| (record.event.action.name(), record.event.resource)).collect()
    }
}

#[test]
fn records_principal_node_time_and_result() {
    let mut fixture = Fixture::new();
    let ada = admin("ada", "1");
    let bob = Author { node: NodeId(7), ..admin("bob", "2") };
    fixture.run_for(&ada, take("monday")).unwrap();
    let taken = fixture.view().revision();
    let rejected = fixture.run_for(&bob, take("monday")).unwrap_err();
    assert_eq!(rejected.kind(), ErrorKind::AlreadyExists);
    let [(second, rejection), (first, done)] = &fixture.log()[..] else { panic!("{:?}", fixture.log()) };
    assert_eq!((*first, *second), (taken, fixture.view().revision()));
    assert_eq!((done.at.seconds, rejection.at.seconds), (1, 2));
    assert_eq!((&done.author, &rejection.author), (&Some(ada), &Some(bob)));
    assert_eq!((&done.error, &rejection.error), (&None, &Some(rejected)));
    assert_eq!(fixture.actions(), vec![("snapshot.create", "monday".to_owned()); 2]);
    let before = fixture.view().audit_log(Some(*second), 10).unwrap();
    assert_eq!(before, [(*first, done.clone())]);
    fixture.check();
}

#[test]
fn deleted_resource_is_recorded_by_name() {
    let mut fixture = Fixture::new();
    let home = fixture.directory(Lin::ROOT, "home");
    let snapshot = fixture.snapshot("monday").id;
    let ada = fixture.directory(home, "ada");
    let account = Account::Directory(ada);
    let limits = Limits { bytes: Some(10), inodes: None };
    fixture.run(Operation::Quota(QuotaOperation::Set { account, limits })).unwrap();
    fixture.run(Operation::Quota(QuotaOperation::Remove { account })).unwrap();
    fixture.run(Operation::Change(Change::DeleteSnapshot { snapshot })).unwrap();
    let missing = types::PolicyId(99);
    fixture.run(Operation::Register(Registration::DeletePolicy { policy: missing })).unwrap_err();
    let expected = [
        ("policy.delete", "99"),
        ("snapshot.delete", "monday"),
        ("quota.remove", "/home/ada"),
        ("quota.set", "/home/ada: 10 bytes"),
        ("snapshot.create", "monday"),
    ];
    assert_eq!(fixture.actions(), expected.map(|(action, resource)| (action, resource.to_owned())));
}

#[test]
fn routine_operations_are_not_audited() {
    let (mut fixture, session) = Fixture::with_pool();
    let bootstrap_log = fixture.log();
    fixture.make(Lin::ROOT, "file", FileKind::File);
    fixture.remove(Lin::ROOT, "nothing").unwrap_err();
    fixture.tick(3);
    fixture.add_node(1);
    let start =
        |address: &str| Registration::StartNode { node: NodeId(1), name: "node".to_owned(), address: address.into() };
    fixture.run(Operation::Register(start("n1:7000"))).unwrap();
    fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(fixture.log(), bootstrap_log);
    fixture.run(Operation::Register(start("elsewhere:1"))).unwrap();
    assert_eq!(fixture.actions()[0], ("node.move", "node 1 from n1:7000 to elsewhere:1".to_owned()));
}

#[test]
fn membership_changes_are_audited() {
    let mut fixture = Fixture::new();
    let leader = Author { principal: Principal::Node(NodeId(1)), node: NodeId(1), request_id: None, origin: None };
    let event = |action, resource: &str| AuditEvent { action, resource: resource.into() };
    let change = MembershipChange {
        record: Bytes::from_static(b"members"),
        author: Some(leader.clone()),
        events: vec![event(Action::PromoteNode, "node 4"), event(Action::DemoteNode, "node 3")],
    };
    let apply_change = |fixture: &mut Fixture| {
        let entry = Entry { membership: Some(change.clone()), batch: None, ..fixture.entry(Vec::new()) };
        fixture.store.apply(&[entry]).unwrap();
    };
    apply_change(&mut fixture);
    assert_eq!(fixture.log(), [], "bootstrap is not audited");

    let taken = fixture.snapshot("monday").id.0;
    apply_change(&mut fixture);
    assert_eq!(fixture.view().revision(), Revision(taken + 2), "each event consumes a revision");
    let [(second, demoted), (first, promoted), _] = &fixture.log()[..] else { panic!("{:?}", fixture.log()) };
    assert_eq!((*first, *second), (Revision(taken + 1), Revision(taken + 2)));
    assert_eq!([&promoted.event, &demoted.event], [&change.events[0], &change.events[1]]);
    assert_eq!((&promoted.author, &promoted.error, promoted.at), (&Some(leader), &None, fixture.view().state_time()));
    fixture.check();
}

#[test]
fn retry_returns_original_result_and_one_record() {
    let mut fixture = Fixture::new();
    let snapshot = fixture.snapshot("monday").id;
    let delete = || Operation::Change(Change::DeleteSnapshot { snapshot });
    let later = Author { node: NodeId(7), ..admin("ada", "1") };
    let ada = admin("ada", "1");
    assert_eq!(fixture.run_for(&ada, delete()), Ok(Outcome::Done));
    while fixture.run(Operation::Change(Change::DropStep { snapshot, rows_max: 9 })) != Ok(Outcome::Remaining(0)) {}
    assert_eq!(fixture.run_for(&later, delete()), Ok(Outcome::Done), "even though the snapshot is gone");
    assert_eq!(fixture.log().len(), 2);
    let rejected = fixture.run_for(&admin("ada", "2"), delete()).unwrap_err();
    assert!(matches!(rejected, OperationError::NoRecord { .. }), "{rejected}");
    assert_eq!(fixture.run_for(&admin("ada", "2"), delete()), Err(rejected));
    assert_eq!(fixture.log().len(), 3);
    // The same id with another principal or action is not a retry.
    fixture.run_for(&admin("bob", "1"), delete()).unwrap_err();
    fixture.run_for(&ada, note("token")).unwrap();
    assert_eq!(fixture.log().len(), 5);
    fixture.run_for(&ada, note("another token")).unwrap();
    assert_eq!(
        fixture.actions()[..2].iter().map(|action| &action.1[..]).collect::<Vec<_>>(),
        ["another token", "token"]
    );
    fixture.check();
}

#[test]
fn retried_create_returns_existing_resource() {
    let mut fixture = Fixture::new();
    let coordinator = fixture.add_node(1);
    let site = Site::proposed("cloud".into(), "file:///cloud".into(), RepositoryId(Uuid::nil()), Generation(1));
    let add = Operation::Register(Registration::AddSite(site.into()));
    let Outcome::Site(Site { id: site, .. }) = fixture.run_twice("site", add) else { panic!("no site") };
    let create = Operation::Register(Registration::CreatePolicy(PolicySpec::new("daily", site, &["/"])));
    let Outcome::Policy(policy) = fixture.run_twice("policy", create.clone()) else { panic!("no policy") };
    fixture.run(Operation::Register(Registration::KitExported { site })).unwrap();
    let start = JobOperation::Start { policy: policy.id, coordinator, shrinkage: Shrinkage::Reject, full: false };
    let Outcome::Job(job) = fixture.run_twice("job", Operation::Job(start)) else { panic!("no job") };
    let Outcome::Job(ended) = fixture.run_twice("cancel", Operation::Job(JobOperation::Cancel { job: job.id })) else {
        panic!("no job")
    };
    assert_eq!(ended.id, job.id);
    let taken = fixture.run_twice("snapshot", take("monday"));
    let Outcome::Snapshot(snapshot) = &taken else { panic!("{taken:?}") };

    fixture.drop_snapshot(snapshot.id, 1000);
    assert_eq!(
        fixture.run_for(&admin("ada", "snapshot"), take("monday")),
        Ok(taken),
        "the result is rebuilt from the record"
    );
    fixture.run(Operation::Register(Registration::DeletePolicy { policy: policy.id })).unwrap();
    let gone = OperationError::NoRecord { what: RecordKind::Policy, name: "daily".into() };
    assert_eq!(fixture.run_for(&admin("ada", "policy"), create), Err(gone), "the policy must not be recreated");
    fixture.check();
}

#[test]
fn session_retry_writes_one_record() {
    let (mut fixture, session) = Fixture::with_pool();
    let before = fixture.log().len();
    let key = RequestKey { session, sequence: 1, low_water: 1 };
    let first = fixture.run_in(key, take("monday"));
    assert_eq!(fixture.run_in(key, take("monday")), first);
    assert_eq!(fixture.log().len(), before + 1);
}

#[test]
fn oldest_records_are_pruned() {
    let mut fixture = Fixture::new();
    let accept = || Operation::AcceptTime { shown: Timestamp::default() };
    fixture.run_for(&admin("ada", "first"), accept()).unwrap();
    let first = fixture.view().revision();
    assert_eq!(fixture.view().pruned_audit_records().unwrap().records, 0);
    for batch in 0..MANY / 1000 {
        let notes = (0..1000).map(|number| Request {
            key: None,
            author: Some(admin("ada", &format!("{batch}-{number}"))),
            operation: note("token"),
        });
        fixture.apply(notes.collect());
    }
    let pruned = fixture.view().pruned_audit_records().unwrap();
    assert_eq!((pruned.records, pruned.until), (1, first));
    let log = fixture.log();
    assert_eq!((log.len() as u64, log.last().unwrap().0), (MANY, first.next()));
    fixture.run_for(&admin("ada", "first"), accept()).unwrap();
    assert_eq!(fixture.actions()[0].0, "time.accept", "a pruned request runs again");
    fixture.check();
}

#[test]
fn flood_prunes_only_its_own_class() {
    let mut fixture = Fixture::new();
    let by = |principal| Author { principal, ..admin("", "") };
    let others = [Principal::Admin("ada".into()), Principal::Operator("olga".into())];
    let long = "x".repeat(1024);
    for _ in 0..33 {
        let note = |principal| Request { key: None, author: Some(by(principal)), operation: note(&long) };
        let flood = (0..1000).map(|_| note(Principal::Client("eve".into())));
        fixture.apply(others.iter().cloned().map(note).chain(flood).collect());
    }
    let log = fixture.log();
    let pruned = fixture.view().pruned_audit_records().unwrap().records;
    assert!(pruned > 1000 && pruned + log.len() as u64 == 33 * 1002, "{pruned}");
    for principal in others {
        assert_eq!(log.iter().filter(|(_, record)| record.author == Some(by(principal.clone()))).count(), 33);
    }
    fixture.check();
}

#[test]
fn long_records_are_truncated_and_pruned_by_size() {
    let mut fixture = Fixture::new();
    let author = admin(&"a".repeat(300), &"r".repeat(300));
    let long = "ä".repeat(600);
    for _ in 0..30 {
        let request = || Request { key: None, author: Some(author.clone()), operation: note(&long) };
        fixture.apply((0..1000).map(|_| request()).collect());
    }
    let log = fixture.log();
    assert!(log.len() < 30_000, "{}", log.len());
    assert_eq!(fixture.view().pruned_audit_records().unwrap().records + log.len() as u64, 30_000);
    let record = &log[0].1;
    assert!((1000..=1024).contains(&record.event.resource.len()) && record.event.resource.ends_with('…'));
    let Some(Author { principal: Principal::Admin(name), .. }) = &record.author else { panic!("{record:?}") };
    assert!(name.len() <= 255);
    fixture.check();
    fixture.change(create(Lin::ROOT, "file", FileKind::File)).unwrap();
}
