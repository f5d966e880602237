//! Decides what one file should become, regardless of the others. Its names, data and attributes are judged separately.
//! All functions block.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cluster::ClusterError;
use types::{FileKind, Lin, Revision};

use super::events::Slot;
use super::files::{Files, Version};
use super::history::{Aspect, History};

pub const CHANGED: &str = "someone else has changed it since";
const ATTRIBUTES_SHARED: &str = "its attributes stay, because no snapshot has them as others had set them";
pub const DATA_SHARED: &str = "its data stays, because no snapshot has it as others had left it";
pub const INTERLEAVED: &str = "restored only as far back as someone else's last change";
const NO_VERSION: &str = "no snapshot has an earlier version";
const OLDER_VERSION: &str = "restored, but without someone else's changes, which are in no snapshot";
const PRIVATE: &str = "recreated for its owner alone, because no snapshot has its permissions";

/// What a new inode is made from.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    Copy(Version),
    /// A directory that no snapshot has.
    Directory {
        owner: u32,
    },
}

/// Where an inode gets its owner, mode and extended attributes from.
#[derive(Clone, Copy, Debug)]
pub enum Metadata {
    Saved { version: Version, has_mtime: bool },
    Live(Lin),
}

pub struct Goal {
    pub kind: FileKind,
    /// Its newest live inode.
    pub current: Option<Lin>,
    /// Its live names, each with its inode. These differ only after an interrupted undo.
    pub present: BTreeMap<Slot, Lin>,
    /// Its names afterwards.
    pub wanted: BTreeSet<Slot>,
    /// The names that it should get back, but cannot for lack of a version.
    pub lost: BTreeSet<Slot>,
    /// Set if it gets a new inode.
    pub content: Option<Content>,
    pub metadata: Option<Metadata>,
    /// Whether it has data of someone else that the undo must keep. None of its inodes may be replaced then.
    pub is_contested: bool,
    /// The user's last change of a name.
    pub renamed: Revision,
    /// Why it is not restored in full.
    pub reason: Option<&'static str>,
    /// A path that it has had.
    pub path: Bytes,
}

impl Goal {
    /// Returns the goal for a removed directory that another file needs as its parent.
    pub fn parent(version: Version, slot: Slot) -> Self {
        let content = Some(Content::Copy(version));
        Self { wanted: BTreeSet::from([slot]), content, ..Self::absent(FileKind::Directory) }
    }

    fn absent(kind: FileKind) -> Self {
        Self {
            kind,
            current: None,
            present: BTreeMap::new(),
            wanted: BTreeSet::new(),
            lost: BTreeSet::new(),
            content: None,
            metadata: None,
            is_contested: false,
            renamed: Revision::default(),
            reason: None,
            path: Bytes::new(),
        }
    }

    pub fn of(files: &Files, file: Lin, history: &History) -> Result<Self, ClusterError> {
        let present = files.names(&files.live, file)?;
        let inode = files.inode(&files.live, file)?.filter(|_| !present.is_empty() || file == Lin::ROOT);
        let kind = inode.as_ref().map(|inode| inode.kind).or(history.kind).unwrap_or(FileKind::File);
        let mut goal = Self {
            current: inode.map(|inode| inode.lin),
            wanted: wanted_names(kind, &present, history),
            present,
            is_contested: history.data.is_contested(),
            renamed: history.renamed,
            path: history.path.clone().unwrap_or_default(),
            ..Self::absent(kind)
        };
        if !goal.wanted.is_empty() || file == Lin::ROOT {
            goal.reason = history.is_superseded.then_some(CHANGED);
            goal.choose_metadata(files, file, history)?;
            goal.choose_content(files, file, history)?;
            // An earlier undo has made a copy but kept the original, and either may have the other user's data.
            if goal.is_contested && goal.present.values().any(|lin| Some(*lin) != goal.current) {
                goal.stay();
            }
        } else if !history.is_own && files.inode(&files.base.view, file)?.is_some() {
            // Someone else has removed or replaced it.
            goal.reason = Some(CHANGED);
        }
        Ok(goal)
    }

    /// Keeps all names that it has.
    pub fn stay(&mut self) {
        self.wanted.extend(self.present.keys().cloned());
    }

