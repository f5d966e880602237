//! Describes a file's ACL, and explains what it lets a user do.

use bytes::Bytes;
use namespace::View;
use types::{ADMINISTRATORS_GID, Acl, Credentials, Directory, Export, Grant, Lin, Permissions, SmbDomain, Subject};
use vfs::{FileAcls, WINDOWS_ACL};
use wire::v1;

use super::edit::entry;
use super::{Acls, Walk};
use crate::Result;

const WRITE_SEARCH: Permissions = Permissions::of_bits(3);

pub fn describe(directory: &Directory, acls: &Acls) -> v1::FileAcl {
    let named = |id: u32, name: Option<String>| Some(v1::NamedId { id, name: name.unwrap_or_else(|| id.to_string()) });
    let entries = |grants: Vec<Grant>| -> Vec<v1::AclEntry> {
        grants.into_iter().map(|grant| entry(directory, grant, acls.is_executable())).collect()
    };
    v1::FileAcl {
        owner: named(acls.file.uid, directory.user_name(acls.file.uid)),
        group: named(acls.file.gid, directory.group_name(acls.file.gid)),
        entries: entries(acls.grants()),
        inheritable: entries(acls.inheritable().unwrap_or_default()),
        has_windows_acl: acls.has_windows_acl,
        follows_access_list: acls.follows_list,
    }
}

/// A file or directory on a path.
struct Step {
    path: Vec<u8>,
    acls: Acls,
}

/// What is needed to decide what one user may do with a file: the user's credentials, the export, and the ACLs along
/// the path. [`View::permits`] decides, and the ACLs only explain its answer.
struct Inquiry<'a> {
    directory: &'a Directory,
    view: &'a View,
    subject: Subject,
    export: Option<Export>,
    /// The directories from the export's root down to the file's parent.
    above: Vec<Step>,
    file: Step,
    /// Whether the file's Windows ACL lets the user change its permissions over SMB.
    has_control: bool,
}

/// Reports whether `user` may read, edit, create, rename, delete and change the permissions at `path`, and why. The
/// user is assumed to come through the innermost export that contains the file, or from `/` if none does. A refusal names the
/// other exports that allow the action.
pub fn check_access(view: &View, directory: &Directory, path: &[u8], user: &str) -> Result<v1::AccessReport> {
    let uid = directory.require_uid(user)?;
    let who = directory.credentials(uid).unwrap_or_else(|| Credentials::new(uid, Credentials::NOBODY.gid));
    let walk = Walk::existing(view, path)?;
    let exports = view.records::<Export>()?.into_iter().map(|stored| stored.value);
    let mut exports: Vec<_> = exports.filter(|export| depth_of(&walk, export).is_some()).collect();
    exports.sort_by_key(|export| (depth_of(&walk, export), !export.read_only));
    let through = |export| verdicts_through(view, directory, &walk, export, who.clone());
    let mut verdicts = through(exports.pop())?;
    if let Some(reason) = refusal_of_account(view, directory, uid)? {
        for verdict in &mut verdicts {
            verdict.allowed = false;
            verdict.entry = None;
            reason.clone_into(&mut verdict.reason);
        }
        return Ok(v1::AccessReport { verdicts });
    }
    for export in exports {
        let exception = format!(", but export {:?} allows it", export.name);
        for (verdict, other) in verdicts.iter_mut().zip(through(Some(export))?) {
            if other.allowed && !verdict.allowed {
                verdict.reason.push_str(&exception);
            }
        }
    }
    Ok(v1::AccessReport { verdicts })
}

/// Returns how far down a path an export's directory is, if it is on it.
fn depth_of(walk: &Walk, export: &Export) -> Option<usize> {
    walk.lins.iter().position(|lin| *lin == export.root)
}

fn verdicts_through(
    view: &View,
    directory: &Directory,
    walk: &Walk,
    export: Option<Export>,
    who: Credentials,
) -> Result<Vec<v1::AccessVerdict>> {
    let top = export.as_ref().and_then(|export| depth_of(walk, export)).unwrap_or(0);
    let step = |depth, lin| Acls::read(view, lin).map(|acls| Step { path: walk.path(depth), acls });
    let depth = walk.lins.len() - 1;
    let above = walk.lins.iter().enumerate().take(depth).skip(top);
    let above = above.map(|(depth, lin)| step(depth, *lin)).collect::<Result<_, _>>()?;
    let who = if export.as_ref().is_some_and(|export| export.root_squash) { who.squashed() } else { who };
    let file = step(depth, walk.last())?;
    let is_share = export.as_ref().is_some_and(|export| export.smb_address.is_some());
    let has_control = is_share && file.acls.has_windows_acl && windows_acl_grants_control(view, &file.acls, &who)?;
    let unexported = Export { root: Lin::ROOT, root_squash: false, ..Export::default() };
    let subject = export.as_ref().unwrap_or(&unexported).subject(who);
    Inquiry { directory, view, subject, export, above, file, has_control }.verdicts()
}

/// Returns why the nodes refuse a UID before they look at any file, if they do.
fn refusal_of_account(view: &View, directory: &Directory, uid: u32) -> Result<Option<&'static str>> {
    if directory.retired_uids().contains(&uid) {
        return Ok(Some("the account has been deleted or disabled"));
    }
    Ok(cluster::accounts::blocklist(view)?.find(Some(uid), None).map(|_| "the user is blocked"))
}

