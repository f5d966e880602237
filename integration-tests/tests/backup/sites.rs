//! Backups to object stores: credentials, settings and faults, through the CLI.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use testkit::cloud::{Action, FaultProxy, HttpServer, ObjectStore, Request, Response};
use testkit::cluster::{Cli, Cluster, PASSPHRASE, wait_for};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

const ADD: &str = "site add cloud --passphrase-file DIR/passphrase";
const DEADLINE: Duration = Duration::from_mins(1);

/// A cluster with a tree at `/tree`.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
}

impl Fixture {
    fn new(nodes: usize, store: &ObjectStore) -> Self {
        Self::of(Cluster::formed(nodes).unwrap(), &store.variables)
    }

    fn of(cluster: Cluster, variables: &[(&str, String)]) -> Self {
        make(&cluster.path("tree"), TreeOptions { entries: 60, bytes_max: 2 << 20 }, &testkit::seed()).unwrap();
        fs::write(cluster.path("passphrase"), PASSPHRASE).unwrap();
        let fixture = Self { cli: cluster.cli(1).with_variables(variables), cluster };
        fixture.cli.ok("fs put -r DIR/tree /tree");
        fixture
    }

    fn log_in(&mut self, variables: &[(&str, String)]) {
        self.cli = self.cluster.cli(1).with_variables(variables);
    }

    /// Adds the site, exports its kit and creates a policy.
    fn protect(&self, site: &str) {
        self.cli.add_site(site);
        self.cli.ok("policy create daily --site cloud /tree");
    }

    /// Returns the first node's probe results: conditional put, can overwrite, can delete.
    fn probed(&self) -> [bool; 3] {
        let row: Value = serde_json::from_str(self.cli.ok("--json site test cloud").lines().next().unwrap()).unwrap();
        ["conditional_create", "can_overwrite", "can_delete"].map(|column| row[column].as_bool().unwrap())
    }

    #[track_caller]
    fn restores(&self, options: &str) {
        let target = tempfile::tempdir_in(self.cluster.dir()).unwrap().keep().join("restored");
        self.cli.ok(&format!("restore {options} {}", target.display()));
        let comparison = compare(&self.cluster.path("tree"), &target.join("tree"), CompareOptions::default()).unwrap();
        assert_eq!(comparison.differences, []);
    }

    /// Waits until `secret` is in exactly that many keystores, and checks that it is in no other file or output.
    fn assert_confined(&self, secret: &str, keystores: usize) {
        let search = || {
            let mut grep = std::process::Command::new("grep");
            grep.args(["-rlFs", "--exclude-dir=tree", "--exclude-dir=.tmp*", secret]).arg(self.cluster.dir());
            let files = String::from_utf8(grep.output().unwrap().stdout).unwrap();
            assert!(files.lines().all(|file| file.contains("/keystore/")), "{files}");
            // Each keystore has two copies of a file.
            if files.lines().count() == 2 * keystores { Ok(()) } else { Err(files) }
        };
        wait_for(secret, DEADLINE, search).unwrap();
        assert!(!self.cli.ok("--json site list").contains(secret));
    }
}

fn site_at(store: &ObjectStore, endpoint: &str) -> String {
    format!("{} --endpoint {endpoint} --allow-http", store.url("nas"))
}

/// Returns the S3 policy exactly as documented.
fn documented_policy() -> String {
    let page = fs::read_to_string("../docs/sites.md").unwrap();
    page.split_once("```json").unwrap().1.split_once("```").unwrap().0.to_owned()
}

fn is_data_upload(request: &Request) -> bool {
    request.method == "PUT" && request.target.contains("/nas/objects/") && !is_retention(request)
}

fn is_retention(request: &Request) -> bool {
    request.target.contains("?retention")
}

