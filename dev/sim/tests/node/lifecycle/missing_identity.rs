//! A data directory with a Raft log but no identity file must not be reused
//! (docs/protocols/storage-cluster.md#node-identity).

use runtime::Files;
use types::ErrorKind;
use wire::v1;

use crate::harness::{Daemons, get, simulate, small};

#[test]
fn missing_identity_blocks_bootstrap_and_join_until_restored() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let token = client.create_tokens(1).await.unwrap().remove(0);
        client.open_session("test").await.unwrap().create_small_files(vec![small("file", b"kept")]).await.unwrap();
        assert!(daemons.terminate(0).await.success());
        let files = Files::real();
        let home = daemons.home(0);
        let identity = home.join("disk/data/identity.toml");
        let log = home.join("disk/data/raft");
        files.rename(&identity, &home.join("identity")).unwrap();
        files.remove(&identity.with_added_extension("copy")).unwrap();

        daemons.spawn(0);
        let client = daemons.client(0).await;
        let bootstrap =
            || client.initialize(v1::InitializeRequest { bootstrap_expect: 1, admin: "test".to_owned(), labels: None });
        let bootstrapping = bootstrap().await.unwrap_err();
        let joining = client.join(token, None).await.unwrap_err();
        // The marker file alone is enough to block it.
        files.rename(&log, &home.join("raft")).unwrap();
        for rejected in [bootstrapping, joining, bootstrap().await.unwrap_err()] {
            assert_eq!(
                (rejected.kind(), rejected.code().as_str()),
                (ErrorKind::Conflict, "unexplained_data"),
                "{rejected}"
            );
            assert!(rejected.to_string().contains(log.to_str().unwrap()), "{rejected}");
        }

        daemons.kill(0).await;
        files.rename(&home.join("raft"), &log).unwrap();
        files.rename(&home.join("identity"), &identity).unwrap();
        daemons.spawn(0);
        daemons.ready(0).await;
        assert_eq!(get(&daemons.client(0).await, "file").await.unwrap(), b"kept");
    });
}
