//! Randomized model test of quotas, including unlinked open files and directories.
//!
//! The model gives each operation's result without quotas. Summing its tree before and after determines what a quota
//! must reject. During a recount, or while a file has links in two scopes, either result is accepted and usage is
//! checked afterwards. A failure prints its seed; rerun it with `HOLDFAST_SEED=<seed>`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use namespace::Store;
use runtime::Seed;
use types::{
    Account, AttributeChanges, Change, Content, Create, FileKind, Limits, Lin, Name, NewInode, Operation,
    OperationError, Outcome, QuotaOperation, QuotaState, Removal, Rename, RenameMode, Request, RequestKey, Resource,
    SessionId,
};

use crate::fixture::{Fixture, name, new_inode};
use crate::model::{Inode, Model, OperationResult, Tree};

const SEEDS: u64 = 16;
/// With the constant seeds, further histories run only until every kind of rejection has been frequent.
const HISTORIES_MIN: u64 = 2;
const STEPS: u64 = 400;

#[test]
fn random_quota_histories_match_model() {
    let mut rejected = BTreeMap::new();
    for (count, seed) in (1_u64..).zip(testkit::seeds(SEEDS)) {
        let mut history = History::new(seed);
        (0..testkit::steps(STEPS)).for_each(|_| history.step());
        history.end();
        for (what, times) in history.rejected {
            *rejected.entry(what).or_insert(0) += times;
        }
        if testkit::uses_fixed_seeds() && count >= HISTORIES_MIN && has_every_kind(&rejected) {
            break;
        }
    }
    println!("rejections: {rejected:?}");
    assert!(has_every_kind(&rejected) || !testkit::uses_fixed_seeds(), "too few rejections for coverage: {rejected:?}");
}

fn has_every_kind(rejected: &BTreeMap<&str, u64>) -> bool {
    ["bytes", "inodes", "crosses", "group"].into_iter().all(|what| rejected.get(what).is_some_and(|times| *times > 20))
}

/// Inodes and bytes per account.
type Sums = BTreeMap<Account, (u64, u64)>;

struct History {
    seed: Seed,
    fixture: Fixture,
    follower: Store,
    follower_backlog: Vec<namespace::Entry>,
    model: Model,
    session: SessionId,
    sequence: u64,
    quotas: BTreeMap<Account, Limits>,
    /// The scope that each inode had when it lost its last link.
    last_scopes: BTreeMap<Lin, Option<Lin>>,
    /// Those for which the model cannot know it.
    uncertain_scopes: BTreeSet<Lin>,
    rejected: BTreeMap<&'static str, u64>,
}

