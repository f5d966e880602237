//! NFSv4.1 and 4.2: sessions, confinement, opens and locks, and their move to another node.

use nfs3_types::xdr_codec::Void;
use sim::cluster::{eventually, simulate};

use super::Fixture;
use super::client4::{BOTH, COMPOUND, File, READ, Session, WRITE, compound, op, opcode, put};

const NOENT: u32 = 2;
const NXIO: u32 = 6;
const ACCESS: u32 = 13;
const XDEV: u32 = 18;
const INVAL: u32 = 22;
const ROFS: u32 = 30;
const STALE: u32 = 70;
const NOTSUPP: u32 = 10_004;
const DELAY: u32 = 10_008;
const DENIED: u32 = 10_010;
const LOCKED: u32 = 10_012;
const SHARE_DENIED: u32 = 10_015;
const MINOR_VERS_MISMATCH: u32 = 10_021;
const BAD_STATEID: u32 = 10_025;
const NO_GRACE: u32 = 10_033;
const RECLAIM_BAD: u32 = 10_034;
const BADXDR: u32 = 10_036;
const OPENMODE: u32 = 10_038;
const BADNAME: u32 = 10_041;
const OP_ILLEGAL: u32 = 10_044;
const BADSESSION: u32 = 10_052;
const SEQ_MISORDERED: u32 = 10_063;
const OP_NOT_IN_SESSION: u32 = 10_071;
const SEQ_FALSE_RETRY: u32 = 10_076;
const NOXATTR: u32 = 10_095;

#[test]
fn one_node_serves_version_4() {
    simulate(|| {
        let fixture = Fixture::new(1);
        assert_eq!(Session::register(fixture.client(1, 0), "early", 1).err(), Some(ACCESS), "no export admits it");
        fixture.export("home");
        let mut session = Session::new(fixture.client(1, 1000), "one");
        let home = session.lookup("home").unwrap();
        a_slot_replays_its_reply(&mut session, &home);
        holes_clones_and_extended_attributes(&fixture, &mut session, &home);
        exports_confine_clients(&fixture, &mut session, &home);
        default_acl_overrides_the_umask(&fixture, &mut session, &home);
        malformed_requests_are_rejected(&mut session, &home);
        locks_end_with_their_export(&fixture);
        blocked_user_can_only_release(&fixture);
        blocked_address_loses_its_session(&fixture);
        clients_are_limited_for_each_address(&fixture);
    });
}

fn a_slot_replays_its_reply(session: &mut Session, home: &[u8]) {
    session.open(home, "once", WRITE, 0).unwrap();
    let remove = [put(home), op(opcode::REMOVE).opaque("once")];
    let first = session.call(&remove).unwrap();
    session.sequence -= 1;
    assert_eq!(session.call(&remove), Ok(first));
    session.sequence -= 1;
    assert_eq!(session.call(&[put(home), op(opcode::REMOVE).opaque("other")]), Err(SEQ_FALSE_RETRY));
    assert_eq!(session.call(&remove), Err(NOENT));
    session.sequence += 1;
    assert_eq!(session.call(&remove), Err(SEQ_MISORDERED));
    session.sequence -= 2;
}

