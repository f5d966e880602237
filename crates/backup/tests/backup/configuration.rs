//! The cluster configuration saved in a repository.

use serde_json::{Value, json};
use types::{Account, Limits, Lin, Operation, QuotaOperation};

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
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    let job = cluster.back_up(&policy).await;
    cluster.apply(Operation::Quota(QuotaOperation::Remove { account: Account::User(1000) }));
    let kept: Value = serde_json::from_slice(&cluster.configuration(&job).await).unwrap();
    assert_eq!(
        (&kept["sites"][0]["name"], &kept["policies"][0]["spec"]["name"]),
        (&json!("offsite"), &json!("nightly"))
    );
    let quotas = json!([
        { "account": { "Directory": home }, "path": "/data/home", "limits": { "bytes": 1 << 30, "inodes": null } },
        { "account": { "User": 1000 }, "path": null, "limits": { "bytes": null, "inodes": 7 } },
    ]);
    assert_eq!((&kept["version"], &kept["quotas"], &kept["quotas_left_out"]), (&json!(4), &quotas, &json!(0)));
    cluster.stop().await;
}
