//! The audit log: who administered what, and what came of it.

use bytes::Bytes;
use namespace::{Entry, MembershipChange};
use types::{
    Account, Act, Action, AuditRecord, Author, Change, ErrorKind, FileKind, Generation, JobOperation, Limits, Lin,
    NodeId, Operation, OperationError, Outcome, PolicySpec, Principal, QuotaOperation, RecordKind, Registration,
    RepositoryId, Request, RequestKey, Revision, Shrinkage, Site, Timestamp,
};
use uuid::Uuid;

use crate::world::{Answer, World, create};

/// More than are kept (FORMAT.md).
const MANY: u64 = 100_000;

fn admin(name: &str, request: &str) -> Author {
    Author { principal: Principal::Admin(name.into()), through: NodeId(1), request: Some(request.into()) }
}

fn take(name: &str) -> Operation {
    Operation::Change(Change::CreateSnapshot { name: name.into() })
}

fn note(object: &str) -> Operation {
    Operation::Note(Act { action: Action::MakeTokens, object: object.into() })
}

impl World {
    fn run_for(&mut self, author: &Author, operation: Operation) -> Answer {
        self.apply(vec![Request { key: None, author: Some(author.clone()), operation }]).remove(0)
    }

    /// Asks for something twice under one name, the second time through another node: it is done once.
    fn run_twice(&mut self, request: &str, operation: Operation) -> Outcome {
        let (ada, records) = (admin("ada", request), self.log().len());
        let first = self.run_for(&ada, operation.clone());
        assert_eq!(self.run_for(&Author { through: NodeId(7), ..ada }, operation), first);
        assert_eq!(self.log().len(), records + 1);
        first.unwrap()
    }

    fn log(&self) -> Vec<(Revision, AuditRecord)> {
        self.view().audit_log(None, usize::MAX).unwrap()
    }

    /// Actions with what they were done to, the newest first.
    fn actions(&self) -> Vec<(&'static str, String)> {
        self.log().into_iter().map(|(_, record)| (record.act.action.name(), record.act.object)).collect()
    }
}

#[test]
fn the_log_tells_who_did_what_through_which_node_when_and_what_came_of_it() {
    let mut world = World::new();
    let (ada, bob) = (admin("ada", "1"), Author { through: NodeId(7), ..admin("bob", "2") });
    world.run_for(&ada, take("monday")).unwrap();
    let taken = world.view().revision();
    let refused = world.run_for(&bob, take("monday")).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::AlreadyExists);
    let [(second, refusal), (first, done)] = &world.log()[..] else { panic!("{:?}", world.log()) };
    assert_eq!((*first, *second), (taken, world.view().revision()));
    assert_eq!((done.at.seconds, refusal.at.seconds), (1, 2));
    assert_eq!((&done.author, &refusal.author), (&Some(ada), &Some(bob)));
    assert_eq!((&done.refused, &refusal.refused), (&None, &Some(refused)));
    assert_eq!(world.actions(), vec![("snapshot.create", "monday".to_owned()); 2]);
    let before = world.view().audit_log(Some(*second), 10).unwrap();
    assert_eq!(before, [(*first, done.clone())]);
    world.check();
}

#[test]
fn what_was_removed_is_called_by_the_name_that_it_had() {
    let mut world = World::new();
    let (home, snapshot) = (world.directory(Lin::ROOT, "home"), world.snapshot("monday").id);
    let ada = world.directory(home, "ada");
    let (account, limits) = (Account::Directory(ada), Limits { bytes: Some(10), inodes: None });
    world.run(Operation::Quota(QuotaOperation::Set { account, limits })).unwrap();
    world.run(Operation::Quota(QuotaOperation::Remove { account })).unwrap();
    world.run(Operation::Change(Change::DeleteSnapshot { snapshot })).unwrap();
    let missing = types::PolicyId(99);
    world.run(Operation::Register(Registration::DeletePolicy { policy: missing })).unwrap_err();
    let expected = [
        ("policy.delete", "99"),
        ("snapshot.delete", "monday"),
        ("quota.remove", "/home/ada"),
        ("quota.set", "/home/ada: 10 bytes"),
        ("snapshot.create", "monday"),
    ];
    assert_eq!(world.actions(), expected.map(|(action, object)| (action, object.to_owned())));
}

