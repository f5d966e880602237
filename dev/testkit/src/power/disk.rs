//! An in-memory file system that tracks which changes are durable.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use runtime::Seed;

use super::FsError;
use super::file::{FileBody, PAGE};
use super::names::{Entries, Names, Step};
use super::survival::Survival;

/// Identifies a file or directory. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InodeNumber(pub u64);

/// The root directory.
pub const ROOT: InodeNumber = InodeNumber(1);

#[derive(Clone, Debug)]
struct Node {
    /// Permission bits.
    mode: u16,
    /// The kernel's references, which keep an unlinked inode alive.
    references: u64,
    /// `None` for a directory.
    body: Option<FileBody>,
}

/// The result of `stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// Whether it is a directory.
    pub is_directory: bool,
    /// Permission bits.
    pub mode: u16,
    /// Length in bytes.
    pub length: u64,
    /// Allocated pages.
    pub pages: u64,
    /// Number of hard links.
    pub names: usize,
}

/// What a rename does if the target exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    /// Replace the target.
    Replace,
    /// Fail with `EEXIST`.
    Fail,
}

/// The health of the simulated device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceState {
    /// Reads and writes succeed.
    Healthy,
    /// Reads succeed and all changes fail, as after a file system remounts a failed disk read-only.
    ReadOnly,
    /// Reads and syncs fail. Writes still succeed into the page cache.
    Failed,
}

/// A simulated disk. Clones are cheap because they share pages.
#[derive(Clone, Debug)]
pub struct Disk {
    nodes: BTreeMap<InodeNumber, Node>,
    names: Names,
    next: u64,
    capacity_pages: u64,
    syncs: u64,
    device_state: DeviceState,
}

impl Disk {
    /// Creates an empty disk.
    pub fn new(capacity_bytes: u64) -> Self {
        let root = Node { mode: 0o755, references: 0, body: None };
        let nodes = BTreeMap::from([(ROOT, root)]);
        let capacity_pages = capacity_bytes / PAGE;
        Self { nodes, names: Names::default(), next: 2, capacity_pages, syncs: 0, device_state: DeviceState::Healthy }
    }

    /// Simulates device failure or recovery.
    pub fn set_device_state(&mut self, device_state: DeviceState) {
        self.device_state = device_state;
    }

    /// Checks that the disk is writable, as opening a file for writing does.
    pub fn check_writable(&self) -> Result<(), FsError> {
        if self.device_state == DeviceState::ReadOnly { Err(FsError::ReadOnly) } else { Ok(()) }
    }

    /// Returns the disk as it could be after a power loss now. `seed` decides which unsynced changes survive.
    pub fn after_power_loss(&self, seed: &Seed) -> Self {
        let names = self.names.after_power_loss(seed, |number| self.directory(number).is_ok());
        let mut left = Self { names, ..self.clone() };
        let survival = Survival::draw(seed);
        for node in left.nodes.values_mut() {
            node.references = 0;
            node.body = node.body.as_ref().map(|body| body.after_power_loss(&survival));
        }
        left.names.forget_unreachable(ROOT);
        left.forget_unreachable();
        left
    }

    /// Returns the number of successful syncs.
    pub fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Returns the total and free space, in 4 KiB pages.
    pub fn space(&self) -> (u64, u64) {
        (self.capacity_pages, self.capacity_pages.saturating_sub(self.used()))
    }

    /// Looks up a name in a directory.
    pub fn lookup(&self, parent: InodeNumber, name: &OsStr) -> Result<InodeNumber, FsError> {
        self.directory(parent)?;
        self.names.get(parent, name).ok_or(FsError::NotFound)
    }

    /// Returns an inode's attributes.
    pub fn status(&self, number: InodeNumber) -> Result<Status, FsError> {
        let node = self.node(number)?;
        let (length, pages) = node.body.as_ref().map_or((0, 0), |body| (body.length(), body.pages()));
        Ok(Status {
            is_directory: node.body.is_none(),
            mode: node.mode,
            length,
            pages,
            names: self.names.count(number),
        })
    }

    /// Lists a directory.
    pub fn list(&self, directory: InodeNumber) -> Result<Entries, FsError> {
        self.directory(directory)?;
        Ok(self.names.of(directory).cloned().unwrap_or_default())
    }

