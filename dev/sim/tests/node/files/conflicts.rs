//! A laptop makes changes just as it is cut off. A desktop works after the revocation, and then the laptop returns.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use client::Client;
use runtime::{Clock, Tasks};
use rustix::io::Errno;
use types::{
    AttributeChanges, FileKind, FileOwner, LeaseMode, Lin, Lock, LockKind, LockMode, LockRange, Name, Removal,
    RenameMode,
};
use vfs::{FileHandle, FrontEnd, Job, NewFile, Node, OpenMode, Vfs, WriteMode};
use wire::{Endpoint, v1};

use crate::harness::{Daemons, simulate};
use crate::proxy::Proxy;

const JOB: Job = Job(1);
const LOCK: Lock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };

fn new(kind: FileKind) -> NewFile {
    NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 })
}

/// A mount that runs commands like those of a shell, in one directory.
struct Host {
    vfs: Arc<Vfs>,
    directory: Node,
    open: RefCell<HashMap<String, FileHandle>>,
}

impl Host {
    async fn mount(client: Client, lease: LeaseMode, directory: Node) -> Self {
        let vfs = Vfs::new(client, "test".to_owned(), FrontEnd::Mount(lease), Clock::real(), Tasks::new("test"));
        Self { vfs: Box::pin(vfs).await.unwrap(), directory, open: RefCell::default() }
    }

    async fn entry(&self, path: &str) -> vfs::Result<(Node, Name)> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok((self.node(parent).await?, Name::new(name.to_owned()).unwrap()))
    }

    async fn node(&self, path: &str) -> vfs::Result<Node> {
        let mut node = self.directory;
        for name in path.split_terminator('/') {
            node = self.vfs.lookup(node, &Name::new(name.to_owned()).unwrap()).await?.node;
        }
        Ok(node)
    }

    async fn run(&self, script: &str) {
        for command in script.split("; ") {
            assert_eq!(Box::pin(self.execute(command)).await, Ok(()), "{command} in {script}");
        }
    }

    async fn refuses(&self, script: &str) {
        for command in script.split("; ") {
            assert_eq!(Box::pin(self.execute(command)).await, Err(Errno::IO.into()), "{command}");
        }
    }

    /// The commands that start with `%` belong to one job, and the others to none.
    async fn execute(&self, command: &str) -> vfs::Result<()> {
        let job = command.starts_with('%').then_some(JOB);
        Job::scope(job, Box::pin(self.call(command.trim_start_matches('%')))).await
    }

    async fn call(&self, command: &str) -> vfs::Result<()> {
        let mut words = command.split(' ');
        let [verb, path, argument] = [(); 3].map(|()| words.next().unwrap_or_default());
        let vfs = &self.vfs;
        if verb == "sync" {
            return vfs.sync_directory(self.node(path).await?).await;
        }
        let (parent, name) = self.entry(path).await?;
        match verb {
            "mkdir" => vfs.create(parent, name, new(FileKind::Directory)).await.map(drop),
            "rm" => vfs.remove(parent, name, Removal::NotDirectory).await,
            "rmdir" => vfs.remove(parent, name, Removal::Directory).await,
            "mv" => vfs.rename((parent, name), self.entry(argument).await?, RenameMode::Replace).await.map(drop),
            "ln" => {
                let (parent, name) = self.entry(argument).await?;
                vfs.link(self.node(path).await?, parent, name).await.map(drop)
            }
            "chmod" => {
                let mode = u32::from_str_radix(argument, 8).unwrap_or(0o700);
                let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
                vfs.set_attributes(self.node(path).await?, changes).await.map(drop)
            }
            "touch" => {
                let changes = AttributeChanges { mtime: Some(vfs.now()), ..AttributeChanges::default() };
                vfs.set_attributes(self.node(path).await?, changes).await.map(drop)
            }
            "opendir" => self.node(path).await.map(|node| vfs.open_directory(0, node, Some(JOB))),
            "create" => {
                let new = NewFile { is_exclusive: true, ..new(FileKind::File) };
                let (_, file) = vfs.create_and_open(parent, name, new).await?;
                self.write(file, WriteMode::At(0), argument).await
            }
            "write" | "append" => {
                let (_, file) = vfs.open(self.node(path).await?, OpenMode::Write).await?;
                self.write(file, if verb == "write" { WriteMode::At(0) } else { WriteMode::Append }, argument).await
            }
            "open" | "lock" => {
                let (_, file) = vfs.open(self.node(path).await?, OpenMode::Read).await?;
                if verb == "lock" {
                    Box::pin(vfs.try_lock(&file, LOCK, 0)).await?;
                }
                self.open.borrow_mut().insert(path.to_owned(), file);
                Ok(())
            }
            "close" => {
                let file = self.open.borrow_mut().remove(path).unwrap();
                self.close(file).await
            }
            _ => panic!("unknown command: {command}"),
        }
    }

    async fn write(&self, file: FileHandle, mode: WriteMode, text: &str) -> vfs::Result<()> {
        self.vfs.write(&file, mode, text.as_bytes()).await?;
        self.close(file).await
    }

    async fn close(&self, file: FileHandle) -> vfs::Result<()> {
        let flushed = self.vfs.flush(&file).await;
        self.vfs.release(&file).await;
        flushed
    }

    /// Describes a tree as `file=content directory(...)`. A `!` stands for a conflict suffix, and a `*` marks a private file.
    async fn describe(&self, directory: Node) -> String {
        let mut parts = Vec::new();
        for entry in Box::pin(self.vfs.list(directory, None, 100)).await.unwrap().0 {
            let attributes = self.vfs.lookup(directory, &entry.name).await.unwrap().attributes;
            let name = entry.name.to_string();
            let name = name.split_once(".conflict-").map_or(name.clone(), |(stem, _)| format!("{stem}!"));
            if attributes.kind == FileKind::Directory {
                parts.push(format!("{name}({})", Box::pin(self.describe(entry.node)).await));
                continue;
            }
            let (_, file) = self.vfs.open(entry.node, OpenMode::Read).await.unwrap();
            let content = Box::pin(self.vfs.read(&file, 0, 100)).await.unwrap().concat();
            self.vfs.release(&file).await;
            let mark = if attributes.mode & 0o77 == 0 { "*" } else { "" };
            parts.push(format!("{name}{mark}={}", content.escape_ascii()));
        }
        parts.join(" ")
    }
}

