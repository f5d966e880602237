//! NFSv4 opens are committed before their replies, and closes afterwards.

use nfs3_types::nfs3::stable_how::FILE_SYNC;
use sim::cluster::simulate;

use super::Fixture;
use super::client4::{BOTH, File, READ, Session, WRITE};

const STALE: u32 = 70;
const SHARE_DENIED: u32 = 10_015;

#[test]
fn handles_protect_their_files() {
    simulate(|| {
        let mut fixture = Fixture::new(3);
        fixture.export("home");
        a_new_open_counts_on_its_node(&fixture);
        a_read_only_open_counts_everywhere_at_once(&fixture);
        a_create_counts_everywhere_at_once(&fixture);
        clients_recover_from_a_crash(&mut fixture);
    });
}

/// Opens a new file, which holds its name, for reading through node 2.
fn open_for_reading(fixture: &Fixture, name: &str) -> (Session, File) {
    let writer = fixture.client(1, 0);
    let file = writer.create(&writer.mount("/home").unwrap(), name, 0o666).unwrap();
    writer.write(&file, 0, name.as_bytes(), FILE_SYNC).unwrap();
    open(fixture, name, READ)
}

fn open(fixture: &Fixture, name: &str, access: u32) -> (Session, File) {
    let mut session = Session::new(fixture.client(2, 1000), name);
    let home = session.lookup("home").unwrap();
    let file = session.open(&home, name, access, 0).unwrap();
    (session, file)
}

fn remove_through(fixture: &Fixture, node: usize, name: &str) {
    let client = fixture.client(node, 0);
    client.remove(&client.mount("/home").unwrap(), name).unwrap();
}

fn a_new_open_counts_on_its_node(fixture: &Fixture) {
    let mut rival = Session::new(fixture.client(2, 0), "rival");
    let (mut reader, file) = open_for_reading(fixture, "replaced");
    let home = rival.lookup("home").unwrap();
    assert_eq!(rival.open(&home, "replaced", WRITE, READ), Err(SHARE_DENIED));
    let successor = rival.open(&home, "successor", WRITE, 0).unwrap();
    let home = rival.rpc.mount("/home").unwrap();
    rival.rpc.rename((&home, "successor"), (&home, "replaced")).unwrap();
    assert_eq!(reader.read(&file).unwrap(), b"replaced");

    rival.close(&successor);
    remove_through(fixture, 2, "replaced");
    assert_eq!(rival.read(&File { state: vec![0; 16], ..successor }), Err(STALE), "a closed file is freed at once");
}

fn a_read_only_open_counts_everywhere_at_once(fixture: &Fixture) {
    let (mut reader, file) = open_for_reading(fixture, "read");
    assert_eq!(fixture.cluster.cli(1).json("fs open /home/read")["uid"], 1000);
    remove_through(fixture, 3, "read");
    assert_eq!(reader.read(&file).unwrap(), b"read");
}

fn a_create_counts_everywhere_at_once(fixture: &Fixture) {
    let (mut creator, file) = open(fixture, "created", BOTH);
    remove_through(fixture, 3, "created");
    creator.write(&file, 0, b"kept").unwrap();
    creator.commit(&file).unwrap();
    assert_eq!(creator.read(&file).unwrap(), b"kept");
}

fn clients_recover_from_a_crash(fixture: &mut Fixture) {
    let (mut writer, closed) = open(fixture, "closed", WRITE);
    writer.write(&closed, 0, b"stable").unwrap();
    writer.commit(&closed).unwrap();
    let (_, file) = open_for_reading(fixture, "reclaimed");
    writer.close(&closed);
    fixture.cluster.node(2).kill().unwrap();
    let cli = fixture.cluster.cli(1);
    assert_eq!(cli.ok("fs cat /home/closed"), "stable");

    let mut reader = Session::register(fixture.client(3, 1000), "reclaimed", 1).unwrap();
    let file = reader.reclaim(&file, READ).unwrap();
    reader.reclaim_complete();
    assert_eq!(reader.read(&file).unwrap(), b"reclaimed");
}
