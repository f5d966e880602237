//! Generates the messages and services of `/proto` without `protoc`.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

use protox::prost::Message as _;
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

#[expect(clippy::disallowed_methods, reason = "a build script cannot use the runtime crate")]
fn main() -> Result<(), Box<dyn Error>> {
    // Keep the path relative: checkouts share build directories, so an absolute path could point into another checkout.
    let root = Path::new("../../../proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let mut files = Vec::new();
    for package in ["holdfast/v1", "holdfast/peer/v1"] {
        let entries = std::fs::read_dir(root.join(package))?.map(|entry| entry.map(|entry| entry.path()));
        // Sorted, so that the generated code does not depend on the file system.
        files.extend(entries.collect::<Result<BTreeSet<_>, _>>()?);
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    let descriptors = protox::compile(files, [root])?;
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("descriptors.bin"), descriptors.encode_to_vec())?;
    let requests = request_layouts(&DescriptorPool::from_file_descriptor_set(descriptors.clone())?);
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("request_layouts.rs"), requests)?;
    // `Bytes` avoids copying blocks out of messages; `BTreeMap` makes errors print deterministically.
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .extern_path(".google.protobuf.Timestamp", "crate::v1::Timestamp")
        .codec_path("crate::codec::Protobuf")
        .compile_fds(descriptors)?;
    Ok(())
}

/// Returns the table in `src/expansion.rs`: the layout of each request that has repeated fields.
fn request_layouts(pool: &DescriptorPool) -> String {
    let mut rows = BTreeSet::new();
    for service in pool.services() {
        for request in service.methods().map(|method| method.input()) {
            let fields = layout(&request, 0);
            if !fields.is_empty() {
                rows.insert(format!("(TypeId::of::<{}>(), &[{fields}]),\n", rust_type(&request)));
            }
        }
    }
    format!("&[\n{}]", String::from_iter(rows))
}

/// Returns the fields of a message that are repeated, or contain repeated ones.
fn layout(message: &MessageDescriptor, depth: u32) -> String {
    assert!(depth < 32, "{} is recursive, which a request must not be", message.full_name());
    let describe = |field: FieldDescriptor| {
        let (element, nested) = match field.kind() {
            Kind::Message(entry) if field.is_map() => (map_entry_type(&entry), layout(&entry, depth + 1)),
            Kind::Message(inner) => (rust_type(&inner), layout(&inner, depth + 1)),
            Kind::String | Kind::Bytes => ("bytes::Bytes".to_owned(), String::new()),
            _ => return field.is_list().then(|| format!("({}, Field::Numbers), ", field.number())),
        };
        if field.is_list() || field.is_map() {
            return Some(format!("({}, Field::Repeated(size_of::<{element}>(), &[{nested}])), ", field.number()));
        }
        (!nested.is_empty()).then(|| format!("({}, Field::Single(&[{nested}])), ", field.number()))
    };
    message.fields().filter_map(describe).collect()
}

/// Returns a type that is at least as large as the key and the value of a map together.
fn map_entry_type(entry: &MessageDescriptor) -> String {
    match entry.map_entry_value_field().kind() {
        Kind::Message(value) => format!("(bytes::Bytes, {})", rust_type(&value)),
        _ => "[bytes::Bytes; 2]".to_owned(),
    }
}

fn rust_type(message: &MessageDescriptor) -> String {
    let module = match message.package_name() {
        "holdfast.v1" => "crate::v1",
        "holdfast.peer.v1" => "crate::peer",
        _ => "prost_types",
    };
    format!("{module}::{}", message.name())
}
