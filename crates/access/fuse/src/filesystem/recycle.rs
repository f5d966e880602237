//! Moves the files that a file server's clients delete to their recycle bins (docs/protocols/access.md#homes-and-recycle-bins).
//!
//! Samba's module `recycle` is not used. It trusts any directory that has the bin's name, and deletes a file for good if it cannot
//! create a directory or move the file, as when a quota is full. Here the deletion fails instead.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use fuser::INodeNo;
use rustix::io::Errno;
use types::{Acl, Attributes, Export, FileKind, NAME_LENGTH_MAX, Name, NewInode, Removal, RenameMode};
use vfs::{DirectoryEntry, Node, Requester, Result, View};

use super::State;
use super::homes::{account_name, as_node};

/// `PATH_MAX` allows no deeper path.
const DEPTH_MAX: usize = 2048;
/// Namesakes are numbered up to this. Further ones get their inode number, which saves the search.
const NUMBER_MAX: u64 = 20;
/// In bytes, with the dot.
const EXTENSION_LENGTH_MAX: usize = 16;

/// A directory on the way to a file.
struct Step {
    name: Name,
    node: Node,
}

/// Where a directory is.
struct Place {
    /// The directory that holds the bins: the share's root, or a home.
    top: Node,
    /// The way from there, without `top`.
    path: Vec<Step>,
}

impl State {
    /// Removes a name, unless the share has recycle bins and its file is worth keeping.
    pub(super) async fn remove(&self, directory: INodeNo, name: Name, expect: Removal) -> Result<()> {
        let parent = self.node(directory)?;
        let name = self.stored_name(parent, &name).await?;
        let may_keep = expect == Removal::NotDirectory && self.has_bins.load(Ordering::Relaxed) && !is_temporary(&name);
        if may_keep && Box::pin(self.recycle(directory, &name)).await? {
            return Ok(());
        }
        self.change(None, self.vfs.remove(parent, name, expect)).await
    }

    /// Fails if an entry is the directory of the recycle bins. Under another name, nothing would empty them.
    pub(super) async fn check_may_rename(&self, parent: Node, name: &Name) -> Result<()> {
        if self.may_hold_bins(name) && self.is_for_bins(&self.vfs.lookup(parent, name).await?.attributes, 0).await? {
            return Err(Errno::ACCESS.into());
        }
        Ok(())
    }

    /// Returns whether listings leave an entry out, because it is the directory of the recycle bins. A user who selects everything
    /// and deletes it would otherwise delete the bin too, with the files that have just arrived there.
    /// Further down, it is that of another share or a copy, and would keep its directory from being removed.
    pub(super) async fn is_unlisted(&self, directory: INodeNo, entry: &DirectoryEntry) -> Result<bool> {
        let is_top = || self.place_of(directory).is_ok_and(|place| place.path.is_empty());
        if !self.may_hold_bins(&entry.name) || entry.node.view != View::Head || !is_top() {
            return Ok(false);
        }
        match Box::pin(self.is_for_bins(&entry.attributes, 0)).await {
            // It has just been removed.
            Err(error) if error.0 == Errno::STALE => Ok(true),
            result => result,
        }
    }

    fn may_hold_bins(&self, name: &Name) -> bool {
        self.has_bins.load(Ordering::Relaxed) && name.as_bytes() == Export::RECYCLE_BINS.as_bytes()
    }

    async fn mark_of(&self, directory: Node) -> Result<Option<Bytes>> {
        as_node(self.vfs.find_xattr(directory, Export::RECYCLE_MARK)).await
    }

