//! The file audit: who has done what to which files, newest event first.

use maud::{Markup, Render, html};
use types::problem::{Problem, Remedy};
use types::{FileAction, Timestamp};
use web::format;
use wire::v1;

use super::browser::location::unescape;
use crate::form::Fields;
use crate::presets::Presets;
use crate::ui::{self, Tone};
use crate::{Page, PageResult, Result, problem};

pub const PATH: &str = "/audit/files";
const FILTERS: [&str; 5] = ["path", "user", "address", "action", "since"];
const EVENTS_PER_PAGE: u32 = 50;
/// A request may find nothing although more events follow. This bounds the time that a page takes.
const REQUESTS_MAX: usize = 8;

/// Returns the URL of the events that have `value` in one of the filters.
pub fn url(filter: &str, value: &str) -> String {
    format!("{PATH}?{filter}={}", web::name::encode(value.as_bytes()))
}

/// Shows who has accessed a file.
pub fn actor(actor: Option<&v1::Actor>) -> Markup {
    ui::name(actor.map_or("unknown", |actor| actor.description.as_str()).as_bytes())
}

pub async fn show(page: Page) -> PageResult {
    let values = FILTERS.map(|name| page.query_text(name));
    let pairs: Vec<_> = FILTERS.into_iter().zip(values.iter().map(String::as_str)).collect();
    let mut fields = Fields::of(&pairs);
    let found = match Box::pin(fetch(&page, &fields)).await {
        Ok(found) => events(&page, &fields, &found),
        Err(error) => {
            fields = fields.rejected(error);
            Markup::default()
        }
    };
    Ok(fields.respond(page.render("File activity", html! { (filters(&page, &fields)) (found) })))
}

async fn fetch(page: &Page, fields: &Fields) -> Result<v1::ListFileEventsResponse> {
    let period = fields.parse("since", "Last", policy::parse_duration)?;
    let since = period.map(|period| page.now().saturating_sub_unsigned(period.as_secs()).max(0));
    let request = v1::ListFileEventsRequest {
        path: unescape(fields.text("path")).into(),
        user: fields.text("user").to_owned(),
        address: fields.text("address").to_owned(),
        action: fields.text("action").to_owned(),
        since: since.map(|seconds| Timestamp { seconds, nanoseconds: 0 }.into()),
        page_size: EVENTS_PER_PAGE,
        ..Default::default()
    };
    let client = page.client().await?;
    let mut found = v1::ListFileEventsResponse { next_page_token: page.query_text("page"), ..Default::default() };
    for _ in 0..REQUESTS_MAX {
        let page_token = found.next_page_token;
        found = client.file_events(v1::ListFileEventsRequest { page_token, ..request.clone() }).await?;
        if !found.events.is_empty() || found.next_page_token.is_empty() {
            break;
        }
    }
    Ok(found)
}

fn filters(page: &Page, fields: &Fields) -> Markup {
    let mut actions = vec![("", "Any")];
    actions.extend(FileAction::ALL.iter().map(|action| (action.name(), action.name())));
    html! {
        section.card {
            form action=(PATH) {
                (fields.error(page))
                div.fields {
                    (fields.input("path", "Path", "Includes everything beneath it."))
                    (fields.input("user", "User", "An account, a client or a UID."))
                    (fields.input("address", "Address", "An IP address or a network."))
                    (fields.select("action", "Action", "", &actions))
                    (fields.preset("since", "Within", "", &Presets::periods("Any time")))
                }
                button.primary { "Search" }
            }
        }
    }
}

fn events(page: &Page, fields: &Fields, found: &v1::ListFileEventsResponse) -> Markup {
    let query = FILTERS.map(|name| format!("{name}={}", web::name::encode(fields.text(name).as_bytes())));
    let newest = format!("{PATH}?{}", query.join("&"));
    let has_more = !found.next_page_token.is_empty();
    html! {
        @if let Some(status) = &found.status { (gap(page, status)) }
        @if !found.events.is_empty() {
            (table(&found.events))
        } @else if has_more {
            (ui::empty("No events so far", "Press Older to search further back."))
        } @else {
            (ui::empty("No events", "Changes and denials are recorded here, and reads of the shares that audit them."))
        }
        nav.pager aria-label="Pages" {
            @if page.query("page").is_some() { a.button href=(newest) { "Newest" } }
            @if has_more {
                a.button href={ (newest) "&page=" (web::name::encode(found.next_page_token.as_bytes())) } { "Older" }
            }
        }
    }
}

/// Says which changes are missing, if any.
fn gap(page: &Page, status: &v1::FileAuditStatus) -> Markup {
    let off = Problem::opaque("The file audit is off.").remedy(Remedy::enlarge_file_audit("1GiB"));
    match status.complete_since {
        _ if status.bytes_max == 0 => ui::alert(Tone::Warn, problem::note(page, off)),
        Some(time) => ui::alert(Tone::Info, html! { "Changes before " (ui::time(time.seconds)) " may be missing." }),
        None => Markup::default(),
    }
}

fn table(events: &[v1::FileEvent]) -> impl Render {
    let tone = |action: &str| if action == FileAction::Denied.name() { Tone::Bad } else { Tone::Neutral };
    let badge = |action| ui::badge(tone(action), action);
    let moved = |path: &[u8]| html! { @if !path.is_empty() { " → " (ui::name(path)) } };
    let times = |count: u32| html! { @if count > 1 { " " span.muted { (format::count(count.into())) " times" } } };
    let links = |event: &v1::FileEvent| {
        html! {
            @for path in &event.other_paths { br; span.muted { "also " } (ui::name(path)) }
            @if event.has_more_paths { " " span.muted { "and more" } }
        }
    };
    ui::Table::of(events)
        .styled("Time", "nowrap", |event| html! { @if let Some(at) = event.at { (ui::time(at.seconds)) } })
        .styled("User", "principal", |event| actor(event.actor.as_ref()))
        .styled("Action", "nowrap", |event| html! { (badge(&event.action)) (times(event.count)) })
        .column("Path", |event| html! { (ui::name(&event.path)) (moved(&event.new_path)) (links(event)) })
}
