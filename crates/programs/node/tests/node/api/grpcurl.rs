//! The API as seen by `grpcurl`, a client that knows it only through server reflection.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::Daemons;

const HEALTH: &str = "grpc.health.v1.Health/Check";
const CREATE: &str = "holdfast.v1.Snapshots/Create";

/// Returns the program, or records a skip if it is not installed.
fn program() -> Option<PathBuf> {
    let path = Path::new(&std::env::var_os("HOLDFAST_CACHE").unwrap_or_default()).join("test-servers/grpcurl");
    if !path.exists() {
        testkit::skip("grpcurl is not installed: see scripts/test-servers");
        return None;
    }
    Some(path)
}

/// Runs grpcurl in `dir`. Returns its standard output, or its standard error if it fails.
fn run(program: &Path, dir: &Path, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    let output = testkit::cloud::isolate(&mut command).current_dir(dir).args(arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[track_caller]
fn assert_contains(output: &str, expected: &[&str]) {
    for part in expected {
        assert!(output.contains(part), "{part:?} is missing from:\n{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_calls_the_api_on_the_admin_socket() {
    let Some(program) = program() else { return };
    let daemons = Daemons::start(1);
    daemons.client(0).await;
    let socket = format!("unix://{}", daemons.node(0).socket().display());
    let grpcurl = |arguments: &[&str]| run(&program, &daemons.home(0), &[&["-plaintext"], arguments].concat());

    assert_contains(&grpcurl(&[&socket, HEALTH]).unwrap(), &["\"NOT_SERVING\""]);
    daemons.form().await;
    assert_contains(&grpcurl(&[&socket, HEALTH]).unwrap(), &["\"SERVING\""]);
    assert_contains(&grpcurl(&["-d", r#"{"service": "nope"}"#, &socket, HEALTH]).unwrap_err(), &["NotFound"]);
    assert_contains(&grpcurl(&[&socket, "list"]).unwrap(), &["holdfast.v1.Snapshots", "holdfast.peer.v1.Raft"]);
    assert_contains(&grpcurl(&[&socket, "describe", "holdfast.v1.Snapshots"]).unwrap(), &["// Creates a snapshot"]);

    let request = r#"{"name": "monday", "request_id": "6ba7b810-9dad-11d1-80b4-00c04fd430c8"}"#;
    let created = grpcurl(&["-d", request, &socket, CREATE]).unwrap();
    assert_contains(&created, &[r#""name": "monday""#, r#""created": "2"#]);
    assert_eq!(grpcurl(&["-d", request, &socket, CREATE]).unwrap(), created);
    let error = grpcurl(&["-d", r#"{"name": "monday"}"#, &socket, CREATE]).unwrap_err();
    assert_contains(&error, &["AlreadyExists", "google.rpc.ErrorInfo", "RECORD_EXISTS"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reflection_and_health_require_a_certificate_on_the_tls_listener() {
    let Some(program) = program() else { return };
    let daemons = Daemons::start(1);
    let cluster = daemons.form().await;
    let dir = tempfile::tempdir().unwrap();
    for (name, pem) in [
        ("ca.pem", &cluster.authority_pem),
        ("admin.pem", &cluster.admin_certificate_pem),
        ("admin.key", &cluster.admin_key_pem),
    ] {
        std::fs::write(dir.path().join(name), pem).unwrap();
    }
    std::fs::write(dir.path().join("health.protoset"), tonic_health::pb::FILE_DESCRIPTOR_SET).unwrap();
    let name = format!("{}.holdfast", cluster.cluster);
    let address = format!("127.0.0.1:{}", daemons.node(0).port());
    let anonymous = |arguments: &[&str]| {
        run(&program, dir.path(), &[&["-cacert", "ca.pem", "-servername", &name], arguments].concat())
    };
    let admin = |arguments: &[&str]| anonymous(&[&["-cert", "admin.pem", "-key", "admin.key"], arguments].concat());

    assert_contains(&admin(&[&address, "holdfast.v1.Cluster/Status"]).unwrap(), &[&cluster.cluster, "stateTime"]);
    assert_contains(&admin(&[&address, HEALTH]).unwrap(), &["\"SERVING\""]);
    assert_contains(&anonymous(&[&address, "list"]).unwrap_err(), &["Unauthenticated"]);
    assert_contains(&anonymous(&["-protoset", "health.protoset", &address, HEALTH]).unwrap_err(), &["Unauthenticated"]);
}
