//! The list of exports, and the form that creates one.

mod detail;
mod picker;
mod protection;

use axum::Router;
use axum::extract::{Form, Path};
use axum::routing::{get, post};
use client::{Client, FilePath, LastLink};
use maud::{Markup, html};
use types::{FileKind, Lin, Network};
use wire::v1;

use super::access::{self, Changes};
use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{App, Page, PageError, PageResult};

const NEW_EXPORT: Frame<'static> =
    Frame { title: "New export", action: "/exports", method: "Exports/Create", button: "Create export", confirm: None };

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
    let addresses = smb_addresses(&page).await?;
    let first = addresses.first().map_or("", String::as_str);
    Box::pin(render(&page, &Fields::of(&[("smb_address", first)]))).await
}

async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(export) => Ok(page.redirect(&url(&export.name), notice("Created", &export))),
        Err(error) => Box::pin(render(&page, &fields.rejected(error))).await,
    }
}

async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    let notice = format!("Deleted export {name}. Its files are kept.");
    page.client().await?.delete_export(v1::DeleteExportRequest { name }).await?;
    Ok(page.redirect("/exports", notice))
}

async fn submit(page: &Page, fields: &Fields) -> Result<v1::Export, PageError> {
    let settings = settings(fields)?;
    let path = FilePath::new(fields.text("path").to_owned()).map_err(PageError::invalid)?.absolute();
    let request = v1::CreateExportRequest {
        name: fields.text("name").to_owned(),
        path: String::from_utf8_lossy(path.as_bytes()).into_owned(),
        clients: settings.clients,
        read_only: settings.read_only,
        no_root_squash: !settings.root_squash,
        nfs: settings.nfs,
        insecure: settings.insecure,
        smb_address: settings.smb_address,
        smb_encrypt: settings.smb_encrypt,
        smb_no_caching: settings.smb_no_caching,
        audit_reads: settings.audit_reads,
        block_suspects: settings.block_suspects,
        allow: Changes::parse(page, fields).await?.set,
        ..Default::default()
    };
    Ok(page.client().await?.create_export(request).await?)
}

fn notice(verb: &str, export: &v1::Export) -> String {
    let job = export.acl_job.map(|job| {
        format!(
            " Job acl-{job} applies the permissions to the existing files, but opens none that is private or closed."
        )
    });
    format!("{verb} export {}.{}", export.name, job.unwrap_or_default())
}

