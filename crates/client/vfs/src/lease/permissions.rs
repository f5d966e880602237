//! The permission checks for a logged change. The rules are those of [`Credentials`], which the cluster applies too.

use types::{Acl, Attributes, Change, Credentials, Lin, Name, Timestamp};

use super::tree::{Entry, LeasedTree};

impl LeasedTree {
    /// Gives a change the owner and mode that `who` is entitled to set. Returns `None` unless the cluster is certain to permit
    /// it. `acl_of` returns an inode's access ACL, or `None` if that is unknown.
    pub fn authorize(
        &self,
        who: &Credentials,
        change: &mut Change,
        acl_of: impl Fn(&Attributes) -> Option<Option<Acl>>,
        now: Timestamp,
    ) -> Option<()> {
        let change_entry = |parent: Lin, name: &Name| {
            let directory = self.attributes(parent)?;
            let existing = match self.entry(parent, name) {
                Entry::Present { lin, .. } => Some(self.attributes(lin)?),
                Entry::Absent => None,
                Entry::Unknown => return None,
            };
            who.check_entry_change(directory, acl_of(directory)?.as_ref(), existing).ok()
        };
        match change {
            Change::Create(create) => {
                change_entry(create.parent, &create.name)?;
                who.prepare_inode(self.attributes(create.parent)?, &mut create.inode).ok()
            }
            Change::Link { lin, parent, name } => {
                let file = self.attributes(*lin)?;
                who.check_link(file, acl_of(file)?.as_ref()).ok().and(change_entry(*parent, name))
            }
            Change::Remove { parent, name, .. } => change_entry(*parent, name),
            Change::Rename(rename) => {
                change_entry(rename.from_parent, &rename.from_name).and(change_entry(rename.to_parent, &rename.to_name))
            }
            Change::SetAttributes { lin, changes } => {
                // Whether anyone else may set a time depends on the leader's clock when the change arrives.
                let sets_time = changes.atime.or(changes.mtime).is_some();
                let file = self.attributes(*lin).filter(|file| !sets_time || who.owns(file))?;
                who.prepare_attributes(file, acl_of(file)?.as_ref(), changes, now).ok()
            }
            Change::SetXattr { lin, name, value, .. } => {
                let file = self.attributes(*lin)?;
                who.check_xattr_change(file, acl_of(file)?.as_ref(), name, Some(value)).ok()
            }
            Change::Lock { lin, .. } => {
                let file = self.attributes(*lin)?;
                who.may_open(file, acl_of(file)?.as_ref()).then_some(())
            }
            Change::Unlock { .. } => Some(()),
            _ => None,
        }
    }
}