struct Case {
    /// What the laptop has synced.
    before: &'static str,
    laptop: &'static str,
    desktop: &'static str,
    /// The tree after the replay.
    after: &'static str,
    /// Parts of the alert. There are none if the replay is uncontested.
    alert: &'static [&'static str],
}

struct Network {
    daemons: Daemons,
    admin: Client,
    proxy: Proxy,
    socket: PathBuf,
    cases: Cell<u32>,
    /// Whether the laptop loses its session, and not only its leases.
    evicts: bool,
}

impl Network {
    async fn new() -> Self {
        let mut daemons = Daemons::prepare(1, "");
        daemons.spawn(0);
        Box::pin(daemons.form()).await;
        let admin = Box::pin(daemons.client(0)).await;
        let (proxy, socket) = Proxy::to_socket(daemons.node(0).socket());
        Self { daemons, admin, proxy, socket, cases: Cell::new(0), evicts: false }
    }

    /// Returns a mount that works in a new directory.
    async fn mount_laptop(&self) -> Host {
        let name = format!("case{}", self.cases.replace(self.cases.get() + 1));
        let client = Box::pin(self.daemons.connect(vec![Endpoint::Unix(self.socket.clone())])).await;
        let mut laptop = Host::mount(client, LeaseMode::Exclusive, Node::head(Lin::ROOT)).await;
        laptop.run(&format!("mkdir {name}")).await;
        laptop.directory = laptop.node(&name).await.unwrap();
        laptop.vfs.stop_after_loss(name, self.daemons.home(0).join("rescue"));
        laptop
    }

    /// Runs the scripts of a [`Case`], and returns the laptop as it comes back.
    async fn diverge(&self, before: &str, on_laptop: &str, on_desktop: &str) -> Host {
        let laptop = Box::pin(self.mount_laptop()).await;
        laptop.run(&format!("{before}; sync; {on_laptop}")).await;
        self.proxy.cut();
        Box::pin(self.revoke(&laptop)).await;
        let desktop = Host::mount(Box::pin(self.daemons.client(0)).await, LeaseMode::Shared, laptop.directory).await;
        desktop.run(on_desktop).await;
        self.proxy.release();
        laptop
    }

