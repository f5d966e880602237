//! The page of one export: how to connect, who has access, its quota, protection and settings.

use axum::extract::{Form, Path};
use client::MountCommands;
use maud::{Markup, html};
use policy::ExportPatch;
use types::{Account, Export, Limits, Lin};
use wire::v1;

use super::{protection, snapshots};
use crate::form::{self, Fields, Frame};
use crate::pages::access::{self, Changes};
use crate::pages::quotas;
use crate::ui::{self, Tone};
use crate::{Page, PageResult, Result};

const ACCESS: &str = "access";
const QUOTA: &str = "quota";
const SETTINGS: &str = "settings";

pub async fn show(page: Page, Path(name): Path<String>) -> PageResult {
    let export = page.client().await?.get_export(v1::GetExportRequest { name }).await?;
    Box::pin(render(&page, &export, &Fields::default())).await
}

pub async fn update(page: Page, Path(name): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    let export = page.client().await?.get_export(v1::GetExportRequest { name }).await?;
    let outcome = match fields.text(form::SECTION) {
        ACCESS => Box::pin(save_access(&page, &export, &fields)).await,
        QUOTA => Box::pin(save_quota(&page, &export, &fields)).await,
        SETTINGS => Box::pin(save_settings(&page, &export, &fields)).await,
        protection::SECTION => Box::pin(protection::add_to_policy(&page, &export, &fields)).await,
        snapshots::SECTION => Box::pin(snapshots::save(&page, &export, &fields)).await,
        _ => return Err(form::unknown_section()),
    };
    match outcome {
        Ok(notice) => Ok(page.redirect(&super::url(&export.name), notice)),
        Err(error) => Box::pin(render(&page, &export, &fields.rejected(error))).await,
    }
}

async fn save_access(page: &Page, export: &v1::Export, fields: &Fields) -> Result<String> {
    let allow = Changes::parse(page, fields).await?.applied_to(export.allow.clone());
    save(page, v1::Export { allow, ..export.clone() }, &["allow"]).await
}

async fn save_settings(page: &Page, export: &v1::Export, fields: &Fields) -> Result<String> {
    let etag = fields.text("etag").to_owned();
    let update = v1::Export { name: export.name.clone(), etag, ..super::settings(fields)? };
    let mask: Vec<_> = ExportPatch::SETTINGS.iter().map(|setting| setting.field).chain(["blocked"]).collect();
    save(page, update, &mask).await
}

async fn save(page: &Page, export: v1::Export, mask: &[&str]) -> Result<String> {
    let request =
        v1::UpdateExportRequest { export: Some(export), update_mask: Some(wire::mask(mask)), validate_only: false };
    let updated = page.client().await?.update_export(request).await?;
    Ok(format!("Updated share {}.", updated.name))
}

async fn save_quota(page: &Page, export: &v1::Export, fields: &Fields) -> Result<String> {
    let limits = quotas::limits(fields)?;
    page.client().await?.set_quota(Account::Directory(Lin(export.root)), limits).await?;
    Ok(if limits == Limits::default() { "The share has no limits." } else { "The quota is set." }.to_owned())
}

/// `submitted` is the form that was rejected, if any.
async fn render(page: &Page, export: &v1::Export, submitted: &Fields) -> PageResult {
    let url = super::url(&export.name);
    let nfs_servers = page.client().await?.nfs_servers().await?;
    let addresses = super::smb_addresses(page).await?;
    let suggestions = access::suggestions(page).await?;
    let quota = Box::pin(quota_card(page, export, submitted)).await?;
    let protection = Box::pin(protection::card(page, export, submitted)).await?;
    let snapshots = Box::pin(snapshots::card(page, export, submitted)).await?;
    let question = format!("Delete share {}? Its clients lose access at once. The files are kept.", export.name);
    let actions = html! {
        @if page.may("Files/List") && !export.current_path.is_empty() {
            a.button href={ "/files?path=" (web::name::encode(&export.current_path)) } { "Browse files" }
        }
        (page.button_for("Exports/Delete", &format!("{url}/delete"), "Delete", Some(&question)))
    };
    let body = html! {
        (ui::live("export", overview(page, export, &nfs_servers)))
        (access_card(page, export, submitted))
        (suggestions)
        div.columns { (quota) (protection) (snapshots) }
        (settings_card(page, export, submitted, &addresses)?)
    };
    Ok(submitted.respond(page.render_with(&format!("Share {}", export.name), actions, body)))
}

