//! The cluster configuration saved in a repository.

use serde_json::{Value, json};
use types::{Account, Condition, Limits, Lin, Operation, QuotaOperation, RecordUpdate, RecordWrite};

use crate::cluster::Cluster;
use crate::tree::small;

#[tokio::test(flavor = "multi_thread")]
async fn backup_saves_sites_policies_and_quotas() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let home = cluster.mkdir(data, "home");
    cluster.file(data, "file", b"content").await;
    let set = |account, limits| cluster.apply(Operation::Quota(QuotaOperation::Set { account, limits }));
    set(Account::Directory(home), Limits { bytes: Some(1 << 30), inodes: None });
    set(Account::User(1000), Limits { bytes: None, inodes: Some(7) });
    // 10 TB for a month, in byte-seconds, exceeds 64 bits.
    let invoice = r#"{"byte_seconds":26784000000000000001}"#;
    let kind = "billing month".to_owned();
    let write =
        RecordWrite { kind, name: "2027-01".to_owned(), condition: Condition::Any, value: Some(invoice.into()) };
    cluster.apply(RecordUpdate { writes: vec![write], audit: None }.into());
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    let job = cluster.back_up(&policy).await;
    cluster.apply(Operation::Quota(QuotaOperation::Remove { account: Account::User(1000) }));
    let text = String::from_utf8(cluster.configuration(&job).await).unwrap();
    let kept: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(kept["records"].as_array().unwrap().last().unwrap()["value"], invoice);
    assert!(kept["secrets"].is_string() && !text.contains("the secret"), "nodes can read the secrets: {text}");
    assert_eq!(
        (&kept["sites"][0]["name"], &kept["policies"][0]["spec"]["name"]),
        (&json!("offsite"), &json!("nightly"))
    );
    let quotas = json!([
        { "account": { "Directory": home }, "path": "/data/home", "limits": { "bytes": 1 << 30, "inodes": null } },
        { "account": { "User": 1000 }, "path": null, "limits": { "bytes": null, "inodes": 7 } },
    ]);
    assert_eq!((&kept["format"], &kept["quotas"], &kept["quotas_left_out"]), (&json!(5), &quotas, &json!(0)));
    assert!(kept.get("version").is_none(), "release 0.4.0 would accept it, and recover no accounts");

    // Any node can write a configuration.
    let mut forged = kept;
    let records = ["job", "unknown", "billing month"].map(|kind| json!({ "kind": kind, "name": "1", "value": {} }));
    forged["records"] = json!(records);
    let read: backup::Configuration = serde_json::from_str(&forged.to_string()).unwrap();
    assert_eq!(Vec::from_iter(read.records.iter().map(|record| &record.kind)), ["billing month"]);
    forged["format"] = json!(6);
    assert!(serde_json::from_value::<backup::Configuration>(forged).is_err(), "it may have records of unknown kinds");
    cluster.stop().await;
}
