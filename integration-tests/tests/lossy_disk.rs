//! A disk of a node that loses its power, or fails.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use lossyfs::{Mount, MountError};
use runtime::Seed;
use tempfile::TempDir;
use testkit::power::{Disk, Medium, Number, ROOT};

/// Far more than is written: it is memory only as far as it is used, and the nodes keep a reserve.
const DISK_BYTES: u64 = 8 << 30;

/// One disk of a node, mounted beside the directory of the cluster, which must be removable while it is mounted.
pub struct LossyDisk {
    // Dropped first: the directory goes when nothing is mounted there any more.
    mount: Option<Mount>,
    dir: TempDir,
}

impl LossyDisk {
    pub fn new() -> Result<Self, MountError> {
        let dir = tempfile::Builder::new().prefix("holdfast-lossy-").tempdir().unwrap();
        let mount = Mount::new(Disk::new(DISK_BYTES), dir.path())?;
        Ok(Self { mount: Some(mount), dir })
    }

    /// Where it is mounted.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Makes it fail below what runs on it, or work again.
    pub fn set_medium(&self, medium: Medium) {
        self.mount.as_ref().unwrap().set_medium(medium);
    }

    /// What is left of the disk takes its place.
    pub fn lose_power(&mut self, seed: &Seed) {
        let mount = self.mount.take().unwrap();
        let left = mount.disk().after_power_loss(seed);
        mount.unmount().unwrap();
        self.mount = Some(Mount::new(left.clone(), self.dir.path()).unwrap());
        assert_lists(self.dir.path(), &left, ROOT);
    }
}

/// The daemons find by listings what a crash has left, so those have to show what is left, and nothing else.
fn assert_lists(dir: &Path, disk: &Disk, directory: Number) {
    let left = disk.list(directory).unwrap();
    let listed: BTreeSet<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(listed.iter().eq(left.keys()), "{}: {listed:?} and not {left:?}", dir.display());
    for (name, number) in left {
        let (path, is_directory) = (dir.join(name), disk.status(number).unwrap().is_directory);
        assert_eq!(path.metadata().unwrap().is_dir(), is_directory, "{}", path.display());
        if is_directory {
            assert_lists(&path, disk, number);
        }
    }
}