    /// Moves a file to the caller's bin. Returns false if it is in a bin already, or if its removal loses no data.
    async fn recycle(&self, directory: INodeNo, name: &Name) -> Result<bool> {
        let parent = self.node(directory)?;
        if parent.view != View::Head {
            return Err(Errno::ROFS.into());
        }
        let file = self.vfs.lookup(parent, name).await?.attributes;
        let place = self.place_of(directory)?;
        if as_node(Box::pin(self.is_in_bin(&place))).await? {
            return Ok(false);
        }
        let requester = Requester::current();
        let uid = requester.as_ref().and_then(Requester::user).unwrap_or(0);
        let target = as_node(Box::pin(self.prepare_bin(&place, uid))).await?;
        let rename = || Box::pin(self.move_to_free_name((parent, name), target, &file));
        match rename().await {
            Err(error) if error.0 == Errno::XDEV && file.nlink > 1 => return Ok(false),
            // The file is below another access list. The cluster finds that only after it has allowed the removal.
            Err(error) if error.0 == Errno::XDEV => {
                Requester::scope_of(requester.and_then(Requester::unconfined), rename()).await?;
            }
            moved => moved?,
        }
        Ok(true)
    }

    /// Goes by the names under which the kernel has found the directories.
    fn place_of(&self, mut directory: INodeNo) -> Result<Place> {
        let mut path = Vec::new();
        while directory != INodeNo::ROOT {
            let location = self.inodes.location(directory).filter(|_| path.len() < DEPTH_MAX).ok_or(Errno::STALE)?;
            let parent = self.numbers.number(location.parent)?;
            if self.has_homes_in(parent) {
                break;
            }
            path.push(Step { name: location.name, node: self.node(directory)? });
            directory = parent;
        }
        path.reverse();
        Ok(Place { top: self.node(directory)?, path })
    }

    async fn is_in_bin(&self, place: &Place) -> Result<bool> {
        match place.path.first().filter(|step| step.name.as_bytes() == Export::RECYCLE_BINS.as_bytes()) {
            Some(step) => self.is_for_bins(&self.vfs.stat(step.node).await?.attributes, 0).await,
            None => Ok(false),
        }
    }

    /// Returns whether a node has created a directory for the recycle bins, and it still has that owner.
    async fn is_for_bins(&self, directory: &Attributes, owner: u32) -> Result<bool> {
        let mark = self.mark_of(Node::head(directory.lin)).await?;
        Ok(mark.is_some() && directory.kind == FileKind::Directory && directory.uid == owner)
    }

    /// Returns the counterpart of a directory in a user's bin, after creating what is missing.
    async fn prepare_bin(&self, place: &Place, uid: u32) -> Result<Node> {
        let directory = |uid, mode| NewInode { uid, ..NewInode::new(FileKind::Directory, mode) };
        let name = Name::new(Export::RECYCLE_BINS).map_err(|_| Errno::INVAL)?;
        let bins = self.prepare_directory(place.top, &name, directory(0, 0o755)).await?;
        let name = self.bin_names.get_or_insert_async(&uid, account_name(uid)).await?;
        let mut current = self.prepare_directory(bins, &name, directory(uid, 0o700)).await?;
        let own_alias = self.alias_of(place.top).await?;
        for step in &place.path {
            let mut inode = self.counterpart(step.node).await?;
            // The access list of a nested export grants nothing in the bin, so only an owner could enter.
            if self.alias_of(step.node).await?.is_some_and(|alias| Some(alias) != own_alias) {
                inode.uid = uid;
            }
            current = self.prepare_directory(current, &step.name, inode).await?;
        }
        Ok(current)
    }

    /// Returns the alias of the access list to which a directory's ACL refers, if it does.
    async fn alias_of(&self, directory: Node) -> Result<Option<u32>> {
        Ok(self
            .vfs
            .find_xattr(directory, Acl::ACCESS)
            .await?
            .as_deref()
            .and_then(Acl::decode)
            .and_then(|acl| acl.alias()))
    }

    /// Describes a directory with the owner and permissions of `original`, so that one which is moved back is as it was. Whoever
    /// could delete from the original can therefore move files into the counterpart and out of it.
    async fn counterpart(&self, original: Node) -> Result<NewInode> {
        let Attributes { mode, uid, gid, .. } = self.vfs.stat(original).await?.attributes;
        let mut inode = NewInode { uid, gid, ..NewInode::new(FileKind::Directory, mode) };
        for name in [Acl::ACCESS, Acl::DEFAULT] {
            let Some(acl) = self.vfs.find_xattr(original, name).await?.as_deref().and_then(Acl::decode) else {
                continue;
            };
            inode.xattrs.push((Bytes::from_static(name), acl.encode()));
        }
        Ok(inode)
    }

