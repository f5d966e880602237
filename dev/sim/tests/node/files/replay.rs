//! A `vfs` whose leases have ended.

use runtime::{Clock, Tasks};
use types::{FileKind, FileOwner, LeaseMode, Lin, Name, RenameMode};
use vfs::{FrontEnd, NewFile, Node, Vfs};
use wire::{Endpoint, v1};

use crate::harness::{Daemons, simulate};

const ALLOWANCE_REQUESTS: &str = "grpc_requests_total{method=\"/holdfast.v1.Leases/Headroom\"}";

/// The cluster drops an allowance with its epoch. A change that takes no room would not ask for the next one by itself.
#[test]
fn client_asks_for_a_new_allowance_before_it_logs_changes_again() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
        let vfs = Vfs::new(daemons.client(0).await, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))
            .await
            .unwrap();
        let new = |kind| NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 });
        let directory =
            vfs.create(Node::head(Lin::ROOT), Name::new("d").unwrap(), new(FileKind::Directory)).await.unwrap().node;
        vfs.create(directory, Name::new("a").unwrap(), new(FileKind::File)).await.unwrap();
        let rename_until_leased = || async {
            for (from, to) in [("a", "b"), ("b", "a")] {
                let [from, to] = [from, to].map(|name| (directory, Name::new(name).unwrap()));
                Box::pin(vfs.rename(from, to, RenameMode::Replace)).await.unwrap();
            }
            vfs.sync_directory(directory).await.unwrap();
            let leases = admin.leases().await.unwrap();
            let is_leased = leases.iter().any(|lease| lease.mode() == v1::LeaseMode::Exclusive);
            if is_leased { Ok(()) } else { Err(format!("{leases:?}")) }
        };
        Box::pin(daemons.until("an exclusive lease", rename_until_leased)).await;
        let before = daemons.metric(0, ALLOWANCE_REQUESTS).await.unwrap();

        let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        let reset = v1::ResetLeasesRequest { session: vfs.session_id().0, ..Default::default() };
        assert_eq!(connection.leases().reset(reset).await.unwrap().into_inner().epoch, 1);
        Box::pin(daemons.until("an exclusive lease in the next epoch", rename_until_leased)).await;
        assert!(daemons.metric(0, ALLOWANCE_REQUESTS).await.unwrap() > before);
    });
}