    /// Runs a case in a new directory, and returns the laptop.
    async fn check(&self, case: Case) -> Host {
        let name = format!("case{}", self.cases.get());
        let laptop = Box::pin(self.diverge(case.before, case.laptop, case.desktop)).await;
        let synced = Box::pin(laptop.execute("sync")).await;
        let tree = Box::pin(laptop.describe(laptop.directory)).await;
        let story = format!("`{}` against `{}`", case.laptop, case.desktop);
        assert_eq!((tree.as_str(), synced.is_ok()), (case.after, case.alert.is_empty()), "{story}");
        vfs::Program::Session(1).scope(laptop.run("create later 1; write later 2; rm later; sync")).await;
        let is_reported = || async {
            let alerts = self.admin.alerts().await.unwrap();
            let text: String = alerts.into_iter().map(|it| it.summary).filter(|it| it.contains(&name)).collect();
            if case.alert.iter().all(|part| text.contains(part)) { Ok(()) } else { Err(text) }
        };
        Box::pin(self.daemons.until(&story, is_reported)).await;
        laptop
    }

    async fn revoke(&self, laptop: &Host) {
        let session = laptop.vfs.session_id().0;
        let node = Endpoint::Unix(self.daemons.node(0).socket()).connect().await.unwrap();
        if self.evicts {
            node.namespace().close_session(v1::CloseSessionRequest { session }).await.unwrap();
        } else {
            node.leases().reset(v1::ResetLeasesRequest { session, ..Default::default() }).await.unwrap();
        }
    }
}

fn check_all<const N: usize>(cases: [Case; N]) {
    simulate(async move || {
        let network = Network::new().await;
        for case in cases {
            network.check(case).await;
        }
    });
}

/// If the removal were logged, its replay could take the last name from what another client has written meanwhile.
#[test]
fn hard_links_into_another_directory_and_their_removals_take_one_commit_each() {
    const FILES: u64 = 40;
    simulate(async || {
        let network = Network::new().await;
        let laptop = Box::pin(network.mount_laptop()).await;
        let commits = async |command: &str| {
            let count = async || {
                let mut sum = 0;
                for method in ["Leases/ApplyLog", "Namespace/Execute"] {
                    let metric = format!("grpc_requests_total{{method=\"/holdfast.v1.{method}\"}}");
                    sum += network.daemons.metric(0, &metric).await.unwrap_or(0);
                }
                sum
            };
            let before = count().await;
            for file in 0..FILES {
                laptop.run(&command.replace('N', &file.to_string())).await;
            }
            laptop.run("sync").await;
            count().await - before
        };
        laptop.run("mkdir daily; mkdir weekly").await;
        assert!(commits("create daily/N 1").await <= 4, "a copy is batched");
        for command in ["ln daily/N weekly/N", "rm weekly/N"] {
            let commits = commits(command).await;
            assert!((FILES..=FILES + 4).contains(&commits), "{commits} commits for `{command}`");
        }

        let before = "mkdir daily; mkdir weekly; create daily/file 1; ln daily/file weekly/file";
        let (laptop, desktop) = ("rm weekly/file", "write daily/file 2");
        network.check(Case { before, laptop, desktop, after: "daily(file=2) weekly()", alert: &[] }).await;
    });
}

#[test]
fn nothing_lands_inside_or_after_the_lock_of_another_client() {
    let case = |desktop| Case {
        before: "create lock x; create count 0",
        laptop: "create early 1; lock lock; write count 1; create new 1; close lock",
        desktop,
        after: "count=0 count!=1 early=1 lock=x new!=1",
        alert: &["/lock (lost lock)", "/count.conflict-", "/new.conflict-"],
    };
    let unrelated = Case { after: "count=1 early=1 lock=x new=1 z=2", alert: &[], ..case("create y 2; mv y z") };
    check_all([case("lock lock"), case("lock lock; close lock"), case("rm lock; create lock x"), unrelated]);
}

#[test]
fn changes_under_the_lock_of_an_evicted_session_apply_unless_it_was_taken() {
    simulate(async || {
        let network = Network { evicts: true, ..Network::new().await };
        let case = |laptop, desktop| Case {
            before: "create lock x; create count 0; lock lock",
            laptop,
            desktop,
            after: "count=0 count!=1 lock=x",
            alert: &["/lock (lost lock)"],
        };
        network.check(case("write count 1", "lock lock; close lock")).await.refuses("rm count; close lock").await;
        let removed = case("rm lock; sync; write count 1", "sync");
        network.check(Case { after: "count=1", alert: &[], ..removed }).await;
        network.check(case("write count 1; close lock", "mv lock old; create lock x; rm old")).await;
        network.check(Case { after: "count=1 lock=x", alert: &[], ..case("write count 1; close lock", "sync") }).await;
    });
}

