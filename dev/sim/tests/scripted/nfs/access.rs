//! Exports, squashing, permissions and snapshots.

use std::io::Read as _;
use std::time::Duration;

use nfs3_types::nfs3::nfsstat3::{
    NFS3ERR_ACCES, NFS3ERR_BADHANDLE, NFS3ERR_EXIST, NFS3ERR_NOENT, NFS3ERR_PERM, NFS3ERR_ROFS, NFS3ERR_STALE,
    NFS3ERR_XDEV,
};
use nfs3_types::nfs3::stable_how::{FILE_SYNC, UNSTABLE};
use nfs3_types::nfs3::{
    ACCESS3_EXTEND, ACCESS3_MODIFY, ACCESS3_READ, createhow3, createverf3, nfs_fh3, sattr3, set_mtime,
};
use serde_json::Value;
use sim::cluster::{simulate, wait_for};

use super::Fixture;
use super::client::mode;

#[test]
fn clients_are_confined_to_their_exports_and_permissions() {
    simulate(|| {
        let fixture = Fixture::new(1);
        assert_eq!(fixture.client(1, 0).mount("/").unwrap_err(), "MNT3ERR_ACCES", "closed until an export exists");
        let home = fixture.export("home");
        let other = fixture.export("other");
        handles_stay_inside(&fixture, &home, &other);
        let secret = modes_are_enforced(&fixture, &home);
        unprivileged_writes_clear_set_id(&fixture, &home);
        snapshots_are_read_only(&fixture, &home, &secret);
        export_changes_apply_at_once(&fixture, &home, &secret);
        handles_do_not_pass_a_closed_ancestor(&fixture, &other);
        new_files_inherit_whatever_the_umask(&fixture);
    });
}

#[test]
fn uid_of_a_deleted_account_is_refused_and_keeps_its_name() {
    simulate(|| {
        let fixture = Fixture::new(1);
        let home = fixture.export("home");
        let (cli, bob) = (fixture.cluster.cli(1), fixture.client(1, 1001));
        cli.all_ok(&["user create bob --uid 1001", "group create sales --gid 2001"]);
        let file = bob.create(&home, "private", 0o600).unwrap();
        cli.all_ok(&["user delete bob", "group delete sales"]);
        assert_eq!(bob.read(&file), Err(NFS3ERR_ACCES));
        cli.fails("user create dora --uid 1001", "the deleted user \"bob\"");
        cli.fails("group create design --gid 2001", "the deleted group \"sales\"");
        let events = cli.ok("audit --files --user bob");
        assert!(events.contains("bob (deleted)"), "{events}");
        cli.ok("user create robert --uid 1001 --reuse-id");
        bob.read(&file).unwrap();
    });
}

#[test]
fn permissions_reflect_the_buffered_changes_of_a_lease_holder() {
    simulate(|| {
        let mut fixture = Fixture::new(1);
        let home = fixture.export("home");
        let file = fixture.client(1, 1000).create(&home, "file", 0o644).unwrap();
        let mut holder = crate::support::Holder::new(&mut fixture.cluster);
        holder.lease(holder.lin("/home"));
        let changes = types::AttributeChanges { mode: Some(0o600), ..Default::default() };
        let chmod = types::Change::SetAttributes { lin: holder.lin("/home/file"), changes };
        let bob = fixture.client(1, 1001);
        assert_eq!(holder.while_buffering(chmod, move || bob.read(&file)), Err(NFS3ERR_ACCES));
    });
}

#[test]
fn callers_are_audited_and_can_be_blocked() {
    simulate(|| {
        let fixture = Fixture::new(1);
        let home = fixture.export("home");
        buffered_writes_keep_their_writers(&fixture, &home);
        reads_and_denials_are_audited(&fixture, &home);
        blocks_apply_at_once(&fixture, &home);
    });
}

/// Waits until the file audit has these UIDs for an action on a path, oldest first.
fn assert_audited(fixture: &Fixture, action: &str, path: &str, expected: &[u64]) {
    wait_for(&format!("{action} {path} in the file audit"), Duration::from_secs(60), || {
        let output = fixture.cluster.cli(1).ok(&format!("--json audit --files --action {action} --path {path}"));
        let values = serde_json::Deserializer::from_str(&output).into_iter::<Value>().map(Result::unwrap);
        let mut events: Vec<_> =
            values.filter(|event| event["protocol"] == "nfs" && event["address"] == "127.0.0.1").collect();
        events.sort_by_key(|event| event["revision"].as_u64());
        let uids: Vec<_> = events.iter().filter_map(|event| event["uid"].as_u64()).collect();
        if uids == expected { Ok(()) } else { Err(output.clone()) }
    })
    .unwrap();
}

