//! Updates the metadata of an existing inode to match its source, as `cp -a` and `rsync -aAX` do.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{AttributeChanges, Change, NewInode, XATTR_CAPABILITY, XattrMode};

use crate::Inode;

/// Returns the changes that give `current` the mode, owner and extended attributes (including ACLs) of `wanted`. Times
/// are set later, after all entries exist.
pub fn metadata_changes(current: &Inode, wanted: &NewInode) -> Vec<Change> {
    let lin = current.attributes.lin;
    let mut changes = xattr_changes(current, wanted);
    let attributes = &current.attributes;
    if (attributes.mode, attributes.uid, attributes.gid) != (wanted.mode, wanted.uid, wanted.gid) {
        let NewInode { mode, uid, gid, .. } = *wanted;
        let set = AttributeChanges { mode: Some(mode), uid: Some(uid), gid: Some(gid), ..AttributeChanges::default() };
        changes.push(Change::SetAttributes { lin, changes: set });
        // Setting the owner removes the capabilities of a file.
        if let Some((name, value)) = wanted.xattrs.iter().find(|(name, _)| name == XATTR_CAPABILITY) {
            changes.push(Change::SetXattr { lin, name: name.clone(), value: value.clone(), mode: XattrMode::Any });
        }
    }
    changes
}

/// Removals come first, because the number of extended attributes per inode is limited.
fn xattr_changes(current: &Inode, wanted: &NewInode) -> Vec<Change> {
    let lin = current.attributes.lin;
    let by_name = |xattrs: &[(Bytes, Bytes)]| xattrs.iter().cloned().collect::<BTreeMap<_, _>>();
    let old = by_name(&current.xattrs);
    let new = by_name(&wanted.xattrs);
    let stale = old.keys().filter(|name| !new.contains_key(*name));
    let removed = stale.map(|name| Change::RemoveXattr { lin, name: name.clone() });
    let changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
    let set = changed.map(|(name, value)| Change::SetXattr {
        lin,
        name: name.clone(),
        value: value.clone(),
        mode: XattrMode::Any,
    });
    removed.chain(set).collect()
}

#[cfg(test)]
mod tests {
    use types::{Attributes, FileKind, Lin, Timestamp};

    use super::*;

    const LIN: Lin = Lin(7);

    fn xattrs(pairs: &[(&'static str, &'static str)]) -> Vec<(Bytes, Bytes)> {
        pairs.iter().map(|(name, value)| (Bytes::from(*name), Bytes::from(*value))).collect()
    }

    fn current(mode: u32, pairs: &[(&'static str, &'static str)]) -> Inode {
        let attributes = Attributes {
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
        };
        Inode {
            attributes,
            target: Bytes::new(),
            device: None,
            xattrs: xattrs(pairs),
            last_access: None,
            content: None,
        }
    }

    fn wanted(mode: u32, pairs: &[(&'static str, &'static str)]) -> NewInode {
        NewInode { xattrs: xattrs(pairs), ..NewInode::new(FileKind::Directory, mode) }
    }

    #[test]
    fn equal_metadata_needs_no_changes() {
        let pairs = [("user.a", "1"), ("system.posix_acl_default", "\x02")];
        assert_eq!(metadata_changes(&current(0o755, &pairs), &wanted(0o755, &pairs)), []);
    }

    #[test]
    fn xattrs_are_set_and_removed() {
        let old = current(0o755, &[("user.gone", "x"), ("user.kept", "x"), ("user.other", "x")]);
        let new = wanted(0o755, &[("user.kept", "x"), ("user.new", "y"), ("user.other", "y")]);
        let set = |name: &'static str| Change::SetXattr {
            lin: LIN,
            name: name.into(),
            value: "y".into(),
            mode: XattrMode::Any,
        };
        let stale = Change::RemoveXattr { lin: LIN, name: "user.gone".into() };
        assert_eq!(metadata_changes(&old, &new), [stale, set("user.new"), set("user.other")]);
    }

    #[test]
    fn mode_and_owner_change_together() {
        let changes = AttributeChanges { mode: Some(0o700), uid: Some(0), gid: Some(0), ..AttributeChanges::default() };
        let changed = metadata_changes(&current(0o755, &[]), &wanted(0o700, &[]));
        assert_eq!(changed, [Change::SetAttributes { lin: LIN, changes }]);
    }
}
