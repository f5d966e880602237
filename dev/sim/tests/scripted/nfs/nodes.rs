//! What holds between nodes and across restarts.

use std::time::Duration;

use nfs3_types::nfs3::nfsstat3::NFS3ERR_EXIST;
use nfs3_types::nfs3::stable_how::{FILE_SYNC, UNSTABLE};
use nfs3_types::nfs3::{createhow3, createverf3, nfs_fh3};
use sim::cluster::simulate;

use super::Fixture;

#[test]
fn handles_cookies_and_data_are_valid_on_every_node() {
    simulate(|| {
        let mut fixture = Fixture::new(3);
        let home = fixture.export("home");
        let shown = fixture.cluster.cli(1).ok("export show home");
        for port in &fixture.ports {
            assert!(shown.contains(&format!("mount -t nfs -o port={port} 127.0.0.1:/home ")), "{shown}");
        }
        close_to_open(&fixture, &home);
        listing_moves_between_nodes_while_entries_are_removed(&fixture, &home);
        restarts_keep_handles_and_change_the_verifier(&mut fixture, &home);
    });
}

fn close_to_open(fixture: &Fixture, home: &nfs_fh3) {
    let clients = [1, 2, 3].map(|node| fixture.client(node, 1000));
    let exclusive =
        |node: usize, byte| clients[node].create_with(home, "shared", createhow3::EXCLUSIVE(createverf3([byte; 8])));
    let file = exclusive(0, 0xf1).unwrap();
    assert_eq!((exclusive(1, 0xf1), exclusive(1, 2)), (Ok(file.clone()), Err(NFS3ERR_EXIST)));
    // Every node has the previous contents in its caches.
    for (round, writer) in (1_u8..=6).zip(clients.iter().cycle()) {
        let data = vec![round; usize::from(round.div_ceil(2)) * 3000];
        let verifier = writer.write(&file, 0, &data, UNSTABLE).unwrap();
        assert_eq!(writer.commit(&file), Ok(verifier));
        for reader in &clients {
            assert_eq!(reader.stat(&file).unwrap().size, data.len() as u64);
            assert_eq!(reader.read(&file).unwrap(), data);
        }
    }
}

fn listing_moves_between_nodes_while_entries_are_removed(fixture: &Fixture, home: &nfs_fh3) {
    let clients = [1, 2, 3].map(|node| fixture.client(node, 0));
    let directory = clients[0].mkdir(home, "many").unwrap();
    let mut expected: Vec<_> = (0..40).map(|number| format!("file-{number:04}")).collect();
    expected.iter().for_each(|name| drop(clients[0].create(&directory, name, 0o644).unwrap()));
    let mut listed = Vec::new();
    let mut cookie = 0;
    for client in clients.iter().cycle() {
        let (page, is_last) = client.read_directory(&directory, cookie);
        listed.extend(page.iter().map(|(name, _)| name.clone()).filter(|name| !name.starts_with('.')));
        let last = page.last().unwrap();
        let next = listed.len();
        cookie = last.1;
        if is_last {
            break;
        }
        // Remove the entries on both sides of the cookie.
        client.remove(&directory, &last.0).unwrap();
        client.remove(&directory, &expected.remove(next)).unwrap();
    }
    assert_eq!(listed, expected);
    assert!(expected.len() <= 38, "the listing took at least three pages");
    assert_eq!(clients[0].read_directory(&directory, cookie), (Vec::new(), true));
}

fn restarts_keep_handles_and_change_the_verifier(fixture: &mut Fixture, home: &nfs_fh3) {
    let client = fixture.client(2, 0);
    let file = client.create(&client.mkdir(home, "before").unwrap(), "file", 0o644).unwrap();
    let mut data = vec![0; 1 << 20];
    testkit::seed().fill(&mut data);
    let first = client.write(&file, 0, &data, FILE_SYNC).unwrap();
    fixture.cluster.node(2).kill().unwrap();
    fixture.client(3, 0).rename((home, "before"), (home, "after")).unwrap();
    fixture.cluster.node(2).start().unwrap();
    let client = fixture.client_after_start(2);
    assert_eq!(client.read(&file).unwrap(), data);
    assert_ne!(client.write(&file, 0, b"unstable", UNSTABLE).unwrap(), first);

    // An orderly shutdown commits what is buffered.
    assert!(fixture.cluster.node(2).terminate(Duration::from_secs(60)).unwrap().unwrap().success());
    assert_eq!(fixture.client(1, 0).read(&file).unwrap(), [b"unstable", &data[8..]].concat());
}
