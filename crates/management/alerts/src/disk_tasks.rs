//! The names of the background tasks that work on disks, and that therefore fail when a disk does.
//!
//! A node's status identifies its tasks by name. The node takes these names from here, so that the two cannot drift apart.

use std::fmt::Display;

/// Reports the passes in which the orphan collector reads all volumes of the node.
pub const ORPHAN_SCAN: &str = "gc orphan scan";
/// Reports the passes that delete freed replicas from all volumes of the node.
pub const DELETIONS: &str = "gc deletions";

/// Returns the name of a task that works on the one volume with this UUID.
pub fn of_volume(task: &str, volume: impl Display) -> String {
    format!("{task} {volume}")
}

/// Returns whether the task of this name works on the volume with this UUID.
pub(crate) fn works_on(name: &str, volume: &str) -> bool {
    [ORPHAN_SCAN, DELETIONS].contains(&name) || name.rsplit_once(' ').is_some_and(|(_, own)| own == volume)
}
