//! Decides what an undo should make of one file, without regard to other files. The file's names, data and attributes
//! are decided separately. Functions that take [`Files`] perform blocking I/O.
//!
//! "The user" is the one whose changes are being undone. The changes of others must be kept, so a version is restored
//! only if that loses none of their work, or if the file has been removed. A [`Slot`] is a name in a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use import::permissions::Inode;
use namespace::View;
use types::{FileKind, Lin, Revision};

use super::events::Slot;
use super::files::{Files, Version};
use super::history::{AspectHistory, History, Relocation};
use super::reason::Reason;
use crate::Result;

/// The source of an inode that the undo creates.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    /// A copy of a version in a snapshot.
    Copy(Version),
    /// An empty directory for the UID `owner`, in place of a removed one that no snapshot has.
    Directory { owner: u32 },
}

/// Where a restored inode gets its owner, mode and extended attributes from.
#[derive(Clone, Debug)]
pub enum Metadata {
    /// From a version in a snapshot. With `has_mtime`, its modification time is restored too.
    Saved { version: Version, has_mtime: bool },
    /// From the last version of a removed file, with the permissions that it had at the end.
    Final(Version),
    /// From this live inode, so that a copy keeps the attributes that others have set.
    Live(Lin),
    /// From one of the other sources, limited to what the file admits whose name it takes.
    Narrowed { inode: Arc<Inode>, has_mtime: bool },
}

impl Metadata {
    pub fn read(&self, live: &View) -> Result<Inode, namespace::Failure> {
        match self {
            Self::Saved { version, .. } => Inode::read(&live.at_covered(version.snapshot)?, version.lin),
            Self::Final(version) => Inode::read_final(&live.at_covered(version.snapshot)?, version.lin),
            Self::Live(source) => Inode::read(live, *source),
            Self::Narrowed { inode, .. } => Ok(Inode::clone(inode)),
        }
    }

    pub const fn has_mtime(&self) -> bool {
        matches!(self, Self::Saved { has_mtime: true, .. } | Self::Narrowed { has_mtime: true, .. })
    }
}

/// The state that one file should have after the undo.
pub struct Goal {
    pub kind: FileKind,
    /// The file's live inode, or `None` if it has been removed. If an earlier undo has left both the original and a
    /// copy, this is the newest.
    pub current: Option<Lin>,
    /// The file's live names, each with the inode that it refers to. The inodes differ only if an earlier undo was
    /// interrupted while it replaced the names of a hard-linked file.
    pub live_names: BTreeMap<Slot, Lin>,
    /// The names that the file should have after the undo. If there are none, it is removed.
    pub wanted: BTreeSet<Slot>,
    /// The former names that the file does not get back, because no snapshot has it or its data cannot be read. The
    /// files that the user has created under them stay.
    pub unrestorable: BTreeSet<Slot>,
    /// The source of the new inode, if the file is replaced or recreated.
    pub content: Option<Content>,
    /// The source of the file's attributes, if they must be set.
    pub metadata: Option<Metadata>,
    /// Whether the file has data that someone else has written and that the undo must keep. None of its inodes may then
    /// be replaced.
    pub is_contested: bool,
    /// Whether the data to restore cannot be read, so that the file counts as failed.
    pub is_unreadable: bool,
    /// The revision at which the user last changed one of the file's names. If two files want the same name, the one
    /// with the later revision gets it.
    pub renamed: Revision,
    /// The wanted names in directories where the file has none now, each with the revision at which it left that directory.
    /// Such a name could expose what others have written since.
    pub returns: BTreeMap<Slot, Revision>,
    /// The name under which a removed file is recreated if it may have none of those.
    last_name: Option<Slot>,
    /// Why the file cannot be restored in full, for the report.
    pub reason: Option<Reason>,
    /// A former path of the file, which the report shows if the file ends up without a name.
    pub path: Bytes,
}

impl Goal {
    /// Returns the goal of recreating a removed directory at `slot`, because a restored file needs it as its parent.
    pub fn parent(version: Version, slot: Slot) -> Self {
        let content = Some(Content::Copy(version));
        Self { wanted: BTreeSet::from([slot]), content, ..Self::absent(FileKind::Directory) }
    }

    fn absent(kind: FileKind) -> Self {
        Self {
            kind,
            current: None,
            live_names: BTreeMap::new(),
            wanted: BTreeSet::new(),
            unrestorable: BTreeSet::new(),
            content: None,
            metadata: None,
            is_contested: false,
            is_unreadable: false,
            renamed: Revision::default(),
            returns: BTreeMap::new(),
            last_name: None,
            reason: None,
            path: Bytes::new(),
        }
    }

