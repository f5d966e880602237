//! The names of users and groups, from the cluster's accounts, or else from this host's NSS.
//!
//! A number is always an ID, and needs no account. Each answer is kept until the command ends.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;

use client::{Client, ClientError};
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use parking_lot::Mutex;
use types::{Credentials, ErrorKind};
use wire::v1;

use crate::{CliError, Result};

const CACHED_MAX: usize = 65_536;
/// The most IDs of each kind in one request.
const RESOLVED_MAX: usize = 1000;

static USER_NAMES: Cache<u32, String> = Cache::new();
static GROUP_NAMES: Cache<u32, String> = Cache::new();
static USERS: Cache<String, nix::Result<Option<User>>> = Cache::new();
static GIDS: Cache<String, nix::Result<Option<u32>>> = Cache::new();

struct Cache<K, V>(Mutex<BTreeMap<K, V>>);

impl<K: Ord, V: Clone> Cache<K, V> {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn get(&self, key: K, lookup: impl FnOnce() -> V) -> V {
        let mut entries = self.0.lock();
        if entries.len() >= CACHED_MAX {
            entries.clear();
        }
        entries.entry(key).or_insert_with(lookup).clone()
    }
}

impl Cache<u32, String> {
    /// Returns the distinct IDs that have no name yet.
    fn missing(&self, ids: &[u32]) -> Vec<u32> {
        let entries = self.0.lock();
        Vec::from_iter(ids.iter().copied().filter(|id| !entries.contains_key(id)).collect::<BTreeSet<_>>())
    }

    /// Stores the cluster's names. `fallback` caches another for each remaining ID, so that none is asked for twice.
    fn fill(&self, asked: &[u32], found: Vec<v1::NamedId>, fallback: fn(u32) -> String) {
        for v1::NamedId { id, name } in found {
            self.get(id, || name_or_id(Some(name), id));
        }
        for id in asked {
            fallback(*id);
        }
    }
}

/// Asks the cluster for the names that [`user_name`] and [`group_name`] will be called for. A failure leaves this host's names.
pub async fn prefetch(client: &Client, uids: &[u32], gids: &[u32]) {
    let (uids, gids) = (USER_NAMES.missing(uids), GROUP_NAMES.missing(gids));
    let (mut uids, mut gids) = (uids.chunks(RESOLVED_MAX), gids.chunks(RESOLVED_MAX));
    while uids.len() + gids.len() > 0 {
        let (users, groups) = (uids.next().unwrap_or_default(), gids.next().unwrap_or_default());
        let request = v1::ResolveRequest { uids: users.to_vec(), gids: groups.to_vec(), ..Default::default() };
        let found = Box::pin(client.resolve_accounts(request)).await.unwrap_or_default();
        USER_NAMES.fill(users, found.users, user_name);
        GROUP_NAMES.fill(groups, found.groups, group_name);
    }
}

/// Returns the UID for a number, or for the name of a user of the cluster or else of this host.
pub async fn resolve_user(client: &Client, text: &str) -> Result<u32> {
    cluster_uid(client, text).await?.map_or_else(|| parse_user(text).map_err(|reason| unknown("user", &reason)), Ok)
}

/// Like [`resolve_user`], for a group.
pub async fn resolve_group(client: &Client, text: &str) -> Result<u32> {
    cluster_gid(client, text).await?.map_or_else(|| parse_group(text).map_err(|reason| unknown("group", &reason)), Ok)
}

/// Like [`resolve_user`], without this host's names.
pub async fn require_user(client: &Client, text: &str) -> Result<u32> {
    cluster_uid(client, text).await?.ok_or_else(|| not_in_cluster("user", text, parse_user(text).ok()))
}

/// Like [`resolve_group`], without this host's names.
pub async fn require_group(client: &Client, text: &str) -> Result<u32> {
    cluster_gid(client, text).await?.ok_or_else(|| not_in_cluster("group", text, parse_group(text).ok()))
}

