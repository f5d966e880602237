//! The recycle bins of all users, and how much they hold.

use std::cmp::Reverse;

use maud::{Markup, html};
use types::Lin;
use web::format;
use wire::v1::{self, personal_directory::Kind};

use super::browser::deletion;
use super::browser::location::{Location, Source};
use super::space::{MEASURE_TIMEOUT, Usage};
use crate::{Page, PageResult, Result, ui};

pub const PATH: &str = "/recycle-bins";
/// The most bins that the page shows. The search finds the others.
const ROWS_MAX: usize = 500;

struct Bin {
    directory: v1::PersonalDirectory,
    location: Location,
    /// `None` if the page has run out of time.
    usage: Option<Usage>,
}

pub async fn list(page: Page) -> PageResult {
    let (bins, count) = Box::pin(measure(&page)).await?;
    let empty = ui::empty("No recycle bins", "A user gets one with the first deletion in a share that has them.");
    let table = ui::Table::of(&bins)
        .column("User", |bin| ui::name(owner(&bin.directory).as_bytes()))
        .column("Share", |bin| ui::name(bin.directory.export.as_bytes()))
        .number("Size", size)
        .column("", |bin| {
            html! { div.actions {
                a.button href=(bin.location.url("/files")) { "Browse" }
                a.button.danger href=(bin.location.url(deletion::PATH)) { "Empty" }
            } }
        });
    let body = html! {
        p.muted {
            "The files in a bin count towards quotas. Folder listings leave the bins out. To open theirs, users add "
            code { "\\Recycle Bin" } " to the address of the share."
        }
        (page.search("filter", "User or share"))
        (table.or(empty))
        @if count > bins.len() { p.muted { "There are " (format::count(count as u64)) " bins. Search for the others." } }
    };
    Ok(page.render("Recycle bins", body))
}

fn owner(directory: &v1::PersonalDirectory) -> &str {
    directory.owner.as_ref().map_or("", |owner| &owner.name)
}

/// Returns the bins that match the search, largest first, and the number of all that do.
async fn measure(page: &Page) -> Result<(Vec<Bin>, usize)> {
    let client = page.client().await?;
    let filter = page.query_text("filter").to_lowercase();
    let mut all = client.personal_directories(v1::ListPersonalRequest::default()).await?.directories;
    all.retain(|bin| {
        bin.kind() == Kind::RecycleBin && format!("{}\n{}", owner(bin), bin.export).to_lowercase().contains(&filter)
    });
    let count = all.len();
    let deadline = page.clock().now() + MEASURE_TIMEOUT;
    let mut bins = Vec::new();
    for directory in all.into_iter().take(ROWS_MAX) {
        let has_time = page.clock().now() < deadline;
        let usage = if has_time { Some(Usage::of(page, &client, Lin(directory.lin)).await?) } else { None };
        bins.push(Bin { location: Location::parse(Source::Live, &directory.path)?, directory, usage });
    }
    bins.sort_by_key(|bin| Reverse(bin.usage.as_ref().map(|usage| usage.bytes)));
    Ok((bins, count))
}

fn size(bin: &Bin) -> Markup {
    let Some(usage) = &bin.usage else { return html! { span.muted { "not measured" } } };
    html! { @if !usage.is_complete { "at least " } (format::bytes(usage.bytes)) }
}
