//! Runs every command, and checks that with `--json` it prints only JSON objects, one per line.

use std::collections::BTreeSet;
use std::fs;

use sim::cluster::{Cli, Cluster, Daemon, Output, free_ports, simulate};

/// Commands whose output is raw text or bytes even with `--json`.
const RAW: [&str; 4] = ["generate fish", "fs cat", "repo cat", "repo show --duckdb"];

/// The steps to run: node, command line, and the keys that every printed object must have. `DIR` is the test directory;
/// the other capitals come from the output of earlier steps.
const STEPS: &[(usize, &str, &[&str])] = &[
    (1, "cluster init --bootstrap-expect 1", &["address", "cluster", "context", "tokens"]),
    (1, "cluster status --wait", &["cluster", "leader", "nodes", "ready"]),
    (1, "console --role viewer", &["role", "setup", "url", "valid_seconds"]),
    (1, "fs mkdir -p /a/b", &[]),
    (1, "fs put -r DIR/tree /a", &["bytes", "failed", "files"]),
    (1, "fs sync DIR/tree /a/tree", &["bytes", "deleted", "failed", "unchanged", "updated"]),
    (1, "fs du /a", &["allocated_bytes", "bytes", "inodes", "path", "total"]),
    (1, "fs ls -lR /a", &["kind", "name", "path", "size"]),
    (1, "fs stat /a/tree/file /a/tree", &["lin", "path", "xattrs"]),
    (1, "fs locks /a /a/tree/file", &[]),
    (1, "fs leases /a", &[]),
    (1, "fs open /a", &[]),
    (1, "audit --files --path /a --since 1d", &["action", "address", "path", "protocol", "revision", "time", "user"]),
    (1, "audit --files --set-size 2GiB", &["bytes", "bytes_max"]),
    (1, "fs acl /a/b", &["entries", "group", "inheritable", "owner", "path"]),
    (1, "fs access /a/b --user 1000", &["action", "allowed", "entry", "path", "reason"]),
    (1, "fs df", &["capacity_bytes", "inodes"]),
    (1, "pool set default --replicas 1 --down-timeout 10m", &["down_timeout_seconds", "name", "replicas"]),
    (1, "pool list", &["available_bytes", "name", "replicas"]),
    (1, "pool show default", &["name", "volumes"]),
    (1, "pool scrub default", &["complete", "errors", "job", "lost_blocks", "nodes"]),
    (1, "fs damaged", &["files", "unresolved_files"]),
    (1, "fs damaged --accept-loss", &["files", "given_up_blocks"]),
    (1, "node update n1 --location tokyo --rank A", &["labels", "name", "node"]),
    (1, "node diagnose", &["criteria", "name", "probers", "rank"]),
    (1, "placement set /a/b --rank A --locations tokyo --wait", &["locations", "path", "rank", "state"]),
    (1, "placement list", &["path", "pool", "problem", "state"]),
    (1, "placement show /a/b", &["complies", "nodes", "rule"]),
    (1, "placement delete /a/b", &[]),
    (1, "quota set /a --bytes 1GiB --inodes 1000", &["bytes_limit", "path", "state"]),
    (1, "quota set --user 4242 --inodes 1", &["inodes_limit", "state", "user"]),
    (1, "quota list", &["bytes_used", "inodes_used", "state"]),
    (1, "quota show /a", &["bytes_used", "path"]),
    (1, "fs df /a", &["available_bytes", "quota"]),
    (1, "billing update --enable --currency EUR", &["currency", "enabled", "prices"]),
    (1, "billing update --price A=550", &["notices", "prices"]),
    (1, "billing invoice", &["closed", "currency", "invoices", "month"]),
    (1, "billing payout", &["closed", "currency", "month", "payouts"]),
    (1, "billing show", &["automatic", "notices", "prices"]),
    (1, "billing update --disable", &["enabled"]),
    (1, "quota delete --user 4242", &[]),
    (1, "export create home /a --clients 192.0.2.0/24", &["clients", "id", "name", "path", "root_squash"]),
    (1, "export update home --read-only", &["name", "read_only"]),
    (1, "export list", &["current_path", "name"]),
    (1, "export show home", &["mount_command", "name", "nfs_mount_commands"]),
    (1, "link create /a/tree --expires 7d", &["expires", "id", "path", "url"]),
    (1, "link list", &["bytes", "downloads", "id", "state", "views"]),
    (1, "link show KEY_ID", &["contents", "id", "regions"]),
    (1, "link slot offer KEY_ID --price 500", &["id", "offered", "price", "title"]),
    (1, "link slot book KEY_ID --days 7 --text Bread --url https://bakery.example", &["amount", "booking", "end"]),
    (1, "link slot list", &["bookings", "id", "regions", "views"]),
    (1, "link slot cancel KEY_ID BOOKING", &["amount", "booking", "cancelled"]),
    (1, "link slot withdraw KEY_ID", &["id", "offered"]),
    (1, "link revoke KEY_ID", &["id", "state"]),
    (1, "link serve --off", &["port", "url"]),
    (1, "user create laptop --role client --export home", &["config", "context", "expires", "name", "role"]),
    (1, "user renew laptop", &["config", "expires", "name"]),
    (1, "user update laptop --valid-for 30d", &["ends", "name"]),
    (1, "user show laptop", &["exports", "name", "run_as"]),
    (1, "user revoke laptop", &["name", "revoked"]),
    (1, "user create vera --role viewer", &["name", "role"]),
    (1, "user passwd vera --password-file DIR/passphrase", &["name", "role"]),
    (1, "user list", &["name", "revoked", "role"]),
    (1, "export delete home", &[]),
    (1, "fs ln /a/tree/file /a/second", &[]),
    (1, "fs ln -s tree/file /a/link", &[]),
    (1, "fs mv /a/second /a/b", &[]),
    (1, "fs cat /a/b/second", &[]),
    (1, "fs append /a/b/log", &["bytes", "lin"]),
    (1, "snapshot create monday", &["name", "revision", "state"]),
    (1, "fs rm /a/tree/file", &[]),
    (1, "snapshot show monday", &["created", "name", "pins"]),
    (1, "snapshot list", &["name", "revision", "state"]),
    (1, "snapshot diff monday monday", &[]),
    (1, "fs ls --at monday /a/tree", &["path"]),
    (1, "fs stat --at monday /a/tree/file", &["path"]),
    (1, "fs cat --at monday /a/tree/file", &[]),
    (1, "fs get -r --at monday /a/tree DIR/monday", &["bytes", "failed", "files"]),
    (1, "fs clone --at monday /a/tree/file /a/b/clone", &["bytes", "lin"]),
    (1, "snapshot restore monday /a/tree/file --to /a/b/restored", &["bytes", "failed", "files"]),
    (1, "snapshot rollback monday /a/tree --dry-run", &["added", "changes", "removed", "undo_snapshot"]),
    (1, "snapshot create locked", &["locked_until"]),
    (1, "snapshot lock locked --for 30d", &["locked_until", "name"]),
    (1, "snapshot delete monday", &[]),
    (1, "site add cloud file://DIR/bucket --passphrase-file DIR/passphrase", &["name", "repository", "url"]),
    (1, "site update cloud --upload-concurrency 3", &["name", "settings"]),
    (1, "site show cloud", &["name", "settings", "url"]),
    (1, "site list", &["name", "repository", "url"]),
    (1, "site test cloud", &["can_overwrite", "node", "problem"]),
    (1, "repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit", &["file", "repository"]),
    (1, "policy create daily --site cloud /a", &["name", "paths", "site"]),
    (1, "policy update daily --schedule @yearly --exclude *.tmp", &["exclude", "next_run", "schedule"]),
    (1, "policy pause daily", &["name", "paused"]),
    (1, "policy resume daily", &["name", "paused"]),
    (1, "snapshot schedule create yearly --schedule @yearly", &["name", "next_run"]),
    (1, "snapshot schedule update yearly --keep-last 3", &["keep_last", "name"]),
    (1, "snapshot schedule pause yearly", &["name", "paused"]),
    (1, "snapshot schedule resume yearly", &["name", "paused"]),
    (1, "snapshot schedule show yearly", &["keep_last", "name", "schedule"]),
    (1, "snapshot schedule list", &["health", "last_success", "next_run"]),
    (1, "apply -f -", &["action", "changes", "kind", "name"]),
    (1, "address list", &[]),
    (1, "group create finance", &["gid", "members", "name"]),
    (1, "user create ann --group finance --password-file DIR/passphrase", &["groups", "has_password", "name", "uid"]),
    (1, "user update ann --file-admin", &["file_admin", "name", "role"]),
    (1, "user access ann", &["detail", "kind", "name", "open"]),
    (1, "user block ann", &["blocked", "name"]),
    (1, "user unblock ann", &["blocked", "name"]),
    (1, "user require-code off", &["requires_code"]),
    (1, "group add users ann", &["members", "name"]),
    (1, "group remove finance ann", &["members", "name"]),
    (1, "group list", &["gid", "members", "name", "source"]),
    (1, "group show finance", &["gid", "members", "name"]),
    (1, "group delete finance", &["name"]),
    (1, "user delete ann", &["name"]),
    (1, "smb show", &["computer", "realm", "server", "workgroup"]),
    (1, "notify create ops --webhook WEBHOOK", &["kind", "name", "server"]),
    (1, "notify list", &["failure", "kind", "name"]),
    (1, "notify show ops", &["failure", "kind", "name"]),
    (1, "notify test ops", &["name"]),
    (1, "notify delete ops", &["name"]),
    (1, "status", &["alerts", "cluster", "healthy", "policies", "snapshot_schedules"]),
    (1, "snapshot schedule delete yearly", &[]),
    (1, "policy list", &["name", "paths", "site"]),
    (1, "policy show daily", &["name", "paths", "site"]),
    (1, "policy update daily --bandwidth-limit 16KiB", &["name"]),
    (1, "backup run daily --detach", &["job", "phase"]),
    (1, "job cancel JOB", &["job", "phase"]),
    (1, "policy update daily --bandwidth-limit 1GiB", &["name"]),
    (1, "backup run daily", &["commit", "job", "phase"]),
    (1, "job wait", &["commit", "job", "phase"]),
    (1, "job show JOB", &["commit", "job", "kind", "state"]),
    (1, "job list --subject daily", &["commit", "job", "phase"]),
    (1, "backup list --policy daily", &["backup", "held", "site", "time"]),
    (1, "fs defragment --dry-run /a/tree", &["backup_bytes", "path", "rewritten_bytes", "snapshot_bytes"]),
    (1, "fs tier --kit DIR/kit /a/b", &["path", "pinned_bytes", "skipped_bytes", "tiered_bytes"]),
    (1, "fs recall /a/tree", &["path", "recalled_bytes"]),
    (1, "fs pin /a/tree", &["path", "pinned", "recalled_bytes"]),
    (1, "fs unpin /a/tree", &["path", "pinned"]),
    (1, "repo kit --verify DIR/kit", &["backups", "repository"]),
    (1, "repo list --kit DIR/kit", &["backup", "commit", "roots"]),
    (1, "repo list --site cloud --passphrase-file DIR/passphrase", &["backup", "commit", "roots"]),
    (1, "repo verify --kit DIR/kit", &["bytes_read", "errors", "objects"]),
    (1, "repo diff --kit DIR/kit BACKUP BACKUP", &[]),
    (1, "repo ls -lR --kit DIR/kit /a", &["kind", "name", "path"]),
    (1, "repo check --kit DIR/kit --deep", &["backups", "errors", "objects"]),
    (1, "repo verify cloud --read-data 5%", &["bytes_read", "errors", "objects"]),
    (1, "repo heal --kit DIR/kit --quick", &["blocks_healed", "blocks_lost"]),
    (1, "repo drill --kit DIR/kit --max-bytes 1MiB", &["bytes", "passed", "paths", "site"]),
    (1, "site accept-protection cloud", &["lock_mode", "locked_until", "name"]),
    (1, "site usage cloud", &["stored_bytes", "total", "work"]),
    (1, "site adopt cloud --kit DIR/kit", &["generation", "name"]),
    (1, "repo find --kit DIR/kit second", &["backups", "path", "policy", "size"]),
    (1, "repo cat --kit DIR/kit /a/b/second", &[]),
    (1, "repo show --kit DIR/kit", &["backups", "bytes_stored", "newest"]),
    (1, "repo key create --replace --kit DIR/kit --new-passphrase-file DIR/passphrase", &["id"]),
    (1, "repo key create --kit DIR/kit --new-passphrase-file DIR/passphrase", &["id"]),
    (1, "repo key list --kit DIR/kit", &["current", "id", "label"]),
    (1, "repo key delete --kit DIR/kit KEY_ID", &["id"]),
    (1, "repo show --duckdb --kit DIR/kit", &[]),
    (1, "restore --kit DIR/kit --dry-run DIR/nothing", &["bytes", "files", "requests"]),
    (1, "restore --kit DIR/kit --path /a/b/second DIR/one", &["bytes", "failed", "files"]),
    (1, "restore --kit DIR/kit DIR/all", &["bytes", "failed", "files"]),
    (1, "restore --kit DIR/kit --path /a/b --to-cluster /b", &["bytes", "failed", "files", "job", "phase"]),
    (1, "job list --kind restore", &["destination", "job", "phase", "total"]),
    (1, "job wait", &["by_node", "job", "phase"]),
    (1, "job dismiss JOB", &["incomplete", "job", "phase"]),
    (1, "backup hold 2", &["backup", "site", "state"]),
    (1, "backup release 2 --site cloud", &["backup", "site", "state"]),
    (1, "repo prune cloud", &["backups_kept", "bytes_deleted", "bytes_freed"]),
    (1, "repo sweep --kit DIR/kit --grace 0", &["bytes_deferred", "bytes_deleted", "bytes_waiting"]),
    (1, "policy delete daily", &[]),
    (1, "backup delete 2", &["backup", "site", "state"]),
    (1, "backup undelete 2", &["backup", "site", "state"]),
    (1, "site remove cloud", &["name", "url"]),
    (1, "audit --since 1h", &["action", "error", "node", "principal", "resource", "revision", "time"]),
    (1, "fsck", &["complete", "errors", "inodes", "node", "revision"]),
    (1, "cluster accept-time 2126-01-02T03:04:05Z", &["state_time"]),
    (1, "cluster upgrade", &["format_level", "supported_level"]),
    (1, "cluster token", &["tokens"]),
    (2, "cluster join TOKEN", &["cluster", "node"]),
    (1, "node show n2", &["health", "luks", "mode", "name"]),
    (1, "node tasks n2", &["errors", "last_error", "last_success", "node", "state", "task"]),
    (1, "node list", &["health", "mode", "name", "role"]),
    (1, "node maintenance n2 --force", &["name", "state"]),
    (1, "node resume n2", &["name", "state"]),
    (2, "disk add DIR/disk", &["directory", "volume"]),
    (1, "disk list", &["directory", "state", "volume"]),
    (2, "disk replace n2 DIR/disk DIR/new-disk", &["job", "state"]),
    (2, "disk remove n2 DIR/new-disk", &["state", "volume"]),
    (1, "node drain n2", &["name", "state"]),
    (1, "node remove n2", &["name", "state"]),
    (1, "cluster rotate-ca", &["job", "state"]),
    (1, "context list", &["cluster", "current", "endpoints", "name"]),
    (1, "context use holdfast", &[]),
    (1, "context show holdfast", &["cluster", "current", "endpoints", "name"]),
    (1, "context delete holdfast", &[]),
    (1, "generate fish", &[]),
    (1, "generate man DIR/man", &["directory", "pages"]),
];

