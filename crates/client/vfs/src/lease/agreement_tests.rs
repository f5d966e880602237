//! What the leased tree and the allowance accept, the state machine must accept too, with the same result. Random changes go to
//! both, while another client fills the quota and an admin changes it.

use std::collections::HashMap;

use bytes::Bytes;
use namespace::{Coverage, Entry as LogEntry, Store};
use runtime::{Clock, Seed};
use types::{
    Account, Acl, AllowanceOperation, AllowanceRequest, AttributeChanges, Attributes, Batch, Change, Create,
    Credentials, FileKind, FileOwner, Headroom, LeaseMode, LeaseOperation, Limits, Lin, Lock, LockKind, LockMode,
    LockRange, LoggedChange, NAME_CHARGE, Name, NewInode, Operation, OperationError, Outcome, Permissions, Place,
    QuotaOperation, Removal, Rename, RenameMode, Request, Reservation, Revision, SessionId, Subject, Tail, Timestamp,
};
use wire::v1;

use super::tree::{Entry, LeasedTree, Listed};
use crate::allowance::{Ledger, charge_of};
use crate::cache::Invalidations;

const STEPS: u64 = 1500;
const NAMES: [&str; 4] = ["a", "b", "c", ".snapshot"];
const MODES: [u32; 10] = [0o777, 0o777, 0o777, 0o770, 0o755, 0o666, 0o600, 0o1777, 0o2777, 0o4755];
const USERS: [&str; 4] = ["0:0", "1:1:3", "2:2:3", "3:3"];
const START: Timestamp = Timestamp { seconds: 1_000_000, nanoseconds: 0 };

struct Cluster {
    store: Store,
    index: u64,
    _directory: tempfile::TempDir,
}

impl Cluster {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { store: Store::open(directory.path().join("state")).unwrap(), index: 0, _directory: directory }
    }

    fn now(&self) -> Timestamp {
        Timestamp { nanoseconds: u32::try_from(self.index).unwrap(), ..START }
    }

    fn run(&mut self, operation: Operation) -> Result<Outcome, OperationError> {
        self.index += 1;
        let requests = vec![Request { key: None, author: None, operation }];
        let batch = Some(Batch { proposed_at: self.now(), requests });
        let entry = LogEntry { index: self.index, position: Bytes::from_static(b"position"), membership: None, batch };
        self.store.apply(&[entry]).unwrap().remove(0).remove(0)
    }

    fn create(&mut self, parent: Lin, name: &'static str, kind: FileKind) -> Lin {
        let create = Create::new(parent, Name::new(name).unwrap(), NewInode::new(kind, 0o777));
        let Ok(Outcome::Inode(created)) = self.run(Operation::Change(Change::Create(create))) else { panic!("{name}") };
        created.lin
    }

    fn limit(&mut self, account: Account, bytes: u64, inodes: u64) {
        let limits = Limits { bytes: Some(bytes), inodes: Some(inodes) };
        self.run(Operation::Quota(QuotaOperation::Set { account, limits })).unwrap();
    }

    fn log(
        &mut self,
        session: SessionId,
        subject: Option<Subject>,
        time: Timestamp,
        change: Change,
    ) -> Result<Outcome, OperationError> {
        let position = self.store.view().unwrap().session(session).unwrap().unwrap().log;
        self.run(Operation::Logged(Box::new(LoggedChange {
            precondition: None,
            session,
            position,
            time,
            subject,
            change,
        })))
    }
}

struct History {
    seed: Seed,
    cluster: Cluster,
    session: SessionId,
    /// Has the quota, and contains `top` and `filler`.
    limited: Lin,
    /// The leased directory.
    top: Lin,
    /// The other client's file.
    filler: Lin,
    tree: LeasedTree,
    acls: HashMap<Lin, Acl>,
    next_lin: u64,
    generation: u64,
    ledger: Ledger,
    /// How far the client's clock is ahead of the leader's, in seconds.
    skew: i64,
}

