//! Keeps a restore from giving back access that has been withdrawn since (docs/restore.md#permissions).
//!
//! A saved inode is compared with its own latest version, and with its *namesake*: another inode that has its name now. The first
//! is trusted, because only its owner or an admin can have changed it. Anyone who may write to the directory can have made the
//! second, so it can only take access away. A file with hard links can have a namesake for each.

mod present;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use cluster::ClusterError;
use namespace::View;
use types::problem::{Problem, Remedy, Text};
use types::{AccessLists, Acl, Attributes, Credentials, Directory, FileKind, Grant, Lin, Permissions, Trustee, text};

pub use self::present::Present;

/// The extended attributes that decide about access.
const ACLS: [&[u8]; 3] = [Acl::ACCESS, Acl::DEFAULT, b"security.NTACL"];
const SET_ID: u32 = 0o6000;
/// The mode bits without which only the owner has access, whatever the ACL says.
pub const SHARED_BITS: u32 = 0o077;
/// The most paths that a job names, and the most users and groups for each.
const NAMED_MAX: usize = 20;

/// One version of an inode.
#[derive(Clone, Debug)]
pub struct Inode {
    /// Its attributes.
    pub file: Attributes,
    /// Its extended attributes, sorted by name.
    pub xattrs: Vec<(Bytes, Bytes)>,
}

impl Inode {
    /// Reads an inode. Performs blocking I/O.
    pub fn read(view: &View, lin: Lin) -> Result<Self, namespace::Failure> {
        Ok(Self { file: view.attributes(lin)?, xattrs: view.xattrs(lin)? })
    }

    /// Like [`Self::read`], but an inode that has been removed since has the permissions that it had at the end.
    pub fn read_final(view: &View, lin: Lin) -> Result<Self, namespace::Failure> {
        let mut inode = Self::read(view, lin)?;
        if let Some(last) = view.final_permissions(lin)? {
            let file = Attributes { mode: last.mode, uid: last.uid, gid: last.gid, ..view.attributes(lin)? };
            let acls = [(Acl::ACCESS, last.access_acl), (Acl::DEFAULT, last.default_acl)];
            let xattrs = acls.into_iter().filter_map(|(name, acl)| Some((Bytes::from_static(name), acl?))).collect();
            inode.adopt(&Self { file, xattrs });
        }
        Ok(inode)
    }

    fn acl(&self) -> Option<Acl> {
        self.xattrs.iter().find(|(name, _)| name == Acl::ACCESS).and_then(|(_, value)| Acl::decode(value))
    }

    /// Takes the owner, group, mode and ACLs of another version. Older content gains no set-ID bit.
    fn adopt(&mut self, other: &Self) {
        let allowed = if self.file.kind == FileKind::Directory { u32::MAX } else { self.file.mode | !SET_ID };
        (self.file.uid, self.file.gid, self.file.mode) = (other.file.uid, other.file.gid, other.file.mode & allowed);
        self.xattrs.retain(|(name, _)| !ACLS.contains(&&name[..]));
        self.xattrs.extend(other.xattrs.iter().filter(|(name, _)| ACLS.contains(&&name[..])).cloned());
        self.xattrs.sort();
    }

    /// Replaces the access ACL and the permission bits, and drops a Windows ACL.
    fn set_acl(&mut self, acl: &Acl) {
        self.file.mode = (self.file.mode & !0o777) | acl.mode();
        self.xattrs.retain(|(name, _)| name == Acl::DEFAULT || !ACLS.contains(&&name[..]));
        self.xattrs.extend((!acl.is_minimal()).then(|| (Bytes::from_static(Acl::ACCESS), acl.encode())));
        self.xattrs.sort();
    }
}

/// An inode's attributes and its access ACL, with any alias expanded.
struct Rights<'a> {
    file: &'a Attributes,
    acl: Acl,
}

impl Rights<'_> {
    /// An owner can give itself any permission, and whoever may execute a file can read it.
    fn of(&self, who: &Credentials) -> Permissions {
        let granted = who.permissions(self.file, Some(&self.acl));
        let reading = Permissions::READ | Permissions::EXECUTE;
        match self.file.kind {
            _ if who.is_root() || who.uid == self.file.uid => Permissions::ALL,
            FileKind::File if granted & reading != Permissions::NONE => granted | reading,
            _ => granted,
        }
    }

    const fn named(&self, trustee: Trustee) -> Trustee {
        match trustee {
            Trustee::Owner => Trustee::User(self.file.uid),
            Trustee::OwningGroup => Trustee::Group(self.file.gid),
            other => other,
        }
    }

    fn trustees(&self) -> BTreeSet<Trustee> {
        self.acl.grants(self.file.mode).iter().map(|grant| self.named(grant.trustee)).collect()
    }
}

/// What a saved inode is restored as.
pub struct Decision {
    /// The inode with the permissions to give it.
    pub inode: Inode,
    /// Those who do not get their former access back.
    pub refused: BTreeSet<Trustee>,
    /// Those who gain access.
    pub admitted: BTreeSet<Trustee>,
}

/// Decides on the permissions of restored inodes.
#[derive(Clone)]
pub struct PermissionCheck {
    pub(crate) lists: Arc<AccessLists>,
    pub(crate) accounts: Arc<Directory>,
    /// Whether the saved permissions are restored in any case, and those who gain are only named.
    pub(crate) may_widen: bool,
}

impl PermissionCheck {
    /// Reads the lists and accounts. `may_widen` stands for `--restore-permissions`. Performs blocking I/O.
    pub fn new(view: &View, may_widen: bool) -> Result<Self, ClusterError> {
        Ok(Self { lists: view.access_lists()?, accounts: cluster::accounts::read_directory(view)?, may_widen })
    }

