//! Follows the file audit for the changes that were not made through SMB, of which Samba would otherwise know nothing.

use std::collections::{BTreeSet, VecDeque};

use namespace::View;
use serde::{Deserialize, Serialize};
use types::{EventPlace, Export, FileAction, FileEvent, FileEventFilter, FileKind, Lin, Protocol, Revision};

use crate::{Result, leases, names, settings};

/// For one check. The rest waits for the next.
const EVENTS_MAX: usize = 20_000;
/// The audit merges a file's further changes into its event, while that is among this many latest ones.
const MERGING_EVENTS: usize = 256;

// The bits of `CompletionFilter` (MS-SMB2 2.2.35).
const FILE_NAME: u32 = 0x001;
const DIR_NAME: u32 = 0x002;
const ATTRIBUTES: u32 = 0x004;
const SIZE: u32 = 0x008;
const LAST_WRITE: u32 = 0x010;
const SECURITY: u32 = 0x100;

/// The `Action` of `FILE_NOTIFY_INFORMATION` (MS-FSCC 2.7.1).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Action {
    Added = 1,
    Removed = 2,
    Modified = 3,
    RenamedOldName = 4,
    RenamedNewName = 5,
}

/// A change as the clients that watch a directory get it.
#[derive(Serialize, Deserialize)]
pub struct Notification {
    pub action: Action,
    /// A watcher gets it if it has asked for one of these bits.
    pub filter: u32,
    /// It starts with the share's mount point, and is spelled as clients do.
    pub path: String,
}

/// What a server must pass on to its clients.
#[derive(Default, Serialize, Deserialize)]
pub struct Changes {
    pub notifications: Vec<Notification>,
    /// The files that have changed. They include those outside the shares, which may have a hard link inside.
    pub files: BTreeSet<Lin>,
    /// The roots of the shares in which any path may lead to something else now.
    pub roots: BTreeSet<Lin>,
}

/// A share, with the result of [`leases::prefix_of`].
type Located<'a> = (&'a Export, Vec<u8>);

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.roots.is_empty()
    }

    fn add(&mut self, event: &FileEvent, shares: &[Located<'_>]) {
        self.files.extend(event.displaced.into_iter().chain([event.lin]));
        let moves_directory = event.kind == FileKind::Directory && event.to.is_some();
        for (action, place) in actions(event) {
            for (share, prefix) in shares {
                let Some(path) = place.path.strip_prefix(prefix.as_slice()) else { continue };
                self.roots.extend(moves_directory.then_some(share.root));
                // Clients do not see other names.
                let Ok(path) = str::from_utf8(path) else { continue };
                // Samba does not translate the name of a home, which has a backslash for an account of the domain.
                let (home, rest) = path.split_at(path.find('/').filter(|_| share.homes).unwrap_or(0));
                let path = format!("{}/{home}{}", settings::mount_point(share), names::client_path(rest));
                self.notifications.push(Notification { action, filter: filter(event), path });
            }
        }
    }
}

fn actions(event: &FileEvent) -> Vec<(Action, &EventPlace)> {
    let place = &event.place;
    match (event.action, &event.to) {
        (FileAction::Create | FileAction::Link, _) => vec![(Action::Added, place)],
        (FileAction::Delete, _) => vec![(Action::Removed, place)],
        (FileAction::Rename, Some(to)) if to.parent == place.parent => {
            vec![(Action::RenamedOldName, place), (Action::RenamedNewName, to)]
        }
        (FileAction::Rename, Some(to)) => vec![(Action::Removed, place), (Action::Added, to)],
        (_, to) => to.iter().chain([place]).map(|place| (Action::Modified, place)).collect(),
    }
}

fn filter(event: &FileEvent) -> u32 {
    match event.action {
        FileAction::Write | FileAction::SetAttributes | FileAction::Exchange => {
            ATTRIBUTES | SIZE | LAST_WRITE | SECURITY
        }
        _ if event.kind == FileKind::Directory => DIR_NAME,
        _ => FILE_NAME,
    }
}

/// A position in the file audit.
#[derive(Default)]
pub struct Feed {
    /// `None` before the first read.
    position: Option<Revision>,
    /// The events into which the audit may merge further changes, each with the revision up to which those have been reported.
    merging: VecDeque<FileEvent>,
}

