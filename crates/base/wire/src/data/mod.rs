//! Data connections: a lighter transport for the calls that every read, write and commit makes.
//!
//! HTTP/2 and gRPC take more CPU time than serving a small read does, and copy each block three times. A data connection
//! carries one call at a time, so it needs no stream table, flow control or task of its own: the caller writes a
//! [`Frame`] and reads the response. It uses the listeners, certificates, messages and metadata of gRPC, and is selected by
//! [`ALPN`]. It is only a shortcut: every method remains a gRPC method, and a call that finds no data connection uses that.

mod frame;
mod pool;
mod turns;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use tonic::codegen::http;
use tonic::{Request, Response, Status};

pub use self::frame::{BODY_LENGTH_MAX, Body, Frame, FrameHead};
pub(crate) use self::pool::{CallSize, Pool};
use crate::request_id::attach_metadata;
use crate::{Connection, peer, v1};

/// The protocol's name in the TLS handshake (RFC 7301). On a Unix socket, the client sends it first and the node repeats it.
pub const ALPN: &[u8] = b"holdfast-data/1";

/// How many bytes TLS encrypts for one system call. Its default of 64 KiB wakes the receiver four times as often.
pub const TLS_BUFFER_BYTES: usize = 256 << 10;

/// Serves the calls of the data path within the process. As in a [`Frame`], the headers of a response hold any error.
pub type Handler = Arc<dyn Fn(http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> + Send + Sync>;

pub(crate) async fn call_in_process<M: Method>(handler: &Handler, message: M) -> Result<M::Response, Status> {
    let (metadata, ..) = attach_metadata(Request::new(()))?.into_parts();
    let mut request = http::Request::new(Body::encode(message));
    *request.uri_mut() = http::Uri::from_static(M::PATH);
    *request.headers_mut() = metadata.into_headers();
    let response = handler(request).await;
    Status::from_header_map(response.headers()).map_or_else(|| response.into_body().decode(), Err)
}

/// A message whose blocks travel beside it, so that encoding does not copy them.
pub trait Payload: Message + Default + 'static {
    /// Returns the stored form of each block.
    fn blocks(&mut self) -> impl Iterator<Item = &mut Bytes> {
        std::iter::empty()
    }
}

/// The request of a method that data connections carry.
pub trait Method: Payload {
    /// The method's gRPC path.
    const PATH: &'static str;
    /// The method's response.
    type Response: Payload;

    /// Makes the call without a data connection.
    fn over_grpc(self, to: &Connection) -> BoxFuture<'static, Result<Response<Self::Response>, Status>>;
}

macro_rules! methods {
    ($($path:literal: $service:ident.$method:ident($Request:ty) -> $Response:ty;)+) => {$(
        impl Method for $Request {
            const PATH: &'static str = $path;
            type Response = $Response;

            fn over_grpc(self, to: &Connection) -> BoxFuture<'static, Result<Response<$Response>, Status>> {
                let mut client = to.$service();
                Box::pin(async move { client.$method(self).await })
            }
        }
    )+};
}

methods! {
    "/holdfast.v1.Blocks/Fetch": blocks.fetch(v1::FetchRequest) -> v1::FetchResponse;
    "/holdfast.v1.Blocks/Replicate": blocks.replicate(v1::ReplicateRequest) -> v1::ReplicateResponse;
    "/holdfast.v1.Namespace/Execute": namespace.execute(v1::ExecuteRequest) -> v1::ExecuteResponse;
    "/holdfast.v1.Leases/ApplyLog": leases.apply_log(v1::ApplyLogRequest) -> v1::ApplyLogResponse;
    "/holdfast.peer.v1.Replicas/Get": replicas.get(peer::GetRequest) -> peer::GetResponse;
    "/holdfast.peer.v1.Replicas/Put": replicas.put(peer::PutRequest) -> peer::PutResponse;
    "/holdfast.peer.v1.Raft/Exchange": raft.exchange(peer::RaftMessage) -> peer::RaftReply;
}

macro_rules! payloads {
    (with blocks: $($WithBlocks:ty),+; without: $($Plain:ty),+;) => {
        $(impl Payload for $WithBlocks {
            fn blocks(&mut self) -> impl Iterator<Item = &mut Bytes> {
                self.blocks.iter_mut().map(|block| &mut block.stored)
            }
        })+
        $(impl Payload for $Plain {})+
    };
}

payloads! {
    with blocks: v1::FetchResponse, v1::ReplicateRequest, peer::GetResponse, peer::PutRequest;
    without: v1::FetchRequest, v1::ReplicateResponse, v1::ExecuteRequest, v1::ExecuteResponse, v1::ApplyLogRequest,
        v1::ApplyLogResponse, peer::GetRequest, peer::PutResponse, peer::RaftMessage, peer::RaftReply;
}
