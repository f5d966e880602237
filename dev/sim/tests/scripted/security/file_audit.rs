//! Looking up who has changed or opened files, and blocking them.

use client::{Client, Options, Session};
use runtime::net;
use serde_json::{Value, json};
use sim::cluster::{Cli, Cluster, Daemon, Runtime, eventually, free_ports, simulate, world};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use types::{Change, Create, Credentials, FileKind, Lin, Lock, LockKind, LockMode, LockRange, Name, NewInode};
use wire::{Endpoint, Requester};

use crate::support::{Certificate, Holder, PROMPT_ALERTS, Webhook};

/// A pinned client, and one that asserts its UID.
const BOB: &str = "--config DIR/user-bob/config.toml fs";
const EVE: &str = "--config DIR/user-eve/config.toml fs";

/// The export `/finance`, and a machine from which bob and eve use it.
struct Office {
    admin: Cli,
    laptop: Cli,
    address: String,
    bob: Certificate,
    /// Runs on the laptop.
    runtime: Runtime,
}

#[test]
fn users_are_looked_up_and_stopped() {
    simulate(|| {
        let port = free_ports(1).unwrap()[0];
        let syslog = format!("[audit]\nsyslog = \"tcp://127.0.0.1:{port}\"\nsyslog_files = true\n");
        let configure = |node: &mut Daemon| {
            node.configure(&format!("{PROMPT_ALERTS}{}", if node.number() == 3 { syslog.as_str() } else { "" }))
                .unwrap();
        };
        let mut cluster = Cluster::start_prepared(3, configure).unwrap();
        cluster.form().unwrap();
        let office = Office::new(&cluster);
        office.deleted_tree_is_looked_up();
        office.open_file_is_listed_and_closed();
        office.blocked_user_is_refused();
        office.blocked_address_is_refused();
        buffered_changes_are_listed(&mut cluster);
        small_audit_reports_its_gap(&cluster);

        let events = office.admin.rows("audit --files --limit 20");
        cluster.node(1).kill().unwrap();
        let survivor = cluster.cli(2);
        eventually("a leader", || survivor.try_ok("fs mkdir -p /last").is_ok());
        let before = events[0]["revision"].as_u64().unwrap() + 1;
        assert_eq!(survivor.rows(&format!("audit --files --limit 20 --before {before}")), events);
        syslog_learns_of_the_gap(&cluster, port);

        survivor.ok("audit --files --set-size 0");
        survivor.exits(0, "audit --files --limit 1").assert_stdout("the file audit is off");
    });
}

fn paths(cli: &Cli, filters: &str) -> Vec<String> {
    let rows = cli.rows(&format!("audit --files {filters}"));
    rows.iter().map(|row| row["path"].as_str().unwrap_or_else(|| panic!("{row}")).to_owned()).collect()
}

fn lin(cli: &Cli, path: &str) -> Lin {
    Lin(cli.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap())
}

fn create(parent: Lin, name: String) -> Change {
    let inode = NewInode::new(FileKind::File, 0o644);
    Change::Create(Create::new(parent, Name::new(name).unwrap(), inode))
}

fn open_session(runtime: &Runtime, endpoint: Endpoint, export: Option<&str>) -> Session {
    runtime.block_on(async {
        let client = Client::connect(Options::new(vec![endpoint], runtime::Tasks::new("test"))).await.unwrap();
        if let Some(export) = export.map(str::to_owned) {
            let requester = Requester { export, credentials: Credentials::NOBODY, relay: None, caller: None };
            Box::pin(client.attach(requester)).await.unwrap();
        }
        Box::pin(client.open_session("editor")).await.unwrap()
    })
}

impl Office {
    fn new(cluster: &Cluster) -> Self {
        let admin = cluster.cli(1);
        admin.ok("export create finance /finance --allow everyone=write");
        let bob = Certificate::create(cluster, "bob", "--no-password --role client --export finance");
        Certificate::create(cluster, "eve", "--role client --export finance");
        let machine = world().add_machine("laptop");
        let laptop = Cli::without_socket(&world(), &machine).in_dir(cluster.dir());
        Self { admin, laptop, address: machine.ip().to_string(), bob, runtime: Runtime::on(&machine) }
    }

