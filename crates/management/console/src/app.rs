//! The state that all requests share, and the routes.

use std::sync::Arc;

use auth::RolePolicy;
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::post;

use crate::sessions::Sessions;
use crate::{Environment, PageError, guard, layout, login, pages};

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
}
