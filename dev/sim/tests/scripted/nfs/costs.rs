//! The commits and requests that it takes to create and read files.

use std::time::Duration;

use nfs3_types::nfs3::stable_how::UNSTABLE;
use nfs3_types::nfs3::{NFS_PROGRAM, READ3args, READ3res};
use sim::cluster::{simulate, sleep};

use super::Fixture;
use super::client::status;
use super::client4::{READ, Session, WRITE, op, opcode, put};

/// More than the commits of all periodic work during a measurement, which the averages round away.
const FILES: u64 = 50;
const COMMITS: &str = "holdfast_raft_proposed_entries_total";
const DATA: &[u8] = b"some data";

/// The averages for one file.
#[derive(Debug, PartialEq)]
struct Cost {
    commits: u64,
    /// Requests of the gateway for names, attributes or extents.
    fetches: u64,
}

fn total(fixture: &Fixture, metric: &str) -> u64 {
    fixture.cluster.nodes().iter().map(|node| node.metric(metric).unwrap()).sum()
}

fn total_fetches(fixture: &Fixture) -> u64 {
    let metric = |method| format!("holdfast_grpc_requests_total{{method=\"/holdfast.v1.Namespace/{method}\"}}");
    ["Lookup", "Describe", "ListExtents"].into_iter().map(|method| total(fixture, &metric(method))).sum()
}

/// Includes the commits that follow the replies.
fn cost(fixture: &Fixture, prefix: &str, mut work: impl FnMut(&str)) -> Cost {
    let commits = total(fixture, COMMITS);
    let fetches = total_fetches(fixture);
    (0..FILES).for_each(|number| work(&format!("{prefix}-{number}")));
    sleep(Duration::from_secs(1));
    Cost { commits: (total(fixture, COMMITS) - commits) / FILES, fetches: (total_fetches(fixture) - fetches) / FILES }
}

#[test]
fn a_file_takes_at_most_three_commits_to_create_and_one_to_read() {
    simulate(|| {
        let fixture = Fixture::new(3);
        fixture.export("home");
        version_3(&fixture);
        version_4(&fixture);
        concurrent_opens_of_one_client_share_commits(&fixture);
    });
}

fn version_3(fixture: &Fixture) {
    let writer = fixture.client(2, 1000);
    let home = writer.mount("/home").unwrap();
    let create = cost(fixture, "three", |name| {
        let file = writer.create(&home, name, 0o644).unwrap();
        let verifier = writer.write(&file, 0, DATA, UNSTABLE).unwrap();
        assert_eq!(writer.commit(&file), Ok(verifier));
    });
    assert_eq!(create, Cost { commits: 2, fetches: 0 });

    let reader = fixture.client(3, 1000);
    let read =
        cost(fixture, "three", |name| assert_eq!(reader.read(&reader.lookup(&home, name).unwrap()).unwrap(), DATA));
    assert_eq!(read, Cost { commits: 0, fetches: 0 });

    let remove = cost(fixture, "three", |name| writer.remove(&home, name).unwrap());
    assert_eq!(remove, Cost { commits: 1, fetches: 0 });
}

fn version_4(fixture: &Fixture) {
    let mut writer = Session::new(fixture.client(2, 1000), "writer");
    let home = writer.lookup("home").unwrap();
    let create = cost(fixture, "four", |name| {
        let file = writer.open(&home, name, WRITE, 0).unwrap();
        writer.write(&file, 0, DATA).unwrap();
        writer.commit(&file).unwrap();
        writer.close(&file);
        writer.call(&[put(&file.handle), op(opcode::SETATTR).raw(&[0; 16]).mode(0o640)]).unwrap();
    });
    assert_eq!(create, Cost { commits: 3, fetches: 0 });
    assert!(fixture.cluster.cli(1).rows("fs open /home").is_empty());

    let mut reader = Session::new(fixture.client(3, 1000), "reader");
    let read = cost(fixture, "four", |name| {
        let file = reader.open(&home, name, READ, 0).unwrap();
        assert_eq!(reader.read(&file).unwrap(), DATA);
        reader.close(&file);
    });
    assert_eq!(read, Cost { commits: 1, fetches: 0 });
}

fn concurrent_opens_of_one_client_share_commits(fixture: &Fixture) {
    let names: Vec<_> = (0..30).map(|number| format!("concurrent-{number}")).collect();
    for owner in ["creating", "opening"] {
        let mut session = Session::new(fixture.client(2, 1000), owner);
        let home = session.lookup("home").unwrap();
        let before = total(fixture, COMMITS);
        session.open_concurrently(&home, &names);
        let commits = total(fixture, COMMITS) - before;
        assert!(commits < names.len() as u64, "{owner}: {commits} commits");
    }
    sleep(Duration::from_secs(1));
    assert_eq!(fixture.cluster.cli(1).rows("fs open /home").len(), 2 * names.len());
}

#[test]
fn virtual_disk_is_listed_once_and_looks_thin() {
    const PAGE: usize = 4096;
    simulate(|| {
        let fixture = Fixture::new(1);
        let home = fixture.export("home");
        let client = fixture.client(1, 1000);
        let disk = client.create(&home, "disk", 0o644).unwrap();
        let read = |offset| {
            let arguments = READ3args { file: disk.clone(), offset, count: PAGE as u32 };
            status(client.nfs::<READ3res<'static>>(NFS_PROGRAM::NFSPROC3_READ, &arguments)).unwrap().data.to_vec()
        };
        client.write(&disk, 1 << 40, &[0; PAGE], UNSTABLE).unwrap();
        client.commit(&disk).unwrap();
        let before = total_fetches(&fixture);
        for round in 1..=100_u8 {
            client.write(&disk, u64::from(round) << 30, &[round; PAGE], UNSTABLE).unwrap();
            client.commit(&disk).unwrap();
            let earlier = round.div_ceil(2);
            assert!(read(u64::from(earlier) << 30) == [earlier; PAGE], "round {round}");
        }
        let fetches = total_fetches(&fixture) - before;
        assert!(fetches <= 10, "{fetches} requests for attributes and extents");
        assert_eq!(client.stat(&disk).unwrap().used, 101 * PAGE as u64);
        let stat = fixture.cluster.cli(1).json("fs stat /home/disk");
        assert_eq!((&stat["allocated_bytes"], &stat["extents"]), (&(101 * PAGE).into(), &101.into()));
    });
}
