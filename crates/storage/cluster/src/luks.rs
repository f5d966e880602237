//! Finds out from sysfs whether a directory is on LUKS, also through stacks of LVM, md and partitions.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use types::VolumeId;

/// Real stacks have a few layers.
const DEPTH_MAX: usize = 16;

/// Looks at each directory once, so that a disk which stalls later does not hold up the status that reports it.
#[derive(Clone, Default)]
pub struct LuksCache(Arc<Mutex<BTreeMap<Option<VolumeId>, Option<bool>>>>);

impl LuksCache {
    /// Returns whether the directory of a volume, or else the data directory, is on LUKS, if that is known.
    pub(crate) async fn get(&self, volume: Option<VolumeId>, dir: &Path) -> Option<bool> {
        match self.0.lock().entry(volume) {
            Entry::Occupied(known) => return *known.get(),
            Entry::Vacant(new) => new.insert(None),
        };
        let this = self.clone();
        let dir = dir.to_owned();
        let look = move || {
            let luks = is_on_luks(&dir);
            this.0.lock().insert(volume, luks);
            luks
        };
        runtime::blocking(look).await
    }
}

/// Returns whether everything that is written to `dir` passes through LUKS. Blocks.
///
/// The result is `None` for a file system without a single block device, such as Btrfs, ZFS or NFS, and for a loop device.
fn is_on_luks(dir: &Path) -> Option<bool> {
    let device = fs::metadata(dir).ok()?.dev();
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    is_luks(&Path::new("/sys/dev/block").join(number), DEPTH_MAX)
}

fn is_luks(device: &Path, depth: usize) -> Option<bool> {
    let depth = depth.checked_sub(1)?;
    let device = fs::canonicalize(device).ok()?;
    if fs::read_to_string(device.join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with("CRYPT-LUKS")) {
        return Some(true);
    }
    if device.join("partition").exists() {
        return is_luks(device.parent()?, depth);
    }
    if device.join("loop").exists() {
        return None;
    }
    let members = fs::read_dir(device.join("slaves")).ok()?;
    let members: Vec<_> = members.map(|member| is_luks(&member.ok()?.path(), depth)).collect();
    if members.is_empty() || members.contains(&Some(false)) {
        return Some(false);
    }
    (!members.contains(&None)).then_some(true)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the fixture needs symbolic links")]
mod tests {
    use super::*;

    #[test]
    fn every_path_to_a_disk_must_pass_through_luks() {
        let sysfs = tempfile::tempdir().unwrap();
        let add = |name: &str, attribute: Option<(&str, &str)>, members: &[&str]| {
            let device = sysfs.path().join(name);
            fs::create_dir_all(device.join("slaves")).unwrap();
            if let Some((file, text)) = attribute {
                fs::create_dir_all(device.join(file).parent().unwrap()).unwrap();
                fs::write(device.join(file), text).unwrap();
            }
            for (index, member) in members.iter().enumerate() {
                std::os::unix::fs::symlink(format!("../../{member}"), device.join(format!("slaves/{index}"))).unwrap();
            }
            is_luks(&device, DEPTH_MAX)
        };
        let uuid = |uuid| Some(("dm/uuid", uuid));
        let partition = Some(("partition", "1\n"));
        assert_eq!(add("sda", None, &[]), Some(false));
        assert_eq!(add("sda/sda1", partition, &[]), Some(false));
        assert_eq!(add("dm-0", uuid("CRYPT-LUKS2-0f3c-data\n"), &["sda/sda1"]), Some(true));
        assert_eq!(add("dm-1", uuid("CRYPT-LUKS1-77aa-old\n"), &["sda"]), Some(true));
        assert_eq!(add("dm-2", uuid("CRYPT-VERITY-12ab-root\n"), &["sda"]), Some(false));
        assert_eq!(add("md0", None, &["dm-0", "dm-1"]), Some(true));
        assert_eq!(add("md0/md0p1", partition, &[]), Some(true));
        assert_eq!(add("dm-3", uuid("LVM-abc\n"), &["md0/md0p1"]), Some(true));
        assert_eq!(add("dm-4", uuid("LVM-def\n"), &["dm-0", "sda/sda1"]), Some(false), "one physical volume is plain");
        assert_eq!(add("loop0", Some(("loop/backing_file", "/image\n")), &[]), None);
        assert_eq!(add("md1", None, &["dm-0", "loop0"]), None);
        assert_eq!(add("md2", None, &["md2"]), None, "a cycle");
        assert_eq!(is_on_luks(Path::new("/proc")), None);
    }
}
