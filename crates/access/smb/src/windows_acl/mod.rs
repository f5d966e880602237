//! Windows ACLs, as a view of the POSIX ACLs that the cluster enforces (docs/protocols/access.md#smb).
//!
//! Samba keeps a file's Windows ACL in `security.NTACL`, and with `ignore system acls` relies on nothing else. The server's mounts
//! answer for that attribute. Reading it gives the stored value while that agrees with the POSIX ACLs, and otherwise one derived
//! from them. Writing it sets the POSIX ACLs too, or fails if they cannot express it.

#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod ndr;
mod rights;
mod show;
mod sid;
#[cfg(test)]
mod tests;
mod translate;

use std::collections::BTreeSet;
use std::sync::Arc;

use types::{Credentials, Trustee};
use vfs::{AclUpdate, FileAcls, Vfs, WindowsAcls};

use self::ndr::{DACL_PROTECTED, Descriptor};
use self::rights::{CHANGE_PERMISSIONS, INHERIT_ONLY, Scope, specific};
use self::show::View;
use self::sid::{Identity, Sids};
use self::translate::{Refusal, Translator, trustees_of};

/// Makes the mounts of `vfs` translate Windows ACLs. A later call replaces the domain.
pub fn install(vfs: &Vfs, domain_sid: Option<&str>) {
    vfs.translate_windows_acls(Arc::new(Sids::new(domain_sid)));
}

/// Returns whether the Windows ACL that clients see lets a user other than the owner change it, or take ownership. No POSIX ACL
/// can express that, so only Samba honours it.
pub fn grants_control(file: &FileAcls, domain_sid: Option<&str>, who: &Credentials) -> bool {
    let sids = Sids::new(domain_sid);
    let view = View { sids: &sids, file };
    let Some(dacl) = view.descriptor().dacl else { return true };
    let is_member = |identity: Identity| match identity {
        Identity::Everyone => true,
        Identity::User(uid) => who.uid == uid,
        Identity::Group(gid) => who.is_in_group(gid),
        Identity::Domain(id) => who.uid == id || who.is_in_group(id),
        Identity::CreatorOwner | Identity::CreatorGroup | Identity::OwnerRights => false,
    };
    let mut undecided = CHANGE_PERMISSIONS;
    for ace in &dacl.aces {
        if ace.flags & INHERIT_ONLY == 0 && sids.identity(&ace.sid).is_some_and(is_member) {
            if !ace.is_deny && specific(ace.mask) & undecided != 0 {
                return true;
            }
            undecided &= !specific(ace.mask);
        }
    }
    false
}

impl WindowsAcls for Sids {
    fn show(&self, file: &FileAcls) -> Option<Vec<u8>> {
        let [owner, group] = [Identity::User(file.uid), Identity::Group(file.gid)].map(|identity| self.sid(identity));
        View { sids: self, file }.descriptor().encode(&owner, &group)
    }

    fn ambiguous_ids(&self, file: &FileAcls, value: &[u8]) -> Vec<u32> {
        let known: BTreeSet<_> = trustees_of(file).collect();
        let is_known = |id| known.contains(&Trustee::User(id)) || known.contains(&Trustee::Group(id));
        let aces = Descriptor::decode(value).and_then(|new| new.dacl).map(|dacl| dacl.aces).unwrap_or_default();
        let ids = aces.iter().filter_map(|ace| match self.identity(&ace.sid) {
            Some(Identity::Domain(id)) if !is_known(id) => Some(id),
            _ => None,
        });
        ids.collect()
    }

    fn translate(&self, file: &FileAcls, value: &[u8], users: &[u32]) -> Result<Option<AclUpdate>, String> {
        let new = Descriptor::decode(value).ok_or_else(|| Refusal::Unsupported.to_string())?;
        let view = View { sids: self, file };
        // Recent versions of macOS send a DACL without entries, which would lock everyone out. Whoever means that disables
        // inheritance too.
        let is_empty = new.dacl.as_ref().is_some_and(|dacl| dacl.aces.is_empty());
        if (is_empty && new.control & DACL_PROTECTED == 0) || view.is_implied(&new) {
            return Ok(None);
        }
        let rights = Translator::new(self, file, users).translate(&new).map_err(|refusal| refusal.to_string())?;
        Ok(Some(AclUpdate {
            is_protected: new.control & DACL_PROTECTED != 0,
            access: Scope::Access.acl(file, &rights.access),
            default: rights.default.map(|default| Scope::Default.acl(file, &default)),
        }))
    }
}
