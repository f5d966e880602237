//! The names of users and groups.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use wire::v1;

use crate::form::Fields;
use crate::{Page, PageError, Result};

/// The limit of `Accounts/Resolve`, for each list.
const IDS_PER_REQUEST: usize = 1000;
/// For groups, and again for users. Other names can still be typed.
pub const SUGGESTIONS_MAX: u32 = 500;

/// The names of some IDs. An ID without one is shown as a number.
#[derive(Default)]
pub struct Names {
    users: BTreeMap<u32, String>,
    groups: BTreeMap<u32, String>,
}

impl Names {
    pub async fn fetch(page: &Page, mut uids: BTreeSet<u32>, mut gids: BTreeSet<u32>) -> Result<Self> {
        let client = page.client().await?;
        let mut names = Self::default();
        while !uids.is_empty() || !gids.is_empty() {
            let request = v1::ResolveRequest { uids: batch(&mut uids), gids: batch(&mut gids), ..Default::default() };
            let found = client.resolve_accounts(request).await?;
            names.users.extend(found.users.into_iter().map(|user| (user.id, user.name)));
            names.groups.extend(found.groups.into_iter().map(|group| (group.id, group.name)));
        }
        Ok(names)
    }

    pub fn user(&self, uid: u32) -> String {
        self.users.get(&uid).cloned().unwrap_or_else(|| uid.to_string())
    }

    pub fn group(&self, gid: u32) -> String {
        self.groups.get(&gid).cloned().unwrap_or_else(|| gid.to_string())
    }
}

fn batch(ids: &mut BTreeSet<u32>) -> Vec<u32> {
    std::iter::from_fn(|| ids.pop_first()).take(IDS_PER_REQUEST).collect()
}

/// The user and the group that have a name.
pub struct Namesakes {
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

/// Looks a name up. A number stands for itself.
pub async fn look_up(page: &Page, name: &str) -> Result<Namesakes> {
    if let Ok(id) = name.parse::<u32>() {
        return Ok(Namesakes { uid: Some(id), gid: Some(id) });
    }
    let request =
        v1::ResolveRequest { users: vec![name.to_owned()], groups: vec![name.to_owned()], ..Default::default() };
    let found = page.client().await?.resolve_accounts(request).await?;
    Ok(Namesakes { uid: found.users.first().map(|user| user.id), gid: found.groups.first().map(|group| group.id) })
}

/// Returns the control `user`, which suggests the names of users.
pub async fn user_control(page: &Page, fields: &Fields) -> Result<Markup> {
    let request = v1::ListAccountsRequest { page_size: SUGGESTIONS_MAX, ..Default::default() };
    let users = page.client().await?.list_accounts(request).await?.accounts;
    Ok(html! {
        (fields.suggesting("user", "User", "A local user, or a user of the domain.", "users"))
        datalist #users { @for user in &users { @if user.uid.is_some() { option value=(user.name) {} } } }
    })
}

/// Rejects a name that no account has. `kind` is a noun, such as `user`.
pub fn unknown(kind: &str, name: &str) -> PageError {
    PageError::invalid(format!("There is no {kind} `{name}`. Create it under Users, or refresh the domain there."))
}
