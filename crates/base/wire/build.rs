//! Generates the messages and services of `/proto` without `protoc`.

use std::error::Error;
use std::path::Path;

use protox::prost::Message as _;

/// The files of each package: one per service, plus the shared messages.
const PUBLIC: &[&str] = &[
    "types",
    "error",
    "activity",
    "addresses",
    "alerts",
    "audit",
    "backups",
    "billing",
    "blocks",
    "catalog",
    "cluster",
    "console",
    "diagnosis",
    "exports",
    "files",
    "jobs",
    "labels",
    "leases",
    "namespace",
    "nodes",
    "placement",
    "policies",
    "pools",
    "quotas",
    "repositories",
    "restores",
    "schedules",
    "shares",
    "sites",
    "smb",
    "snapshots",
    "tiering",
    "users",
    "verification",
];
const PEER: &[&str] = &["enrolment", "keys", "liveness", "probes", "raft", "replicas", "work"];

#[expect(clippy::disallowed_methods, reason = "a build script cannot use the runtime crate")]
fn main() -> Result<(), Box<dyn Error>> {
    // Keep the path relative: checkouts share build directories, so an absolute path could point into another checkout.
    let root = Path::new("../../../proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let public = PUBLIC.iter().map(|name| root.join(format!("holdfast/v1/{name}.proto")));
    let peer = PEER.iter().map(|name| root.join(format!("holdfast/peer/v1/{name}.proto")));
    let descriptors = protox::compile(public.chain(peer), [root])?;
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("descriptors.bin"), descriptors.encode_to_vec())?;
    // `Bytes` avoids copying blocks out of messages; `BTreeMap` makes errors print deterministically.
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .extern_path(".google.protobuf.Timestamp", "crate::v1::Timestamp")
        .codec_path("crate::codec::Protobuf")
        .compile_fds(descriptors)?;
    Ok(())
}