    /// Creates an empty file.
    pub fn create(&mut self, parent: InodeNumber, name: &OsStr, mode: u16) -> Result<InodeNumber, FsError> {
        self.create_node(parent, name, Node { mode, references: 0, body: Some(FileBody::default()) })
    }

    /// Creates a directory.
    pub fn create_directory(&mut self, parent: InodeNumber, name: &OsStr, mode: u16) -> Result<InodeNumber, FsError> {
        self.create_node(parent, name, Node { mode, references: 0, body: None })
    }

    fn create_node(&mut self, parent: InodeNumber, name: &OsStr, node: Node) -> Result<InodeNumber, FsError> {
        self.check_free(parent, name)?;
        let number = InodeNumber(self.next);
        self.next += 1;
        self.step(Step::one(parent, name, Some(number)))?;
        self.nodes.insert(number, node);
        Ok(number)
    }

    /// Creates a hard link.
    pub fn link(&mut self, number: InodeNumber, parent: InodeNumber, name: &OsStr) -> Result<(), FsError> {
        self.body(number)?;
        self.check_free(parent, name)?;
        self.step(Step::one(parent, name, Some(number)))
    }

    /// Unlinks a file.
    pub fn unlink(&mut self, parent: InodeNumber, name: &OsStr) -> Result<(), FsError> {
        self.body(self.lookup(parent, name)?)?;
        self.step(Step::one(parent, name, None))
    }

    /// Removes an empty directory.
    pub fn remove_directory(&mut self, parent: InodeNumber, name: &OsStr) -> Result<(), FsError> {
        self.check_empty(self.lookup(parent, name)?)?;
        self.step(Step::one(parent, name, None))
    }

    /// Renames an entry. Relies on the kernel to reject moving a directory below itself.
    pub fn rename(
        &mut self,
        from: (InodeNumber, &OsStr),
        to: (InodeNumber, &OsStr),
        on_conflict: OnConflict,
    ) -> Result<(), FsError> {
        let moved = self.lookup(from.0, from.1)?;
        match self.lookup(to.0, to.1) {
            Err(FsError::NotFound) => {}
            Err(error) => return Err(error),
            Ok(_) if on_conflict == OnConflict::Fail => return Err(FsError::Exists),
            Ok(same) if same == moved => return Ok(()),
            Ok(replaced) if self.directory(moved).is_ok() => self.check_empty(replaced)?,
            Ok(replaced) => self.body(replaced).map(drop)?,
        }
        self.step(Step::one(from.0, from.1, None).and(to.0, to.1, Some(moved)))
    }

    /// Reads a range of a file.
    pub fn read(&self, number: InodeNumber, offset: u64, length: u64) -> Result<Vec<u8>, FsError> {
        match self.device_state {
            DeviceState::Healthy | DeviceState::ReadOnly => Ok(self.body(number)?.read(offset, length)),
            DeviceState::Failed => Err(FsError::Io),
        }
    }

    /// Writes to a file, entirely or not at all.
    pub fn write(&mut self, number: InodeNumber, offset: u64, bytes: &[u8]) -> Result<(), FsError> {
        let new = self.body(number)?.new_pages(offset, bytes.len() as u64);
        if new > self.space().1 {
            return Err(FsError::NoSpace);
        }
        self.body_mut(number)?.write(offset, bytes);
        Ok(())
    }

    /// Punches a hole.
    pub fn punch(&mut self, number: InodeNumber, offset: u64, length: u64) -> Result<(), FsError> {
        self.body_mut(number)?.punch(offset, length);
        Ok(())
    }

    /// Sets a file's length.
    pub fn resize(&mut self, number: InodeNumber, length: u64) -> Result<(), FsError> {
        self.body_mut(number)?.resize(length);
        Ok(())
    }

    /// Sets permission bits.
    pub fn set_mode(&mut self, number: InodeNumber, mode: u16) -> Result<(), FsError> {
        self.nodes.get_mut(&number).ok_or(FsError::NotFound)?.mode = mode;
        Ok(())
    }

    /// Makes a file's content and length, or a directory's entries, durable.
    ///
    /// # Errors
    /// The inode does not exist, or the device is not healthy. Later syncs do not persist the affected pages unless
    /// they are rewritten.
    pub fn sync(&mut self, number: InodeNumber) -> Result<(), FsError> {
        let body = &mut self.nodes.get_mut(&number).ok_or(FsError::NotFound)?.body;
        if self.device_state != DeviceState::Healthy {
            body.iter_mut().for_each(FileBody::drop_unsynced);
            return Err(FsError::Io);
        }
        match body {
            Some(body) => body.sync(),
            None => {
                self.names.sync(number);
                self.forget_unreachable();
            }
        }
        self.syncs += 1;
        Ok(())
    }

