//! Examines the directories of an import, and chooses the copy. Nothing here changes a volume, and everything blocks.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use auth::Identity;
use blockstore::volumes::{ClosedVolume, metadata_dir};
use consensus::{FoundCopy, RestoredState};
use namespace::View;
use runtime::Files;
use types::{ClusterId, Node, NodeId, VolumeId};

use super::{read, refusal};
use crate::Result;
use crate::config::absolute;
use crate::daemon::Daemon;

/// The volumes of one node.
pub struct Disks {
    pub cluster: ClusterId,
    /// Those with the newest copies come first.
    disks: Vec<Disk>,
}

struct Disk {
    dir: PathBuf,
    /// Whether it was named for the import, and not only found in a configured directory.
    is_given: bool,
    volume: ClosedVolume,
    copy: Option<FoundCopy>,
    /// Why its copy cannot be used.
    damage: Option<String>,
}

/// Returns whether the directories have only volumes of this member's cluster. A disk that has failed since the import counts.
pub fn belong_to(daemon: &Daemon, dirs: &[PathBuf], identity: &Identity) -> bool {
    let owner = |dir: &PathBuf| ClosedVolume::read(&daemon.platform.files, dir).ok()??.owner;
    identity.state == auth::MembershipState::Member
        && dirs.iter().filter_map(owner).all(|owner| owner == identity.cluster)
}

impl Disk {
    fn examine(files: &Files, dir: PathBuf, is_given: bool) -> Result<Option<Self>> {
        let unusable = |error| refusal(format!("{error}. The user who runs holdfastd must own {}", dir.display()));
        let volume = match ClosedVolume::read(files, &dir) {
            Err(error) if is_denied(&error) => return Err(unusable(error)),
            other => other.map_err(|error| refusal(error.to_string()))?,
        };
        let Some(volume) = volume else { return Ok(None) };
        Ok(Some(match FoundCopy::read(files, &metadata_dir(&dir)) {
            Ok(copy) => Self { dir, is_given, volume, copy, damage: None },
            Err(error) => Self { dir, is_given, volume, copy: None, damage: Some(error.to_string()) },
        }))
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.copy.as_ref().map(FoundCopy::cluster).or(self.volume.owner)
    }

    fn intact_copy(&self) -> Option<&FoundCopy> {
        self.copy.as_ref().filter(|_| self.damage.is_none())
    }
}

fn is_denied(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| {
        cause.downcast_ref::<std::io::Error>().is_some_and(|io| io.kind() == std::io::ErrorKind::PermissionDenied)
    })
}

impl Disks {
    /// Examines the `given` directories, and those of the configuration that have a volume.
    pub fn examine(daemon: &Daemon, given: &[PathBuf]) -> Result<Self> {
        let given: BTreeSet<PathBuf> = given.iter().map(|dir| absolute(dir)).collect();
        let configured = daemon.config.volumes.iter().map(|dir| absolute(dir));
        let mut disks: Vec<Disk> = Vec::new();
        for dir in configured.chain(given.iter().cloned()).collect::<BTreeSet<_>>() {
            let Some(disk) = Disk::examine(&daemon.platform.files, dir.clone(), given.contains(&dir))? else {
                if given.contains(&dir) {
                    return Err(refusal(format!(
                        "{} holds no Holdfast volume. If its disk is not mounted, mount it",
                        dir.display()
                    )));
                }
                continue;
            };
            disks.iter().try_for_each(|other| check_pair(other, &disk))?;
            disks.push(disk);
        }
        daemon.config.check_volumes(disks.iter().map(|disk| disk.dir.clone()).collect()).map_err(refusal)?;
        disks.sort_by_key(|disk| Reverse(disk.copy.as_ref().map(FoundCopy::end)));
        let cluster = disks.iter().find_map(Disk::cluster);
        match cluster {
            Some(cluster) => Ok(Self { cluster, disks }),
            None => Err(refusal(without_copy(&describe(&disks)))),
        }
    }

