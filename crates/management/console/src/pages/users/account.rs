//! The page of one account: its full name, role, groups, password and one-time code.

use axum::extract::{Form, Path};
use maud::{Markup, html};
use wire::v1;

use super::{GROUP_PREFIX, PASSWORD_HINT, ROLES, certificates, groups};
use crate::form::{self, Fields, Frame};
use crate::pages::{file_audit, incident};
use crate::{Page, PageResult, Result, ui};

const FULL_NAME: &str = "full_name";
const ROLE: &str = "role";
const GROUPS: &str = "groups";
const PASSWORD: &str = "password";
const CODE: &str = "code";
/// Names the groups that were checked when the form was opened, so that only what the admin changed is saved.
const MEMBER_PREFIX: &str = "member.";
const UPDATE: &str = "Accounts/UpdateAccount";

pub fn url(name: &str) -> String {
    format!("/users/accounts/{}", web::name::encode(name.as_bytes()))
}

/// The name, as a link if the user may follow it.
pub fn link(page: &Page, name: &str) -> Markup {
    let text = ui::name(name.as_bytes());
    html! { @if page.may("Accounts/GetAccount") { a href=(url(name)) { (text) } } @else { (text) } }
}

pub fn group_names(account: &v1::UserAccount) -> Markup {
    let name = |group: &v1::NamedId| if group.name.is_empty() { group.id.to_string() } else { group.name.clone() };
    ui::name(account.groups.iter().map(name).collect::<Vec<_>>().join(", ").as_bytes())
}

pub async fn show(page: Page, Path(name): Path<String>) -> PageResult {
    Box::pin(render(&page, name, &Fields::default())).await
}

pub async fn update(page: Page, Path(name): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    let outcome = match fields.text(form::SECTION) {
        FULL_NAME => Box::pin(save_full_name(&page, name.clone(), &fields)).await,
        ROLE => Box::pin(save_role(&page, name.clone(), &fields)).await,
        GROUPS => Box::pin(save_groups(&page, name.clone(), &fields)).await,
        PASSWORD => Box::pin(save_password(&page, name.clone(), &fields)).await.map_err(|error| error.at(PASSWORD)),
        CODE => Box::pin(reset_code(&page, name.clone())).await,
        _ => return Err(form::unknown_section()),
    };
    match outcome {
        Ok(notice) => Ok(page.redirect(&url(&name), notice)),
        Err(error) => Box::pin(render(&page, name, &fields.rejected(error))).await,
    }
}

pub async fn set_blocked(page: Page, Path(name): Path<String>, is_blocked: bool) -> PageResult {
    Ok(page.redirect(&url(&name), Box::pin(incident::block_user(&page.client().await?, &name, is_blocked)).await?))
}

pub async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    let notice = format!("Deleted user {name}. Its files are kept.");
    page.client().await?.delete_account(v1::AccountName { name }).await?;
    Ok(page.redirect("/users", notice))
}

async fn save_full_name(page: &Page, name: String, fields: &Fields) -> Result<&'static str> {
    let full_name = Some(fields.text(FULL_NAME).to_owned());
    page.client().await?.update_account(v1::UpdateAccountRequest { name, full_name, ..Default::default() }).await?;
    Ok("Saved the full name.")
}

async fn save_role(page: &Page, name: String, fields: &Fields) -> Result<&'static str> {
    let client = page.client().await?;
    let before = client.get_account(v1::AccountName { name: name.clone() }).await?;
    let role = super::role(fields)?;
    client.update_account(v1::UpdateAccountRequest { name, role: Some(role), ..Default::default() }).await?;
    Ok(match (before.role, role) {
        (0, 1..) => "Saved the role. Now set the password, even if it stays the same: the user cannot sign in before.",
        _ => "Saved the role.",
    })
}

async fn save_groups(page: &Page, name: String, fields: &Fields) -> Result<&'static str> {
    let only_in = |prefix: &str, other: &str| {
        let mut names = fields.suffixes(prefix);
        names.retain(|name| !fields.is_checked(&format!("{other}{name}")));
        names
    };
    let is_admin = fields.is_checked("file_admin");
    let request = v1::UpdateAccountRequest {
        name,
        add_groups: only_in(GROUP_PREFIX, MEMBER_PREFIX),
        remove_groups: only_in(MEMBER_PREFIX, GROUP_PREFIX),
        file_admin: (is_admin != fields.is_checked("was_file_admin")).then_some(is_admin),
        ..Default::default()
    };
    page.client().await?.update_account(request).await?;
    Ok("Saved the groups.")
}

async fn save_password(page: &Page, name: String, fields: &Fields) -> Result<&'static str> {
    let is_removal = fields.is_checked("remove");
    if !is_removal {
        page.require_confidential()?;
    }
    let password = if is_removal { None } else { Some(fields.new_secret("password")?.to_owned()) };
    page.client().await?.set_password(v1::SetPasswordRequest { name, password }).await?;
    Ok(if is_removal { "Removed the password." } else { "The password is set." })
}

async fn reset_code(page: &Page, name: String) -> Result<&'static str> {
    let request = v1::UpdateAccountRequest { name, reset_code: true, ..Default::default() };
    page.client().await?.update_account(request).await?;
    Ok("Reset the one-time code.")
}

