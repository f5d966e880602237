//! Users with certificates. A new user's key is generated in memory and sent in one response; it is never stored or logged.

use auth::{CredentialsFile, NodeKey};
use axum::extract::{Form, Path};
use axum::http::StatusCode;
use client::MountCommands;
use maud::{Markup, html};
use types::{ErrorKind, UserRole};
use wire::v1::create_user_request::End;
use wire::{Numbered as _, v1};

use crate::form::{Fields, Frame};
use crate::pages::names;
use crate::presets::Presets;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const PATH: &str = "/users/certificates";
/// The checkbox of an export is named by this and the export's name.
const EXPORT_PREFIX: &str = "export.";
const ROLES: [(&str, &str); 4] = [
    ("client", "Client: the files of its shares"),
    ("viewer", "Viewer: status and configuration"),
    ("operator", "Operator: also backups and snapshots"),
    ("admin", "Admin: everything"),
];
const HEADINGS: [&str; 7] = ["Name", "Role", "Shares", "Runs as", "State", "Certificate expires", ""];
const NEW_CERTIFICATE: Frame<'static> = Frame::new("New certificate", PATH, "Users/Create", "Create certificate");

pub fn url(name: &str) -> String {
    format!("{PATH}/{}", web::name::encode(name.as_bytes()))
}

pub async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default()).await
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(credentials) => created(&page, &credentials),
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

pub async fn show(page: Page, Path(name): Path<String>) -> PageResult {
    let user = page.client().await?.get_user(v1::GetUserRequest { name }).await?;
    let mut fields =
        Fields::of(&[("etag", user.etag.as_str()), ("run_as", user.run_as.as_deref().unwrap_or_default())]);
    for export in &user.exports {
        fields = fields.checked(&format!("{EXPORT_PREFIX}{export}"), true);
    }
    render_user(&page, &user, &fields).await
}

pub async fn update(page: Page, Path(name): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    let user = page.client().await?.get_user(v1::GetUserRequest { name }).await?;
    match Box::pin(save(&page, &user.name, &fields)).await {
        Ok(()) => Ok(page.redirect(PATH, format!("Updated user {}.", user.name))),
        Err(error) => render_user(&page, &user, &fields.rejected(error)).await,
    }
}

async fn save(page: &Page, name: &str, fields: &Fields) -> Result<()> {
    let user = v1::User {
        name: name.to_owned(),
        etag: fields.text("etag").to_owned(),
        exports: fields.suffixes(EXPORT_PREFIX),
        run_as: run_as(page, fields).await?,
        ..Default::default()
    };
    let request = v1::UpdateUserRequest { user: Some(user), update_mask: Some(wire::mask(&["exports", "run_as"])) };
    page.client().await?.update_user(request).await?;
    Ok(())
}

pub async fn renew(page: Page, Path(name): Path<String>) -> PageResult {
    // The API lets every user renew its own certificate, which has the user's full role and needs no one-time code.
    page.require(NEW_CERTIFICATE.method, "Only an admin can issue credentials.")?;
    let key = NodeKey::generate().map_err(internal)?;
    let request = v1::RenewUserRequest { name, certificate_request_pem: key.signing_request().map_err(internal)? };
    let issued = page.client().await?.renew_user(request).await?;
    created(&page, &credentials_file(issued, &key))
}

pub async fn revoke(page: Page, Path(name): Path<String>, cascade: bool) -> PageResult {
    let response = Box::pin(page.client().await?.revoke_user(v1::RevokeUserRequest { name, cascade })).await?;
    let mut notice = Vec::from_iter(response.revoked.iter().map(|user| format!("Revoked user {}.", user.name)));
    for (names, what) in [(response.certified_users, "users"), (response.invited_nodes, "nodes")] {
        if !names.is_empty() {
            notice.push(format!("It may hold the keys of these {what}, which remain valid: {}.", names.join(", ")));
        }
    }
    for item in &response.accounts {
        let what = if item.kind == "setting" { "Setting" } else { "Account" };
        notice.push(format!("{what} {}: {}.", item.name, item.detail));
    }
    Ok(page.redirect(PATH, notice.join(" ")))
}