    fn deleted_tree_is_looked_up(&self) {
        let Self { admin, laptop, address, .. } = self;
        admin.ok("fs mkdir /finance-old");
        assert_eq!(paths(admin, "--action create"), ["/finance-old", "/finance"], "a new cluster has no gap");
        laptop.ok(&format!("{EVE} mkdir /notes"));
        for command in ["mkdir -p /tree/a /tree/b", "mv /tree/b /tree/c", "rm -r /tree"] {
            laptop.ok(&format!("{BOB} {command}"));
        }
        let mut deleted = paths(admin, "--path /finance --user bob --since 1d --action delete");
        deleted.sort();
        assert_eq!(deleted, ["/finance/tree", "/finance/tree/a", "/finance/tree/c"]);
        assert_eq!(paths(admin, "--user eve --action create"), ["/finance/notes"]);
        assert!(!paths(admin, "--path /finance/").contains(&"/finance-old".to_owned()));
        assert_eq!(paths(admin, &format!("--address {address} --action create")).len(), 4);
        assert!(paths(admin, "--address 203.0.113.0/24").is_empty());
        admin.fails("audit --files --user bobb", "there is no user \"bobb\"");

        let rename = admin.json("audit --files --path /finance/tree/c --action rename");
        let fields = ["user", "verified", "address", "protocol", "path", "new_path"].map(|field| &rename[field]);
        assert_eq!(json!(fields), json!(["bob", true, address, "native", "/finance/tree/b", "/finance/tree/c"]));
        admin.exits(0, "audit --files --user eve").assert_stdout("of client eve");

        let all = admin.rows("audit --files --user bob");
        let rest = format!("audit --files --user bob --before {}", all[1]["revision"]);
        assert_eq!([admin.rows("audit --files --user bob --limit 2"), admin.rows(&rest)].concat(), all);
    }

    /// Opens and locks `/finance/plan` as bob.
    fn hold_plan(&self) -> Session {
        let lin = lin(&self.admin, "/finance/plan");
        let session = open_session(&self.runtime, self.bob.endpoint(0), Some("finance"));
        let lock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
        let results =
            self.runtime.block_on(session.execute(vec![Change::OpenHandle { lin }, Change::Lock { lin, lock }]));
        assert!(results.unwrap().iter().all(Result::is_ok));
        session
    }

    fn open_file_is_listed_and_closed(&self) {
        let admin = &self.admin;
        self.laptop.with_input(b"draft").ok(&format!("{BOB} append /plan"));
        let _session = self.hold_plan();
        let file = admin.json("fs open /finance/plan");
        let fields = ["user", "address", "path", "locked", "label"].map(|field| &file[field]);
        assert_eq!(json!(fields), json!(["bob", self.address, "/finance/plan", true, "editor"]));
        assert_eq!(admin.json("fs open"), file);
        assert!(admin.rows("fs open /finance-old").is_empty());
        admin.fails("fs open /finance/plam", "plam");

        let close = format!("fs open --close {}", file["id"].as_str().unwrap());
        admin.ok(&close);
        assert!(admin.rows("fs open").is_empty() && admin.rows("fs locks /finance/plan").is_empty());
        assert!(admin.rows("audit").iter().any(|row| row["action"] == "fs.close"));
        admin.fails(&close, "has ended");
        admin.fails("fs open --close smb-1@192.0.2.1", "has ended");
    }

