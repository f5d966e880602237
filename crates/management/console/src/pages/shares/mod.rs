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
use crate::ui::{self, Tone};
use crate::{App, Page, PageError, PageResult, Result};

const TITLE: &str = "Links";
/// The field that replaces `path` if the file browser chose it. It is percent-encoded, because it need not be UTF-8.
const CHOSEN: &str = "chosen";

pub fn routes() -> Router<App> {
    Router::new()
        .route("/shares", get(list).post(create))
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
        p.muted { "The link follows a rename, but stops working if that file or directory is deleted or replaced." }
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
    let request = v1::CreateShareRequest { path: path.into(), lifetime: lifetime.map(wire::duration_message) };
    Ok(page.api().shares().create(request).await?.into_inner())
}

async fn overview(page: &Page, form: &Fields, error: Option<PageError>) -> PageResult {
    let shares = page.client().await?.shares().await?;
    let rows = html! { @for share in &shares { (row(page, share)) } };
    let empty = ui::empty("No links", "A link publishes a file or directory on a read-only page.");
    let links = ui::table_or(&["Path", "State", "Expires", "#Views", "#Downloads", "#Sent", ""], rows, empty);
    let body = html! {
        (ui::card("New link", page.form("/shares", fields(form))))
        (ui::live("links", links))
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
    let expires = html! { input name="expires" value=(form.exact("expires")) placeholder="never"; };
    html! {
        div.fields {
            (ui::field("Path", "Every file beneath it is published, whatever its permissions.", path))
            (ui::field("Expires after", "Such as `12h` or `7d`. Leave it empty for never.", expires))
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
