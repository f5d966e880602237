//! The public API: code generated from the protobuf package `holdfast.v1`.
#![allow(
    missing_docs,
    unused_qualifications,
    clippy::large_enum_variant,
    clippy::large_futures,
    clippy::wildcard_imports,
    reason = "the code is generated"
)]

tonic::include_proto!("holdfast.v1");

pub use crate::convert::time::WireTimestamp as Timestamp;
