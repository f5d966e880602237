//! Plans the groups of a file, and the identities of its users.

use std::collections::BTreeSet;

use client::Client;
use serde_json::json;
use types::{ADMINISTRATORS_GID, BUILT_IN_GROUPS};
use wire::v1;

use super::diff::Diff;
use super::file::{Declarations, Source, UserEntry};
use super::{Desired, Steps, with_undeclared};
use crate::commands::protection::settings::Fields;
use crate::ui::passphrase;
use crate::{CliError, Result};

/// The users and groups that this run creates. They have no IDs while it is planned.
#[derive(Default)]
pub struct Pending {
    pub users: BTreeSet<String>,
    pub groups: BTreeSet<String>,
}

impl Pending {
    /// Returns `user:NAME` or `group:NAME` as the cluster spells it, or `None` if it is unknown. Other trustees are kept.
    pub async fn spelling(&self, client: &Client, who: &str) -> Result<Option<String>> {
        let (kind, name) = who.split_once(':').unwrap_or((who, ""));
        let mut request = v1::ResolveRequest::default();
        match kind {
            "user" if !self.users.contains(name) => request.users.push(name.to_owned()),
            "group" if !self.groups.contains(name) => request.groups.push(name.to_owned()),
            "user" | "group" | "everyone" | "owner" | "owning-group" => return Ok(Some(who.to_owned())),
            _ => return Ok(None),
        }
        let found = client.resolve_accounts(request).await?;
        let ids = |named: Vec<v1::NamedId>| Vec::from_iter(named.into_iter().map(|named| named.id));
        let request = v1::ResolveRequest { uids: ids(found.users), gids: ids(found.groups), ..Default::default() };
        if request == v1::ResolveRequest::default() {
            return Ok(None);
        }
        let v1::ResolveResponse { users, groups } = client.resolve_accounts(request).await?;
        let named = users.into_iter().chain(groups).next();
        Ok(Some(named.map_or_else(|| who.to_owned(), |named| format!("{kind}:{}", named.name))))
    }

    /// Returns whether `USER[:GROUP[:GROUP,...]]` names one of them.
    pub fn occurs_in(&self, credentials: &str) -> bool {
        let mut names = credentials.split([':', ',']);
        names.next().is_some_and(|user| self.users.contains(user)) || names.any(|group| self.groups.contains(group))
    }
}

pub async fn plan_groups(
    source: &Source,
    declared: &Declarations,
    client: &Client,
    pending: &mut Pending,
) -> Result<Steps> {
    if declared.group.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.all_groups("").await?;
    let fields = |gid: Option<u32>| vec![("gid", json!(gid))];
    let mut steps = Steps::new();
    for (name, entry) in &declared.group {
        let current = existing.iter().find(|group| group.name == *name).map(|group| group.gid);
        let gid = entry.get_ref().gid;
        let invalid = |reason: String| source.entry_error("group", name, entry, reason);
        match current {
            Some(current) if gid.is_some_and(|gid| gid != current) => {
                return Err(invalid(format!("its GID is {current}, and cannot change")));
            }
            Some(_) => {}
            None => drop(pending.groups.insert(name.clone())),
        }
        let diff = Diff::new("group", name, current.map(|gid| fields(Some(gid))), fields(gid.or(current)));
        steps.push((diff, Desired::CreateGroup(v1::CreateGroupRequest { name: name.clone(), gid, id_choice: 0 })));
    }
    let local = existing.into_iter().filter(|group| !group.built_in && !group.from_domain);
    Ok(with_undeclared(steps, "group", local.map(|group| group.name)))
}

pub async fn plan_identities(
    source: &Source,
    declared: &Declarations,
    client: &Client,
    pending: &mut Pending,
) -> Result<Steps> {
    let entries: Vec<_> = declared.user.iter().filter(|(_, entry)| entry.get_ref().has_identity()).collect();
    if entries.is_empty() {
        return Ok(Steps::new());
    }
    let mut existing = client.all_accounts("").await?;
    existing.retain(|account| account.uid.is_some() && !account.from_domain);
    let mut steps = Steps::new();
    for (name, entry) in entries {
        let invalid = |error: CliError| source.entry_error("user", name, entry, error);
        let groups = group_names(entry.get_ref(), client, pending).await.map_err(invalid)?;
        let step = match existing.iter().find(|account| account.name == *name) {
            Some(current) => update(current, entry.get_ref(), groups),
            None => {
                pending.users.insert(name.clone());
                creation(name, entry.get_ref(), groups.unwrap_or_default())
            }
        };
        steps.push(step.map_err(invalid)?);
    }
    Ok(with_undeclared(steps, "account", existing.into_iter().map(|account| account.name)))
}

