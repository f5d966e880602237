//! Users with certificates. A new user's key is generated in memory and sent in one response; it is never stored or logged.

mod smb;

use auth::{CredentialsFile, NodeKey};
use axum::Router;
use axum::extract::{Form, Path};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use maud::{Markup, html};
use types::UserRole;
use wire::v1::create_user_request::End;
use wire::{Numbered as _, v1};

use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{App, Page, PageError, PageResult};

const TITLE: &str = "Users";
const ROLES: [(&str, &str); 4] = [
    ("client", "Client: the files of its exports"),
    ("viewer", "Viewer: status and configuration"),
    ("operator", "Operator: also backups and snapshots"),
    ("admin", "Admin: everything"),
];
const NEW_USER: Frame<'static> =
    Frame { title: "New user", action: "/users", method: "Users/Create", button: "Create user", confirm: None };

pub fn routes() -> Router<App> {
    Router::new()
        .route("/users", get(list).post(create))
        .route("/users/accounts/{name}/revoke", post(revoke))
        .route("/users/smb", get(smb::list).post(smb::create))
        .route("/users/smb/{name}/delete", post(smb::delete))
}

async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default()).await
}

async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(credentials) => created(&page, &credentials),
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

async fn revoke(page: Page, Path(name): Path<String>) -> PageResult {
    let mut notice = vec![format!("Revoked user {name}.")];
    let response = page.client().await?.revoke_user(v1::RevokeUserRequest { name, cascade: false }).await?;
    for (names, what) in [(response.certified_users, "users"), (response.invited_nodes, "nodes")] {
        if !names.is_empty() {
            notice.push(format!("It may hold the keys of these {what}, which remain valid: {}.", names.join(", ")));
        }
    }
    Ok(page.redirect("/users", notice.join(" ")))
}

async fn submit(page: &Page, fields: &Fields) -> Result<CredentialsFile, PageError> {
    let role: UserRole = fields.text("role").parse().map_err(PageError::invalid)?;
    let valid_for = fields.parse("valid_for", "Account ends after", policy::parse_duration)?;
    let client = page.client().await?;
    let names = client.exports().await?.into_iter().map(|export| export.name);
    let exports: Vec<_> = names.filter(|name| fields.is_checked(&export_field(name))).collect();
    let run_as = fields.optional("run_as");
    if role == UserRole::Client && exports.is_empty() {
        return Err(PageError::invalid("A client needs at least one export: select those that it may access."));
    }
    if role != UserRole::Client && (!exports.is_empty() || run_as.is_some()) {
        return Err(PageError::invalid("Only a client can be limited to exports or to a user ID."));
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
    let issued = client.create_user(request).await?;
    let user = issued.user.unwrap_or_default();
    Ok(CredentialsFile {
        user: user.name,
        exports: user.exports,
        cluster: issued.cluster,
        endpoints: issued.addresses,
        authority: issued.authority_pem,
        certificate: issued.certificate_pem,
        key: key.to_pem().expose().to_owned(),
    })
}

fn internal(error: impl ToString) -> PageError {
    PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error)
}

fn export_field(export: &str) -> String {
    format!("export.{export}")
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
        p { "On the user's machine, import the file and then delete it:" }
        (ui::command(&format!("holdfast context import {file}")))
        @for export in &credentials.exports {
            (ui::command(&format!("holdfast --context {name} mount /mnt/{export} --export {export}")))
        }
        p { a.button href="/users" { "Done" } }
    };
    Ok(page.render(TITLE, ui::card(format!("Created user {name}"), body)))
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let client = page.client().await?;
    let users = client.users().await?;
    let exports = client.exports().await?;
    let list = if users.is_empty() {
        ui::empty("No users", "A user has a certificate, with which it mounts exports or manages the cluster.")
    } else {
        let rows = html! { @for user in &users { (row(page, user)) } };
        ui::table(&["Name", "Role", "Exports", "Runs as", "State", "Certificate expires", ""], rows)
    };
    let form = fields.card(page, &NEW_USER, controls(fields, &exports));
    Ok(fields.respond(with_tabs(page, "/users", html! { (list) (form) })))
}

fn with_tabs(page: &Page, current: &str, body: Markup) -> Response {
    let tabs = [("Users", "/users", "Users/List"), ("SMB users", "/users/smb", "Smb/ListUsers")];
    let body = html! {
        nav.tabs {
            @for (label, path, method) in tabs {
                @if page.may(method) { a href=(path) aria-current=[(path == current).then_some("page")] { (label) } }
            }
        }
        (body)
    };
    page.render(TITLE, body)
}

fn controls(fields: &Fields, exports: &[v1::Export]) -> Markup {
    html! {
        div.fields {
            (fields.required("name", "Name", ""))
            (fields.select("role", "Role", "", &ROLES))
            (fields.input("run_as", "Run a client as", "Such as `1000:1000`. If empty, its host says who is calling."))
            (fields.input("valid_for", "Account ends after", "Such as `14d`. If empty, it lasts until it is revoked."))
        }
        h3 { "Exports of a client" }
        @for export in exports { (fields.checkbox(&export_field(&export.name), &export.name)) }
        @if exports.is_empty() { p { "A client needs an export. " a href="/exports" { "Create one" } " first." } }
        p.muted {
            "This node generates the user's key for the download, and neither stores nor logs it. With "
            code { "holdfast user create" } ", no node sees it."
        }
    }
}

fn row(page: &Page, user: &v1::User) -> Markup {
    let has_passed = |time: Option<v1::Timestamp>| time.is_some_and(|time| time.seconds <= page.now());
    let action = format!("/users/accounts/{}/revoke", web::name::encode(user.name.as_bytes()));
    let question = format!("Revoke {} for good? Its mounts, console sessions and share links end at once.", user.name);
    html! {
        tr {
            td { (ui::name(user.name.as_bytes())) }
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
            td { div.actions { @if !user.revoked { (page.button(&action, "Revoke", Some(question.as_str()))) } } }
        }
    }
}
