//! What a handler knows about its request: the user, the API and the means to respond.

use std::sync::Arc;

use auth::Caller;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Redirect, Response};
use client::Client;
use headers::{Cookie, HeaderMapExt as _};
use jiff::tz::TimeZone;
use maud::{Markup, Render, html};
use parking_lot::Mutex;
use runtime::Clock;
use wire::Connection;

use crate::sessions::Login;
use crate::{App, PageError, Result, guard, layout};

/// The form field that carries the CSRF token.
pub const CSRF_FIELD: &str = "csrf";
/// Marks the requests that `console.js` makes in the background.
const REFRESH_HEADER: &str = "x-holdfast-refresh";
/// `console.js` sets it to the IANA name of the browser's time zone.
const ZONE_COOKIE: &str = "holdfast_zone";
const NEEDS_HTTPS: &str =
    "Passwords and keys are accepted only over HTTPS, or at a loopback address such as localhost.";

/// A request of a signed-in user. Handlers receive it as an extractor.
#[derive(Clone)]
pub struct Page {
    pub(crate) app: App,
    pub(crate) session: Arc<Login>,
    pub(crate) uri: Uri,
    /// Whether only the page's [live](crate::ui::live) regions will be used.
    pub is_refresh: bool,
    is_confidential: bool,
    /// The browser's time zone, or UTC if that is unknown.
    pub zone: TimeZone,
    /// The warnings of the cluster's responses so far, which the CLI would print, as sentences to append to a notice.
    warnings: Arc<Mutex<String>>,
}

impl Page {
    pub(crate) fn new(app: App, session: Arc<Login>, request: &Request) -> Self {
        let is_refresh = request.headers().contains_key(REFRESH_HEADER);
        let is_confidential = guard::is_confidential(&app, request.headers());
        let cookies = request.headers().typed_get::<Cookie>();
        let zone = cookies.and_then(|cookies| TimeZone::get(cookies.get(ZONE_COOKIE)?).ok()).unwrap_or(TimeZone::UTC);
        Self { app, session, uri: request.uri().clone(), is_refresh, is_confidential, zone, warnings: Arc::default() }
    }

    /// Fails unless the request may carry a password or a key.
    pub(crate) fn require_confidential(&self) -> Result<()> {
        if self.is_confidential { Ok(()) } else { Err(PageError::new(StatusCode::FORBIDDEN, NEEDS_HTTPS)) }
    }

    /// Returns the controls for a secret, or the reason why none may be entered.
    pub(crate) fn if_confidential(&self, controls: Markup) -> Markup {
        html! { @if self.is_confidential { (controls) } @else { p { (NEEDS_HTTPS) } } }
    }

    /// Returns a connection to this node that acts as the user. Unlike `client`, it does not retry.
    pub fn api(&self) -> Connection {
        self.app.api(self.session.delegation.clone())
    }

    /// Returns a client of this node that acts as the user.
    pub(crate) async fn client(&self) -> Result<Client> {
        let client = self.app.client(self.session.delegation.clone()).await?;
        let warnings = Arc::clone(&self.warnings);
        client.on_warning(move |warning| warnings.lock().push_str(&crate::problem::sentences(" Warning: ", warning)));
        Ok(client)
    }

    /// Returns whether the user may call a method, such as `Policies/Create`. This only decides which controls to show;
    /// the API enforces the rule.
    pub fn may(&self, method: &str) -> bool {
        self.app.policy.allows(&format!("/holdfast.v1.{method}"), self.caller())
    }

    /// Fails with the message `refusal` unless the user may call `method`.
    pub(crate) fn require(&self, method: &str, refusal: &str) -> Result<()> {
        if self.may(method) { Ok(()) } else { Err(PageError::new(StatusCode::FORBIDDEN, refusal)) }
    }

    /// Returns whether billing is enabled, without which invoices and sponsor slots are not offered.
    pub fn has_billing(&self) -> bool {
        (self.app.environment.has_billing)()
    }