impl History {
    fn new(seed: Seed) -> Self {
        let mut cluster = Cluster::new();
        let Ok(Outcome::Session(session)) = cluster.run(Operation::OpenSession { label: String::new() }) else {
            panic!()
        };
        let limited = cluster.create(Lin::ROOT, "limited", FileKind::Directory);
        cluster.limit(Account::Directory(limited), 100_000, 100);
        let top = cluster.create(limited, "top", FileKind::Directory);
        let filler = cluster.create(limited, "filler", FileKind::File);
        let acquire = Change::AcquireLeases { directories: vec![top], mode: LeaseMode::Exclusive };
        assert_eq!(cluster.log(session, None, START, acquire), Ok(Outcome::Leases(vec![top])));
        let reserve = Change::ReserveLins { count: 4096 };
        let Ok(Outcome::Lin(Lin(next_lin))) = cluster.log(session, None, START, reserve) else { panic!() };
        let stamps = Invalidations::new(&Clock::real());
        let mut tree = LeasedTree::default();
        tree.grant(top, LeaseMode::Exclusive, stamps.advance()).listed = Listed::Everything;
        assert!(tree.learn_attributes(&cluster.store.view().unwrap().attributes(top).unwrap(), stamps.stamp()));
        let skew = if seed.below(2) == 0 { 0 } else { 10_000 };
        let acls = HashMap::new();
        let ledger = Ledger::default();
        Self { seed, cluster, session, limited, top, filler, tree, acls, next_lin, generation: 1, ledger, skew }
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.seed.below(items.len() as u64) as usize].clone()
    }

    fn maybe<T>(&self, value: T) -> Option<T> {
        (self.seed.below(3) == 0).then_some(value)
    }

    fn any_of<'a>(&self, lins: impl Iterator<Item = &'a Lin>) -> Lin {
        let mut lins: Vec<_> = lins.copied().collect();
        lins.sort_unstable();
        self.pick(&lins)
    }

    fn name(&self) -> Name {
        Name::new(self.pick(&NAMES)).unwrap()
    }

    fn id(&self) -> u32 {
        self.pick(&[0, 1, 2, 3])
    }

    fn time(&self, now: Timestamp) -> Option<Timestamp> {
        self.maybe(self.pick(&[now, now, Timestamp::default(), Timestamp { nanoseconds: 1 << 30, ..now }]))
    }

    fn new_inode(&self, now: Timestamp) -> NewInode {
        let kind = self.pick(&[FileKind::File, FileKind::File, FileKind::Directory, FileKind::Symlink, FileKind::Pipe]);
        let length =
            if kind == FileKind::Symlink || self.seed.below(20) == 0 { self.pick(&[0, 9, 4095, 5000]) } else { 0 };
        // The owner, one named user, the group, the mask and others.
        let entries = [(1, 7, 0), (2, self.pick(&[0, 5, 7]), 2), (4, 5, 0), (16, 7, 0), (32, 5, 0)];
        let encoded = entries.into_iter().flat_map(|(tag, bits, id)| [tag, 0, bits, 0, id, 0, 0, 0]);
        let acl: Vec<u8> = [2, 0, 0, 0].into_iter().chain(encoded).collect();
        NewInode {
            uid: self.id(),
            gid: self.id(),
            mtime: self.time(now),
            target: vec![b'x'; length].into(),
            xattrs: self.maybe((Bytes::from_static(Acl::ACCESS), Bytes::from(acl))).into_iter().collect(),
            ..NewInode::new(kind, self.pick(&MODES))
        }
    }

    fn change(&mut self, now: Timestamp) -> Change {
        let parent = self.any_of(self.tree.directories.keys());
        let lin = self.any_of(self.tree.inodes.keys());
        let name = self.name();
        match self.seed.below(10) {
            0..3 => {
                self.next_lin += 1;
                Change::Create(Create {
                    lin: Some(Lin(self.next_lin)),
                    ..Create::new(parent, name, self.new_inode(now))
                })
            }
            3 => Change::Link { lin, parent: self.tree.covered(lin).unwrap().directory, name },
            4 => Change::Remove { parent, name, expect: self.pick(&[Removal::Directory, Removal::NotDirectory]) },
            5 => Change::Rename(Rename {
                from_parent: parent,
                from_name: name,
                to_parent: self.pick(&[parent, self.any_of(self.tree.directories.keys())]),
                to_name: self.name(),
                mode: self.pick(&[RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange]),
            }),
            6 | 7 => {
                let changes = AttributeChanges {
                    mode: self.maybe(self.pick(&MODES)),
                    uid: self.maybe(self.id()),
                    gid: self.maybe(self.id()),
                    size: self.maybe(self.pick(&[0, 0, 7])),
                    atime: None,
                    mtime: self.time(now),
                };
                Change::SetAttributes { lin, changes }
            }
            8 => {
                let range = LockRange { start: self.seed.below(4), end: self.seed.below(8) };
                let kind = self.pick(&[LockKind::Range, LockKind::Whole]);
                Change::Lock { lin, lock: Lock { kind, owner: 1, range, mode: LockMode::Exclusive } }
            }
            _ => {
                let piece = Tail { offset: self.seed.below(2000), bytes: vec![1; 2000].into() };
                Change::Patch { lin, pieces: vec![piece], mtime: Some(now) }
            }
        }
    }

    fn authorize(&self, who: &Credentials, change: &mut Change, now: Timestamp) -> Option<()> {
        if let Change::Patch { lin, .. } = *change {
            let file = self.tree.owned(lin).filter(|file| file.kind == FileKind::File)?;
            return who.may_access_data(file, self.acls.get(&lin), Permissions::WRITE).then_some(());
        }
        self.tree.authorize(who, change, |inode| Some(self.acls.get(&inode.lin).cloned()), now)
    }

    /// Returns the owner that a change is charged to, and an upper bound of the charge.
    fn charge(&self, change: &Change) -> Option<(FileOwner, Headroom)> {
        let file = |lin: &Lin| self.tree.attributes(*lin).unwrap();
        Some(match change {
            Change::Create(Create { inode, .. }) => (FileOwner { uid: inode.uid, gid: inode.gid }, charge_of(inode)),
            Change::Link { lin, .. } => (file(lin).owner(), Headroom { bytes: NAME_CHARGE, inodes: 0 }),
            Change::Patch { lin, .. } => (file(lin).owner(), Headroom { bytes: 4000, inodes: 0 }),
            Change::SetAttributes { lin, changes }
                if changes.uid.or(changes.gid).is_some() || changes.size > Some(0) =>
            {
                let file = file(lin);
                let owner = FileOwner { uid: changes.uid.unwrap_or(file.uid), gid: changes.gid.unwrap_or(file.gid) };
                let acl = self.acls.get(lin).map_or(0, |acl| types::xattr_length(Acl::ACCESS, &acl.encode()));
                (owner, Headroom { bytes: file.size + changes.size.unwrap_or(0) + acl + NAME_CHARGE, inodes: 1 })
            }
            _ => return None,
        })
    }

    /// Counts a change against the allowance, or moves on to the next generation.
    fn reserve(&mut self, place: Option<Place>) -> Option<()> {
        let request = AllowanceRequest { session: self.session, generation: self.generation, terms: None, place };
        let grant = Box::new(AllowanceOperation::Grant(request.clone()));
        self.cluster.run(Operation::Lease(LeaseOperation::Allowance(grant))).unwrap();
        let message = |Reservation { account, granted }| v1::QuotaReservation {
            account: account.to_string(),
            bytes: granted.bytes,
            inodes: granted.inodes,
        };
        if let Some(Coverage::Granted(reservations)) = self.cluster.store.view().unwrap().coverage(&request).unwrap() {
            let reservations: Vec<_> = reservations.into_iter().map(message).collect();
            if self.ledger.take(place.map(|place| place.wanted).unwrap_or_default(), u64::MAX, &reservations) {
                return Some(());
            }
        }
        self.generation += 1;
        self.ledger = Ledger::default();
        None
    }

    /// What others do between the acceptance of a change and its arrival.
    fn interfere(&mut self) {
        let account = Account::Directory(self.limited);
        match self.seed.below(12) {
            0 => {
                let account = self.pick(&[account, Account::User(self.id())]);
                let (bytes, inodes) = self.pick(&[(0, 0), (30_000, 60), (200_000, 500), (200_000, 500)]);
                self.cluster.limit(account, bytes, inodes);
            }
            1 | 2 => {
                let changes = AttributeChanges { size: Some(self.seed.below(200_000)), ..AttributeChanges::default() };
                let _may_not_fit =
                    self.cluster.run(Operation::Change(Change::SetAttributes { lin: self.filler, changes }));
            }
            _ => {}
        }
    }

    /// Raises all limits, because a quota that stayed exhausted would leave nothing to test.
    fn relieve(&mut self) {
        for account in (0..4).map(Account::User).chain([Account::Directory(self.limited)]) {
            self.cluster.limit(account, 400_000, 1000);
        }
    }

    /// Tries one change. Returns `None` if the client leaves it to the cluster.
    fn step(&mut self) -> Option<()> {
        let now = Timestamp { seconds: START.seconds + self.skew, ..self.cluster.now() };
        let who: Credentials = self.pick(&USERS).parse().unwrap();
        let mut change = self.change(now);
        self.authorize(&who, &mut change, now)?;
        let place = self.charge(&change).map(|(owner, wanted)| Place { lin: self.top, owner, wanted });
        self.reserve(place)?;
        let affected = match &change {
            Change::Patch { lin, pieces, .. } => {
                let written: Vec<_> = pieces.iter().map(|it| it.offset..it.offset + it.bytes.len() as u64).collect();
                self.tree.write(*lin, &written, now, now).map(|()| vec![*lin])?
            }
            change => self.tree.apply(change, now)?,
        };
        if let Change::Create(Create { lin: Some(lin), inode, .. }) = &change {
            self.acls.extend(inode.xattrs.first().map(|(_, value)| (*lin, Acl::decode(value).unwrap())));
        }
        self.interfere();
        let subject = Subject {
            root: self.limited,
            read_only: false,
            credentials: who.clone(),
            principal: None,
            skips_ancestors: false,
            hides_snapshots: false,
            unconfirmed_groups: Vec::new(),
        };
        let result = self.cluster.log(self.session, Some(subject), now, change.clone());
        assert!(result.is_ok(), "{who} made {change:?}: {result:?}");
        affected.into_iter().for_each(|lin| self.compare(lin, &change));
        Some(())
    }

    fn compare(&self, lin: Lin, change: &Change) {
        let view = self.cluster.store.view().unwrap();
        let comparable = |attributes: Attributes| {
            let attributes = Attributes { revision: Revision::default(), allocated: 0, ..attributes };
            // The cluster clamps the times of a clock that is far off.
            if self.skew == 0 {
                attributes
            } else {
                Attributes { atime: START, mtime: START, ctime: START, ..attributes }
            }
        };
        let local = self.tree.attributes(lin).cloned().map(comparable);
        assert_eq!(local, view.attributes(lin).ok().map(comparable), "after {change:?}");
        for name in NAMES.into_iter().filter(|_| self.tree.directory(lin).is_some()) {
            let name = Name::new(name).unwrap();
            let found =
                view.lookup(lin, &name).map_or(Entry::Absent, |it| Entry::Present { lin: it.lin, kind: it.kind });
            assert_eq!(self.tree.entry(lin, &name), found, "after {change:?}");
        }
    }
}

#[test]
fn state_machine_accepts_what_the_client_has_accepted() {
    for seed in testkit::seeds(2) {
        let mut history = History::new(seed);
        let mut accepted = 0;
        for step in 1..=STEPS {
            accepted += u64::from(history.step().is_some());
            if step.is_multiple_of(100) {
                history.relieve();
            }
        }
        assert!(accepted > STEPS / 50, "only {accepted} changes were accepted");
        assert_eq!(history.cluster.store.view().unwrap().check().unwrap(), []);
    }
}