fn round_trip(store: &ObjectStore) {
    let mut fixture = Fixture::new(1, store);
    let site = site_at(store, &store.endpoint);
    fixture.protect(&site);
    assert_eq!(fixture.probed(), [store.server != "garage", true, true]);
    store.request("PUT", "/nas/keys/Icon%0D").unwrap();
    fixture.cli.ok("backup run daily");
    fixture.cluster.destroy().unwrap();
    fixture.restores("--kit DIR/kit");
    fixture.restores(&format!("--passphrase-file DIR/passphrase --url {site}"));
    fixture.log_in(&[]);
    fixture.cli.fails("restore --kit DIR/kit DIR/nothing", "no credentials").assert_stderr("--credentials-file");
}

#[test]
fn s3_round_trip() {
    ObjectStore::s3().inspect(round_trip);
}

#[test]
fn azure_round_trip() {
    ObjectStore::azure().inspect(round_trip);
}

#[test]
fn gcs_round_trip() {
    round_trip(&ObjectStore::gcs());
}

#[test]
fn endpoint_of_another_store_takes_a_move_and_no_weaker_lock() {
    let (Some(old), Some(new)) = (ObjectStore::minio(), ObjectStore::minio()) else { return };
    let fixture = Fixture::new(1, &old);
    let cli = &fixture.cli;
    let lock = |store: &ObjectStore, retention| store.mc(&format!("retention set --default {retention} store/locked"));
    for store in [&old, &new] {
        store.mc("mb --with-lock store/locked");
    }
    lock(&old, "compliance 2d");
    fixture.protect(&format!("s3://locked/nas --endpoint {} --allow-http", old.endpoint));
    cli.ok("backup run daily");
    let copy = fixture.cluster.path("copy").display().to_string();
    old.mc(&format!("mirror store/locked/nas {copy}"));
    new.mc(&format!("mirror {copy} store/locked/nas"));

    let relay = FaultProxy::start(&old.endpoint);
    cli.ok(&format!("site update cloud --endpoint {}", relay.endpoint()));
    cli.run_json("status").assert_stdout("kit_outdated").assert_stdout("site_moved");
    cli.fails(&format!("site update cloud --endpoint {}", new.endpoint), "holdfast site move cloud s3://locked/nas");
    relay.set(|_| Action::Reply(Response::error(403, "AccessDenied")));
    cli.fails(&format!("site update cloud --endpoint {}", new.endpoint), "holdfast site move");
    relay.set(|_| Action::Forward);
    let command = format!("site move cloud s3://locked/nas --kit DIR/kit --endpoint {} --allow-http", new.endpoint);
    for next in ["compliance 1d", "governance 2d", "compliance 2d"] {
        cli.fails(&command, "weaker Object Lock");
        lock(&new, next);
    }
    cli.all_ok(&[&command, "backup run daily"]);
    cli.fails("restore --kit DIR/kit DIR/stale", &format!("has moved to s3://locked/nas?endpoint={}", new.endpoint));
    fixture.restores(&format!("--kit DIR/kit --endpoint {}", new.endpoint));
}

