//! Builds the messages that describe and list accounts and groups, both local ones and those of the domain.

use std::collections::BTreeMap;

use namespace::View;
use types::{
    ADMINISTRATORS_GID, AUTHENTICATED_GID, BUILT_IN_GROUPS, Credentials, DOMAIN_IDS, Directory, DomainAccount, Stored,
};
use wire::{Numbered as _, Page, v1};

use super::catalog::{Catalog, Who, unknown};
use crate::Result;

/// A page of groups ends once it has this many members, so that it fits in a message.
const MEMBERS_PER_PAGE: usize = 30_000;

pub fn account(catalog: &Catalog, who: &Who<'_>) -> v1::UserAccount {
    let Catalog { directory, blocklist, .. } = catalog;
    let account = match *who {
        Who::Local(account) => account,
        Who::Domain(uid) => return domain_account(catalog, uid),
    };
    let identity = account.identity.as_ref().map(|stored| &stored.value);
    let role = account.unrevoked_role();
    let login = account.login();
    v1::UserAccount {
        name: account.name.clone(),
        uid: account.uid(),
        groups: identity.map(|user| memberships(directory, &user.run_as)).unwrap_or_default(),
        role: role.map_or(0, |user| user.value.role.number()),
        file_admin: identity.is_some_and(|user| user.is_admin),
        has_password: login.is_some() || identity.is_some_and(|user| user.secret.is_some()),
        has_code: login.is_some_and(|login| login.has_code),
        full_name: identity.map(|user| user.full_name.clone()).unwrap_or_default(),
        from_domain: false,
        blocked: blocklist.find(account.uid(), Some(account.name.as_str())).is_some(),
    }
}

fn domain_account(Catalog { directory, blocklist, .. }: &Catalog, uid: u32) -> v1::UserAccount {
    let credentials = directory.credentials(uid);
    v1::UserAccount {
        name: directory.user_name(uid).unwrap_or_default(),
        uid: Some(uid),
        groups: credentials.as_ref().map(|ids| memberships(directory, ids)).unwrap_or_default(),
        file_admin: credentials.is_some_and(|ids| ids.is_in_group(ADMINISTRATORS_GID)),
        from_domain: true,
        blocked: blocklist.find(Some(uid), None).is_some(),
        ..Default::default()
    }
}

/// Returns a user's groups for display, starting with the primary one. It leaves out the group that all users are in,
/// and the administrators, whose membership is shown as the flag `file_admin`.
fn memberships(directory: &Directory, ids: &Credentials) -> Vec<v1::NamedId> {
    let others =
        ids.groups.iter().copied().filter(|gid| ![ids.gid, AUTHENTICATED_GID, ADMINISTRATORS_GID].contains(gid));
    let named = |id: u32| v1::NamedId { id, name: directory.group_name(id).unwrap_or_else(|| id.to_string()) };
    std::iter::once(ids.gid).chain(others).map(named).collect()
}

pub fn accounts(view: &View, catalog: &Catalog, page: &Page<String>, filter: &str) -> Result<v1::ListAccountsResponse> {
    let local = catalog.accounts.values().filter(|account| account.exists());
    let mut all: Vec<_> = local.map(|account| (account.name.clone(), Who::Local(account))).collect();
    let domain = view.records()?;
    let users = domain_ids(&domain, false).filter(|uid| catalog.directory.credentials(*uid).is_some());
    all.extend(users.filter_map(|uid| Some((catalog.directory.user_name(uid)?, Who::Domain(uid)))));
    let next_page_token = select(&mut all, page, filter);
    let accounts = all.iter().map(|(_, who)| account(catalog, who)).collect();
    Ok(v1::ListAccountsResponse { accounts, next_page_token })
}

pub fn local_group(catalog: &Catalog, name: String) -> Result<v1::Group> {
    let gid = catalog.groups.get(&name).ok_or_else(|| unknown("group", &name))?.value.gid;
    Ok(v1::Group { name, gid, members: catalog.members(gid), from_domain: false, built_in: false })
}

