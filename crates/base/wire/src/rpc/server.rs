//! Serves RPCs, for the `methods` function that is generated for each service.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use prost::Message;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::service::Routes;
use tonic::{Request, Status, Streaming};
use types::problem::HidesFileNames;

use super::codec::{Outgoing, Protobuf, decode};
use crate::{Failure, MESSAGE_LENGTH_MAX, RpcResult};

/// The method of service `T` that answers requests of type `Q` with `R`.
type Handler<T, Q, R> = for<'a> fn(&'a T, Request<Q>) -> BoxFuture<'a, RpcResult<R>>;
/// The messages of a response. On the wire, a single message is a stream of one.
type Responses = BoxStream<'static, Result<Outgoing, Status>>;
/// Answers an HTTP request, whose messages may have at most the given number of bytes.
type Serve = dyn Fn(http::Request<Body>, usize) -> BoxFuture<'static, http::Response<Body>> + Send + Sync;

/// A gRPC method with its handler, to be passed to [`routes`]. Each service has a function that returns its own, such as
/// [`crate::v1::jobs_server::methods`].
pub struct ServedMethod {
    path: &'static str,
    serve: Arc<Serve>,
}

impl ServedMethod {
    pub(crate) fn unary<T, Q, R>(path: &'static str, service: &Arc<T>, handler: Handler<T, Q, R>) -> Self
    where
        T: Send + Sync + 'static,
        Q: Message + Default + 'static,
        R: Message + 'static,
    {
        Self::with_one_request(path, Erased::new(service, decode, handler, |response| only(Outgoing::new(response))))
    }

    pub(crate) fn server_streaming<T, Q, S, R>(path: &'static str, service: &Arc<T>, handler: Handler<T, Q, S>) -> Self
    where
        T: Send + Sync + 'static,
        Q: Message + Default + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
        R: Message + 'static,
    {
        Self::with_one_request(path, Erased::new(service, decode, handler, |all| all.map_ok(Outgoing::new).boxed()))
    }

    pub(crate) fn client_streaming<T, Q, R>(
        path: &'static str,
        service: &Arc<T>,
        handler: Handler<T, Streaming<Q>, R>,
    ) -> Self
    where
        T: Send + Sync + 'static,
        Q: Message + Default + 'static,
        R: Message + 'static,
    {
        let handler = Erased::new(service, Ok, handler, |response| only(Outgoing::new(response)));
        let serve = move |request: http::Request<Body>, length_max| {
            let handler = Erased(Arc::clone(&handler.0));
            async move { grpc(Protobuf(decode::<Q>), length_max).streaming(handler, request).await }.boxed()
        };
        Self { path, serve: Arc::new(serve) }
    }

    fn with_one_request(path: &'static str, handler: Erased<Bytes>) -> Self {
        let serve = move |request: http::Request<Body>, length_max| {
            let handler = Erased(Arc::clone(&handler.0));
            async move { grpc(Protobuf(Ok), length_max).server_streaming(handler, request).await }.boxed()
        };
        Self { path, serve: Arc::new(serve) }
    }
}

/// Returns a router for `methods`. It answers any other path with `UNIMPLEMENTED`.
///
/// `length_max` gives the most bytes that a request message may have, for a path of the form `/package.Service/Method`.
/// A longer one is refused with `OUT_OF_RANGE` by its length prefix, before it is buffered.
pub fn routes(methods: Vec<ServedMethod>, length_max: fn(&str) -> usize) -> Routes {
    let mut router = Routes::default().into_axum_router();
    for ServedMethod { path, serve } in methods {
        let length_max = length_max(path);
        let serve = move |request: http::Request<_>| serve(request.map(Body::new), length_max).map(Ok::<_, Infallible>);
        router = router.route_service(path, tower::service_fn(serve));
    }
    router.into()
}

fn grpc<T: Send + 'static>(codec: Protobuf<T>, length_max: usize) -> Grpc<Protobuf<T>> {
    Grpc::new(codec).max_decoding_message_size(length_max).max_encoding_message_size(MESSAGE_LENGTH_MAX)
}

fn without_file_names(reply: RpcResult<Responses>) -> RpcResult<Responses> {
    let redact = |status: Status| Status::from(Failure::from(status).for_viewer());
    crate::warning::redact();
    Ok(reply.map_err(redact)?.map(|responses| responses.map_err(redact).boxed()))
}

fn only(response: Outgoing) -> Responses {
    stream::iter([Ok(response)]).boxed()
}

type Reply = BoxFuture<'static, RpcResult<Responses>>;

/// A handler whose type names neither its service nor its response. `Received` is what tonic passes to it.
struct Erased<Received>(Arc<dyn Fn(Request<Received>) -> Reply + Send + Sync>);

impl<Received: Send + 'static> Erased<Received> {
    fn new<T: Send + Sync + 'static, Q: Send + 'static, R: 'static>(
        service: &Arc<T>,
        parse: fn(Received) -> Result<Q, Status>,
        handler: Handler<T, Q, R>,
        into_stream: fn(R) -> Responses,
    ) -> Self {
        let service = Arc::clone(service);
        Self(Arc::new(move |request: Request<Received>| -> Reply {
            let service = Arc::clone(&service);
            Box::pin(async move {
                let (metadata, extensions, received) = request.into_parts();
                let hides_names = extensions.get::<HidesFileNames>().is_some();
                let request = Request::from_parts(metadata, extensions, parse(received)?);
                let reply = handler(&service, request).await.map(|response| response.map(into_stream));
                if hides_names { without_file_names(reply) } else { reply }
            })
        }))
    }
}

impl ServerStreamingService<Bytes> for Erased<Bytes> {
    type Response = Outgoing;
    type ResponseStream = Responses;
    type Future = Reply;

    fn call(&mut self, request: Request<Bytes>) -> Reply {
        self.0(request)
    }
}

impl<Q> StreamingService<Q> for Erased<Streaming<Q>> {
    type Response = Outgoing;
    type ResponseStream = Responses;
    type Future = Reply;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Reply {
        self.0(request)
    }
}

#[cfg(test)]
mod tests {
    use types::ErrorKind;

    use super::*;
    use crate::ErrorCode;

    fn telling_error() -> Status {
        Failure::new(ErrorKind::NotFound, ErrorCode::NoEntry, "cannot open /hr/pay".to_owned()).into()
    }

    #[tokio::test]
    async fn errors_of_any_method_and_of_its_stream_are_redacted_if_the_request_is_marked() {
        let failing: Handler<(), (), ()> = |(), _| Box::pin(async { Err(telling_error()) });
        let streaming: Handler<(), (), ()> = |(), _| Box::pin(async { Ok(tonic::Response::new(())) });
        for (handler, is_marked) in [(failing, false), (failing, true), (streaming, false), (streaming, true)] {
            let method =
                Erased::<()>::new(&Arc::new(()), Ok, handler, |()| stream::iter([Err(telling_error())]).boxed());
            let mut request = Request::new(());
            if is_marked {
                request.extensions_mut().insert(HidesFileNames);
            }
            let status = match method.0(request).await {
                Ok(response) => response.into_inner().next().await.unwrap().err().unwrap(),
                Err(status) => status,
            };
            assert_eq!(format!("{:?}", Failure::from(status)).contains("pay"), !is_marked);
        }
    }
}
