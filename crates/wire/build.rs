//! Generates the messages and services of `/proto` without `protoc`.

use std::error::Error;
use std::path::Path;

/// One file per service, plus the shared messages.
const FILES: [&str; 16] = [
    "types",
    "error",
    "enrolment",
    "cluster",
    "namespace",
    "blocks",
    "snapshots",
    "sites",
    "policies",
    "schedules",
    "quotas",
    "backups",
    "raft",
    "work",
    "keys",
    "audit",
];

fn main() -> Result<(), Box<dyn Error>> {
    // Keep the path relative: checkouts share build directories, so an absolute path could point into another checkout.
    let root = Path::new("../../proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let files: Vec<_> = FILES.iter().map(|name| root.join(format!("holdfast/v1/{name}.proto"))).collect();
    let descriptors = protox::compile(files, [root])?;
    // `Bytes` avoids copying blocks out of messages; `BTreeMap` makes errors print deterministically.
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .codec_path("crate::codec::Protobuf")
        .compile_fds(descriptors)?;
    Ok(())
}
