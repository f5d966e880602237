//! The owner and permissions of a live file or directory, and what they let a user do.

use axum::extract::Form;
use maud::{Markup, html};
use wire::v1;

use super::location::{Location, Source};
use crate::form::{self, Fields, Frame};
use crate::pages::access::{self, Changes};
use crate::pages::names;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const PATH: &str = "/files/permissions";
const OWNER: &str = "owner";

pub async fn show(page: Page) -> PageResult {
    Box::pin(render(&page, &Fields::default())).await
}

pub async fn update(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let location = Location::of(&page)?.within(Source::Live);
    let client = page.client().await?;
    match Box::pin(submit(&page, &client, &location, &fields)).await {
        Ok(job) => {
            let job = job.map(|job| format!(" Job acl-{job} applies them to everything inside.")).unwrap_or_default();
            Ok(page.redirect(&location.url(PATH), format!("Saved the permissions.{job}")))
        }
        Err(error) => Box::pin(render(&page, &fields.rejected(error))).await,
    }
}

/// Returns the job that was started, if any.
async fn submit(page: &Page, client: &client::Client, location: &Location, fields: &Fields) -> Result<Option<u64>> {
    let Changes { set, remove } = Changes::parse(page, fields).await?;
    let (owner, owning_group) = (fields.optional(OWNER), fields.optional("owning_group"));
    if fields.text(form::SECTION) == OWNER && owner.is_none() && owning_group.is_none() {
        return Err(PageError::invalid("Enter the new owner, or the new owning group.").at(OWNER));
    }
    let mut request = v1::SetAclRequest {
        path: location.path().into(),
        set,
        remove,
        recursive: fields.is_checked("recursive"),
        force: fields.is_checked("force"),
        only: Vec::new(),
        owner,
        owning_group,
    };
    if fields.is_checked("only") {
        request.only = std::mem::take(&mut request.set);
        request.remove.clear();
    }
    let refused = Box::pin(client.refused_open_files(location.path().into())).await;
    let job = client.set_acl(request).await?.job;
    Box::pin(client.disconnect_refused(location.path().into(), &refused)).await?;
    Ok(job)
}

async fn render(page: &Page, submitted: &Fields) -> PageResult {
    let fields = submitted.section_or("", &form::BLANK);
    let location = Location::of(page)?.within(Source::Live);
    let acl = page.client().await?.get_acl(v1::GetAclRequest { path: location.path().into() }).await?;
    let suggestions = access::suggestions(page).await?;
    let check = Box::pin(check_card(page, &location)).await?;
    let action = location.url(PATH);
    let frame = Frame::new("Who has access", &action, "Permissions/SetAcl", "Save permissions");
    let controls = html! {
        (access::controls(fields, &acl.entries))
        (fields.checkbox("only", "Close it to everyone else: keep only the owner and the entries that are added or changed here"))
        (fields.checkbox("recursive", "Make the same change to everything inside"))
        (fields.checkbox("force", "Force: also open private and restricted files, and remove entries whose users keep access"))
    };
    let body = html! {
        (location.breadcrumbs("/files"))
        (overview(&acl))
        (fields.card(page, &frame, controls))
        (suggestions)
        (owner_card(page, &action, submitted.section_or(OWNER, &form::BLANK)))
        (check)
    };
    Ok(submitted.respond(page.render("Permissions", body)))
}

fn owner_card(page: &Page, action: &str, fields: &Fields) -> Markup {
    let confirm = Some("Change the owner? The new one can open it, even if it is private.");
    let frame =
        Frame { title: "Change the owner", action, method: "Permissions/SetAcl", button: "Change owner", confirm };
    let controls = html! {
        (form::section(OWNER))
        div.fields {
            (fields.suggesting(OWNER, "New owner", "If empty, it stays.", "users"))
            (fields.input("owning_group", "New owning group", "If empty, it stays."))
        }
        (fields.checkbox("recursive", "Also of everything inside"))
    };
    fields.card(page, &frame, controls)
}

fn overview(acl: &v1::FileAcl) -> Markup {
    let name = |account: Option<&v1::NamedId>| match account {
        Some(account) if account.name.is_empty() => html! { (account.id) },
        Some(account) => ui::name(account.name.as_bytes()),
        None => Markup::default(),
    };
    let mut facts = vec![("Owner", name(acl.owner.as_ref())), ("Owning group", name(acl.group.as_ref()))];
    if !acl.inheritable.is_empty() {
        facts.push(("New files inherit", access::summary(&acl.inheritable)));
    }
    if acl.follows_access_list {
        let text = html! { "The users and groups follow a share's access list, until you change an entry here." };
        facts.push(("Access list", text));
    }
    if acl.has_windows_acl {
        facts.push(("Windows ACL", html! { "It may restrict SMB clients further. A change here replaces it." }));
    }
    html! { section.card { (ui::facts(&facts)) } }
}

/// The query names the user.
async fn check_card(page: &Page, location: &Location) -> Result<Markup> {
    let user = page.query_text("user");
    let mut fields = Fields::of(&[("user", user.as_str())]);
    let mut verdicts = Vec::new();
    if !user.is_empty() {
        let request = v1::CheckAccessRequest { path: location.path().into(), user };
        match page.client().await?.check_access(request).await {
            Ok(report) => verdicts = report.verdicts,
            Err(error) => fields = fields.rejected(PageError::from(error).at("user")),
        }
    }
    let user_control = names::user_control(page, &fields).await?;
    let result = |allowed| if allowed { ui::badge(Tone::Good, "allowed") } else { ui::badge(Tone::Bad, "denied") };
    let table = ui::Table::of(&verdicts)
        .column("Action", |verdict| &verdict.action)
        .column("Result", |verdict| result(verdict.allowed))
        .column("Decided at", |verdict| html! { (ui::name(&verdict.path)) (access::summary(verdict.entry.as_slice())) })
        .column("Reason", |verdict| ui::message(&verdict.reason));
    let body = html! {
        (page.form(&location.url("/files/access"), html! { (fields.error(page)) (user_control) button { "Check access" } }))
        @if !verdicts.is_empty() { (table) }
    };
    Ok(ui::card("What a user may do", body))
}

pub async fn check(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let user = web::name::encode(fields.text("user").as_bytes());
    Ok(page.redirect(&format!("{}&user={user}", Location::of(&page)?.url(PATH)), ""))
}