async fn submit(page: &Page, fields: &Fields) -> Result<CredentialsFile> {
    let role: UserRole = fields.text("role").parse().map_err(PageError::invalid)?;
    let valid_for = fields.parse("valid_for", "Account ends after", policy::parse_duration)?;
    let exports = fields.suffixes(EXPORT_PREFIX);
    let mut run_as = run_as(page, fields).await?;
    if role == UserRole::Client && exports.is_empty() {
        return Err(PageError::invalid("A client needs at least one share: select those that it may access."));
    }
    if role != UserRole::Client && (!exports.is_empty() || run_as.is_some()) {
        return Err(PageError::invalid("Only a client can be limited to shares or to a user ID.").at("role"));
    }
    if role == UserRole::Client && run_as.is_none() {
        run_as = identity(page, fields.text("name")).await?;
    }
    let key = NodeKey::generate().map_err(internal)?;
    let request = v1::CreateUserRequest {
        name: fields.text("name").to_owned(),
        role: role.number(),
        exports,
        run_as,
        lifetime: None,
        end: valid_for.map(|period| End::ValidFor(wire::duration_message(period))),
        certificate_request_pem: key.signing_request().map_err(internal)?,
    };
    let issued = page.client().await?.create_user(request).await?;
    Ok(credentials_file(issued, &key))
}

/// Parses `UID:GID`, or the name of an account.
async fn run_as(page: &Page, fields: &Fields) -> Result<Option<String>> {
    match fields.optional("run_as") {
        Some(name) if !name.contains(':') => {
            identity(page, &name).await?.map(Some).ok_or_else(|| names::unknown("user", &name).at("run_as"))
        }
        other => Ok(other),
    }
}