    /// Returns a directory that a node has created as `inode` describes. Whatever else has its name is renamed: it may be a
    /// trap, the bin of a former user, or the counterpart of a directory whose permissions have changed since.
    async fn prepare_directory(&self, parent: Node, name: &Name, mut inode: NewInode) -> Result<Node> {
        let owner = inode.uid;
        // The mark records the permissions that were asked for, since inheritance may give the directory others.
        let mut mark = format!("{} {:o}", inode.gid, inode.mode).into_bytes();
        mark.extend(inode.xattrs.iter().flat_map(|(name, value)| name.iter().chain(value)));
        match self.vfs.lookup(parent, name).await {
            Ok(found)
                if self.is_for_bins(&found.attributes, owner).await?
                    && self.mark_of(found.node).await?.as_deref() == Some(&mark[..]) =>
            {
                return Ok(found.node);
            }
            Ok(found) => Box::pin(self.move_to_free_name((parent, name), parent, &found.attributes)).await?,
            Err(error) if error.0 == Errno::NOENT => {}
            Err(error) => return Err(error),
        }
        inode.xattrs.push((Bytes::from_static(Export::RECYCLE_MARK), mark.into()));
        let created = self.create_as_node(parent, name, inode).await?;
        self.expire_name(self.numbers.number(parent)?, name.clone());
        if self.is_for_bins(&created.attributes, owner).await? { Ok(created.node) } else { Err(Errno::BUSY.into()) }
    }

    /// Moves `file` into the directory `target`, and numbers it if its name is taken there.
    async fn move_to_free_name(&self, (parent, name): (Node, &Name), target: Node, file: &Attributes) -> Result<()> {
        let first = if parent == target { 2 } else { 1 };
        for number in (first..=NUMBER_MAX).chain([file.lin.0]) {
            let new_name = Name::new(numbered(name.as_bytes(), number)).map_err(|_| Errno::NAMETOOLONG)?;
            let rename = self.vfs.rename((parent, name.clone()), (target, new_name.clone()), RenameMode::NoReplace);
            match self.change(None, rename).await {
                Err(error) if error.0 == Errno::EXIST => continue,
                renamed => renamed?,
            };
            self.expire_name(self.numbers.number(target)?, new_name);
            return Ok(());
        }
        Err(Errno::EXIST.into())
    }
}

/// Returns whether a name is that of a lock file, temporary file or cache of Office, LibreOffice, Explorer or Finder.
fn is_temporary(name: &Name) -> bool {
    let name = name.as_bytes().to_ascii_lowercase();
    name.starts_with(b"~$")
        || name.starts_with(b".~lock.")
        || name.ends_with(b".tmp")
        || name == b"thumbs.db"
        || name == b".ds_store"
}

/// Returns a name like `plan (2).txt`, which is shortened if necessary. The first keeps its name.
fn numbered(name: &[u8], number: u64) -> Vec<u8> {
    if number == 1 {
        return name.to_vec();
    }
    let dot = name.iter().rposition(|byte| *byte == b'.');
    let dot = dot.filter(|dot| *dot > 0 && name.len() - dot <= EXTENSION_LENGTH_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let suffix = [format!(" ({number})").as_bytes(), extension].concat();
    let starts_character = |index: &usize| stem.get(*index).is_none_or(|byte| byte & 0xc0 != 0x80);
    let length = (0..=stem.len().min(NAME_LENGTH_MAX - suffix.len())).rfind(starts_character).unwrap_or(0);
    [stem.split_at(length).0, &suffix].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_name_keeps_its_extension_and_fits() {
        let text = |name: &str, number| String::from_utf8(numbered(name.as_bytes(), number)).unwrap();
        assert_eq!(
            [text("a.b.txt", 1), text("a.b.txt", 2), text(".profile", 3)],
            ["a.b.txt", "a.b (2).txt", ".profile (3)"]
        );
        assert_eq!(text(&format!("{}.txt", "ü".repeat(125)), 2), format!("{} (2).txt", "ü".repeat(123)));
    }
}
