//! Takes from a saved configuration the access that has been withdrawn since
//! (docs/protocols/protection-repository.md#withdrawals).
//!
//! A thief may have made the later changes. So none of them grants anything, deletes an account or an export, or locks out an
//! admin of this cluster.

use std::collections::{BTreeMap, BTreeSet};

use backup::{Configuration, SHARE_FIGURES, SHARE_LINK};
use namespace::{StoreError, View};
use repo::Repository;
use types::problem::{Problem, Remedy, Span, Text};
use types::{
    AUTHENTICATED_GID, AccessList, AccessLists, BlockedUser, Blocklist, Credentials, DomainMember, Export, Grant,
    LocalUser, Network, Record, RepositoryId, SignInPolicy, Timestamp, Trustee, USERS_GID, User, UserRole, text,
};
use wire::ErrorCode;

use super::links::SavedLink;
use super::records::saved_records;
use super::users::users;
use crate::job::Job;
use crate::prepare::latest_configuration;
use crate::{ImportContext, Result};

/// The most names in one warning.
const NAMES_MAX: usize = 100;

/// A kind of withdrawal: what a warning says about those whom it affects, and what gives the access back.
type Withdrawal = (&'static str, Option<fn() -> Remedy>);

const BLOCKED: Withdrawal = ("these users were blocked or deleted, and are blocked", Some(Remedy::unblock_users));
const REVOKED: Withdrawal = ("these users were revoked", Some(Remedy::recreate_users));
const DEMOTED: Withdrawal = ("these users lost groups, exports or time", Some(Remedy::show_users));
const PASSWORD: Withdrawal = ("the passwords of these users changed, so they have none", Some(Remedy::set_password));
const RESTRICTED: Withdrawal = ("these exports were restricted", Some(Remedy::review_exports));
const CLOSED: Withdrawal =
    ("these exports were deleted or given to other hosts, and are closed", Some(Remedy::reopen_exports));
const UNLISTED: Withdrawal = ("the access lists of these directories were narrowed", Some(Remedy::review_exports));
const JOINED: Withdrawal = ("these users joined groups, and are not in them here", Some(Remedy::add_to_groups));
const CODE: Withdrawal =
    ("these sign-ins began to require one-time codes, and still do", Some(Remedy::drop_code_requirement));
const LINK: Withdrawal = ("these links ended, and are left out", None);

/// Applies the withdrawals of the repository's newest configuration to `saved`. Returns warnings that name them.
#[runtime::boxed]
pub async fn apply_withdrawals(repository: &Repository, saved: &mut Configuration) -> Result<Vec<Problem>> {
    let (newest, warnings) = newest_configuration(repository).await?;
    Ok([warnings, narrow(saved, &newest)].concat())
}

/// Returns the names of the policies that back up to a repository.
pub fn policies_at(saved: &Configuration, repository: RepositoryId) -> Vec<String> {
    let site = saved.sites.iter().find(|site| site.repository == repository);
    let specs = saved.policies.iter().map(|policy| &policy.spec);
    specs.filter(|spec| site.is_some_and(|site| spec.sites.contains(&site.id))).map(|spec| spec.name.clone()).collect()
}

/// Reads the repository's newest intact configuration, which may be an interim one. Returns it with warnings about damage.
#[runtime::boxed]
pub async fn newest_configuration(repository: &Repository) -> Result<(Configuration, Vec<Problem>)> {
    let newest = latest_configuration(repository).await?;
    let mut damaged = None;
    let warning =
        |writer| format!("state/{writer} is damaged: repeat any withdrawal of access since the last backup").into();
    let mut interim = repository.interim_states().await?;
    interim.retain(|writer| writer.sequence > newest.revision.0);
    for writer in interim {
        match repository.read_state_of(writer).await.map(|json| serde_json::from_slice::<Configuration>(&json)) {
            // A cluster that has only adopted the site knows nothing of the accounts in its backups.
            Ok(Ok(other)) if other.cluster != newest.cluster && policies_at(&other, repository.id()).is_empty() => {}
            Ok(Ok(configuration)) => return Ok((configuration, Vec::from_iter(damaged.map(warning)))),
            Err(error) if !error.is_damage() => return Err(error.into()),
            _ => damaged = Some(writer),
        }
    }
    Ok((newest, Vec::from_iter(damaged.map(warning))))
}

/// Returns a bound on the LINs that `saved` refers to. [`apply_withdrawals`] adds the access lists of directories that are newer
/// than the backup, and such a list would bind any file that got the same LIN.
pub fn highest_lin(saved: &Configuration) -> u64 {
    let lists = by_name::<AccessLists>(saved).remove(AccessLists::NAME).unwrap_or_default();
    lists.by_alias.values().map(|list| list.directory.0).fold(saved.revision.0, u64::max)
}

/// Replaces the warnings about earlier withdrawals, which a standby would otherwise collect for ever.
pub fn report_withdrawals(job: &mut Job, warnings: &[Problem]) {
    job.warnings.retain(|warning| ErrorCode::of(warning) != ErrorCode::Withdrawn);
    job.warn_all(warnings.iter().cloned());
}

/// For a new authority, turns NFS off in `saved`, because its clients need neither a certificate nor a password. Warns about that,
/// and about the access that only the administrator can withdraw.
pub fn shut_out_intruder(job: &mut Job, saved: &mut Configuration) {
    job.warn(
        Text::from(
            "revoke the old cluster's credentials for each bucket, or an intruder can take the \
             site back and make this cluster read-only",
        )
        .remedy(Remedy::replace_site_credentials()),
    );
    let mut names = Vec::new();
    for (name, export) in by_name::<Export>(saved).into_iter().filter(|(_, export)| export.nfs) {
        saved.put(&name, &Export { nfs: false, insecure: false, ..export });
        names.push(name);
    }
    if !names.is_empty() {
        let text = text!(
            "NFS is off for these exports, which an intruder may have opened: {}",
            Span::value(list_names(names))
        );
        job.warn(text.remedy(Remedy::review_exports()).remedy(Remedy::serve_over_nfs()));
    }
}

fn list_names(mut names: Vec<String>) -> String {
    let more = if names.len() > NAMES_MAX { format!(" and {} more", names.len() - NAMES_MAX) } else { String::new() };
    names.truncate(NAMES_MAX);
    names.join(", ") + &more
}

/// Takes from `saved` what `later` no longer grants. Returns warnings that name it.
pub fn narrow(saved: &mut Configuration, later: &Configuration) -> Vec<Problem> {
    let mut narrowing = Narrowing { blocklist: blocklist(saved), saved, later, names: BTreeMap::new() };
    for user in blocklist(later).users {
        narrowing.block(user);
    }
    narrowing.identities();
    narrowing.domain_members();
    narrowing.roles();
    narrowing.logins();
    narrowing.links();
    narrowing.exports();
    narrowing.access_lists();
    if !narrowing.blocklist.users.is_empty() {
        narrowing.saved.put(Blocklist::NAME, &narrowing.blocklist);
    }
    let warning = |(what, (remedy, names)): (&'static str, (Option<Remedy>, BTreeSet<String>))| {
        let text = text!("after the backup, {}: {}", what, Span::detail(list_names(Vec::from_iter(names))));
        ErrorCode::Withdrawn.problem(text).with_remedies(remedy)
    };
    narrowing.names.into_iter().map(warning).collect()
}

pub fn blocklist(saved: &Configuration) -> Blocklist {
    by_name(saved).remove(Blocklist::NAME).unwrap_or_default()
}

/// Returns the saved records of a kind by name.
pub fn by_name<R: Record>(saved: &Configuration) -> BTreeMap<String, R> {
    saved_records(saved).map(|(name, value)| (name.to_owned(), value)).collect()
}

struct Narrowing<'a> {
    saved: &'a mut Configuration,
    later: &'a Configuration,
    blocklist: Blocklist,
    /// The remedy, and who or what is affected, by the text of the warning.
    names: BTreeMap<&'static str, (Option<Remedy>, BTreeSet<String>)>,
}

