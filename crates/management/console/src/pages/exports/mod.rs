//! The list of exports, which the console calls shares, and the form that creates one.

mod detail;
pub(super) mod picker;
mod protection;
mod snapshots;

use axum::Router;
use axum::extract::{Form, Path};
use axum::routing::{get, post};
use client::{Client, FilePath, LastLink};
use maud::{Markup, html};
use policy::{CHECKED, ExportPatch};
use types::{Export, FileKind, Lin};
use wire::v1;

use super::access::{self, Changes};
use crate::form::{Fields, Frame};
use crate::presets::Presets;
use crate::ui::{self, Tone};
use crate::{App, Page, PageError, PageResult, Result};

const NEW_EXPORT: Frame<'static> = Frame::new("New share", "/exports", "Exports/Create", "Create share");

/// [`Export::OWN_ADDRESS`] as the value of a control.
pub const OWN_ADDRESS: &str = "0.0.0.0";

/// The key in [`ExportPatch::SETTINGS`] and the label of each setting that is a checkbox.
const CHECKBOXES: [(&str, &str); 10] = [
    ("homes", "Home folders: each SMB user sees only a private folder, which is created at first use"),
    ("encrypt", "Require SMB clients to encrypt"),
    ("no_caching", "Let no SMB client cache files or delay a close"),
    ("read_only", "Read-only"),
    ("nfs", "Admit NFS clients from these networks, without authentication"),
    ("insecure", "Admit NFS clients that use ports from 1024 on"),
    ("no_root_squash", "Trust root on the clients, and file admins"),
    ("no_snapshots", "Hide snapshots and Previous Versions from clients"),
    ("audit_reads", "Record reads in the file audit, as well as changes"),
    ("block_suspects", "Block a writer automatically if it looks like ransomware"),
];

pub fn routes() -> Router<App> {
    Router::new()
        .route("/exports", get(list).post(create))
        .route("/exports/{name}", get(detail::show).post(detail::update))
        .route("/exports/{name}/delete", post(delete))
        .route(picker::PATH, get(picker::show))
}

fn url(name: &str) -> String {
    format!("/exports/{}", web::name::encode(name.as_bytes()))
}

async fn list(page: Page) -> PageResult {
    let address = default_address(&page).await?;
    Box::pin(render(&page, &Fields::of(&[("address", &address)]))).await
}

/// Returns the address to propose for a new share: a floating one if there is any, since only that fails over.
pub async fn default_address(page: &Page) -> Result<String> {
    Ok(smb_addresses(page).await?.into_iter().next().unwrap_or_else(|| OWN_ADDRESS.to_owned()))
}

async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(create_share(&page, &fields)).await {
        Ok(export) => Ok(page.redirect(&url(&export.name), format!("Created share {}.", export.name))),
        Err(error) => Box::pin(render(&page, &fields.rejected(error))).await,
    }
}

async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    let client = page.client().await?;
    let notice = format!("Deleted share {name}. Its files are kept.");
    client.delete_export(v1::DeleteExportRequest { name }).await?;
    Ok(page.redirect("/exports", notice))
}

/// Creates a share from the values of a form. Only `name` is required: the directory is `/NAME` without `path`, and every
/// account has access without the rows of [`access::controls`]. The other values are those of [`settings_controls`].
pub async fn create_share(page: &Page, fields: &Fields) -> Result<v1::Export> {
    let settings = settings(fields)?;
    let name = fields.text("name");
    let path = fields.optional("path").unwrap_or_else(|| format!("/{}", name.trim_end_matches('$')));
    let path = FilePath::new(path).map_err(|error| PageError::invalid(error).at("path"))?.absolute();
    let export = v1::Export {
        name: name.to_owned(),
        path: String::from_utf8_lossy(path.as_bytes()).into_owned(),
        allow: Changes::parse(page, fields).await?.set,
        ..settings
    };
    Ok(page.client().await?.create_export(export.into()).await?)
}

/// Parses the values of [`settings_controls`].
fn settings(fields: &Fields) -> Result<v1::Export> {
    let blocked = fields.parse("blocked", "Blocked addresses", policy::parse_networks)?.unwrap_or_default();
    let mut export = Export { blocked, ..Export::default() };
    for setting in ExportPatch::SETTINGS {
        let label = match setting.key {
            "clients" => "Client networks",
            "recycle_bin" => "Recycle bin",
            "home_quota" => "Quota of each home",
            key => key,
        };
        // A browser sends a checkbox only if it is checked, and its value means nothing.
        let is_checkbox = CHECKBOXES.iter().any(|(key, _)| *key == setting.key);
        fields
            .parse(setting.key, label, |text| (setting.set)(&mut export, if is_checkbox { CHECKED } else { text }))?;
    }
    if export.nfs && export.clients.is_empty() {
        return Err(PageError::invalid("NFS does not authenticate its clients: enter the networks that it admits.")
            .at("clients"));
    }
    Ok(export.into())
}

/// Resolves a path that must lead to a directory.
pub async fn directory(client: &Client, path: &FilePath) -> Result<Lin> {
    let found = client.resolve(path, LastLink::Follow, None).await?;
    if found.kind != FileKind::Directory {
        return Err(PageError::invalid(format!("{path} is not a folder.")));
    }
    Ok(found.lin)
}

