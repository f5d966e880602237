//! A node needs more open files than a shell or systemd gives a process unasked.

use crate::daemons::{Daemons, content, get, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_takes_all_open_files_that_it_may_and_says_if_those_are_few() {
    let mut daemons = Daemons::prepare(1, "");
    daemons.limit_open_files(32, 1000);
    daemons.spawn(0);
    daemons.form().await;

    let (client, bytes) = (daemons.client(0).await, content(7, 2 << 20));
    put(&client.open_session("test").await.unwrap(), "file", &bytes).await;
    assert!(get(&client, "file").await.unwrap() == bytes);
    assert!(daemons.log(0).contains("may have only 1000 files open"), "{}", daemons.logs());
}
