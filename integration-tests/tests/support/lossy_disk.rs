//! A mounted disk that can fail or lose power.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use lossyfs::{Mount, MountError};
use runtime::Seed;
use tempfile::TempDir;
use testkit::power::{DeviceState, Disk, InodeNumber, ROOT};

/// Generous, because nodes reserve free space. Only written data uses memory.
const DISK_BYTES: u64 = 8 << 30;

/// A node's disk. It is mounted outside the cluster directory, so that the latter can be removed while it is mounted.
pub struct LossyDisk {
    // Declared first, so that it is unmounted before the directory is removed.
    mount: Option<Mount>,
    dir: TempDir,
}

impl LossyDisk {
    pub fn new() -> Result<Self, MountError> {
        let dir = tempfile::Builder::new().prefix("holdfast-lossy-").tempdir().unwrap();
        let mount = Mount::new(Disk::new(DISK_BYTES), dir.path())?;
        Ok(Self { mount: Some(mount), dir })
    }

    /// Returns the mount point.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Switches the disk between healthy, read-only and failing.
    pub fn set_state(&self, state: DeviceState) {
        self.mount.as_ref().unwrap().set_device_state(state);
    }

    /// Makes every request hang until the result is dropped.
    pub fn stall(&self) -> impl Drop {
        self.mount.as_ref().unwrap().stall()
    }

    /// Simulates a power loss and remounts what survives.
    pub fn lose_power(&mut self, seed: &Seed) {
        let mount = self.mount.take().unwrap();
        let surviving = mount.disk().after_power_loss(seed);
        mount.unmount().unwrap();
        self.mount = Some(Mount::new(surviving.clone(), self.dir.path()).unwrap());
        assert_listing_matches(self.dir.path(), &surviving, ROOT);
    }
}

/// Checks that directory listings match the surviving state exactly, since crash recovery relies on them.
fn assert_listing_matches(dir: &Path, disk: &Disk, directory: InodeNumber) {
    let surviving = disk.list(directory).unwrap();
    let listed: BTreeSet<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(listed.iter().eq(surviving.keys()), "{}: listed {listed:?}, expected {surviving:?}", dir.display());
    for (name, number) in surviving {
        let path = dir.join(name);
        let is_directory = disk.status(number).unwrap().is_directory;
        assert_eq!(path.metadata().unwrap().is_dir(), is_directory, "{}", path.display());
        if is_directory {
            assert_listing_matches(&path, disk, number);
        }
    }
}