    /// The present attributes still include what others have set, so an older version would destroy that.
    fn choose_metadata(&mut self, files: &Files, file: Lin, history: &History) -> Result<(), ClusterError> {
        let Some(before) = history.attributes.own else { return Ok(()) };
        match version(files, file, history.attributes, before)? {
            Some(version) if self.current.is_none() || !history.attributes.has_other_change_after(version.taken) => {
                let is_unwritten = history.data.own.is_none() && !history.data.has_other_change_after(version.taken);
                let has_mtime = is_unwritten && self.kind != FileKind::Directory;
                self.metadata = Some(Metadata::Saved { version, has_mtime });
                self.reason = history.attributes.is_interleaved.then_some(INTERLEAVED).or(self.reason);
            }
            _ if history.attributes.is_contested() => self.reason = Some(CHANGED),
            _ => self.reason = Some(ATTRIBUTES_SHARED),
        }
        Ok(())
    }

    fn choose_content(&mut self, files: &Files, file: Lin, history: &History) -> Result<(), ClusterError> {
        let mut data = history.data;
        if self.current.is_none() {
            // The removal is the user's last change of the data.
            data.record_own(history.renamed);
        } else if self.is_contested {
            self.reason = Some(CHANGED);
            return Ok(());
        }
        let Some(before) = data.own else { return Ok(()) };
        // A later snapshot with the same data may have permissions that others have tightened.
        let own = match history.attributes.other {
            Some(_) => files.newest(file, before)?,
            None => version(files, file, data, before)?,
        };
        if data.is_interleaved {
            self.is_contested = self.current.is_some() && !has_work_of_others(files, file, data, own)?;
            if self.is_contested {
                self.reason = Some(DATA_SHARED);
                return Ok(());
            }
            self.reason = Some(INTERLEAVED);
        }
        let found = if own.is_some() { own } else { self.predecessor(files)? };
        let Some(found) = found else {
            self.lack_version(history);
            return Ok(());
        };
        let loses_attributes = self.current.is_none() && history.attributes.has_other_change_after(found.taken);
        if own.is_none() || loses_attributes || history.data.has_other_change_after(found.taken) {
            self.reason = Some(OLDER_VERSION);
        }
        if self.current.is_none() || history.copied != Some(found.revision) {
            self.kind = files.live.at(found.snapshot)?.attributes(found.lin)?.kind;
            self.content = Some(Content::Copy(found));
            let live = self.current.filter(|_| history.attributes.other.is_some()).map(Metadata::Live);
            self.metadata = self.metadata.or(live);
        }
        Ok(())
    }

    /// Many programs save a document by replacing it. The snapshot then has the earlier version as another inode.
    fn predecessor(&self, files: &Files) -> Result<Option<Version>, ClusterError> {
        let base = &files.base;
        for slot in &self.wanted {
            if let Some(entry) = files.lookup(&base.view, slot)?.filter(|entry| entry.kind == self.kind) {
                return Ok(Some(base.version(&base.view.attributes(entry.lin)?)));
            }
        }
        Ok(None)
    }

    fn lack_version(&mut self, history: &History) {
        if self.kind == FileKind::Directory {
            self.content = Some(Content::Directory { owner: history.creator.unwrap_or(0) });
            self.reason = Some(PRIVATE);
            return;
        }
        self.reason = Some(NO_VERSION);
        if self.current.is_none() {
            self.lost = std::mem::take(&mut self.wanted);
        }
    }
}

/// Reverses the user's changes on the present names, so that those of others stay.
fn wanted_names(kind: FileKind, present: &BTreeMap<Slot, Lin>, history: &History) -> BTreeSet<Slot> {
    if history.is_own {
        return BTreeSet::new();
    }
    let kept = present.keys().filter(|slot| !history.added.contains(*slot));
    let limit = if kind == FileKind::Directory { 1 } else { usize::MAX };
    let wanted: BTreeSet<_> = history.removed.iter().chain(kept).take(limit).cloned().collect();
    // Only the user's own files may lose their last name.
    if wanted.is_empty() { present.keys().cloned().collect() } else { wanted }
}

/// Returns whether there is a version, and it has all that others have written.
fn has_work_of_others(files: &Files, file: Lin, data: Aspect, version: Option<Version>) -> Result<bool, ClusterError> {
    let Some(version) = version.filter(|version| !data.has_other_change_after(version.taken)) else { return Ok(false) };
    // If an earlier undo has left two inodes, they may have written to the other one.
    Ok(files.names(&files.live.at(version.snapshot)?, file)?.values().all(|lin| *lin == version.lin))
}

/// Returns the version from before the user's change that has the most of the work of others.
fn version(files: &Files, file: Lin, aspect: Aspect, before: Revision) -> Result<Option<Version>, ClusterError> {
    match files.inode(&files.base.view, file)? {
        Some(inode) if aspect.other.is_none() => Ok(Some(files.base.version(&inode))),
        _ => files.newest(file, before),
    }
}
