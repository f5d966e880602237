//! The open file limit.

use crate::harness::{Daemons, content, get, put};

#[tokio::test(flavor = "multi_thread")]
async fn node_raises_open_file_limit_and_warns_if_low() {
    let mut daemons = Daemons::prepare(1, "");
    daemons.node_mut(0).run_through("prlimit --nofile=32:1000");
    daemons.spawn(0);
    daemons.form().await;

    let client = daemons.client(0).await;
    let bytes = content(7, 2 << 20);
    put(&client.open_session("test").await.unwrap(), "file", &bytes).await;
    assert!(get(&client, "file").await.unwrap() == bytes);
    assert!(daemons.log(0).contains("open file limit is only 1000"));
}