    /// Takes a reference to an inode, which keeps it alive after it is unlinked.
    pub fn retain(&mut self, number: InodeNumber) -> Result<(), FsError> {
        self.nodes.get_mut(&number).ok_or(FsError::NotFound)?.references += 1;
        Ok(())
    }

    /// Drops `count` references from [`Disk::retain`], and frees the inode if nothing else keeps it.
    pub fn release(&mut self, number: InodeNumber, count: u64) {
        let Some(node) = self.nodes.get_mut(&number) else { return };
        node.references = node.references.saturating_sub(count);
        if node.references == 0 && self.names.count(number) == 0 {
            self.forget_unreachable();
        }
    }

    fn node(&self, number: InodeNumber) -> Result<&Node, FsError> {
        self.nodes.get(&number).ok_or(FsError::NotFound)
    }

    fn body(&self, number: InodeNumber) -> Result<&FileBody, FsError> {
        self.node(number)?.body.as_ref().ok_or(FsError::IsDirectory)
    }

    fn step(&mut self, step: Step) -> Result<(), FsError> {
        self.check_writable()?;
        self.names.step(step);
        Ok(())
    }

    fn body_mut(&mut self, number: InodeNumber) -> Result<&mut FileBody, FsError> {
        self.check_writable()?;
        self.nodes.get_mut(&number).ok_or(FsError::NotFound)?.body.as_mut().ok_or(FsError::IsDirectory)
    }

    fn directory(&self, number: InodeNumber) -> Result<(), FsError> {
        match self.node(number)?.body {
            None => Ok(()),
            Some(_) => Err(FsError::NotDirectory),
        }
    }

    fn check_free(&self, parent: InodeNumber, name: &OsStr) -> Result<(), FsError> {
        match self.lookup(parent, name) {
            Ok(_) => Err(FsError::Exists),
            Err(FsError::NotFound) => self.directory(parent),
            Err(error) => Err(error),
        }
    }

    fn check_empty(&self, number: InodeNumber) -> Result<(), FsError> {
        self.directory(number)?;
        match self.names.of(number).is_none_or(Entries::is_empty) {
            true => Ok(()),
            false => Err(FsError::NotEmpty),
        }
    }

    fn used(&self) -> u64 {
        self.nodes.values().filter_map(|node| node.body.as_ref()).map(FileBody::pages).sum()
    }

