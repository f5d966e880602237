//! What carries RPCs: an HTTP/2 connection, or a function call within the process.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, FutureExt as _};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::channel::ResponseFuture;
use tonic::transport::{Channel, Error};
use tower::Service;

/// Serves gRPC requests within the process.
pub type Handler = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The service beneath the clients of a [`Connection`](crate::Connection).
#[derive(Clone, derive_more::Debug, derive_more::From)]
pub enum Transport {
    /// A socket.
    #[from]
    Channel(Channel),
    /// A function call.
    #[debug("InProcess")]
    InProcess(Handler),
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = Error;
    type Future = Either<ResponseFuture, BoxFuture<'static, Result<Response<Body>, Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        match self {
            Self::Channel(channel) => Service::poll_ready(channel, context),
            Self::InProcess(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Self::Channel(channel) => Either::Left(Service::call(channel, request)),
            Self::InProcess(handler) => Either::Right(handler(request).map(Ok::<_, Error>).boxed()),
        }
    }
}
