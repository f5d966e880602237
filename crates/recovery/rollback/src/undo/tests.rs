//! Tests the undo's planner on a state store without a cluster. The fixture applies the steps of each plan one by one,
//! in place of the job. `bob` is the user whose changes are undone, and `ann` is someone else.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use client::TEMPORARY_PREFIX;
use namespace::{Store, StoredContent, View};
use types::{
    Account, ActorFilter, AttributeChanges, Author, Batch, Change, Content, Create, FileAction, FileEvent, FileKind,
    Limits, Lin, Name, NewInode, NodeId, Operation, Origin, Outcome, Principal, Protocol, QuotaOperation, Removal,
    RenameMode, Request, Revision, Timestamp,
};

use super::Selection;
use super::events::{Copied, Entry, Slot, effects};
use super::files::{Files, recreated_directories};
use super::goal;
use super::guard::{Guard, Next};
use super::history::{History, record};
use super::plan::{Action, Edit, Plan, Step, Target};
use super::reason::Reason;

const BOB: u32 = 1;
const UNDO: Origin = Origin { protocol: Protocol::Undo, ..Origin::INTERNAL };
const SETUP: &str = "ann mkdir p; ann put p/a A; ann put p/b B; ann mkdir p/d; ann put p/d/c C; ann mkdir out; ann put out/o O; \
                     ann snap monday";
const ORIGINAL: &str = "out/ out/o=O p/ p/a=A p/b=B p/d/ p/d/c=C";

thread_local! {
    /// Counts the scans for the names of a file. Each costs as many rows as the file has ever had names.
    pub static NAME_SCANS: Cell<usize> = const { Cell::new(0) };
}

struct Fixture {
    store: Store,
    index: u64,
    /// The path to undo, without its first slash.
    path: &'static str,
    /// Maps each file that the present plan has replaced or recreated to its new inode.
    created: BTreeMap<Lin, Lin>,
    guard: Guard,
    _dir: tempfile::TempDir,
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn inline(text: &str) -> Content {
    Content::Inline(Bytes::from(text.to_owned()))
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let mut fixture =
            Self { store, index: 0, path: "p", created: BTreeMap::new(), guard: Guard::default(), _dir: dir };
        fixture.run(SETUP);
        fixture
    }

    fn view(&self) -> View {
        self.store.view().unwrap()
    }

    fn submit(&mut self, origin: Origin, operation: Operation) -> Outcome {
        self.index += 1;
        let node = NodeId(1);
        let author = Some(Author { principal: Principal::Node(node), node, request_id: None, origin: Some(origin) });
        let requests = vec![Request { key: None, author, operation }];
        let batch = Some(Batch { proposed_at: Timestamp { seconds: 1_800_000_000, nanoseconds: 0 }, requests });
        let entry = namespace::Entry { index: self.index, position: Bytes::new(), membership: None, batch };
        self.store.apply(&[entry]).unwrap().remove(0).remove(0).unwrap()
    }

    fn slot(&self, path: &str) -> (Lin, Name) {
        path.rsplit_once('/').map_or_else(|| (Lin::ROOT, name(path)), |(above, last)| (self.lin(above), name(last)))
    }

    fn lin(&self, path: &str) -> Lin {
        let (parent, name) = self.slot(path);
        self.view().lookup(parent, &name).unwrap().lin
    }

    /// Runs commands such as `bob mv p/a p/b`, separated by semicolons.
    fn run(&mut self, script: &str) {
        for line in script.split(';') {
            let words: Vec<_> = line.split_whitespace().collect();
            let uid = Some(if words[0] == "bob" { BOB } else { 2 });
            let change = self.change(&words[1..]);
            self.submit(Origin { protocol: Protocol::Nfs, uid, ..Origin::INTERNAL }, Operation::Change(change));
        }
    }