#[test]
fn exclusive_create_that_has_lost_publishes_and_removes_nothing() {
    simulate(async || {
        let network = Network::new().await;
        let case = |laptop, desktop, after| Case {
            before: "create index 0; create ref 0",
            laptop,
            desktop,
            after,
            alert: &["/lock"],
        };
        let laptop = network.check(case("create lock 1", "create lock 2", "index=0 lock=2 lock!=1 ref=0")).await;
        laptop.refuses("mv lock index; rm lock").await;
        let pack = "create lock 1; mv lock index; rm ref";
        network.check(case(pack, "create lock 2", "index=0 index!=1 lock=2 ref=0")).await;
        network.check(case(pack, "create lock 2; rm lock", "index=0 index!=1 ref=0")).await.run(pack).await;
    });
}

#[test]
fn directory_of_the_winner_stays_until_the_alert_is_dismissed() {
    simulate(async || {
        let network = Network::new().await;
        let desktop = "mkdir job; mkdir job/out; create job/out/result 2";
        let case = |laptop, after| Case { before: "create a 0", laptop, desktop, after, alert: &["/job"] };
        let laptop = network.check(case("mkdir job; create job/x 1", "a=0 job(out(result=2)) job!(x=1)")).await;
        laptop.refuses("write job/out/result 1; rm job/out/result; mv a job/out/result; rmdir job; mv job old").await;
        let dismissal = v1::DismissAlertRequest { code: "changes_lost".to_owned(), ..Default::default() };
        network.admin.dismiss_alert(dismissal).await.unwrap();
        laptop.run("rm job/out/result; rmdir job/out; rmdir job").await;
        network.check(case("mkdir job; create job/x 1; rm job/x; rmdir job", "a=0 job(out(result=2))")).await;
    });
}

#[test]
fn times_of_a_directory_do_not_conflict_with_its_new_entries() {
    let laptop = "touch to; create to/a 1";
    check_all([Case { before: "mkdir to", laptop, desktop: "create to/b 2", after: "to(a=1 b=2)", alert: &[] }]);
}

#[test]
fn append_to_a_replaced_file_makes_a_conflict_copy() {
    let case = |desktop, after| Case {
        before: "create list a",
        laptop: "open list; append list b",
        desktop,
        after,
        alert: &["/list.conflict-"],
    };
    let replaced = case("open list; create new c; mv new list", "list=c list!=ab");
    check_all([replaced, case("append list c", "list=ac list!=acb")]);
}

#[test]
fn skipped_move_or_link_does_not_leave_its_data_to_the_old_name() {
    simulate(async || {
        let case = Case {
            before: "create a 1; create c 2; mkdir d; create d/f 3; mkdir safe; create x 0",
            laptop: "rm x; mv a b; mv b safe/a; ln c c2; mv d e",
            desktop: "write x 4",
            after: "a=1 c=2 c2!*=2 d(f=3) safe(a!*=1) x=4",
            alert: &["/a (not renamed)", "/safe/a.conflict-"],
        };
        let network = Network::new().await;
        network.check(case).await.refuses("rm d/f; write d/f 5").await;
    });
}

#[test]
fn files_of_a_moved_directory_stay() {
    let case = |laptop, after, alert| Case {
        before: "mkdir archive; mkdir shoot; mkdir shoot/raw; create shoot/raw/a 0",
        laptop,
        desktop: "mv shoot archive/shoot",
        after,
        alert,
    };
    let skipped: &[&str] = &["/raw/a (not removed)", "/shoot (not removed)"];
    let removal = case("rm shoot/raw/a; rmdir shoot/raw; rmdir shoot", "archive(shoot(raw(a=0)))", skipped);
    let secret = case("chmod shoot/raw/a; write shoot/raw/a 1", "archive(shoot(raw(a*=0 a!*=1)))", &["(not changed)"]);
    check_all([removal, secret]);
}