async fn cluster_uid(client: &Client, text: &str) -> Result<Option<u32>> {
    if let Ok(uid) = text.parse() {
        return Ok(Some(uid));
    }
    let request = v1::ResolveRequest { users: vec![text.to_owned()], ..Default::default() };
    Ok(or_unknown(Box::pin(client.resolve_accounts(request)).await)?.users.first().map(|user| user.id))
}

async fn cluster_gid(client: &Client, text: &str) -> Result<Option<u32>> {
    if let Ok(gid) = text.parse() {
        return Ok(Some(gid));
    }
    let request = v1::ResolveRequest { groups: vec![text.to_owned()], ..Default::default() };
    Ok(or_unknown(Box::pin(client.resolve_accounts(request)).await)?.groups.first().map(|group| group.id))
}

fn not_in_cluster(kind: &str, name: &str, host_id: Option<u32>) -> CliError {
    let hint =
        host_id.map(|id| format!(". For this host's {kind} of that name, give its ID, {id}")).unwrap_or_default();
    CliError::usage(format!(
        "there is no {kind} {name:?}: see `holdfast {kind} list`, or in a domain run `holdfast smb refresh`{hint}"
    ))
}

/// Like [`parse_credentials`], with the cluster's names first. An account of the cluster alone gets only its primary group,
/// because the nodes add its current memberships to each request.
pub async fn resolve_credentials(client: &Client, text: &str) -> Result<Credentials> {
    let Some((user, rest)) = text.split_once(':') else {
        let request = v1::AccountName { name: text.to_owned() };
        let account = or_unknown(Box::pin(client.get_account(request)).await)?;
        return match account.uid.zip(account.groups.first()) {
            Some((uid, primary)) => Ok(Credentials::new(uid, primary.id)),
            None => parse_credentials(text).map_err(|reason| unknown("user", &reason)),
        };
    };
    let (group, others) = rest.split_once(':').unwrap_or((rest, ""));
    let mut credentials = Credentials::new(resolve_user(client, user).await?, resolve_group(client, group).await?);
    for other in others.split_terminator(',') {
        credentials.groups.push(resolve_group(client, other).await?);
    }
    within_limit(credentials).map_err(CliError::usage)
}

/// Returns an empty response if the account is unknown, or if the caller may not look it up.
fn or_unknown<T: Default>(response: Result<T, ClientError>) -> Result<T, ClientError> {
    response.or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::Denied => Ok(T::default()),
        _ => Err(error),
    })
}

fn unknown(kind: &str, reason: &str) -> CliError {
    CliError::usage(format!(
        "{reason}. The cluster has no such {kind}: see `holdfast {kind} list`, or in a domain run `holdfast smb refresh`"
    ))
}

/// Returns a user's name for display, or else the UID.
pub fn user_name(uid: u32) -> String {
    USER_NAMES.get(uid, || name_or_id(User::from_uid(Uid::from_raw(uid)).ok().flatten().map(|user| user.name), uid))
}

/// Returns a group's name for display, or else the GID.
pub fn group_name(gid: u32) -> String {
    GROUP_NAMES.get(gid, || name_or_id(Group::from_gid(Gid::from_raw(gid)).ok().flatten().map(|group| group.name), gid))
}

/// A name that is a number would be taken for another ID.
fn name_or_id(name: Option<String>, id: u32) -> String {
    let name = name.filter(|name| name.parse::<u32>().is_err());
    name.map_or_else(|| id.to_string(), |name| client::printable(name.as_bytes()))
}

/// Formats credentials as `USER:GROUP`, followed by `:GROUP,…` if they have supplementary groups.
pub fn credential_names(Credentials { uid, gid, groups }: &Credentials) -> String {
    let mut parts = vec![user_name(*uid), group_name(*gid)];
    if !groups.is_empty() {
        parts.push(groups.iter().copied().map(group_name).collect::<Vec<_>>().join(","));
    }
    parts.join(":")
}

/// Parses a UID or a user's name.
pub fn parse_user(text: &str) -> Result<u32, String> {
    text.parse().or_else(|_| found(find_user(text), "user", "passwd", text).map(|user| user.uid.as_raw()))
}

