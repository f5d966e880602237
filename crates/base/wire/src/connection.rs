//! A channel to one peer, and the gRPC clients that use it.

use std::sync::Arc;

use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::{Endpoint, Handler, Transport, data};

/// The maximum message size in either direction, in bytes. Raft sends several log entries per message.
pub const MESSAGE_LENGTH_MAX: usize = 64 << 20;
/// The maximum size of a request that carries blocks or changes, in bytes. Leaves room for an 8 MiB batch plus one
/// block.
pub const BULK_LENGTH_MAX: usize = 16 << 20;
/// The maximum size of any other request, in bytes. A lookup of 1024 names needs 256 KiB.
pub const REQUEST_LENGTH_MAX: usize = 1 << 20;

/// A channel to one peer; clones share it. The build script adds a method for each service, which returns its client.
#[derive(Clone, Debug)]
pub struct Connection {
    pub(crate) transport: Transport,
    data: Option<DataPath>,
}

/// What carries the calls of [`data`] in place of gRPC.
#[derive(Clone, derive_more::Debug)]
enum DataPath {
    Pool(Arc<data::Pool>),
    #[debug("InProcess")]
    InProcess(data::Handler),
}

impl Connection {
    pub(crate) fn new(channel: Channel, endpoint: &Endpoint) -> Self {
        let pool = Arc::new(data::Pool::new(endpoint.clone()));
        Self { transport: channel.into(), data: Some(DataPath::Pool(pool)) }
    }

    /// Returns a connection that passes each request to `handler`, without a socket.
    pub fn in_process(handler: Handler) -> Self {
        Self { transport: Transport::InProcess(handler), data: None }
    }

    /// Passes the calls of the data path to `handler`, which shares their blocks instead of copying them.
    #[must_use]
    pub fn with_data_handler(self, handler: data::Handler) -> Self {
        Self { data: Some(DataPath::InProcess(handler)), ..self }
    }

    /// Calls a method of the data path, over a [`data`] connection if one is available and otherwise over gRPC. The caller
    /// must set a timeout.
    pub fn call<M: data::Method>(&self, request: M) -> impl Future<Output = Result<Response<M::Response>, Status>> {
        self.call_expecting(request, 0)
    }

    /// Like [`Self::call`], for a response of about `response_length` bytes. A long response is kept off the gRPC channel, where
    /// it would delay other calls.
    pub async fn call_expecting<M: data::Method>(
        &self,
        mut request: M,
        response_length: usize,
    ) -> Result<Response<M::Response>, Status> {
        if let Some(DataPath::InProcess(handler)) = &self.data {
            return data::call_in_process(handler, request).await.map(Response::new);
        }
        let length = request.encoded_len();
        let blocks = request.blocks().map(|block| block.len()).sum();
        let size = data::CallSize { longer_message: length.max(response_length), sent_blocks: blocks };
        if let Some(DataPath::Pool(pool)) = self.data.as_ref().filter(|_| length <= data::BODY_LENGTH_MAX)
            && let Some(connection) = pool.take(size).await
        {
            return connection.call(request).await.map(Response::new);
        }
        request.over_grpc(self).await
    }
}
