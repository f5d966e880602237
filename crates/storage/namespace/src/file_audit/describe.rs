//! Turns changes and accesses into events, with their paths.

use bytes::Bytes;
use types::{
    Actor, Append, AttributeChanges, Change, CloneRange, Create, EventPlace, FileAccess, FileAction, FileEvent,
    FileKind, Lin, NAME_LENGTH_MAX, Name, OtherLinks, Outcome, Rename, RenameMode, path_components,
};

use crate::error::{Failure, Result};
use crate::fs::bookkeeping;
use crate::fs::inode::entry_key;
use crate::schema::keys::Stream;
use crate::schema::rows::EntryRow;
use crate::schema::tables::Inodes;
use crate::storage::event_cache::DirectoryPath;
use crate::storage::{ReadPoint, Transaction, tree, version};

/// How long an event also stands for the same actor's further changes to the file.
const MERGE_SECONDS: u64 = 60;
/// The most components of an access's relative path: as many as fit in `PATH_MAX`.
const COMPONENTS_MAX: usize = 2048;
/// Bounds the walk to the root: twice the depth at which a directory can be created.
const DEPTH_MAX: usize = 8192;
/// Stands for the path of a directory that is deeper, or that has no name.
static UNKNOWN: DirectoryPath = DirectoryPath { path: Bytes::from_static(b"/..."), depth: DEPTH_MAX + 1 };

/// What a change will do if it succeeds, with the entries that can no longer be looked up then.
pub enum Intent<'a> {
    /// A creation or a link. The outcome has the inode.
    Add { action: FileAction, parent: Lin, name: &'a Name, displaced: Option<Lin> },
    /// An `unlink` or `rmdir`.
    Remove { parent: Lin, name: &'a Name, entry: EntryRow },
    /// A rename or an exchange.
    Move { rename: &'a Rename, entry: EntryRow, displaced: Option<Lin> },
    /// A change of the inode itself.
    Modify { lin: Lin, aspect: Aspect },
}

/// What a change modifies in an inode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Aspect {
    Data,
    /// The blocks that hold the data.
    Blocks,
    Times,
    Attributes,
}

/// Returns `None` for a change that has no event.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn intent<'a>(tx: &Transaction<'_>, change: &'a Change) -> Result<Option<Intent<'a>>> {
    let entry = |parent: Lin, name: &Name| tx.entry(&entry_key(parent, name));
    Ok(match change {
        Change::Create(Create { parent, name, replace, .. }) => {
            let displaced = if *replace { entry(*parent, name)?.map(|entry| entry.lin) } else { None };
            Some(Intent::Add { action: FileAction::Create, parent: *parent, name, displaced })
        }
        Change::Link { parent, name, .. } => {
            Some(Intent::Add { action: FileAction::Link, parent: *parent, name, displaced: None })
        }
        Change::Remove { parent, name, .. } => {
            entry(*parent, name)?.map(|entry| Intent::Remove { parent: *parent, name, entry })
        }
        Change::Rename(rename) => {
            let displaced = entry(rename.to_parent, &rename.to_name)?.map(|entry| entry.lin);
            entry(rename.from_parent, &rename.from_name)?.map(|entry| Intent::Move { rename, entry, displaced })
        }
        Change::SetAttributes { lin, changes } => Some(Intent::Modify { lin: *lin, aspect: aspect_of(changes) }),
        Change::SetXattr { lin, .. } | Change::RemoveXattr { lin, .. } => {
            Some(Intent::Modify { lin: *lin, aspect: Aspect::Attributes })
        }
        Change::Write { lin, .. }
        | Change::WriteInline { lin, .. }
        | Change::Patch { lin, .. }
        | Change::ClearRange { lin, .. }
        | Change::Append(Append { lin, .. })
        | Change::Clone(CloneRange { to: lin, .. }) => Some(Intent::Modify { lin: *lin, aspect: Aspect::Data }),
        Change::Rewrite(rewrite) => Some(Intent::Modify { lin: rewrite.lin, aspect: Aspect::Blocks }),
        Change::MarkRead { .. } | bookkeeping!() => None,
    })
}

const fn aspect_of(changes: &AttributeChanges) -> Aspect {
    match changes {
        AttributeChanges { size: Some(_), .. } => Aspect::Data,
        AttributeChanges { mode: None, uid: None, gid: None, .. } => Aspect::Times,
        _ => Aspect::Attributes,
    }
}

