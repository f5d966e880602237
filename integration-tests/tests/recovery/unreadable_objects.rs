//! Recovery from a site whose objects are lost or archived.

use std::fs;
use std::process::Stdio;

use serde_json::Value;
use testkit::cloud::{Action, FaultProxy, ObjectStore, Request, Response};
use testkit::cluster::{Cli, Cluster, wait_for};

use super::{DEADLINE, contents, start_old};
use crate::support::{assert_same, write_random};

#[test]
fn recovery_lists_archived_objects_and_a_cancelled_one_can_be_undone() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let clusters = [1, 1].map(|nodes| Cluster::formed(nodes).unwrap());
    let admin = |cluster: &Cluster| cluster.cli(1).with_variables(&store.variables).in_dir(clusters[0].dir());
    let old = admin(&clusters[0]);
    let new = admin(&clusters[1]);
    old.add_site(&format!("{} --endpoint {} --allow-http", store.url("archived"), proxy.endpoint()));
    old.all_ok(&["fs mkdir /d", "policy create p --site cloud /d"]);
    let mut objects = Vec::new();
    for name in ["cold", "colder", "warm"] {
        write_random(&old.dir().join(name), 100_000);
        old.ok(&format!("fs put DIR/{name} /d"));
        old.ok("backup run p");
        let is_upload = |request: &Request| request.method == "PUT" && request.target.contains("/archived/objects/");
        objects.extend(
            proxy.take_requests().into_iter().filter(is_upload).map(|put| put.target).filter(|_| name != "warm"),
        );
    }

    proxy.set(|request| {
        if request.method == "PUT" { Action::Reply(Response::error(403, "AccessDenied")) } else { Action::Forward }
    });
    new.fails("cluster recover --kit DIR/kit", "--no-adopt");
    proxy.set(move |request| {
        let is_archived = request.method == "GET" && objects.contains(&request.target);
        if is_archived { Action::Reply(Response::error(403, "InvalidObjectState")) } else { Action::Forward }
    });
    let wait_for_thaw = |admin: &Cli| {
        let listed = wait_for("the archived objects", DEADLINE, || {
            let newest: Value =
                serde_json::from_str(admin.ok("--json job list --kind restore").lines().next().unwrap_or("0")).unwrap();
            if newest["archived_objects"].as_array().is_some_and(|names| names.len() == 2) {
                Ok(())
            } else {
                Err(newest)
            }
        });
        listed.unwrap();
    };
    new.ok("cluster recover --kit DIR/kit --detach");
    wait_for_thaw(&new);
    new.ok("fs cat /d/warm");
    let cancelled = new.run("job cancel restore-2");
    assert!(cancelled.stderr.contains("remains fenced"), "{}", cancelled.stderr);
    new.finds("status", "the recovery is incomplete");
    old.ok("site adopt cloud --kit DIR/kit");
    assert_eq!(old.json("backup run p")["base"], 3);

    let mut restore = old.command("restore --kit DIR/kit --path /d --to-cluster /copy");
    let restore = restore.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for_thaw(&old);
    proxy.set(|_| Action::Forward);
    assert!(restore.wait_with_output().unwrap().status.success());
    assert_same(&old.download("fs get -r /d"), &old.download("fs get -r /copy"));
}

#[test]
fn restore_waits_for_a_lost_object_that_another_site_has_archived() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let (_cluster, admin) = start_old(&["fs mkdir /d", "fs put DIR/block /d"]);
    let admin = admin.with_variables(&store.variables);
    let site = format!("{} --endpoint {} --allow-http", store.url("cold"), proxy.endpoint());
    admin.all_ok(&[
        &format!("site add cold --passphrase-file DIR/passphrase {site}"),
        "repo kit cold --passphrase-file DIR/passphrase --output DIR/cold.kit",
        "policy create p --site cloud --site cold /d",
        "backup run p",
    ]);
    contents(&admin.dir().join("bucket/objects")).keys().for_each(|object| fs::remove_file(object).unwrap());
    proxy.set(|request| {
        let is_archived = request.method == "GET" && request.target.contains("/cold/objects/");
        if is_archived { Action::Reply(Response::error(403, "InvalidObjectState")) } else { Action::Forward }
    });

    admin.ok("restore --kit DIR/kit --kit DIR/cold.kit --path /d --to-cluster /copy --detach");
    let waiting = wait_for("the job to wait for the archived object", DEADLINE, || {
        let shown = String::from_utf8_lossy(&admin.run("job show restore-1").stdout).into_owned();
        assert!(!shown.contains("partial"), "{shown}");
        if shown.contains("archive") { Ok(()) } else { Err(shown) }
    });
    waiting.unwrap();
    proxy.set(|_| Action::Forward);
    admin.ok("job wait restore-1");
    assert_same(&admin.download("fs get -r /d"), &admin.download("fs get -r /copy"));
}
