//! Validates changes of accounts and groups against a [`Catalog`], and turns them into writes of records. It performs
//! no I/O.
//!
//! An *identity* is the record with an account's UID and groups. A client is *pinned* to an account if its certificate
//! makes all its requests run as that account's UID.

use std::collections::BTreeSet;

use cluster::ClusterError;
use types::problem::{Remedy, Span, Text};
use types::{
    ADMINISTRATORS_GID, AUTHENTICATED_GID, Action, BUILT_IN_GROUPS, Condition, Credentials, DOMAIN_IDS, DomainMember,
    ErrorKind, FormerId, LocalGroup, LocalUser, RecordUpdate, SYSTEM_GID, Stored, USERS_GID, User, text,
};
use wire::v1::import_accounts_response::Problem;
use wire::{ErrorCode, Failure, invalid_setting, v1};

use super::account::check_spelling;
use super::catalog::{Catalog, unknown};
use super::ids::{Allocation, Wish};
use crate::Result;
use crate::passwords::check_rules;
use crate::users::revocation;

/// The most local users. Each one's password is a file in every node's keystore, and a line that Samba searches at
/// every login.
const USERS_MAX: usize = 1000;
/// The most local groups. Each needs a mapping to a Windows SID in every SMB server.
const GROUPS_MAX: usize = 1000;
/// The most groups that a user can be added to. Credentials must also have room for the primary group and the built-in
/// ones.
const MEMBERSHIPS_MAX: usize = Credentials::GROUPS_MAX - 3;
/// The longest name of a group, in bytes, as in `groupadd(8)`.
const GROUP_NAME_LENGTH_MAX: usize = 32;
/// The longest full name, in characters, as for `displayName` in Active Directory.
const FULL_NAME_LENGTH_MAX: usize = 256;
/// The most members that an error lists.
const QUOTED_MEMBERS_MAX: usize = 10;

impl Catalog {
    /// Returns the writes that create the identity of a new account. `secret` is the ID of its SMB password's hash, if
    /// it has one.
    pub fn creation(&self, request: &v1::CreateAccountRequest, secret: Option<u64>) -> Result<RecordUpdate> {
        let name = request.name.as_str();
        smb::check_user_name(name).map_err(invalid_name)?;
        check_spelling(self.accounts.values(), name)?;
        let has_identity = self.accounts.get(name).is_some_and(|account| account.identity.is_some());
        if has_identity || (request.role != 0 && self.active_role(name).is_some()) {
            return Err(exists("user", name));
        }
        if self.identities().count() >= USERS_MAX {
            return Err(invalid(format!(
                "a cluster has at most {USERS_MAX} local users: delete one, or join a domain"
            )));
        }
        let Allocation { id, update } =
            self.allocate_uid(&Wish { name, id: request.uid, choice: request.id_choice() })?;
        let primary = request.primary_group.as_deref().map_or(Ok(USERS_GID), |group| self.joinable(group))?;
        if primary == ADMINISTRATORS_GID {
            return Err(refused(
                Text::from("administrators cannot be a primary group").remedy(Remedy::make_file_admin()),
            ));
        }
        let full_name = parse_full_name(&request.full_name)?;
        let mut user =
            LocalUser { run_as: Credentials::new(id, primary), is_admin: request.file_admin, secret, full_name };
        self.join(&mut user, &request.groups)?;
        let role = if request.role == 0 { String::new() } else { format!(", role {}", request.role().name()) };
        let former = self.directory.user_name(id).map(|former| format!(", formerly {former}")).unwrap_or_default();
        let update = self.note_creation(update, id);
        let event = self.summary(name, &user) + &role + &former;
        Ok(update.put(name, &user, Condition::Absent).audited(Action::CreateAccount, event))
    }

    /// Checks that all of `accounts` can be created, once the groups that the response names have been.
    pub fn check_import(&self, accounts: &[v1::CreateAccountRequest]) -> Result<v1::ImportAccountsResponse> {
        let groups = accounts.iter().flat_map(|account| &account.groups);
        let new_groups: BTreeSet<_> = groups.filter(|group| self.directory.gid(group).is_none()).cloned().collect();
        if self.identities().count() + accounts.len() > USERS_MAX || self.groups.len() + new_groups.len() > GROUPS_MAX {
            return Err(invalid(format!(
                "a cluster has at most {USERS_MAX} local users and {GROUPS_MAX} local groups: import fewer, or join a domain"
            )));
        }
        let mut names = BTreeSet::new();
        let mut problems = Vec::new();
        for (index, account) in (0..).zip(accounts) {
            let checked = match names.insert(&account.name) {
                true => self.check_imported(account.clone(), &new_groups),
                false => Err(invalid(format!("user {:?} is listed twice", account.name))),
            };
            problems.extend(checked.err().map(|error| Problem { index, message: import_problem(error) }));
        }
        let new_groups = new_groups.into_iter().filter(|_| problems.is_empty()).collect();
        Ok(v1::ImportAccountsResponse { problems, new_groups })
    }

