//! The mounted file systems that a node offers as disks (docs/protocols/programs.md#confinement).
//!
//! A remote admin may not name any directory, because the node would write there. But to mount an empty disk is a decision of
//! the machine's administrator. All functions block.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use runtime::Files;
use rustix::process::{getegid, geteuid};
use wire::v1;

/// The types of local file systems that can hold a volume.
const FILE_SYSTEMS: [&str; 7] = ["bcachefs", "btrfs", "ext3", "ext4", "f2fs", "xfs", "zfs"];
/// The kernel's directories, in which nothing is offered.
const KERNEL_TREES: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];
/// The system's directories (FHS 3.0), in which only a mount point that belongs to the node's user is offered.
const SYSTEM_TREES: [&str; 10] = ["/boot", "/efi", "/etc", "/home", "/nix", "/opt", "/root", "/snap", "/usr", "/var"];

/// A line of `proc_pid_mountinfo(5)`.
struct Mount {
    dir: PathBuf,
    /// What is mounted, such as `/dev/sdb1`.
    source: String,
    /// Whether it is writable, and one of [`FILE_SYSTEMS`].
    is_disk: bool,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let (own, of_file_system) = line.split_once(" - ")?;
        let mut fields = own.split(' ').skip(4);
        // The kernel also escapes tabs and newlines. Such a path is then not found, and so not offered.
        let dir = fields.next()?.replace(r"\040", " ").replace(r"\134", r"\").into();
        let is_writable = fields.next()?.starts_with("rw");
        let mut fields = of_file_system.split(' ');
        let is_disk = FILE_SYSTEMS.contains(&fields.next()?) && is_writable;
        Some(Self { dir, is_disk, source: fields.next()?.into() })
    }
}

/// Lists the local disks that hold neither the system nor one of the directories `in_use`, sorted by mount point.
pub fn list(in_use: &[PathBuf]) -> Vec<v1::UnusedDisk> {
    let files = Files::real();
    let table = files.read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let in_use: Vec<_> = in_use.iter().map(|dir| dir.canonicalize().unwrap_or_else(|_| dir.clone())).collect();
    let describe = |Mount { dir, source, .. }| {
        let problem = match files.list(&dir) {
            Ok(entries) if entries.iter().all(|entry| entry.name == "lost+found") => String::new(),
            Ok(_) => "it is not empty".to_owned(),
            Err(error) => error.to_string(),
        };
        let capacity_bytes = files.free_space(&dir).map_or(0, |space| space.total);
        v1::UnusedDisk { dir: dir.display().to_string(), device: source, capacity_bytes, problem }
    };
    let mounts = select(&String::from_utf8_lossy(&table), &in_use);
    mounts.into_iter().filter(|mount| is_mount_point(&mount.dir)).map(describe).collect()
}

/// Selects the unused disks of a mount table. No other mount of a device that is in use counts, such as a bind mount.
fn select(table: &str, in_use: &[PathBuf]) -> Vec<Mount> {
    // A later mount hides an earlier one in the same place, and a parent sorts before its children.
    let mounts: std::collections::BTreeMap<_, _> =
        table.lines().filter_map(Mount::parse).map(|mount| (mount.dir.clone(), mount)).collect();
    let holder = |dir: &PathBuf| mounts.values().rfind(|mount| dir.starts_with(&mount.dir));
    let system = mounts.values().filter(|mount| mount.dir.parent().is_none() || is_in(&mount.dir, &SYSTEM_TREES));
    let taken: Vec<_> = in_use.iter().filter_map(holder).chain(system).map(|mount| mount.source.clone()).collect();
    mounts.into_values().filter(|mount| mount.is_disk && !taken.contains(&mount.source)).collect()
}

fn is_in(dir: &Path, trees: &[&str]) -> bool {
    trees.iter().any(|tree| dir.starts_with(tree))
}

/// Returns whether `dir` is the canonical path of a mount point, other than those of the kernel and of temporary files.
fn is_mount_point(dir: &Path) -> bool {
    let is_excluded = is_in(dir, &KERNEL_TREES) || ["/tmp", "/var/tmp"].map(Path::new).contains(&dir);
    if is_excluded || !dir.canonicalize().is_ok_and(|resolved| resolved == dir) {
        return false;
    }
    let (Ok(own), Some(Ok(parent))) = (dir.metadata(), dir.parent().map(Path::metadata)) else { return false };
    own.is_dir() && own.dev() != parent.dev()
}

fn is_own(dir: &Path) -> bool {
    dir.metadata().is_ok_and(|found| found.uid() == geteuid().as_raw())
}

/// Returns whether `dir` is one of [`list`], or a mount point of any kind that has been given to the node's user.
pub fn is_offered(dir: &Path, in_use: &[PathBuf]) -> bool {
    is_mount_point(dir) && (is_own(dir) || list(in_use).iter().any(|disk| Path::new(&disk.dir) == dir))
}

/// Makes the node's user the owner of an offered mount point. That of a new file system belongs to root.
///
/// # Errors
/// Advice, if the process lacks `CAP_CHOWN`.
pub fn take_over(dir: &Path) -> Result<(), String> {
    if is_own(dir) {
        return Ok(());
    }
    rustix::fs::chown(dir, Some(geteuid()), Some(getegid())).map_err(|error| {
        let command = format!("chown {} '{}'", geteuid().as_raw(), dir.display());
        format!("holdfastd cannot make itself its owner ({error}); run `{command}` as root on its node")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_disks_without_another_use_are_selected() {
        let table = r"
            / rw - btrfs /dev/sda2
            /boot rw - ext4 /dev/sda1
            /var/lib/docker rw - xfs /dev/sda3
            /srv/subvolume rw - btrfs /dev/sda2
            /srv/boot-again rw - ext4 /dev/sda1
            /srv/used rw - xfs /dev/sdb
            /srv/used-again rw - xfs /dev/sdb
            /srv/used/below rw - xfs /dev/sdc
            /srv/new\040disk rw,noatime shared:7 - ext4 /dev/sdd
            /srv/frozen ro - ext4 /dev/sde
            /srv/remote rw - nfs4 filer:/export
            /srv/hidden rw - ext4 /dev/sdf
            /srv/hidden rw - tmpfs tmpfs
            /variety rw - zfs tank/data";
        let table: String = table.lines().map(|line| format!("36 35 8:1 / {} rw\n", line.trim())).collect();
        let selected = select(&table, &["/srv/used/volume".into()]);
        let dirs: Vec<_> = selected.iter().map(|mount| mount.dir.to_str().unwrap()).collect();
        assert_eq!(dirs, ["/srv/new disk", "/srv/used/below", "/variety"]);
    }
}