impl Narrowing<'_> {
    fn note(&mut self, (what, remedy): Withdrawal, name: &str) {
        let (_, names) = self.names.entry(what).or_insert_with(|| (remedy.map(|remedy| remedy()), BTreeSet::new()));
        names.insert(name.to_owned());
    }

    fn replace<R: Record + PartialEq>(&mut self, what: Withdrawal, name: &str, old: &R, new: &R) {
        if old != new {
            self.saved.put(name, new);
            self.note(what, name);
        }
    }

    fn block(&mut self, user: BlockedUser) {
        let name = user.name.clone();
        if self.blocklist.add(user) {
            self.note(BLOCKED, &name);
        }
    }

    fn identities(&mut self) {
        let later = by_name::<LocalUser>(self.later);
        for (name, user) in by_name::<LocalUser>(self.saved) {
            let uid = user.run_as.uid;
            let Some(later) = later.get(&name).filter(|later| later.run_as.uid == uid) else {
                self.block(BlockedUser { name, uid: Some(uid), since: Timestamp::default() });
                continue;
            };
            if !later.run_as.groups.iter().all(|gid| user.run_as.is_in_group(*gid)) {
                self.note(JOINED, &name);
            }
            let run_as = common_groups(&user.run_as, &later.run_as);
            let demoted = LocalUser { run_as, is_admin: user.is_admin && later.is_admin, ..user.clone() };
            self.replace(DEMOTED, &name, &user, &demoted);
            if user.secret != later.secret {
                self.replace(PASSWORD, &name, &demoted, &LocalUser { secret: None, ..demoted.clone() });
            }
        }
    }

    fn domain_members(&mut self) {
        let later = by_name::<DomainMember>(self.later);
        let members = by_name::<DomainMember>(self.saved);
        for (uid, later) in &later {
            if later.groups.iter().any(|gid| members.get(uid).is_none_or(|member| !member.groups.contains(gid))) {
                self.note(JOINED, uid);
            }
        }
        for (uid, member) in members {
            let groups = later.get(&uid).map(|later| &later.groups & &member.groups).unwrap_or_default();
            self.replace(DEMOTED, &uid, &member, &DomainMember { groups, ..member.clone() });
        }
    }

    fn roles(&mut self) {
        let (earlier, later) = (users(self.saved), users(self.later));
        for (name, user) in by_name::<User>(self.saved).into_iter().filter(|(_, user)| !user.revoked) {
            let (Some(earlier), Some(later)) = (earlier.get(&name), later.get(&name)) else { continue };
            // A revocation is final: unlike a block, it says that a key is in the wrong hands.
            if later.revoked || !earlier.inherited.iter().any(|issuance| later.inherited.contains(issuance)) {
                self.replace(REVOKED, &name, &user, &User { revoked: true, ..user.clone() });
                continue;
            }
            let mut demoted = user.clone();
            demoted.exports.retain(|export| later.exports.contains(export));
            demoted.ends = user.ends.into_iter().chain(later.ends).min();
            match (&user.run_as, &later.run_as) {
                (Some(old), Some(new)) if old.uid == new.uid => demoted.run_as = Some(common_groups(old, new)),
                (Some(_), Some(_)) => {
                    self.block(BlockedUser { name: name.clone(), uid: None, since: Timestamp::default() })
                }
                (None, pinned) => demoted.run_as.clone_from(pinned),
                (Some(_), None) => {}
            }
            self.replace(DEMOTED, &name, &user, &demoted);
        }
    }

    fn logins(&mut self) {
        let policy = |of: &Configuration| by_name::<SignInPolicy>(of).remove(SignInPolicy::NAME).unwrap_or_default();
        if policy(self.later).requires_code && !policy(self.saved).requires_code {
            self.saved.put(SignInPolicy::NAME, &policy(self.later));
            self.note(CODE, "console");
        }
        let later = by_name::<User>(self.later);
        for (name, user) in by_name::<User>(self.saved) {
            if login_secret(&user) != later.get(&name).and_then(login_secret) {
                self.replace(PASSWORD, &name, &user, &User { login: None, ..user.clone() });
            }
        }
    }

    fn access_lists(&mut self) {
        let Some(later) = by_name::<AccessLists>(self.later).remove(AccessLists::NAME) else { return };
        let mut lists = by_name::<AccessLists>(self.saved).remove(AccessLists::NAME).unwrap_or_default();
        let accounts: Vec<_> = by_name::<LocalUser>(self.saved).into_values().map(|user| user.run_as).collect();
        let regrouped = self.regrouped();
        for (alias, later) in later.by_alias {
            let mut narrowed = match lists.by_alias.get(&alias) {
                Some(list) => list.intersection(&later, &accounts),
                // A first list only limits. The journal may already have files that follow it.
                None if lists.of(later.directory).is_none() => AccessList { former: None, ..later.clone() },
                None => continue,
            };
            regrouped.iter().for_each(|[old, new]| limit_user(&mut narrowed, old, &later, new));
            if narrowed.is_enforced && lists.by_alias.get(&alias) != Some(&narrowed) {
                self.note(UNLISTED, &narrowed.path);
            }
            lists.by_alias.insert(alias, narrowed);
        }
        self.saved.put(AccessLists::NAME, &lists);
    }

    /// Returns the saved and the later IDs of each account whose groups differ.
    fn regrouped(&self) -> Vec<[Credentials; 2]> {
        let mut later = by_name::<LocalUser>(self.later);
        let saved = by_name::<LocalUser>(self.saved).into_iter();
        let both = saved.filter_map(|(name, user)| Some([user.run_as, later.remove(&name)?.run_as]));
        both.filter(|[old, new]| old.uid == new.uid && old != new).collect()
    }

    fn links(&mut self) {
        let later = by_name::<SavedLink>(self.later);
        let (exports, later_exports) = (by_name::<Export>(self.saved), by_name::<Export>(self.later));
        let is_complete = !self.later.records_left_out.contains_key(SHARE_LINK);
        let mut ended = by_name::<SavedLink>(self.saved);
        ended.retain(|id, link| {
            let is_revoked = later.get(id).map_or(is_complete, |later| later.revoked.is_some());
            link.revoked.is_none() && (is_revoked || (link.has_export(&exports) && !link.has_export(&later_exports)))
        });
        let is_of_link = |kind: &str| [SHARE_LINK, SHARE_FIGURES].contains(&kind);
        self.saved.records.retain(|record| !(is_of_link(&record.kind) && ended.contains_key(&record.name)));
        for id in ended.keys() {
            self.note(LINK, id);
        }
    }

    fn exports(&mut self) {
        let later = by_name::<Export>(self.later);
        for (name, export) in by_name::<Export>(self.saved) {
            let later = later.get(&name).filter(|later| later.root == export.root || later.path == export.path);
            if let Some(restricted) = later.and_then(|later| restrict(&export, later)) {
                self.replace(RESTRICTED, &name, &export, &restricted);
            } else {
                let everyone = Vec::from_iter(["0.0.0.0/0", "::/0"].iter().filter_map(|text| text.parse().ok()));
                let closed = Export { blocked: union(&export.blocked, &everyone), ..export.clone() };
                self.replace(CLOSED, &name, &export, &closed);
            }
        }
    }
}

