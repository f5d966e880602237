//! The frame around every page.

use auth::Caller;
use axum::Router;
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};

use crate::ui::{self, Tone};
use crate::{App, Page, PageError, navigation};

const STYLESHEET_PATH: &str = "/assets/console.css";
const SCRIPT_PATH: &str = "/assets/console.js";

pub fn assets() -> Router<App> {
    Router::new()
        .route(STYLESHEET_PATH, web::asset("text/css; charset=utf-8", include_str!("../assets/console.css")))
        .route(SCRIPT_PATH, web::asset("text/javascript; charset=utf-8", include_str!("../assets/console.js")))
}

/// Renders a page with the navigation.
pub fn page(page: &Page, title: &str, actions: &Markup, notice: Option<&str>, body: &Markup) -> Response {
    let shell = html! {
        div.shell {
            aside.sidebar { div { (brand()) (navigation::menu(page)) (account(page)) } }
            div.content {
                div #stale hidden { (ui::alert(Tone::Bad, "The node does not respond. This page is out of date.")) }
                (navigation::tabs(page))
                main {
                    header { h1 { (title) } div.actions { (actions) } }
                    @if let Some(notice) = notice { (ui::alert(Tone::Good, ui::message(notice))) }
                    (body)
                }
            }
        }
    };
    document(title, shell)
}

/// Renders an error. If the request can be repeated, a page that is unavailable reloads until it is available.
pub fn error(page: &Page, error: &PageError, is_repeatable: bool) -> Response {
    let tone = if error.status.is_server_error() { Tone::Bad } else { Tone::Warn };
    let message = html! { div.error { (ui::alert(tone, error.render(page))) } };
    let body = if is_repeatable && error.status.is_server_error() { ui::live("error", message) } else { message };
    (error.status, page.render(error.title, body)).into_response()
}

/// Renders a card for a browser that is not signed in.
pub fn standalone(title: &str, body: &Markup) -> Response {
    document(title, html! { main.standalone { (brand()) div.card { (body) } } })
}

fn document(title: &str, body: Markup) -> Response {
    let head = html! { link rel="stylesheet" href=(STYLESHEET_PATH); script src=(SCRIPT_PATH) defer {} };
    web::html(web::document(&format!("{title} · Holdfast"), head, body))
}

fn brand() -> Markup {
    html! { a.brand href="/" { img src="/assets/icon.svg" alt="" width="26" height="26"; "Holdfast" } }
}

fn account(page: &Page) -> Markup {
    let name = match page.caller() {
        Caller::User { name, .. } => name.clone(),
        Caller::Local { uid: 0 } => "root".to_owned(),
        Caller::Local { uid } => format!("uid {uid}"),
        other => other.to_string(),
    };
    html! {
        div.account {
            p { a href="/account" { strong { (name) } } br; span.muted { (page.session.delegation.role().name()) " on " (page.app.environment.node) } }
            (page.form("/logout", html! { button.small { "Sign out" } }))
            p.release.muted { "Holdfast " (env!("CARGO_PKG_VERSION")) }
            @if let Some(release) = &*page.app.environment.newer_release.borrow() {
                p.release { a href="/help/upgrades" { "Release " (release) " is available" } }
            }
        }
    }
}