    fn blocked_user_is_refused(&self) {
        let Self { admin, laptop, .. } = self;
        let _session = self.hold_plan();
        let blocked = admin.exits(0, "user block bob");
        assert!(blocked.stderr.contains("can assert another UID"), "{}", blocked.stderr);
        assert!(admin.rows("fs open").is_empty());
        assert_eq!(admin.json("user show bob")["blocked"], true);
        laptop.fails(&format!("{BOB} cat /plan"), "blocked");
        laptop.ok(&format!("{EVE} ls /"));
        admin.all_ok(&["user block eve", "user unblock bob"]);
        assert_eq!(laptop.ok(&format!("{BOB} cat /plan")), "draft");
        laptop.fails(&format!("{EVE} ls /"), "blocked");
        admin.ok("user unblock eve");
        admin.fails("user block bobb", "there is no user");
        admin.fails("user block root", "--block ADDRESS");
        admin.fails("user block 65534", "--block ADDRESS");

        // Deleting the account must not let its other clients back in.
        let uid = admin.json("user create carl --no-password")["uid"].clone();
        admin.ok("user create kiosk --role client --export finance --run-as carl");
        admin.all_ok(&["user block carl", "user delete carl"]);
        laptop.fails("--context kiosk fs ls /", "blocked");
        assert!(paths(admin, "--user carl --action delete").is_empty());
        admin.ok(&format!("user unblock {uid}"));
        laptop.fails("--context kiosk fs ls /", "is deleted");
        admin.ok("user create carl --no-password --reuse-id");
        assert!(!laptop.run("--context kiosk fs ls /").stderr.contains("blocked"));
    }

    fn blocked_address_is_refused(&self) {
        let Self { admin, laptop, address, .. } = self;
        let export = admin.json(&format!("export update finance --block {address} --audit-reads"));
        assert_eq!(export["blocked"], json!([format!("{address}/32")]));
        admin.ok("export update finance --block 203.0.113.0/24");
        laptop.fails(&format!("{EVE} ls /"), &format!("blocks {address}"));
        let export = admin.json(&format!("export update finance --unblock {address}"));
        assert_eq!((&export["blocked"], &export["audit_reads"]), (&json!(["203.0.113.0/24"]), &Value::Bool(true)));
        admin.fails(&format!("export update finance --unblock {address}"), "has no block");
        laptop.ok(&format!("{EVE} ls /"));
    }
}

fn buffered_changes_are_listed(cluster: &mut Cluster) {
    let cli = cluster.cli(1);
    cli.ok("fs mkdir /leased");
    let mut holder = Holder::new(cluster);
    let directory = holder.lin("/leased");
    holder.lease(directory);
    holder.get_allowance();
    let lease = cli.json("fs open");
    assert_eq!((&lease["path"], &lease["mode"]), (&json!("/leased"), &json!("lease")));
    let created = || paths(&cli, "--path /leased --action create");
    assert_eq!(holder.while_buffering(create(directory, "new".to_owned()), created), ["/leased/new", "/leased"]);
    cli.ok(&format!("fs open --close {}", lease["id"].as_str().unwrap()));
}

fn small_audit_reports_its_gap(cluster: &Cluster) {
    let cli = cluster.cli(1);
    let webhook = Webhook::subscribe(&cli, "hook");
    cli.fails("audit --files --set-size 2", "at least 1 MiB");
    cli.ok("audit --files --set-size 1MiB");
    cli.ok("snapshot create calm");
    cli.ok("export create scratch /scratch");
    // Long paths that share no prefix with their predecessors fill the audit with few events.
    let directories = ["x", "y"].map(|letter| {
        let path = format!("/scratch{}", format!("/{}", letter.repeat(250)).repeat(4));
        cli.ok(&format!("fs mkdir -p {path}"));
        lin(&cli, &path)
    });
    let runtime = Runtime::on(cluster.nodes()[0].machine());
    let session = open_session(&runtime, Endpoint::Unix(cluster.nodes()[0].socket()), None);
    let changes = (0..1400).map(|number| create(directories[number % 2], number.to_string())).collect();
    assert!(runtime.block_on(session.execute(changes)).unwrap().iter().all(Result::is_ok));

    webhook.wait_for("firing", "file_audit_short ");
    assert_eq!(cli.json("audit --files --action exchange")["gap"], true);
    assert!(paths(&cli, "--path /finance --user bob --action delete").contains(&"/finance/tree".to_owned()));
    cli.ok("snapshot rollback calm /finance --changed-by bob --dry-run");
    cli.fails("snapshot rollback calm / --changed-by bob --dry-run", "made too many changes");
    cli.exits(0, "audit --files --user bob").assert_stdout("the file audit has a gap");
    cli.ok("audit --files --set-size 1GiB");
    webhook.wait_for("resolved", "file_audit_short ");
}

