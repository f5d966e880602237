//! Describes what a repair gives up, by path.

use std::collections::BTreeMap;

use types::{Lin, Revision, SnapshotId, SnapshotState};

use super::affected::Affected;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, LinkKey};
use crate::schema::rows::{Present, Stamped};
use crate::schema::tables::{Links, Snapshots};
use crate::storage::{Database, Read as _, ReadPoint, Rows as _, decode_key, decode_row, split_history_key, tree};

const SNAPSHOTS: &str = "These snapshots, which are deleted because they are incomplete:";
const FILES: &str = "These files, which are also removed from the snapshots:";
const DIRECTORIES: &str = "The owners, modes and times of these directories, which now belong to root with mode 0700:";
const XATTRS: &str = "Extended attributes or ACLs of these files, whose modes now give access only to their owners:";
const BACKUPS: &str =
    "The bases of incremental backups. The next backups are full, and earlier ones may have what is lost.";

/// The names of live snapshots.
type Names = BTreeMap<SnapshotId, String>;

/// Returns lines for an administrator. The store must still have the affected files and snapshots.
pub fn describe(store: &Database, affected: &Affected) -> Result<Vec<String>> {
    let mut kept = Names::new();
    let mut deleted = Vec::new();
    for row in store.all::<Snapshots>() {
        let snapshot = row?.1.snapshot;
        if snapshot.state == SnapshotState::Live && affected.snapshots.contains(&snapshot.id) {
            deleted.push(snapshot.name);
        } else if snapshot.state == SnapshotState::Live {
            kept.insert(snapshot.id, snapshot.name);
        }
    }
    let sections = [
        (FILES, paths(store, affected.files.iter(), &kept)?),
        (DIRECTORIES, paths(store, affected.directories.keys(), &Names::new())?),
        (XATTRS, paths(store, affected.xattrs.iter(), &Names::new())?),
        (SNAPSHOTS, deleted),
    ];
    let mut lines = Vec::new();
    for (heading, mut items) in sections.into_iter().filter(|(_, items)| !items.is_empty()) {
        items.sort_unstable();
        lines.push(heading.to_owned());
        lines.extend(items.iter().map(|item| format!("  {item}")));
    }
    lines.push(BACKUPS.to_owned());
    Ok(lines)
}

/// Returns the paths that inodes have at the head and in the given snapshots.
fn paths<'a>(store: &Database, lins: impl Iterator<Item = &'a Lin>, snapshots: &Names) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    for lin in lins {
        paths.extend((*lin == Lin::ROOT).then(|| "/".to_owned()));
        for family in [Family::Link, Family::LinkHistory] {
            for pair in store.scan(family, KeyRange::of(*lin)) {
                let (key, value) = pair?;
                let stamp = decode_row::<Stamped<Present>>(family, &key, &value)?.revision;
                let (link, birth) =
                    if family == Family::Link { (key.as_slice(), stamp) } else { split_history_key::<Links>(&key)? };
                let death = (family == Family::LinkHistory).then_some(stamp);
                paths.extend(describe_link(store, &decode_key::<LinkKey>(family, link)?, birth, death, snapshots)?);
            }
        }
    }
    Ok(paths)
}

/// Returns the path of a link and the snapshots that see it, unless neither the head nor a snapshot does.
fn describe_link(
    store: &Database,
    link: &LinkKey,
    birth: Revision,
    death: Option<Revision>,
    snapshots: &Names,
) -> Result<Option<String>> {
    let mut seen_by = snapshots.range(SnapshotId(birth.0)..SnapshotId(death.map_or(u64::MAX, |death| death.0)));
    let Some((id, first)) = seen_by.next() else {
        return death.is_none().then(|| path(store, ReadPoint::Head, link)).transpose();
    };
    let names = match seen_by.next_back() {
        Some((_, last)) => format!("the snapshots from {first} to {last}"),
        None => format!("the snapshot {first}"),
    };
    Ok(Some(match death {
        Some(_) => format!("{} (only in {names})", path(store, ReadPoint::At(Revision(id.0)), link)?),
        None => format!("{} (also in {names})", path(store, ReadPoint::Head, link)?),
    }))
}

fn path(store: &Database, point: ReadPoint, link: &LinkKey) -> Result<String> {
    Ok(match tree::path_components(store, point, link.parent)? {
        Some(names) => names.iter().chain([&link.name]).fold(String::new(), |path, name| format!("{path}/{name}")),
        None => format!("<inode {}>/{}", link.parent, link.name),
    })
}