/// `submitted` is the form that was rejected, if any.
async fn render(page: &Page, name: String, submitted: &Fields) -> PageResult {
    let account = page.client().await?.get_account(v1::AccountName { name }).await?;
    let access = Box::pin(page.client().await?.user_access(&account.name)).await?;
    let groups = groups::local_names(page).await?;
    let action = url(&account.name);
    let question = format!("Delete user {}? Its connections and certificates end. Its files are kept.", account.name);
    let block_question =
        format!("Block user {}? Its connections end, and it can neither access files nor sign in.", account.name);
    let actions = html! {
        a.button href=(file_audit::url("user", &account.name)) { "File activity" }
        @if account.blocked {
            (page.button(&format!("{action}/unblock"), "Unblock", None))
        } @else {
            (page.button(&format!("{action}/block"), "Block", Some(block_question.as_str())))
        }
        a.button href={ (action) "/leave" } { "This person leaves" }
        @if !account.from_domain { (page.button(&format!("{action}/delete"), "Delete", Some(question.as_str()))) }
    };
    let body = html! {
        nav.crumbs { a href="/users" { "All users" } " / " (ui::name(account.name.as_bytes())) }
        (overview(&account))
        (access_card(&access))
        @if account.from_domain {
            (groups_card(page, &account, submitted, groups))
            p.muted { "Change the password and the other groups of this account in the domain." }
        } @else {
            div.columns {
                @if account.uid.is_some() { (full_name_card(page, &account, submitted)) }
                @if account.role() != v1::UserRole::Client { (role_card(page, &account, submitted)) }
            }
            @if account.uid.is_some() { (groups_card(page, &account, submitted, groups)) }
            div.columns { (password_card(page, &action, submitted)) @if account.has_code { (code_card(page, &action, submitted)) } }
        }
    };
    let title = format!("User {}", web::name::display(account.name.as_bytes()));
    Ok(submitted.respond(page.render_with(&title, actions, body)))
}

fn overview(account: &v1::UserAccount) -> Markup {
    let role = html! {
        @if account.role() == v1::UserRole::Unspecified {
            "none"
        } @else {
            (account.role().name()) " " a href=(certificates::url(&account.name)) { "(certificates)" }
        }
    };
    let id = html! { @if let Some(uid) = account.uid { (uid) } @else { "none: the account only has a role" } };
    let facts = [("User ID", id), ("Groups", group_names(account)), ("Role", role)];
    html! { section.card { (ui::facts(&facts)) (super::badges(account)) } }
}

fn access_card(items: &[v1::AccessItem]) -> Markup {
    let table = ui::Table::of(items)
        .column("Kind", |item| &item.kind)
        .column("Name", |item| ui::name(item.name.as_bytes()))
        .column("State", |item| if item.open { "open" } else { "closed" })
        .column("Detail", |item| ui::name(item.detail.as_bytes()));
    ui::card("Access", table)
}

fn full_name_card(page: &Page, account: &v1::UserAccount, submitted: &Fields) -> Markup {
    let initial = Fields::of(&[(FULL_NAME, &account.full_name)]);
    let fields = submitted.section_or(FULL_NAME, &initial);
    let controls =
        html! { (form::section(FULL_NAME)) (fields.input(FULL_NAME, "Full name", "It is shown beside the name.")) };
    fields.card(page, &Frame::new("Person", &url(&account.name), UPDATE, "Save full name"), controls)
}

fn role_card(page: &Page, account: &v1::UserAccount, submitted: &Fields) -> Markup {
    let initial = Fields::of(&[(ROLE, if account.role == 0 { "" } else { account.role().name() })]);
    let fields = submitted.section_or(ROLE, &initial);
    let hint = "A change signs the user out of the console, and ends the user's certificates and links.";
    let controls = html! { (form::section(ROLE)) (fields.select(ROLE, "Role in the console", hint, &ROLES)) };
    fields.card(page, &Frame::new("Role", &url(&account.name), UPDATE, "Change role"), controls)
}

fn groups_card(page: &Page, account: &v1::UserAccount, submitted: &Fields, mut groups: Vec<String>) -> Markup {
    // The primary group cannot be left.
    groups.retain(|name| account.groups.first().is_none_or(|primary| primary.name != *name));
    let mut initial =
        Fields::default().checked("file_admin", account.file_admin).checked("was_file_admin", account.file_admin);
    for group in account.groups.iter().filter(|group| groups.contains(&group.name)) {
        let name = &group.name;
        initial =
            initial.checked(&format!("{GROUP_PREFIX}{name}"), true).checked(&format!("{MEMBER_PREFIX}{name}"), true);
    }
    let fields = submitted.section_or(GROUPS, &initial);
    let action = url(&account.name);
    let frame = Frame::new("Membership", &action, UPDATE, "Save groups");
    let controls = html! {
        (form::section(GROUPS))
        @for name in fields.suffixes(MEMBER_PREFIX) { (fields.hidden(&format!("{MEMBER_PREFIX}{name}"))) }
        @if fields.is_checked("was_file_admin") { (fields.hidden("was_file_admin")) }
        (super::membership_controls(fields, &groups))
    };
    fields.card(page, &frame, controls)
}

fn password_card(page: &Page, action: &str, submitted: &Fields) -> Markup {
    let fields = submitted.section_or(PASSWORD, &form::BLANK);
    let frame = Frame::new("Reset the password", action, "Accounts/SetPassword", "Set password");
    let controls = html! {
        (form::section(PASSWORD))
        div.fields { (page.if_confidential(fields.secret_twice("password", "New password", PASSWORD_HINT))) }
        (fields.checkbox("remove", "Remove the password instead, so that nobody can sign in with it"))
    };
    fields.card(page, &frame, controls)
}

fn code_card(page: &Page, action: &str, submitted: &Fields) -> Markup {
    let confirm = Some("Reset the one-time code? Whoever has the password can then set up another one.");
    let frame = Frame { title: "One-time code", action, method: UPDATE, button: "Reset code", confirm };
    let controls = html! { (form::section(CODE)) p.muted { "Reset it if the user has lost the authenticator app." } };
    submitted.section_or(CODE, &form::BLANK).card(page, &frame, controls)
}
