//! Exports, each with the commands that mount it.

use axum::Router;
use axum::extract::{Form, Path};
use axum::routing::{get, post};
use client::{Client, FilePath, LastLink, MountCommands};
use maud::{Markup, html};
use types::{Change, Create, ErrorKind, FileKind, Lin, Network, NewInode, Removal};
use wire::v1;

use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{App, Page, PageError, PageResult};

/// As for `/tmp`. Root is squashed by default, so no client could write to a directory that only root may change.
const SHARED_DIRECTORY_MODE: u32 = 0o1777;
/// The sticky bit would keep colleagues from saving each other's documents, which office programs do by renaming, and from setting
/// the share's permissions.
const SMB_DIRECTORY_MODE: u32 = 0o777;
const NEW_EXPORT: Frame<'static> =
    Frame { title: "New export", action: "/exports", method: "Exports/Create", button: "Create export", confirm: None };

pub fn routes() -> Router<App> {
    Router::new().route("/exports", get(list).post(create)).route("/exports/{name}/delete", post(delete))
}

async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default()).await
}

async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(export) => Ok(page.redirect("/exports", format!("Created export {}.", export.name))),
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    let notice = format!("Deleted export {name}. Its files are kept.");
    page.client().await?.delete_export(v1::DeleteExportRequest { name }).await?;
    Ok(page.redirect("/exports", notice))
}

async fn submit(page: &Page, fields: &Fields) -> Result<v1::Export, PageError> {
    let clients = fields.parse("clients", "Client networks", networks)?.unwrap_or_default();
    if fields.is_checked("nfs") && clients.is_empty() {
        return Err(PageError::invalid("NFS does not authenticate its clients: enter the networks that it admits."));
    }
    let path = FilePath::new(fields.text("path").to_owned()).map_err(PageError::invalid)?.absolute();
    let client = page.client().await?;
    let mode = if fields.text("smb_address").is_empty() { SHARED_DIRECTORY_MODE } else { SMB_DIRECTORY_MODE };
    let undo = if fields.is_checked("create") { Box::pin(create_directory(&client, &path, mode)).await? } else { None };
    let request = v1::CreateExportRequest {
        name: fields.text("name").to_owned(),
        root: directory(&client, &path).await?.get(),
        path: String::from_utf8_lossy(path.as_bytes()).into_owned(),
        clients,
        read_only: fields.is_checked("read_only"),
        no_root_squash: fields.is_checked("no_root_squash"),
        nfs: fields.is_checked("nfs"),
        insecure: false,
        smb_address: fields.text("smb_address").to_owned(),
        ..Default::default()
    };
    let created = client.create_export(request).await;
    // After these errors, the export may exist.
    let is_refusal = |kind| !matches!(kind, ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::Internal);
    if let Some(undo) = undo.filter(|_| created.as_ref().is_err_and(|error| is_refusal(error.kind()))) {
        // The refusal is the error to report.
        let _ = Box::pin(execute(&client, "remove the directory", undo)).await;
    }
    Ok(created?)
}

/// Parses networks that are separated by commas or spaces.
fn networks(text: &str) -> Result<Vec<String>, types::ParseNetworkError> {
    let words = text.split([',', ' ']).filter(|word| !word.is_empty());
    words.map(|word| word.parse::<Network>().map(String::from)).collect()
}

/// Resolves a path that must lead to a directory.
pub async fn directory(client: &Client, path: &FilePath) -> Result<Lin, PageError> {
    let found = client.resolve(path, LastLink::Follow, None).await?;
    if found.kind != FileKind::Directory {
        return Err(PageError::invalid(format!("{path} is not a directory.")));
    }
    Ok(found.lin)
}