/// Returns the leaf commands under `group`, according to `--help`.
fn commands(cli: &Cli, group: &[&str]) -> Vec<String> {
    let help = cli.ok(&[group, &["--help"]].concat());
    let lists: Vec<_> = help.split("ommands:\n").skip(1).filter_map(|list| list.split("\n\n").next()).collect();
    if lists.is_empty() {
        return vec![group.join(" ")];
    }
    let lines = lists.into_iter().flat_map(str::lines).filter(|line| !line.starts_with("   "));
    let names = lines.filter_map(|line| line.split_whitespace().next());
    names.filter(|name| *name != "help").flat_map(|name| commands(cli, &[group, &[name]].concat())).collect()
}

/// Returns the command that `line` runs.
fn command_of(line: &str, all: &[String]) -> String {
    let found = all.iter().find(|command| line == **command || line.starts_with(&format!("{command} ")));
    found.unwrap_or_else(|| panic!("{line} matches none of {all:?}")).clone()
}

/// Checks the objects that a command printed, and returns the first.
fn objects(line: &str, output: &Output, fields: &[&str]) -> Option<serde_json::Value> {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    let parse = |object| serde_json::from_str(object).unwrap_or_else(|error| panic!("{line}: {error}: {object}"));
    let objects: Vec<serde_json::Value> = text.lines().map(parse).collect();
    assert_eq!(objects.is_empty(), fields.is_empty(), "{line}: {text}");
    for object in &objects {
        assert!(fields.iter().all(|field| object.get(field).is_some()), "{line}: {object}");
        for time in ["time", "created", "expires", "mtime"].into_iter().filter_map(|field| object[field].as_str()) {
            assert!(time.parse::<jiff::Timestamp>().is_ok(), "{line}: {time} is not RFC 3339");
        }
    }
    objects.into_iter().next()
}

