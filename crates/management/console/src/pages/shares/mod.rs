//! Share links with their figures, and sponsor slots.

mod link;
mod slots;

use axum::Router;
use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use web::{format, name};
use wire::v1;

use crate::form::Fields;
use crate::presets::Presets;
use crate::ui::{self, Tone};
use crate::{App, Page, PageError, PageResult, Result};

const TITLE: &str = "Links";
/// The field that replaces `path` if the file browser chose it. It is percent-encoded, because it need not be UTF-8.
const CHOSEN: &str = "chosen";
const LISTENER_PATH: &str = "/shares/listener";
const DEFAULT_PORT: &str = "7403";
/// The value of the choice with which a link publishes every file.
const ADMIN_RIGHTS: &str = "admin";
const RIGHTS: [(&str, &str); 2] =
    [("", "What everyone in its share may read"), (ADMIN_RIGHTS, "Every file, even private and restricted ones")];

pub fn routes() -> Router<App> {
    Router::new()
        .route("/shares", get(list).post(create))
        .route(LISTENER_PATH, post(switch))
        .route("/shares/links/{id}", get(link::show))
        .route("/shares/links/{id}/revoke", post(link::revoke))
        .route("/shares/links/{id}/offer", post(link::offer))
        .route("/shares/links/{id}/withdraw", post(link::withdraw))
        .route("/shares/slots", get(slots::list))
        .route("/shares/slots/{id}", get(slots::show).post(slots::book))
        .route("/shares/slots/{id}/cancel/{booking}", post(slots::cancel))
}

async fn list(page: Page) -> PageResult {
    if !page.may("Shares/List") {
        return Ok(Redirect::to("/shares/slots").into_response());
    }
    let chosen = name::encode(&page.query("path").unwrap_or_default());
    overview(&page, &Fields::of(&[(CHOSEN, chosen.as_str()), ("expires", "7d")]), None).await
}