/// Parses the values of [`settings_controls`].
fn settings(fields: &Fields) -> Result<v1::Export, PageError> {
    let clients = fields.parse("clients", "Client networks", networks)?.unwrap_or_default();
    if fields.is_checked("nfs") && clients.is_empty() {
        return Err(PageError::invalid("NFS does not authenticate its clients: enter the networks that it admits."));
    }
    Ok(v1::Export {
        clients,
        read_only: fields.is_checked("read_only"),
        root_squash: !fields.is_checked("no_root_squash"),
        nfs: fields.is_checked("nfs"),
        insecure: fields.is_checked("insecure"),
        smb_address: fields.text("smb_address").to_owned(),
        smb_encrypt: fields.is_checked("smb_encrypt"),
        smb_no_caching: fields.is_checked("smb_no_caching"),
        audit_reads: fields.is_checked("audit_reads"),
        block_suspects: fields.is_checked("block_suspects"),
        blocked: fields.parse("blocked", "Blocked addresses", networks)?.unwrap_or_default(),
        ..Default::default()
    })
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

/// Returns the floating addresses without their prefix lengths.
async fn smb_addresses(page: &Page) -> Result<Vec<String>, PageError> {
    let addresses = page.client().await?.floating_addresses().await?;
    Ok(addresses.iter().filter_map(|address| address.address.split('/').next()).map(str::to_owned).collect())
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let exports = page.client().await?.exports().await?;
    let addresses = smb_addresses(page).await?;
    let suggestions = access::suggestions(page).await?;
    let list = if exports.is_empty() {
        ui::empty("No exports", "An export shares a directory with clients, through SMB, NFS or FUSE.")
    } else {
        let rows = html! { @for export in &exports { (row(export)) } };
        ui::table(&["Name", "Directory", "SMB share", "Who has access", ""], rows)
    };
    let form = fields.card(page, &NEW_EXPORT, controls(fields, &addresses));
    Ok(fields.respond(page.render("Exports", html! { (ui::live("exports", list)) (form) (suggestions) })))
}

fn controls(fields: &Fields, addresses: &[String]) -> Markup {
    html! {
        (address_advice(addresses))
        div.fields {
            (fields.required("name", "Name", "Also the name of the SMB share. A final `$` hides it from lists."))
            div { (picker::control(fields)) (picker::choices()) }
        }
        h3 { "Who has access" }
        p.muted {
            "Only those named here get access. If you name nobody, every account may read and write a new directory, \
             and an existing one keeps its permissions."
        }
        (access::controls(fields, &[]))
        h3 { "Clients" }
        (settings_controls(fields, addresses))
    }
}

fn settings_controls(fields: &Fields, addresses: &[String]) -> Markup {
    let mut smb_choices = vec![("", "Off")];
    smb_choices.extend(addresses.iter().map(|ip| (ip.as_str(), ip.as_str())));
    let clients_hint = "Such as `192.0.2.0/24`. If empty, users with credentials connect from anywhere.";
    html! {
        div.fields {
            (fields.select("smb_address", "SMB", "The floating address of the share.", &smb_choices))
            (fields.input("clients", "Client networks", clients_hint))
        }
        (fields.checkbox("smb_encrypt", "Require SMB clients to encrypt"))
        (fields.checkbox("smb_no_caching", "Let no SMB client cache files or delay a close"))
        (fields.checkbox("read_only", "Read-only"))
        (fields.checkbox("nfs", "Admit NFS clients from these networks, without authentication"))
        (fields.checkbox("insecure", "Admit NFS clients that use ports from 1024 on"))
        (fields.checkbox("no_root_squash", "Trust root on the clients, and file admins"))
        (fields.checkbox("audit_reads", "Record reads in the file audit, as well as changes"))
        (fields.checkbox("block_suspects", "Block a writer automatically if it looks like ransomware"))
    }
}

fn address_advice(addresses: &[String]) -> Markup {
    let advice = html! { "An SMB share needs a floating address. " a href="/addresses" { "Add one" } " first." };
    html! { @if addresses.is_empty() { (ui::alert(Tone::Info, advice)) } }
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
                @if export.read_only { (ui::badge(Tone::Neutral, "read-only")) " " }
                @if export.smb_encrypt { (ui::badge(Tone::Neutral, "encrypted")) " " }
                @if !export.smb_problem.is_empty() { (ui::badge(Tone::Bad, "SMB problem")) }
            }
        }
    }
}

fn access_summary(export: &v1::Export) -> Markup {
    html! {
        (access::summary(&export.allow))
        @if export.allow.is_empty() && !export.current_path.is_empty() { span.muted { "only the directory's owner" } }
    }
}

/// Returns the name of a share on Windows, which cannot have colons in it.
fn unc_path(export: &v1::Export) -> String {
    let suffix = if export.smb_address.contains(':') { ".ipv6-literal.net" } else { "" };
    format!(r"\\{}{suffix}\{}", export.smb_address.replace(':', "-"), export.name)
}

fn path(export: &v1::Export) -> Markup {
    html! {
        (ui::name(export.path.as_bytes()))
        @if export.current_path.is_empty() {
            " " (ui::badge(Tone::Bad, "removed")) " It cannot be mounted: restore its directory, or delete the export."
        } @else if export.current_path != export.path.as_bytes() {
            span.muted { " (now " (ui::name(&export.current_path)) ")" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_accepts_the_name_of_a_share() {
        let share = |address: &str| {
            unc_path(&v1::Export { name: "scans$".to_owned(), smb_address: address.to_owned(), ..Default::default() })
        };
        assert_eq!(share("192.0.2.51"), r"\\192.0.2.51\scans$");
        assert_eq!(share("2001:db8::1"), r"\\2001-db8--1.ipv6-literal.net\scans$");
    }
}
