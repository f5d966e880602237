//! Updates the metadata of an existing inode to match its source, as `cp -a` and `rsync -aAX` do.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{AttributeChanges, Attributes, Change, NewInode, XATTR_CAPABILITY, XattrMode};

/// Returns the changes that give the inode `current`, which has the extended attributes `xattrs`, the mode, owner and
/// extended attributes (including ACLs) of `wanted`. Times are set later, after all entries exist.
pub fn metadata_changes(current: &Attributes, xattrs: &[(Bytes, Bytes)], wanted: &NewInode) -> Vec<Change> {
    let lin = current.lin;
    let set_xattr = |(name, value): (Bytes, Bytes)| Change::SetXattr { lin, name, value, mode: XattrMode::Any };
    let old: BTreeMap<_, _> = xattrs.iter().cloned().collect();
    let new: BTreeMap<_, _> = wanted.xattrs.iter().cloned().collect();
    // Removals come first, because the number of extended attributes per inode is limited.
    let stale = old.keys().filter(|name| !new.contains_key(*name));
    let mut changes: Vec<_> = stale.map(|name| Change::RemoveXattr { lin, name: name.clone() }).collect();
    changes.extend(new.into_iter().filter(|(name, value)| old.get(name) != Some(value)).map(set_xattr));
    let NewInode { mode, uid, gid, .. } = *wanted;
    if (current.mode, current.uid, current.gid) != (mode, uid, gid) {
        let set = AttributeChanges { mode: Some(mode), uid: Some(uid), gid: Some(gid), ..AttributeChanges::default() };
        changes.push(Change::SetAttributes { lin, changes: set });
        // Setting the owner removes the capabilities of a file.
        changes.extend(wanted.xattrs.iter().find(|(name, _)| name == XATTR_CAPABILITY).cloned().map(set_xattr));
    }
    changes
}

#[cfg(test)]
mod tests {
    use types::{FileKind, Lin, Timestamp};

    use super::*;

    const LIN: Lin = Lin(7);

    fn xattrs(pairs: &[(&'static str, &'static str)]) -> Vec<(Bytes, Bytes)> {
        pairs.iter().map(|(name, value)| (Bytes::from(*name), Bytes::from(*value))).collect()
    }

    fn current(mode: u32) -> Attributes {
        Attributes {
            lin: LIN,
            kind: FileKind::Directory,
            mode,
            uid: 0,
            gid: 0,
            nlink: 2,
            size: 0,
            allocated: 0,
            atime: Timestamp::default(),
            mtime: Timestamp::default(),
            ctime: Timestamp::default(),
            revision: types::Revision(0),
            xattrs: 0,
        }
    }

    fn wanted(mode: u32, pairs: &[(&'static str, &'static str)]) -> NewInode {
        NewInode { xattrs: xattrs(pairs), ..NewInode::new(FileKind::Directory, mode) }
    }

    #[test]
    fn equal_metadata_needs_no_changes() {
        let pairs = [("user.a", "1"), ("system.posix_acl_default", "\x02")];
        assert_eq!(metadata_changes(&current(0o755), &xattrs(&pairs), &wanted(0o755, &pairs)), []);
    }

    #[test]
    fn xattrs_are_set_and_removed() {
        let old = xattrs(&[("user.gone", "x"), ("user.kept", "x"), ("user.other", "x")]);
        let new = wanted(0o755, &[("user.kept", "x"), ("user.new", "y"), ("user.other", "y")]);
        let set = |name: &'static str| Change::SetXattr {
            lin: LIN,
            name: name.into(),
            value: "y".into(),
            mode: XattrMode::Any,
        };
        let stale = Change::RemoveXattr { lin: LIN, name: "user.gone".into() };
        assert_eq!(metadata_changes(&current(0o755), &old, &new), [stale, set("user.new"), set("user.other")]);
    }

    #[test]
    fn mode_and_owner_change_together() {
        let changes = AttributeChanges { mode: Some(0o700), uid: Some(0), gid: Some(0), ..AttributeChanges::default() };
        let changed = metadata_changes(&current(0o755), &[], &wanted(0o700, &[]));
        assert_eq!(changed, [Change::SetAttributes { lin: LIN, changes }]);
    }
}