fn windows_acl_grants_control(view: &View, acls: &Acls, who: &Credentials) -> Result<bool> {
    let Acls { file, access, default, .. } = acls;
    let file = FileAcls {
        is_directory: acls.is_directory(),
        mode: file.mode,
        uid: file.uid,
        gid: file.gid,
        access: access.clone().unwrap_or_else(|| Acl::of_mode(file.mode)),
        default: default.clone(),
        windows: Some(view.xattr(file.lin, &Bytes::from_static(WINDOWS_ACL))?),
    };
    let domain = view.records::<SmbDomain>()?.pop();
    Ok(smb::grants_control(&file, domain.as_ref().map(|domain| domain.value.sid.as_str()), who))
}

impl Inquiry<'_> {
    fn verdicts(&self) -> Result<Vec<v1::AccessVerdict>> {
        let is_directory = self.file.acls.is_directory();
        let container = self.above.last().filter(|_| !is_directory).unwrap_or(&self.file);
        let edit = if is_directory { WRITE_SEARCH } else { Permissions::WRITE };
        let verdicts = [
            ("read", self.judge(&self.file, Permissions::READ, "needs read permission")?),
            ("edit", self.judge(&self.file, edit, "needs write permission")?),
            ("create", self.judge(container, WRITE_SEARCH, "needs write permission on the directory")?),
            ("rename", self.removal()?),
            ("delete", self.removal()?),
            ("change-permissions", self.obstacle(Permissions::WRITE)?.unwrap_or_else(|| self.ownership())),
        ];
        let name =
            |(action, verdict): (&str, v1::AccessVerdict)| v1::AccessVerdict { action: action.to_owned(), ..verdict };
        Ok(verdicts.into_iter().map(name).collect())
    }

    /// Returns the denial that applies whatever the file's own permissions are: an access list, a directory above it that the
    /// user cannot enter or, for a change, a read-only export.
    fn obstacle(&self, wanted: Permissions) -> Result<Option<v1::AccessVerdict>> {
        let lists = self.view.access_lists()?;
        for step in self.above.iter().chain([&self.file]) {
            match lists.limit(step.acls.file.lin, &self.subject) {
                limit if limit.contains(wanted) => {}
                Permissions::NONE => return Ok(Some(ruling(step, false, "the access list does not admit the user"))),
                _ => return Ok(Some(ruling(step, false, "the access list lets the user only read"))),
            }
        }
        for step in &self.above {
            if !self.view.permits(&self.subject, step.acls.file.lin, Permissions::EXECUTE)? {
                return Ok(Some(self.by_entry(step, Permissions::EXECUTE, false, "cannot enter this directory")));
            }
        }
        let export = self.export.as_ref().filter(|export| export.read_only && wanted.contains(Permissions::WRITE));
        Ok(export.map(|export| ruling(&self.file, false, &format!("export {:?} is read-only", export.name))))
    }

    fn judge(&self, step: &Step, wanted: Permissions, reason: &str) -> Result<v1::AccessVerdict> {
        let is_read_only = self.subject.read_only && wanted.contains(Permissions::WRITE);
        let allowed = !is_read_only && self.view.permits(&self.subject, step.acls.file.lin, wanted)?;
        let obstacle = if allowed { None } else { self.obstacle(wanted)? };
        Ok(obstacle.unwrap_or_else(|| self.by_entry(step, wanted, allowed, reason)))
    }

    fn by_entry(&self, step: &Step, wanted: Permissions, allowed: bool, reason: &str) -> v1::AccessVerdict {
        let grant = self.subject.credentials.deciding_grant(&step.acls.file, step.acls.access.as_ref(), wanted);
        let entry = Some(entry(self.directory, grant, step.acls.is_executable()));
        v1::AccessVerdict { entry, ..ruling(step, allowed, reason) }
    }

    fn removal(&self) -> Result<v1::AccessVerdict> {
        let Some(parent) = self.above.last() else { return Ok(ruling(&self.file, false, "it is the top directory")) };
        let verdict = self.judge(parent, WRITE_SEARCH, "needs write permission on the directory")?;
        if verdict.allowed && self.subject.credentials.check_sticky(&parent.acls.file, &self.file.acls.file).is_err() {
            return Ok(ruling(parent, false, "the directory's sticky bit allows it only to the owner"));
        }
        Ok(self.obstacle(Permissions::WRITE)?.unwrap_or(verdict))
    }

    fn ownership(&self) -> v1::AccessVerdict {
        let trusts_admins =
            self.export.as_ref().is_some_and(|export| !export.root_squash && export.smb_address.is_some());
        if self.subject.credentials.owns(&self.file.acls.file) {
            ruling(&self.file, true, "the owner and root may")
        } else if trusts_admins && self.subject.credentials.is_in_group(ADMINISTRATORS_GID) {
            ruling(&self.file, true, "a file admin acts as root, but only over SMB")
        } else if self.has_control {
            ruling(&self.file, true, "the Windows ACL allows it, but only over SMB")
        } else {
            ruling(&self.file, false, "only the owner may")
        }
    }
}

/// Returns a verdict that rests on a rule, such as ownership or the sticky bit, instead of on an ACL entry.
fn ruling(step: &Step, allowed: bool, reason: &str) -> v1::AccessVerdict {
    v1::AccessVerdict { allowed, path: step.path.clone().into(), reason: reason.to_owned(), ..Default::default() }
}