fn holes_clones_and_extended_attributes(fixture: &Fixture, session: &mut Session, home: &[u8]) {
    const DATA: u32 = 0;
    const HOLE: u32 = 1;
    const SETXATTR4_EITHER: u32 = 0;
    const KIB_128: u64 = 128 << 10;
    let file = session.open(home, "sparse", BOTH, 0).unwrap();
    let mut data = vec![7; 3 * KIB_128 as usize];
    session.write(&file, 0, &data).unwrap();
    session.call(&[put(&file.handle), op(opcode::DEALLOCATE).raw(&file.state).longs(&[KIB_128, KIB_128])]).unwrap();
    data[KIB_128 as usize..2 * KIB_128 as usize].fill(0);
    let mut seek = |offset, what| {
        let results =
            session.call(&[put(&file.handle), op(opcode::SEEK).raw(&file.state).longs(&[offset]).words(&[what])])?;
        Ok(u64::from_be_bytes(results.0[4..].try_into().unwrap()))
    };
    assert_eq!(
        [seek(0, HOLE), seek(KIB_128, DATA), seek(3 * KIB_128, DATA)],
        [Ok(KIB_128), Ok(2 * KIB_128), Err(NXIO)]
    );

    let copy = session.open(home, "copy", BOTH, 0).unwrap();
    let clone = |offset| {
        let clone = op(opcode::CLONE).raw(&file.state).raw(&copy.state).longs(&[offset, 0, 0]);
        [put(&file.handle), op(opcode::SAVEFH), put(&copy.handle), clone]
    };
    assert_eq!(session.call(&clone(1)), Err(INVAL));
    session.call(&clone(0)).unwrap();
    assert!(session.read(&copy).unwrap() == data);

    let get = [put(&file.handle), op(opcode::GETXATTR).opaque("color")];
    let set = [put(&file.handle), op(opcode::SETXATTR).words(&[SETXATTR4_EITHER]).opaque("color").opaque("blue")];
    assert_eq!(session.call(&get), Err(NOXATTR));
    session.call(&set).unwrap();
    let mut other = Session::new(fixture.client(1, 2000), "other");
    assert_eq!(other.call(&get).unwrap().opaque(), b"blue");
    assert_eq!(other.call(&set), Err(ACCESS));
    let mode_600 = op(opcode::SETATTR).raw(&[0; 16]).mode(0o600);
    session.call(&[put(&file.handle), mode_600]).unwrap();
    assert_eq!(other.call(&get), Err(ACCESS));
    assert_eq!(other.open(home, "sparse", READ, 0), Err(ACCESS));
    assert_eq!(other.read(&file), Err(BAD_STATEID));
    assert_eq!(other.read(&File { state: vec![0xff; 16], ..file.clone() }), Err(ACCESS));

    let read_only = other.open(home, "copy", READ, 0).unwrap();
    assert_eq!(other.write(&read_only, 0, b"x"), Err(OPENMODE));
    session.close(&copy);
    session.call(&[put(home), op(opcode::REMOVE).opaque("copy")]).unwrap();
    assert!(other.read(&read_only).unwrap() == data, "an open file outlives its name");
    other.close(&read_only);
    assert_eq!(other.read(&File { state: vec![0; 16], ..read_only }), Err(STALE));
}

fn exports_confine_clients(fixture: &Fixture, session: &mut Session, home: &[u8]) {
    let cli = fixture.cluster.cli(1);
    cli.all_ok(&[
        "fs mkdir /plain /far /secure /deep /deep/hidden /deep/squashed /home/inner",
        "export create plain /plain",
        "export create far /far --nfs --insecure --clients 192.0.2.0/24",
        "export create secure /secure --nfs --clients 127.0.0.0/8",
        "export create squashed /deep/squashed --nfs --insecure --clients 127.0.0.0/8",
        "export create inner /home/inner --nfs --insecure --clients 127.0.0.0/8 --read-only --no-root-squash",
        "snapshot create monday",
    ]);
    let mut root = Session::new(fixture.client(1, 0), "root");
    let top = root.lookup("").unwrap();
    let deep = root.lookup("deep").unwrap();
    assert_eq!(root.list(&top), ["deep", "home"]);
    assert_eq!(root.list(&deep), ["squashed"]);
    for hidden in ["plain", "far", "secure", "deep/hidden", "absent", ".snapshot"] {
        assert_eq!(root.lookup(hidden), Err(NOENT), "{hidden}");
    }
    assert_eq!(root.lookup("home/.."), Err(BADNAME));
    assert_eq!(root.call(&[put(home), op(opcode::LOOKUPP), op(opcode::GETFH)]).unwrap().opaque(), top);
    let squashed = root.lookup("deep/squashed").unwrap();
    let inner = root.lookup("home/inner").unwrap();
    let snapshot = root.lookup("home/.snapshot/monday").unwrap();
    assert_eq!(root.open(&squashed, "new", WRITE, 0), Err(ACCESS));
    assert_eq!(root.open(&inner, "new", WRITE, 0), Err(ROFS));
    assert_eq!(root.open(&snapshot, "sparse", WRITE, 0), Err(ROFS));
    let old = root.open(&snapshot, "sparse", READ, 0).unwrap();
    assert_eq!(root.read(&old).unwrap().len(), 384 << 10);
    assert_eq!(
        root.call(&[put(home), op(opcode::SAVEFH), put(&squashed), op(opcode::RENAME).opaque("sparse").opaque("x")]),
        Err(XDEV)
    );

    let file = session.open(home, "leaving", BOTH, 0).unwrap();
    cli.ok("fs mv /home/leaving /plain/left");
    assert_eq!(session.read(&file), Err(STALE));
    cli.ok("fs rm /plain/left");
    assert_eq!(session.read(&file), Err(STALE), "it was outside the export when it lost its name");
    cli.ok("export update squashed --no-nfs");
    assert_eq!(root.call(&[put(&squashed)]), Err(ACCESS));
    assert_eq!(root.call(&[put(&deep)]), Err(STALE));
}

