//! Windows ACLs, as a view of the POSIX ACLs that the cluster enforces (docs/protocols/access.md#smb).
//!
//! Samba keeps a file's Windows ACL in `security.NTACL`, and with `ignore system acls` relies on nothing else. The server's mounts
//! answer for that attribute. Reading it gives the stored value while that agrees with the POSIX ACLs, and otherwise one derived
//! from them. Writing it sets the POSIX ACLs too, or fails if they cannot express it.

#[cfg(feature = "fuzzing")]
#[path = "../../tests/internal/fuzzing.rs"]
pub mod fuzzing;
mod ndr;
mod rights;
mod show;
mod sid;
#[cfg(test)]
mod tests;
mod translate;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::process::Command;
use types::{Credentials, Trustee};
use vfs::{AclUpdate, FileAcls, Requester, Vfs, WindowsAcls};

use self::ndr::{Ace, DACL_PROTECTED, Descriptor};
use self::rights::{CHANGE_PERMISSIONS, INHERIT_ONLY, Scope, specific};
use self::show::View;
use self::sid::{Identity, Sid, Sids};
use self::translate::{Refusal, Translator, trustees_of};
use crate::open_files::in_time;
use crate::sandbox::run;
use crate::settings::Settings;

/// How many unknown SIDs are remembered, so that each is logged once.
const REPORTED_MAX: usize = 1024;
/// `SidTypeUser`, `SidTypeDeletedAccount` and `SidTypeUnknown` (MS-LSAT, section 2.2.13), as `wbinfo` prints them.
const TYPES_WITHOUT_MEMBERS: [&str; 3] = ["1", "6", "8"];

/// Makes the mounts of `vfs` translate Windows ACLs. A later call replaces the settings.
pub fn install(vfs: &Vfs, settings: &Settings) {
    vfs.translate_windows_acls(Arc::new(ServerAcls::new(settings.domain_sid(), settings.admin_uids())));
}

/// The translation of Windows ACLs for one server.
struct ServerAcls {
    sids: Sids,
    /// The UIDs of those who act as root in some share.
    admins: BTreeSet<u32>,
    /// The unknown SIDs that have been logged.
    reported: Mutex<BTreeSet<Sid>>,
}

impl ServerAcls {
    fn new(domain_sid: Option<&str>, admins: BTreeSet<u32>) -> Self {
        Self { sids: Sids::new(domain_sid), admins, reported: Mutex::default() }
    }

    /// Recent versions of macOS send a DACL without entries, which would lock everyone out. Whoever means that disables
    /// inheritance too, or may be a file admin who copies a server.
    fn is_empty_by_mistake(&self, new: &Descriptor) -> bool {
        let may_be_admin = |relay: vfs::Relay| relay.uid.is_none_or(|uid| self.admins.contains(&uid));
        new.dacl.as_ref().is_some_and(|dacl| dacl.aces.is_empty())
            && new.control & DACL_PROTECTED == 0
            && !Requester::current().and_then(|requester| requester.relay).is_some_and(may_be_admin)
    }

    fn report_unknown_sids(&self, new: &Descriptor) {
        let aces = new.dacl.iter().flat_map(|dacl| &dacl.aces);
        for Ace { sid, .. } in aces.filter(|ace| self.sids.identity(&ace.sid).is_none()) {
            let mut reported = self.reported.lock();
            if reported.len() < REPORTED_MAX && reported.insert(sid.clone()) {
                tracing::warn!(
                    "a Windows ACL names {sid}, which is no account of the cluster or its domain, and so may allow less \
                     than on Windows: see docs/windows.md"
                );
            }
        }
    }

    fn domain_id(&self, sid: &Sid) -> Option<u32> {
        if let Some(Identity::Domain(id)) = self.sids.identity(sid) { Some(id) } else { None }
    }

    /// Parses the lines `SID -> NAME TYPE` of `wbinfo --lookup-sids`, and returns the IDs of those that are no groups.
    fn parse_users(&self, answer: &str) -> Vec<u32> {
        let user = |line: &str| {
            let id = self.domain_id(&Sid::parse(line.split_once(" -> ")?.0)?)?;
            TYPES_WITHOUT_MEMBERS.contains(&line.rsplit_once(' ')?.1).then_some(id)
        };
        answer.lines().filter_map(user).collect()
    }
}

fn entries_of(value: &[u8]) -> Vec<Ace> {
    Descriptor::decode(value).and_then(|new| new.dacl).map(|dacl| dacl.aces).unwrap_or_default()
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

impl WindowsAcls for ServerAcls {
    fn show(&self, file: &FileAcls) -> Option<Vec<u8>> {
        let [owner, group] =
            [Identity::User(file.uid), Identity::Group(file.gid)].map(|identity| self.sids.sid(identity));
        View { sids: &self.sids, file }.descriptor().encode(&owner, &group)
    }

    fn ambiguous_ids(&self, file: &FileAcls, value: &[u8]) -> Vec<u32> {
        let known: BTreeSet<_> = trustees_of(file).collect();
        let is_known = |id| known.contains(&Trustee::User(id)) || known.contains(&Trustee::Group(id));
        entries_of(value).iter().filter_map(|ace| self.domain_id(&ace.sid)).filter(|id| !is_known(*id)).collect()
    }

    fn denied_users<'a>(&'a self, value: &'a [u8]) -> Pin<Box<dyn Future<Output = Vec<u32>> + Send + 'a>> {
        let denials = entries_of(value).into_iter().filter(|ace| ace.is_deny && self.domain_id(&ace.sid).is_some());
        let sids: Vec<_> = denials.map(|ace| ace.sid.to_string()).collect();
        Box::pin(async move {
            if sids.is_empty() {
                return Vec::new();
            }
            // Without a controller, every SID would be unknown.
            let mut command = Command::new("wbinfo");
            command.args(["--ping-dc", "--lookup-sids", &sids.join(","), "--ping-dc"]);
            command.stdin(Stdio::null()).kill_on_drop(true);
            self.parse_users(&in_time(run("look up SIDs", &mut command)).await.unwrap_or_default())
        })
    }

    fn translate(&self, file: &FileAcls, value: &[u8], users: &[u32]) -> Result<Option<AclUpdate>, String> {
        let new = Descriptor::decode(value).ok_or_else(|| Refusal::Unsupported.to_string())?;
        let view = View { sids: &self.sids, file };
        if self.is_empty_by_mistake(&new) || view.is_implied(&new) {
            return Ok(None);
        }
        let rights = Translator::new(&self.sids, file, users).translate(&new).map_err(|refusal| refusal.to_string())?;
        self.report_unknown_sids(&new);
        Ok(Some(AclUpdate {
            is_protected: new.control & DACL_PROTECTED != 0,
            access: Scope::Access.acl(file, &rights.access),
            default: rights.default.map(|default| Scope::Default.acl(file, &default)),
        }))
    }
}
