//! Lists the backups that each site retains, and holds or releases one.

use futures::future::join_all;
use maud::{Markup, html};
use types::{Epoch, Site, SiteId};
use web::format;
use wire::v1;
use wire::v1::edit_backup_request::Edit;

use super::location::{Location, Source, number};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult};

const BACKUPS_PER_PAGE: usize = 25;
const EDIT_METHOD: &str = "Repositories/EditBackup";
const RELEASE_QUESTION: &str = "Release this backup? It then expires unless a retention rule keeps it.";

/// Selects backups.
pub struct Filter {
    /// Only those that cover some of this path, which their links open.
    pub location: Location,
    pub policy: Option<Vec<u8>>,
    /// Only those with a lower number.
    pub before: Option<u64>,
}

pub async fn list(page: Page) -> PageResult {
    let location = Location::parse(Source::Live, &page.query("path").unwrap_or_default())?;
    let filter = Filter { location, policy: page.query("policy"), before: number(&page, "before")? };
    let site = number(&page, "site")?;
    let mut sites = page.client().await?.sites().await?;
    sites.retain(|other| site.is_none_or(|site| other.id.0 == site));
    if site.is_some() && sites.is_empty() {
        return Err(PageError::not_found("There is no such site."));
    }
    let cards = cards(&page, &sites, &filter).await;
    let all = html! { @if site.is_some() { a.button href="/backups" { "All backups" } } };
    Ok(page.render_with("Backups", all, cards))
}

/// Holds or releases the backup that the query names.
pub async fn edit(page: Page, edit: Edit) -> PageResult {
    let Source::Backup(SiteId(site), Epoch(backup)) = Location::of(&page)?.source else {
        return Err(PageError::invalid("Specify a site and a backup."));
    };
    page.client().await?.edit_backup(v1::EditBackupRequest { site, backup, edit: edit.into() }).await?;
    let outcome = if edit == Edit::Hold { "is kept until you release it" } else { "now expires like any other" };
    Ok(page.redirect(&format!("/backups?site={site}"), format!("Backup {backup} {outcome}.")))
}

/// Renders a card for each site. One that cannot be read does not hide the others.
pub async fn cards(page: &Page, sites: &[Site], filter: &Filter) -> Markup {
    let read = |site| async move { page.api().catalog().list_retained(v1::ListRetainedRequest { site }).await };
    let results = join_all(sites.iter().map(|site| read(site.id.0))).await;
    let hint = html! { "Backups are stored at a " a href="/sites" { "site" } ": a bucket or a directory." };
    html! {
        @if sites.is_empty() { (ui::empty("No backups", hint)) }
        @for (site, result) in sites.iter().zip(results) {
            section.card {
                h2 { "Backups at site " (ui::name(site.name.as_bytes())) }
                @match result {
                    Ok(retained) => { (table(page, site, retained.into_inner(), filter)) }
                    Err(status) => { (ui::alert(Tone::Bad, PageError::from(status).render(page))) }
                }
            }
        }
    }
}

impl Filter {
    fn accepts(&self, backup: &v1::RetainedBackup) -> bool {
        self.before.is_none_or(|before| backup.backup < before)
            && self.policy.as_ref().is_none_or(|policy| policy.as_slice() == backup.policy.as_bytes())
            && (self.location.path.is_root()
                || backup.paths.iter().any(|path| types::paths_overlap(self.location.path.as_bytes(), path)))
    }

    fn url(&self, site: &Site) -> String {
        let policy = self.policy.as_ref().map(|policy| format!("&policy={}", web::name::encode(policy)));
        format!("{}&site={}{}", self.location.url("/backups"), site.id.0, policy.unwrap_or_default())
    }
}

fn table(page: &Page, site: &Site, retained: v1::ListRetainedResponse, filter: &Filter) -> Markup {
    let mut matching = retained.backups.iter().filter(|backup| filter.accepts(backup));
    let backups: Vec<_> = matching.by_ref().take(BACKUPS_PER_PAGE).collect();
    let last = matching.next().and(backups.last().copied());
    let rows = html! { @for backup in &backups { (row(page, site, backup, &filter.location)) } };
    let title = if filter.location.path.is_root() { "No backups" } else { "No backup covers this path" };
    let empty = ui::empty(title, html! { "A " a href="/policies" { "policy" } " says what is backed up, and when." });
    html! {
        @for lost in &retained.lost { (ui::alert(Tone::Bad, ui::message(lost))) }
        (ui::table_or(&["Backup", "Taken", "Policy", "Paths", "#Uploaded", ""], rows, empty))
        @if filter.before.is_some() || last.is_some() {
            nav.pager aria-label="Pages" {
                @if filter.before.is_some() { a.button href=(filter.url(site)) { "Newest" } }
                @if let Some(last) = last { a.button href={ (filter.url(site)) "&before=" (last.backup) } { "Older" } }
            }
        }
    }
}

fn row(page: &Page, site: &Site, backup: &v1::RetainedBackup, location: &Location) -> Markup {
    let source = Source::Backup(site.id, Epoch(backup.backup));
    // The directories above a backup's only path contain nothing else.
    let start = match &backup.paths[..] {
        [path] if location.path.is_root() => Location::parse(source, path).ok(),
        _ => None,
    };
    let start = start.unwrap_or_else(|| location.within(source));
    let filter = Filter { location: location.clone(), policy: Some(backup.policy.clone().into_bytes()), before: None };
    html! {
        tr {
            td.nowrap {
                (backup.backup)
                @if backup.held { " " (ui::badge(Tone::Info, "held")) }
                @if backup.files_unreadable > 0 { " " (ui::badge(Tone::Warn, "partial")) }
            }
            td { (ui::time_and_age(page.now(), backup.time.unwrap_or_default().seconds)) }
            td { a href=(filter.url(site)) { (ui::name(backup.policy.as_bytes())) } }
            td {
                @for path in backup.paths.iter().take(3) { div { (ui::name(path)) } }
                @if backup.paths.len() > 3 { span.muted { "and " (backup.paths.len() - 3) " more" } }
            }
            td.num { (format::bytes(backup.bytes_uploaded)) }
            td { div.actions {
                @if page.may("Catalog/Browse") { a.button href=(start.url("/files")) { "Browse" } }
                @if backup.held {
                    (page.button_for(EDIT_METHOD, &start.url("/backups/release"), "Release", Some(RELEASE_QUESTION)))
                } @else {
                    (page.button_for(EDIT_METHOD, &start.url("/backups/hold"), "Hold", None))
                }
            } }
        }
    }
}