    fn change(&self, words: &[&str]) -> Change {
        let (parent, name) = self.slot(words[1]);
        match *words {
            ["snap", snapshot] => Change::cluster_snapshot(snapshot),
            ["mkdir", _] => Change::Create(Create::new(parent, name, NewInode::new(FileKind::Directory, 0o644))),
            ["put", _, text] => {
                let inode = NewInode { content: inline(text), size: 1, ..NewInode::new(FileKind::File, 0o644) };
                Change::Create(Create { replace: true, ..Create::new(parent, name, inode) })
            }
            ["write", path, text] => Change::Write { lin: self.lin(path), content: inline(text), mtime: None },
            ["chmod", path, mode] => {
                let changes =
                    AttributeChanges { mode: u32::from_str_radix(mode, 8).ok(), ..AttributeChanges::default() };
                Change::SetAttributes { lin: self.lin(path), changes }
            }
            ["mv", _, to] => Change::rename((parent, name), self.slot(to), RenameMode::Replace),
            ["swap", _, to] => Change::rename((parent, name), self.slot(to), RenameMode::Exchange),
            ["ln", _, existing] => Change::Link { lin: self.lin(existing), parent, name },
            ["rm", _] => Change::Remove { parent, name, expect: Removal::NotDirectory },
            ["rmdir", _] => Change::Remove { parent, name, expect: Removal::Directory },
            _ => panic!("{words:?}"),
        }
    }

    /// Lists each path below a directory as `dir/` or `file=content`. A mode other than 644 follows after `:`, and `*`
    /// marks a file with several hard links.
    fn list(&self, directory: Lin, prefix: &str) -> Vec<String> {
        let view = self.view();
        let mut lines = Vec::new();
        for entry in view.read_directory(directory, None, 100).unwrap() {
            let path = format!("{prefix}{}", String::from_utf8_lossy(entry.name.as_bytes()));
            let file = view.file(entry.lin).unwrap();
            let mode =
                if file.attributes.mode == 0o644 { String::new() } else { format!(":{:o}", file.attributes.mode) };
            if let StoredContent::Inline(bytes) = file.content {
                let mark = if file.attributes.nlink > 1 { "*" } else { "" };
                lines.push(format!("{path}={}{mode}{mark}", String::from_utf8_lossy(&bytes)));
            } else {
                lines.push(format!("{path}/{mode}"));
                lines.extend(self.list(entry.lin, &format!("{path}/")));
            }
        }
        lines
    }

    fn tree(&self) -> String {
        self.list(Lin::ROOT, "").join(" ")
    }

    fn plan(&mut self, snapshot: &str) -> Plan {
        let view = self.view();
        let snapshot = view.snapshot_by_name(snapshot).unwrap().id;
        let saved = view.at(snapshot).unwrap();
        let root = self.path.split('/').fold(Lin::ROOT, |parent, part| saved.lookup(parent, &name(part)).unwrap().lin);
        let path = format!("/{}", self.path).into_bytes();
        let filter = ActorFilter { uid: Some(BOB), ..ActorFilter::default() };
        let plan = Plan::new(view, &Selection { snapshot, path, root, filter, until: None, may_widen: false }).unwrap();
        self.guard = Guard::new(plan.revision, plan.inodes.clone());
        self.created.clear();
        plan
    }

    /// Makes a new plan and applies its first `limit` steps. Returns the number of steps in the plan, and the paths
    /// that it cannot restore in full.
    fn undo(&mut self, snapshot: &str, limit: usize) -> (usize, Vec<String>) {
        let plan = self.plan(snapshot);
        let steps: Vec<_> = plan.phases.into_values().flatten().collect();
        for step in steps.iter().take(limit) {
            assert!(self.step(step), "{step:?}");
        }
        (steps.len(), plan.left.sentences().iter().map(|line| line.split(':').next().unwrap().to_owned()).collect())
    }

    fn resolve(&self, lin: Lin) -> Lin {
        self.created.get(&lin).copied().unwrap_or(lin)
    }

    fn target(&self, to: &Target) -> Target {
        Target { slot: Slot { parent: self.resolve(to.slot.parent), name: to.slot.name.clone() }, ..*to }
    }