    /// Compares a saved inode with its latest version, and then with each of its namesakes.
    pub fn decide(&self, saved: Inode, latest: Option<&Inode>, namesakes: &[Inode]) -> Decision {
        let kind = saved.file.kind;
        let is_comparable = |other: &&Inode| other.file.kind == kind && kind != FileKind::Symlink;
        let mut decision = Decision { inode: saved, refused: BTreeSet::new(), admitted: BTreeSet::new() };
        if let Some(latest) = latest.filter(is_comparable) {
            let owner = decision.inode.file.uid;
            let mut gainers = self.gainers(&decision.inode, latest);
            gainers.extend((owner != latest.file.uid && owner != 0).then_some(Trustee::User(owner)));
            self.refuse(&mut decision, gainers, |inode| inode.adopt(latest));
        }
        for namesake in namesakes.iter().filter(is_comparable) {
            let mut gainers = self.gainers(&decision.inode, namesake);
            decision.admitted.extend(gainers.take(&Trustee::User(decision.inode.file.uid)));
            self.refuse(&mut decision, gainers, |inode| self.intersect(inode, namesake));
        }
        decision
    }

    fn refuse(&self, decision: &mut Decision, gainers: BTreeSet<Trustee>, narrow: impl FnOnce(&mut Inode)) {
        if self.may_widen {
            decision.admitted.extend(gainers);
        } else if !gainers.is_empty() {
            narrow(&mut decision.inode);
            decision.refused.extend(gainers);
        }
    }

    fn rights<'a>(&self, inode: &'a Inode) -> Rights<'a> {
        let acl = inode.acl().map_or_else(|| Acl::of_mode(inode.file.mode), |acl| self.lists.expand(acl));
        Rights { file: &inode.file, acl }
    }

    /// Returns those to whom `saved` gives a permission that `current` does not.
    fn gainers(&self, saved: &Inode, current: &Inode) -> BTreeSet<Trustee> {
        let (saved, current) = (self.rights(saved), self.rights(current));
        let mut trustees = &saved.trustees() | &current.trustees();
        trustees.retain(|trustee| {
            let who = self.accounts.representative(*trustee);
            !current.of(&who).contains(saved.of(&who))
        });
        trustees
    }

    /// Gives an inode the entries of its namesake, each limited to what the inode gives to all whom that entry covers.
    fn intersect(&self, inode: &mut Inode, namesake: &Inode) {
        let (saved, current) = (self.rights(inode), self.rights(namesake));
        let entries = current.acl.grants(namesake.file.mode);
        let limited = |&Grant { trustee, permissions }: &Grant| match trustee {
            Trustee::Owner => Grant { trustee, permissions: Permissions::of_bits(saved.file.mode >> 6) },
            _ => Grant { trustee, permissions: permissions & self.assured(&saved, current.named(trustee)) },
        };
        let common: Vec<_> = entries.iter().map(limited).collect();
        if common == entries && inode.file.uid == namesake.file.uid {
            return inode.adopt(namesake);
        }
        let given = |trustee| common.iter().find(|grant| grant.trustee == trustee).map(|grant| grant.permissions);
        if given(Trustee::OwningGroup) != given(Trustee::Everyone) {
            inode.file.gid = namesake.file.gid;
        }
        inode.set_acl(&Acl::from_grants(&common));
    }

    /// Returns the least that a user, any member of a group, or anybody at all may do.
    fn assured(&self, rights: &Rights<'_>, trustee: Trustee) -> Permissions {
        let of = |trustee| rights.of(&self.accounts.representative(trustee));
        let all: Vec<_> = match trustee {
            Trustee::Group(gid) => self.accounts.members(gid).map(|who| rights.of(who)).collect(),
            Trustee::Everyone => rights.trustees().into_iter().map(of).collect(),
            _ => Vec::new(),
        };
        all.into_iter().reduce(|least, other| least & other).unwrap_or_else(|| of(trustee))
    }
}

/// What a job reports about permissions.
#[derive(Clone, Debug, Default)]
pub struct Notes {
    named: Vec<String>,
    count: usize,
    has_refusals: bool,
}

impl Notes {
    /// Names those whom the decision about a path concerns.
    pub fn add(&mut self, check: &PermissionCheck, path: impl Display, decision: &Decision) {
        self.has_refusals |= !decision.refused.is_empty();
        for (trustees, verb) in [(&decision.refused, "is not given back to"), (&decision.admitted, "widens for")] {
            self.count += usize::from(!trustees.is_empty());
            if !trustees.is_empty() && self.named.len() < NAMED_MAX {
                let names = Vec::from_iter(trustees.iter().take(NAMED_MAX).map(|who| check.accounts.describe(*who)));
                let others = if trustees.len() > NAMED_MAX { " and others" } else { "" };
                let line = format!("{:.1024}: access {verb} {}{others}", path.to_string(), names.join(", "));
                self.named.push(line.replace(char::is_control, "?"));
            }
        }
    }

    /// Returns the lines for the job's report.
    pub fn lines(&self) -> Vec<Problem> {
        let rest = (self.count > NAMED_MAX).then(|| text!("likewise for {} more paths", self.count - NAMED_MAX).into());
        let advice = self.has_refusals.then(|| {
            Text::from("access that was withdrawn is not given back by itself")
                .remedy(Remedy::change_permissions())
                .remedy(Remedy::restore_permissions())
        });
        let lines = self.named.iter().map(Problem::opaque).chain(rest).chain(advice);
        lines.map(|line| line.or_code(wire::ErrorCode::Warning)).collect()
    }
}
