//! Snapshot reads are served by any node, at a cost that does not depend on the number of snapshots.

use std::pin::pin;
use std::time::Duration;

use futures::future::try_join_all;
use rollback::TreeCopy;
use runtime::{Clock, Tasks};
use rustix::io::Errno;
use types::{Change, Create, Lin, Name};
use vfs::{DirectoryReader, FrontEnd, Node, Vfs};

use super::attribution::{Office, name, user};
use crate::harness::{Daemons, content, find, get_at, new_file, put, remove, simulate, small};
use crate::lifecycle::shutdown::{large_batch, wait_for_request};
use crate::proxy::Proxy;

#[test]
fn snapshot_is_readable_without_quorum() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let client = daemons.client(2).await;
        let session = client.open_session("test").await.unwrap();
        session.create_small_files(vec![small("small", b"a few bytes")]).await.unwrap();
        let lin = find(&client, "small").await;
        let snapshot = client.create_snapshot("before").await.unwrap().id;
        remove(&session, "small").await.unwrap();
        // This read waits until the node has applied the snapshot.
        assert_eq!(get_at(&client, lin, Some(snapshot)).await.unwrap(), b"a few bytes");
        daemons.kill(0).await;
        daemons.kill(1).await;
        assert_eq!(get_at(&client, lin, Some(snapshot)).await.unwrap(), b"a few bytes");
    });
}

#[test]
fn resumed_restore_accepts_only_its_own_files_and_removes_unfinished_ones() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();
        for name in ["kept", "replaced"] {
            put(&session, name, &content(1, 100_000)).await;
        }
        let snapshot = client.create_snapshot("before").await.unwrap().id;
        let restore = async |resume| {
            let source = client::FilePath::new("/").unwrap();
            let destination = client::FilePath::new("/copy").unwrap();
            let mut restore = TreeCopy::start(&session, snapshot, &source, &destination, resume, None).await.unwrap();
            while restore.step().await.unwrap() {}
            restore.restored().clone()
        };
        assert_eq!(restore(false).await.counts.files, 2);
        let copy = find(&client, "copy").await;
        let (entries, _) = client.read_entries(copy, None, 10, None).await.unwrap();
        session.write_at(entries[1].lin, 0, b"other".as_slice().into(), None).await.unwrap();
        let unfinished = Create::new(copy, Name::new(".holdfast-put-1").unwrap(), new_file());
        session.execute_one("create", Change::Create(unfinished)).await.unwrap();

        let resumed = restore(true).await;
        assert_eq!((resumed.counts.files, resumed.failed), (1, 1), "{resumed:?}");
        assert!(resumed.failures[0].to_string().contains("replaced"), "{resumed:?}");
        assert_eq!(client.read_entries(copy, None, 10, None).await.unwrap().0.len(), entries.len());
    });
}

/// Starts a cluster whose nodes reach each other through proxies.
async fn start_with_proxies() -> (Daemons, Vec<Proxy>) {
    let mut daemons = Daemons::prepare(3, "");
    let mut proxies = Vec::new();
    for number in 0..3 {
        let port = daemons.node(number).port();
        let (proxy, front) = Proxy::to_port(port).await;
        let advertise = |port: u16| format!("advertise = \"127.0.0.1:{port}\"");
        daemons.reconfigure(number, &advertise(port), &advertise(front));
        daemons.spawn(number);
        proxies.push(proxy);
    }
    daemons.form().await;
    (daemons, proxies)
}

#[test]
fn lagging_node_serves_snapshot_after_catching_up() {
    simulate(async || {
        let (daemons, proxies) = start_with_proxies().await;
        let leader = daemons.leader().await;
        let behind = (leader + 1) % 3;
        let lagging = daemons.client(behind).await;
        let at_leader = daemons.client(leader).await;
        let session = at_leader.open_session("test").await.unwrap();

        proxies[behind].stall();
        // This entry stalls, and all later ones behind it.
        let made = session.execute(large_batch()).await.unwrap();
        assert!(made.iter().all(Result::is_ok), "{made:?}");
        session.create_small_files(vec![small("small", b"a few bytes")]).await.unwrap();
        let lin = find(&at_leader, "small").await;
        let snapshot = at_leader.create_snapshot("before").await.unwrap().id;
        let mut reading = pin!(get_at(&lagging, lin, Some(snapshot)));
        tokio::select! {
            answer = &mut reading => panic!("the node cannot have the snapshot: {answer:?}"),
            () = wait_for_request(&daemons, behind, "admin") => {}
        }
        proxies[behind].release();
        assert_eq!(reading.await.unwrap(), b"a few bytes");
    });
}

