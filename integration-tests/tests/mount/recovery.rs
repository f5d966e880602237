//! Instant recovery: a cluster that serves before it has any file data.

use std::time::Duration;

use testkit::cloud::{Action, FaultProxy, ObjectStore, Request, Response};
use testkit::cluster::wait_for;

use super::Fixture;

const DEADLINE: Duration = Duration::from_mins(2);
/// The file data of both backups, with room for its encoding.
const DATA_LENGTH: u64 = 11_000_000;

/// Returns the length of a request for file data that the old cluster, of generation 1, has uploaded.
fn data_length(request: &Request) -> Option<u64> {
    let (first, last) = request.header("range").trim_start_matches("bytes=").split_once('-')?;
    let is_data = request.method == "GET" && request.target.contains("/instant/objects/0000000000000001-");
    is_data.then(|| last.parse::<u64>().unwrap() + 1 - first.parse::<u64>().unwrap())
}

fn withhold_data(proxy: &FaultProxy) {
    proxy.set(|request| match data_length(request) {
        Some(_) => Action::Reply(Response::error(403, "AccessDenied")),
        None => Action::Forward,
    });
}

/// `gone` gets an object of its own, and `patched` has blocks that recur between others.
const POPULATE: &str = "
    holdfast repo kit cloud --output kit
    mkdir a/data expected
    holdfast policy create p --site cloud --keep-last 1 /data
    head -c 1000000 /dev/urandom | tee gone > a/data/gone
    holdfast backup run p
    head -c 4000000 /dev/urandom > expected/patched
    for n in $(seq 100); do echo file $n > expected/$n; done
    cp expected/* a/data
    for n in $(seq 20); do for file in expected/patched a/data/patched; do
        printf patch | dd of=$file bs=1 seek=${n}00000 conv=notrunc,fsync
    done; done
    holdfast backup run p
    holdfast --json fs ls -lR /data > listing";

/// Everything but reading old data works while the site withholds it.
const WITHOUT_DATA: &str = r#"
    holdfast cluster recover --kit $OLD/kit --instant | grep 'the cluster is serving'
    holdfast --json fs ls -lR /data | cmp $OLD/listing
    (holdfast status || true) | grep 'recalling, .* of '
    holdfast --json backup run p | grep '"bytes_read":0'
    holdfast snapshot create before
    cp -r $OLD/expected .
    for dir in expected a/data; do echo new > $dir/new; mv $dir/7 $dir/moved; done
    rm a/data/gone
    holdfast --json backup run p | grep -E '"base":[0-9]'
    holdfast repo prune cloud --grace 0"#;

#[test]
fn instant_recovery_serves_at_once_and_recalls_across_a_restart() {
    let (Some(store), Some(mut old)) = (ObjectStore::s3(), Fixture::new(1, &["a"])) else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let variables = store.variables.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ");
    let prelude = format!("export {variables} HOLDFAST_PASSPHRASE='correct horse battery' OLD={:?}", old.cluster.dir());
    let site = format!(
        "holdfast site add cloud {} --endpoint {} --allow-http --soft-delete 0s",
        store.url("instant"),
        proxy.endpoint()
    );
    old.shell(&format!("{prelude}\n{site}{POPULATE}"));
    old.cluster.destroy().unwrap();

    let mut new = Fixture::new(3, &["a"]).unwrap();
    withhold_data(&proxy);
    new.shell(&format!("{prelude}{WITHOUT_DATA}"));
    new.python("\n    fails(errno.EIO, read, 'a/data/1')");
    let has_secret = |fixture: &Fixture, prefix: &str| {
        let secrets =
            (1..=3).flat_map(|node| fixture.cluster.path(&format!("n{node}/data/keystore")).read_dir().unwrap());
        secrets.map(Result::unwrap).any(|file| file.file_name().to_string_lossy().starts_with(prefix))
    };
    wait_for(
        "the grant to be deleted",
        DEADLINE,
        || if has_secret(&new, "grant-") { Err("it exists") } else { Ok(()) },
    )
    .unwrap();
    assert!(has_secret(&new, "read-key-"));

    (1..=3).for_each(|node| new.cluster.node(node).kill().unwrap());
    proxy.set(|_| Action::Forward);
    proxy.take_requests();
    (1..=3).for_each(|node| new.cluster.node(node).start().unwrap());
    new.cluster.wait_until_ready().unwrap();
    new.shell(r#"holdfast --json job wait restore-1 | grep '"tiered_bytes":0'"#);
    let lengths: Vec<_> = proxy.take_requests().iter().filter_map(data_length).collect();
    assert!(lengths.len() < 60 && lengths.iter().sum::<u64>() < 2 * DATA_LENGTH, "{lengths:?}");
    let stored = new.cluster.cli(1).json("cluster status")["nodes"][0]["block_bytes"].as_u64().unwrap();
    assert!(stored < DATA_LENGTH, "{stored} bytes: blocks were recalled once for each extent");

    withhold_data(&proxy);
    wait_for(
        "the key to be deleted",
        DEADLINE,
        || if has_secret(&new, "read-key-") { Err("it exists") } else { Ok(()) },
    )
    .unwrap();
    new.mount("b", &[]);
    new.shell(&format!(
        "{prelude}\ndiff -r expected b/data; cmp $OLD/gone b/.snapshot/before/data/gone; holdfast fsck"
    ));
    proxy.set(|_| Action::Forward);
    new.shell(&format!("{prelude}\nholdfast restore --kit $OLD/kit --path /data out; diff -r expected out"));
}