#[test]
fn writes_to_a_removed_directory_are_saved_beside_it() {
    let case = |laptop, after| Case {
        before: "mkdir shoot; mkdir shoot/raw; create shoot/raw/a 0",
        laptop,
        desktop: "rm shoot/raw/a; rmdir shoot/raw; rmdir shoot",
        after,
        alert: &["/raw.conflict-"],
    };
    let created = case("create shoot/raw/new 1; mv shoot/raw/new shoot/raw/b; create shoot/raw/c 2", "raw!(b!=1 c!=2)");
    check_all([created, case("write shoot/raw/a 1", "raw!(a!*=1)")]);
}

#[test]
fn data_stays_private_if_the_change_that_protects_it_is_skipped() {
    let case = |laptop, after| Case {
        before: "create a 0; create b 0; mkdir d; mkdir d/e",
        laptop,
        desktop: "write a 2",
        after,
        alert: &["/a (not removed)"],
    };
    let moved = case("rm a; mv b d/b; write d/b 1; chmod d/b 644", "a=2 b=0 d(b!*=1 e())");
    let written = case("rm a; write b 1; chmod b", "a=2 b*=0 b!*=1 d(e())");
    check_all([moved, written, case("rm a; chmod d; create d/e/f 1", "a=2 b=0 d(e(f!*=1))")]);
}

#[test]
fn file_whose_writes_went_to_a_copy_replaces_no_other() {
    simulate(async || {
        let network = Network::new().await;
        let case = Case {
            before: "create a 0; create new 1; create old 0",
            laptop: "rm a; append new 2",
            desktop: "write a 2",
            after: "a=2 new=1 new!=12 old=0",
            alert: &["/new.conflict-"],
        };
        let laptop = network.check(case).await;
        laptop.refuses("sync new; mv new old; mv new free").await;
        let dismissal = v1::DismissAlertRequest { code: "changes_lost".to_owned(), ..Default::default() };
        network.admin.dismiss_alert(dismissal).await.unwrap();
        laptop.run("mv new old").await;
    });
}

#[test]
fn conflict_that_has_been_dismissed_fails_no_later_sync() {
    simulate(async || {
        let network = Network::new().await;
        let case = Case {
            before: "create a 0",
            laptop: "write a 1",
            desktop: "write a 2",
            after: "a=2 a!=1",
            alert: &["/a.conflict-"],
        };
        let laptop = network.check(case).await;
        let dismissal = v1::DismissAlertRequest { code: "changes_lost".to_owned(), ..Default::default() };
        network.admin.dismiss_alert(dismissal).await.unwrap();
        laptop.run("append a 3; sync a").await;
    });
}

#[test]
fn job_that_has_lost_a_name_changes_no_older_file_until_it_releases_the_name() {
    simulate(async || {
        let network = Network::new().await;
        let case = |laptop, desktop, after| Case { before: "create a 0", laptop, desktop, after, alert: &["/lock"] };
        let laptop = network.check(case("%create lock 1", "create lock 2", "a=0 lock=2 lock!=1")).await;
        laptop.run("write a 1; %create new 1; %write new 2").await;
        laptop.refuses("sync lock; write lock 1; %write a 1; %mv new a; %rm a; %rm lock").await;
        laptop.run("%write a 1").await;
        let laptop = network.check(case("%mkdir lock", "mkdir lock; rmdir lock", "a=0 lock!()")).await;
        laptop.refuses("%write a 1; %sync").await;
        laptop.run("%write a 1").await;
        network.check(case("%mkdir lock; %rmdir lock", "mkdir lock", "a=0 lock()")).await.run("%write a 1").await;
    });
}

#[test]
fn name_without_a_winner_is_not_lost() {
    simulate(async || {
        let case = Case {
            before: "create a 0; mkdir build; create build/o 0",
            laptop: "write a 1; rm build/o; rmdir build; %mkdir build",
            desktop: "write a 2",
            after: "a=2 a!=1 build(o=0) build!()",
            alert: &["/build (not removed)"],
        };
        Network::new().await.check(case).await.run("%rm build/o; %rmdir build; mv a theirs").await;
    });
}

#[test]
fn job_does_not_empty_an_open_directory_that_was_moved_in_an_outage() {
    simulate(async || {
        let case = Case {
            before: "create x 0; mkdir shoot; mkdir shoot/raw; create shoot/raw/a 0; create shoot/raw/b 0",
            laptop: "opendir shoot; rm x",
            desktop: "mv shoot kept; write x 2",
            after: "kept(raw(a=0 b=0)) x=2",
            alert: &["/shoot (moved while in use)"],
        };
        let network = Network::new().await;
        let laptop = network.check(case).await;
        laptop.run("rm kept/raw/a; %rm x").await;
        laptop.refuses("%rm kept/raw/b").await;
    });
}

