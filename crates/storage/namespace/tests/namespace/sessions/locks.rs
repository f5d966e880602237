//! Advisory locks.

use std::collections::BTreeMap;

use namespace::LEASE_TICKS;
use runtime::Seed;
use types::{
    Change, ErrorKind, FileKind, HeldLock, Lin, Lock, LockKind, LockMode, LockRange, Operation, OperationError,
    Outcome, SessionId,
};

use crate::clients::Clients;
use crate::fixture::OperationResult;

impl Clients {
    fn lock(&mut self, session: SessionId, lin: Lin, lock: Lock) -> OperationResult {
        self.call(session, Change::Lock { lin, lock })
    }

    fn unlock(&mut self, session: SessionId, lin: Lin, owner: u64, range: LockRange) {
        let unlock = Change::Unlock { lin, kind: LockKind::Range, owner, range };
        assert_eq!(self.call(session, unlock), Ok(Outcome::Done));
    }

    fn locks(&self, lin: Lin) -> Vec<HeldLock> {
        self.fixture.view().locks(lin).unwrap().into_iter().map(|named| named.held).collect()
    }

    /// Returns the row counts of the lock families.
    fn lock_rows(&self) -> Vec<(&'static str, u64)> {
        let rows = self.fixture.view().row_counts().unwrap().into_iter().map(|(family, rows)| (family.name(), rows));
        rows.filter(|(family, _)| ["lock", "locked"].contains(family)).collect()
    }
}

const fn range(start: u64, end: u64) -> LockRange {
    LockRange { start, end }
}

const fn exclusive(owner: u64, range: LockRange) -> Lock {
    Lock { kind: LockKind::Range, owner, range, mode: LockMode::Exclusive }
}

const fn shared(owner: u64, range: LockRange) -> Lock {
    Lock { kind: LockKind::Range, owner, range, mode: LockMode::Shared }
}

const fn whole(owner: u64, mode: LockMode) -> Lock {
    Lock { kind: LockKind::Whole, owner, range: LockRange::ALL, mode }
}

