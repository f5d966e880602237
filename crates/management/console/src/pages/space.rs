//! What uses the space: directories, snapshots and sites.
//!
//! These pages do not refresh themselves, because they walk a tree or read from the sites.

use std::cmp::Reverse;
use std::time::Duration;

use axum::response::{IntoResponse as _, Redirect};
use client::{Client, ClientError};
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use maud::{Markup, html};
use types::{FileKind, Lin, Name, Site};
use web::format;
use wire::v1;

use super::browser::location::{Location, Source};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

const ROWS_MAX: usize = 50;
/// How long a page waits for a walk or for a site. It is well below the deadline of the page.
pub const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);
const WALK_METHOD: &str = "Namespace/DiskUsage";

/// The result of a walk so far.
#[derive(Default)]
pub struct Usage {
    /// Largest first.
    largest: Vec<v1::EntryUsage>,
    entries: u64,
    pub bytes: u64,
    pub inodes: u64,
    /// `false` if the walk has taken too long.
    pub is_complete: bool,
    /// The name of the last entry that has been summed.
    last: Option<Name>,
}

impl Usage {
    /// Sums as much of a directory as the time of a page allows.
    pub async fn of(page: &Page, client: &Client, directory: Lin) -> Result<Self> {
        let mut usage = Self::default();
        let walk = page.clock().timeout(MEASURE_TIMEOUT, Box::pin(usage.measure(client, directory))).await;
        Ok(Self { is_complete: walk.ok().transpose()?.is_some(), ..usage })
    }

    /// Lists the largest entries of the directory at `location`.
    pub fn table(&self, location: &Location) -> Markup {
        usage_table(location, self)
    }

    /// Sums the entries of a directory. Dropping the future stops the walk, and keeps what has been summed.
    async fn measure(&mut self, client: &Client, directory: Lin) -> Result<(), ClientError> {
        let mut pages = client.disk_usage(directory, None).await?.boxed();
        while let Some(entries) = pages.try_next().await? {
            self.add(entries);
        }
        Ok(())
    }

    fn add(&mut self, entries: Vec<v1::EntryUsage>) {
        if let Some(last) = entries.last() {
            self.last = Name::new(last.name.clone()).ok();
        }
        self.entries += entries.len() as u64;
        self.bytes = entries.iter().fold(self.bytes, |sum, entry| sum.saturating_add(entry.bytes));
        self.inodes += entries.iter().map(|entry| entry.inodes).sum::<u64>();
        self.largest.extend(entries);
        self.largest.sort_by_key(|entry| Reverse(entry.bytes));
        self.largest.truncate(ROWS_MAX);
    }
}

pub async fn directories(page: Page) -> PageResult {
    if !page.may(WALK_METHOD) {
        return Ok(Redirect::to("/space/snapshots").into_response());
    }
    let location = Location::parse(Source::Live, &page.query("path").unwrap_or_default())?;
    let path = location.file_path()?;
    let client = page.client().await?;
    let directory = super::exports::directory(&client, &path).await?;
    let usage = Usage::of(&page, &client, directory).await?;
    let is_complete = usage.is_complete;
    let mut unmeasured = Vec::new();
    if !is_complete {
        unmeasured = client.read_entries(directory, usage.last.as_ref(), ROWS_MAX as u32, None).await?.0;
    }
    let body = html! {
        div.toolbar { (location.breadcrumbs("/space")) }
        @if !is_complete { (incomplete(&location, &unmeasured)) }
        @if usage.entries > 0 {
            (usage.table(&location))
        } @else if is_complete {
            (ui::empty("This folder is empty", ""))
        }
    };
    Ok(page.render("Space by folder", body))
}

/// Says that the walk was stopped, and links to the next directories, which may be small enough on their own.
fn incomplete(location: &Location, unmeasured: &[client::Entry]) -> Markup {
    let text = html! {
        div {
            "This folder is too large to sum in " (MEASURE_TIMEOUT.as_secs()) " seconds, so the list is incomplete. "
            "A folder quota keeps a running total."
            (ui::shell_command("This sums a folder without a time limit:", "holdfast fs du PATH"))
            @for entry in unmeasured.iter().filter(|entry| entry.kind == FileKind::Directory) {
                div { "Not summed: " (directory_link(location, &entry.name)) }
            }
        }
    };
    ui::alert(Tone::Warn, text)
}

fn directory_link(parent: &Location, name: &Name) -> Markup {
    html! { a href=(parent.join(name).url("/space")) { (ui::name(name.as_bytes())) "/" } }
}

