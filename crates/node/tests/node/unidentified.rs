//! A data directory that holds a Raft log and does not say whose it is (rule P6).

use runtime::Files;
use types::ErrorKind;
use wire::v1;

use crate::daemons::{Daemons, get, small};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_log_and_no_identity_begins_no_other_life_and_goes_on_once_that_is_back() {
    let mut daemons = Daemons::start(1);
    daemons.form().await;
    let client = daemons.client(0).await;
    let token = client.create_tokens(1).await.unwrap().remove(0);
    client.open_session("test").await.unwrap().make_small_files(vec![small("file", b"kept")]).await.unwrap();
    assert!(daemons.terminate(0).success(), "{}", daemons.logs());
    let (files, home) = (Files::real(), daemons.home(0));
    let (identity, log) = (home.join("disk/data/identity.toml"), home.join("disk/data/raft"));
    files.rename(&identity, &home.join("identity")).unwrap();

    daemons.spawn(0);
    let client = daemons.client(0).await;
    let found = || client.initialize(v1::InitializeRequest { first_nodes: 1, admin: "test".to_owned() });
    let (founding, joining) = (found().await.unwrap_err(), client.join(token).await.unwrap_err());
    // What says that there was a log is enough.
    files.rename(&log, &home.join("raft")).unwrap();
    for refused in [founding, joining, found().await.unwrap_err()] {
        assert_eq!((refused.kind(), refused.code()), (ErrorKind::Conflict, "unexplained_data"), "{refused}");
        assert!(refused.to_string().contains(log.to_str().unwrap()), "{refused}");
    }

    daemons.kill(0);
    files.rename(&home.join("raft"), &log).unwrap();
    files.rename(&home.join("identity"), &identity).unwrap();
    daemons.spawn(0);
    daemons.ready(0).await;
    assert_eq!(get(&daemons.client(0).await, "file").await.unwrap(), b"kept");
}
