//! Plans changes of the blocklist: the record of the users who are denied all files and their roles, for example during a
//! ransomware attack.

use cluster::accounts::actor_filter;
use namespace::SessionState;
use types::problem::{Problem, Remedy, Span};
use types::{Action, BlockedUser, Blocklist, Credentials, Principal, RecordUpdate, User, UserRole, text};

use super::account::Account;
use super::catalog::{Catalog, unknown};
use super::plan::{invalid, refused};
use crate::Result;

/// Returns whether a session belongs to a mount with an admin's rights. Such a mount needs no export, and without one
/// it ignores the blocklist.
pub fn is_admin_mount(session: &SessionState) -> bool {
    matches!(session.owner, Some(Principal::Admin(_) | Principal::User(_)))
        && session.label.starts_with(vfs::MOUNT_LABEL)
}

impl Catalog {
    /// Returns the blocklist entry for `name`, which may be that of an account or a certificate, or a UID.
    pub fn blocked_user(&self, name: &str) -> Result<BlockedUser> {
        let filter = actor_filter(&self.directory, name, "")?;
        // The directory ignores case, but roles of earlier releases may differ from another account only in that.
        if self.active_role(name).is_some() && filter.client.as_deref().is_some_and(|spelling| spelling != name) {
            return Ok(BlockedUser { name: name.to_owned(), uid: None, since: self.now });
        }
        // Root and nobody cannot be blocked: mounts and SMB servers make their own requests as these UIDs, so a block
        // would stop them for all their users.
        let Some(uid) = filter.uid.filter(|uid| ![0, Credentials::NOBODY.uid].contains(uid)) else {
            return match self.role(name) {
                Some(_) => Ok(BlockedUser { name: name.to_owned(), uid: None, since: self.now }),
                None if filter.uid.is_some() => Err(refused(
                    text!(
                        "user {} is shared by all hosts, and cannot be blocked: block the host's \
             certificate, or its address",
                        Span::user(name)
                    )
                    .remedy(Remedy::block_host()),
                )),
                None => Err(self.directory.require_uid(name).err().unwrap_or_else(|| unknown("user", name)).into()),
            };
        };
        // An entry also blocks the client certificate of the same name. So prefer the certificate's name, which for a
        // domain user lacks the domain prefix.
        let certificate = filter.client.filter(|client| self.role(client).is_some());
        let account = self.directory.credentials(uid).and_then(|_| self.directory.user_name(uid));
        let name = certificate.or(account).unwrap_or_else(|| uid.to_string());
        Ok(BlockedUser { name, uid: Some(uid), since: self.now })
    }

    /// Returns the writes that block a user. If the user is blocked already, the entry keeps its original time.
    pub fn blocking(&self, name: &str) -> Result<RecordUpdate> {
        let user = self.blocked_user(name)?;
        self.check_other_admin(&user.name)?;
        let mut list = self.blocklist.clone();
        list.own.insert(user.name.clone());
        if list.add(user.clone()) && list.users.len() > Blocklist::USERS_MAX {
            let text = format!("at most {} users can be blocked: unblock one first", Blocklist::USERS_MAX);
            return Err(invalid(text));
        }
        Ok(self.put_blocklist(RecordUpdate::default(), &list).audited(Action::BlockUser, user.name))
    }

    /// Fails if `name` is the only admin who can still sign in.
    fn check_other_admin(&self, name: &str) -> Result<()> {
        let is_usable = |account: &&Account| {
            let admin = account.active_role(self.now).filter(|user| user.value.role == UserRole::Admin);
            let has_certificate = |user: &User| user.keys.iter().any(|key| key.expires > self.now);
            admin.is_some_and(|admin| admin.value.login.is_some() || has_certificate(&admin.value))
                && !self.blocklist.has_name(&account.name)
        };
        if self.accounts.values().filter(is_usable).map(|account| account.name.as_str()).eq([name]) {
            return Err(refused(text!("user {} is the last admin", Span::user(name)).remedy(Remedy::create_admin())));
        }
        Ok(())
    }

    pub fn unblocking(&self, name: &str) -> Result<RecordUpdate> {
        let list = self.without_block(name)?;
        Ok(self.put_blocklist(RecordUpdate::default(), &list).audited(Action::UnblockUser, name))
    }

    /// Returns the blocklist without the entries of a user, who need no longer exist.
    pub fn without_block(&self, name: &str) -> Result<Blocklist> {
        let listed = self.blocklist.find(None, Some(name)).cloned();
        let user = listed.map_or_else(|| self.blocked_user(name), Ok)?;
        let mut list = self.blocklist.clone();
        list.users.retain(|other| other.name != user.name && (user.uid.is_none() || other.uid != user.uid));
        list.own.retain(|name| list.users.iter().any(|other| other.name == *name));
        Ok(list)
    }

    /// Adds to `update` the write that takes a deleted account's name off the blocklist, so that a new account can use
    /// it. The UID stays blocked, since hosts and client certificates may still act as it.
    pub fn free_blocked_name(&self, update: RecordUpdate, name: &str) -> RecordUpdate {
        if !self.blocklist.has_name(name) {
            return update;
        }
        let mut list = self.blocklist.clone();
        list.free_name(name);
        self.put_blocklist(update, &list)
    }

    pub fn put_blocklist(&self, update: RecordUpdate, list: &Blocklist) -> RecordUpdate {
        update.put(Blocklist::NAME, list, self.blocklist_version)
    }

    /// Returns a warning for each way in which a blocked user may still reach files, with the command that closes it.
    pub fn limits_of_block(&self, user: &BlockedUser, has_nfs: bool, admin_mounts: &[SessionState]) -> Vec<Problem> {
        let name = &user.name;
        let mut warnings = Vec::new();
        if self.active_role(name).is_some_and(|user| user.role == UserRole::Admin) {
            let text = text!("what {} has created as an admin stays valid", Span::user(name));
            warnings.push(text.remedy(Remedy::show_user_access(name)).remedy(Remedy::revoke_with_creations(name)));
        }
        let mut others = self.active_roles().filter(|other| other.name != *name).map(|other| &other.value);
        let has_unpinned = others.any(|other| other.role == UserRole::Client && other.run_as.is_none());
        if user.uid.is_some() && (has_nfs || has_unpinned) {
            let text = text!(
                "a host with NFS, or with a certificate without {}, can assert another UID: block \
             any that {} controls",
                Span::setting("run-as"),
                Span::user(name)
            );
            warnings.push(text.remedy(Remedy::block_host()));
        }
        if let (Some(_), [first, others @ ..]) = (user.uid, admin_mounts) {
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            let label = format!("{:?}{more}", first.label);
            warnings.push(
                text!(
                    "an admin's mount without {} ignores blocks: if {} can use {}, unmount it, or mount \
             an export instead",
                    Span::setting("export"),
                    Span::user(name),
                    label
                )
                .into(),
            );
        }
        warnings
    }
}
