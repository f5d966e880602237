//! Keeps a copy from a snapshot from admitting anyone who has been shut out since: by the permissions of its files, or while a
//! recreated directory still lacks its access list.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{ClientError, FilePath};
use cluster::{ClusterError, ReplicatedState};
use import::in_place::lookup;
use import::permissions::{Decision, Notes, Present};
use import::{Provenance, RestoredTree};
use namespace::View;
use types::Lin;

use crate::SnapshotRestore;
use crate::copy::{RestoreEntry, Result};
use crate::settings::attach_lists;

/// What a [`TreeCopy`](crate::TreeCopy) consults before it creates or fills anything.
pub struct Safeguards {
    state: ReplicatedState,
    saved: View,
    present: Present,
    tree: RestoredTree,
    /// The directories of the snapshot whose copies take over a list, each with the directory that has it now.
    awaited: BTreeMap<Lin, Lin>,
    pub(crate) notes: Notes,
    /// A message for each list that is back.
    pub(crate) attached: Vec<String>,
}

/// Returns the files since the snapshot `saved`. Performs blocking I/O.
pub fn present(saved: &View, live: View, may_widen: bool) -> Result<Present, ClusterError> {
    Present::new(live, may_widen, |snapshot| snapshot.revision > saved.revision())
}

impl Safeguards {
    pub(crate) async fn new(state: &ReplicatedState, job: &SnapshotRestore, may_widen: bool) -> Result<Self> {
        let is_elsewhere = job.is_elsewhere();
        let (own, snapshot, path) = (state.clone(), job.snapshot, job.path.clone());
        let read = move |live: View| -> Result<Self, ClusterError> {
            let saved = live.at_covered(snapshot)?;
            let tree = RestoredTree { path, provenance: Provenance::Snapshot(saved.clone()) };
            let awaited = if is_elsewhere { BTreeMap::new() } else { tree.awaited_lists(&live)? };
            let present = Present { is_elsewhere, ..present(&saved, live, may_widen)? };
            Ok(Self { state: own, saved, present, tree, awaited, notes: Notes::default(), attached: Vec::new() })
        };
        state.read(read).await.map_err(rejected)
    }

    /// Decides on the permissions of the copies, by those that the files have at this moment.
    pub(crate) async fn decide_all(&mut self, entries: &[RestoreEntry]) -> Result<Vec<Decision>> {
        let (saved, present, asked) = (self.saved.clone(), self.present.clone(), entries.to_vec());
        let read = move |live: View| -> Result<Vec<Decision>, namespace::Failure> {
            let present = Present { live, ..present };
            let decide = |entry: &RestoreEntry| {
                let replaced = if entry.replace { lookup(&present.live, entry.parent, &entry.name)? } else { None };
                present.decide_in(&saved, entry.source, replaced)
            };
            asked.iter().map(decide).collect()
        };
        let decisions = self.state.read(read).await.map_err(rejected)?;
        for (entry, decision) in entries.iter().zip(&decisions) {
            self.notes.add(&self.present.check, &entry.path, decision);
        }
        Ok(decisions)
    }

    /// Like [`Self::decide_all`], for one inode that takes the place of `replaced`.
    pub(crate) async fn decide(&mut self, source: Lin, replaced: Option<Lin>, path: &FilePath) -> Result<Decision> {
        let (saved, present) = (self.saved.clone(), self.present.clone());
        let read = move |live: View| Present { live, ..present }.decide_in(&saved, source, replaced);
        let decision = self.state.read(read).await.map_err(rejected)?;
        self.notes.add(&self.present.check, path, &decision);
        Ok(decision)
    }

    /// Gives their lists to the directories that are already in their places.
    pub(crate) async fn attach_existing(&mut self) -> Result<()> {
        if !self.awaited.is_empty() {
            self.attached.extend(attach_lists(&self.state, &self.tree).await.map_err(rejected)?);
        }
        Ok(())
    }

    /// Gives the copy of a directory its list, if it has had one. The copy may still have a temporary name.
    pub(crate) async fn attach(&mut self, source: Lin, copy: Lin) -> Result<()> {
        if let Some(removed) = self.awaited.remove(&source) {
            let provenance = Provenance::Copies(Arc::new(BTreeMap::from([(removed, copy)])));
            let tree = RestoredTree { path: Vec::new(), provenance };
            self.attached.extend(attach_lists(&self.state, &tree).await.map_err(rejected)?);
        }
        Ok(())
    }
}

fn rejected(error: ClusterError) -> ClientError {
    ClientError::Rejected { action: "restore", failure: error.into() }
}