impl Intent<'_> {
    /// Describes the change after it has been applied. Returns `None` if it needs no event of its own.
    pub fn into_event(
        self,
        tx: &mut Transaction<'_>,
        actor: Actor,
        outcome: &Outcome,
    ) -> Result<Option<FileEvent>, Failure> {
        match self {
            Self::Add { action, parent, name, displaced } => {
                let Outcome::Inode(inode) = outcome else { return Ok(None) };
                let place = tx.place_in(parent, name.as_bytes())?;
                let entry = EntryRow { lin: inode.lin, kind: inode.kind };
                let links =
                    if action == FileAction::Link { tx.other_links(entry, &place)? } else { OtherLinks::default() };
                Ok(Some(FileEvent { displaced, links, ..event(tx, actor, action, entry, place) }))
            }
            Self::Remove { parent, name, entry } => {
                let place = tx.place_in(parent, name.as_bytes())?;
                Ok(Some(event(tx, actor, FileAction::Delete, entry, place)))
            }
            Self::Move { rename, entry, displaced } => {
                let action =
                    if rename.mode == RenameMode::Exchange { FileAction::Exchange } else { FileAction::Rename };
                let place = tx.place_in(rename.from_parent, rename.from_name.as_bytes())?;
                let to = Some(tx.place_in(rename.to_parent, rename.to_name.as_bytes())?);
                Ok(Some(FileEvent { to, displaced, ..event(tx, actor, action, entry, place) }))
            }
            // Only the client role is not trusted to keep the bytes.
            Self::Modify { aspect: Aspect::Blocks, .. } if !tx.is_untrusted => Ok(None),
            Self::Modify { lin, aspect } => modification_event(tx, actor, lin, aspect),
        }
    }
}

fn modification_event(
    tx: &mut Transaction<'_>,
    actor: Actor,
    lin: Lin,
    aspect: Aspect,
) -> Result<Option<FileEvent>, Failure> {
    if is_merged(tx, &actor, lin, aspect)? {
        return Ok(None);
    }
    // A file that has lost its last name can never get another.
    let Some(place) = tx.place_of(lin)? else { return Ok(None) };
    let (action, kind) = match aspect {
        Aspect::Data => (FileAction::Write, FileKind::File),
        Aspect::Blocks => (FileAction::Rewrite, FileKind::File),
        Aspect::Times | Aspect::Attributes => (FileAction::SetAttributes, tx.inode(lin)?.row.kind),
    };
    let entry = EntryRow { lin, kind };
    let links = tx.other_links(entry, &place)?;
    Ok(Some(FileEvent { links, ..event(tx, actor, action, entry, place) }))
}

/// Returns whether the file's latest event also stands for this change. It must follow the newest snapshot and the last gap,
/// because an undo reads only the events after those.
fn is_merged(tx: &mut Transaction<'_>, actor: &Actor, lin: Lin, aspect: Aspect) -> Result<bool> {
    let now = tx.now();
    let snapshot = tx.newest_snapshot()?.map_or(0, |snapshot| snapshot.0);
    let boundary = snapshot.max(super::current(&tx.progress).complete_after.0);
    let Some(latest) = latest_change(tx, lin)? else { return Ok(false) };
    let covers = match latest.action {
        FileAction::Create => true,
        FileAction::Write => aspect != Aspect::Attributes,
        FileAction::Rewrite => aspect == Aspect::Blocks,
        FileAction::SetAttributes => matches!(aspect, Aspect::Times | Aspect::Attributes),
        _ => false,
    };
    let is_recent = latest.at <= now && now.seconds_after(latest.at) < MERGE_SECONDS;
    Ok(covers && is_recent && latest.lin == lin && latest.actor == *actor && latest.revision.0 > boundary)
}

/// Returns the latest change in the open block that concerns an inode.
fn latest_change<'a>(tx: &'a mut Transaction<'_>, lin: Lin) -> Result<Option<&'a FileEvent>> {
    let events: &'a Vec<FileEvent> = tx.open_events(Stream::Changes)?;
    Ok(events.iter().rfind(|event| event.lin == lin || event.displaced == Some(lin)))
}

/// Describes a read or a denial. The file may not exist, or may have been removed since.
pub fn access_event(tx: &mut Transaction<'_>, access: &FileAccess, count: u32) -> Result<FileEvent> {
    let start = version::<Inodes>(&*tx, ReadPoint::Head, &access.lin)?;
    let mut found = start.map(|inode| EntryRow { lin: access.lin, kind: inode.row.kind });
    let mut place = last_known_place(tx, access.lin)?;
    for component in path_components(&access.below).take(COMPONENTS_MAX) {
        let component = component.get(..NAME_LENGTH_MAX).unwrap_or(component);
        tx.budget.charge(1);
        place = join(found.map_or(place.parent, |directory| directory.lin), &place.path, component);
        found = match (found, Name::new(Bytes::copy_from_slice(component))) {
            (Some(directory), Ok(name)) => tx.entry(&entry_key(directory.lin, &name))?,
            _ => None,
        };
    }
    let entry = found.unwrap_or(EntryRow { lin: access.lin, kind: FileKind::File });
    let action = if access.is_denied { FileAction::Denied } else { FileAction::Read };
    let links = found.map(|found| tx.other_links(found, &place)).transpose()?.unwrap_or_default();
    Ok(FileEvent { count, links, ..event(tx, access.actor.clone(), action, entry, place) })
}

