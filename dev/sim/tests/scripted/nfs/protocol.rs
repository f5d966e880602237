//! Retransmissions, write errors, and malformed calls.

use std::io::{Read as _, Write as _};

use nfs3_types::nfs3::nfsstat3::{NFS3ERR_DQUOT, NFS3ERR_NOENT};
use nfs3_types::nfs3::stable_how::UNSTABLE;
use nfs3_types::nfs3::{self, NFS_PROGRAM, nfs_fh3};
use nfs3_types::portmap::{self, PMAP_PROG, mapping};
use nfs3_types::xdr_codec::Void;
use sim::cluster::simulate;

use super::Fixture;
use super::client::{entry, status};

#[test]
fn server_survives_retransmissions_errors_and_garbage() {
    simulate(|| {
        let mut fixture = Fixture::new(1);
        let home = fixture.export("home");
        retransmission_gets_the_first_result(&fixture, &home);
        assert_eq!(fixture.cluster.node(1).metric("holdfast_nfs_retransmissions_total"), Some(1));
        write_back_error_is_reported(&fixture, &home);
        malformed_calls_are_rejected(&fixture, &home);
    });
}

fn retransmission_gets_the_first_result(fixture: &Fixture, home: &nfs_fh3) {
    let client = fixture.client(1, 0);
    client.create(home, "once", 0o644).unwrap();
    let remove = client.record([nfs3::PROGRAM, 3, NFS_PROGRAM::NFSPROC3_REMOVE as u32], &entry(home, "once"));
    status(client.call::<nfs3::REMOVE3res>(&remove)).unwrap();
    client.create(home, "once", 0o644).unwrap();
    status(fixture.client(1, 0).call::<nfs3::REMOVE3res>(&remove)).unwrap();
    assert_eq!((client.remove(home, "once"), client.remove(home, "once")), (Ok(()), Err(NFS3ERR_NOENT)));
}

fn write_back_error_is_reported(fixture: &Fixture, home: &nfs_fh3) {
    let client = fixture.client(1, 0);
    let directory = client.mkdir(home, "limited").unwrap();
    fixture.cluster.cli(1).ok("quota set /home/limited --bytes 64KiB");
    let file = client.create(&directory, "file", 0o644).unwrap();
    assert_eq!(client.write(&file, 0, &vec![1; 100_000], UNSTABLE), Err(NFS3ERR_DQUOT));
    // Another file cannot take the room of a write that has been accepted.
    let filler = client.create(&directory, "filler", 0o644).unwrap();
    let kept = client.create(&directory, "kept", 0o644).unwrap();
    let verifier = client.write(&kept, 0, &vec![1; 20_000], UNSTABLE).unwrap();
    let grow = nfs3::sattr3 { size: nfs3::Nfs3Option::Some(60_000), ..Default::default() };
    assert_eq!(client.set_attributes(&filler, grow), Err(NFS3ERR_DQUOT));
    assert_eq!(client.commit(&kept), Ok(verifier));

    // A new quota does apply to the buffer of a gateway, unless its periodic write-back comes first.
    let is_lost = |uid: u32| {
        let writer = fixture.client(1, uid);
        let late = writer.create(home, &format!("late-{uid}"), 0o644).unwrap();
        let verifier = writer.write(&late, 0, &vec![1; 20_000], UNSTABLE).unwrap();
        fixture.cluster.cli(1).ok(&format!("quota set --user {uid} --bytes 1KiB"));
        let committed = writer.commit(&late);
        if committed == Ok(verifier) {
            assert_eq!(writer.read(&late).unwrap().len(), 20_000);
            return false;
        }
        // If the file was closed as idle meanwhile, the new verifier alone reports the loss.
        assert!(committed == Err(NFS3ERR_DQUOT) || committed.is_ok(), "{committed:?}");
        assert_ne!(writer.commit(&late).unwrap(), verifier, "other writers must learn of the loss");
        true
    };
    assert!((4000..4020).any(is_lost));
    assert_eq!(client.write(&file, 0, &vec![1; 100_000], nfs3::stable_how::FILE_SYNC), Err(NFS3ERR_DQUOT));
    let verifier = client.write(&file, 0, b"fits", UNSTABLE).unwrap();
    assert_eq!((client.commit(&file), client.read(&file).unwrap()), (Ok(verifier), b"fits".to_vec()));
}

fn malformed_calls_are_rejected(fixture: &Fixture, home: &nfs_fh3) {
    let client = fixture.client(1, 0);
    let lookup = client.record([nfs3::PROGRAM, 3, NFS_PROGRAM::NFSPROC3_LOOKUP as u32], &entry(home, "name"));
    let with_word =
        |index: usize, word: u32| [&lookup[..4 * index], &word.to_be_bytes(), &lookup[4 * index + 4..]].concat();
    for (record, expected) in [
        (with_word(2, 3), "RPC_MISMATCH"),
        (with_word(3, 100_021), "PROG_UNAVAIL"),
        (with_word(4, 5), "PROG_MISMATCH { low: 3, high: 4 }"),
        (with_word(5, 22), "PROC_UNAVAIL"),
        (with_word(6, 6), "AUTH_BADCRED"),
        (with_word(lookup.len() / 4 - 2, u32::MAX), "GARBAGE_ARGS"),
        (lookup[..lookup.len() - 1].to_vec(), "GARBAGE_ARGS"),
    ] {
        let reply = format!("{:?}", client.exchange(&record).unwrap().0);
        assert!(reply.contains(expected), "{reply}");
    }
    assert!(fixture.client(1, 0).exchange(b"GET / HTTP/1.1").is_none());
    let mut oversized = fixture.client(1, 0).stream;
    oversized.write_all(&[0xff; 4]).unwrap();
    assert_eq!(oversized.read(&mut [0]).unwrap(), 0);

    let seed = testkit::seed();
    for _ in 0..200 {
        let mut record = with_word(5, 1 + seed.below(21) as u32);
        record.extend((0..seed.below(24)).flat_map(|_| (seed.below(3) as u32).to_be_bytes()));
        let position = 8 + seed.below(record.len() as u64 - 8) as usize;
        record[position] = seed.u64() as u8;
        assert!(client.exchange(&record).is_some());
    }
    let query = mapping { prog: nfs3::PROGRAM, vers: 3, prot: portmap::IPPROTO_TCP, port: 0 };
    let get_port = [portmap::PROGRAM, portmap::VERSION, PMAP_PROG::PMAPPROC_GETPORT as u32];
    assert_eq!(client.call::<u32>(&client.record(get_port, &query)), u32::from(fixture.ports[0]));
    let null = client.record([nfs3::PROGRAM, 3, NFS_PROGRAM::NFSPROC3_NULL as u32], &Void);
    client.send_fragment(&null[..10], false);
    client.call::<Void>(&null[10..]);
}