    /// Applies one step. Returns `false` if it was skipped because someone has changed the file since the plan was
    /// made.
    fn step(&mut self, step: &Step) -> bool {
        let edit = match step.action.clone() {
            Action::Create { content, metadata, to } => {
                let to = self.target(&to);
                let from = self.copy(step.file, content, &to.slot);
                assert!(metadata.is_none_or(|metadata| self.edit(&Edit::SetMetadata { lin: from.lin, metadata })));
                Edit::Move { from, to }
            }
            Action::Link { lin, to } => {
                let head = self.view();
                self.guard.catch_up(&head).unwrap();
                if !self.created.contains_key(&lin) && !self.guard.may_link(lin) {
                    return false;
                }
                let to = self.target(&to);
                let slot = to.slot.beside(format!("{TEMPORARY_PREFIX}link"));
                let lin = self.resolve(lin);
                self.submit(
                    UNDO,
                    Operation::Change(Change::Link { lin, parent: slot.parent, name: slot.name.clone() }),
                );
                Edit::Move { from: Entry { slot, lin, kind: FileKind::File }, to }
            }
            Action::Edit(Edit::Move { from, to }) => Edit::Move { from, to: self.target(&to) },
            Action::Edit(Edit::SetMetadata { lin, metadata }) => Edit::SetMetadata { lin: self.resolve(lin), metadata },
            Action::Edit(removal) => removal,
        };
        self.edit(&edit)
    }

    fn copy(&mut self, file: Lin, content: goal::Content, beside: &Slot) -> Entry {
        let mut copied = Copied { file, version: Revision::default() };
        let mut inode = NewInode::new(FileKind::Directory, 0o700);
        if let goal::Content::Copy(version) = content {
            let saved = self.view().at(version.snapshot).unwrap().file(version.lin).unwrap();
            copied.version = version.revision;
            inode = NewInode::new(saved.attributes.kind, saved.attributes.mode);
            if let StoredContent::Inline(bytes) = saved.content {
                inode = NewInode { content: Content::Inline(bytes), size: 1, ..inode };
            }
        }
        let slot = Slot { parent: beside.parent, name: copied.temporary_name("test") };
        let create = Change::Create(Create::new(slot.parent, slot.name.clone(), inode));
        let Outcome::Inode(copy) = self.submit(UNDO, Operation::Change(create)) else { panic!("no inode") };
        self.created.insert(file, copy.lin);
        Entry { slot, lin: copy.lin, kind: copy.kind }
    }

    fn edit(&mut self, edit: &Edit) -> bool {
        for _ in 0..10 {
            let head = self.view();
            self.guard.catch_up(&head).unwrap();
            match self.guard.next(&head, edit).unwrap() {
                Next::Done => return true,
                Next::Conflict => return false,
                Next::Propose(guarded) => self.submit(UNDO, Operation::Guarded(guarded)),
            };
        }
        panic!("the edit does not end")
    }
}

/// Runs `script`, undoes bob's changes, and checks the resulting `tree`, the paths reported as `left`, and that a
/// further undo has nothing to do. The undo is interrupted after `limit` steps and then repeated. Returns the number of
/// steps of the first plan.
fn check(script: &str, tree: &str, left: &[&str], limit: usize) -> usize {
    let mut fixture = Fixture::new();
    fixture.run(script);
    let (steps, listed) = fixture.undo("monday", limit);
    assert_eq!(listed, left, "{script}");
    if limit < steps {
        fixture.undo("monday", usize::MAX);
    }
    assert_eq!(fixture.tree(), tree, "{script}, after {limit} steps");
    assert_eq!(fixture.undo("monday", usize::MAX).0, 0, "{script}, after {limit} steps");
    steps
}

#[test]
fn everything_that_one_user_did_is_undone() {
    for script in [
        "bob write p/a X; bob mv p/a p/a.locked; bob put p/note N; bob chmod p/b 777; bob chmod p/d 777",
        "bob put p/new X; bob mv p/new p/a; bob mv p/b p/old; bob put p/b Y; bob rm p/old",
        "bob swap p/a p/b; bob swap p/a p/d",
        "bob mv p/a p/t; bob mv p/b p/a; bob mv p/d/c p/b; bob mv p/t p/d/c",
        "bob mv p/a out/a; bob write out/a X; bob mv out/o p/o; bob ln out/l p/b",
        "bob rm p/d/c; bob rmdir p/d; bob rm p/a; bob rm p/b; bob rmdir p",
        "bob rm p/d/c; bob rmdir p/d; bob put p/d X; bob rm p/a; bob mkdir p/a; bob put p/a/x X",
        "bob rm p/d/c; bob rmdir p/d; bob mkdir p/d; bob chmod p/d 777; bob put p/d/c X",
        "bob mv p/d d; bob mv p d/p; bob mv d p",
    ] {
        check(script, ORIGINAL, &[], usize::MAX);
    }
}