/// Returns the ID that tells a user's console password from others. Using a one-time code does not change it.
pub fn login_secret(user: &User) -> Option<u64> {
    user.login.map(|login| login.secret)
}

/// Gives a user an entry in `list` if `later` gives less with the `new` groups. Joining a group can withdraw access, but the
/// membership cannot be taken over, because it may grant something elsewhere.
fn limit_user(list: &mut AccessList, old: &Credentials, later: &AccessList, new: &Credentials) {
    let limit = |list: &AccessList, who: &Credentials| {
        let mut who = who.clone();
        who.groups.push(AUTHENTICATED_GID);
        list.limit(&Export::default().subject(who))
    };
    let entry = Grant { trustee: Trustee::User(old.uid), permissions: limit(list, old) & limit(later, new) };
    if entry.permissions != limit(list, old) {
        list.entries.retain(|other| other.trustee != entry.trustee);
        list.entries.push(entry);
        list.entries.sort_by_key(|entry| entry.trustee);
    }
}

/// Returns `old` without the groups that `new` lacks.
fn common_groups(old: &Credentials, new: &Credentials) -> Credentials {
    let groups = old.groups.iter().copied().filter(|gid| new.is_in_group(*gid)).collect();
    Credentials { uid: old.uid, gid: if new.is_in_group(old.gid) { old.gid } else { USERS_GID }, groups }
}