impl History {
    fn new(seed: Seed) -> Self {
        let (fixture, session) = Fixture::with_pool();
        let copy = fixture.dir.path().join("follower");
        fixture.store.checkpoint(&copy).unwrap();
        Self {
            seed,
            model: Model::new(&fixture.view(), session),
            follower: Store::open(copy).unwrap(),
            fixture,
            follower_backlog: Vec::new(),
            session,
            sequence: 0,
            quotas: BTreeMap::new(),
            last_scopes: BTreeMap::new(),
            uncertain_scopes: BTreeSet::new(),
            rejected: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        match self.below(16) {
            0 => self.set_quota(),
            1 if self.below(2) == 0 => self.remove_quota(),
            2 => drop(self.count()),
            3 if self.below(10) == 0 => self.take_snapshot(),
            _ => self.change(),
        }
        if self.below(3) > 0 {
            while self.count() > 0 {}
        }
        if self.below(8) == 0 {
            self.compare();
            self.pass_time();
        }
    }

    /// Confirms elapsed time. Each entry advances the clock by a second, which would otherwise add up to a jump.
    fn pass_time(&mut self) {
        let operation = Operation::CountTime { after: self.model.time.confirmed(), length_ms: 60_000 };
        let expected = self.expect(None, &operation);
        assert_eq!(self.apply(operation), expected);
    }

    /// Returns the model's result for the next entry.
    fn expect(&mut self, key: Option<RequestKey>, operation: &Operation) -> OperationResult {
        self.model.time.observe(self.fixture.next_time());
        self.model.request(key, operation)
    }

    fn apply(&mut self, operation: Operation) -> OperationResult {
        self.apply_in(None, operation)
    }

    fn apply_in(&mut self, key: Option<RequestKey>, operation: Operation) -> OperationResult {
        let entry = self.fixture.entry(vec![Request { key, author: None, operation }]);
        self.follower_backlog.push(entry.clone());
        self.fixture.store.apply(&[entry]).unwrap().remove(0).remove(0)
    }

    fn quota_operation(&mut self, operation: QuotaOperation) -> OperationResult {
        self.model.time.observe(self.fixture.next_time());
        self.model.skip_revision();
        self.apply(Operation::Quota(operation))
    }

    fn set_quota(&mut self) {
        let directory = self.some(|inode| inode.kind == FileKind::Directory);
        // A removed directory cannot have a quota.
        let directory = if self.model.head.is_named(directory) { directory } else { Lin::ROOT };
        let account = match self.below(5) {
            0 => Account::User(self.user()),
            1 => Account::Group(self.user()),
            _ => Account::Directory(directory),
        };
        let limit = |below: u64, bound| (below > 0).then_some(bound);
        let limits =
            Limits { bytes: limit(self.below(4), self.below(600)), inodes: limit(self.below(4), self.below(14)) };
        self.quota_operation(QuotaOperation::Set { account, limits }).unwrap();
        self.quotas.insert(account, limits);
    }

    fn remove_quota(&mut self) {
        let accounts: Vec<Account> = self.quotas.keys().copied().collect();
        let index = self.below(accounts.len() as u64 + 1) as usize;
        let Some(&account) = accounts.get(index) else { return };
        self.quota_operation(QuotaOperation::Remove { account }).unwrap();
        self.quotas.remove(&account);
    }

    fn count(&mut self) -> u64 {
        let entries_max = u32::try_from(1 + self.below(4)).unwrap();
        match self.quota_operation(QuotaOperation::Count { entries_max }) {
            Ok(Outcome::Remaining(left)) => left,
            other => panic!("{other:?}"),
        }
    }

    fn take_snapshot(&mut self) {
        let name = format!("s{}", self.model.revision.0);
        let operation = Operation::Change(Change::cluster_snapshot(name));
        let expected = self.expect(None, &operation);
        assert_eq!(self.apply(operation), expected);
    }

    /// Applies a random change and checks the result against the usage before and after.
    fn change(&mut self) {
        let change = self.random_change();
        let is_certain = self.is_certain();
        let before = self.model.head.clone();
        let holds = self.model.handles.clone();
        let sums = self.sums();
        let operation = Operation::Change(change.clone());
        let key = self.key();
        let mut expected = self.expect(Some(key), &operation);
        self.record_last_scopes(&before, is_certain);
        if expected.is_ok() && is_certain {
            expected = match self.rejection(&before, &change, &sums) {
                Some(rejected) => Err(rejected),
                None => expected,
            };
        }
        let result = self.apply_in(Some(key), operation);
        self.note(&result);
        if let Err(OperationError::OverQuota { .. } | OperationError::CrossesQuota { .. }) = &result
            && !is_certain
        {
            (self.model.head, self.model.handles) = (before, holds);
            return;
        }
        assert_eq!(result, expected, "store and model disagree on {change:#?}\nquotas: {:#?}", self.quotas);
        if result.is_err() {
            (self.model.head, self.model.handles) = (before, holds);
        }
        // Removing a directory removes its quota.
        let head = &self.model.head;
        self.quotas.retain(|account, _| !matches!(account, Account::Directory(lin) if !head.is_named(*lin)));
    }

    fn record_last_scopes(&mut self, before: &Tree, is_certain: bool) {
        for (&parent, directory) in &before.0 {
            for &lin in directory.entries.values().filter(|lin| !self.model.head.is_named(**lin)) {
                self.last_scopes.insert(lin, self.scope_in(before, parent));
                self.uncertain_scopes.extend((!is_certain).then_some(lin));
            }
        }
    }

    /// Returns for each unlinked inode a chain of itself and the directories that it counts toward if they have quotas.
    fn unlinked_chains(&self, tree: &Tree) -> Vec<Vec<Lin>> {
        let above = |lin: &Lin| {
            tree.links(*lin).pop_first().map(|(parent, _)| parent).or_else(|| *self.last_scopes.get(lin)?)
        };
        let unlinked = tree.0.keys().filter(|lin| !tree.is_named(**lin));
        unlinked.map(|lin| std::iter::successors(Some(*lin), above).collect()).collect()
    }

    fn is_certain(&self) -> bool {
        !self.fixture.view().has_pending_recount()
            && !self.has_spanning_file()
            && !self.unlinked_chains(&self.model.head).concat().iter().any(|lin| self.uncertain_scopes.contains(lin))
    }

    fn key(&mut self) -> RequestKey {
        self.sequence += 1;
        RequestKey { session: self.session, sequence: self.sequence, low_water: self.sequence }
    }

    fn note(&mut self, result: &OperationResult) {
        let what = match result {
            Err(OperationError::OverQuota { account: Account::Group(_), .. }) => "group",
            Err(OperationError::OverQuota { resource: Resource::Bytes, .. }) => "bytes",
            Err(OperationError::OverQuota { resource: Resource::Inodes, .. }) => "inodes",
            Err(OperationError::CrossesQuota { .. }) => "crosses",
            _ => return,
        };
        *self.rejected.entry(what).or_default() += 1;
    }

    /// Returns the quota error, if any, for a change that the model has applied.
    fn rejection(&self, before: &Tree, change: &Change, sums: &Sums) -> Option<OperationError> {
        if self.model.head != *before
            && let Some(lin) = self.crossing(before, change)
        {
            return Some(OperationError::CrossesQuota { lin });
        }
        let now = self.sums();
        let has = |sums: &Sums, account| sums.get(account).copied().unwrap_or_default();
        self.quotas.iter().find_map(|(account, limits)| {
            let (inodes, bytes) = has(sums, account);
            let (more_inodes, more_bytes) = has(&now, account);
            let exceeded = |resource, limit: Option<u64>, used: u64, now: u64| {
                let limit = limit.filter(|limit| now > used && now > *limit)?;
                Some(OperationError::OverQuota { account: *account, resource, used, needed: now - used, limit })
            };
            exceeded(Resource::Bytes, limits.bytes, bytes, more_bytes)
                .or_else(|| exceeded(Resource::Inodes, limits.inodes, inodes, more_inodes))
        })
    }

    /// Returns the inode, if any, that a change would move across scopes without being transferable.
    fn crossing(&self, before: &Tree, change: &Change) -> Option<Lin> {
        let moves = |lin: Lin, from, to| {
            let inode = &before.0[&lin];
            let transferable = match inode.kind {
                FileKind::Directory => {
                    let is_unused = inode.entries.is_empty() && !self.unlinked_chains(before).concat().contains(&lin);
                    is_unused || self.quotas.contains_key(&Account::Directory(lin)) || has_all_links(before, lin)
                }
                _ => before.links(lin).len() == 1,
            };
            self.scope_in(before, from) == self.scope_in(before, to) || transferable
        };
        match change {
            Change::Link { lin, parent, .. } => {
                let (other, _) = before.links(*lin).pop_first().unwrap();
                (self.scope_in(before, other) != self.scope_in(before, *parent)).then_some(*lin)
            }
            Change::Rename(rename) => {
                let from = rename.from_parent;
                let to = rename.to_parent;
                let moved = before.entry(from, &rename.from_name).unwrap();
                let back = before.entry(to, &rename.to_name).filter(|_| rename.mode == RenameMode::Exchange);
                let is_refused = |(lin, from, to): &(Lin, Lin, Lin)| !moves(*lin, *from, *to);
                let all = [Some((moved, from, to)), back.map(|lin| (lin, to, from))];
                all.into_iter().flatten().find(is_refused).map(|(lin, ..)| lin)
            }
            _ => None,
        }
    }

    /// Returns the scope for entries of a directory.
    fn scope_in(&self, tree: &Tree, directory: Lin) -> Option<Lin> {
        let mut above = Some(directory);
        while let Some(lin) = above {
            if self.quotas.contains_key(&Account::Directory(lin)) {
                return Some(lin);
            }
            above = tree.links(lin).pop_first().map(|(parent, _)| parent);
        }
        None
    }

    fn has_spanning_file(&self) -> bool {
        let head = &self.model.head;
        let mut scopes: BTreeMap<Lin, BTreeSet<Option<Lin>>> = BTreeMap::new();
        for (&parent, inode) in &head.0 {
            for &lin in inode.entries.values() {
                scopes.entry(lin).or_default().insert(self.scope_in(head, parent));
            }
        }
        scopes.values().any(|scopes| scopes.len() > 1)
    }

    /// Computes the usage of each user, each group and each directory quota.
    fn sums(&self) -> Sums {
        let head = &self.model.head;
        let mut sums = Sums::new();
        let mut add = |account, inode: &Inode| {
            let sum: &mut (u64, u64) = sums.entry(account).or_default();
            sum.0 += 1;
            sum.1 += inode.bytes.len() as u64;
        };
        for inode in head.0.values() {
            add(Account::User(inode.uid), inode);
            add(Account::Group(inode.gid), inode);
        }
        for account in self.quotas.keys() {
            if let Account::Directory(lin) = account
                && head.0.contains_key(lin)
            {
                below(head, *lin).into_iter().for_each(|lin| add(*account, &head.0[&lin]));
            }
        }
        for chain in self.unlinked_chains(head) {
            chain[1..].iter().for_each(|lin| add(Account::Directory(*lin), &head.0[&chain[0]]));
        }
        sums
    }

    fn compare(&mut self) {
        let view = self.fixture.view();
        let sums = self.sums();
        let is_certain = self.is_certain();
        for uid in 0..4 {
            let owned = view.owned_by(uid).unwrap();
            assert_eq!(owned, sums.get(&Account::User(uid)).copied().unwrap_or_default(), "user {uid}");
        }
        let reported = view.quotas(None, usize::MAX).unwrap();
        let mut accounts: Vec<Account> = reported.iter().map(|quota| quota.account).collect();
        accounts.sort();
        assert_eq!(accounts, self.quotas.keys().copied().collect::<Vec<_>>());
        for quota in reported.into_iter().filter(|_| is_certain) {
            let expected = sums.get(&quota.account).copied().unwrap_or_default();
            assert_eq!((quota.used_inodes, quota.used_bytes), expected, "{}", quota.account);
            assert_eq!(quota.state, QuotaState::Enforced);
        }
        self.model.time.compare(&view);
        self.fixture.check();
        let follower_backlog = std::mem::take(&mut self.follower_backlog);
        self.follower.apply(&follower_backlog).unwrap();
        assert_eq!(self.follower.view().unwrap().digest(), view.digest());
    }

    /// Removes all quotas and handles, and asserts that no quota rows remain.
    fn end(&mut self) {
        while self.count() > 0 {}
        self.compare();
        for account in std::mem::take(&mut self.quotas).into_keys() {
            self.quota_operation(QuotaOperation::Remove { account }).unwrap();
        }
        while self.count() > 0 {}
        self.compare();
        for (_, lin) in self.model.handles.clone() {
            let close = Operation::Change(Change::CloseHandle { lin });
            let key = self.key();
            let expected = self.expect(Some(key), &close);
            assert_eq!(self.apply_in(Some(key), close), expected);
        }
        self.compare();
        let rows = self.fixture.view().row_counts().unwrap();
        let of_quotas = |family: &str| ["quota", "quota_ancestor", "scope", "recount"].contains(&family);
        let left: Vec<u64> =
            rows.iter().filter(|(family, _)| of_quotas(family.name())).map(|(_, rows)| *rows).collect();
        assert_eq!(left, [0; 4], "{rows:?}");
    }

    fn random_change(&mut self) -> Change {
        let directory = |inode: &Inode| inode.kind == FileKind::Directory;
        let parent = self.some(directory);
        let name = self.name();
        match self.below(17) {
            0..=4 => {
                let kind = [FileKind::File, FileKind::Directory][self.below(2) as usize];
                let size = if kind == FileKind::File { self.below(200) } else { 0 };
                let inode = NewInode { size, uid: self.user(), gid: self.user(), ..new_inode(kind) };
                let replace = self.below(3) == 0;
                let open = self.below(8) == 0;
                Change::Create(Create { replace, open, ..Create::new(parent, name, inode) })
            }
            5 => Change::Link { lin: self.some(|inode| !directory(inode)), parent, name },
            6 => {
                let expect = if self.below(2) == 0 { Removal::Directory } else { Removal::NotDirectory };
                let (parent, name) = self.place();
                Change::Remove { parent, name, expect }
            }
            7..=10 => {
                let (from_parent, from_name) = self.place();
                let (to_parent, to_name) = if self.below(3) == 0 { self.place() } else { (parent, name) };
                let modes = [RenameMode::Replace, RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange];
                let mode = modes[self.below(4) as usize];
                Change::Rename(Rename { from_parent, from_name, to_parent, to_name, mode })
            }
            11 => {
                let content = Content::Inline(Bytes::from(vec![b'x'; self.below(200) as usize]));
                Change::Write { lin: self.some(|inode| inode.kind == FileKind::File), content, mtime: None }
            }
            12 | 13 => Change::OpenHandle { lin: self.some(|_| true) },
            14 => {
                let held: Vec<Lin> = self.model.handles.iter().map(|(_, lin)| *lin).collect();
                let index = self.below(held.len() as u64 + 1) as usize;
                Change::CloseHandle { lin: held.get(index).copied().unwrap_or(Lin::ROOT) }
            }
            _ => {
                let size = (self.below(2) == 0).then(|| self.below(200));
                let uid = Some(self.user());
                let uid = uid.filter(|_| self.below(2) == 0);
                let gid = Some(self.user()).filter(|_| self.below(2) == 0);
                let changes = AttributeChanges { size, uid, gid, ..AttributeChanges::default() };
                Change::SetAttributes { lin: self.some(|_| true), changes }
            }
        }
    }

    fn user(&self) -> u32 {
        u32::try_from(self.below(4)).unwrap()
    }

    fn name(&self) -> Name {
        name(["a", "b", "c", "d"][self.below(4) as usize])
    }

    fn some(&self, kind: impl Fn(&Inode) -> bool) -> Lin {
        let lins: Vec<Lin> = self.model.head.0.iter().filter(|(_, inode)| kind(inode)).map(|(lin, _)| *lin).collect();
        let index = self.below(lins.len().max(1) as u64) as usize;
        lins.get(index).copied().unwrap_or(Lin::ROOT)
    }

    /// Returns a parent and name, usually of an existing entry.
    fn place(&self) -> (Lin, Name) {
        let parent = self.some(|inode| !inode.entries.is_empty());
        let names: Vec<Name> = self.model.head.0[&parent].entries.keys().cloned().collect();
        let index = self.below(names.len() as u64 + 1) as usize;
        (parent, names.get(index).cloned().unwrap_or_else(|| self.name()))
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}

/// Returns all descendants of a directory.
fn below(tree: &Tree, directory: Lin) -> BTreeSet<Lin> {
    let mut found = BTreeSet::new();
    let mut ahead = vec![directory];
    while let Some(lin) = ahead.pop() {
        for &lin in tree.0[&lin].entries.values() {
            if found.insert(lin) {
                ahead.push(lin);
            }
        }
    }
    found
}

/// Returns whether no descendant of a directory has a name outside it.
fn has_all_links(tree: &Tree, directory: Lin) -> bool {
    let inside = below(tree, directory);
    inside.iter().flat_map(|lin| tree.links(*lin)).all(|(parent, _)| parent == directory || inside.contains(&parent))
}
