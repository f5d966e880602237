//! The state that all requests share, and the routes.

use std::sync::Arc;
use std::time::Duration;

use auth::{Delegation, RolePolicy};
use axum::Router;
use axum::extract::Request;
use axum::middleware::from_fn_with_state;
use axum::routing::post;
use client::Client;
use wire::{Connection, Endpoint};

use crate::sessions::Sessions;
use crate::{Environment, PageError, guard, layout, login, pages};

/// Outlasts a leader election, but not the deadline of a page.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the console's router. Clones share it.
#[derive(Clone)]
pub struct App {
    pub(crate) environment: Arc<Environment>,
    pub(crate) policy: Arc<RolePolicy>,
    pub(crate) sessions: Arc<Sessions>,
    /// The host in login links.
    pub(crate) host: Arc<str>,
    /// The name of the session cookie.
    pub(crate) cookie: Arc<str>,
    pub(crate) is_https: bool,
    /// Lets one submission of the setup form run at a time.
    pub(crate) setup_turn: Arc<tokio::sync::Mutex<()>>,
}

impl App {
    pub(crate) fn into_router(self) -> Router {
        let not_found = || std::future::ready(PageError::not_found("There is no page at this address."));
        let private = pages::routes().route("/logout", post(login::log_out)).fallback(not_found);
        let public = web::stylesheet().merge(layout::assets()).merge(login::routes());
        private
            .layer(from_fn_with_state(self.clone(), guard::require_session))
            .merge(public)
            .layer(from_fn_with_state(self.clone(), guard::require_known_host))
            .with_state(self)
    }

    /// Returns a connection to this node that acts with the rights of `delegation`.
    pub(crate) fn api(&self, delegation: Delegation) -> Connection {
        let api = Arc::clone(&self.environment.api);
        Connection::in_process(Arc::new(move |mut request: Request<tonic::body::Body>| {
            request.extensions_mut().insert(delegation.clone());
            api(request)
        }))
    }

    /// Returns a client on such a connection.
    pub(crate) async fn client(&self, delegation: Delegation) -> Result<Client, PageError> {
        let Environment { clock, tasks, .. } = &*self.environment;
        let defaults = client::Options::new(vec![Endpoint::InProcess(self.api(delegation))], tasks.clone());
        Ok(Client::connect(client::Options { clock: clock.clone(), retry_timeout: RETRY_TIMEOUT, ..defaults }).await?)
    }
}
