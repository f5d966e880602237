//! Plans changes of the blocklist: the record of the users who are denied all access to files, for example during a
//! ransomware attack.

use cluster::ClusterError;
use cluster::accounts::actor_filter;
use namespace::SessionState;
use types::{Action, BlockedUser, Blocklist, Credentials, Principal, RecordUpdate, UserRole};

use super::catalog::{Catalog, unknown};
use super::plan::invalid;

/// Returns whether a session belongs to a mount with an admin's rights. Such a mount needs no export, and without one
/// it ignores the blocklist.
pub fn is_admin_mount(session: &SessionState) -> bool {
    matches!(session.owner, Some(Principal::Admin(_) | Principal::User(_)))
        && session.label.starts_with(vfs::MOUNT_LABEL)
}

impl Catalog {
    /// Returns the blocklist entry for `name`, which may be that of an account or a client certificate, or a UID.
    pub fn blocked_user(&self, name: &str) -> Result<BlockedUser, ClusterError> {
        let filter = actor_filter(&self.directory, name, "")?;
        // Root and nobody cannot be blocked: mounts and SMB servers make their own requests as these UIDs, so a block
        // would stop them for all their users.
        let Some(uid) = filter.uid.filter(|uid| ![0, Credentials::NOBODY.uid].contains(uid)) else {
            return match self.role(name).map(|user| user.value.role) {
                Some(UserRole::Client) => Ok(BlockedUser { name: name.to_owned(), uid: None, since: self.now }),
                Some(role) => Err(invalid(format!(
                    "user {name} has only the role {role}, which a block does not end: use `holdfast user revoke {name}`"
                ))),
                None if filter.uid.is_some() => Err(invalid(format!(
                    "user {name} is shared by all hosts, and cannot be blocked: block the host's certificate, or use \
                     `holdfast export update EXPORT --block ADDRESS`"
                ))),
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
    pub fn blocking(&self, name: &str) -> Result<RecordUpdate, ClusterError> {
        let user = self.blocked_user(name)?;
        let mut list = self.blocklist.clone();
        if !list.users.iter().any(|other| other.name == user.name && other.uid == user.uid) {
            if list.users.len() >= Blocklist::USERS_MAX {
                let text = format!("at most {} users can be blocked: unblock one first", Blocklist::USERS_MAX);
                return Err(invalid(text));
            }
            list.users.push(user.clone());
        }
        Ok(self.put_blocklist(RecordUpdate::default(), &list).audited(Action::BlockUser, user.name))
    }

    pub fn unblocking(&self, name: &str) -> Result<RecordUpdate, ClusterError> {
        let list = self.without_block(name)?;
        Ok(self.put_blocklist(RecordUpdate::default(), &list).audited(Action::UnblockUser, name))
    }

    /// Returns the blocklist without the entries of a user, who need no longer exist.
    pub fn without_block(&self, name: &str) -> Result<Blocklist, ClusterError> {
        let listed = self.blocklist.find(None, Some(name)).cloned();
        let user = listed.map_or_else(|| self.blocked_user(name), Ok)?;
        let mut list = self.blocklist.clone();
        list.users.retain(|other| other.name != user.name && (user.uid.is_none() || other.uid != user.uid));
        Ok(list)
    }

    /// Adds to `update` the write that takes a deleted account's name off the blocklist, so that a new account can use
    /// it. The UID stays blocked, since hosts and client certificates may still act as it.
    pub fn free_blocked_name(&self, update: RecordUpdate, name: &str) -> RecordUpdate {
        if self.blocklist.find(None, Some(name)).is_none() {
            return update;
        }
        let renamed = |user: &BlockedUser| match user.name == name {
            true => user.uid.map(|uid| BlockedUser { name: uid.to_string(), ..user.clone() }),
            false => Some(user.clone()),
        };
        self.put_blocklist(update, &Blocklist { users: self.blocklist.users.iter().filter_map(renamed).collect() })
    }

    fn put_blocklist(&self, update: RecordUpdate, list: &Blocklist) -> RecordUpdate {
        update.put(Blocklist::NAME, list, self.blocklist_version)
    }

    /// Returns a warning for each way in which a blocked user may still reach files, with the command that closes it.
    pub fn limits_of_block(&self, user: &BlockedUser, has_nfs: bool, admin_mounts: &[SessionState]) -> Vec<String> {
        let name = &user.name;
        let mut warnings = Vec::new();
        if let Some(role) = self.active_role(name).map(|user| user.role).filter(|role| *role != UserRole::Client) {
            warnings.push(format!("user {name} keeps the role {role}: end it with `holdfast user revoke {name}`"));
        }
        let mut others = self.active_roles().filter(|other| other.name != *name).map(|other| &other.value);
        let has_unpinned = others.any(|other| other.role == UserRole::Client && other.run_as.is_none());
        if user.uid.is_some() && (has_nfs || has_unpinned) {
            warnings.push(format!(
                "a host with NFS, or with a certificate without --run-as, can assert another UID: if {name} controls one, \
                 also run `holdfast export update EXPORT --block ADDRESS`"
            ));
        }
        if let (Some(_), [first, others @ ..]) = (user.uid, admin_mounts) {
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            warnings.push(format!(
                "an admin's mount without --export ignores blocks: if {name} can use {:?}{more}, unmount it, or mount it \
                 with --export",
                first.label
            ));
        }
        warnings
    }
}
