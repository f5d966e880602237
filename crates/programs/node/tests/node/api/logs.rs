//! What the program writes to its log, and what it must not.

use wire::v1;

use crate::harness::{Daemons, contains_text, site_request};

#[tokio::test(flavor = "multi_thread")]
async fn secrets_stay_out_of_raft_volumes_and_logs() {
    let daemons = Daemons::start_with(2, "[log]\nfilter = \"debug\"\n");
    let client = daemons.client(0).await;
    let made = client
        .initialize(v1::InitializeRequest { bootstrap_expect: 1, admin: "test".to_owned(), labels: None })
        .await
        .unwrap();
    daemons.ready(0).await;
    let token = client.create_tokens(1).await.unwrap().remove(0);
    daemons.join(1, &token).await;
    let keys = site_request(&daemons, "cloud", 7);
    client.add_site(keys.clone()).await.unwrap();
    let key: Vec<&str> = made.admin_key_pem.lines().collect();
    assert!(!contains_text(&daemons.home(0), key[1]), "a line of the admin's key is on disk");
    let node_key = std::fs::read_to_string(daemons.home(0).join("disk/data/keystore/node.key")).unwrap();
    let line = node_key.lines().nth(1).unwrap();
    assert!(contains_text(&daemons.home(0).join("disk/data/keystore"), line));
    for dir in ["disk/data/raft", "disk/volume"] {
        assert!(!contains_text(&daemons.home(0).join(dir), line), "{dir}");
    }
    // Each form in which bytes could appear in a log.
    let encodings = |bytes: &[u8]| [format!("{bytes:?}"), format!("{bytes:02x?}"), hexadecimal(bytes), lossy(bytes)];
    let raw = encodings(&keys.metadata_key).into_iter().chain(encodings(&keys.digest_key));
    let secrets: Vec<String> = raw.chain([line.to_owned(), key[1].to_owned(), token]).collect();
    for number in 0..2 {
        let log = daemons.log(number);
        assert!(log.contains("DEBUG"), "debug logging is enabled");
        for secret in &secrets {
            assert!(!log.contains(secret), "{secret:?} is in the log of node {number}");
        }
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn second_process_reports_locked_data_directory() {
    let daemons = Daemons::start(1);
    daemons.client(0).await;
    let status = daemons.node(0).start_another().unwrap();
    let stderr = daemons.line(0, "holdfastd: ").await;
    assert_eq!(status.code(), Some(75), "{stderr}");
    assert!(stderr.contains(daemons.home(0).join("disk/data").to_str().unwrap()), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_file_has_no_colours() {
    let daemons = Daemons::start(1);
    // The socket is served before this line is logged.
    daemons.line(0, "node started").await;
    let log = daemons.log(0);
    assert!(log.contains("does not belong to a cluster yet"), "{log}");
    assert!(!log.contains('\u{1b}'), "{log}");
}