    fn check_imported(&self, mut account: v1::CreateAccountRequest, new_groups: &BTreeSet<String>) -> Result<()> {
        if account.uid.is_some() || account.role() == v1::UserRole::Client {
            return Err(invalid("an import can neither choose a UID nor create a client: create that user on its own"));
        }
        if account.groups.len() > MEMBERSHIPS_MAX {
            return Err(invalid(format!("a user can be in at most {MEMBERSHIPS_MAX} groups")));
        }
        for name in account.groups.extract_if(.., |group| new_groups.contains(group)) {
            self.group_creation(&v1::CreateGroupRequest { name, ..Default::default() })?;
        }
        self.creation(&account, None)?;
        Ok(account.password.map_or(Ok(()), |password| check_rules(&account.name, &password))?)
    }

    /// Plans a change of the full name, memberships and rights of the local account `name`.
    pub fn change(&self, name: &str, request: &v1::UpdateAccountRequest) -> Result<RecordUpdate> {
        let reset = if request.reset_code { ", one-time code reset" } else { "" };
        let keeps_groups = request.add_groups.is_empty() && request.remove_groups.is_empty();
        if keeps_groups && request.file_admin.is_none() && request.full_name.is_none() {
            return Ok(RecordUpdate::default().audited(Action::UpdateAccount, format!("{name}{reset}")));
        }
        let stored = self.identity(name)?;
        let mut user = stored.value.clone();
        user.is_admin = request.file_admin.unwrap_or(user.is_admin);
        if let Some(full_name) = &request.full_name {
            user.full_name = parse_full_name(full_name)?;
        }
        self.leave(&mut user, &request.remove_groups)?;
        self.join(&mut user, &request.add_groups)?;
        let update = self.note_change(self.repin(&stored.value.run_as, &user.run_as), user.run_as.uid, request)?;
        let update = update.put(name, &user, Condition::Unchanged(stored.modified));
        Ok(update.audited(Action::UpdateAccount, self.summary(name, &user) + reset))
    }

    /// Plans a change of the local groups of a user of the domain.
    pub fn domain_change(&self, uid: u32, request: &v1::UpdateAccountRequest) -> Result<RecordUpdate> {
        let missing = || unknown("user", &request.name);
        let before = self.directory.credentials(uid).ok_or_else(missing)?;
        let name = self.directory.user_name(uid).ok_or_else(missing)?;
        let former = self.directory.local_groups(uid);
        let mut groups = former.clone();
        for gid in self.local_gids(&request.remove_groups, request.file_admin == Some(false))? {
            if !former.contains(&gid) && before.is_in_group(gid) {
                return Err(invalid(format!("user {name} is an admin of the domain: change that there")));
            }
            groups.remove(&gid);
        }
        groups.extend(self.local_gids(&request.add_groups, request.file_admin == Some(true))?);
        if groups.len() > MEMBERSHIPS_MAX {
            return Err(invalid(format!("a user can be in at most {MEMBERSHIPS_MAX} groups")));
        }
        let mut after = before.clone();
        after.groups.retain(|gid| groups.contains(gid) || !former.contains(gid));
        let others = groups.iter().copied().filter(|gid| *gid != ADMINISTRATORS_GID).collect();
        let run_as = Credentials { uid, gid: before.gid, groups: others };
        let is_admin = groups.contains(&ADMINISTRATORS_GID);
        let summary = self.summary(&name, &LocalUser { run_as, is_admin, secret: None, full_name: String::new() });
        let member = DomainMember { domain_sid: self.directory.domain_sid().unwrap_or_default().to_owned(), groups };
        let update = self.repin(&before, &after).put(&uid.to_string(), &member, Condition::Any);
        Ok(self.note_change(update, uid, request)?.audited(Action::UpdateAccount, summary))
    }