    /// Frees inodes that are unreferenced, unlinked, and cannot be relinked by a power loss.
    fn forget_unreachable(&mut self) {
        let referenced = self.names.referenced();
        self.nodes.retain(|number, node| *number == ROOT || node.references > 0 || referenced.contains(number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> &OsStr {
        OsStr::new(text)
    }

    /// Replaces a file by write and rename, syncing only the steps listed in `synced`.
    fn replace(disk: &mut Disk, bytes: &[u8], synced: &[&str]) {
        let new = disk.create(ROOT, name("new"), 0o644).unwrap();
        disk.write(new, 0, bytes).unwrap();
        if synced.contains(&"file") {
            disk.sync(new).unwrap();
        }
        disk.rename((ROOT, name("new")), (ROOT, name("file")), OnConflict::Replace).unwrap();
        if synced.contains(&"directory") {
            disk.sync(ROOT).unwrap();
        }
    }

    /// Returns every content of `file` that a power loss may leave.
    fn outcomes(disk: &Disk) -> Vec<Option<Vec<u8>>> {
        let left = (0..200).map(|seed| {
            let left = disk.after_power_loss(&Seed::fixed(seed));
            left.lookup(ROOT, name("file")).ok().map(|file| left.read(file, 0, 100).unwrap())
        });
        let mut left: Vec<_> = left.collect();
        left.sort();
        left.dedup();
        left
    }

    #[test]
    fn synced_replace_leaves_old_or_new_file() {
        let mut disk = Disk::new(1 << 20);
        replace(&mut disk, b"old", &["file", "directory"]);
        assert_eq!(outcomes(&disk), [Some(b"old".to_vec())]);
        replace(&mut disk, b"new!", &["file"]);
        assert_eq!(outcomes(&disk), [Some(b"new!".to_vec()), Some(b"old".to_vec())]);
    }

    #[test]
    fn unsynced_replace_can_lose_both() {
        let mut disk = Disk::new(1 << 20);
        replace(&mut disk, b"old", &["file", "directory"]);
        replace(&mut disk, b"new!", &["directory"]);
        assert!(outcomes(&disk).contains(&Some(Vec::new())), "{:?}", outcomes(&disk));
    }

    #[test]
    fn full_disk_rejects_writes_and_frees_durably_removed_files() {
        let mut disk = Disk::new(2 * PAGE);
        let file = disk.create(ROOT, name("file"), 0o644).unwrap();
        assert_eq!(disk.write(file, 0, &[1; 3 * PAGE as usize]), Err(FsError::NoSpace));
        disk.write(file, 0, &[1; 2 * PAGE as usize]).unwrap();
        disk.write(file, 5, b"in place").unwrap();
        assert_eq!(disk.space(), (2, 0));
        disk.unlink(ROOT, name("file")).unwrap();
        disk.sync(ROOT).unwrap();
        assert_eq!(disk.space(), (2, 2));
    }

    #[test]
    fn last_reference_frees_removed_file() {
        let mut disk = Disk::new(PAGE);
        let file = disk.create(ROOT, name("file"), 0o644).unwrap();
        disk.retain(file).unwrap();
        disk.write(file, 0, b"kept").unwrap();
        disk.unlink(ROOT, name("file")).unwrap();
        disk.sync(ROOT).unwrap();
        assert_eq!(disk.read(file, 0, 4).unwrap(), b"kept");
        disk.release(file, 1);
        assert_eq!(disk.space(), (1, 1));
    }

    #[test]
    fn power_loss_leaves_tree_without_leaks() {
        let mut disk = Disk::new(1 << 20);
        let moved = disk.create_directory(ROOT, name("a"), 0o755).unwrap();
        disk.sync(ROOT).unwrap();
        for (from, to) in [("a", "b"), ("b", "c")] {
            disk.rename((ROOT, name(from)), (ROOT, name(to)), OnConflict::Fail).unwrap();
        }
        let new = disk.create_directory(ROOT, name("new"), 0o755).unwrap();
        let file = disk.create(new, name("file"), 0o644).unwrap();
        disk.write(file, 0, b"in a directory that may lose its name").unwrap();
        disk.sync(file).unwrap();
        disk.sync(new).unwrap();

        let mut listed = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let left = disk.after_power_loss(&Seed::fixed(seed));
            let names: Vec<_> = left.list(ROOT).unwrap().into_keys().collect();
            assert_eq!(left.status(moved).unwrap().names, 1, "{names:?}");
            let has_new = left.lookup(ROOT, name("new")).is_ok();
            assert_eq!((left.status(file).is_ok(), left.space().1 < left.space().0), (has_new, has_new));
            listed.insert(names);
        }
        assert_eq!(listed.len(), 6, "one of three names, with the new directory or without: {listed:?}");
    }

    #[test]
    fn namespace_follows_posix() {
        let mut disk = Disk::new(1 << 20);
        let directory = disk.create_directory(ROOT, name("d"), 0o755).unwrap();
        let file = disk.create(directory, name("f"), 0o644).unwrap();
        assert_eq!(disk.create(directory, name("f"), 0o644), Err(FsError::Exists));
        assert_eq!(disk.create(file, name("x"), 0o644), Err(FsError::NotDirectory));
        assert_eq!(disk.remove_directory(ROOT, name("d")), Err(FsError::NotEmpty));
        assert_eq!(disk.unlink(ROOT, name("d")), Err(FsError::IsDirectory));
        disk.link(file, ROOT, name("g")).unwrap();
        assert_eq!(disk.status(file).unwrap().names, 2);
        assert_eq!(disk.rename((ROOT, name("g")), (directory, name("f")), OnConflict::Fail), Err(FsError::Exists));
        assert_eq!(disk.rename((ROOT, name("g")), (ROOT, name("d")), OnConflict::Replace), Err(FsError::IsDirectory));
        assert_eq!(disk.rename((ROOT, name("d")), (ROOT, name("g")), OnConflict::Replace), Err(FsError::NotDirectory));
        disk.unlink(directory, name("f")).unwrap();
        disk.remove_directory(ROOT, name("d")).unwrap();
        assert_eq!(disk.list(ROOT).unwrap().len(), 1);
    }
}
