//! Calls to the cluster's services. Each is retried, so the request must be safe to repeat.

use futures::stream::{BoxStream, TryStreamExt as _};
use tonic::Streaming;

use crate::{ClientError, Result};

/// Sends a request: `call!(client, "get the job", jobs.get(request))`. A `TimeoutClass` other than `Call` may follow, and then
/// `or_locally` for a request that may need a local admin; see `Client::set_local_socket`.
macro_rules! call {
    ($client:expr, $action:expr, $service:ident.$method:ident($request:expr)) => {
        call!($client, $action, $service.$method($request), Call)
    };
    ($client:expr, $action:expr, $service:ident.$method:ident($request:expr), $class:ident) => {{
        let request = $request;
        $client.router().call_within($crate::connection::router::TimeoutClass::$class, $action, move |to| {
            let request = Clone::clone(&request);
            async move { to.$service().$method(request).await }
        })
    }};
    ($client:expr, $action:expr, $service:ident.$method:ident($request:expr), $class:ident, or_locally) => {
        Box::pin(async {
            let result = call!($client, $action, $service.$method($request.clone()), $class).await;
            match $client.local_fallback(&result).await {
                Some(local) => call!(local, $action, $service.$method($request.clone()), $class).await,
                None => result,
            }
        })
    };
}

/// Returns a closure that sends a copy of `request` over the data path of a connection, for each attempt of a call.
macro_rules! send_data {
    ($request:ident) => {
        |to: wire::Connection| {
            let request = $request.clone();
            async move { to.call(request).await }
        }
    };
}

/// Defines methods that send a request unchanged and return the response. The options of `call!` may follow.
/// A method without a parameter sends an empty request, and may return one field.
macro_rules! rpcs {
    () => {};
    ($(#[$doc:meta])* $name:ident() -> $result:ty = $service:ident.$method:ident($request:ident) $(.$field:ident)?, $action:literal; $($rest:tt)*) => {
        $(#[$doc])*
        pub async fn $name(&self) -> $crate::Result<$result> {
            call!(self, $action, $service.$method(wire::v1::$request {})).await $(.map(|response| response.$field))?
        }
        rpcs! { $($rest)* }
    };
    ($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident = $service:ident.$method:ident, $action:literal $(, $option:ident)*; $($rest:tt)*) => {
        $(#[$doc])*
        pub async fn $name(&self, request: wire::v1::$request) -> $crate::Result<wire::v1::$response> {
            call!(self, $action, $service.$method(request) $(, $option)*).await
        }
        rpcs! { $($rest)* }
    };
}

/// Calls a `List` method for every page, and returns the last response with the items of all.
macro_rules! all_pages {
    ($client:expr, $action:expr, $service:ident.$method:ident($request:ident).$items:ident) => {
        all_pages!($client, $action, $service.$method($request { ..Default::default() }).$items)
    };
    ($client:expr, $action:expr, $service:ident.$method:ident($request:ident { ..$filter:expr }).$items:ident) => {{
        let mut request = wire::v1::$request { page_size: wire::PAGE_SIZE_MAX, ..$filter };
        let mut items = Vec::new();
        loop {
            let mut page = call!($client, $action, $service.$method(request.clone())).await?;
            items.append(&mut page.$items);
            if page.next_page_token.is_empty() {
                page.$items = items;
                break page;
            }
            request.page_token = page.next_page_token;
        }
    }};
}

/// The items of a streamed response.
pub type Pages<T> = BoxStream<'static, Result<Vec<T>>>;

pub fn pages<M: 'static, T: 'static>(action: &'static str, from: Streaming<M>, items: fn(M) -> Vec<T>) -> Pages<T> {
    Box::pin(from.map_ok(items).map_err(move |status| ClientError::rejected(action, status)))
}