#[test]
fn s3_backup_and_restore_survive_a_bad_network() {
    let Some(store) = ObjectStore::s3() else { return };
    let fixture = Fixture::new(3, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    let seed = testkit::seed();
    let mut seen = BTreeSet::new();
    let faults = [
        Action::Reply(Response::error(503, "SlowDown")),
        Action::Reply(Response::error(401, "Unauthorized")),
        Action::Delay(Duration::from_millis(200)),
        Action::CutRequest,
        Action::CutResponse,
        Action::LoseResponse,
    ];
    // The first attempt of every distinct request gets a fault.
    proxy.set(move |request| {
        match seen.insert(format!("{}{}{}", request.method, request.target, request.header("range"))) {
            true => faults[seed.below(faults.len() as u64) as usize].clone(),
            false => Action::Forward,
        }
    });
    fixture.protect(&site_at(&store, &proxy.endpoint()));
    fixture.cli.ok("backup run daily");
    fixture.restores("--kit DIR/kit");
}

#[test]
fn mistakes_are_reported_with_node_and_cause() {
    let Some(store) = ObjectStore::minio() else { return };
    let mut fixture = Fixture::new(1, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    let site = site_at(&store, &proxy.endpoint());
    let add = format!("{ADD} {site}");
    fixture.cli.fails(&add.replace("--allow-http", ""), "--allow-http");
    fixture.cli.fails(&format!("{add} --storage-class DEEP_ARCHIVE"), "lifecycle rule");
    fixture.cli.fails(&format!("{add} --storage-class TEPID"), "node n1").assert_stderr("--storage-class");
    fixture.cli.fails(&add.replace("backups", "absent"), "node n1").assert_stderr("NoSuchBucket");
    fixture
        .cli
        .fails(&add.replace(&proxy.endpoint(), "http://127.0.0.1:1"), "node n1")
        .assert_stderr("Connection refused");
    fixture.log_in(&[]);
    fixture.cli.fails(&add, "node n1").assert_stderr("no credentials").assert_stderr("AWS_ACCESS_KEY_ID");
    fixture.log_in(&[store.variables[0].clone(), ("AWS_SECRET_ACCESS_KEY", "wrong-secret".into())]);
    fixture.cli.fails(&add, "node n1").assert_stderr("SignatureDoesNotMatch");
    fixture.assert_confined("wrong-secret", 0);

    fixture.log_in(&store.variables);
    fixture.protect(&site);
    proxy.set(|request| {
        if is_data_upload(request) { Action::Reply(Response::error(403, "AccessDenied")) } else { Action::Forward }
    });
    fixture.cli.fails("backup run daily", "node n1").assert_stderr("AccessDenied");
    assert!(proxy.take_requests().into_iter().filter(is_data_upload).count() <= 6);
    proxy.set(|request| {
        if is_data_upload(request) { Action::Reply(Response::error(403, "QuotaExceeded")) } else { Action::Forward }
    });
    fixture.cli.fails("backup run daily", "is full");
    proxy.set(|_| Action::Reply(Response::error(403, "InvalidAccessKeyId")));
    fixture.cli.fails("backup run daily", "node n1").assert_stderr("InvalidAccessKeyId");
}

#[test]
fn least_privilege_credentials_rotate_during_a_job_and_reach_a_node_that_was_down() {
    let Some(store) = ObjectStore::minio() else { return };
    let mut fixture = Fixture::new(3, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    let [old, new] = ["old-user", "new-user"].map(|name| store.add_user(name, &documented_policy()));
    fixture.log_in(&old);
    fixture.protect(&site_at(&store, &proxy.endpoint()));
    assert_eq!(fixture.probed(), [true, true, false]);

    fixture.log_in(&[new[0].clone(), old[1].clone()]);
    fixture.cli.fails("site update cloud", "SignatureDoesNotMatch");
    assert!(fixture.cli.ok("site update cloud --allow-http").contains("credentials unchanged"));
    assert!(fixture.cli.ok("site update cloud --upload-concurrency 4").contains("credentials unchanged"));
    fixture.assert_confined(&old[1].1, 3);

    fixture.cluster.node(3).kill().unwrap();
    proxy.set(|request| match is_data_upload(request) && request.header("authorization").contains("old-user") {
        true => Action::Reply(Response::error(400, "ExpiredToken")),
        false => Action::Forward,
    });
    fixture.log_in(&new);
    std::thread::scope(|scope| {
        scope.spawn(|| fixture.cli.ok("backup run daily"));
        wait_for("an upload", DEADLINE, || proxy.take_requests().into_iter().find(is_data_upload).ok_or("none"))
            .unwrap();
        assert!(fixture.cli.ok("site update cloud").contains("credentials updated"));
    });
    store.mc("admin user remove store old-user");
    fixture.cluster.node(3).start().unwrap();
    fixture.assert_confined(&new[1].1, 3);
    assert!(fixture.cli.ok("site update cloud").contains("credentials unchanged"));
    fixture.restores("--kit DIR/kit");

    store.mc("admin user remove store new-user");
    fixture.cli.fails("backup run daily", "node n1").assert_stderr("; node ").assert_stderr("InvalidAccessKeyId");
    // This comes last, because a killed node may keep replaced credentials for 20 s.
    fixture.assert_confined(&old[1].1, 0);
}

#[test]
fn role_credentials_are_refreshed_when_rejected() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let key = store.variables.clone();
    let issued = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&issued);
    let metadata = HttpServer::start(move |request, _| {
        if !request.target.ends_with("/role") && request.header("authorization") != "container-token" {
            return Response::new(200, "role");
        }
        count.fetch_add(1, Ordering::SeqCst);
        let role = json!({"AccessKeyId": key[0].1, "SecretAccessKey": key[1].1, "Token": "", "Expiration": "2099-01-01T00:00:00Z"});
        Response::new(200, role.to_string())
    });
    let cluster = Cluster::start_prepared(1, |node| {
        node.set_variable("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.endpoint());
        node.set_variable("AWS_EC2_METADATA_DISABLED", "false");
    });
    let mut fixture = Fixture::of(cluster.inspect(|cluster| cluster.form().unwrap()).unwrap(), &[]);
    fixture.protect(&site_at(&store, &proxy.endpoint()));
    // Uploads are rejected until the node has fetched another token.
    let mut rejected = None;
    proxy.set(move |request| match issued.load(Ordering::SeqCst) {
        now if is_data_upload(request) && *rejected.get_or_insert(now) == now => {
            Action::Reply(Response::error(401, ""))
        }
        _ => Action::Forward,
    });
    fixture.cli.ok("backup run daily");
    let uploads: Vec<_> = proxy.take_requests().into_iter().filter(is_data_upload).collect();
    assert_eq!(uploads.iter().filter(|upload| upload.target == uploads[0].target).count(), 2);
    fixture.assert_confined(&store.variables[1].1, 0);
    fixture.log_in(&[
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", metadata.endpoint()),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "container-token".into()),
    ]);
    fixture.restores("--kit DIR/kit");
}

#[test]
fn kit_remembers_a_private_ca_but_not_the_proxy() {
    let Some(store) = ObjectStore::minio_with_tls() else { return };
    let fixture = Fixture::new(1, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    proxy.set(|request| match request.header("proxy-authorization") {
        "Basic bWU6cHJveHktc2VjcmV0" => Action::Forward,
        _ => Action::Reply(Response::new(407, "")),
    });
    let login = proxy.endpoint().replace("://", "://me:proxy-secret@");
    let site = format!("{} --endpoint {} --proxy {login}", store.url(""), store.endpoint);
    fixture.cli.fails(&format!("{ADD} {site}"), "certificate").assert_stderr("--ca-file");
    fixture.protect(&format!("{site} --ca-file {}", store.ca_file()));
    fixture.cli.fails(&format!("site update cloud --proxy {}", proxy.endpoint()), "password of the --proxy");
    fixture.cli.ok("site update cloud");
    proxy.take_requests();
    fixture.cli.ok("backup run daily");
    assert!(!proxy.take_requests().is_empty());
    fixture.assert_confined("proxy-secret", 1);

    // Unlike the CLI, a program can name another proxy and leave out its login.
    let other = FaultProxy::start(&store.endpoint);
    other.set(|_| Action::Reply(Response::new(407, "")));
    let update = async {
        let admin = wire::Endpoint::Unix(fixture.cluster.nodes()[0].socket()).connect().await.unwrap();
        let mut site = admin.sites().get(wire::v1::GetSiteRequest { name: "cloud".to_owned() }).await?.into_inner();
        site.settings.as_mut().unwrap().proxy = Some(other.endpoint());
        let update_mask = Some(wire::mask(&["settings"]));
        admin.sites().update(wire::v1::UpdateSiteRequest { site: Some(site), update_mask, credentials: None }).await
    };
    tokio::runtime::Runtime::new().unwrap().block_on(update).unwrap_err();
    let requests = other.take_requests();
    assert!(!requests.is_empty() && requests.iter().all(|request| request.header("proxy-authorization").is_empty()));
    drop(proxy);
    fs::remove_file(store.ca_file()).unwrap();
    fixture.restores("--kit DIR/kit");
}

#[test]
fn checksum_storage_class_and_archive_in_a_locked_bucket() {
    let Some(store) = ObjectStore::minio() else { return };
    store.mc("mb --with-lock store/locked");
    store.mc("retention set --default compliance 1d store/locked");
    let fixture = Fixture::new(1, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    proxy.set(|request| match request.header("x-amz-checksum-crc64nvme") {
        "" => Action::Forward,
        _ => Action::Reply(Response::error(400, "InvalidArgument")),
    });
    let site = site_at(&store, &proxy.endpoint()).replace("backups", "locked");
    fixture.cli.fails(&format!("{ADD} {site}"), "--checksum");
    fixture.protect(&format!("{site} --checksum sha256 --storage-class REDUCED_REDUNDANCY"));
    proxy.take_requests();
    fixture.cli.ok("backup run daily");
    for put in proxy.take_requests().iter().filter(|request| request.method == "PUT" && !is_retention(request)) {
        assert_eq!(put.header("x-amz-storage-class") == "REDUCED_REDUNDANCY", is_data_upload(put), "{put:?}");
        assert_ne!(put.header("x-amz-checksum-sha256"), "");
    }
    fixture.cli.ok("site update cloud --checksum none");

    proxy.set(|request| match request.target.contains("/nas/objects/") {
        true => Action::Reply(Response::error(403, "InvalidObjectState")),
        false => Action::Forward,
    });
    fixture.cli.ok("repo ls --kit DIR/kit");
    fixture.cli.ok("repo find --kit DIR/kit tree");
    let frozen = fixture.cli.run("--json restore --kit DIR/kit DIR/frozen");
    let report: Value = serde_json::from_slice(&frozen.stdout).unwrap();
    let to_thaw = report["archived_objects"].as_array().unwrap().clone();
    assert!(frozen.code == Some(4) && !to_thaw.is_empty(), "{}", frozen.stderr);
    fixture
        .cli
        .fails("restore --kit DIR/kit DIR/again", "s3://locked/nas/objects/")
        .assert_stderr("is archived")
        .assert_stderr("thaw");

    // Thawing what is listed suffices.
    proxy.set(move |request| match request.target.split_once("/nas/") {
        Some((_, name)) if name.starts_with("objects/") && !to_thaw.contains(&name.into()) => {
            Action::Reply(Response::error(403, "InvalidObjectState"))
        }
        _ => Action::Forward,
    });
    fixture.restores("--kit DIR/kit");
}

#[test]
fn locked_bucket_that_accepts_only_content_md5() {
    let Some(store) = ObjectStore::minio() else { return };
    store.mc("mb --with-lock store/locked");
    let mut fixture = Fixture::new(1, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    // MinIO verifies the digest and the signature.
    proxy.set(|request| {
        let has_other = request.headers.keys().any(|name| name.contains("checksum"));
        let lacks_md5 = request.length() > 0 && !request.header("authorization").contains("content-md5");
        let error = "<Error><Code>InvalidRequest</Code><Message>Content-MD5 is required</Message></Error>";
        if has_other || lacks_md5 { Action::Reply(Response::new(400, error)) } else { Action::Forward }
    });
    let site = site_at(&store, &proxy.endpoint()).replace("backups", "locked");
    for checksum in ["crc64nvme", "sha256", "none"] {
        fixture.cli.fails(&format!("{ADD} {site} --checksum {checksum}"), "`--checksum md5`");
    }
    fixture.protect(&format!("{site} --checksum md5 --storage-class REDUCED_REDUNDANCY"));
    assert_eq!(fixture.probed(), [true, true, true]);
    store.mc("retention set --default compliance 1d store/locked");
    proxy.take_requests();
    fixture.cli.ok("backup run daily");
    let uploads: Vec<_> = proxy.take_requests().into_iter().filter(is_data_upload).collect();
    assert!(!uploads.is_empty() && uploads.iter().all(|put| put.header("x-amz-storage-class") == "REDUCED_REDUNDANCY"));
    fixture.cli.ok("repo prune cloud --grace 0s");
    fixture.restores("--kit DIR/kit");
    assert!(fs::read_to_string(fixture.cluster.path("kit")).unwrap().contains("checksum=md5"));

    fixture.cluster.destroy().unwrap();
    let replacement = Cluster::formed(1).unwrap();
    let cli = replacement.cli(1).with_variables(&store.variables).in_dir(fixture.cluster.dir());
    cli.fails("cluster recover --kit DIR/kit --checksum sha256", "`--checksum md5`");
    // Without the kit's setting, the saved configuration supplies it.
    cli.ok("cluster recover --kit DIR/kit --checksum=");
    cli.ok("fs put DIR/passphrase /tree/new");
    proxy.take_requests();
    cli.ok("backup run daily");
    let uploads: Vec<_> = proxy.take_requests().into_iter().filter(is_data_upload).collect();
    assert!(uploads.iter().all(|put| put.header("x-amz-storage-class") == "REDUCED_REDUNDANCY"));
}

#[test]
fn locks_are_extended_and_outlast_delete_markers() {
    const DAY: f64 = 86_400.0;
    let Some(store) = ObjectStore::minio() else { return };
    store.mc("mb --with-lock store/locked");
    store.mc("retention set --default governance 1d store/locked");
    let mut fixture = Fixture::new(1, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    fixture.protect(&site_at(&store, &proxy.endpoint()).replace("backups", "locked"));
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    // Backs up, and waits until the first backup is locked for `days`. Returns the extended and the uploaded objects.
    let back_up = |fixture: &Fixture, days: f64| {
        proxy.take_requests();
        fixture.cli.ok("backup run daily");
        let is_locked = || {
            let first = fixture.cli.rows("repo list --kit DIR/kit").pop().unwrap();
            let until: jiff::Timestamp = first["locked_until"].as_str().unwrap().parse().unwrap();
            let is_shown =
                fixture.cli.run("status").text().contains(&format!("at cloud until {}", until.strftime("%F")));
            if is_shown && ((until.as_second() as f64 - now()) / DAY).round() == days { Ok(()) } else { Err(first) }
        };
        wait_for("the locks", DEADLINE, is_locked).unwrap();
        let requests = proxy.take_requests();
        let extended =
            requests.iter().filter_map(|request| Some(request.target.split_once("?retention")?.0.to_owned()));
        let uploaded = requests.iter().filter(|request| is_data_upload(request)).map(|request| request.target.clone());
        (extended.collect::<BTreeSet<_>>(), uploaded.collect::<BTreeSet<_>>())
    };
    let (_, data) = back_up(&fixture, 1.0);
    assert!(!data.is_empty());
    let before = format!("--version-at @{:.6}", now());

    assert_eq!(fixture.cli.json("site test cloud")["object_lock"], true);
    assert!(!fixture.cli.ok("status").contains("no_object_lock"));

    // As if 29 days of 30 had passed.
    store.mc("retention set --default compliance 30d store/locked");
    let (extended, _) = back_up(&fixture, 30.0);
    assert!(extended.is_superset(&data), "{extended:?}");
    for kind in ["holdfast.json", "keys/", "owner/", "tables/", "state/", "mirror/tables/", "mirror/keys/"] {
        assert!(extended.iter().any(|name| name.starts_with(&format!("/locked/nas/{kind}"))), "{kind}");
    }
    assert_eq!(back_up(&fixture, 30.0).0.len(), 0, "recent locks are left alone");

    fixture.cluster.destroy().unwrap();
    store.mc(&format!("cp {} store{}", fixture.cluster.path("passphrase").display(), data.first().unwrap()));
    store.mc("rm --recursive --force store/locked/nas/");
    fixture.cli.fails("restore --kit DIR/kit DIR/hidden", "no repository");
    fixture.restores(&format!("--kit DIR/kit {before}"));
    fixture.cli.ok(&format!("repo check --kit DIR/kit --deep {before}"));
    fixture.cli.fails(&format!("repo list --kit DIR/kit --version-at @{:.6}", now()), "no repository");
}

#[test]
fn prune_survives_a_crash_and_defers_what_it_cannot_delete() {
    let Some(store) = ObjectStore::minio() else { return };
    store.mc("mb --with-lock store/locked");
    store.mc("retention set --default governance 1d store/locked");
    let mut fixture = Fixture::new(1, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    fixture.log_in(&store.add_user("writer", &documented_policy().replace("backups", "locked")));
    fixture.protect(&site_at(&store, &proxy.endpoint()).replace("backups", "locked"));
    fixture.cli.ok("fs put DIR/passphrase /tree/expired");
    fixture.cli.ok("backup run daily");
    fixture.cli.ok("fs rm /tree/expired");
    fixture.cli.ok("fs put -r DIR/tree/. /tree");
    fixture.cli.ok("backup run daily");
    fixture.cli.ok("policy update daily --keep-last 1");

    // The node dies when its commit is prepared in Raft, but not yet at the site.
    let is_commit = |request: &Request| request.method == "PUT" && request.target.contains("/commits/");
    proxy.set(move |request| if is_commit(request) { Action::CutRequest } else { Action::Forward });
    proxy.take_requests();
    fixture.cli.ok("repo prune cloud --detach");
    wait_for("the commit", DEADLINE, || proxy.take_requests().into_iter().find(is_commit).ok_or("none")).unwrap();
    fixture.cluster.node(1).kill().unwrap();
    proxy.set(|_| Action::Forward);
    fixture.cluster.node(1).start().unwrap();
    fixture.cluster.wait_until_ready().unwrap();
    fixture.cli.ok("job wait prune-1");

    // Returns whether anything was deleted and deferred, and the warnings.
    let run = |fixture: &Fixture, line: &str| {
        let output = fixture.cli.run(&format!("--json {line} --grace 0"));
        assert_eq!(output.code, Some(0), "{}", output.stderr);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        (["objects_deleted", "objects_deferred"].map(|count| report[count] != 0), output.stderr)
    };
    let (counts, warning) = run(&fixture, "repo prune cloud");
    assert!(counts == [false, true] && warning.contains("repo sweep"), "{counts:?} {warning}");
    fixture.log_in(&store.variables);
    let (counts, warning) = run(&fixture, "repo sweep --kit DIR/kit");
    assert!(counts == [false, true] && warning.contains("locked until"), "{counts:?} {warning}");
    store.mc("retention clear --recursive store/locked/nas/");
    assert_eq!(run(&fixture, "repo sweep --kit DIR/kit"), ([true, false], String::new()));

    fixture.cli.ok("backup run daily");
    fixture.restores("--kit DIR/kit");
    fixture.cli.ok("repo check --kit DIR/kit --deep");
}

#[test]
fn store_without_conditional_writes_is_reported_and_safe() {
    const CONDITION: &str = "x-goog-if-generation-match";
    let store = ObjectStore::gcs();
    let fixture = Fixture::new(1, &store);
    let proxy = FaultProxy::start(&store.endpoint);
    proxy.set(|request| {
        request.headers.remove(CONDITION);
        Action::Forward
    });
    let site = site_at(&store, &proxy.endpoint());
    fixture.protect(&site);
    assert_eq!(fixture.probed(), [false, true, true]);
    fixture.cli.fails(&format!("{} {site}", ADD.replace("cloud", "rival")), "already");

    proxy.set(|request| match request.header(CONDITION) {
        "" => Action::Forward,
        _ => Action::Reply(Response::error(501, "NotImplemented")),
    });
    assert_eq!(fixture.probed(), [false, true, true]);
    fixture.cli.ok("backup run daily");
    fixture.restores("--kit DIR/kit");

    proxy.set(|request| match request.method == "PUT" && request.header(CONDITION).is_empty() {
        true => Action::Reply(Response::error(403, "AccessDenied")),
        false => Action::Forward,
    });
    assert_eq!(fixture.probed(), [true, false, true]);
}