    /// Derives the goal of a file from what the user and others have done to it.
    pub fn of(files: &Files, file: Lin, history: &History) -> Result<Self> {
        let live_names = files.names(&files.live, file)?;
        let inode = files.inode(&files.live, file)?.filter(|_| !live_names.is_empty() || file == Lin::ROOT);
        let kind = inode.as_ref().map(|inode| inode.kind).or(history.kind).unwrap_or(FileKind::File);
        let mut goal = Self {
            current: inode.map(|inode| inode.lin),
            wanted: wanted_names(kind, &live_names, history),
            live_names,
            is_contested: history.data.is_contested(),
            renamed: history.renamed,
            path: history.path.clone().unwrap_or_default(),
            ..Self::absent(kind)
        };
        if !goal.wanted.is_empty() || file == Lin::ROOT {
            goal.reason = history.is_superseded.then_some(Reason::Changed);
            goal.choose_metadata(files, file, history)?;
            goal.choose_content(files, file, history)?;
            goal.spare_occupants(files)?;
            // An earlier undo has left both the original and a copy. Either may have what the other user wrote, so all
            // names stay.
            if goal.is_contested && goal.live_names.values().any(|lin| Some(*lin) != goal.current) {
                goal.keep_live_names();
            }
        } else if !history.is_created_by_user && files.inode(&files.base.view, file)?.is_some() {
            // The snapshot has the file, but someone else has removed or replaced it, so it is only reported.
            goal.reason = Some(Reason::Changed);
        }
        goal.reason = history.is_incomplete.then_some(Reason::Incomplete).or(goal.reason);
        goal.find_returns(&history.relocation);
        Ok(goal)
    }

    fn find_returns(&mut self, Relocation { departures, to }: &Relocation) {
        // Nobody can have written to a file after it was removed from its only directory.
        if self.live_names.is_empty() && departures.len() < 2 {
            return;
        }
        let present = BTreeSet::from_iter(self.live_names.keys().map(|slot| slot.parent));
        let elsewhere = self.wanted.iter().filter(|slot| !present.contains(&slot.parent));
        self.returns = elsewhere.filter_map(|slot| Some((slot.clone(), *departures.get(&slot.parent)?))).collect();
        self.last_name.clone_from(to);
    }

    /// Keeps the file out of the directories that it had left before the revision `added`, and so in those where it is now.
    /// Returns whether there are any. Its names in the other directories are still restored.
    pub fn stay_if_moved_before(&mut self, added: Revision) -> bool {
        if self.returns.values().all(|left| *left >= added) {
            return false;
        }
        self.wanted.retain(|slot| self.returns.get(slot).is_none_or(|left| *left >= added));
        let restored = BTreeSet::from_iter(self.wanted.iter().map(|slot| slot.parent));
        self.wanted.extend(self.live_names.keys().filter(|slot| !restored.contains(&slot.parent)).cloned());
        if self.wanted.is_empty() {
            self.wanted.extend(self.last_name.clone());
        }
        self.reason = Some(Reason::NotMoved);
        true
    }

    /// Makes the file keep all its live names, in addition to those that it gets back.
    pub fn keep_live_names(&mut self) {
        self.wanted.extend(self.live_names.keys().cloned());
    }

    /// Chooses the version whose attributes are restored, if the user has changed them. A version that lacks a change
    /// by someone else is not used for a live file, because restoring it would revert that change too.
    fn choose_metadata(&mut self, files: &Files, file: Lin, history: &History) -> Result<()> {
        let Some(before) = history.attributes.first_by_user else { return Ok(()) };
        match version(files, file, history.attributes, before)? {
            Some(version) if self.current.is_none() || !history.attributes.has_other_change_after(version.taken) => {
                let is_unwritten =
                    history.data.first_by_user.is_none() && !history.data.has_other_change_after(version.taken);
                let has_mtime = is_unwritten && self.kind != FileKind::Directory;
                self.metadata = Some(Metadata::Saved { version, has_mtime });
                self.reason = history.attributes.is_interleaved.then_some(Reason::Interleaved).or(self.reason);
            }
            _ if history.attributes.is_contested() => self.reason = Some(Reason::Changed),
            _ => self.reason = Some(Reason::AttributesShared),
        }
        Ok(())
    }