#[test]
fn undo_gives_no_access_back() {
    for script in [
        "bob chmod p/a 600",
        "bob chmod p/a 600; bob write p/a X",
        "bob chmod p/a 600; ann snap noon; bob rm p/a",
        "bob put p/new X; bob mv p/new p/a; bob chmod p/a 600",
        "bob mv p/a p/old; bob put p/a X; bob chmod p/a 600",
    ] {
        let mut fixture = Fixture::new();
        fixture.run(script);
        let notes = fixture.plan("monday").notes.lines();
        assert!(notes[0].to_string().starts_with("/p/a: access is not given back to"), "{script}: {notes:?}");
        fixture.undo("monday", usize::MAX);
        assert_eq!(fixture.tree(), ORIGINAL.replace("=A", "=A:600"), "{script}");
    }
    let closed_directory = ORIGINAL.replace("p/d/ ", "p/d/:600 ");
    check("bob rm p/d/c; bob rmdir p/d; bob mkdir p/d; bob chmod p/d 600", &closed_directory, &[], usize::MAX);
    // A file that returns to its own name is no later version of another.
    check("bob chmod p/b 600; bob mv p/b p/a", &ORIGINAL.replace("=B", "=B:600"), &[], usize::MAX);
}

#[test]
fn work_of_others_stays() {
    let cases: [(&str, &str, &[&str]); 13] = [
        ("bob write p/a X; ann write p/a Y", "p/a=Y p/b=B p/d/ p/d/c=C", &["/p/a"]),
        ("bob mv p/a p/x; ann write p/x Y", "p/a=Y p/b=B p/d/ p/d/c=C", &[]),
        ("bob write p/a X; ann mv p/a p/e; ann chmod p/e 600", "p/b=B p/d/ p/d/c=C p/e=A:600", &[]),
        ("ann mv p/a p/e; bob mv p/e p/x", "p/b=B p/d/ p/d/c=C p/e=A", &[]),
        ("bob write p/a X; ann put p/a Y", "p/a=Y p/b=B p/d/ p/d/c=C", &["/p/a"]),
        ("bob put p/a X; ann write p/a Y", "p/a=Y p/b=B p/d/ p/d/c=C", &["/p/a", "/p/a"]),
        ("bob mv p/a p/x; ann put p/a Y", "p/a=Y p/b=B p/d/ p/d/c=C p/x=A", &["/p/x"]),
        ("bob mv p/d p/x; ann put p/x/e E", "p/a=A p/b=B p/d/ p/d/c=C p/d/e=E", &[]),
        ("bob mkdir p/x; bob put p/x/x X; ann put p/x/e E", "p/a=A p/b=B p/d/ p/d/c=C p/x/ p/x/e=E", &["/p/x"]),
        ("bob rm p/d/c; ann rmdir p/d", "p/a=A p/b=B p/d/ p/d/c=C", &[]),
        ("ann write p/a Y; ann snap noon; bob write p/a X", "p/a=Y p/b=B p/d/ p/d/c=C", &[]),
        ("ann put p/a Y; bob write p/a X; ann write p/b Y; bob rm p/b", "p/a=A p/b=B p/d/ p/d/c=C", &["/p/b", "/p/a"]),
        (
            "ann put p/e E; bob put p/e X; ann chmod p/a 600; bob chmod p/a 640",
            "p/a=A:640 p/b=B p/d/ p/d/c=C p/e=X",
            &["/p/a", "/p/e"],
        ),
    ];
    for (script, tree, left) in cases {
        check(script, &format!("out/ out/o=O p/ {tree}"), left, usize::MAX);
    }
}