pub fn groups(view: &View, catalog: &Catalog, page: &Page<String>, filter: &str) -> Result<v1::ListGroupsResponse> {
    let directory = &catalog.directory;
    let domain = view.records()?;
    let mut all: Vec<_> = BUILT_IN_GROUPS.iter().map(|(name, gid)| ((*name).to_owned(), *gid)).collect();
    all.extend(catalog.groups.values().map(|group| (group.name.clone(), group.value.gid)));
    all.extend(domain_ids(&domain, true).filter_map(|gid| Some((directory.group_name(gid)?, gid))));
    let mut next_page_token = select(&mut all, page, filter);
    let uids = catalog.identities().map(|user| user.value.run_as.uid).chain(domain_ids(&domain, false));
    let mut members = members_of(directory, all.iter().map(|(_, gid)| *gid), uids);
    let mut groups = Vec::<v1::Group>::new();
    let mut count = 0;
    for (name, gid) in all {
        if let Some(last) = groups.last().filter(|_| count >= MEMBERS_PER_PAGE) {
            next_page_token.clone_from(&last.name);
            break;
        }
        let uids = members.remove(&gid).unwrap_or_default();
        count += uids.len();
        let members = uids.into_iter().filter_map(|uid| directory.user_name(uid)).collect();
        let built_in = BUILT_IN_GROUPS.iter().any(|(_, built_in)| *built_in == gid);
        groups.push(v1::Group { name, gid, members, from_domain: DOMAIN_IDS.contains(&gid), built_in });
    }
    Ok(v1::ListGroupsResponse { groups, next_page_token })
}

/// Maps each of `gids` to those of `uids` that are members of that group.
fn members_of(
    directory: &Directory,
    gids: impl Iterator<Item = u32>,
    uids: impl Iterator<Item = u32>,
) -> BTreeMap<u32, Vec<u32>> {
    let mut members: BTreeMap<_, _> = gids.map(|gid| (gid, Vec::new())).collect();
    for Credentials { uid, gid, groups } in uids.filter_map(|uid| directory.credentials(uid)) {
        for gid in groups.into_iter().chain([gid]) {
            members.entry(gid).and_modify(|members| members.push(uid));
        }
    }
    members
}

/// Keeps the requested page of the items whose name contains `filter`, ignoring case. Returns the token of the next
/// page.
fn select<T>(items: &mut Vec<(String, T)>, page: &Page<String>, filter: &str) -> String {
    let filter = filter.to_lowercase();
    items.retain(|(name, _)| name.to_lowercase().contains(&filter));
    page.select(items, |(name, _)| name.clone())
}

/// Returns the IDs of those among the domain's `accounts` that are groups, or of those that are not.
fn domain_ids(accounts: &[Stored<DomainAccount>], is_group: bool) -> impl Iterator<Item = u32> {
    let matching = accounts.iter().filter(move |account| account.value.is_group == is_group);
    matching.filter_map(|account| account.name.parse().ok())
}

pub fn resolve(directory: &Directory, request: v1::ResolveRequest) -> v1::ResolveResponse {
    let v1::ResolveRequest { uids, gids, users, groups } = request;
    let by_uid = uids.into_iter().filter_map(|id| Some(v1::NamedId { id, name: directory.user_name(id)? }));
    let by_gid = gids.into_iter().filter_map(|id| Some(v1::NamedId { id, name: directory.group_name(id)? }));
    let users = users.into_iter().filter_map(|name| Some(v1::NamedId { id: directory.uid(&name)?, name }));
    let groups = groups.into_iter().filter_map(|name| Some(v1::NamedId { id: directory.gid(&name)?, name }));
    v1::ResolveResponse { users: by_uid.chain(users).collect(), groups: by_gid.chain(groups).collect() }
}