#[test]
fn every_command_succeeds_and_prints_json() {
    simulate(|| {
        let tables = format!("[console]\n[share]\nlisten = \"127.0.0.1:{}\"\n", free_ports(1).unwrap()[0]);
        let configure = |node: &mut Daemon| node.configure(if node.number() == 1 { &tables } else { "" }).unwrap();
        let cluster = Cluster::start_prepared(2, configure).unwrap();
        let dir = cluster.dir().display().to_string();
        let all = commands(cluster.cli_without_cluster(), &[]);
        fs::create_dir(cluster.path("tree")).unwrap();
        fs::create_dir(cluster.path("bucket")).unwrap();
        fs::create_dir(cluster.path("disk")).unwrap();
        fs::create_dir(cluster.path("new-disk")).unwrap();
        fs::write(cluster.path("passphrase"), "correct horse battery staple\n").unwrap();
        fs::write(cluster.path("tree/file"), b"content").unwrap();
        // With the bandwidth limit, this makes the first backup slow enough to be cancelled.
        let mut big = vec![0; 4 << 20];
        testkit::seed().fill(&mut big);
        fs::write(cluster.path("tree/big"), big).unwrap();

        let webhook = crate::support::Webhook::start();
        let mut ran = BTreeSet::new();
        let mut token = String::new();
        let mut job = String::new();
        let mut key = String::new();
        let mut backup = String::new();
        let mut booking = String::new();
        for &(node, line, fields) in STEPS {
            let expanded = line.replace("DIR", &dir).replace("TOKEN", &token).replace("JOB", &job);
            let expanded = expanded.replace("KEY_ID", &key).replace("BACKUP", &backup).replace("BOOKING", &booking);
            let expanded = expanded.replace("WEBHOOK", &webhook.url);
            let arguments: Vec<&str> = std::iter::once("--json").chain(expanded.split(' ')).collect();
            let output = cluster.cli(node).run(&arguments);
            let gives_advice =
                matches!(line, "site test cloud" | "cluster rotate-ca" | "cluster join TOKEN" | "node remove n2");
            let is_advice = |text: &&str| gives_advice && text.starts_with(r#"{"warning":"#);
            let complaint = output.stderr.lines().find(|text| !is_advice(text));
            assert_eq!((output.code, complaint), (Some(0), None), "{line}");
            let command = command_of(line, &all);
            if RAW.iter().any(|raw| line.starts_with(raw)) {
                assert!(!output.stdout.is_empty(), "{line}");
            } else if let Some(first) = objects(line, &output, fields) {
                token = first["tokens"][0].as_str().map_or(token, str::to_owned);
                key = first["id"].as_str().map_or(key, str::to_owned);
                booking = first["booking"].as_str().map_or(booking, str::to_owned);
                backup = first["backup"].as_u64().map_or(backup, |number| number.to_string());
                job = first["job"].as_str().map_or(job, str::to_owned);
            }
            ran.insert(command);
        }
        for command in &all {
            let page =
                fs::read_to_string(cluster.path(&format!("man/holdfast-{}.1", command.replace(' ', "-")))).unwrap();
            assert!(page.contains(".SH EXAMPLES\n.nf\n"), "{command}: {page}");
        }
        // `mount` needs FUSE and runs until it is unmounted; the tests in `mount/` cover it.
        ran.insert("mount".to_owned());
        ran.insert("repo mount".to_owned());
        // It prints the objects of several commands; see `guides.rs`.
        ran.insert("protect".to_owned());
        // It needs an empty cluster; see `recovery.rs`.
        ran.insert("cluster recover".to_owned());
        // They need a second cluster; see `recovery/standby/`.
        ran.extend(["cluster follow", "cluster promote", "cluster demote"].map(str::to_owned));
        // They need network interfaces; see `addresses/`.
        ran.extend(["address create", "address update", "address show", "address delete"].map(str::to_owned));
        // They need a domain controller; see `scripts/conformance --smb`.
        ran.extend(["smb join", "smb leave", "smb refresh"].map(str::to_owned));
        // It prints nothing without a hold; see `cluster/rollbacks.rs`.
        ran.insert("cluster holds".to_owned());
        // It needs a download; see `console/`.
        ran.insert("context import".to_owned());
        // It needs several sites; see `copies.rs`.
        ran.insert("site rebuild".to_owned());
        // It needs a copy of the repository; see `moves.rs`.
        ran.insert("site move".to_owned());
        // `mount` does not return, and has its own tests.
        let missing: Vec<_> = all.into_iter().filter(|command| !ran.contains(command) && command != "mount").collect();
        assert_eq!(missing, [] as [String; 0], "commands without a step");
        for copy in ["monday/file", "one/second", "all/a/b/second"] {
            assert_eq!(fs::read(cluster.path(copy)).unwrap(), b"content", "{copy}");
        }
        assert!(!cluster.path("nothing").exists(), "a dry run restores nothing");
    });
}