/// The receiver has been down so far, so pruning has overtaken the node that sends to it.
fn syslog_learns_of_the_gap(cluster: &Cluster, port: u16) {
    let received = Runtime::on(cluster.nodes()[2].machine()).block_on(async {
        let listener = net::listen(([127, 0, 0, 1], port).into()).await.unwrap();
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut received = Vec::new();
            stream.read_until(b'=', &mut received).await.unwrap();
            // The administrative log has a connection of its own.
            if String::from_utf8_lossy(&received).contains(" holdfast - file.") {
                while !received.ends_with(b"path=\"/last\"") {
                    assert_ne!(stream.read_until(b'"', &mut received).await.unwrap(), 0);
                }
                break String::from_utf8(received).unwrap();
            }
        }
    });
    assert_eq!(received.matches("action=file.gap after_revision=").count(), 1);
    assert!(received.contains("/1399\"") && received.contains("action=file.delete"));
}

#[test]
fn flood_prevents_neither_the_undo_of_the_flooder_nor_that_of_others() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        cli.all_ok(&["export create finance /finance --allow everyone=write", "audit --files --set-size 1MiB"]);
        let [_, bob] = ["ann", "bob"]
            .map(|name| Certificate::create(&cluster, name, "--no-password --role client --export finance"));
        let by = |user: &str, lines: &[&str]| {
            for line in lines {
                let line = format!("--config DIR/user-{user}/config.toml fs {line}");
                cluster.cli_without_cluster().with_input(user.as_bytes()).ok(&line);
            }
        };
        by("bob", &["mkdir -m 777 /p", "put - /p/written", "put - /p/moved", "put - /p/removed"]);
        cli.ok("snapshot create monday");
        by("bob", &["append /p/written", "mv /p/moved /p/hidden", "rm /p/removed", "put - /p/note"]);
        // Long paths that share no prefix fill the audit with few events.
        let places = ["x", "y"].map(|letter| {
            let path = format!("/p{}", format!("/{}", letter.repeat(250)).repeat(4));
            by("bob", &[&format!("mkdir -p {path}")]);
            (lin(&cli, &format!("/finance{path}")), Name::new("ball".to_owned()).unwrap())
        });
        let rename = |turn: usize| {
            Change::rename(places[turn % 2].clone(), places[1 - turn % 2].clone(), types::RenameMode::Replace)
        };
        let changes = [create(places[0].0, "ball".to_owned())].into_iter().chain((0..1400).map(rename)).collect();
        let runtime = Runtime::new().unwrap();
        let session = open_session(&runtime, bob.endpoint(0), Some("finance"));
        assert_eq!(
            runtime
                .block_on(session.execute(changes))
                .unwrap()
                .into_iter()
                .find_map(Result::err)
                .map(|error| error.to_string()),
            None
        );
        assert_eq!(cli.json("audit --files --action delete")["gap"], true);

        let undo = |user: &str| format!("snapshot rollback monday /finance --changed-by {user}");
        by("ann", &["put - /elsewhere"]);
        assert_eq!(cli.json(&undo("ann"))["removed"], 1);
        by("ann", &["put - /p/new"]);
        cli.fails(&undo("ann"), "made too many changes");

        cli.exits(0, &undo("bob")).assert_stdout("/finance/p/new: someone else");
        let names = Vec::from_iter(cli.rows("fs ls /finance/p").into_iter().map(|row| row["name"].clone()));
        assert_eq!(names, ["moved", "new", "removed", "written"]);
        assert_eq!(cli.bytes("fs cat /finance/p/written"), b"bob");
        assert_eq!(cli.json(&undo("bob"))["undo_snapshot"], Value::Null);
    });
}