fn default_acl_overrides_the_umask(fixture: &Fixture, session: &mut Session, home: &[u8]) {
    const CREATE: u32 = 6;
    const NF4DIR: u32 = 2;
    const MODE_UMASK: [u32; 4] = [3, 0, 0, 1 << (81 - 64)];
    let values = [0o777_u32, 0o077].map(u32::to_be_bytes).concat();
    fixture.cluster.cli(1).all_ok(&["fs mkdir -m 700 /home/team", "fs acl /home/team --set user:1000=write"]);
    let team = session.lookup("home/team").unwrap();
    let v3 = fixture.client(1, 0);
    for (parent, path, mode) in [(home, "masked", 0o700), (&team[..], "team/masked", 0o770)] {
        let create = op(CREATE).words(&[NF4DIR]).opaque("masked").words(&MODE_UMASK).opaque(&values);
        session.call(&[put(parent), create]).unwrap();
        assert_eq!(v3.stat(&v3.lookup(&v3.mount("/home").unwrap(), path).unwrap()).unwrap().mode, mode, "{path}");
    }
    let set = op(opcode::SETATTR).raw(&[0; 16]).words(&MODE_UMASK).opaque(&values);
    assert_eq!(session.call(&[put(&team), set]), Err(INVAL));
}

fn malformed_requests_are_rejected(session: &mut Session, home: &[u8]) {
    assert_eq!(compound(&session.rpc, 0, &[op(opcode::PUTROOTFH)]), Err(MINOR_VERS_MISMATCH));
    assert_eq!(compound(&session.rpc, 1, &[op(opcode::PUTROOTFH)]), Err(OP_NOT_IN_SESSION));
    assert_eq!(session.call(&[op(opcode::REMOVEXATTR + 1)]), Err(OP_ILLEGAL));
    assert_eq!(session.call(&[op(opcode::LAYOUTGET)]), Err(NOTSUPP));
    assert_eq!(session.call(&[op(opcode::PUTFH).words(&[u32::MAX])]), Err(BADXDR));
    assert_eq!(session.call(&[op(opcode::TEST_STATEID).words(&[u32::MAX])]), Err(BADXDR));
    let truncated = session.rpc.record(COMPOUND, &Void);
    assert!(format!("{:?}", session.rpc.exchange(&truncated).unwrap().0).contains("GARBAGE_ARGS"));

    let file = session.open(home, "target", BOTH, 0).unwrap();
    let seed = testkit::seed();
    for round in 0..400 {
        let words: Vec<_> = (0..seed.below(24)).map(|_| [0, 0, 1, 2, 4, u32::MAX][seed.below(6) as usize]).collect();
        let state: &[u8] = if round % 2 == 0 { &file.state } else { &[] };
        let operation = op(opcode::ACCESS + seed.below((opcode::REMOVEXATTR - opcode::ACCESS + 1).into()) as u32)
            .raw(state)
            .words(&words);
        let _ = session.call(&[put(if round % 4 == 1 { home } else { &file.handle }), op(opcode::SAVEFH), operation]);
    }
    assert_eq!(session.lookup("home").unwrap(), home);
}