const VIM: &str = "mv notes notes~; create notes 1; rm notes~";

fn save(laptop: &'static str, desktop: &'static str) -> Case {
    Case { before: "create notes 0", laptop, desktop, after: "notes=2 notes!=1", alert: &["/notes.conflict-"] }
}

#[test]
fn save_by_renaming_leaves_the_other_version_its_name() {
    let synced = Case { after: "new=1 notes=2 notes!=1", ..save("create new 1; sync; mv new notes", "write notes 2") };
    check_all([save(VIM, "write notes 2"), save("create new 1; mv new notes", "write notes 2"), synced]);
}

#[test]
fn save_in_place_of_a_replaced_file_keeps_both_versions() {
    let gone = Case { after: "notes=2 notes!*=1", ..save("write notes 1", "create new 2; mv new notes") };
    check_all([gone, save("write notes 1", "open notes; create new 2; mv new notes")]);
}

#[test]
fn file_that_both_clients_have_replaced_keeps_its_earlier_writes() {
    simulate(async || {
        let network = Network::new().await;
        for write in ["append", "write"] {
            let on_laptop = format!("{write} notes 3; create new 1; mv new notes");
            let laptop = network.diverge("create notes 0", &on_laptop, "create other 2; mv other notes").await;
            laptop.refuses("sync").await;
            let tree = Box::pin(laptop.describe(laptop.directory)).await;
            // The order of the copies depends on the second in which each was made.
            assert!(["notes=2 notes!*=3 notes!=1", "notes=2 notes!=1 notes!*=3"].contains(&tree.as_str()), "{tree}");
            laptop.run("create later 1; sync").await;
        }
    });
}

#[test]
fn no_two_ways_to_change_a_file_stop_the_mount() {
    const LAPTOP: [&str; 6] = [
        "append @ 1; create @new 1; mv @new @",
        "write @ 1; mv @ @~; create @ 1; rm @~",
        "append @ 1; rm @; create @ 1",
        "chmod @; append @ 1; mv @old @",
        "write @old 1; mv @old @; append @ 1",
        "append @ 1; mv @ @old; create @new 1; mv @new @old",
    ];
    const DESKTOP: [&str; 4] = ["create @2 2; mv @2 @", "rm @; rm @old", "mv @old @", "write @ 2; mv @ @2"];
    simulate(async || {
        let network = Network::new().await;
        let pairs: Vec<_> = LAPTOP.iter().flat_map(|laptop| DESKTOP.map(|desktop| [*laptop, desktop])).collect();
        let script = |part: &dyn Fn([&'static str; 2]) -> &'static str| {
            let each = pairs.iter().enumerate().map(|(number, pair)| part(*pair).replace('@', &format!("f{number}.")));
            each.collect::<Vec<_>>().join("; ")
        };
        let before = script(&|_| "create @ 0; create @old 0");
        let laptop = network.diverge(&before, &script(&|pair| pair[0]), &script(&|pair| pair[1])).await;
        laptop.refuses("sync").await;
        vfs::Program::Session(1).scope(laptop.run("create later 1; sync")).await;
        assert!(!network.daemons.home(0).join("rescue").exists(), "every version has a conflict copy");
    });
}

#[test]
fn conflict_copy_has_its_name_if_the_lease_is_revoked_during_a_recall() {
    simulate(async || {
        let network = Network::new().await;
        let laptop = network.mount_laptop().await;
        laptop.run("create notes 0; sync").await;
        let desktop = Host::mount(Box::pin(network.daemons.client(0)).await, LeaseMode::Shared, laptop.directory).await;
        laptop.run("write notes 1").await;
        // The answer to the laptop's last poll still arrives, with the recall.
        network.proxy.cut();
        desktop.run("create other 2; mv other notes").await;
        network.proxy.release();
        laptop.refuses("sync").await;
        let tree = Box::pin(laptop.describe(laptop.directory)).await;
        assert!(tree.starts_with("notes=2 notes!") && tree.ends_with("=1"), "{tree}");
        laptop.run("create later 1; sync").await;
    });
}
