//! Recovery from a corrupt state store.

use std::path::PathBuf;

use runtime::Files;

use super::kills::assert_consistent;
use crate::harness::{Daemons, content, get, put};

/// Overwrites the SST files of a stopped node.
fn overwrite_tables(daemons: &Daemons, number: usize) -> Vec<PathBuf> {
    let files = Files::real();
    let entries = files.list(&daemons.state_store(number)).unwrap().into_iter().map(|entry| entry.path);
    let tables: Vec<_> = entries.filter(|path| path.extension().is_some_and(|kind| kind == "sst")).collect();
    for table in &tables {
        let garbage = vec![0xA5; files.read(table).unwrap().len()];
        files.write_atomic(table, &garbage, 0o600).unwrap();
    }
    tables
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_state_store_error_names_file_and_working_remedy() {
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    let bytes = content(7, 2 << 20);
    put(&daemons.client(0).await.open_session("test").await.unwrap(), "before", &bytes).await;
    daemons.kill(2);
    let tables = overwrite_tables(&daemons, 2);

    daemons.spawn(2);
    let ended = daemons.wait_for_exit(2).await;
    assert_eq!(ended.code(), Some(70), "{ended:?}");
    let log = daemons.log(2);
    let message = log.lines().rfind(|line| line.starts_with("holdfastd: ")).unwrap_or_default();
    assert!(tables.iter().any(|table| message.contains(table.to_str().unwrap())), "{log}");
    assert!(message.contains("move that directory aside") && message.contains("`holdfast node remove`"), "{message}");
    put(&daemons.client(0).await.open_session("test").await.unwrap(), "meanwhile", &bytes).await;

    Files::real().rename(&daemons.state_store(2), &daemons.home(2).join("away")).unwrap();
    daemons.spawn(2);
    daemons.ready(2).await;
    let client = daemons.client(2).await;
    for name in ["before", "meanwhile"] {
        let read = daemons.until("the file is read", || get(&client, name)).await;
        assert!(read == bytes, "{name}");
    }
    assert!(daemons.terminate(2).success());
    assert_consistent(&daemons, 2);
}