fn buffered_writes_keep_their_writers(fixture: &Fixture, home: &nfs_fh3) {
    let root = fixture.client(1, 0);
    let file = root.create(home, "shared", 0o666).unwrap();
    for (uid, offset) in [(1000, 0), (1000, 1), (1001, 2), (1000, 3)] {
        fixture.client(1, uid).write(&file, offset, b"x", UNSTABLE).unwrap();
    }
    root.commit(&file).unwrap();
    assert_audited(fixture, "create", "/home/shared", &[0]);
    assert_audited(fixture, "write", "/home/shared", &[1000, 1001, 1000]);
}

fn reads_and_denials_are_audited(fixture: &Fixture, home: &nfs_fh3) {
    let [alice, bob] = [1000, 1001].map(|uid| fixture.client(1, uid));
    let private = alice.create(home, "private", 0o600).unwrap();
    fixture.client(1, 0).read(&private).unwrap();
    fixture.cluster.cli(1).ok("export update home --audit-reads");
    alice.read(&private).unwrap();
    alice.read(&private).unwrap();
    assert_eq!(bob.read(&private), Err(NFS3ERR_ACCES));
    assert_eq!(fixture.client(1, 1002).set_attributes(&private, mode(0o777)), Err(NFS3ERR_PERM));
    assert_audited(fixture, "denied", "/home/private", &[1001, 1002]);
    assert_audited(fixture, "read", "/home/private", &[1000]);
}

fn blocks_apply_at_once(fixture: &Fixture, home: &nfs_fh3) {
    let cli = fixture.cluster.cli(1);
    let [alice, bob] = [1000, 1001].map(|uid| fixture.client(1, uid));
    cli.ok("user create bob --uid 1001");
    let file = bob.create(home, "bob", 0o666).unwrap();
    let verifier = bob.write(&file, 0, b"accepted", UNSTABLE).unwrap();
    cli.ok("user block bob");
    assert_eq!((bob.write(&file, 0, b"x", UNSTABLE), bob.read(&file)), (Err(NFS3ERR_ACCES), Err(NFS3ERR_ACCES)));
    assert_eq!(alice.commit(&file), Ok(verifier), "the gateway loses no writes");
    cli.ok("user unblock bob");
    assert_eq!(bob.read(&file).unwrap(), b"accepted");

    cli.ok("export update home --block 127.0.0.1");
    assert_eq!(alice.read(&file), Err(NFS3ERR_ACCES));
    assert_eq!((&alice.stream).read(&mut [0]).unwrap(), 0, "the connection is closed");
    let again = fixture.client(1, 1000);
    assert_eq!((again.read(&file), again.remove(home, "bob")), (Err(NFS3ERR_ACCES), Err(NFS3ERR_ACCES)));
    cli.ok("export update home --unblock 127.0.0.1");
    again.remove(home, "bob").unwrap();
}

fn handles_stay_inside(fixture: &Fixture, home: &nfs_fh3, other: &nfs_fh3) {
    let root = fixture.client(1, 0);
    for path in ["/", "/homer", "/../home"] {
        assert_eq!(root.mount(path).unwrap_err(), "MNT3ERR_ACCES");
    }
    assert_eq!(root.mount("/home/../other").unwrap_err(), "MNT3ERR_NOENT");
    assert_eq!(root.lookup(home, "../..").as_ref(), Ok(home));
    let outside = root.create(other, "outside", 0o666).unwrap();
    assert_eq!(root.link(&outside, home, "inside"), Err(NFS3ERR_XDEV));
    assert_eq!(root.rename((other, "outside"), (home, "inside")), Err(NFS3ERR_XDEV));
    for split in (8..home.data.len()).step_by(8) {
        let forged = nfs_fh3 { data: [&home.data[..split], &outside.data[split..]].concat().into() };
        assert_eq!(root.read(&forged), Err(NFS3ERR_STALE));
    }
    assert_eq!(root.read(&nfs_fh3::default()), Err(NFS3ERR_BADHANDLE));

    let directory = root.mkdir(home, "leaving").unwrap();
    let file = root.create(&directory, "file", 0o666).unwrap();
    assert_eq!(root.mount("/home/leaving/").as_ref(), Ok(&directory));
    fixture.cluster.cli(1).ok("fs mv /home/leaving /left");
    assert_eq!((root.read(&file), root.write(&file, 0, b"x", UNSTABLE)), (Err(NFS3ERR_STALE), Err(NFS3ERR_STALE)));
    assert_eq!(
        (root.lookup(&directory, ".."), root.remove(&directory, "file")),
        (Err(NFS3ERR_STALE), Err(NFS3ERR_STALE))
    );
}