fn expect_conflict(result: OperationResult) -> HeldLock {
    match result {
        Err(OperationError::Locked { held: taken, .. }) => taken,
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_shared_locks_are_compatible() {
    let (mut clients, session) = Clients::new();
    let other = clients.fixture.open_session();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.lock(session, lin, shared(1, range(0, 10))).unwrap();
    clients.lock(other, lin, shared(1, range(5, 15))).unwrap();
    let rejected = clients.lock(other, lin, exclusive(2, range(7, 8)));
    assert_eq!(rejected.as_ref().map_err(OperationError::kind), Err(ErrorKind::Conflict));
    assert_eq!(
        expect_conflict(rejected),
        HeldLock { session, lock: shared(1, range(0, 10)) },
        "the lowest conflicting lock is reported"
    );
    clients.lock(other, lin, exclusive(2, range(15, u64::MAX))).unwrap();
    let wanted = shared(3, range(14, 16));
    let reported = clients.fixture.view().conflicting_lock(lin, session, &wanted).unwrap();
    assert_eq!(reported, Some(HeldLock { session: other, lock: exclusive(2, range(15, u64::MAX)) }));
    clients.unlock(other, lin, 2, range(15, 16));
    assert_eq!(clients.fixture.view().conflicting_lock(lin, session, &wanted).unwrap(), None);
    clients.fixture.check();
}

#[test]
fn owner_can_convert_uncontended_ranges() {
    let (mut clients, session) = Clients::new();
    let other = clients.fixture.open_session();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.lock(session, lin, shared(1, range(0, 10))).unwrap();
    clients.lock(other, lin, shared(1, range(8, 12))).unwrap();
    expect_conflict(clients.lock(session, lin, exclusive(1, range(0, 9))));
    clients.lock(session, lin, exclusive(1, range(0, 8))).unwrap();
    clients.lock(session, lin, shared(1, range(2, 4))).unwrap();
    clients.unlock(session, lin, 1, range(5, 6));
    let own: Vec<Lock> = clients.locks(lin).iter().filter(|taken| taken.session == session).map(|t| t.lock).collect();
    let parts = [
        exclusive(1, range(0, 2)),
        shared(1, range(2, 4)),
        exclusive(1, range(4, 5)),
        exclusive(1, range(6, 8)),
        shared(1, range(8, 10)),
    ];
    assert_eq!(own, parts);
    clients.fixture.check();
}

#[test]
fn range_and_whole_file_locks_are_independent() {
    let (mut clients, session) = Clients::new();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.lock(session, lin, exclusive(1, LockRange::ALL)).unwrap();
    clients.lock(session, lin, whole(2, LockMode::Exclusive)).unwrap();
    expect_conflict(clients.lock(session, lin, whole(3, LockMode::Shared)));
    clients.lock(session, lin, whole(2, LockMode::Shared)).unwrap();
    clients.lock(session, lin, whole(3, LockMode::Shared)).unwrap();
    expect_conflict(clients.lock(session, lin, whole(2, LockMode::Exclusive)));
    let part = Lock { range: range(0, 1), ..whole(4, LockMode::Shared) };
    assert_eq!(clients.lock(session, lin, part).map_err(|rejected| rejected.kind()), Err(ErrorKind::InvalidRequest));
    clients.fixture.check();
}

#[test]
fn session_close_or_expiry_releases_locks() {
    let (mut clients, session) = Clients::new();
    let other = clients.fixture.open_session();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.lock(session, lin, exclusive(1, range(0, 10))).unwrap();
    clients.lock(session, lin, whole(1, LockMode::Exclusive)).unwrap();
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    clients.fixture.check();
    clients.lock(other, lin, exclusive(1, range(0, 10))).unwrap();

    clients.fixture.tick(LEASE_TICKS);
    let next = clients.fixture.open_session();
    expect_conflict(clients.lock(next, lin, exclusive(7, range(5, 6))));
    clients.fixture.tick(1);
    clients.lock(next, lin, exclusive(7, range(5, 6))).unwrap();
    assert_eq!(clients.locks(lin), [HeldLock { session: next, lock: exclusive(7, range(5, 6)) }]);
    assert_eq!(clients.lock_rows(), [("lock", 2), ("locked", 2)], "the expired session's rows remain");
    clients.fixture.check();
    clients.fixture.run(Operation::CloseSession { session: other }).unwrap();
    assert_eq!(clients.lock_rows(), [("lock", 1), ("locked", 1)]);
    clients.fixture.check();
}

#[test]
fn locks_are_deleted_with_inode_not_link() {
    let (mut clients, session) = Clients::new();
    let other = clients.fixture.open_session();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.lock(session, lin, shared(1, range(0, 10))).unwrap();
    clients.lock(other, lin, shared(1, range(3, 4))).unwrap();
    clients.call(session, Change::OpenHandle { lin }).unwrap();
    clients.fixture.remove(Lin::ROOT, "a").unwrap();
    assert_eq!(clients.locks(lin).len(), 2);
    clients.call(session, Change::CloseHandle { lin }).unwrap();
    assert_eq!(clients.lock_rows(), [("lock", 0), ("locked", 0)]);
    clients.fixture.check();
    let rejected = clients.lock(other, lin, shared(1, range(3, 4)));
    assert_eq!(rejected, Err(OperationError::NoInode { lin }));
    let directory = clients.fixture.make(Lin::ROOT, "d", FileKind::Directory);
    clients.lock(other, directory, whole(1, LockMode::Shared)).unwrap();
    clients.fixture.check();
    clients.fixture.remove_directory(Lin::ROOT, "d").unwrap();
    clients.fixture.check();
}

#[test]
fn expired_locks_do_not_exhaust_limit() {
    let (mut clients, session) = Clients::new();
    let long_lived = clients.fixture.open_session();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.lock(long_lived, lin, shared(1, range(0, 1))).unwrap();
    clients.lock(session, lin, exclusive(1, range(2, 1 << 20))).unwrap();
    // Each lock splits another in two, adding two rows.
    for index in 1..2048 {
        clients.lock(session, lin, shared(1, range(4 * index, 4 * index + 1))).unwrap();
    }
    clients.fixture.tick(LEASE_TICKS - 1);
    clients.lock(long_lived, lin, shared(1, range(0, 2))).unwrap();
    let next = clients.fixture.open_session();
    let rejected = clients.lock(next, lin, exclusive(1, range(1 << 20, 1 << 21)));
    assert_eq!(rejected, Err(OperationError::TooManyLocks { lin, limit: 4096 }), "all locks are still live");

    clients.fixture.tick(2);
    clients.lock(next, lin, exclusive(1, range(1 << 20, 1 << 21))).unwrap();
    assert_eq!(clients.lock_rows(), [("lock", 2), ("locked", 2)], "expired locks are deleted");
    clients.fixture.check();
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    clients.fixture.check();
}

#[test]
fn lock_beyond_the_limit_of_a_session_fails_with_enolck() {
    let (mut clients, session) = Clients::new();
    // 65 locks on each of 1,008 files, and 16 on one more. Each shared lock splits the exclusive one, adding two.
    for number in 0..1008 {
        let lin = clients.fixture.file(Lin::ROOT, &format!("{number}"));
        let splits = (0..32).map(|index| shared(1, range(2 * index + 1, 2 * index + 2)));
        let locks = std::iter::once(exclusive(1, range(0, 100))).chain(splits);
        let results = clients.call_all(session, locks.map(|lock| Change::Lock { lin, lock }));
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    let lin = clients.fixture.file(Lin::ROOT, "last");
    for owner in 0..16 {
        clients.lock(session, lin, shared(owner, range(0, 1))).unwrap();
    }
    let rejected = clients.lock(session, lin, shared(16, range(0, 1))).unwrap_err();
    assert_eq!(rejected, OperationError::TooManyLocksOfSession { session, limit: 65_536 });
    assert_eq!(rejected.errno(), Some(types::Errno::ENOLCK));
    clients.unlock(session, lin, 0, LockRange::ALL);
    clients.lock(session, lin, shared(16, range(0, 1))).unwrap();
}

const SEEDS: u64 = 4;
const STEPS: u64 = 300;
const BYTES: u64 = 16;

/// The lock mode of each byte, per file and owner.
type Bytes = BTreeMap<(Lin, SessionId, u64), Vec<Option<LockMode>>>;

/// A store and a per-byte model that receive the same requests.
struct History {
    seed: Seed,
    clients: Clients,
    sessions: [SessionId; 2],
    files: [Lin; 2],
    model: Bytes,
}

#[test]
fn random_locks_match_model() {
    for seed in testkit::seeds(SEEDS) {
        let mut history = History::new(seed);
        for step in 0..testkit::steps(STEPS) {
            history.step();
            if step % 10 == 9 {
                history.compare();
            }
        }
        history.end();
    }
}

impl History {
    fn new(seed: Seed) -> Self {
        let (mut clients, first) = Clients::new();
        let sessions = [first, clients.fixture.open_session()];
        let files = ["a", "b"].map(|name| clients.fixture.file(Lin::ROOT, name));
        Self { seed, clients, sessions, files, model: Bytes::new() }
    }

    fn step(&mut self) {
        let session = self.sessions[self.below(2) as usize];
        let lin = self.files[self.below(2) as usize];
        let start = self.below(BYTES);
        let owner = self.below(2);
        let range = range(start, start + 1 + self.below(BYTES - start));
        match self.below(60) {
            0 => self.end_session(),
            1 => self.expire_sessions(),
            2 => self.replace_file(),
            3..=22 => {
                self.clients.unlock(session, lin, owner, range);
                self.fill((lin, session, owner), range, None);
            }
            index => {
                let mode = if index % 2 == 0 { LockMode::Shared } else { LockMode::Exclusive };
                self.lock((lin, session, owner), range, mode);
            }
        }
    }

    fn lock(&mut self, whose: (Lin, SessionId, u64), range: LockRange, mode: LockMode) {
        let (lin, session, owner) = whose;
        let lock = Lock { kind: LockKind::Range, owner, range, mode };
        let reported = self.clients.fixture.view().conflicting_lock(lin, session, &lock).unwrap();
        let result = self.clients.lock(session, lin, lock);
        let others = self.model.iter().filter(|(other, _)| other.0 == lin && **other != whose);
        let bears = |held: &Option<LockMode>| held.is_none_or(|held| held.is_compatible_with(mode));
        let is_free = |(_, bytes): (_, &Vec<Option<LockMode>>)| bytes[span(range)].iter().all(bears);
        if others.into_iter().all(is_free) {
            assert_eq!((result, reported), (Ok(Outcome::Done), None), "{lock:?}");
            self.fill(whose, range, Some(mode));
            return;
        }
        let taken = expect_conflict(result);
        assert_eq!(reported, Some(taken));
        let theirs = &self.model[&(lin, taken.session, taken.lock.owner)];
        assert!(taken.lock.range.overlaps(range) && !taken.lock.mode.is_compatible_with(mode), "{lock:?}: {taken:?}");
        assert!(theirs[span(taken.lock.range)].iter().all(|held| *held == Some(taken.lock.mode)), "{taken:?}");
    }

    fn fill(&mut self, whose: (Lin, SessionId, u64), range: LockRange, mode: Option<LockMode>) {
        bytes_of(&mut self.model, whose)[span(range)].fill(mode);
    }

    fn end_session(&mut self) {
        let index = self.below(2) as usize;
        let session = self.sessions[index];
        self.clients.fixture.run(Operation::CloseSession { session }).unwrap();
        self.model.retain(|(_, of, _), _| *of != session);
        self.sessions[index] = self.clients.fixture.open_session();
    }

    /// Expires all sessions without closing them.
    fn expire_sessions(&mut self) {
        self.clients.fixture.tick(LEASE_TICKS + 1);
        self.model.clear();
        self.sessions = [(); 2].map(|()| self.clients.fixture.open_session());
    }

    fn replace_file(&mut self) {
        let index = self.below(2) as usize;
        let lin = self.files[index];
        let name = ["a", "b"][index];
        self.clients.fixture.remove(Lin::ROOT, name).unwrap();
        self.model.retain(|(of, _, _), _| *of != lin);
        self.files[index] = self.clients.fixture.file(Lin::ROOT, name);
    }

    fn compare(&mut self) {
        let mut stored = Bytes::new();
        for lin in self.files {
            for HeldLock { session, lock } in self.clients.locks(lin) {
                bytes_of(&mut stored, (lin, session, lock.owner))[span(lock.range)].fill(Some(lock.mode));
            }
        }
        self.model.retain(|_, bytes| bytes.iter().any(Option::is_some));
        assert_eq!(stored, self.model);
        self.clients.fixture.check();
    }

    /// Closes all sessions and asserts that no lock rows remain.
    fn end(&mut self) {
        self.compare();
        for session in self.clients.fixture.view().sessions(None, usize::MAX).unwrap() {
            self.clients.fixture.run(Operation::CloseSession { session: session.id }).unwrap();
        }
        assert_eq!(self.clients.lock_rows(), [("lock", 0), ("locked", 0)]);
        assert_eq!(self.clients.fixture.view().session_pending_cleanup().unwrap(), None);
        self.clients.fixture.check();
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}

fn span(range: LockRange) -> std::ops::Range<usize> {
    range.start as usize..range.end as usize
}

fn bytes_of(model: &mut Bytes, whose: (Lin, SessionId, u64)) -> &mut Vec<Option<LockMode>> {
    model.entry(whose).or_insert_with(|| vec![None; BYTES as usize])
}

#[test]
fn fenced_session_changes_nothing_but_keeps_its_locks() {
    let (mut clients, session) = Clients::new();
    let lin = clients.fixture.file(Lin::ROOT, "file");
    let fence = |condition| Operation::FenceSessions {
        sessions: vec![SessionId(12345), session],
        update: types::RecordUpdate::default().delete::<types::Export>("missing", condition),
    };
    clients.fixture.run(fence(types::Condition::Present)).unwrap_err();
    clients.lock(session, lin, exclusive(1, range(0, 10))).unwrap();

    clients.fixture.run(fence(types::Condition::Absent)).unwrap();
    let rejected = Err(OperationError::NoSession { session });
    assert_eq!(clients.lock(session, lin, exclusive(1, range(20, 30))), rejected);
    assert_eq!(clients.fixture.run(Operation::RaiseBlockMark { session, mark: 3 }), rejected);
    assert_eq!(clients.locks(lin).len(), 1);
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(clients.locks(lin), []);
}

#[test]
fn fenced_session_still_learns_what_it_has_applied() {
    let (mut fixture, session) = crate::fixture::Fixture::with_pool();
    let key = |sequence| types::RequestKey { session, sequence, low_water: 1 };
    let change = || Operation::Change(Change::CloseHandle { lin: Lin::ROOT });
    fixture.run_in(key(1), change()).unwrap();
    fixture.run(Operation::FenceSessions { sessions: vec![session], update: types::RecordUpdate::default() }).unwrap();
    assert_eq!(fixture.run_in(key(1), change()), Ok(Outcome::Done));
    assert_eq!(fixture.run_in(key(2), change()), Err(OperationError::NoSession { session }));
}