    /// Returns the user.
    pub fn caller(&self) -> &Caller {
        self.session.delegation.caller()
    }

    /// Returns the node's clock.
    pub fn clock(&self) -> &Clock {
        &self.app.environment.clock
    }

    /// Returns the seconds since the Unix epoch.
    pub fn now(&self) -> i64 {
        self.clock().wall().seconds
    }

    /// Returns the name of [`Self::zone`] for a new schedule, or `None` for UTC.
    pub fn zone_name(&self) -> Option<&str> {
        self.zone.iana_name().filter(|name| *name != "UTC")
    }

    /// Returns the bytes of a query parameter, which need not be UTF-8.
    pub fn query(&self, key: &str) -> Option<Vec<u8>> {
        web::name::query(self.uri.query()?, key)
    }

    /// Returns a query parameter as text without the spaces around it, or the empty string.
    pub fn query_text(&self, key: &str) -> String {
        String::from_utf8_lossy(&self.query(key).unwrap_or_default()).trim().to_owned()
    }

    /// Responds with `body` inside the console's layout.
    pub fn render(&self, title: &str, body: Markup) -> Response {
        self.render_with(title, html! {}, body)
    }

    /// Like [`Self::render`], with buttons beside the title.
    pub fn render_with(&self, title: &str, actions: Markup, body: Markup) -> Response {
        let notice = if self.is_refresh { None } else { self.session.notice.lock().take() };
        layout::page(self, title, &actions, notice.as_deref(), &body)
    }

    /// Responds to a successful form by redirecting to `location`, a percent-encoded path, which shows `notice` and the
    /// warnings once.
    pub fn redirect(&self, location: &str, notice: impl ToString) -> Response {
        let notice = notice.to_string() + self.warnings.lock().as_str();
        *self.session.notice.lock() = Some(notice).filter(|notice| !notice.is_empty());
        Redirect::to(location).into_response()
    }

    /// Returns a form that reloads the page with the query parameter `key`.
    pub fn search(&self, key: &str, label: &str) -> Markup {
        let input = html! { input name=(key) value=(self.query_text(key)) placeholder=(label) aria-label=(label); };
        html! { div.toolbar { form.actions { (input) button { "Search" } } } }
    }

    /// Returns the hidden field that every form with the method POST needs.
    pub fn csrf(&self) -> Markup {
        html! { input type="hidden" name=(CSRF_FIELD) value=(self.session.csrf_token); }
    }

    /// Returns a form that posts `fields` to `action`.
    pub fn form(&self, action: &str, fields: Markup) -> Markup {
        html! { form method="post" action=(action) { (self.csrf()) (fields) } }
    }

    /// Returns a button that posts to `action`. A destructive one first asks the question `confirm`.
    pub fn button(&self, action: &str, label: impl Render, confirm: Option<&str>) -> Markup {
        self.inline_form(action, confirm, html! { button.danger[confirm.is_some()] { (label) } })
    }

    /// Like [`Self::button`], for a button with hidden fields.
    pub fn inline_form(&self, action: &str, confirm: Option<&str>, controls: Markup) -> Markup {
        html! { form.inline method="post" action=(action) data-confirm=[confirm] { (self.csrf()) (controls) } }
    }

    /// Like [`Self::form`], for a form that uploads a file.
    pub fn upload_form(&self, action: &str, fields: Markup) -> Markup {
        html! { form method="post" enctype="multipart/form-data" action=(action) { (self.csrf()) (fields) } }
    }

    /// Like [`Self::button`], but returns nothing if the user may not call `method`.
    pub fn button_for(&self, method: &str, action: &str, label: &str, confirm: Option<&str>) -> Markup {
        html! { @if self.may(method) { (self.button(action, label, confirm)) } }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Page {
    type Rejection = PageError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        let page = parts.extensions.get::<Self>().cloned();
        page.ok_or_else(|| PageError::new(StatusCode::UNAUTHORIZED, "You are not signed in."))
    }
}