/// Returns the floating addresses without their prefix lengths.
async fn smb_addresses(page: &Page) -> Result<Vec<String>> {
    let addresses = page.client().await?.floating_addresses().await?;
    Ok(addresses.iter().filter_map(|address| address.address.split('/').next()).map(str::to_owned).collect())
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let exports = page.client().await?.exports().await?;
    let addresses = smb_addresses(page).await?;
    let suggestions = access::suggestions(page).await?;
    let rows = html! { @for export in &exports { (row(export)) } };
    let empty = ui::empty("No shares", "A share is a folder that people open from Windows, macOS or Linux.");
    let list = ui::table_or(&["Name", "Folder", "Network path", "Who has access", ""], rows, empty);
    let form = fields.card(page, &NEW_EXPORT, controls(fields, &addresses));
    Ok(fields.respond(page.render("Shares", html! { (ui::live("exports", list)) (form) (suggestions) })))
}

fn controls(fields: &Fields, addresses: &[String]) -> Markup {
    html! {
        div.fields { (fields.required("name", "Name", "Such as `Finance`. A final `$` hides the share from lists.")) }
        h3 { "Who has access" }
        p.muted {
            "If you name nobody, every account may read and write. A folder that exists already keeps its permissions."
        }
        (access::controls(fields, &[]))
        details.more open[fields.is_rejected()] {
            summary { "More options: folder, recycle bin, home folders, NFS" }
            div.fields { (picker::control(fields, "Folder", "By default `/NAME`. It is created if it is missing.")) }
            (settings_controls(fields, addresses))
        }
    }
}

fn settings_controls(fields: &Fields, addresses: &[String]) -> Markup {
    let mut smb_choices = vec![("", "Off"), (OWN_ADDRESS, "On the server's own address")];
    smb_choices.extend(addresses.iter().map(|ip| (ip.as_str(), ip.as_str())));
    let clients_hint = "Such as `192.0.2.0/24`. If empty, users with credentials connect from anywhere.";
    html! {
        div.fields {
            (fields.select("address", "SMB", "For Windows and macOS. Only a floating address fails over to another node.", &smb_choices))
            (recycle_bin_control(fields))
            (fields.input("home_quota", "Quota of each home", "For home folders, such as `20GB`. A home's own quota takes precedence."))
            (fields.input("clients", "Client networks", clients_hint))
        }
        @for (key, label) in CHECKBOXES { (fields.checkbox(key, label)) }
    }
}

pub fn recycle_bin_control(fields: &Fields) -> Markup {
    fields.preset(
        "recycle_bin",
        "Recycle bin",
        "How long it keeps what SMB users delete.",
        &Presets::periods("No recycle bin"),
    )
}

fn row(export: &v1::Export) -> Markup {
    html! {
        tr {
            td { a href=(url(&export.name)) { (ui::name(export.name.as_bytes())) } }
            td { (path(export)) }
            td.mono { @if export.smb_address.is_empty() { span.muted { "off" } } @else { (unc_path(export)) } }
            td { (access_summary(export)) }
            td {
                @if export.nfs { (ui::badge(Tone::Neutral, "NFS")) " " }
                @if export.homes { (ui::badge(Tone::Neutral, "home folders")) " " }
                @if export.recycle_bin.is_some() { (ui::badge(Tone::Neutral, "recycle bin")) " " }
                @if export.read_only { (ui::badge(Tone::Neutral, "read-only")) " " }
                @if export.smb_encrypt { (ui::badge(Tone::Neutral, "encrypted")) " " }
                @if !export.smb_problem.is_empty() { (ui::badge(Tone::Bad, "SMB problem")) }
            }
        }
    }
}

/// Says who has access, which may be fewer than the share's list names.
fn access_summary(export: &v1::Export) -> Markup {
    html! {
        (access::of_share(export))
        @if !export.limited_by_acl.is_empty() {
            div.muted { "The folder's own permissions give less than the share's list." }
        }
    }
}

/// Returns the name of a share on Windows, which cannot have colons in it.
pub fn unc_path(export: &v1::Export) -> String {
    let host = if export.smb_host.is_empty() { &export.smb_address } else { &export.smb_host };
    let suffix = if host.contains(':') { ".ipv6-literal.net" } else { "" };
    format!(r"\\{}{suffix}\{}", host.replace(':', "-"), export.name)
}

fn path(export: &v1::Export) -> Markup {
    html! {
        (ui::name(export.path.as_bytes()))
        @if export.current_path.is_empty() {
            " " (ui::badge(Tone::Bad, "removed")) " It cannot be mounted: restore its folder, or delete the share."
        } @else if export.current_path != export.path.as_bytes() {
            span.muted { " (now " (ui::name(&export.current_path)) ")" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Saving the form would reset a setting that it does not show.
    #[test]
    fn form_has_a_control_for_each_setting() {
        let form = settings_controls(&Fields::default(), &[]).into_string();
        for setting in ExportPatch::SETTINGS {
            assert!(form.contains(&format!("name=\"{}\"", setting.key)), "{}", setting.key);
        }
    }

    #[test]
    fn windows_accepts_the_name_of_a_share() {
        let share = |address: &str| {
            unc_path(&v1::Export { name: "scans$".to_owned(), smb_address: address.to_owned(), ..Default::default() })
        };
        assert_eq!(share("192.0.2.51"), r"\\192.0.2.51\scans$");
        assert_eq!(share("2001:db8::1"), r"\\2001-db8--1.ipv6-literal.net\scans$");
    }
}