#[test]
fn move_back_never_takes_the_later_data_of_others_to_another_directory() {
    let with_addition = "out/ out/d/ out/d/c=C out/d/e=E out/o=O p/ p/a=A p/b=B";
    let cases: [(&str, &str, &[&str]); 7] = [
        ("bob mv p/d out/d; bob write out/d/c X; ann put out/d/e E", with_addition, &["/out/d", "/out/d/e"]),
        ("ann put out/e E; bob mv p/d out/d; ann mv out/e out/d/e", with_addition, &["/out/d", "/out/d/e"]),
        (
            "bob mv p/d out/d; ann put out/d/e E; ann snap noon; bob rm out/d/c; bob rm out/d/e; bob rmdir out/d",
            with_addition,
            &["/out/d", "/out/d/e"],
        ),
        (
            "bob mv p/d out/d; ann write out/d/c Y",
            "out/ out/d/ out/d/c=Y out/o=O p/ p/a=A p/b=B",
            &["/out/d", "/out/d/c"],
        ),
        ("bob mv p/a out/a; ann write out/a Y", "out/ out/a=Y out/o=O p/ p/b=B p/d/ p/d/c=C", &["/out/a"]),
        ("ann write p/d/c C; bob mv p/d out/d", ORIGINAL, &[]),
        ("bob mv p/d out/d; ann put out/d/e E; ann rm out/d/e", ORIGINAL, &[]),
    ];
    for (script, tree, left) in cases {
        check(script, tree, left, usize::MAX);
    }
}

#[test]
fn name_of_a_hard_linked_file_returns_unless_that_exposes_later_data() {
    let cases: [(&str, &str, &[&str]); 6] = [
        ("bob mv p/a p/x; bob ln p/d/a p/x; ann write p/x Y", "out/o=O p/ p/a=Y p/b=B p/d/ p/d/c=C", &[]),
        ("bob ln out/l p/a; bob mv p/a p/x; ann write out/l Y", "out/o=O p/ p/a=Y p/b=B p/d/ p/d/c=C", &[]),
        ("bob ln out/l p/a; ann write out/l Y; bob rm p/a", "out/o=O p/ p/a=Y p/b=B p/d/ p/d/c=C", &[]),
        ("bob ln out/l p/a; bob rm p/a; ann write out/l Y", "out/l=Y out/o=O p/ p/b=B p/d/ p/d/c=C", &["/out/l"]),
        ("ann ln out/l p/a; bob rm p/a; ann write out/l Y", "out/l=Y out/o=O p/ p/b=B p/d/ p/d/c=C", &["/out/l"]),
        (
            "ann ln p/d/l p/a; bob mv p/a p/x; bob mv p/d/l out/l; ann write out/l Y",
            "out/l=Y* out/o=O p/ p/a=Y* p/b=B p/d/ p/d/c=C",
            &["/p/a"],
        ),
    ];
    for (script, tree, left) in cases {
        check(script, &format!("out/ {tree}"), left, usize::MAX);
    }
}

#[test]
fn name_returns_within_its_directory_while_others_write() {
    let mut fixture = Fixture::new();
    fixture.run("bob mv p/d/c p/d/x; bob ln p/l p/d/x");
    let plan = fixture.plan("monday");
    fixture.run("ann write p/d/x Y");
    let first = plan.phases.into_values().flatten().next().unwrap();
    assert!(fixture.step(&first), "{first:?}");
    assert_eq!(fixture.tree(), ORIGINAL.replace("=C", "=Y* p/l=Y*"));
}

#[test]
fn removed_link_does_not_return_with_what_others_write_during_the_undo() {
    let mut fixture = Fixture::new();
    fixture.run("ann ln out/l p/a; bob rm p/a");
    let plan = fixture.plan("monday");
    fixture.run("ann write out/l Y");
    assert_eq!(Vec::from_iter(plan.phases.values().flatten().map(|step| fixture.step(step))), [false]);
}

#[test]
fn last_run_of_changes_is_undone_if_a_snapshot_has_the_work_of_others() {
    for (script, file, reason) in [
        (
            "bob write p/a 1; ann write p/a 2; ann snap noon; bob write p/a 3; ann snap late; bob write p/a 4",
            "2",
            Reason::Interleaved,
        ),
        ("bob write p/a 1; ann write p/a 2; ann snap noon; bob write p/a 3; bob mv p/a p/x", "2", Reason::Interleaved),
        ("bob write p/a 1; ann write p/a 2; ann snap noon; bob put p/x 3; bob rm p/a", "2", Reason::Interleaved),
        ("bob chmod p/a 666; ann chmod p/a 600; ann snap noon; bob chmod p/a 777", "A:600", Reason::Interleaved),
        ("bob write p/a 1; ann snap noon; ann write p/a 2; bob write p/a 3", "3", Reason::DataShared),
        ("bob put p/a 1; ann snap noon; ann write p/a 2; bob write p/a 3", "3", Reason::DataShared),
        ("bob write p/a 1; ann write p/a 2; ann snap noon; bob write p/a 3; ann write p/a 4", "4", Reason::Changed),
    ] {
        let mut fixture = Fixture::new();
        fixture.run(script);
        assert_eq!(fixture.plan("monday").left.sentences().last(), Some(&format!("/p/a: {reason}")), "{script}");
        fixture.undo("monday", usize::MAX);
        assert_eq!(fixture.tree(), ORIGINAL.replace("=A", &format!("={file}")), "{script}");
        assert_eq!(fixture.undo("monday", usize::MAX).0, 0, "{script}");
    }
}