/// Parses a GID or a group's name.
pub fn parse_group(text: &str) -> Result<u32, String> {
    let lookup = || Ok(Group::from_name(text)?.map(|group| group.gid.as_raw()));
    text.parse().or_else(|_| found(GIDS.get(text.to_owned(), lookup), "group", "group", text))
}

/// Parses `USER`, `USER:GROUP` or `USER:GROUP:GROUP,…`. A user alone gets the groups of a login on this host.
pub fn parse_credentials(text: &str) -> Result<Credentials, String> {
    let Some((user, rest)) = text.split_once(':') else { return within_limit(login_credentials(text)?) };
    let (group, others) = rest.split_once(':').unwrap_or((rest, ""));
    let mut credentials = Credentials::new(parse_user(user)?, parse_group(group)?);
    credentials.groups = others.split_terminator(',').map(parse_group).collect::<Result<_, _>>()?;
    within_limit(credentials)
}

fn within_limit(credentials: Credentials) -> Result<Credentials, String> {
    if credentials.groups.len() > Credentials::GROUPS_MAX {
        let limit = Credentials::GROUPS_MAX;
        return Err(format!("more than {limit} groups: list those that are needed, as in USER:GROUP:GROUP,GROUP"));
    }
    Ok(credentials)
}

fn login_credentials(text: &str) -> Result<Credentials, String> {
    let failed = |reason: String| format!("cannot look up the groups of user {text:?}: {reason}; give USER:GROUP");
    let user = match find_user(text) {
        Ok(Some(user)) => user,
        Ok(None) | Err(nix::Error::ENOENT | nix::Error::ESRCH) => {
            return Err(failed("this host has no such user".to_owned()));
        }
        Err(error) => return Err(failed(error.to_string())),
    };
    let name = CString::new(user.name).map_err(|error| failed(error.to_string()))?;
    let groups = getgrouplist(&name, user.gid).map_err(|error| failed(error.to_string()))?;
    let mut groups: Vec<_> = groups.into_iter().filter(|gid| *gid != user.gid).map(Gid::as_raw).collect();
    // `apply` would report another order as a change.
    groups.sort_unstable();
    groups.dedup();
    Ok(Credentials { uid: user.uid.as_raw(), gid: user.gid.as_raw(), groups })
}

fn find_user(text: &str) -> nix::Result<Option<User>> {
    USERS.get(text.to_owned(), || match text.parse() {
        Ok(uid) => User::from_uid(Uid::from_raw(uid)),
        Err(_) => User::from_name(text),
    })
}

fn found<T>(result: nix::Result<Option<T>>, kind: &str, database: &str, name: &str) -> Result<T, String> {
    let advice = format!("check the name with `getent {database}`, or give the numeric ID");
    match result {
        Ok(Some(account)) => Ok(account),
        // getpwnam_r(3) lists these errors as "not found".
        Ok(None) | Err(nix::Error::ENOENT | nix::Error::ESRCH) => {
            Err(format!("this host has no {kind} {name:?}: {advice}"))
        }
        Err(error) => Err(format!("cannot look up {kind} {name:?}: {error}; {advice}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_looked_up_once() {
        let cache = Cache::new();
        let answers = [(1, 'a'), (2, 'b'), (1, 'c')].map(|(key, answer)| cache.get(key, || answer));
        assert_eq!(answers, ['a', 'b', 'a']);
    }

    #[test]
    fn only_ids_without_a_name_are_asked_for() {
        let cache = Cache::<u32, String>::new();
        cache.fill(&[], vec![v1::NamedId { id: 7, name: "ann".to_owned() }], user_name);
        assert_eq!(cache.missing(&[9, 7, 9, 8]), [8, 9]);
        assert_eq!(cache.get(7, String::new), "ann");
    }

    #[test]
    fn malformed_credentials_are_rejected() {
        for text in ["", "1:", ":1", "1:1:,2", "-1:0", "a\0b:1", "4294967296:1", &format!("1:1:{}", "2,".repeat(513))] {
            assert!(parse_credentials(text).is_err(), "{text:?}");
        }
    }
}
