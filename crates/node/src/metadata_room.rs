//! The room that is left for metadata: Raft's log and the state store.
//!
//! When the disk of the data directory is full, Raft cannot write and the process ends; it comes back, with everything that
//! was acknowledged, once there is room. Before it comes to that, what makes the state larger is refused, and a person
//! still can read everything, snapshots included, and remove files, which is the way out.
//!
//! Each node looks at its own disk and refuses what comes in through itself. The room is looked at several times a
//! second; what can be written in between is far less than the reserve.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runtime::blocking;
use types::Change;

use crate::NodeError;
use crate::member::Member;
use crate::volumes::mebibytes;

/// Between two looks.
const PERIOD: Duration = Duration::from_millis(250);

/// Whether the reserve of the data directory's disk is touched.
#[derive(Debug, Default)]
pub struct MetadataRoom {
    is_short: AtomicBool,
}

impl MetadataRoom {
    /// Refuses changes that make the state larger while room is short.
    ///
    /// # Errors
    /// [`NodeError::DataDirFull`].
    pub fn check(&self, member: &Member, changes: &[types::Request]) -> Result<(), NodeError> {
        if self.is_short.load(Ordering::Relaxed) && changes.iter().any(grows) {
            let reserve = mebibytes(member.config.metadata.reserve_mib);
            return Err(NodeError::DataDirFull { path: member.config.data.clone(), reserve });
        }
        Ok(())
    }
}

/// Whether operations of a kind may make the state larger without an end. A smaller size takes blocks away, and a removed
/// name a file. Who reads a snapshot pins it: that is a short row, of which a session has a few, and without it nobody
/// could restore anything.
///
/// A hole parts an extent in two, and a rewrite may bring more extents than it replaces. Neither is needed by anybody who
/// does not write, nor to make room: for that there are removals and cuts.
fn grows(request: &types::Request) -> bool {
    match &request.operation {
        types::Operation::Change(change) => match change {
            Change::Create(_)
            | Change::Link { .. }
            | Change::SetXattr { .. }
            | Change::Write { .. }
            | Change::Clone(_)
            | Change::Hold { .. }
            | Change::Append(_)
            | Change::Rewrite(_)
            | Change::ClearRange { .. }
            | Change::Lock { .. }
            | Change::CreateSnapshot { .. } => true,
            Change::Remove { .. }
            | Change::Rename(_)
            | Change::SetAttributes { .. }
            | Change::RemoveXattr { .. }
            | Change::Release { .. }
            | Change::Unlock { .. }
            | Change::PinSnapshot { .. }
            | Change::UnpinSnapshot { .. }
            | Change::DeleteSnapshot { .. }
            | Change::DropStep { .. }
            | Change::AcknowledgeFreed { .. } => false,
        },
        _ => false,
    }
}

/// Watches the room until the member stops.
pub async fn run(member: Arc<Member>) {
    let free = member.platform.metrics.gauge("node_data_free_bytes", "Free bytes of the data directory's disk");
    let shutdown = member.front.shutdown();
    let reserve = mebibytes(member.config.metadata.reserve_mib);
    while !shutdown.is_cancelled() {
        let (files, path) = (member.platform.files.clone(), member.config.data.clone());
        match blocking(move || files.free_space(&path)).await {
            Ok(space) => {
                free.set(i64::try_from(space.free).unwrap_or(i64::MAX));
                let is_short = space.free < reserve;
                if member.metadata_room.is_short.swap(is_short, Ordering::Relaxed) != is_short {
                    tracing::warn!(is_short, free = space.free, reserve, "the room for metadata has changed");
                }
            }
            Err(error) => tracing::warn!(%error, "cannot see how much room there is for metadata"),
        }
        shutdown.unless_cancelled(member.platform.clock.sleep(PERIOD)).await;
    }
}

#[cfg(test)]
mod tests {
    use types::{AttributeChanges, Clearing, Lin, Name, Operation, Removal, Request, Revision, Rewrite, SnapshotId};

    use super::*;

    fn is_refused(change: Change) -> bool {
        grows(&Request { key: None, author: None, operation: Operation::Change(change) })
    }

    #[test]
    fn without_room_snapshots_are_read_and_files_removed_and_nothing_is_rewritten() {
        let (lin, snapshot) = (Lin(2), SnapshotId(3));
        let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
        let name = Name::new("file").expect("a name");
        assert!(!is_refused(Change::PinSnapshot { snapshot, label: "restore".to_owned() }));
        assert!(!is_refused(Change::UnpinSnapshot { snapshot }));
        assert!(!is_refused(Change::SetAttributes { lin, changes }));
        assert!(!is_refused(Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory }));
        let as_of = Revision(4);
        assert!(is_refused(Change::Rewrite(Rewrite { lin, offset: 0, length: 9, as_of, extents: Vec::new() })));
        let clearing = Clearing::KeepLength;
        assert!(is_refused(Change::ClearRange { lin, offset: 1, length: 1, clearing, mtime: None }));
    }
}
