//! The steps that create the first accounts and their share.

use auth::Caller;
use axum::Form;
use maud::html;
use wire::v1;

use super::{PEOPLE, SHARE};
use crate::form::Fields;
use crate::pages::{access, exports};
use crate::{Page, PageError, PageResult, Result};

const ROWS: usize = 4;
/// The control for a floating address that does not exist yet.
const NEW_ADDRESS: &str = "new_address";
/// The most accounts that the step lists by name.
const NAMES_MAX: u32 = 50;

pub async fn show_people(page: Page) -> PageResult {
    render_people(&page, &Fields::default()).await
}

pub async fn submit_people(page: Page, Form(fields): Form<Fields>) -> PageResult {
    page.require_confidential()?;
    match Box::pin(create_people(&page, &fields)).await {
        Ok(names) => Ok(page.redirect(PEOPLE.next(), format!("Created the accounts of {names}."))),
        Err(error) => render_people(&page, &fields.rejected(error)).await,
    }
}

/// Creates all the accounts of the form or none, and returns their names.
async fn create_people(page: &Page, fields: &Fields) -> Result<String> {
    let account = |row: usize| v1::CreateAccountRequest {
        name: fields.text(&format!("name{row}")).to_lowercase(),
        full_name: fields.text(&format!("full_name{row}")).to_owned(),
        password: Some(fields.exact(&format!("password{row}")).to_owned()),
        ..Default::default()
    };
    let is_filled = |account: &v1::CreateAccountRequest| !account.name.is_empty() || !account.full_name.is_empty();
    let (rows, accounts): (Vec<_>, Vec<_>) =
        (0..ROWS).map(|row| (row, account(row))).filter(|(_, account)| is_filled(account)).unzip();
    let at_name = |error: PageError, index: usize| error.at(&format!("name{}", rows.get(index).unwrap_or(&0)));
    if accounts.is_empty() {
        return Err(PageError::invalid("Enter at least one person, or skip this step."));
    }
    let names: Vec<_> = accounts.iter().map(|account| account.name.clone()).collect();
    // One password would not open both, and SMB stores a hash that is much faster to guess than the console's.
    if let Caller::User { name, .. } = page.caller()
        && let Some(index) = names.iter().position(|other| *other == name.to_lowercase())
    {
        let message = format!("`{name}` is your account for this console. Choose another name for files.");
        return Err(at_name(PageError::invalid(message), index));
    }
    let problems = page
        .client()
        .await?
        .import_accounts(v1::ImportAccountsRequest { accounts, validate_only: false })
        .await?
        .problems;
    let Some(problem) = problems.first() else { return Ok(names.join(", ")) };
    let name = names.get(problem.index as usize).map_or("", String::as_str);
    let message = format!("User name `{name}`: {}. No account was created.", problem.message);
    Err(at_name(PageError::invalid(message), problem.index as usize))
}

async fn render_people(page: &Page, fields: &Fields) -> PageResult {
    let request = v1::ListAccountsRequest { page_size: NAMES_MAX, ..Default::default() };
    let accounts = page.client().await?.list_accounts(request).await?.accounts;
    let names: Vec<_> =
        accounts.into_iter().filter(|account| account.uid.is_some()).map(|account| account.name).collect();
    let controls = html! {
        p {
            "Everyone who opens files needs an account, with a password of at least 12 characters. Under "
            a href="/users" { "Users" } " you can also import a list, or join an Active Directory domain."
        }
        @if !names.is_empty() { p.muted { "These accounts exist: " (names.join(", ")) "." } }
        @for row in 0..ROWS {
            div.fields {
                (fields.input(&format!("name{row}"), "User name", ""))
                (fields.input(&format!("full_name{row}"), "Full name", ""))
                (fields.secret(&format!("password{row}"), "Password", ""))
            }
        }
    };
    Ok(PEOPLE.render(page, fields, page.if_confidential(PEOPLE.form(page, fields, "Create accounts", controls))))
}

pub async fn show_share(page: Page) -> PageResult {
    let address = exports::default_address(&page).await?;
    render_share(&page, &Fields::of(&[("name", "Documents"), ("address", &address), ("recycle_bin", "30d")])).await
}

pub async fn submit_share(page: Page, Form(fields): Form<Fields>) -> PageResult {
    ensure_snapshots(&page).await?;
    match Box::pin(create_share(&page, &fields)).await {
        Ok(export) => Ok(page.redirect(SHARE.next(), format!("Created share {}.", export.name))),
        Err(error) => render_share(&page, &fields.rejected(error)).await,
    }
}

/// Creates the share, at the floating address that the form asks for, if it does.
async fn create_share(page: &Page, fields: &Fields) -> Result<v1::Export> {
    let Some(address) = fields.optional(NEW_ADDRESS) else { return exports::create_share(page, fields).await };
    let client = page.client().await?;
    let ip = |address: &str| address.split('/').next().unwrap_or_default().to_owned();
    // An earlier submission may have got this far.
    if client.floating_addresses().await?.iter().all(|existing| ip(&existing.address) != ip(&address)) {
        let request = v1::CreateAddressRequest { address: address.clone(), ..Default::default() };
        client.create_address(request).await.map_err(|error| PageError::from(error).at(NEW_ADDRESS))?;
    }
    exports::create_share(page, &fields.with("address", &ip(&address))).await
}

/// Schedules snapshots unless the cluster has a schedule, so that a share has them even if the backup is skipped.
async fn ensure_snapshots(page: &Page) -> Result<()> {
    let client = page.client().await?;
    if client.snapshot_schedules().await?.is_empty() {
        client.create_snapshot_schedule(policy::defaults::snapshot_schedule(page.zone_name())).await?;
    }
    Ok(())
}

async fn render_share(page: &Page, fields: &Fields) -> PageResult {
    let address_hint =
        "An unused one in this server's network, outside the range of any DHCP server. If empty, the server's own.";
    let controls = html! {
        p { "A share is a folder that people open from Windows or macOS. Hourly snapshots keep the earlier versions of its files." }
        div.fields { (fields.required("name", "Name", "")) (exports::recycle_bin_control(fields)) }
        h3 { "Who has access" }
        p.muted { "If you name nobody, every account may read and write." }
        (access::controls(fields, &[]))
        (access::suggestions(page).await?)
        (fields.hidden("address"))
        @if fields.text("address") == exports::OWN_ADDRESS {
            h3 { "Address of the shares" }
            p.muted {
                "Give the shares an IP address of their own. It moves to another server when you add or replace servers, so people \
                 keep their network drives. The server's own address fails with the server."
            }
            div.fields { (fields.input(NEW_ADDRESS, "IP address", address_hint)) }
        }
    };
    Ok(SHARE.render(page, fields, SHARE.form(page, fields, "Create share", controls)))
}