fn locks_end_with_their_export(fixture: &Fixture) {
    fixture.export("brief");
    let mut session = Session::new(fixture.client(1, 0), "evicted");
    let [kept, lost] = ["home", "brief"].map(|export| {
        let directory = session.lookup(export).unwrap();
        let file = session.open(&directory, "held", BOTH, 0).unwrap();
        session.lock(&file, 0, false).unwrap();
        file
    });
    let cli = fixture.cluster.cli(1);
    cli.ok("export delete brief");
    // The client keeps committing elsewhere, so its session needs no renewal.
    eventually("the client to lose its session", || session.lock(&kept, 0, false) == Err(BADSESSION));
    let mut session = Session::register(fixture.client(1, 0), "evicted", 1).unwrap();
    assert_eq!(session.reclaim(&lost, BOTH), Err(STALE));
    let kept = session.reclaim(&kept, BOTH).unwrap();
    session.lock(&kept, 0, true).unwrap();
    session.reclaim_complete();
    assert_eq!(
        ["home", "brief"].map(|export| cli.ok(&format!("fs locks /{export}/held")).contains("NFS client")),
        [true, false]
    );
}

fn blocked_user_can_only_release(fixture: &Fixture) {
    fixture.export("guarded");
    let cli = fixture.cluster.cli(1);
    let mut bob = Session::new(fixture.client(1, 3001), "bob");
    let directory = bob.lookup("guarded").unwrap();
    let file = bob.open(&directory, "draft", BOTH, 0).unwrap();
    let locks = bob.lock(&file, 0, false).unwrap();
    bob.write(&file, 0, b"accepted").unwrap();
    for command in ["fs open /guarded/draft", "audit --files --path /guarded/draft --action create"] {
        let rows = cli.rows(command);
        assert!(rows.iter().any(|row| row["uid"] == 3001 && row["protocol"] == "nfs"), "{command}: {rows:?}");
    }

    cli.ok("user block 3001");
    let refusals = [
        bob.write(&file, 0, b"x").err(),
        bob.read(&file).err(),
        bob.lock(&file, 20, false).err(),
        bob.open(&directory, "draft", READ, 0).err(),
        bob.open(&directory, "new", WRITE, 0).err(),
        bob.call(&[put(&file.handle), op(opcode::SETATTR).raw(&[0; 16]).mode(0o600)]).err(),
        bob.call(&[put(&directory), op(opcode::REMOVE).opaque("draft")]).err(),
    ];
    assert_eq!(refusals, [Some(ACCESS); 7]);
    bob.unlock(&file, &locks, 0).unwrap();
    bob.close(&file);
    assert_eq!(cli.ok("fs cat /guarded/draft"), "accepted");
    cli.ok("user unblock 3001");
    bob.open(&directory, "new", WRITE, 0).unwrap();
}

fn blocked_address_loses_its_session(fixture: &Fixture) {
    let mut session = Session::new(fixture.client(1, 3002), "blocked host");
    let directory = session.lookup("guarded").unwrap();
    let file = session.open(&directory, "notes", BOTH, 0).unwrap();
    session.lock(&file, 0, false).unwrap();
    fixture.cluster.cli(1).ok("export update guarded --block 127.0.0.1");
    assert!(matches!(session.write(&file, 0, b"x"), Err(ACCESS | BADSESSION)));
    eventually("the client to lose its session", || session.lookup("") == Err(BADSESSION));
    let mut session = Session::register(fixture.client(1, 3002), "blocked host", 1).unwrap();
    assert_eq!(session.reclaim(&file, BOTH), Err(ACCESS));
    assert_eq!(session.lookup("guarded"), Err(NOENT));
}

fn clients_are_limited_for_each_address(fixture: &Fixture) {
    let rpc = fixture.client(1, 0);
    let register = |number: u32| {
        compound(&rpc, 2, &[op(opcode::EXCHANGE_ID).longs(&[1]).opaque(number.to_string()).words(&[0, 0, 0])])
    };
    assert_eq!((0..=256).find_map(|number| register(number).err()), Some(DELAY));
}

#[test]
fn opens_and_locks_hold_on_every_node_and_survive_one() {
    simulate(|| {
        let mut fixture = Fixture::new(3);
        fixture.export("home");
        let mut rival = Session::new(fixture.client(3, 0), "rival");
        let home = rival.lookup("home").unwrap();
        share_reservations(&fixture, &mut rival, &home);
        a_restarted_client_loses_its_locks(&fixture, &mut rival, &home);
        a_client_moves_between_nodes(&mut fixture, &mut rival, &home);
    });
}