fn usage_table(location: &Location, usage: &Usage) -> Markup {
    // Only a directory with entries has more than one inode.
    let link = |entry: &v1::EntryUsage| {
        Name::new(entry.name.clone()).ok().filter(|_| entry.inodes > 1).map(|name| directory_link(location, &name))
    };
    let table = ui::Table::of(&usage.largest)
        .column("Name", |entry| link(entry).unwrap_or_else(|| ui::name(&entry.name)))
        .number("Files", |entry| format::count(entry.inodes))
        .number("Size", |entry| format::bytes(entry.bytes))
        .styled("Part", "space", |entry| ui::progress(entry.bytes, usage.bytes));
    html! {
        (table)
        p.muted {
            (format::bytes(usage.bytes)) " in " (format::plural(usage.entries, "entry", "entries"))
            @if usage.entries > ROWS_MAX as u64 { ", of which the " (ROWS_MAX) " largest are shown" }
            ". Sizes are file lengths, before compression and replication."
        }
    }
}

pub async fn snapshots(page: Page) -> PageResult {
    let client = page.client().await?;
    let mut snapshots = client.snapshots().await?;
    let space = client.retained_space().await?;
    let exclusive = |id: u64| space.exclusive_bytes.get(&id).copied().unwrap_or_default();
    snapshots.sort_by_key(|snapshot| Reverse(exclusive(snapshot.id.0)));
    let table = ui::Table::of(snapshots.iter().take(ROWS_MAX))
        .column("Snapshot", |snapshot| ui::name(snapshot.name.as_bytes()))
        .column("Created", |snapshot| ui::ago(page.now(), snapshot.created.seconds))
        .number("Deleting frees", |snapshot| format::bytes(exclusive(snapshot.id.0)))
        .styled("Share", "space", |snapshot| ui::progress(exclusive(snapshot.id.0), space.snapshot_bytes));
    let body = html! {
        div.stats {
            (ui::stat("Held by snapshots", format::bytes(space.snapshot_bytes), "and by no live file"))
            (ui::stat("Held by backup bases", format::bytes(space.base_bytes), "and by no other snapshot"))
            (ui::stat("Being freed", format::bytes(space.freeing_bytes), ui::measurement(&space, page.now())))
        }
        @if snapshots.is_empty() {
            (ui::empty("No snapshots", "A snapshot takes space as the files in it are changed or deleted."))
        } @else {
            (table)
            p.muted {
                "Data that several snapshots hold is freed only with the last of them. "
                a href="/snapshots" { "All snapshots" }
            }
        }
    };
    Ok(page.render("Space by snapshot", body))
}

pub async fn sites(page: Page) -> PageResult {
    let client = page.client().await?;
    let sites = client.sites().await?;
    let tiering = client.tiering_status().await?;
    let rows = join_all(sites.iter().map(|site| site_row(&page, &client, site, &tiering))).await;
    let headings = ["Site", "#Backups", "#Uploaded by them", "#In use at the last prune", "#Tiered"];
    let body = html! {
        @if rows.is_empty() {
            (ui::empty("No sites", html! { "A " a href="/sites" { "site" } " stores backups and tiered files." }))
        } @else {
            (ui::table(&headings, html! { @for row in &rows { (row) } }))
            p.muted { "Backups also use data that expired ones have uploaded. Only a prune measures all that is in use." }
        }
    };
    Ok(page.render("Space by site", body))
}

/// A site that cannot be read gets a row with the reason, so that it does not hide the others.
async fn site_row(page: &Page, client: &Client, site: &Site, tiering: &v1::TieringStatus) -> Markup {
    let tiered = tiering.sites.iter().find(|found| found.site == site.id.0).map_or(0, |found| found.tiered_bytes);
    let cells = match page.clock().timeout(MEASURE_TIMEOUT, Box::pin(repository_cells(client, site))).await {
        Ok(Ok(cells)) => cells,
        Ok(Err(error)) => html! { td colspan="3" { (error.render(page)) } },
        Err(_) => html! { td colspan="3" { "The site did not answer in time." } },
    };
    html! { tr { td { (ui::name(site.name.as_bytes())) } (cells) td.num { (format::bytes(tiered)) } } }
}

async fn repository_cells(client: &Client, site: &Site) -> Result<Markup> {
    let backups = client.retained_backups(v1::ListRetainedRequest { site: site.id.0 }).await?.backups;
    let uploaded: u64 = backups.iter().map(|backup| backup.bytes_uploaded).sum();
    let prune = last_prune(client, site).await?;
    Ok(html! {
        td.num { (format::count(backups.len() as u64)) }
        td.num { (format::bytes(uploaded)) }
        td.num { @if let Some(prune) = &prune { (format::bytes(prune.bytes_live)) } @else { span.muted { "unknown" } } }
    })
}

async fn last_prune(client: &Client, site: &Site) -> Result<Option<v1::PruneReport>> {
    let request = v1::ListJobsRequest { kind: "prune".to_owned(), subject: site.name.clone(), ..Default::default() };
    let jobs = client.jobs(request).await?;
    let Some(job) = jobs.iter().find(|job| job.state() == v1::JobState::Succeeded) else { return Ok(None) };
    // The list omits the reports.
    let name: wire::JobName = job.name.parse().map_err(PageError::invalid)?;
    Ok(client.job(&name).await?.unpack())
}
