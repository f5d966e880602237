//! Accounts, groups, certificates, the domain and the rules for signing in.

mod account;
mod certificates;
mod domain;
mod groups;
pub(crate) mod import;
mod leaver;

use axum::Router;
use axum::extract::Form;
use axum::response::Response;
use axum::routing::{get, post};
use maud::{Markup, Render, html};
use types::UserRole;
use wire::{Numbered as _, v1};

use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{App, Page, PageResult, Result};

const ROWS_PER_PAGE: u32 = 100;
/// The checkbox of a group is named by this and the group's name.
const GROUP_PREFIX: &str = "group.";
const PASSWORD_HINT: &str = "At least 12 characters, without the name. It is for SMB and the console.";
const ROLES: [(&str, &str); 4] = [
    ("", "None: only files"),
    ("viewer", "Viewer: status and configuration"),
    ("operator", "Operator: also backups and snapshots"),
    ("admin", "Admin: everything"),
];
const NEW_USER: Frame<'static> = Frame::new("New user", "/users", "Accounts/CreateAccount", "Create user");
const SIGN_IN: Frame<'static> = Frame::new("One-time codes", "/users/sign-in", "Accounts/SetSignInPolicy", "Save");

pub fn routes() -> Router<App> {
    Router::new()
        .route("/users", get(list).post(create))
        .route(import::PATH, get(import::show).post(import::submit))
        .route("/users/accounts/{name}", get(account::show).post(account::update))
        .route("/users/accounts/{name}/block", post(|page, name| account::set_blocked(page, name, true)))
        .route("/users/accounts/{name}/unblock", post(|page, name| account::set_blocked(page, name, false)))
        .route("/users/accounts/{name}/delete", post(account::delete))
        .route("/users/accounts/{name}/leave", get(leaver::show).post(leaver::submit))
        .route(import::CONFIRM_PATH, post(import::confirm))
        .route(SIGN_IN.action, get(show_sign_in).post(set_sign_in))
        .route(groups::PATH, get(groups::list).post(groups::create))
        .route("/users/groups/{name}", get(groups::show).post(groups::change_member))
        .route("/users/groups/{name}/delete", post(groups::delete))
        .route(certificates::PATH, get(certificates::list).post(certificates::create))
        .route("/users/certificates/{name}", get(certificates::show).post(certificates::update))
        .route("/users/certificates/{name}/renew", post(certificates::renew))
        .route("/users/certificates/{name}/revoke", post(|page, name| certificates::revoke(page, name, false)))
        .route("/users/certificates/{name}/cascade", post(|page, name| certificates::revoke(page, name, true)))
        .route(domain::PATH, get(domain::show).post(domain::join))
        .route(domain::REFRESH_PATH, post(domain::refresh))
        .route(domain::LEAVE_PATH, post(domain::leave))
}

async fn list(page: Page) -> PageResult {
    Box::pin(render(&page, &Fields::default())).await
}

async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(account) => Ok(page.redirect("/users", format!("Created user {}.", account.name))),
        Err(error) => Box::pin(render(&page, &fields.rejected(error))).await,
    }
}

/// Creates the user that the controls `name`, `full_name`, `password`, `password_again` and `role` describe.
pub(crate) async fn submit(page: &Page, fields: &Fields) -> Result<v1::UserAccount> {
    let password = fields.new_secret("password")?;
    if !password.is_empty() {
        page.require_confidential()?;
    }
    let request = v1::CreateAccountRequest {
        name: fields.text("name").to_owned(),
        password: (!password.is_empty()).then(|| password.to_owned()),
        groups: fields.suffixes(GROUP_PREFIX),
        uid: fields.parse("id", "User ID", str::parse::<u32>)?,
        primary_group: None,
        full_name: fields.text("full_name").to_owned(),
        file_admin: fields.is_checked("file_admin"),
        id_choice: id_choice(fields).into(),
        role: role(fields)?,
    };
    Ok(page.client().await?.create_account(request).await?)
}

/// Returns the number of the role that was chosen among [`ROLES`].
fn role(fields: &Fields) -> Result<i32> {
    Ok(fields.parse("role", "Role", str::parse::<UserRole>)?.map_or(0, UserRole::number))
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let listed = page.client().await?.list_accounts(list_request(page)).await?;
    let groups = groups::local_names(page).await?;
    let controls = html! {
        div.fields {
            (fields.required("name", "Name", "For signing in, such as `ann`."))
            (fields.input("full_name", "Full name", ""))
            (page.if_confidential(fields.secret_twice("password", "Password", PASSWORD_HINT)))
            (fields.select("role", "Role in the console", "", &ROLES))
        }
        (membership_controls(fields, &groups))
        (id_controls(fields, "User ID"))
    };
    let body = html! {
        (page.search("filter", "Part of a name"))
        @if listed.accounts.is_empty() && !page.query_text("filter").is_empty() {
            (ui::empty("No user matches", html! { a href="/users" { "Show all users" } }))
        } @else if listed.accounts.is_empty() {
            (ui::empty("No users", "A user has one account for SMB, mounts, quotas and the console."))
        } @else {
            (table(page, &listed.accounts))
        }
        (pager(page, "/users", &listed.next_page_token))
        (fields.card(page, &NEW_USER, controls))
    };
    let import =
        html! { @if page.may("Accounts/ImportAccounts") { a.button href=(import::PATH) { "Import from CSV" } } };
    Ok(fields.respond(page.render_with("Users", import, body)))
}