#[test]
fn removed_directory_is_recreated_beside_one_that_stays() {
    let beside = format!("p/d.restored-{}", Fixture::new().lin("p/d"));
    let listed = format!("/{beside}");
    let tree = format!("out/ out/o=O p/ p/a=A p/b=B p/d/ p/d/e=E {beside}/:700 {beside}/c=C");
    for (creator, left) in [("ann", vec![listed.as_str()]), ("bob", vec![listed.as_str(), "/p/d"])] {
        let script = format!(
            "ann chmod p/d 700; ann snap noon; bob rm p/d/c; bob rmdir p/d; {creator} mkdir p/d; ann put p/d/e E"
        );
        check(&script, &tree, &left, usize::MAX);
        check(&script, &tree, &left, 1);
    }
}

#[test]
fn only_a_copy_succeeds_a_removed_directory() {
    let mut fixture = Fixture::new();
    let recreated = |fixture: &Fixture| {
        let view = fixture.view();
        recreated_directories(&view, view.snapshot_by_name("monday").unwrap().id).unwrap()
    };
    fixture.run("ann mkdir p/new; ann mkdir p/other; ann snap noon");
    let original = fixture.lin("p/new");
    let forged = Copied { file: fixture.lin("p/other"), version: Revision::default() }.temporary_name("forged");
    fixture.run(&format!("ann rmdir p/other; ann mkdir p/other; bob mv p/d p/{forged}; bob rmdir p/new"));
    fixture.undo("monday", usize::MAX);
    let first = fixture.lin("p/new");
    assert_eq!(recreated(&fixture), BTreeMap::from([(original, first)]));

    fixture.run("bob rmdir p/new");
    fixture.undo("monday", usize::MAX);
    let second = fixture.lin("p/new");
    assert_eq!(recreated(&fixture), BTreeMap::from([(original, second), (first, second)]));
}

#[test]
fn renamed_directory_above_the_path_is_listed() {
    for (script, left) in [
        ("bob mv p q; bob write q/d/c X", vec!["/q"]),
        ("bob swap out p", vec!["/out"]),
        ("bob mv p q; bob mv q p", vec![]),
        ("bob chmod p 777; ann mv p q", vec![]),
    ] {
        let mut fixture = Fixture { path: "p/d", ..Fixture::new() };
        fixture.run(script);
        assert_eq!(fixture.undo("monday", usize::MAX).1, left, "{script}");
        assert!(fixture.tree().contains("/d/c=C"), "{script}");
    }
}

#[test]
fn file_moves_back_into_a_full_quota_if_the_result_fits() {
    let fill = |user: &str| {
        let mut fixture = Fixture::new();
        fixture.run(&format!("bob mv p/a out/a; {user} put p/x X"));
        let account = Account::Directory(fixture.lin("p"));
        let limits = Limits { bytes: Some(3), inodes: None };
        fixture.submit(UNDO, Operation::Quota(QuotaOperation::Set { account, limits }));
        while fixture.view().has_pending_recount() {
            fixture.submit(UNDO, Operation::Quota(QuotaOperation::Count { entries_max: 100 }));
        }
        fixture
    };
    let fits = |fixture: &mut Fixture| fixture.plan("monday").growth.check(&fixture.view(), "rollback").is_ok();
    assert!(!fits(&mut fill("ann")));
    let mut fixture = fill("bob");
    assert!(fits(&mut fixture));
    fixture.undo("monday", usize::MAX);
    assert_eq!(fixture.tree(), ORIGINAL);
}