/// Returns a file that only user 1000 may read.
fn modes_are_enforced(fixture: &Fixture, home: &nfs_fh3) -> nfs_fh3 {
    let alice = fixture.client(1, 1000);
    let bob = fixture.client(1, 1001);
    let secret = alice.create(home, "secret", 0o400).unwrap();
    // The owner may have opened the file before it became read-only.
    alice.write(&secret, 0, b"monday", FILE_SYNC).unwrap();
    assert_eq!((alice.stat(&secret).unwrap().uid, alice.access(&secret), bob.access(&secret)), (1000, ACCESS3_READ, 0));
    assert_eq!((bob.read(&secret), bob.write(&secret, 0, b"x", UNSTABLE)), (Err(NFS3ERR_ACCES), Err(NFS3ERR_ACCES)));
    assert_eq!(bob.set_attributes(&secret, mode(0o777)), Err(NFS3ERR_PERM));
    alice.set_attributes(&secret, mode(0o600)).unwrap();
    assert_eq!(alice.access(&secret), ACCESS3_READ | ACCESS3_MODIFY | ACCESS3_EXTEND);
    assert_eq!(fixture.client(1, 0).read(&secret).unwrap(), b"monday");
    secret
}

fn unprivileged_writes_clear_set_id(fixture: &Fixture, home: &nfs_fh3) {
    let alice = fixture.client(1, 1000);
    let program = alice.create(home, "program", 0o777).unwrap();
    for (uid, expected) in [(0, 0o6777), (1001, 0o777)] {
        alice.set_attributes(&program, mode(0o6777)).unwrap();
        fixture.client(1, uid).write(&program, 0, b"code", FILE_SYNC).unwrap();
        assert_eq!(alice.stat(&program).unwrap().mode, expected, "after a write by user {uid}");
    }
    alice.remove(home, "program").unwrap();
}

fn snapshots_are_read_only(fixture: &Fixture, home: &nfs_fh3, secret: &nfs_fh3) {
    let alice = fixture.client(1, 1000);
    fixture.cluster.cli(1).ok("snapshot create monday");
    alice.write(secret, 0, b"friday", FILE_SYNC).unwrap();
    let old = alice.lookup(home, ".snapshot/monday/secret").unwrap();
    assert_eq!(alice.read(&old).unwrap(), b"monday");
    assert_ne!(alice.stat(&old).unwrap().fileid, alice.stat(secret).unwrap().fileid);
    assert_eq!((alice.write(&old, 0, b"x", UNSTABLE), alice.access(&old)), (Err(NFS3ERR_ROFS), ACCESS3_READ));
    assert_eq!(fixture.client(1, 1001).read(&old), Err(NFS3ERR_ACCES));
    assert_eq!(alice.lookup(home, ".snapshot/monday/../other"), Err(NFS3ERR_NOENT));
    assert_eq!(alice.mkdir(home, ".snapshot"), Err(NFS3ERR_EXIST));
    let names = |directory| alice.read_directory(directory, 0).0.into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    let snapshots = alice.lookup(home, ".snapshot").unwrap();
    assert_eq!(names(home), [".", "..", "secret"]);
    assert_eq!(names(&snapshots), [".", "..", "monday"]);
    fixture.cluster.cli(1).ok("snapshot delete monday");
    assert_eq!(alice.read(&old), Err(NFS3ERR_STALE));
}

fn export_changes_apply_at_once(fixture: &Fixture, home: &nfs_fh3, secret: &nfs_fh3) {
    let root = fixture.client(1, 0);
    let alice = fixture.client(1, 1000);
    fixture.cluster.cli(1).ok("export update home --root-squash");
    assert_eq!(root.read(secret), Err(NFS3ERR_ACCES));
    assert_eq!(root.stat(&root.create(home, "squashed", 0o644).unwrap()).unwrap().uid, 65_534);
    fixture.cluster.cli(1).ok("export update home --read-only");
    assert_eq!(
        (alice.write(secret, 0, b"x", UNSTABLE), alice.remove(home, "secret")),
        (Err(NFS3ERR_ROFS), Err(NFS3ERR_ROFS))
    );
    assert_eq!(alice.read(secret).unwrap(), b"friday");
    fixture.cluster.cli(1).ok("export update home --clients 192.0.2.0/24");
    assert_eq!((alice.read(secret), alice.mount("/home")), (Err(NFS3ERR_ACCES), Err("MNT3ERR_ACCES".to_owned())));
    fixture.cluster.cli(1).ok("export delete home");
    fixture.cluster.cli(1).ok("export create home /home --nfs --insecure --clients 127.0.0.1/32");
    assert_eq!(alice.read(secret), Err(NFS3ERR_STALE), "a new export does not revive old handles");
}

