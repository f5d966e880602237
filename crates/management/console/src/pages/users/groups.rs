//! Groups and their members.

use axum::extract::{Form, Path};
use maud::html;
use web::format;
use wire::v1;

use super::account;
use crate::form::{Fields, Frame};
use crate::pages::names;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const PATH: &str = "/users/groups";
const UPDATE: &str = "Accounts/UpdateAccount";
const NEW_GROUP: Frame<'static> = Frame::new("New group", PATH, "Accounts/CreateGroup", "Create group");

fn url(name: &str) -> String {
    format!("{PATH}/{}", web::name::encode(name.as_bytes()))
}

/// Returns whether the group was created in this cluster, so that its members can be changed.
fn is_local(group: &v1::Group) -> bool {
    !group.from_domain && !group.built_in
}

/// Returns the groups that a user can join.
pub async fn local_names(page: &Page) -> Result<Vec<String>> {
    let groups = page.client().await?.all_groups("").await?;
    Ok(groups.into_iter().filter(is_local).map(|group| group.name).collect())
}

pub async fn list(page: Page) -> PageResult {
    render_list(&page, &Fields::default()).await
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(group) => Ok(page.redirect(&url(&group.name), format!("Created group {}.", group.name))),
        Err(error) => render_list(&page, &fields.rejected(error)).await,
    }
}

async fn submit(page: &Page, fields: &Fields) -> Result<v1::Group> {
    let request = v1::CreateGroupRequest {
        name: fields.text("name").to_owned(),
        gid: fields.parse("id", "Group ID", str::parse::<u32>)?,
        id_choice: super::id_choice(fields).into(),
    };
    Ok(page.client().await?.create_group(request).await?)
}

pub async fn show(page: Page, Path(name): Path<String>) -> PageResult {
    render_group(&page, &name, &Fields::default()).await
}

pub async fn change_member(page: Page, Path(name): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    let mut request = v1::UpdateAccountRequest::default();
    let notice = if let Some(member) = fields.optional("remove") {
        request.name = member;
        request.remove_groups.push(name.clone());
        format!("Removed {} from {name}.", request.name)
    } else {
        request.name = fields.text("user").to_owned();
        request.add_groups.push(name.clone());
        format!("Added {} to {name}.", request.name)
    };
    let updated = page.client().await?.update_account(request).await;
    match updated {
        Ok(_) => Ok(page.redirect(&url(&name), notice)),
        Err(error) => render_group(&page, &name, &fields.rejected(PageError::from(error).at("user"))).await,
    }
}

pub async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    let notice = format!("Deleted group {name}.");
    page.client().await?.delete_group(v1::AccountName { name }).await?;
    Ok(page.redirect(PATH, notice))
}

async fn render_list(page: &Page, fields: &Fields) -> PageResult {
    let listed = page.client().await?.list_groups(super::list_request(page)).await?;
    let table = ui::Table::of(&listed.groups)
        .column("Name", |group| html! { a href=(url(&group.name)) { (ui::name(group.name.as_bytes())) } })
        .column("Members", |group| format::plural(group.members.len() as u64, "member", "members"))
        .number("Group ID", |group| group.gid)
        .column("", |group| {
            html! {
                @if group.from_domain { (ui::badge(Tone::Info, "domain")) }
                @if group.built_in { (ui::badge(Tone::Neutral, "built in")) }
            }
        });
    let controls = html! {
        div.fields { (fields.required("name", "Name", "Such as `finance`.")) }
        (super::id_controls(fields, "Group ID"))
    };
    let body = html! {
        (page.search("filter", "Part of a name"))
        (table)
        (super::pager(page, PATH, &listed.next_page_token))
        (fields.card(page, &NEW_GROUP, controls))
    };
    Ok(fields.respond(page.render("Groups", body)))
}

async fn render_group(page: &Page, name: &str, fields: &Fields) -> PageResult {
    let groups = page.client().await?.all_groups(name).await?;
    let group = groups.iter().find(|group| group.name == name);
    let group = group.ok_or_else(|| PageError::not_found(format!("There is no group `{name}`.")))?;
    let action = url(name);
    let frame = Frame::new("Add a member", &action, UPDATE, "Add member");
    let actions = html! {
        @if is_local(group) && group.members.is_empty() && page.may("Accounts/DeleteGroup") {
            (page.button(&format!("{action}/delete"), "Delete", Some("Delete this group?")))
        }
    };
    let user_control = names::user_control(page, fields).await?;
    let next_step = html! {
        @if is_local(group) && page.may(UPDATE) { "Add one below, or " a href="/users" { "create a user" } "." }
    };
    let body = html! {
        nav.crumbs { a href=(PATH) { "All groups" } " / " (ui::name(name.as_bytes())) }
        (members(page, group).or(ui::empty("No members", next_step)))
        @if is_local(group) {
            (fields.card(page, &frame, user_control))
            @if !group.members.is_empty() && page.may("Accounts/DeleteGroup") {
                p.muted { "To delete the group, remove its members first." }
            }
        } @else {
            (fields.error(page))
            p.muted { @if group.from_domain { "Change its members in the domain." } @else { "Its members are automatic." } }
        }
    };
    Ok(fields.respond(page.render_with(&format!("Group {}", web::name::display(name.as_bytes())), actions, body)))
}

fn members<'a>(page: &Page, group: &'a v1::Group) -> ui::Table<&'a String> {
    let remove = |name: &str| page.form(&url(&group.name), html! { button name="remove" value=(name) { "Remove" } });
    ui::Table::of(&group.members)
        .column("Member", |member| account::link(page, member))
        .column("", |member| html! { div.actions { @if is_local(group) && page.may(UPDATE) { (remove(member)) } } })
}