/// Returns the rows that a node has read so far.
async fn rows_read(daemons: &Daemons) -> u64 {
    // The metric is sampled in the background.
    Clock::real().sleep(Duration::from_secs(6)).await;
    let metrics = daemons.metrics(0).await.unwrap();
    let is_wanted = |line: &&str| {
        let table = line.strip_prefix("holdfast_state_rows_read_total{table=\"");
        table.is_some_and(|table| ["snapshot", "inode", "dentry"].iter().any(|wanted| table.starts_with(wanted)))
    };
    metrics.lines().filter(is_wanted).map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

async fn find_file(vfs: &Vfs, list: Node, snapshot: &str) -> vfs::Result<vfs::Stat> {
    let version = vfs.lookup(list, &name(snapshot)).await?.node;
    vfs.lookup(version, &name("file")).await
}

/// Lists the snapshots and looks for a file in each, as Previous Versions does. Returns the rows that the node has read.
async fn previous_versions(snapshots: usize) -> u64 {
    // One request at a time would exceed the virtual time of a test.
    const AT_ONCE: usize = 8;
    let office = Box::pin(Office::new()).await;
    let session = office.admin.open_session("admin").await.unwrap();
    session.create_small_files(vec![small("file", b"a few bytes")]).await.unwrap();
    let names: Vec<String> = (0..snapshots).map(|number| format!("hour-{number:04}")).collect();
    for chunk in names.chunks(AT_ONCE) {
        try_join_all(chunk.iter().map(|name| office.admin.create_snapshot(name))).await.unwrap();
    }
    let client = office.daemons.client(0).await;
    let server = Vfs::new(client, "test".to_owned(), FrontEnd::SmbServer, Clock::real(), Tasks::new("test"));
    let vfs = Box::pin(server).await.unwrap();
    let before = rows_read(&office.daemons).await;
    let browse = async {
        let list = vfs.lookup(Node::head(Lin::ROOT), &name(".snapshot")).await.unwrap().node;
        let mut reader = DirectoryReader::new(list);
        let mut position = 0;
        for chunk in names.chunks(AT_ONCE) {
            for expected in chunk {
                assert_eq!(Box::pin(reader.read(&vfs, position)).await.unwrap()[0].name, name(expected));
                position += 1;
            }
            try_join_all(chunk.iter().map(|snapshot| find_file(&vfs, list, snapshot))).await.unwrap();
        }
        assert!(Box::pin(reader.read(&vfs, names.len())).await.unwrap().is_empty());
    };
    user(1000).scope(Box::pin(browse)).await;
    rows_read(&office.daemons).await - before
}

#[test]
fn previous_versions_cost_is_linear_in_snapshots() {
    simulate(async || {
        let few = Box::pin(previous_versions(50)).await;
        let many = Box::pin(previous_versions(200)).await;
        println!("{few} rows, then {many}");
        assert!(few > 0 && many <= 5 * few, "{few} rows, then {many}");
    });
}

#[test]
#[ignore = "a larger form, which scripts/nightly runs"]
fn previous_versions_of_a_year_of_hourly_snapshots() {
    simulate(async || {
        const HOURS: usize = 365 * 24;
        let rows = Box::pin(previous_versions(HOURS)).await;
        println!("{rows} rows");
        assert!(rows < 100 * HOURS as u64, "{rows} rows");
    });
}

#[test]
fn snapshot_directory_has_only_the_snapshots_that_cover_it() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let session = office.admin.open_session("admin").await.unwrap();
        let mut directories = Vec::new();
        for text in ["a", "b"] {
            let new = Create::new(Lin::ROOT, name(text), types::NewInode::new(types::FileKind::Directory, 0o755));
            session.execute_one("create", Change::Create(new)).await.unwrap();
            directories.push(office.admin.create_directory_snapshot(text, text.as_bytes()).await.unwrap());
        }
        let vfs = office.mount(office.enrol("host", None).await).await;
        let find = async |lin, text: &str| {
            let list = Node { lin, view: vfs::View::SnapshotList };
            user(1000).scope(vfs.lookup(list, &name(text))).await.is_ok()
        };
        let [a, b] = [0, 1].map(|index| directories[index].directory());
        assert!(find(a, "a").await && find(b, "b").await);
        assert!(!find(a, "b").await && !find(b, "a").await && !find(Lin::ROOT, "a").await);
        let forged = Node { lin: b, view: vfs::View::Snapshot(directories[0].id) };
        assert_eq!(user(1000).scope(vfs.lookup(forged, &name("x"))).await.map(drop).unwrap_err().0, Errno::STALE);
    });
}

#[test]
fn snapshot_names_are_never_out_of_date() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = office.mount(office.enrol("host", None).await).await;
        let find = async |text: &str| {
            let list = Node { lin: Lin::ROOT, view: vfs::View::SnapshotList };
            let found = user(1000).scope(vfs.lookup(list, &name(text))).await;
            found.map(|stat| stat.node.view).map_err(|error| error.0)
        };
        let take = async |text: &str| office.admin.create_snapshot(text).await.unwrap().id;
        let delete = async |snapshot| office.admin.delete_snapshot(snapshot).await.unwrap();
        let first = take("a").await;
        assert_eq!(find("b").await, Err(Errno::NOENT));
        let second = take("b").await;
        assert_eq!(find("b").await, Ok(vfs::View::Snapshot(second)));
        delete(second).await;
        let namesake = take("b").await;
        assert_eq!(find("b").await, Ok(vfs::View::Snapshot(namesake)));
        delete(first).await;
        assert_eq!(find("a").await, Err(Errno::NOENT));
    });
}
