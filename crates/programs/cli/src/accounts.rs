//! The names of users and groups, from this host's NSS. The cluster stores only IDs.
//!
//! A number is always an ID, and needs no account. Each answer is kept until the command ends.

use std::collections::BTreeMap;
use std::ffi::CString;

use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use parking_lot::Mutex;
use types::Credentials;

const CACHED_MAX: usize = 65_536;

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
    let credentials = match text.split_once(':') {
        None => login_credentials(text)?,
        Some((user, rest)) => {
            let (group, groups) = rest.split_once(':').unwrap_or((rest, ""));
            Credentials {
                uid: parse_user(user)?,
                gid: parse_group(group)?,
                groups: groups.split_terminator(',').map(parse_group).collect::<Result<_, _>>()?,
            }
        }
    };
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
    fn malformed_credentials_are_rejected() {
        for text in ["", "1:", ":1", "1:1:,2", "-1:0", "a\0b:1", "4294967296:1", &format!("1:1:{}", "2,".repeat(513))] {
            assert!(parse_credentials(text).is_err(), "{text:?}");
        }
    }
}