#[test]
fn only_the_users_own_rewrite_counts_as_a_write() {
    let mut fixture = Fixture::new();
    fixture.run("bob write p/a X");
    let view = fixture.view();
    let write = view.file_events_after(Revision::default(), 100).unwrap().pop().unwrap();
    let rewrite = |uid: u32| {
        let mut event = FileEvent { action: FileAction::Rewrite, revision: write.revision.next(), ..write.clone() };
        event.actor.origin.uid = Some(uid);
        event
    };
    let snapshot = view.snapshot_by_name("monday").unwrap().id;
    let filter = ActorFilter { uid: Some(BOB), ..ActorFilter::default() };
    let selection = Selection { snapshot, path: b"/".to_vec(), root: Lin::ROOT, filter, until: None, may_widen: false };
    let files = Files::new(view, snapshot).unwrap();
    for events in [vec![write.clone(), rewrite(2)], vec![rewrite(BOB)]] {
        let mut history = History::default();
        for event in &events {
            effects(event).for_each(|effect| record(&mut history, &files, &selection, event, effect));
        }
        assert_eq!((history.data.first_by_user, history.data.last_by_others), (Some(events[0].revision), None));
    }
}

#[test]
fn cancelled_undo_is_finished_by_the_next() {
    let script = "ann ln out/l p/a; bob write out/l X; bob write out/o X; bob swap p/a p/b; bob rm p/d/c; bob rmdir p/d; bob put p/d X";
    let tree = "out/ out/l=A* out/o=X p/ p/a=A* p/b=B p/d/ p/d/c=C";
    let steps = check(script, tree, &[], usize::MAX);
    for limit in 1..steps {
        check(script, tree, &[], limit);
    }
}

#[test]
fn undo_to_an_older_snapshot_corrects_an_earlier_one() {
    let mut fixture = Fixture::new();
    fixture.run("bob write p/a X; ann snap tuesday; bob write p/a Y");
    fixture.undo("tuesday", usize::MAX);
    assert_eq!(fixture.tree(), ORIGINAL.replace("=A", "=X"));
    fixture.undo("monday", usize::MAX);
    assert_eq!(fixture.tree(), ORIGINAL);
}

#[test]
fn changes_during_an_undo_stay_and_its_leftovers_go() {
    let mut fixture = Fixture::new();
    fixture.run("bob write p/a X; bob put p/x X; bob mv p/b p/y; bob chmod p/d 777");
    let plan = fixture.plan("monday");
    fixture.run("ann write p/a Y; ann write p/x Y; ann put p/b Y; ann chmod p/d 700");
    let steps: Vec<_> = plan.phases.into_values().flatten().collect();
    assert_eq!(steps.iter().map(|step| fixture.step(step)).collect::<Vec<_>>(), [false; 4]);
    assert!(fixture.tree().contains(TEMPORARY_PREFIX));
    fixture.undo("monday", usize::MAX);
    assert_eq!(fixture.tree(), "out/ out/o=O p/ p/a=Y p/b=Y p/d/:700 p/d/c=C p/x=Y p/y=B");
}

#[test]
fn repeated_undo_keeps_the_original_that_another_user_wrote_during_the_first() {
    let mut fixture = Fixture::new();
    fixture.run("bob write p/a X; bob mv p/a p/x");
    let plan = fixture.plan("monday");
    fixture.run("ann write p/x Y");
    let steps: Vec<_> = plan.phases.into_values().flatten().collect();
    assert_eq!(steps.iter().map(|step| fixture.step(step)).collect::<Vec<_>>(), [true, false]);
    assert_eq!(fixture.undo("monday", usize::MAX), (0, vec!["/p/a".to_owned()]));
    assert_eq!(fixture.tree(), format!("{ORIGINAL} p/x=Y"));
}

#[test]
fn names_are_not_scanned_for_each_rename_outside_the_path() {
    let scans = |renames| {
        let mut fixture = Fixture::new();
        fixture.run("bob write p/a X; bob mv out/o out/0");
        for number in 0..renames {
            fixture.run(&format!("bob mv out/{number} out/{}", number + 1));
        }
        NAME_SCANS.set(0);
        fixture.plan("monday");
        NAME_SCANS.get()
    };
    assert_eq!(scans(100), scans(10));
}