fn handles_do_not_pass_a_closed_ancestor(fixture: &Fixture, export: &nfs_fh3) {
    let (root, bob) = (fixture.client(1, 0), fixture.client(1, 1001));
    let above = root.mkdir(export, "above").unwrap();
    let mounted = root.mkdir(&above, "mounted").unwrap();
    let file = root.create(&mounted, "file", 0o666).unwrap();
    bob.write(&file, 0, b"open", FILE_SYNC).unwrap();
    root.set_attributes(&above, mode(0o700)).unwrap();
    assert_eq!(bob.read(&file), Err(NFS3ERR_ACCES));
    assert_eq!(bob.write(&file, 0, b"shut", FILE_SYNC).err(), Some(NFS3ERR_ACCES));
    assert_eq!(bob.create(&mounted, "new", 0o644), Err(NFS3ERR_ACCES));
    assert_eq!(bob.access(&file), 0);
    assert_eq!(bob.lookup(&above, "mounted"), Err(NFS3ERR_ACCES));
    fixture.cluster.cli(1).ok("snapshot create closed");
    assert_eq!(bob.lookup(&mounted, ".snapshot/closed/file"), Err(NFS3ERR_ACCES));
}

fn new_files_inherit_whatever_the_umask(fixture: &Fixture) {
    let cli = fixture.cluster.cli(1);
    std::fs::create_dir_all(fixture.cluster.path("local/deep")).unwrap();
    std::fs::write(fixture.cluster.path("local/deep/put"), "").unwrap();
    cli.all_ok(&[
        "group create finance",
        "user create ann --uid 2001 --group finance",
        "user create bob --uid 2002 --group finance",
        "user create carl --uid 2003",
        "export create finance /finance --nfs --insecure --clients 127.0.0.0/8 --allow group:finance=write --allow user:carl=read",
        "fs mkdir /finance/made",
        "fs put -r DIR/local/. /finance",
    ]);
    std::fs::create_dir(fixture.cluster.path("local/later")).unwrap();
    std::fs::write(fixture.cluster.path("local/later/synced"), "").unwrap();
    assert_eq!(cli.json("fs sync DIR/local /finance")["updated"], 0);
    let [ann, bob, carl, outsider] = [2001, 2002, 2003, 2004].map(|uid| fixture.client(1, uid));
    let share = fixture.client(1, 0).mount("/finance").unwrap();
    ann.create(&share, "plain", 0o644).unwrap();
    ann.create(&ann.lookup(&share, "made").unwrap(), "inner", 0o644).unwrap();
    let exclusive = ann.create_with(&share, "exclusive", createhow3::EXCLUSIVE(createverf3([1; 8]))).unwrap();
    ann.set_attributes(&exclusive, sattr3 { mtime: set_mtime::SET_TO_SERVER_TIME, ..mode(0o644) }).unwrap();
    for path in ["plain", "exclusive", "made/inner", "deep/put", "later/synced"] {
        let file = ann.lookup(&share, path).unwrap();
        let granted = [&bob, &carl, &outsider].map(|user| user.access(&file));
        assert_eq!(granted, [ACCESS3_READ | ACCESS3_MODIFY | ACCESS3_EXTEND, ACCESS3_READ, 0], "{path}");
    }
    assert_eq!(outsider.lookup(&share, "plain"), Err(NFS3ERR_ACCES));
    assert_eq!(bob.access(&ann.create(&share, "private", 0o600).unwrap()), 0);
    ann.set_attributes(&exclusive, mode(0o640)).unwrap();
    assert_eq!(bob.access(&exclusive), ACCESS3_READ, "a later chmod limits the entries");
    cli.ok("export update finance --disallow user:carl");
    assert_eq!(carl.read(&exclusive), Err(NFS3ERR_ACCES));
    cli.ok("export update finance --allow group:finance=read");
    assert_eq!(ann.access(&exclusive), ACCESS3_READ, "the list binds the owner");
    assert!(ann.set_attributes(&exclusive, mode(0o666)).is_err());
    cli.ok("group remove finance ann");
    assert_eq!(ann.read(&exclusive), Err(NFS3ERR_ACCES));
}
