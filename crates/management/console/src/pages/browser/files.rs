//! The page of a directory or file, in any source.

use axum::Form;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};
use types::{Attributes, FileKind, Name};
use web::format;
use wire::v1;

use super::listing::{Entry, Listing, Version};
use super::location::{Location, Source, escape, unescape};
use super::{archive, deletion, moving, permissions, upload};
use crate::form::{Fields, Frame};
use crate::pages::names::Names;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const FOLDER_PATH: &str = "/files/folder";
const ENTRIES_PER_PAGE: u32 = 100;

pub async fn show(page: Page) -> PageResult {
    let location = Location::of(&page)?;
    let from = page.query("from").unwrap_or_default();
    let mut listing = match Listing::read(&page, &location, &from, ENTRIES_PER_PAGE).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => return Ok(missing(&page, &location, &error)),
        listing => listing?,
    };
    if location.source != Source::Live && page.may("Namespace/ReadDirectory") {
        listing.mark_deleted(&page, &location, &from).await?;
    }
    let entries = listing.entries.iter().map(|(_, entry)| entry).chain([&listing.found]);
    let (uids, gids) = entries.map(|entry| (entry.attributes.uid, entry.attributes.gid)).unzip();
    let names = Box::pin(Names::fetch(&page, uids, gids)).await?;
    let is_directory = listing.found.attributes.kind == FileKind::Directory;
    let buttons = html! {
        @if location.source == Source::Live && is_directory {
            a.button href=(location.url(FOLDER_PATH)) { "New folder" }
            a.button href=(location.url(upload::PATH)) { "Upload" }
        }
        (versions_button(&page, &location))
        @if location.source == Source::Live && page.may("Shares/Create") {
            a.button href=(location.url("/shares")) { "Publish by link" }
        }
        @if location.source == Source::Live && listing.found.attributes.kind != FileKind::Symlink {
            a.button href=(location.url(permissions::PATH)) { "Permissions" }
        }
        (actions(&page, &location, &listing.found))
    };
    let body = html! {
        @if let Some(version) = &listing.version { (banner(&page, &location, version)) }
        div.toolbar {
            (location.breadcrumbs("/files"))
            @if listing.next.is_some() || !from.is_empty() { (jump_form(&page, &location, &from)) }
        }
        @if is_directory { (directory(&page, &location, &listing, &from, &names)) } @else { (file(&listing.found, &names)) }
    };
    let title = match location.source {
        Source::Live => "Files",
        Source::Snapshot(_) => "Files in a snapshot",
        Source::Backup(..) => "Files in a backup",
    };
    Ok(page.render_with(title, buttons, body))
}

fn missing(page: &Page, location: &Location, error: &PageError) -> Response {
    let body = html! { (location.breadcrumbs("/files")) (ui::alert(Tone::Warn, error.render(page))) };
    (error.status, page.render_with("Not found", versions_button(page, location), body)).into_response()
}

fn versions_button(page: &Page, location: &Location) -> Markup {
    let label = if location.source == Source::Live { "Earlier versions" } else { "Other versions" };
    html! {
        @if page.may("Catalog/Browse") { a.button href=(location.within(Source::Live).url("/files/versions")) { (label) } }
    }
}

fn banner(page: &Page, location: &Location, version: &Version) -> Markup {
    let text = html! {
        "Showing " strong { (version.label) } ", taken " (ui::time(version.time)) ". "
        @if page.may("Namespace/Lookup") { a href=(location.within(Source::Live).url("/files")) { "Go to the live files" } }
    };
    ui::alert(Tone::Info, text)
}

fn jump_form(page: &Page, location: &Location, from: &[u8]) -> Markup {
    html! {
        form.actions method="post" action=(location.url("/files/jump")) {
            (page.csrf())
            input name="name" value=(escape(from)) placeholder="Start of a name" aria-label="Start of a name";
            button { "Jump to name" }
        }
    }
}

fn directory(page: &Page, location: &Location, listing: &Listing, from: &[u8], names: &Names) -> Markup {
    let rows =
        html! { @for (name, entry) in &listing.entries { (row(page, &location.join(name), name, entry, names)) } };
    html! {
        @if !listing.entries.is_empty() {
            (ui::table(&["Name", "#Size", "Modified", "Mode", "Owner", ""], rows))
        } @else if !from.is_empty() {
            (ui::empty("No further names", "Names are sorted by their bytes, so capitals come first."))
        } @else if location.path.is_root() && location.source == Source::Live {
            (ui::empty("No files yet", html! { "Create a " a href="/exports" { "share" } ", and copy files to it." }))
        } @else {
            (ui::empty("This folder is empty", "Deleted files may still be in a snapshot or backup."))
        }
        nav.pager aria-label="Pages" {
            @if !from.is_empty() { a.button href=(location.url("/files")) { "First page" } }
            @if let Some(next) = &listing.next { a.button rel="next" href=(location.url_from(next)) { "Next page" } }
        }
    }
}