    /// Returns the state at the end of the newest intact copy, and the node that has written it.
    pub fn restore_newest(&mut self, files: &Files, scratch: &Path) -> Result<(NodeId, RestoredState)> {
        for disk in &mut self.disks {
            let Some(copy) = &disk.copy else { continue };
            match copy.restore(files, scratch) {
                Ok(state) => return Ok((copy.node(), state)),
                Err(error) if error.kind() == types::ErrorKind::NoSpace => return Err(refusal(error.to_string())),
                Err(error) => disk.damage = Some(error.to_string()),
            }
        }
        Err(refusal(without_copy(&self.describe())))
    }

    /// Drops the volumes that were not named, and that the node does not have. A configured directory keeps a volume that has been replaced.
    pub fn drop_former(&mut self, node: &Node) {
        self.disks.retain(|disk| disk.is_given || node.volumes.contains(&disk.volume.id));
    }

    /// Returns, in sentences, what the volumes show to be missing from the restored state or for it.
    ///
    /// # Errors
    /// A volume is another node's.
    pub fn losses(&self, node: &Node, view: &View) -> Result<Vec<String>> {
        let nodes = read(view, View::nodes)?;
        if let Some(Disk { dir, volume, .. }) = self.disks.iter().find(|disk| !node.volumes.contains(&disk.volume.id)) {
            let holder = nodes.iter().find(|other| other.volumes.contains(&volume.id));
            let owner = holder.map_or_else(|| "no node in the copy".to_owned(), |other| format!("node {}", other.name));
            return Err(refusal(format!(
                "{} is a disk of {owner}, but the newest copy is that of node {}. Leave it out, and add it afterwards",
                dir.display(),
                node.name
            )));
        }
        let mut losses = Vec::new();
        let missing = node.volumes.iter().filter(|id| self.volumes().all(|(given, _)| given != **id));
        losses.extend(missing.map(|id| {
            format!(
                "Disk {id} of the node is missing. Mount it and import it too, or its files must come from a backup."
            )
        }));
        let used = self.disks.iter().find_map(Disk::intact_copy).map(FoundCopy::end);
        let is_newer = |disk: &&Disk| {
            disk.volume.revision > view.revision() || disk.copy.as_ref().map(FoundCopy::former_end) > used
        };
        losses.extend(self.disks.iter().find(is_newer).map(|disk| {
            format!(
                "{} has seen later changes than the newest intact copy, of {}. A backup may be newer than that.",
                disk.dir.display(),
                types::problem::Span::time(view.state_time()).text
            )
        }));
        Ok(losses)
    }

    /// Returns the ID and the directory of each volume.
    pub fn volumes(&self) -> impl Iterator<Item = (VolumeId, &Path)> {
        self.disks.iter().map(|disk| (disk.volume.id, disk.dir.as_path()))
    }

    /// Returns a line about each volume.
    pub fn describe(&self) -> Vec<String> {
        describe(&self.disks)
    }
}

fn check_pair(one: &Disk, other: &Disk) -> Result<()> {
    let dirs = format!("{} and {}", one.dir.display(), other.dir.display());
    if one.volume.id == other.volume.id {
        return Err(refusal(format!("{dirs} are the same disk, or one is a clone. Name only one of them")));
    }
    match one.cluster().zip(other.cluster()) {
        Some((first, second)) if first != second => Err(refusal(format!(
            "{dirs} are disks of different clusters ({first} and {second}). Name only those of one"
        ))),
        _ => Ok(()),
    }
}

fn describe(disks: &[Disk]) -> Vec<String> {
    let line = |disk: &Disk| {
        let dir = disk.dir.display();
        match (&disk.damage, &disk.copy) {
            (Some(damage), _) => format!("{dir} has a damaged copy of the metadata ({damage})."),
            (None, Some(copy)) => format!("{dir} has a copy of the metadata up to entry {}.", copy.end().index),
            (None, None) => format!("{dir} has no copy of the metadata."),
        }
    };
    disks.iter().map(line).collect()
}

fn without_copy(lines: &[String]) -> String {
    format!(
        "{} If the cluster had more disks or nodes, try those. Otherwise start with --reuse-volumes, and recover from the backup",
        lines.join(" ")
    )
}