#[test]
fn what_clients_and_nodes_do_all_day_leaves_nothing() {
    let (mut world, session) = World::with_pool();
    let founding = world.log();
    world.make(Lin::ROOT, "file", FileKind::File);
    world.remove(Lin::ROOT, "nothing").unwrap_err();
    world.tick(3);
    world.add_node(1);
    let start = |address: &str| Registration::StartNode { node: NodeId(1), address: address.into() };
    world.run(Operation::Register(start("n1:7000"))).unwrap();
    world.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(world.log(), founding);
    world.run(Operation::Register(start("elsewhere:1"))).unwrap();
    assert_eq!(world.actions()[0], ("node.move", "node 1 from n1:7000 to elsewhere:1".to_owned()));
}

#[test]
fn what_becomes_of_votes_is_in_the_log_with_the_membership_itself() {
    let mut world = World::new();
    let leader = Author { principal: Principal::Node(NodeId(1)), through: NodeId(1), request: None };
    let act = |action, object: &str| Act { action, object: object.into() };
    let change = MembershipChange {
        record: Bytes::from_static(b"members"),
        author: Some(leader.clone()),
        acts: vec![act(Action::PromoteNode, "node 4"), act(Action::DemoteNode, "node 3")],
    };
    let apply_change = |world: &mut World| {
        let entry = Entry { membership: Some(change.clone()), batch: None, ..world.entry(Vec::new()) };
        world.store.apply(&[entry]).unwrap();
    };
    apply_change(&mut world);
    assert_eq!(world.log(), [], "a group that is being founded has nobody to tell");

    let taken = world.snapshot("monday").id.0;
    apply_change(&mut world);
    assert_eq!(world.view().revision(), Revision(taken + 2), "each is an operation");
    let [(second, demoted), (first, promoted), _] = &world.log()[..] else { panic!("{:?}", world.log()) };
    assert_eq!((*first, *second), (Revision(taken + 1), Revision(taken + 2)));
    assert_eq!([&promoted.act, &demoted.act], [&change.acts[0], &change.acts[1]]);
    assert_eq!((&promoted.author, &promoted.refused, promoted.at), (&Some(leader), &None, world.view().state_time()));
    world.check();
}

#[test]
fn a_request_that_comes_again_gives_its_first_result_and_leaves_one_record() {
    let mut world = World::new();
    let snapshot = world.snapshot("monday").id;
    let delete = || Operation::Change(Change::DeleteSnapshot { snapshot });
    let (ada, later) = (admin("ada", "1"), Author { through: NodeId(7), ..admin("ada", "1") });
    assert_eq!(world.run_for(&ada, delete()), Ok(Outcome::Done));
    while world.run(Operation::Change(Change::DropStep { snapshot, rows_max: 9 })) != Ok(Outcome::Remaining(0)) {}
    assert_eq!(world.run_for(&later, delete()), Ok(Outcome::Done), "although there is no such snapshot any more");
    assert_eq!(world.log().len(), 2);
    let refused = world.run_for(&admin("ada", "2"), delete()).unwrap_err();
    assert!(matches!(refused, OperationError::NoRecord { .. }), "{refused}");
    assert_eq!(world.run_for(&admin("ada", "2"), delete()), Err(refused));
    assert_eq!(world.log().len(), 3);
    // Somebody else's request, or one for something else, is not taken for it.
    world.run_for(&admin("bob", "1"), delete()).unwrap_err();
    world.run_for(&ada, note("token")).unwrap();
    assert_eq!(world.log().len(), 5);
    world.run_for(&ada, note("another token")).unwrap();
    assert_eq!(world.actions()[..2].iter().map(|action| &action.1[..]).collect::<Vec<_>>(), ["another token", "token"]);
    world.check();
}