fn overview(page: &Page, export: &v1::Export, nfs_servers: &[String]) -> Markup {
    let clients = if export.clients.is_empty() { "any network".to_owned() } else { export.clients.join(", ") };
    let clients = html! {
        (clients)
        @if export.read_only { "; read-only" } @else { "; read-write" }
        @if export.root_squash { "; root is squashed" } @else { "; root is trusted" }
        @if !export.blocked.is_empty() { "; blocked: " (export.blocked.join(", ")) }
    };
    let access = super::access_summary(export);
    let mut facts = vec![("Folder", super::path(export)), ("Access", access), ("Clients", clients)];
    if !export.current_path.is_empty() {
        facts.extend(mounts(page, export, &MountCommands::new(export, nfs_servers)));
    }
    html! { section.card { (ui::facts(&facts)) } }
}

fn mounts(page: &Page, export: &v1::Export, commands: &MountCommands) -> [(&'static str, Markup); 3] {
    let fuse = html! {
        (ui::shell(ui::command(&commands.fuse)))
        @if page.may("Users/Create") {
            small.muted { "The machine needs a " a href="/users/certificates" { "certificate" } "." }
        }
    };
    let nfs = html! {
        @if !commands.nfs.is_empty() { (ui::shell(html! { @for command in &commands.nfs { (ui::command(command)) } })) }
        @if !export.nfs {
            span.muted { "off" }
        } @else if commands.nfs.is_empty() {
            (ui::message("No node serves NFS: set `[nfs] listen` in their configuration."))
        }
    };
    let smb = html! {
        @if let Some(share) = &commands.smb {
            small.muted { "Windows" }
            (ui::command(&super::unc_path(export)))
            small.muted { "macOS and Linux desktops" }
            (ui::command(&share.url))
            (ui::shell(ui::command(&share.mount)))
            @if !export.smb_node.is_empty() { small.muted { "Served by node " (export.smb_node) "." } }
        } @else {
            span.muted { "off" }
        }
        @if !export.smb_problem.is_empty() { (ui::alert(Tone::Warn, ui::message(&export.smb_problem))) }
        @if !export.smb_warning.is_empty() {
            @let remedies = Vec::from_iter(export.smb_remedies.iter().map(types::problem::Remedy::from));
            (ui::alert(Tone::Warn, html! { (ui::message(&export.smb_warning)) (crate::problem::remedies(Some(page), &remedies)) }))
        }
    };
    [("SMB", smb), ("NFS", nfs), ("FUSE", fuse)]
}

fn access_card(page: &Page, export: &v1::Export, submitted: &Fields) -> Markup {
    let fields = submitted.section_or(ACCESS, &form::BLANK);
    let action = super::url(&export.name);
    let frame = Frame::new("Who has access", &action, "Exports/Update", "Save access");
    let controls = html! {
        (form::section(ACCESS))
        p.muted { "A change applies at once, and opens nothing that is private or restricted. To restrict a folder inside, open it under Files." }
        (access::controls(fields, &export.allow))
    };
    fields.card(page, &frame, controls)
}

async fn quota_card(page: &Page, export: &v1::Export, submitted: &Fields) -> Result<Markup> {
    let account = Account::Directory(Lin(export.root));
    let all = page.client().await?.quotas().await?;
    let quota = all.iter().map(|named| &named.quota).find(|quota| quota.account == account);
    let initial = quotas::limit_fields(quota.map(|quota| quota.limits).unwrap_or_default());
    let fields = submitted.section_or(QUOTA, &initial);
    let action = super::url(&export.name);
    let controls = html! {
        (form::section(QUOTA))
        div.fields { (quotas::limit_controls(fields)) }
        button.primary { "Save quota" }
    };
    let body = html! {
        @if let Some(quota) = quota { (quotas::facts(quota)) } @else { p.muted { "The share has no quota." } }
        (fields.error(page))
        @if page.may("Quotas/Set") { (page.form(&action, controls)) }
    };
    Ok(ui::card("Quota", body))
}

fn settings_card(page: &Page, export: &v1::Export, submitted: &Fields, addresses: &[String]) -> Result<Markup> {
    let settings = Export::try_from(export)?;
    let changed = ExportPatch::SETTINGS.iter().filter(|setting| setting.is_set(&settings));
    let mut values: Vec<_> = changed.map(|setting| (setting.key, (setting.text)(&settings))).collect();
    values.extend([("etag", export.etag.clone()), ("blocked", export.blocked.join(", "))]);
    let initial = Fields::of(&Vec::from_iter(values.iter().map(|(key, text)| (*key, text.as_str()))));
    let fields = submitted.section_or(SETTINGS, &initial);
    let action = super::url(&export.name);
    let frame = Frame::new("Settings", &action, "Exports/Update", "Save settings");
    let controls = html! {
        (form::section(SETTINGS))
        (fields.hidden("etag"))
        (super::settings_controls(fields, addresses))
        (fields.input("blocked", "Blocked addresses", "Addresses or networks that are refused, whoever logs in from them."))
    };
    Ok(fields.card(page, &frame, controls))
}