/// Returns the export that admits only what both do, or `None` if they have no host in common.
fn restrict(old: &Export, new: &Export) -> Option<Export> {
    let clients = match inside(&old.clients, &new.clients) {
        all if all == old.clients && !all.is_empty() => all,
        some => union(&some, &inside(&new.clients, &old.clients)),
    };
    // An export without networks admits every host.
    (!clients.is_empty() || old.clients.is_empty()).then(|| Export {
        clients,
        blocked: union(&old.blocked, &new.blocked),
        read_only: old.read_only || new.read_only,
        root_squash: old.root_squash || new.root_squash,
        nfs: old.nfs && new.nfs,
        insecure: old.insecure && new.insecure,
        smb_address: new.smb_address.and(old.smb_address),
        smb_encrypt: old.smb_encrypt || new.smb_encrypt,
        no_snapshots: old.no_snapshots || new.no_snapshots,
        audit_reads: old.audit_reads || new.audit_reads,
        block_suspects: old.block_suspects || new.block_suspects,
        ..old.clone()
    })
}

/// Returns the `networks` that an export with the clients `bounds` admits entirely.
fn inside(networks: &[Network], bounds: &[Network]) -> Vec<Network> {
    let covers = |outer: &Network, inner: &Network| {
        outer.contains(inner.address()) && outer.prefix_length() <= inner.prefix_length()
    };
    let is_admitted = |inner: &Network| bounds.is_empty() || bounds.iter().any(|outer| covers(outer, inner));
    networks.iter().copied().filter(is_admitted).collect()
}