/// A node reports an access up to a second late, so a file that was read and then deleted has no name any more.
fn last_known_place(tx: &mut Transaction<'_>, lin: Lin) -> Result<EventPlace> {
    if let Some(place) = tx.place_of(lin)? {
        return Ok(place);
    }
    let removal = latest_change(tx, lin)?.map(|event| event.to.as_ref().unwrap_or(&event.place).clone());
    Ok(removal.unwrap_or_else(|| EventPlace::new(Lin::ROOT, format!("/<inode {lin}>"))))
}

fn event(tx: &Transaction<'_>, actor: Actor, action: FileAction, entry: EntryRow, place: EventPlace) -> FileEvent {
    let EntryRow { lin, kind } = entry;
    let revision = tx.revision();
    let links = OtherLinks::default();
    FileEvent { revision, at: tx.now(), actor, action, lin, kind, place, to: None, displaced: None, count: 1, links }
}

impl Transaction<'_> {
    /// Returns the place of a name in a directory.
    fn place_in(&mut self, parent: Lin, name: &[u8]) -> Result<EventPlace> {
        let directory = self.path_of_directory(parent)?;
        // The cost of an uncached walk.
        self.budget.charge(directory.depth);
        Ok(join(parent, &directory.path, name))
    }

    /// Returns the place of an inode's first link, or `None` if it has no name.
    fn place_of(&mut self, lin: Lin) -> Result<Option<EventPlace>> {
        if lin == Lin::ROOT {
            return Ok(Some(EventPlace::new(lin, Bytes::from_static(b"/"))));
        }
        let link = tree::links(&*self, ReadPoint::Head, lin).next().transpose()?;
        link.map(|(parent, name)| self.place_in(parent, name.as_bytes())).transpose()
    }

    /// Returns the first names of a file besides `place`. A client names only the inode that it writes to, so the change
    /// concerns all of them alike.
    fn other_links(&mut self, EntryRow { lin, kind }: EntryRow, place: &EventPlace) -> Result<OtherLinks> {
        let inode = if kind == FileKind::Directory { None } else { version::<Inodes>(&*self, ReadPoint::Head, &lin)? };
        let count = inode.map_or(0, |inode| inode.row.nlink.saturating_sub(1) as usize);
        if count == 0 {
            return Ok(OtherLinks::default());
        }
        let listed = count.min(OtherLinks::PLACES_MAX);
        let first = tree::links(&*self, ReadPoint::Head, lin).take(listed + 1).collect::<Result<Vec<_>>>()?;
        let own = place.name();
        let others = first.iter().filter(|(parent, name)| *parent != place.parent || Some(name) != own.as_ref());
        let places = others.take(listed).map(|(parent, name)| self.place_in(*parent, name.as_bytes()));
        Ok(OtherLinks { places: places.collect::<Result<_>>()?, has_more: count > listed })
    }

    /// Each path is derived from its parent's, so the result is the same whichever ancestor is cached.
    fn path_of_directory(&mut self, directory: Lin) -> Result<DirectoryPath> {
        let mut below = Vec::new();
        let mut above = directory;
        let mut known = loop {
            if above == Lin::ROOT {
                break DirectoryPath::default();
            }
            if let Some(known) = self.event_cache.paths.get(&above) {
                break known.clone();
            }
            let link = tree::links(&*self, ReadPoint::Head, above).next().transpose()?;
            let Some((parent, name)) = link.filter(|_| below.len() < DEPTH_MAX) else { return Ok(UNKNOWN.clone()) };
            below.push((above, name));
            above = parent;
        };
        if known.depth + below.len() > DEPTH_MAX {
            return Ok(UNKNOWN.clone());
        }
        for (lin, name) in below.into_iter().rev() {
            known = DirectoryPath { path: join(lin, &known.path, name.as_bytes()).path, depth: known.depth + 1 };
            self.event_cache.insert_path(lin, known.clone());
        }
        Ok(known)
    }
}

/// Appends a name to a directory's path.
fn join(parent: Lin, directory: &[u8], name: &[u8]) -> EventPlace {
    EventPlace::new(parent, [directory.strip_suffix(b"/").unwrap_or(directory), b"/", name].concat())
}
