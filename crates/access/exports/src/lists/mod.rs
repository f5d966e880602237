//! Reads and sets the access lists of exports (docs/protocols/storage-cluster.md#access-lists).
//!
//! A change is one commit, which keeps the former list for what mounts have already accepted. The lease holders are then made to
//! fetch the new list and to send their logs, after which the former list is removed. After a crash it lapses by itself.

mod advice;
mod convert;
mod resolve;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::leases::Updated;
use control::By;
use namespace::View;
use types::problem::Remedy;
use types::{
    AUTHENTICATED_GID, AccessList, AccessLists, Acl, Action, Condition, Directory, Export, FormerAccessList, Grant,
    Lin, Permissions, Principal, RecordUpdate, Timestamp, Trustee, USERS_GID,
};
use wire::{invalid_setting, v1};

pub use self::advice::{check_removals, crossing_links, unlisted};
pub use self::resolve::resolve;
use crate::acl::{self, Acls, Edit, entry};
use crate::{ExportContext, Result};

/// The most lists and entries of a cluster, counted together. It keeps their record below 1 MiB for paths of usual lengths.
const SIZE_MAX: usize = 8192;
/// How long a former list lasts if the node that changes it fails.
const GRACE: Duration = Duration::from_secs(30);
/// The entries of a new directory for which none are given: every account may write.
pub const DEFAULT: [Grant; 2] = [writer(Trustee::Group(USERS_GID)), writer(Trustee::Group(AUTHENTICATED_GID))];

const fn writer(trustee: Trustee) -> Grant {
    Grant { trustee, permissions: Permissions::ALL }
}

/// Parses the entries of a list, and resolves their names.
pub fn parse(accounts: &Directory, entries: &[v1::AclEntry]) -> Result<Vec<Grant>> {
    let grants = Edit::parse(accounts, entries, &[])?.grants();
    let is_valid = |grant: &Grant| {
        (grant.trustee.is_named() || grant.trustee == Trustee::Everyone)
            && matches!(grant.permissions.bits(), 0 | 5 | 7)
    };
    if !grants.iter().all(is_valid) {
        let rule = "an access list gives none, read or write to users, groups or everyone: set other entries in the permissions of its files";
        return Err(invalid_setting(rule).remedy(Remedy::change_permissions()).into());
    }
    Ok(grants)
}

/// Returns the `allow` of an export: its list or, without one, the list that would change nobody's access.
pub fn allowed(view: &View, accounts: &Directory, root: Lin) -> Result<Vec<v1::AclEntry>> {
    Ok(entries(view, root)?.into_iter().map(|grant| entry(accounts, grant, true)).collect())
}

/// Returns the entries of an enforced list to which the ACL of its directory gives less, each with what it gives.
pub fn limited_by_acl(view: &View, accounts: &Directory, root: Lin) -> Result<Vec<v1::AclEntry>> {
    let lists = view.access_lists()?;
    let Some(list) = lists.of(root).filter(|list| list.is_enforced) else { return Ok(Vec::new()) };
    let Some(acls) = control::optional(Acls::read(view, root))? else { return Ok(Vec::new()) };
    let grants = acls.grants();
    let limited = |listed: &Grant| {
        let permissions = acls.granted(&grants, listed.trustee, accounts) & listed.permissions;
        let is_limited = permissions != listed.permissions && listed.trustee != Trustee::User(acls.file.uid);
        is_limited.then(|| entry(accounts, Grant { permissions, ..*listed }, true))
    };
    Ok(list.entries.iter().filter_map(limited).collect())
}

