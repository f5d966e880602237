//! Lists the snapshots that the clients of an export may read.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use namespace::{Failure, View};
use types::{Lin, Snapshot, SnapshotId};
use wire::v1;

/// Answers a request from the export whose directory is `root`. Performs blocking I/O.
///
/// Most directories have the same list. So a list has a tag, and is sent only to a client that lacks it.
pub fn visible(
    view: &View,
    root: Lin,
    request: &v1::VisibleSnapshotsRequest,
) -> Result<v1::VisibleSnapshotsResponse, Failure> {
    let all = view.visible_snapshots()?;
    let directory = Some(Lin(request.directory)).filter(|directory| directory.0 != 0);
    let covering = match directory {
        _ if all.iter().all(|snapshot| snapshot.root.is_none()) => Vec::new(),
        // The answer for another export's directory must not differ from that for one that does not exist.
        Some(directory) if !view.is_beneath(directory, root)? => Vec::new(),
        Some(directory) => view.snapshots_covering(directory)?,
        None => overlapping(view, root, &all)?,
    };
    let listed = all.iter().filter(|snapshot| snapshot.root.is_none() || covering.binary_search(&snapshot.id).is_ok());
    let mut hasher = DefaultHasher::new();
    listed.clone().for_each(|snapshot| snapshot.id.hash(&mut hasher));
    let tag = hasher.finish();
    // The path of a root may name what is above the export.
    let message = |snapshot: &Snapshot| v1::Snapshot { root: None, ..snapshot.clone().into() };
    let snapshots = if request.known_tags.contains(&tag) { Vec::new() } else { listed.map(message).collect() };
    Ok(v1::VisibleSnapshotsResponse { snapshots, tag })
}

/// Returns the snapshots that cover a directory or a part of it, oldest first.
fn overlapping(view: &View, directory: Lin, all: &[Snapshot]) -> Result<Vec<SnapshotId>, Failure> {
    let is_below =
        |snapshot: &&Snapshot| snapshot.root.as_ref().is_some_and(|root| root.ancestors.contains(&directory));
    let mut found = view.snapshots_covering(directory)?;
    found.extend(all.iter().filter(is_below).map(|snapshot| snapshot.id));
    found.sort_unstable();
    Ok(found)
}