/// Creates the last directory of `path` unless it exists, and returns the change that undoes this.
async fn create_directory(client: &Client, path: &FilePath, mode: u32) -> Result<Option<Change>, PageError> {
    match client.resolve(path, LastLink::Follow, None).await {
        Ok(_) => return Ok(None),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    let (parent, name) = client.resolve_parent(path).await?;
    let create = Create::new(parent.lin, name.clone(), NewInode::new(FileKind::Directory, mode));
    execute(client, "create the directory", Change::Create(create)).await?;
    Ok(Some(Change::Remove { parent: parent.lin, name, expect: Removal::Directory }))
}

async fn execute(client: &Client, action: &'static str, change: Change) -> Result<(), PageError> {
    let session = client.open_session("console").await?;
    let outcome = session.execute_one(action, change).await;
    // A session that is not closed expires.
    let _ = session.close().await;
    outcome?;
    Ok(())
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let client = page.client().await?;
    let exports = client.exports().await?;
    let addresses = client.floating_addresses().await?;
    let nfs_servers = client.nfs_servers().await?;
    let list = html! {
        @for export in &exports { (card(page, export, &nfs_servers)) }
        @if exports.is_empty() {
            (ui::empty("No exports", "An export shares a directory with clients, through FUSE, NFS or SMB."))
        }
    };
    let body = html! { (ui::live("exports", list)) (fields.card(page, &NEW_EXPORT, controls(fields, &addresses))) };
    Ok(fields.respond(page.render("Exports", body)))
}

fn controls(fields: &Fields, addresses: &[v1::Address]) -> Markup {
    let ips = addresses.iter().filter_map(|address| address.address.split('/').next());
    let smb_choices: Vec<_> = std::iter::once(("", "Off")).chain(ips.map(|ip| (ip, ip))).collect();
    let clients_hint = "Such as `192.0.2.0/24`. If empty, users with credentials connect from anywhere.";
    html! {
        div.fields {
            (fields.required("name", "Name", "Also the name of the SMB share."))
            (fields.required("path", "Directory", "Such as `/home`. The export follows a rename."))
            (fields.input("clients", "Client networks", clients_hint))
            (fields.select("smb_address", "SMB", "A share needs a floating address.", &smb_choices))
        }
        (fields.checkbox("create", "Create the directory if it is missing, and let every user add files to it"))
        (fields.checkbox("nfs", "Admit NFS clients from these networks, without authentication"))
        (fields.checkbox("read_only", "Read-only"))
        (fields.checkbox("no_root_squash", "Trust root on the clients"))
    }
}

fn card(page: &Page, export: &v1::Export, nfs_servers: &[String]) -> Markup {
    let clients = if export.clients.is_empty() { "any network".to_owned() } else { export.clients.join(", ") };
    let access = html! {
        @if export.read_only { "read-only" } @else { "read-write" }
        @if export.root_squash { ", root is squashed" } @else { ", root is trusted" }
    };
    let mut facts = vec![("Directory", path(export)), ("Clients", html! { (clients) }), ("Access", access)];
    if !export.current_path.is_empty() {
        facts.extend(mounts(page, export, &MountCommands::new(export, nfs_servers)));
    }
    let question = format!("Delete export {}? Its clients lose access at once. The files are kept.", export.name);
    let action = format!("/exports/{}/delete", web::name::encode(export.name.as_bytes()));
    let body = html! {
        (ui::facts(&facts))
        @if page.may("Exports/Delete") { (page.button(&action, "Delete", Some(question.as_str()))) }
    };
    ui::card(&export.name, body)
}

fn path(export: &v1::Export) -> Markup {
    html! {
        (ui::name(export.path.as_bytes()))
        @if export.current_path.is_empty() {
            " " (ui::badge(Tone::Bad, "removed")) " It cannot be mounted: delete the export and create it again."
        } @else if export.current_path != export.path.as_bytes() {
            span.muted { " (now " (ui::name(&export.current_path)) ")" }
        }
    }
}

fn mounts(page: &Page, export: &v1::Export, commands: &MountCommands) -> [(&'static str, Markup); 3] {
    let fuse = html! {
        (ui::command(&commands.fuse))
        @if page.may("Users/Create") { small.muted { "The machine needs the credentials of a " a href="/users" { "user" } "." } }
    };
    let nfs = html! {
        @for command in &commands.nfs { (ui::command(command)) }
        @if !export.nfs {
            span.muted { "off" }
        } @else if commands.nfs.is_empty() {
            (ui::message("No node serves NFS: set `[nfs] listen` in their configuration."))
        }
    };
    let smb = html! {
        @if let Some(share) = &commands.smb {
            (ui::command(&share.mount))
            small.muted { "On a desktop, connect to " code { (share.url) } "." }
        } @else {
            span.muted { "off" }
        }
        @if !export.smb_problem.is_empty() { (ui::alert(Tone::Warn, ui::message(&export.smb_problem))) }
    };
    [("FUSE", fuse), ("NFS", nfs), ("SMB", smb)]
}
