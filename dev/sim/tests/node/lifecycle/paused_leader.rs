//! Reads stay linearizable when a leader is paused past an election.

use std::pin::pin;

use client::SmallFile;
use futures::future::join_all;
use futures::poll;

use crate::harness::{Daemons, find, simulate, small};

/// Reads queued while the leader is paused.
const READERS: usize = 20;

#[test]
fn deposed_leader_serves_no_stale_reads() {
    simulate(async || {
        let daemons = Daemons::start(3);
        daemons.form().await;
        let leader = daemons.leader().await;
        let at_old_leader = daemons.client(leader).await;
        let at_follower = daemons.client((leader + 1) % 3).await;
        let session = at_follower.open_session("test").await.unwrap();
        let write = async |bytes: &'static [u8]| {
            let file = SmallFile { replace: true, ..small("file", bytes) };
            let made = session.create_small_files(vec![file]).await.unwrap();
            assert!(made.iter().all(Result::is_ok), "{made:?}");
        };
        write(b"old").await;
        let old = find(&at_old_leader, "file").await;

        daemons.node(leader).pause();
        write(b"new").await;
        let new = find(&at_follower, "file").await;
        assert_ne!(new, old);
        let mut reading = pin!(join_all((0..READERS).map(|_| find(&at_old_leader, "file"))));
        assert!(poll!(&mut reading).is_pending(), "the leader is paused");
        daemons.node(leader).resume();
        assert_eq!(reading.await, [new; READERS]);
    });
}