/// Shows the link in the response itself, so that it is stored nowhere.
async fn create(page: Page, Form(form): Form<Fields>) -> PageResult {
    let v1::CreateShareResponse { share, url } = match submit(&page, &form).await {
        Ok(created) => created,
        Err(error) => return overview(&page, &form, Some(error)).await,
    };
    let share = share.unwrap_or_default();
    let body = html! {
        p { a.mono.name #link href=(url) target="_blank" rel="noreferrer" { (url) } }
        p.muted { "Copy this link now: it cannot be shown again. Anyone who has it can read " (ui::name(&share.path)) "." }
        p.muted { "The link follows a rename, but stops working if that file or folder is deleted or replaced." }
        div.actions {
            a.button.primary href="/shares" { "Done" }
            a.button href={ "/shares/links/" (share.id) } { "Figures" @if page.has_billing() { " and sponsor slot" } }
        }
    };
    Ok(page.render(TITLE, ui::card("Link created", body)))
}

async fn submit(page: &Page, form: &Fields) -> Result<v1::CreateShareResponse> {
    let path = form.optional(CHOSEN).as_deref().map_or_else(|| form.exact("path").as_bytes().to_vec(), name::decode);
    let lifetime =
        form.optional("expires").as_deref().map(policy::parse_duration).transpose().map_err(PageError::invalid)?;
    let request = v1::CreateShareRequest {
        path: path.into(),
        lifetime: lifetime.map(wire::duration_message),
        with_export_rights: form.text("rights") != ADMIN_RIGHTS,
    };
    Ok(page.api().shares().create(request).await?.into_inner())
}

async fn switch(page: Page, Form(form): Form<Fields>) -> PageResult {
    let port = form.parse("port", "Port", str::parse::<u32>);
    let switching = async {
        Ok(page.client().await?.set_link_listener(v1::SetLinkListenerRequest { port: port?.unwrap_or(0) }).await?)
    };
    match Box::pin(switching).await {
        Ok(listener) if listener.port == 0 => {
            Ok(page.redirect("/shares", "Links are off. They work again if you turn them on."))
        }
        Ok(listener) => Ok(page.redirect("/shares", format!("Links are served at {}.", listener.url))),
        Err(error) => overview(&page, &Fields::of(&[("expires", "7d")]), Some(error)).await,
    }
}

/// Says where links are served, with the form that turns that on or off.
fn listener_card(page: &Page, listener: &v1::LinkListener) -> Markup {
    let hint =
        "Visitors connect to it with HTTPS. To reach it from outside, forward only this port, and never the console's.";
    let port = html! { div.fields { (Fields::of(&[("port", DEFAULT_PORT)]).required("port", "Port", hint)) } };
    let body = html! {
        @if !listener.url.is_empty() { p { "Links begin with " code { (listener.url) } "." } }
        @if listener.port != 0 {
            p.muted { "They have the console's certificate. If that is self-signed, the browsers of visitors warn of it." }
            (page.button(LISTENER_PATH, "Turn links off", Some("Turn links off? No link works until you turn them on again.")))
        } @else if listener.is_switchable {
            (page.form(LISTENER_PATH, html! { (port) button.primary { "Turn links on" } }))
        } @else if listener.url.is_empty() {
            p { "The configuration of this node forbids turning links on here." }
        }
    };
    ui::card(if listener.url.is_empty() { "Links are off" } else { "Address of links" }, body)
}

async fn overview(page: &Page, form: &Fields, error: Option<PageError>) -> PageResult {
    let shares = page.client().await?.shares().await?;
    let rows = html! { @for share in &shares { (row(page, share)) } };
    let empty = ui::empty("No links", "A link publishes a file or folder on a read-only page.");
    let links = ui::table_or(&["Path", "State", "Expires", "#Views", "#Downloads", "#Sent", ""], rows, empty);
    let listener = page.client().await?.link_listener().await?;
    let body = html! {
        @if !listener.url.is_empty() { (ui::card("New link", page.form("/shares", fields(form)))) }
        (ui::live("links", links))
        (listener_card(page, &listener))
    };
    Ok(render(page, TITLE, error, body))
}

fn fields(form: &Fields) -> Markup {
    let path = match form.optional(CHOSEN) {
        Some(chosen) => html! {
            (form.hidden(CHOSEN))
            input value=(name::display(&name::decode(&chosen))) readonly;
        },
        None => html! { input name="path" value=(form.exact("path")) placeholder="/photos/2026" required; },
    };
    html! {
        div.fields {
            (ui::field("Path", "", path))
            (form.select("rights", "Publish", "", &RIGHTS))
            (form.preset("expires", "Expires after", "", &Presets::periods("Never")))
        }
        button.primary { "Create link" }
    }
}

fn row(page: &Page, share: &v1::Share) -> Markup {
    html! {
        tr {
            td { a href={ "/shares/links/" (share.id) } { (ui::name(&share.path)) } }
            td { (state(share)) }
            td { (ui::ago_or(page.now(), share.expires, "never")) }
            (count_cells(share.total.unwrap_or_default()))
            td { div.actions { (revoke_button(page, share)) } }
        }
    }
}

fn revoke_button(page: &Page, share: &v1::Share) -> Markup {
    let question = "Revoke this link for good, and cancel its bookings?";
    html! {
        @if !matches!(share.state(), v1::ShareState::Revoked | v1::ShareState::Expired) {
            (page.button(&format!("/shares/links/{}/revoke", share.id), "Revoke", Some(question)))
        }
    }
}

fn state(share: &v1::Share) -> Markup {
    let tone = match share.state() {
        v1::ShareState::Active => Tone::Good,
        v1::ShareState::Revoked | v1::ShareState::Expired => Tone::Neutral,
        _ => Tone::Warn,
    };
    ui::badge(tone, share.state().name())
}

fn count_cells(counts: v1::AccessCounts) -> Markup {
    html! {
        td.num { (format::count(counts.views)) }
        td.num { (format::count(counts.downloads)) }
        td.num { (format::bytes(counts.bytes)) }
    }
}

/// A table of figures, the most accessed first.
fn figures(heading: &str, table: &std::collections::BTreeMap<String, v1::AccessCounts>) -> Markup {
    let mut rows: Vec<_> = table.iter().collect();
    rows.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.views.saturating_add(counts.downloads)));
    let rows = html! { @for (key, counts) in rows { tr { td { (ui::name(key.as_bytes())) } (count_cells(*counts)) } } };
    let empty = ui::empty("No accesses yet", "");
    let body = ui::table_or(&[heading, "#Views", "#Downloads", "#Sent"], rows, empty);
    ui::card(format!("By {}", heading.to_lowercase()), body)
}

/// Renders a page, below the error of its form if there is one.
fn render(page: &Page, title: &str, error: Option<PageError>, body: Markup) -> Response {
    let Some(error) = error else { return page.render(title, body) };
    let body = html! { (ui::alert(Tone::Bad, error.render(page))) (body) };
    (error.status, page.render(title, body)).into_response()
}
