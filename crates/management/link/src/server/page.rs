//! The pages that visitors see. They have no scripts, and load nothing but the stylesheet.

use maud::{Markup, html};
use types::{Attributes, FileKind, Name, RelativePath, Timestamp};
use web::format::{bytes, time};
use web::name::{display, encode};

use super::visit::{Content, Found, Visit};
use crate::reader::Listing;
use crate::slot::Slot;

/// Returns the page of a file or directory.
pub fn shared(visit: &Visit, Found { link, content, now }: &Found) -> Markup {
    let title = display(visit.path.last().map_or(link.name(), Name::as_bytes));
    let body = html! {
        @if !visit.path.is_empty() { (breadcrumbs(visit, link.name())) }
        h1 { (title) }
        @if let Some(slot) = &link.slot { (sponsor(slot, *now)) }
        @match content {
            Content::Directory(listing) => { (directory(visit, listing)) }
            Content::File(attributes) => { (file(visit, link.name(), attributes)) }
            Content::Download(_) => {}
        }
        footer.muted {
            "Shared with Holdfast, read-only."
            @if let Some(expires) = link.expires { " This link expires at " (time(expires.seconds)) "." }
        }
    };
    document(&title, &body)
}

/// Returns an error page, which must not depend on the request.
pub fn error(title: &str, explanation: &str) -> Markup {
    document(title, &html! { h1 { (title) } p { (explanation) } })
}

fn document(title: &str, body: &Markup) -> Markup {
    web::document(title, html! {}, html! { main.shared { (body) } })
}

fn href(visit: &Visit, path: &[Name]) -> String {
    format!("{}{}", visit.token.path(), encode(&RelativePath::from_iter(path).absolute()).trim_end_matches('/'))
}

fn breadcrumbs(visit: &Visit, root: &[u8]) -> Markup {
    let names = std::iter::once(root).chain(visit.path.iter().map(Name::as_bytes));
    html! {
        nav.crumbs {
            @for (depth, name) in names.take(visit.path.len()).enumerate() {
                a href=(href(visit, visit.path.get(..depth).unwrap_or_default())) { (display(name)) } " / "
            }
        }
    }
}

fn directory(visit: &Visit, Listing { entries, next }: &Listing) -> Markup {
    let here = href(visit, &visit.path);
    html! {
        section.card {
            @if entries.is_empty() {
                p.muted { "There are no files here." }
            } @else {
                table {
                    thead { tr { th { "Name" } th.num { "Size" } th { "Modified" } } }
                    tbody { @for (name, attributes) in entries { (row(&here, name, attributes)) } }
                }
            }
        }
        nav.pager {
            @if visit.after.is_some() { a.button href=(here) { "First page" } }
            @if let Some(name) = next {
                a.button rel="next" href={ (here) "?after=" (encode(name.as_bytes())) } { "Next page" }
            }
        }
    }
}

fn row(directory: &str, name: &Name, attributes: &Attributes) -> Markup {
    let is_directory = attributes.kind == FileKind::Directory;
    html! {
        tr {
            td {
                a.name href={ (directory) "/" (encode(name.as_bytes())) } {
                    (display(name.as_bytes())) @if is_directory { "/" }
                }
            }
            td.num { @if !is_directory { (bytes(attributes.size)) } }
            td.muted.nowrap { (time(attributes.mtime.seconds)) }
        }
    }
}

fn file(visit: &Visit, name: &[u8], attributes: &Attributes) -> Markup {
    html! {
        section.card {
            p { (bytes(attributes.size)) span.muted { ", modified " (time(attributes.mtime.seconds)) } }
            a.button.primary href={ (visit.token.path()) "/" (encode(name)) } { "Download" }
        }
    }
}

fn sponsor(slot: &Slot, now: Timestamp) -> Markup {
    html! {
        @if let Some(booking) = slot.current(now) {
            aside.card.sponsor {
                small.muted { "Sponsor" }
                a href=(booking.url) rel="sponsored noopener noreferrer" { (display(booking.text.as_bytes())) }
            }
        } @else if slot.offered {
            aside.card.sponsor.muted { "This space is available to a sponsor." }
        }
    }
}