/// Returns the declared groups as the cluster spells them.
async fn group_names(entry: &UserEntry, client: &Client, pending: &Pending) -> Result<Option<BTreeSet<String>>> {
    let Some(groups) = &entry.groups else { return Ok(None) };
    let mut names = BTreeSet::new();
    for group in groups {
        let who = pending.spelling(client, &format!("group:{group}")).await?;
        let name = who.as_deref().and_then(|who| who.strip_prefix("group:"));
        let name = name.ok_or_else(|| CliError::usage(format!("unknown group {group:?}: declare [group.{group}]")))?;
        if BUILT_IN_GROUPS.contains(&(name, ADMINISTRATORS_GID)) {
            return Err(CliError::usage("use `file_admin = true` instead of the group administrators"));
        }
        names.insert(name.to_owned());
    }
    Ok(Some(names))
}

fn creation(name: &str, entry: &UserEntry, groups: BTreeSet<String>) -> Result<(Diff, Desired)> {
    let file_admin = entry.file_admin.unwrap_or_default();
    let diff = Diff::new("account", name, None, fields(entry.uid, &groups, file_admin));
    let password = entry.password_file.as_deref().map(passphrase::from_file).transpose()?;
    let request = v1::CreateAccountRequest {
        name: name.to_owned(),
        password: password.map(|password| password.to_string()),
        groups: groups.into_iter().collect(),
        uid: entry.uid,
        file_admin,
        ..Default::default()
    };
    Ok((diff, Desired::CreateAccount(request)))
}

/// Keeps the primary group, and whatever the file does not mention.
fn update(current: &v1::UserAccount, entry: &UserEntry, groups: Option<BTreeSet<String>>) -> Result<(Diff, Desired)> {
    if entry.uid.is_some() && entry.uid != current.uid {
        return Err(CliError::usage(format!("its UID is {}, and cannot change", current.uid.unwrap_or_default())));
    }
    let old: BTreeSet<_> = current.groups.iter().skip(1).map(|group| group.name.clone()).collect();
    let mut new = groups.unwrap_or_else(|| old.clone());
    new.retain(|name| current.groups.first().is_none_or(|primary| primary.name != *name));
    let before = fields(current.uid, &old, current.file_admin);
    let after = fields(current.uid, &new, entry.file_admin.unwrap_or(current.file_admin));
    let request = v1::UpdateAccountRequest {
        name: current.name.clone(),
        add_groups: new.difference(&old).cloned().collect(),
        remove_groups: old.difference(&new).cloned().collect(),
        file_admin: entry.file_admin,
        ..Default::default()
    };
    Ok((Diff::new("account", &current.name, Some(before), after), Desired::UpdateAccount(request)))
}

fn fields(uid: Option<u32>, groups: &BTreeSet<String>, file_admin: bool) -> Fields {
    vec![("uid", json!(uid)), ("groups", json!(groups)), ("file_admin", json!(file_admin))]
}

/// Takes the quotas of the users, groups and directories that this run creates. They are planned once those exist.
pub fn postpone_quotas(declared: &mut Declarations, pending: &Pending, exports: &Steps) -> Declarations {
    let is_created = |path: &str| {
        exports
            .iter()
            .any(|(_, desired)| matches!(desired, Desired::CreateExport(new) if new.root == 0 && new.path == path))
    };
    let mut later = Declarations::default();
    (later.quota, declared.quota) =
        std::mem::take(&mut declared.quota).into_iter().partition(|(path, _)| is_created(&path.0));
    later.user_quota = pending.users.iter().filter_map(|name| declared.user_quota.remove_entry(name)).collect();
    later.group_quota = pending.groups.iter().filter_map(|name| declared.group_quota.remove_entry(name)).collect();
    later
}

/// Returns steps that only show the postponed quotas.
pub fn postponed_steps(later: &Declarations) -> Steps {
    let directories = later.quota.iter().map(|(path, entry)| (path.0.clone(), entry));
    let users = later.user_quota.iter().map(|(name, entry)| (format!("user {name}"), entry));
    let groups = later.group_quota.iter().map(|(name, entry)| (format!("group {name}"), entry));
    let mut steps = Steps::new();
    for (name, entry) in directories.chain(users).chain(groups) {
        let entry = entry.get_ref();
        let fields = vec![("bytes", json!(entry.bytes.as_ref().map(|size| size.0))), ("inodes", json!(entry.inodes))];
        steps.push((Diff::new("quota", &name, None, fields), Desired::Undeclared));
    }
    steps
}
