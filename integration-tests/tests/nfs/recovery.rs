//! Instant recovery over NFS.

use std::fs;

use nfs3_types::nfs3::stable_how::FILE_SYNC;
use testkit::cloud::{FaultProxy, ObjectStore};

use super::Fixture;

/// The policy tiers, so nothing is recalled in the background, and each request for data has a known cause.
#[test]
fn instant_rehearsal_reads_on_demand_and_never_writes_to_the_site() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let old = Fixture::new(1);
    let new = Fixture::new(1);
    let cli = |fixture: &Fixture| fixture.cluster.cli(1).with_variables(&store.variables).in_dir(old.cluster.dir());
    let home = old.export("home");
    let client = old.client(1, 0);
    for name in ["a", "b"] {
        client.write(&client.create(&home, name, 0o644).unwrap(), 0, name.as_bytes(), FILE_SYNC).unwrap();
    }
    fs::write(old.cluster.path("passphrase"), "correct horse battery\n").unwrap();
    let site = format!("{} --endpoint {} --allow-http", store.url("instant"), proxy.endpoint());
    cli(&old).json(&format!("site add cloud {site} --passphrase-file DIR/passphrase"));
    cli(&old).json("repo kit cloud --output DIR/kit --passphrase-file DIR/passphrase");
    cli(&old).json("policy create p --site cloud /home --tier-after 90d --kit DIR/kit");
    cli(&old).json("backup run p");

    let data_requests = || {
        let requests = proxy.take_requests();
        assert!(requests.iter().all(|request| ["GET", "HEAD"].contains(&request.method.as_str())));
        requests.iter().filter(|request| request.target.contains("/instant/objects/")).count()
    };
    proxy.take_requests();
    cli(&new).json("cluster recover --kit DIR/kit --instant --no-adopt");
    assert_eq!(cli(&new).json("job wait restore-1")["tiered_bytes"], 2);
    let has_private_key = || cli(&new).run_json("status").last_row()["tiering"]["sites"][0]["has_private_key"] != false;
    testkit::cluster::eventually("the private key to be given up", || !has_private_key());
    assert_eq!(data_requests(), 0);

    let client = new.client(1, 0);
    let home = client.mount("/home").unwrap();
    let [a, b] = ["a", "b"].map(|name| client.lookup(&home, name).unwrap());
    assert_eq!(client.read(&a).unwrap(), b"a");
    client.write(&b, 1, b" changed", FILE_SYNC).unwrap();
    assert_eq!(client.read(&b).unwrap(), b"b changed");
    assert_eq!(data_requests(), 1, "both files are in one bundle");
}
