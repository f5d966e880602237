//! The node-to-node API: code generated from the protobuf package `holdfast.peer.v1`.
#![allow(
    missing_docs,
    unused_qualifications,
    clippy::large_futures,
    clippy::wildcard_imports,
    reason = "the code is generated"
)]

// Generated code reaches `holdfast.v1` through `super::super`, so it needs this depth.
mod v1 {
    tonic::include_proto!("holdfast.peer.v1");
}

pub use self::v1::*;