fn table(page: &Page, accounts: &[v1::UserAccount]) -> impl Render {
    ui::Table::of(accounts)
        .column("Name", |account| account::link(page, &account.name))
        .column("Full name", |account| ui::name(account.full_name.as_bytes()))
        .column("Groups", account::group_names)
        .column("Role", |account| if account.role() == v1::UserRole::Unspecified { "" } else { account.role().name() })
        .number("User ID", |account| html! { @if let Some(uid) = account.uid { (uid) } })
        .column("", badges)
}

fn badges(account: &v1::UserAccount) -> Markup {
    html! {
        @if account.blocked { (ui::badge(Tone::Bad, "blocked")) " " }
        @if account.from_domain {
            (ui::badge(Tone::Info, "domain")) " "
        } @else if !account.has_password {
            (ui::badge(Tone::Neutral, "no password")) " "
        }
        @if account.file_admin { (ui::badge(Tone::Warn, "file admin")) " " }
        @if account.has_code { (ui::badge(Tone::Good, "one-time code")) }
    }
}

fn membership_controls(fields: &Fields, groups: &[String]) -> Markup {
    html! {
        h3 { "Groups" }
        div.entries { @for group in groups { (fields.checkbox(&format!("{GROUP_PREFIX}{group}"), group)) } }
        @if groups.is_empty() { p.muted { "There are none yet. " a href=(groups::PATH) { "Create a group" } "." } }
        h3 { "Special rights" }
        (fields.checkbox("file_admin", "File admin: acts as root in the shares that trust root"))
    }
}

/// The rarely needed controls of a new user or group. They are open after an error, which may ask for them.
fn id_controls(fields: &Fields, label: &str) -> Markup {
    let choices =
        [("", "Refuse the name"), ("new", "Use a new ID"), ("reuse", "Use the former ID, with its files and access")];
    html! {
        details.more open[fields.is_rejected()] {
            summary { "Numeric ID" }
            div.fields {
                (fields.input("id", label, "If empty, a new one."))
                (fields.select("id_choice", "If a deleted one had this name", "", &choices))
            }
        }
    }
}

fn id_choice(fields: &Fields) -> v1::IdChoice {
    match fields.text("id_choice") {
        "new" => v1::IdChoice::New,
        "reuse" => v1::IdChoice::Reuse,
        _ => v1::IdChoice::Unspecified,
    }
}

/// Selects the page of a list that the query of the search form or [`pager`] names.
fn list_request(page: &Page) -> v1::ListAccountsRequest {
    let page_token = page.query_text("page");
    v1::ListAccountsRequest { page_size: ROWS_PER_PAGE, page_token, filter: page.query_text("filter") }
}

fn pager(page: &Page, path: &str, next_page_token: &str) -> Markup {
    let first = format!("{path}?filter={}", web::name::encode(page.query_text("filter").as_bytes()));
    html! {
        nav.pager aria-label="Pages" {
            @if page.query("page").is_some() { a.button href=(first) { "First page" } }
            @if !next_page_token.is_empty() {
                a.button rel="next" href={ (first) "&page=" (web::name::encode(next_page_token.as_bytes())) } { "Next page" }
            }
        }
    }
}

async fn show_sign_in(page: Page) -> PageResult {
    let policy = page.client().await?.get_sign_in_policy(v1::GetSignInPolicyRequest {}).await?;
    Ok(render_sign_in(&page, &Fields::default().checked("requires_code", policy.requires_code)))
}

async fn set_sign_in(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let requires_code = fields.is_checked("requires_code");
    let saved = page.client().await?.set_sign_in_policy(v1::SignInPolicy { requires_code }).await;
    Ok(match saved {
        Ok(_) if requires_code => page.redirect(SIGN_IN.action, "One-time codes are required."),
        Ok(_) => page.redirect(SIGN_IN.action, "One-time codes are not required."),
        Err(error) => render_sign_in(&page, &fields.rejected(error.into())),
    })
}

fn render_sign_in(page: &Page, fields: &Fields) -> Response {
    let controls = html! {
        (fields.checkbox("requires_code", "Require a one-time code from everyone who signs in with a role"))
        p.muted {
            "Users set up an authenticator app at their next sign-in. If it is lost, reset the code on the user's page. \
             Sign-in links need no code."
        }
    };
    fields.respond(page.render("Sign-in", fields.card(page, &SIGN_IN, controls)))
}