    /// Chooses the version whose data is restored, if the user has written to the file or removed it.
    fn choose_content(&mut self, files: &Files, file: Lin, history: &History) -> Result<()> {
        let mut data = history.data;
        if self.current.is_none() {
            // Treat the removal as the user's last change of the data, so that a version from before it is chosen.
            data.record_user_change(history.renamed);
        } else if self.is_contested {
            self.reason = Some(Reason::Changed);
            return Ok(());
        }
        let Some(before) = data.first_by_user else { return Ok(()) };
        // If others have changed the attributes, take the newest version. It may have the same data as the oldest, but
        // stricter permissions.
        let earlier = match history.attributes.last_by_others {
            Some(_) => files.newest(file, before)?,
            None => version(files, file, data, before)?,
        };
        if data.is_interleaved {
            self.is_contested = self.current.is_some() && !has_writes_of_others(files, file, data, earlier)?;
            if self.is_contested {
                self.reason = Some(Reason::DataShared);
                return Ok(());
            }
            self.reason = Some(Reason::Interleaved);
        }
        let found = if earlier.is_some() { earlier } else { self.predecessor(files)? };
        let Some(found) = found else {
            self.handle_missing_version(history);
            return Ok(());
        };
        let loses_attributes = self.current.is_none() && history.attributes.has_other_change_after(found.taken);
        if earlier.is_none() || loses_attributes || history.data.has_other_change_after(found.taken) {
            self.reason = Some(Reason::OlderVersion);
        }
        if files.is_unreadable(found)? {
            self.is_unreadable = true;
            // The live data may be all that is left of the file.
            if self.current.is_some() {
                return Ok(());
            }
        }
        if self.current.is_none() || history.copied != Some(found.revision) {
            self.kind = files.live.at_covered(found.snapshot)?.attributes(found.lin)?.kind;
            self.content = Some(Content::Copy(found));
            let live = self.current.filter(|_| history.attributes.last_by_others.is_some()).map(Metadata::Live);
            self.metadata = self.metadata.take().or(live);
        }
        Ok(())
    }

    /// Gives up the former names that other files have now, if the file would bring unreadable data to them. Many programs
    /// save a document as a new inode, which may then be its only readable version.
    fn spare_occupants(&mut self, files: &Files) -> Result<()> {
        let mut taken = BTreeSet::new();
        for slot in self.wanted.iter().filter(|slot| !self.live_names.contains_key(*slot)) {
            if files.lookup(&files.live, slot)?.is_some() {
                taken.insert(slot.clone());
            }
        }
        if taken.is_empty() {
            return Ok(());
        }
        let brings_unreadable = match self.current {
            Some(lin) => self.content.is_none() && files.is_live_unreadable(lin)?,
            None => self.is_unreadable,
        };
        if brings_unreadable {
            self.is_unreadable = true;
            self.wanted.retain(|slot| !taken.contains(slot));
            self.keep_live_names();
            self.unrestorable = taken;
        }
        Ok(())
    }

    /// Returns the file of the same type that the base snapshot has under one of the wanted names. Many programs save a
    /// document by replacing it with a new inode, so this is the earlier version of a file that no snapshot has.
    fn predecessor(&self, files: &Files) -> Result<Option<Version>> {
        let base = &files.base;
        for slot in &self.wanted {
            if let Some(entry) = files.lookup(&base.view, slot)?.filter(|entry| entry.kind == self.kind) {
                return Ok(Some(base.version(&base.view.attributes(entry.lin)?)));
            }
        }
        Ok(None)
    }

    /// Handles a file that no snapshot has. A directory is recreated for its owner alone, and any other file is only
    /// reported.
    fn handle_missing_version(&mut self, history: &History) {
        if self.kind == FileKind::Directory {
            self.content = Some(Content::Directory { owner: history.creator.unwrap_or(0) });
            self.reason = Some(Reason::Private);
            return;
        }
        self.reason = Some(Reason::NoVersion);
        if self.current.is_none() {
            self.unrestorable = std::mem::take(&mut self.wanted);
        }
    }
}

/// Returns the names that a file should have: its live names, without those that the user has added, and with those
/// that the user has removed. The names that others have given it stay.
fn wanted_names(kind: FileKind, live_names: &BTreeMap<Slot, Lin>, history: &History) -> BTreeSet<Slot> {
    if history.is_created_by_user {
        return BTreeSet::new();
    }
    let kept = live_names.keys().filter(|slot| !history.added.contains(*slot));
    let limit = if kind == FileKind::Directory { 1 } else { usize::MAX };
    let wanted: BTreeSet<_> = history.removed.iter().chain(kept).take(limit).cloned().collect();
    // Only a file that the user created may be left without a name, which deletes it.
    if wanted.is_empty() { live_names.keys().cloned().collect() } else { wanted }
}

/// Returns whether `version` exists and includes everything that others have written to the file.
fn has_writes_of_others(files: &Files, file: Lin, data: AspectHistory, version: Option<Version>) -> Result<bool> {
    let Some(version) = version.filter(|version| !data.has_other_change_after(version.taken)) else { return Ok(false) };
    // If the snapshot has both the original and an earlier undo's copy, others may have written to the inode that is
    // not this version.
    Ok(files.names(&files.live.at_covered(version.snapshot)?, file)?.values().all(|lin| *lin == version.lin))
}

/// Returns the version to restore for one aspect (data or attributes) of a file. That is the base snapshot's if nobody
/// else has changed the aspect. Otherwise it is the newest from before the revision `before`, which has the most of
/// their changes.
fn version(files: &Files, file: Lin, aspect: AspectHistory, before: Revision) -> Result<Option<Version>> {
    match files.inode(&files.base.view, file)? {
        Some(inode) if aspect.last_by_others.is_none() => Ok(Some(files.base.version(&inode))),
        _ => files.newest(file, before),
    }
}