/// Returns who can open the directory of an export, and with which access. In an export of homes, that is the access to one's
/// own home. Entries that add nothing to the others are left out.
pub fn effective_access(view: &View, accounts: &Directory, export: &Export) -> Result<Vec<v1::AclEntry>> {
    let Some(acls) = control::optional(Acls::read(view, export.root))? else { return Ok(Vec::new()) };
    let grants = acls.grants();
    let granted = |trustee: Trustee| match grants.iter().find(|grant| grant.trustee == Trustee::Owner) {
        Some(owner) if trustee == Trustee::User(acls.file.uid) => owner.permissions,
        _ => acls.granted(&grants, trustee, accounts),
    };
    // A home belongs to its user, so the ACL of the parent only decides who can reach one.
    let by_acl = |trustee: Trustee| match granted(trustee) {
        granted if export.homes && granted.contains(Permissions::EXECUTE) => Permissions::ALL,
        _ if export.homes => Permissions::NONE,
        granted => granted,
    };
    let limits = match view.access_lists()?.of(export.root).filter(|list| list.is_enforced) {
        Some(list) => list.entries.clone(),
        None => grants.iter().filter_map(|grant| convert::listable(&acls, grant.trustee)).map(writer).collect(),
    };
    let access: BTreeMap<_, _> =
        limits.iter().map(|limit| (limit.trustee, by_acl(limit.trustee) & limit.permissions)).collect();
    let grants = access.iter().map(|(&trustee, &permissions)| Grant { trustee, permissions });
    Ok(grants.filter(|grant| is_telling(*grant, &access)).map(|grant| entry(accounts, grant, true)).collect())
}

/// Returns whether an entry says something that the entries for every account and for everyone do not.
fn is_telling(grant: Grant, all: &BTreeMap<Trustee, Permissions>) -> bool {
    let of = |trustee: Trustee| all.get(&trustee).copied();
    let otherwise = match grant.trustee {
        Trustee::Everyone => None,
        Trustee::Group(AUTHENTICATED_GID) => of(Trustee::Everyone),
        // A user's own entry also overrides those of groups.
        Trustee::User(_) => return true,
        Trustee::Group(_) | Trustee::Owner | Trustee::OwningGroup => {
            of(Trustee::Group(AUTHENTICATED_GID)).or_else(|| of(Trustee::Everyone))
        }
    };
    grant.permissions != otherwise.unwrap_or(Permissions::NONE)
}

fn entries(view: &View, root: Lin) -> Result<Vec<Grant>> {
    if let Some(list) = view.access_lists()?.of(root) {
        return Ok(list.entries.clone());
    }
    Ok(control::optional(Acls::read(view, root))?.as_ref().map(convert::derive).unwrap_or_default())
}

/// Draws an alias for a new list.
pub fn new_alias(context: &ExportContext) -> u32 {
    let aliases = AccessLists::ALIASES;
    aliases.start + (context.seed.u64() % u64::from(aliases.end - aliases.start)) as u32
}

/// Returns the list of an export's directory with these entries. Of several for one user or group, the last counts.
fn new_list(export: &Export, entries: &[Grant]) -> AccessList {
    let sorted: BTreeMap<_, _> = entries.iter().map(|grant| (grant.trustee, *grant)).collect();
    let entries: Vec<_> = sorted.into_values().collect();
    let is_enforced = entries != [writer(Trustee::Everyone)];
    AccessList { directory: export.root, path: export.path.clone(), entries, is_enforced, ..AccessList::default() }
}

/// Replaces the list of a directory, and warns about entries that will not have the expected effect. When it returns, the
/// holders of leases apply the list. The caller must wait for the SMB servers.
pub async fn set(context: &ExportContext, principal: Principal, export: &Export, allow: &[Grant]) -> Result<()> {
    let list = new_list(export, allow);
    let root = list.directory;
    let (mut before, accounts) = acl::read(context, move |view, accounts| Ok((entries(view, root)?, accounts))).await?;
    // `--allow` appends to the present entries. One that it repeats gets the advice for a new one, because a derived list
    // has `write` even for those whom the ACL lets only read.
    before.retain(|old| allow.iter().filter(|grant| *grant == old).count() < 2);
    if export.homes {
        // Users write to their homes, so none is to be advised write access to the parent.
        before.extend(&list.entries);
    }
    let texts: Vec<_> = list.entries.iter().map(|grant| advice::text(&accounts, *grant)).collect();
    let by = By::user(principal, Action::SetAcl, format!("access list of {}: {}", list.path, texts.join(" ")));
    let until = context.jobs.now().plus(GRACE);
    store(context, by, list, Some(until)).await?;
    Box::pin(context.state.refresh_holders(Updated::Export(root))).await?;
    let finish = move |lists: &mut AccessLists| {
        if let Some(list) = lists.of_mut(root) {
            list.former.take_if(|former| former.until == until);
        }
    };
    state(context).update(AccessLists::NAME, By::NODE, finish).await?;
    for warning in acl::read(context, move |view, accounts| advice::on_change(view, &accounts, root, &before)).await? {
        wire::warning::add(warning);
    }
    Ok(())
}