    /// Resolves the names of groups that a domain user is to join or leave, and adds the administrators if
    /// `with_administrators` is set. Fails for a group of the domain, whose members only the domain can change.
    fn local_gids(&self, groups: &[String], with_administrators: bool) -> Result<Vec<u32>> {
        let mut gids = Vec::from_iter(with_administrators.then_some(ADMINISTRATORS_GID));
        for group in groups {
            let gid = self.joinable(group)?;
            if DOMAIN_IDS.contains(&gid) {
                let text =
                    text!("the user and the group \"{}\" belong to the domain: change them there", Span::group(group));
                return Err(refused(text.remedy(Remedy::refresh_domain())));
            }
            let is_built_in = [USERS_GID, ADMINISTRATORS_GID].contains(&gid);
            gids.push(if is_built_in { gid } else { self.local_group(group)?.value.gid });
        }
        Ok(gids)
    }

    /// Plans the deletion of an account, and the revocation of its certificates.
    pub fn deletion(&self, name: &str) -> Result<RecordUpdate> {
        let account = self.local(name)?;
        let name = &account.name;
        let mut update = account.unrevoked_role().map(|user| revocation(user.clone()).0).unwrap_or_default();
        if let Some(identity) = &account.identity {
            let key = FormerId::user_key(identity.value.run_as.uid);
            update = update.delete::<LocalUser>(name, Condition::Unchanged(identity.modified));
            update = update.put(&key, &FormerId { name: name.clone() }, Condition::Any);
        }
        Ok(self.free_blocked_name(update, name).audited(Action::DeleteAccount, name))
    }

    pub fn group_creation(&self, request: &v1::CreateGroupRequest) -> Result<RecordUpdate> {
        let name = request.name.as_str();
        check_group_name(name)?;
        if self.groups.contains_key(name) || BUILT_IN_GROUPS.iter().any(|(built_in, _)| *built_in == name) {
            return Err(exists("group", name));
        }
        if self.groups.len() >= GROUPS_MAX {
            return Err(invalid(format!("a cluster has at most {GROUPS_MAX} local groups: delete one")));
        }
        let Allocation { id, update } =
            self.allocate_gid(&Wish { name, id: request.gid, choice: request.id_choice() })?;
        let update = update.put(name, &LocalGroup { gid: id }, Condition::Absent);
        Ok(update.audited(Action::CreateGroup, format!("{name} as {id}")))
    }

    pub fn group_deletion(&self, name: &str) -> Result<RecordUpdate> {
        let Stored { name, value: LocalGroup { gid }, .. } = self.local_group(name)?;
        let mut members = self.members(*gid);
        if !members.is_empty() {
            let count = members.len();
            members.truncate(QUOTED_MEMBERS_MAX);
            let message = text!("group \"{}\" has members ({}): remove them first", Span::group(name), count);
            let remedies = members.iter().map(|member| Remedy::remove_member(name, member));
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::InUse, message).with_remedies(remedies).into());
        }
        let update = RecordUpdate::default().delete::<LocalGroup>(name, Condition::Present);
        let update = update.put(&FormerId::group_key(*gid), &FormerId { name: name.clone() }, Condition::Any);
        Ok(update.audited(Action::DeleteGroup, name))
    }

    fn local_group(&self, name: &str) -> Result<&Stored<LocalGroup>> {
        let gid = self.directory.require_gid(name)?;
        let is_current = self.directory.group_name(gid).is_some() && !self.is_deleted_group(gid);
        match self.groups.values().find(|group| group.value.gid == gid) {
            Some(group) => Ok(group),
            None if is_current => Err(invalid(format!("group {name:?} is built in or belongs to the domain"))),
            None => Err(unknown("group", name).into()),
        }
    }

    fn is_deleted_group(&self, gid: u32) -> bool {
        self.former_ids.iter().any(|former| FormerId::gid(&former.name) == Some(gid))
    }

    /// Resolves the name of a group that users can join and leave. Fails for the built-in groups whose membership is
    /// automatic.
    fn joinable(&self, group: &str) -> Result<u32> {
        match self.directory.require_gid(group)? {
            AUTHENTICATED_GID | SYSTEM_GID => Err(invalid(format!("the members of group {group:?} cannot be changed"))),
            gid => Ok(gid),
        }
    }

    /// Adds a user to groups, and then checks that Samba accepts the user's UID and GIDs.
    fn join(&self, user: &mut LocalUser, groups: &[String]) -> Result<()> {
        for group in groups {
            match self.joinable(group)? {
                ADMINISTRATORS_GID => user.is_admin = true,
                gid if user.run_as.is_in_group(gid) => {}
                _ if user.run_as.groups.len() >= MEMBERSHIPS_MAX => {
                    return Err(invalid(format!("a user can be in at most {MEMBERSHIPS_MAX} groups")));
                }
                gid => user.run_as.groups.push(gid),
            }
        }
        smb::check_ids(&user.run_as).map_err(invalid)
    }

    /// Removes a user from groups. If one is the primary group, the built-in group `users` takes its place.
    fn leave(&self, user: &mut LocalUser, groups: &[String]) -> Result<()> {
        for group in groups {
            let gid = self.joinable(group)?;
            if gid == user.run_as.gid {
                if gid == USERS_GID {
                    return Err(invalid("a user cannot leave the group users while that is its primary group"));
                }
                user.run_as.gid = USERS_GID;
            }
            let primary = user.run_as.gid;
            user.run_as.groups.retain(|other| ![gid, primary].contains(other));
            user.is_admin &= gid != ADMINISTRATORS_GID;
        }
        Ok(())
    }

    /// Returns the writes that remove the groups which an account has left from the clients that are pinned to it.
    /// Their records may list those groups too, and would keep the access.
    fn repin(&self, before: &Credentials, after: &Credentials) -> RecordUpdate {
        let has_left = |gid: u32| before.is_in_group(gid) && !after.is_in_group(gid);
        let mut update = RecordUpdate::default();
        let pinned = self.active_roles().filter(|user| is_pinned(&user.value, before.uid));
        for Stored { name, modified, value, .. } in pinned {
            let run_as = value.run_as.clone().map(|Credentials { uid, gid, mut groups }| {
                groups.retain(|gid| !has_left(*gid));
                Credentials { uid, gid: if has_left(gid) { after.gid } else { gid }, groups }
            });
            if run_as != value.run_as {
                update = update.put(name, &User { run_as, ..value.clone() }, Condition::Unchanged(*modified));
            }
        }
        update
    }

    /// Describes an identity for the audit log.
    fn summary(&self, name: &str, user: &LocalUser) -> String {
        let Credentials { uid, gid, groups } = &user.run_as;
        let group_name = |gid: &u32| self.directory.group_name(*gid).unwrap_or_else(|| gid.to_string());
        let groups: Vec<_> = [gid].into_iter().chain(groups).map(group_name).collect();
        format!("{name} as {uid} in {}{}", groups.join(","), if user.is_admin { ", file admin" } else { "" })
    }
}