fn share_reservations(fixture: &Fixture, remote: &mut Session, home: &[u8]) {
    let mut holder = Session::new(fixture.client(1, 0), "holder");
    let mut local = Session::new(fixture.client(1, 0), "local");
    let reserved = holder.open(home, "reserved", BOTH, WRITE).unwrap();
    for other in [&mut local, &mut *remote] {
        assert_eq!(other.open(home, "reserved", WRITE, 0), Err(SHARE_DENIED));
        assert_eq!(other.open(home, "reserved", READ, WRITE), Err(SHARE_DENIED));
        assert_eq!(other.write(&File { state: vec![0; 16], ..reserved.clone() }, 0, b"x"), Err(LOCKED));
        let reading = other.open(home, "reserved", READ, 0).unwrap();
        other.close(&reading);
    }
    holder.close(&reserved);
    local.open(home, "reserved", READ, 0).unwrap();
    let writing = remote.open(home, "reserved", WRITE, 0).unwrap();
    assert_eq!(holder.open(home, "reserved", READ, WRITE), Err(SHARE_DENIED));
    remote.close(&writing);
    holder.open(home, "reserved", READ, WRITE).unwrap();
}

fn a_restarted_client_loses_its_locks(fixture: &Fixture, rival: &mut Session, home: &[u8]) {
    let mut before = Session::new(fixture.client(1, 0), "restarting");
    let file = before.open(home, "restarted", BOTH, 0).unwrap();
    before.lock(&file, 0, false).unwrap();
    let wanted = rival.open(home, "restarted", BOTH, 0).unwrap();
    assert_eq!(rival.lock(&wanted, 5, false), Err(DENIED));
    let mut after = Session::register(fixture.client(1, 0), "restarting", 2).unwrap();
    assert_eq!(after.reclaim(&file, BOTH), Err(NO_GRACE));
    rival.lock(&wanted, 5, false).unwrap();
}

fn a_client_moves_between_nodes(fixture: &mut Fixture, rival: &mut Session, home: &[u8]) {
    let mut first = Session::new(fixture.client(2, 0), "moving");
    let file = first.open(home, "locked", BOTH, 0).unwrap();
    let forgotten = first.open(home, "forgotten", BOTH, 0).unwrap();
    first.lock(&file, 10, false).unwrap();
    let first_locks = first.lock(&file, 0, false).unwrap();
    first.lock(&forgotten, 0, false).unwrap();
    let wanted = rival.open(home, "locked", BOTH, 0).unwrap();
    let unopened = rival.open(home, "unopened", BOTH, 0).unwrap();

    // The first node stays alive, and must no longer change the client's state.
    let mut second = Session::register(fixture.client(1, 0), "moving", 1).unwrap();
    assert_eq!(second.scope, first.scope);
    let file = second.reclaim(&file, BOTH).unwrap();
    assert_eq!(second.reclaim(&unopened, BOTH), Err(RECLAIM_BAD));
    assert_eq!(second.lock(&file, 15, true), Err(RECLAIM_BAD));
    second.lock(&file, 0, true).unwrap();
    second.reclaim_complete();
    assert!(matches!(first.unlock(&file, &first_locks, 0), Err(DELAY | BADSESSION)));
    assert_eq!(first.lookup("home"), Err(BADSESSION));
    assert_eq!(rival.lock(&wanted, 0, false), Err(DENIED));
    let released = rival.open(home, "forgotten", BOTH, 0).unwrap();
    rival.lock(&released, 0, false).unwrap();
    rival.lock(&wanted, 10, false).expect("a range that was not reclaimed is free");

    let verifier = second.write(&file, 0, b"unstable").unwrap();
    fixture.cluster.node(1).kill().unwrap();
    eventually("a new leader", || rival.lock(&wanted, 100, false).is_ok());
    assert_eq!(rival.lock(&wanted, 0, false), Err(DENIED));
    let mut third = Session::register(fixture.client(2, 0), "moving", 1).unwrap();
    let file = third.reclaim(&file, BOTH).unwrap();
    let locks = third.lock(&file, 0, true).unwrap();
    third.reclaim_complete();
    assert_ne!(third.write(&file, 0, b"unstable").unwrap(), verifier, "the client must send its writes again");
    assert_eq!(rival.lock(&wanted, 0, false), Err(DENIED));
    third.unlock(&file, &locks, 0).unwrap();
    rival.lock(&wanted, 0, false).unwrap();
    assert_eq!(rival.read(&wanted).unwrap(), b"unstable");
}
