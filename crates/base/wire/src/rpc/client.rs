//! Sends RPCs, for the generated client of each service.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _};
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status, Streaming};

use super::codec::{Outgoing, Protobuf, decode};
use crate::request_id::attach_metadata;
use crate::{MESSAGE_LENGTH_MAX, RpcResult, Transport};

type Messages = BoxStream<'static, Outgoing>;
type Interceptor = fn(Request<()>) -> Result<Request<()>, Status>;

/// A gRPC client that attaches the current request ID and requester to every RPC. A `path` has the form `/package.Service/Method`.
#[derive(Clone, Debug)]
pub struct Client(Grpc<InterceptedService<Transport, Interceptor>>);

impl Client {
    pub fn new(transport: Transport) -> Self {
        let grpc = Grpc::new(InterceptedService::new(transport, attach_metadata as Interceptor));
        Self(grpc.max_decoding_message_size(MESSAGE_LENGTH_MAX).max_encoding_message_size(MESSAGE_LENGTH_MAX))
    }

    pub fn unary<Q: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> impl Future<Output = RpcResult<R>> + Send {
        self.send_one(path, request.map(Outgoing::new)).map(decode_response)
    }

    pub fn client_streaming<Q: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item = Q> + Send + 'static>,
    ) -> impl Future<Output = RpcResult<R>> + Send {
        self.send(path, request.map(|messages| messages.map(Outgoing::new).boxed())).map(decode_response)
    }

    pub async fn server_streaming<Q: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> RpcResult<Streaming<R>> {
        self.ready().await?;
        let path = PathAndQuery::from_static(path);
        self.0.server_streaming(request.map(Outgoing::new), path, Protobuf(decode)).await
    }

    fn send_one(&mut self, path: &'static str, request: Request<Outgoing>) -> BoxFuture<'_, RpcResult<Bytes>> {
        self.send(path, request.map(|message| stream::iter([message]).boxed()))
    }

    /// Returns the encoded response. The future is boxed because that of an `async fn` is compiled again in each crate that awaits it.
    fn send(&mut self, path: &'static str, request: Request<Messages>) -> BoxFuture<'_, RpcResult<Bytes>> {
        Box::pin(async move {
            self.ready().await?;
            self.0.client_streaming(request, PathAndQuery::from_static(path), Protobuf(Ok)).await
        })
    }

    async fn ready(&mut self) -> Result<(), Status> {
        self.0.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))
    }
}

fn decode_response<R: Message + Default + 'static>(response: RpcResult<Bytes>) -> RpcResult<R> {
    let (metadata, message, extensions) = response?.into_parts();
    Ok(Response::from_parts(metadata, decode(message)?, extensions))
}
