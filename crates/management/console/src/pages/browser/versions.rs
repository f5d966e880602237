//! The snapshots and backups in which to look for an earlier version of a path.

use client::Client;
use futures::future::try_join_all;
use maud::{Markup, html};
use types::{FileKind, Snapshot};
use web::format;

use super::backups::{self, Filter};
use super::listing;
use super::location::{Location, Source};
use crate::{Page, PageResult, Result, ui};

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

async fn snapshots(page: &Page, client: &Client, location: &Location) -> Result<Markup> {
    let mut snapshots = client.snapshots().await?;
    snapshots.retain(|snapshot| snapshot.is_visible() && snapshot.covers(&location.path()));
    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.id));
    let has_more = snapshots.len() > SNAPSHOTS_MAX;
    snapshots.truncate(SNAPSHOTS_MAX);
    let lookups = snapshots.iter().map(|snapshot| listing::find(client, &location.path, Some(snapshot.id)));
    let found = try_join_all(lookups).await?;
    let url = |snapshot: &Snapshot| location.within(Source::Snapshot(snapshot.id)).url("/files");
    let versions = snapshots.iter().zip(&found).filter_map(|(snapshot, file)| Some((snapshot, file.as_ref()?)));
    let table = ui::Table::of(versions)
        .column("Snapshot", |(snapshot, _)| ui::name(snapshot.name.as_bytes()))
        .column("Taken", |(snapshot, _)| ui::time_and_age(page.now(), snapshot.created.seconds))
        .column("Modified", |(_, file)| ui::time(file.mtime.seconds))
        .number("Size", |(_, file)| html! { @if file.kind == FileKind::File { (format::bytes(file.size)) } })
        .column("", |(snapshot, _)| html! { div.actions { a.button href=(url(snapshot)) { "Browse" } } });
    let empty = html! { p.muted { "This path was not found in a snapshot." } };
    let body = html! {
        (table.or(empty))
        @if has_more {
            p.muted { "Only the newest " (SNAPSHOTS_MAX) " of the " a href="/snapshots" { "snapshots" } " were searched." }
        }
    };
    Ok(ui::card("Snapshots", body))
}
