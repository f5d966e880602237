//! The snapshots and backups in which to look for an earlier version of a path.

use client::Client;
use futures::future::try_join_all;
use maud::{Markup, html};
use types::{Attributes, FileKind, Snapshot};
use web::format;

use super::backups::{self, Filter};
use super::listing;
use super::location::{Location, Source};
use crate::{Page, PageError, PageResult, ui};

/// The newest snapshots that are searched, with one request each.
const SNAPSHOTS_MAX: usize = 50;

pub async fn show(page: Page) -> PageResult {
    let location = Location::of(&page)?.within(Source::Live);
    let client = page.client().await?;
    let may_read_files = page.may("Namespace/Lookup");
    let snapshots = if may_read_files { snapshots(&page, &client, &location).await? } else { Markup::default() };
    let sites = client.sites().await?;
    let filter = Filter { location: location.clone(), policy: None, before: None };
    let backups = backups::cards(&page, &sites, &filter).await;
    let live = html! { @if may_read_files { a.button href=(location.url("/files")) { "Live files" } } };
    let body = html! { (location.breadcrumbs("/files/versions")) (snapshots) (backups) };
    Ok(page.render_with("Earlier versions", live, body))
}

async fn snapshots(page: &Page, client: &Client, location: &Location) -> Result<Markup, PageError> {
    let mut snapshots = client.snapshots().await?;
    snapshots.retain(Snapshot::is_visible);
    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.id));
    let has_more = snapshots.len() > SNAPSHOTS_MAX;
    snapshots.truncate(SNAPSHOTS_MAX);
    let mut lookups = Vec::new();
    for snapshot in &snapshots {
        lookups.push(listing::find(client, &location.path, Some(snapshot.id)));
    }
    let found = try_join_all(lookups).await?;
    let rows = html! {
        @for (snapshot, attributes) in snapshots.iter().zip(&found) {
            @if let Some(attributes) = attributes { (row(page, location, snapshot, attributes)) }
        }
    };
    let empty = html! { p.muted { "This path was not found in a snapshot." } };
    let body = html! {
        (ui::table_or(&["Snapshot", "Taken", "Modified", "#Size", ""], rows, empty))
        @if has_more {
            p.muted { "Only the newest " (SNAPSHOTS_MAX) " of the " a href="/snapshots" { "snapshots" } " were searched." }
        }
    };
    Ok(ui::card("Snapshots", body))
}

fn row(page: &Page, location: &Location, snapshot: &Snapshot, attributes: &Attributes) -> Markup {
    let location = location.within(Source::Snapshot(snapshot.id));
    let taken = snapshot.created.seconds;
    html! {
        tr {
            td { (ui::name(snapshot.name.as_bytes())) }
            td { (ui::time(taken)) " " span.muted { (ui::ago(page.now(), taken)) } }
            td { (ui::time(attributes.mtime.seconds)) }
            td.num { @if attributes.kind == FileKind::File { (format::bytes(attributes.size)) } }
            td { div.actions { a.button href=(location.url("/files")) { "Browse" } } }
        }
    }
}