impl Feed {
    /// Returns the changes since the previous call.
    pub fn read(&mut self, view: &View, shares: &[Export]) -> Result<Changes> {
        let mut changes = Changes::default();
        if self.position.is_none() {
            // Later changes may be merged into events from before the start.
            let latest = view.file_events(&FileEventFilter::default(), None, MERGING_EVENTS)?.events;
            self.select(view, latest.into_iter().rev().collect())?;
        }
        let after = self.position.replace(view.revision()).unwrap_or(view.revision());
        if view.file_audit()?.complete_after > after {
            changes.roots.extend(shares.iter().map(|share| share.root));
        }
        if view.last_change() <= after {
            return Ok(changes);
        }
        let mut located = Vec::new();
        for share in shares {
            located.extend(leases::prefix_of(view, share)?.map(|prefix| (share, prefix)));
        }
        let events = view.file_events_after(after, EVENTS_MAX)?;
        self.position = events.get(EVENTS_MAX - 1).map(|last| last.revision).or(self.position);
        for event in self.select(view, events)? {
            changes.add(&event, &located);
        }
        Ok(changes)
    }

    /// Returns the changes among `events` that are news to Samba, and a write for each file that has changed without an event.
    fn select(&mut self, view: &View, mut events: Vec<FileEvent>) -> Result<Vec<FileEvent>> {
        events.retain(|event| !matches!(event.action, FileAction::Read | FileAction::Denied | FileAction::Rewrite));
        let mut seen = BTreeSet::new();
        let latest: Vec<_> = events.iter().rev().filter(|event| seen.insert(event.lin)).cloned().collect();
        self.merging.retain(|event| !seen.contains(&event.lin));
        let is_foreign = |event: &FileEvent| event.actor.origin.protocol != Protocol::Smb;
        let may_merge = |event: &FileEvent| {
            let is_change = matches!(event.action, FileAction::Create | FileAction::Write | FileAction::SetAttributes);
            is_change && event.kind == FileKind::File && is_foreign(event)
        };
        let added: Vec<_> = latest.into_iter().take(MERGING_EVENTS).filter(may_merge).collect();
        self.merging.extend(added.into_iter().rev());
        events.retain(is_foreign);
        for event in &mut self.merging {
            if let Some(modified) = view.last_modification(event.lin)?.filter(|modified| *modified > event.revision) {
                event.revision = modified;
                events.push(FileEvent { action: FileAction::Write, ..event.clone() });
            }
        }
        self.merging.drain(..self.merging.len().saturating_sub(MERGING_EVENTS));
        Ok(events)
    }
}

#[cfg(test)]
mod tests {
    use types::{Actor, Timestamp};

    use super::*;

    #[test]
    fn share_sees_only_its_own_part_of_a_rename() {
        let share = settings::tests::example().shares.remove(0);
        let rename = |kind, parent, to: &'static str| {
            let event = FileEvent {
                revision: Revision(9),
                at: Timestamp { seconds: 1, nanoseconds: 0 },
                actor: Actor::of(None),
                action: FileAction::Rename,
                lin: Lin(5),
                kind,
                place: EventPlace::new(Lin(2), "/hr/a"),
                to: Some(EventPlace::new(Lin(parent), to)),
                displaced: Some(Lin(6)),
                count: 1,
                links: types::OtherLinks::default(),
            };
            let mut changes = Changes::default();
            changes.add(&event, &[(&share, b"/hr/".to_vec())]);
            assert_eq!(changes.files, BTreeSet::from([Lin(5), Lin(6)]));
            assert_eq!(changes.roots.is_empty(), kind == FileKind::File);
            let describe =
                |it: &Notification| format!("{:?} {}", it.action, settings::split_mount_point(&it.path).unwrap().1);
            changes.notifications.iter().map(describe).collect::<Vec<_>>()
        };
        assert_eq!(rename(FileKind::File, 2, "/hr/b:c"), ["RenamedOldName a", "RenamedNewName b\u{f022}c"]);
        assert_eq!(rename(FileKind::File, 3, "/hr/old/a"), ["Removed a", "Added old/a"]);
        assert_eq!(rename(FileKind::Directory, 3, "/hr2/a"), ["Removed a"]);
    }
}
