//! Generates the messages and services of `/proto` without `protoc`.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

use heck::ToSnakeCase as _;
use prost_build::{Comments, Method, Service, ServiceGenerator};
use protox::prost::Message as _;
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

/// The messages that `holdfast --json` prints field by field, and that therefore implement `Serialize`.
const SERIALIZED: &[&str] = &[
    "AccessCounts",
    "AclEntry",
    "BillingTotals",
    "Inconsistency",
    "Invoice",
    "InvoiceCredit",
    "InvoiceLine",
    "LendingQuote",
    "Payout",
    "PayoutLine",
    "PoolVolume",
    "PriceChange",
    "RankPrice",
    "Remedy",
    "Span",
];
/// The fields of those messages that need a serde attribute.
const SERDE_ATTRIBUTES: [(&str, &[&str]); 2] = [
    ("#[serde(flatten)]", &["Invoice.totals", "Payout.totals"]),
    (
        "#[serde(serialize_with = \"crate::convert::serialize_rank\")]",
        &["InvoiceLine.rank", "PayoutLine.rank", "PriceChange.rank", "RankPrice.rank"],
    ),
];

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
    let mut config = prost_build::Config::new();
    for message in SERIALIZED {
        config.message_attribute(format!(".holdfast.v1.{message}"), "#[derive(serde::Serialize)]");
    }
    for (attribute, fields) in SERDE_ATTRIBUTES {
        for field in fields {
            config.field_attribute(format!(".holdfast.v1.{field}"), attribute);
        }
    }
    // `Bytes` avoids copying blocks out of messages; `BTreeMap` makes errors print deterministically.
    config
        .bytes(["."])
        .btree_map(["."])
        .extern_path(".google.protobuf.Timestamp", "crate::v1::Timestamp")
        .service_generator(Box::new(Services))
        .compile_fds(descriptors)?;
    Ok(())
}

/// Generates a client, an accessor on `Connection`, and a server trait for each service. `src/rpc/mod.rs` says why tonic's
/// generator does not.
struct Services;

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        let Service { name, package, .. } = &service;
        let module = name.to_snake_case();
        let doc = doc_comment(&service.comments);
        let full_name = format!("{package}.{name}");
        let methods: Vec<_> = service.methods.iter().map(|method| MethodCode::new(&full_name, method)).collect();
        let calls: String = methods.iter().map(|method| method.call.as_str()).collect();
        let declarations: String = methods.iter().map(|method| method.declaration.as_str()).collect();
        let routes: String = methods.iter().map(|method| method.route.as_str()).collect();
        *code += &format!(
            r#"
            impl crate::Connection {{
                /// Returns a client of `{full_name}` on this connection.
                pub fn {module}(&self) -> {module}_client::{name}Client {{
                    {module}_client::{name}Client::new(self.transport.clone())
                }}
            }}

            pub mod {module}_client {{
                {doc}#[derive(Clone, Debug)]
                pub struct {name}Client(crate::rpc::Client);

                impl {name}Client {{
                    pub fn new(transport: impl Into<crate::Transport>) -> Self {{
                        Self(crate::rpc::Client::new(transport.into()))
                    }}
                    {calls}
                }}
            }}

            pub mod {module}_server {{
                pub const SERVICE_NAME: &str = "{full_name}";

                {doc}#[tonic::async_trait]
                pub trait {name}: Send + Sync + 'static {{
                    {declarations}
                }}

                /// Returns the methods of `{full_name}`, with `service` as their handler.
                pub fn methods<T: {name}>(service: T) -> Vec<crate::ServedMethod> {{
                    let service = std::sync::Arc::new(service);
                    vec![{routes}]
                }}
            }}
            "#
        );
    }
}

/// The Rust code of one method.
struct MethodCode {
    /// The method of the client.
    call: String,
    /// The items of the server's trait.
    declaration: String,
    /// The expression for its `ServedMethod`.
    route: String,
}

impl MethodCode {
    fn new(service: &str, method: &Method) -> Self {
        let Method { name, proto_name, client_streaming, server_streaming, .. } = method;
        let path = format!("/{service}/{proto_name}");
        assert!(!(*client_streaming && *server_streaming), "{path} streams both ways, which is not implemented");
        let doc = doc_comment(&method.comments);
        // The code is one module below the messages. prost maps `google.protobuf.Empty` to `()`.
        let qualify = |message: &str| if message == "()" { message.to_owned() } else { format!("super::{message}") };
        let input = qualify(&method.input_type);
        let output = qualify(&method.output_type);

        let mut kind = "unary";
        let mut sent = format!("tonic::IntoRequest<{input}>");
        let mut into_request = "into_request";
        let mut handled = input.clone();
        if *client_streaming {
            kind = "client_streaming";
            sent = format!("tonic::IntoStreamingRequest<Message = {input}>");
            into_request = "into_streaming_request";
            handled = format!("tonic::Streaming<{input}>");
        }
        let mut stream_type = String::new();
        let mut returned = output.clone();
        let mut received = output.clone();
        if *server_streaming {
            kind = "server_streaming";
            stream_type = format!(
                "type {proto_name}Stream: futures::Stream<Item = Result<{output}, tonic::Status>> + Send + 'static;\n"
            );
            returned = format!("Self::{proto_name}Stream");
            received = format!("tonic::Streaming<{output}>");
        }
        Self {
            call: format!(
                "{doc}pub fn {name}(&mut self, request: impl {sent}) -> impl Future<Output = crate::RpcResult<{received}>> {{
                    self.0.{kind}({path:?}, request.{into_request}())
                }}\n"
            ),
            declaration: format!(
                "{stream_type}{doc}async fn {name}(&self, request: tonic::Request<{handled}>) -> crate::RpcResult<{returned}>;\n"
            ),
            route: format!("crate::ServedMethod::{kind}({path:?}, &service, |service, request| service.{name}(request)),\n"),
        }
    }
}

fn doc_comment(comments: &Comments) -> String {
    let mut lines = String::new();
    comments.append_with_indent(0, &mut lines);
    lines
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