/// Returns whether all requests with the certificate of `user` run as `uid`.
pub fn is_pinned(user: &User, uid: u32) -> bool {
    user.run_as.as_ref().is_some_and(|ids| ids.uid == uid)
}

/// The remedies for the name of a deleted user or group are options that an import lacks.
fn import_problem(error: ClusterError) -> String {
    match Failure::from(error) {
        Failure { code: ErrorCode::FormerAccount, message, .. } => {
            format!("{message}: create it on its own, under Users, and choose there whether it gets the former files")
        }
        failure => failure.message.to_string(),
    }
}

/// Checks a full name, and returns it without the spaces around it.
fn parse_full_name(text: &str) -> Result<String> {
    if text.chars().count() > FULL_NAME_LENGTH_MAX || text.contains(char::is_control) {
        return Err(invalid(format!("a full name is one line of at most {FULL_NAME_LENGTH_MAX} characters")));
    }
    Ok(text.trim().to_owned())
}

fn check_group_name(name: &str) -> Result<()> {
    let is_allowed = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "._-".contains(letter);
    if name.len() > GROUP_NAME_LENGTH_MAX || !name.starts_with(char::is_alphabetic) || !name.chars().all(is_allowed) {
        return Err(invalid_name(format!(
            "the name of a group has 1 to {GROUP_NAME_LENGTH_MAX} lower-case letters, digits or `._-`, and starts with a letter"
        )));
    }
    if ["root", "nobody", "nogroup", "everyone"].contains(&name) {
        return Err(invalid_name(format!("the name {name} is reserved: choose another")));
    }
    Ok(())
}

fn invalid_name(reason: impl ToString) -> ClusterError {
    invalid_setting(reason).with("setting", "name").into()
}

fn exists(kind: &str, name: &str) -> ClusterError {
    Failure::new(ErrorKind::AlreadyExists, ErrorCode::RecordExists, format!("{kind} {name:?} already exists")).into()
}

pub fn invalid(reason: impl ToString) -> ClusterError {
    invalid_setting(reason).into()
}

/// Like [`invalid`], for a reason that has remedies.
pub fn refused(problem: types::problem::Problem) -> ClusterError {
    wire::refused_setting(problem).into()
}
