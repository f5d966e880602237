//! Finds out from sysfs which drives a directory is on, and whether LUKS encrypts it, also through stacks of LVM, md and
//! partitions. Nothing is known about a file system without a single block device, such as Btrfs, ZFS or NFS.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Files;
use types::{DiskClass, VolumeId};

/// Real stacks have a few layers.
const DEPTH_MAX: usize = 16;
/// The bytes that precede the serial number in SCSI's Unit Serial Number page.
const VPD_HEADER_LENGTH: usize = 4;

/// The block device under a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// Whether everything that is written to it passes through LUKS; unknown for a loop device.
    pub luks: Option<bool>,
    /// [`DiskClass::Hdd`] if any of its drives says that it rotates.
    pub class: Option<DiskClass>,
    /// The paths of its drives, separated by commas.
    pub drives: String,
    /// Their serial numbers, likewise.
    pub serial_numbers: String,
    /// The `st_dev` of the file system.
    pub file_system: Option<u64>,
}

/// Looks at each directory once, so that a disk which stalls later does not hold up the status that reports it.
#[derive(Clone, Default)]
pub struct DeviceCache(Arc<Mutex<BTreeMap<Option<VolumeId>, Device>>>);

impl DeviceCache {
    /// Returns the device of a volume, or else of the data directory. Without `dir`, returns only what is known already.
    pub(crate) async fn get(&self, volume: Option<VolumeId>, dir: Option<&Path>) -> Device {
        let dir = match (self.0.lock().entry(volume), dir) {
            (Entry::Occupied(known), _) => return known.get().clone(),
            (Entry::Vacant(_), None) => return Device::default(),
            (Entry::Vacant(new), Some(dir)) => {
                new.insert(Device::default());
                dir.to_owned()
            }
        };
        let this = self.clone();
        let look = move || {
            let device = Device::under(&dir);
            this.0.lock().insert(volume, device.clone());
            device
        };
        runtime::blocking(look).await
    }
}

impl Device {
    /// Describes the device under `dir`. Blocks.
    pub fn under(dir: &Path) -> Self {
        let Ok(device) = fs::metadata(dir).map(|metadata| metadata.dev()) else { return Self::default() };
        let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        Self { file_system: Some(device), ..Self::read(&Path::new("/sys/dev/block").join(number)) }
    }

    fn read(device: &Path) -> Self {
        let drives = drives(device, DEPTH_MAX).unwrap_or_default();
        let rotates = drives.iter().filter_map(|drive| attribute(drive, "queue/rotational", 0)).map(|flag| flag == "1");
        let names = drives.iter().filter_map(|drive| Some(format!("/dev/{}", drive.file_name()?.to_str()?)));
        Self {
            luks: is_luks(device, DEPTH_MAX),
            class: rotates.max().map(|rotates| if rotates { DiskClass::Hdd } else { DiskClass::Ssd }),
            drives: names.collect::<Vec<_>>().join(","),
            serial_numbers: drives.iter().filter_map(|drive| serial_number(drive)).collect::<Vec<_>>().join(","),
            file_system: None,
        }
    }
}

/// Returns the sysfs directories of the whole drives at the bottom of a device's stack.
fn drives(device: &Path, depth: usize) -> Option<BTreeSet<PathBuf>> {
    let depth = depth.checked_sub(1)?;
    let device = fs::canonicalize(device).ok()?;
    if device.join("partition").exists() {
        return drives(device.parent()?, depth);
    }
    let mut found = BTreeSet::new();
    for member in fs::read_dir(device.join("slaves")).ok()? {
        found.extend(drives(&member.ok()?.path(), depth)?);
    }
    Some(if found.is_empty() { BTreeSet::from([device]) } else { found })
}

/// Tries the attributes of NVMe, of virtio, and of SCSI and SATA.
fn serial_number(drive: &Path) -> Option<String> {
    attribute(drive, "device/serial", 0)
        .or_else(|| attribute(drive, "serial", 0))
        .or_else(|| attribute(drive, "device/vpd_pg80", VPD_HEADER_LENGTH))
}

/// Returns the visible characters of a sysfs attribute from byte `start` on, if there are any.
fn attribute(drive: &Path, name: &str, start: usize) -> Option<String> {
    let bytes = Files::real().read(&drive.join(name)).ok()?;
    let text: String = bytes.into_iter().skip(start).filter(u8::is_ascii_graphic).map(char::from).collect();
    (!text.is_empty()).then_some(text)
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
    fn device_is_described_by_every_path_to_its_drives() {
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
        assert_eq!(Device { file_system: None, ..Device::under(Path::new("/proc")) }, Device::default());

        add("sda", Some(("queue/rotational", "1\n")), &[]);
        add("sda", Some(("device/vpd_pg80", "\0\0\0$    ZL2A0001")), &[]);
        add("nvme0n1", Some(("queue/rotational", "0\n")), &[]);
        add("nvme0n1", Some(("device/serial", "S4EW01  \n")), &[]);
        add("md3", None, &["dm-3", "nvme0n1"]);
        assert_eq!(Device::read(&sysfs.path().join("nvme0n1")).class, Some(DiskClass::Ssd));
        let mixed = Device::read(&sysfs.path().join("md3"));
        assert_eq!(mixed.class, Some(DiskClass::Hdd));
        assert_eq!([mixed.drives, mixed.serial_numbers], ["/dev/nvme0n1,/dev/sda", "S4EW01,ZL2A0001"]);
    }
}