fn row(page: &Page, location: &Location, name: &Name, entry: &Entry, names: &Names) -> Markup {
    let Attributes { kind, mode, uid, gid, size, mtime, .. } = entry.attributes;
    html! {
        tr {
            td.entry {
                a href=(location.url("/files")) title=(kind.to_string()) { (icon(kind)) (ui::name(name.as_bytes())) }
                @if kind == FileKind::Symlink { span.muted { " → " (ui::name(&entry.target)) } }
                @if entry.is_deleted { " " (ui::badge(Tone::Warn, "deleted since")) }
                @if entry.is_unreadable { " " (ui::badge(Tone::Bad, "content missing")) }
            }
            td.num { @if kind == FileKind::File { (format::bytes(size)) } }
            td { (ui::time(mtime.seconds)) }
            td.mono { (format!("{mode:04o}")) }
            td.nowrap { (names.user(uid)) ":" (names.group(gid)) }
            td { div.actions { (actions(page, location, entry)) } }
        }
    }
}

fn icon(kind: FileKind) -> Markup {
    ui::icon(match kind {
        FileKind::Directory => "M3 5h6l2 3h10v11H3z",
        FileKind::File => "M6 3h8l4 4v14H6zM14 3v4h4",
        FileKind::Symlink => "M5 20v-4a7 7 0 0 1 7-7h7M15 5l4 4-4 4",
        _ => "M12 4l8 8-8 8-8-8z",
    })
}

fn actions(page: &Page, location: &Location, entry: &Entry) -> Markup {
    let download = match entry.attributes.kind {
        _ if matches!(location.source, Source::Backup(..)) => None,
        FileKind::File => Some(("/files/download", "Download")),
        FileKind::Directory => Some((archive::PATH, "Download ZIP")),
        _ => None,
    };
    html! {
        @if let Some((route, label)) = download { a.button href=(location.url(route)) { (label) } }
        @if location.source != Source::Live {
            @if page.may("Restores/Start") {
                a.button.primary[entry.is_deleted] href=(location.url("/restores/new")) { "Restore" }
            }
        } @else if !location.path.is_root() {
            a.button href=(location.url(moving::PATH)) { "Move" }
            (deletion::button(page, location, entry.attributes.kind))
        }
    }
}

fn file(entry: &Entry, names: &Names) -> Markup {
    let Attributes { kind, mode, uid, gid, nlink, size, mtime, .. } = entry.attributes;
    let mut facts = vec![("Type", html! { (kind.to_string()) })];
    match kind {
        FileKind::File => facts.push(("Size", html! { (format::plural(size, "byte", "bytes")) })),
        FileKind::Symlink => facts.push(("Target", ui::name(&entry.target))),
        _ => {}
    }
    facts.extend([
        ("Modified", ui::time(mtime.seconds)),
        ("Mode", html! { (format!("{mode:04o}")) }),
        ("Owner", html! { "user " (names.user(uid)) ", group " (names.group(gid)) }),
        ("Hard links", html! { (nlink) }),
    ]);
    html! {
        @if entry.is_unreadable { (ui::alert(Tone::Bad, "This backup is partial and lacks the file's content.")) }
        section.card { (ui::facts(&facts)) }
    }
}

pub async fn jump(page: Page, Form(fields): Form<Fields>) -> PageResult {
    Ok(page.redirect(&Location::of(&page)?.url_from(&unescape(fields.exact("name"))), ""))
}

pub async fn new_folder(page: Page) -> PageResult {
    folder_form(&page, &Fields::default())
}

pub async fn create_folder(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(make_directory(&page, fields.text("name"))).await {
        Ok(new) => {
            Ok(page.redirect(&new.url("/files"), "Created the folder. Under Permissions, check who may use it."))
        }
        Err(error) => folder_form(&page, &fields.rejected(error)),
    }
}

async fn make_directory(page: &Page, name: &str) -> Result<Location> {
    let name = Name::new(name.as_bytes().to_vec()).map_err(PageError::invalid)?;
    let new = Location::of(page)?.within(Source::Live).join(&name);
    let path =
        String::from_utf8(new.path()).map_err(|_| PageError::invalid("The path is not in UTF-8: use a mount."))?;
    page.api().files().make_directory(v1::MakeDirectoryRequest { path, mode: None }).await?;
    Ok(new)
}

fn folder_form(page: &Page, fields: &Fields) -> PageResult {
    let location = Location::of(page)?.within(Source::Live);
    let action = location.url(FOLDER_PATH);
    let frame = Frame::new("Folder", &action, "Files/MakeDirectory", "Create folder");
    let name = fields.required("name", "Name", "It inherits the permissions of the folder above.");
    let body = html! { (location.breadcrumbs("/files")) (fields.card(page, &frame, name)) };
    Ok(fields.respond(page.render("New folder", body)))
}