/// Returns the `UID:GID` of an account, if it exists and has them.
async fn identity(page: &Page, name: &str) -> Result<Option<String>> {
    let found = page.client().await?.get_account(v1::AccountName { name: name.to_owned() }).await;
    match found {
        Ok(account) => Ok(account.uid.zip(account.groups.first()).map(|(uid, group)| format!("{uid}:{}", group.id))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn credentials_file(issued: v1::UserCertificate, key: &NodeKey) -> CredentialsFile {
    let user = issued.user.unwrap_or_default();
    CredentialsFile {
        user: user.name,
        exports: user.exports,
        cluster: issued.cluster,
        endpoints: issued.addresses,
        authority: issued.authority_pem,
        certificate: issued.certificate_pem,
        key: key.to_pem().expose().to_owned(),
    }
}

fn internal(error: impl ToString) -> PageError {
    PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error)
}

fn created(page: &Page, credentials: &CredentialsFile) -> PageResult {
    let name = &credentials.user;
    let file = format!("{name}.holdfast");
    let text = credentials.encode().map_err(internal)?;
    let body = html! {
        p {
            "Download the credentials now: the cluster does not keep their key. Anyone who has the file can act as "
            (name) ". If it is lost, revoke the user and create it again."
        }
        p { (ui::download(&file, &text, "Download credentials")) }
        (ui::open_shell(html! {
            p { "On the user's machine, import the file and then delete it:" }
            (ui::command(&format!("holdfast context import {file}")))
            @for export in &credentials.exports { (ui::command(&mount_command(name, export))) }
        }))
        p { a.button href=(PATH) { "Done" } }
    };
    Ok(page.render("Users", ui::card(format!("Credentials of {name}"), body)))
}

fn mount_command(context: &str, export: &str) -> String {
    let export = v1::Export { name: export.to_owned(), ..Default::default() };
    format!("{} --context {context}", MountCommands::new(&export, &[]).fuse)
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let client = page.client().await?;
    let users = client.users().await?;
    let exports = client.exports().await?;
    let rows = html! { @for user in &users { (row(page, user)) } };
    let empty = ui::empty("No certificates", "With a certificate, a user mounts shares or runs commands.");
    let list = ui::table_or(&HEADINGS, rows, empty);
    let form = fields.card(page, &NEW_CERTIFICATE, controls(fields, &exports));
    Ok(fields.respond(page.render("Certificates", html! { (list) (form) })))
}

async fn render_user(page: &Page, user: &v1::User, fields: &Fields) -> PageResult {
    let exports = page.client().await?.exports().await?;
    let action = url(&user.name);
    let frame = Frame::new("Access", &action, "Users/Update", "Save");
    let body = html! {
        (ui::table(&HEADINGS, row(page, user)))
        @if user.role() == v1::UserRole::Client && !user.revoked {
            (fields.card(page, &frame, html! { (fields.hidden("etag")) (client_controls(fields, &exports)) }))
        } @else {
            (fields.error(page))
        }
        @if user.role() == v1::UserRole::Admin { (cascade_card(page, &user.name)) }
    };
    Ok(fields.respond(page.render("Certificates", body)))
}

fn cascade_card(page: &Page, name: &str) -> Markup {
    let question = format!("Revoke {name} for good, and end what it has created?");
    let body = html! {
        p {
            "A cascade also revokes the roles that this admin has created or renewed, blocks its own account and those that it "
            "has created or unblocked, and removes the passwords that it has set. Your own account is spared."
        }
        (page.button(&format!("{}/cascade", url(name)), "Revoke and cascade", Some(question.as_str())))
    };
    ui::card("If its key was stolen", body)
}

fn client_controls(fields: &Fields, exports: &[v1::Export]) -> Markup {
    let hint = "A user, or IDs such as `1000:1000`. If empty, its host says who is calling.";
    html! {
        (fields.input("run_as", "Run a client as", hint))
        h3 { "Shares of a client" }
        @for export in exports { (fields.checkbox(&format!("{EXPORT_PREFIX}{}", export.name), &export.name)) }
        @if exports.is_empty() { p { "A client needs a share. " a href="/exports" { "Create one" } " first." } }
    }
}

fn controls(fields: &Fields, exports: &[v1::Export]) -> Markup {
    html! {
        div.fields {
            (fields.required("name", "Name", "A client with the name of an existing user runs as that user."))
            (fields.select("role", "Role", "", &ROLES))
            (fields.preset("valid_for", "Account ends after", "", &Presets::periods("It lasts until it is revoked")))
        }
        (client_controls(fields, exports))
        p.muted { "This node generates the user's key for the download, and neither stores nor logs it." }
        (ui::shell_command("This creates a certificate whose key no node sees:", "holdfast user create NAME --role ROLE --output DIR"))
    }
}

fn row(page: &Page, user: &v1::User) -> Markup {
    let has_passed = |time: Option<v1::Timestamp>| time.is_some_and(|time| time.seconds <= page.now());
    let action = url(&user.name);
    let question = format!("Revoke {} for good? Its mounts, console sessions and links end at once.", user.name);
    html! {
        tr {
            td { a href=(action) { (ui::name(user.name.as_bytes())) } }
            td { (user.role().name()) }
            td { (user.exports.join(", ")) }
            td.mono { (user.run_as.as_deref().unwrap_or_default()) }
            td {
                @if user.revoked {
                    (ui::badge(Tone::Neutral, "revoked"))
                } @else if has_passed(user.end_time) {
                    (ui::badge(Tone::Neutral, "ended"))
                } @else if has_passed(user.expires) {
                    (ui::badge(Tone::Warn, "expired"))
                } @else {
                    (ui::badge(Tone::Good, "active"))
                    @if let Some(end) = user.end_time { " " span.muted { "ends " (ui::ago(page.now(), end.seconds)) } }
                }
            }
            td { @if !user.revoked { (ui::ago_or(page.now(), user.expires, "never")) } }
            td { div.actions {
                @if !user.revoked {
                    (page.button(&format!("{action}/renew"), "New credentials", None))
                    (page.button(&format!("{action}/revoke"), "Revoke", Some(question.as_str())))
                }
            } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_command_quotes_the_export() {
        let command = mount_command("ann", "Old scans$");
        assert_eq!(command, "holdfast mount '/mnt/Old scans$' --export 'Old scans$' --context ann");
    }
}