/// Gives a new directory the default list, which is not enforced.
pub async fn set_default(context: &ExportContext, export: &Export) -> Result<()> {
    store(context, By::NODE, AccessList { is_enforced: false, ..new_list(export, &DEFAULT) }, None).await
}

fn state(context: &ExportContext) -> &(dyn control::State + 'static) {
    &context.state
}

/// What storing the list of a directory depends on.
struct Current {
    lists: AccessLists,
    condition: Condition,
    /// An alias without a list in the directory's ACL. The directory is then new, or was restored from another cluster.
    unbound_alias: Option<u32>,
}

impl Current {
    fn read(view: &View, root: Lin) -> Result<Self> {
        let stored = view.record::<AccessLists>(AccessLists::NAME)?;
        let condition = Condition::as_read(stored.as_ref());
        let mut lists = stored.map(|stored| stored.value).unwrap_or_default();
        if size(&lists) > SIZE_MAX / 2 {
            forget_unused(view, &mut lists)?;
        }
        let default = control::optional(Acls::read(view, root))?.and_then(|acls| acls.default);
        Ok(Self { lists, condition, unbound_alias: default.as_ref().and_then(Acl::alias) })
    }
}

/// Commits a list. The one that it replaces stays valid for logged changes `until` then.
async fn store(context: &ExportContext, by: By, list: AccessList, until: Option<Timestamp>) -> Result<()> {
    let root = list.directory;
    let plan = |Current { mut lists, condition, unbound_alias }: Current| -> Result<(RecordUpdate, ())> {
        let own = lists.by_alias.iter().find(|(_, other)| other.directory == root).map(|(alias, _)| *alias);
        let mut alias = own.or(unbound_alias).unwrap_or_else(|| new_alias(context));
        while own.is_none() && lists.by_alias.contains_key(&alias) {
            alias = new_alias(context);
        }
        let AccessList { entries, is_enforced, predecessors, .. } = lists.by_alias.remove(&alias).unwrap_or_default();
        let former = until.map(|until| FormerAccessList { entries, is_enforced, until });
        lists.by_alias.insert(alias, AccessList { former, predecessors, ..list.clone() });
        if size(&lists) > SIZE_MAX {
            let message =
                format!("a cluster can have at most {SIZE_MAX} access lists and entries: name groups instead of users");
            return Err(invalid_setting(message).into());
        }
        Ok((RecordUpdate::default().put(AccessLists::NAME, &lists, condition), ()))
    };
    Box::pin(state(context).transact(by, move |view: &View| Current::read(view, root), plan)).await
}

fn size(lists: &AccessLists) -> usize {
    lists.by_alias.values().map(|list| 1 + list.entries.len()).sum()
}

/// Drops the lists that have neither a directory nor an export. While there is room, they are kept for a restore.
fn forget_unused(view: &View, lists: &mut AccessLists) -> Result<()> {
    let exports = view.records::<Export>()?;
    for (alias, list) in std::mem::take(&mut lists.by_alias) {
        let is_exported = exports.iter().any(|export| export.value.root == list.directory);
        if is_exported || control::optional(view.attributes(list.directory))?.is_some() {
            lists.by_alias.insert(alias, list);
        }
    }
    Ok(())
}