fn union(one: &[Network], other: &[Network]) -> Vec<Network> {
    one.iter().chain(other.iter().filter(|network| !one.contains(network))).copied().collect()
}

/// Keeps the blocks in `saved` from stopping this cluster's own admins of the same names. The saved role is revoked instead,
/// so that it is not merged with theirs.
#[runtime::boxed]
pub async fn spare_own_admins(context: &ImportContext, saved: &mut Configuration) -> Result<()> {
    let mut list = blocklist(saved);
    let mut users = by_name::<User>(saved);
    for name in own_admins(context, saved).await? {
        if list.has_name(&name) {
            list.free_name(&name);
            saved.put(Blocklist::NAME, &list);
            if let Some(user) = users.remove(&name) {
                saved.put(&name, &User { revoked: true, ..user });
            }
        }
    }
    Ok(())
}

/// Returns the admins to whom this cluster has given a key or a password that `saved` does not know.
pub async fn own_admins(context: &ImportContext, saved: &Configuration) -> Result<Vec<String>> {
    let cluster = context.cluster;
    let saved_users = by_name::<User>(saved);
    let read = move |view: View| {
        let mut names = Vec::new();
        for user in view.records::<User>()?.into_iter().map(|stored| stored.value) {
            let saved_keys = saved_users.get(&user.name).map(|saved| saved.keys.as_slice()).unwrap_or_default();
            let has_key =
                user.keys.iter().any(|key| saved_keys.iter().all(|saved| saved.fingerprint != key.fingerprint));
            let saved_secret = saved_users.get(&user.name).and_then(login_secret);
            let has_password = user.login.is_some() && login_secret(&user) != saved_secret;
            let is_native =
                user.inherited.is_empty() || user.inherited.iter().any(|issuance| issuance.cluster == cluster);
            if user.role == UserRole::Admin && !user.revoked && is_native && (has_key || has_password) {
                names.push(user.name);
            }
        }
        Ok::<_, StoreError>(names)
    };
    Ok(context.state.read(read).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_admits_only_the_hosts_of_both_times() {
        let export = |text: &str| Export {
            clients: text.split_whitespace().map(|network| network.parse().unwrap()).collect(),
            ..Export::default()
        };
        for (old, new, expected) in [
            ("", "", Some("")),
            ("", "10.0.0.0/8", Some("10.0.0.0/8")),
            ("10.0.0.0/8", "", Some("10.0.0.0/8")),
            ("10.0.0.0/8 192.0.2.7", "10.1.0.0/16 192.0.2.0/24 ::1", Some("192.0.2.7 10.1.0.0/16")),
            ("10.0.0.0/8", "192.0.2.0/24", None),
        ] {
            assert_eq!(restrict(&export(old), &export(new)), expected.map(export), "{old} and {new}");
        }
    }
}