#[test]
fn a_request_that_comes_again_makes_nothing_anew_and_gives_what_it_made() {
    let mut world = World::new();
    let coordinator = world.add_node(1);
    let site = Site::proposed("cloud".into(), "file:///cloud".into(), RepositoryId(Uuid::nil()), Generation(1));
    let add = Operation::Register(Registration::AddSite(site.into()));
    let Outcome::Site(Site { id: site, .. }) = world.run_twice("site", add) else { panic!("no site") };
    let create = Operation::Register(Registration::CreatePolicy(PolicySpec::new("daily", site, &["/"])));
    let Outcome::Policy(policy) = world.run_twice("policy", create.clone()) else { panic!("no policy") };
    world.run(Operation::Register(Registration::KitExported { site })).unwrap();
    let start = JobOperation::Start { policy: policy.id, coordinator, shrinkage: Shrinkage::Refuse, full: false };
    let Outcome::Job(job) = world.run_twice("job", Operation::Job(start)) else { panic!("no job") };
    let Outcome::Job(ended) = world.run_twice("cancel", Operation::Job(JobOperation::Cancel { job: job.id })) else {
        panic!("no job")
    };
    assert_eq!(ended.id, job.id);
    let taken = world.run_twice("snapshot", take("monday"));
    let Outcome::Snapshot(snapshot) = &taken else { panic!("{taken:?}") };

    world.drop_snapshot(snapshot.id, 1000);
    assert_eq!(world.run_for(&admin("ada", "snapshot"), take("monday")), Ok(taken), "its record has all of it");
    world.run(Operation::Register(Registration::DeletePolicy { policy: policy.id })).unwrap();
    let gone = OperationError::NoRecord { what: RecordKind::Policy, name: "daily".into() };
    assert_eq!(world.run_for(&admin("ada", "policy"), create), Err(gone), "it is not made again");
    world.check();
}

#[test]
fn a_request_with_a_key_leaves_one_record_however_often_it_comes() {
    let (mut world, session) = World::with_pool();
    let before = world.log().len();
    let key = RequestKey { session, sequence: 1, low_water: 1 };
    let first = world.run_in(key, take("monday"));
    assert_eq!(world.run_in(key, take("monday")), first);
    assert_eq!(world.log().len(), before + 1);
}

#[test]
fn the_oldest_records_make_room_and_a_reader_can_tell() {
    let mut world = World::new();
    let accept = || Operation::AcceptTime { shown: Timestamp::default() };
    world.run_for(&admin("ada", "first"), accept()).unwrap();
    let first = world.view().revision();
    assert_eq!(world.view().forgotten_acts().records, 0);
    for pack in 0..MANY / 1000 {
        let notes = (0..1000).map(|number| Request {
            key: None,
            author: Some(admin("ada", &format!("{pack}-{number}"))),
            operation: note("token"),
        });
        world.apply(notes.collect());
    }
    let forgotten = world.view().forgotten_acts();
    assert_eq!((forgotten.records, forgotten.until), (1, first));
    let log = world.log();
    assert_eq!((log.len() as u64, log.last().unwrap().0), (MANY, first.next()));
    world.run_for(&admin("ada", "first"), accept()).unwrap();
    assert_eq!(world.actions()[0].0, "time.accept", "nobody knows any more that it came before");
    world.check();
}

#[test]
fn long_records_make_room_by_their_bytes_and_no_text_is_endless() {
    let mut world = World::new();
    let author = admin(&"a".repeat(300), &"r".repeat(300));
    let long = "ä".repeat(600);
    for _ in 0..30 {
        let request = || Request { key: None, author: Some(author.clone()), operation: note(&long) };
        world.apply((0..1000).map(|_| request()).collect());
    }
    let log = world.log();
    assert!(log.len() < 30_000, "{}", log.len());
    assert_eq!(world.view().forgotten_acts().records + log.len() as u64, 30_000);
    let record = &log[0].1;
    assert!((1000..=1024).contains(&record.act.object.len()) && record.act.object.ends_with('…'));
    let Some(Author { principal: Principal::Admin(name), .. }) = &record.author else { panic!("{record:?}") };
    assert!(name.len() <= 255);
    world.check();
    world.change(create(Lin::ROOT, "file", FileKind::File)).unwrap();
}
