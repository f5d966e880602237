//! Quotas and their usage.

use std::collections::BTreeSet;

use axum::extract::{Form, Path};
use client::{FilePath, NamedQuota};
use maud::{Markup, html};
use types::{Account, Limits, Lin, Quota, QuotaState};
use web::format;

use super::browser::location::{escape, unescape};
use super::exports;
use super::names::{self, Names};
use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

const DIRECTORY: &str = "directory";
const USER: &str = "user";
const GROUP: &str = "group";
const SET_QUOTA: Frame<'static> = Frame::new("Set a quota", "/quotas", "Quotas/Set", "Set quota");

/// The query fills the form.
pub async fn list(page: Page, Form(fields): Form<Fields>) -> PageResult {
    render(&page, &fields).await
}

pub async fn set(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(()) => Ok(page.redirect("/quotas", "The quota is set.")),
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

pub async fn delete(page: Page, Path((kind, id)): Path<(String, String)>) -> PageResult {
    let account = if kind == DIRECTORY {
        Account::Directory(Lin(id.parse().map_err(PageError::invalid)?))
    } else {
        owner(&page, &kind, &id).await?
    };
    page.client().await?.remove_quota(account).await?;
    Ok(page.redirect("/quotas", "Removed the quota."))
}

async fn submit(page: &Page, fields: &Fields) -> Result<()> {
    let limits = limits(fields)?;
    let account = Box::pin(target(page, fields)).await.map_err(|error| error.at("target"))?;
    page.client().await?.set_quota(account, limits).await?;
    Ok(())
}

async fn target(page: &Page, fields: &Fields) -> Result<Account> {
    if fields.text("kind") != DIRECTORY {
        return owner(page, fields.text("kind"), fields.text("target")).await;
    }
    let path = FilePath::new(unescape(fields.exact("target"))).map_err(PageError::invalid)?;
    Ok(Account::Directory(exports::directory(&page.client().await?, &path).await?))
}

async fn owner(page: &Page, kind: &str, name: &str) -> Result<Account> {
    let found = Box::pin(names::look_up(page, name)).await?;
    let account = match kind {
        USER => found.uid.map(Account::User),
        GROUP => found.gid.map(Account::Group),
        _ => return Err(PageError::invalid("A quota applies to a folder, a user or a group.")),
    };
    account.ok_or_else(|| names::unknown(kind, name))
}

/// Parses the values of [`limit_controls`].
pub fn limits(fields: &Fields) -> Result<Limits> {
    Ok(Limits {
        bytes: fields.parse("bytes", "Size limit", policy::parse_quota)?,
        inodes: fields.parse("inodes", "File limit", str::parse::<u64>)?,
    })
}

/// Returns the values of [`limit_controls`].
pub fn limit_fields(limits: Limits) -> Fields {
    let bytes = limits.bytes.map(policy::exact_quota).unwrap_or_default();
    let inodes = limits.inodes.map(|limit| limit.to_string()).unwrap_or_default();
    Fields::of(&[("bytes", bytes.as_str()), ("inodes", inodes.as_str())])
}

pub fn limit_controls(fields: &Fields) -> Markup {
    html! {
        (fields.input("bytes", "Size limit", "Such as `200GB` or `1.5TiB`. If empty, there is none."))
        (fields.input("inodes", "File limit", "Folders and links count too."))
    }
}

/// The usage and state of one quota.
pub fn facts(quota: &Quota) -> Markup {
    ui::facts(&[
        ("Size", html! { div.space { (usage(quota.used_bytes, quota.limits.bytes, format::bytes)) } }),
        ("Files", html! { div.space { (usage(quota.used_inodes, quota.limits.inodes, format::count)) } }),
        ("State", state(quota)),
    ])
}

async fn owner_names(page: &Page, quotas: &[NamedQuota]) -> Result<Names> {
    let (mut uids, mut gids) = (BTreeSet::new(), BTreeSet::new());
    for named in quotas {
        match named.quota.account {
            Account::User(uid) => uids.insert(uid),
            Account::Group(gid) => gids.insert(gid),
            Account::Directory(_) => false,
        };
    }
    Names::fetch(page, uids, gids).await
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let quotas = page.client().await?.quotas().await?;
    let names = Box::pin(owner_names(page, &quotas)).await?;
    let rows = html! { @for quota in &quotas { (row(page, quota, &names)) } };
    let empty = ui::empty("No quotas", "A quota limits the size and number of the files of a folder, user or group.");
    let list = ui::table_or(&["Applies to", "Size", "Files", "State", ""], rows, empty);
    let kinds = [(DIRECTORY, "Folder"), (USER, "User"), (GROUP, "Group")];
    let controls = html! {
        div.fields {
            (fields.select("kind", "Applies to", "It replaces an earlier quota.", &kinds))
            (fields.required("target", "Path or name", "Such as `/photos`, `ann`, or the numeric ID `1000`."))
            (limit_controls(fields))
        }
    };
    let body = html! { (ui::live("quotas", list)) div #set { (fields.card(page, &SET_QUOTA, controls)) } };
    Ok(fields.respond(page.render("Quotas", body)))
}

fn row(page: &Page, NamedQuota { quota, path }: &NamedQuota, names: &Names) -> Markup {
    // The form gets the ID, because the name of a deleted account cannot be looked up.
    let (kind, id, target) = match quota.account {
        Account::Directory(lin) => (DIRECTORY, lin.get(), escape(path)),
        Account::User(uid) => (USER, u64::from(uid), uid.to_string()),
        Account::Group(gid) => (GROUP, u64::from(gid), gid.to_string()),
    };
    let subject = match quota.account {
        Account::User(uid) => html! { "user " (names.user(uid)) },
        Account::Group(gid) => html! { "group " (names.group(gid)) },
        Account::Directory(_) if path.is_empty() => html! { span.muted { "a folder that has been removed" } },
        Account::Directory(_) => ui::name(path),
    };
    html! {
        tr {
            td { (subject) }
            td.space { (usage(quota.used_bytes, quota.limits.bytes, format::bytes)) }
            td.space { (usage(quota.used_inodes, quota.limits.inodes, format::count)) }
            td { (state(quota)) }
            td { div.actions {
                @if page.may("Quotas/Set") { a.button href=(change_url(kind, &target, quota.limits)) { "Change" } }
                @let action = format!("/quotas/{kind}/{id}/delete");
                (page.button_for("Quotas/Delete", &action, "Remove", Some("Remove this quota?")))
            } }
        }
    }
}

fn change_url(kind: &str, target: &str, limits: Limits) -> String {
    let target = web::name::encode(target.as_bytes());
    let fields = limit_fields(limits);
    format!("/quotas?kind={kind}&target={target}&bytes={}&inodes={}#set", fields.text("bytes"), fields.text("inodes"))
}

fn usage(used: u64, limit: Option<u64>, show: fn(u64) -> String) -> Markup {
    html! {
        (show(used))
        @if let Some(limit) = limit { " of " (show(limit)) (ui::progress(used, limit)) }
    }
}

fn state(quota: &Quota) -> Markup {
    let has_reached = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used >= limit);
    if quota.state == QuotaState::Counting {
        ui::badge(Tone::Info, "counting")
    } else if has_reached(quota.used_bytes, quota.limits.bytes) || has_reached(quota.used_inodes, quota.limits.inodes) {
        ui::badge(Tone::Bad, "full")
    } else {
        ui::badge(Tone::Good, "enforced")
    }
}
