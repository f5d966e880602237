//! Moves directories that have been renamed since a snapshot back to their former paths, as the first step of a
//! rollback.
//!
//! Quotas, exports and placement rules belong to a directory's inode, so they would be lost if the rollback recreated
//! the directory.

use std::collections::BTreeMap;

use client::{ClientError, FilePath, Session, attributes_of, temporary_name};
use cluster::{ClusterError, ReplicatedState};
use control::optional;
use namespace::View;
use types::{AttributeChanges, Attributes, Change, Create, FileKind, Lin, Name, NewInode, Outcome, RenameMode};

use crate::Safeguards;
use crate::copy::Result;

const MOVE: &str = "move the directory back";

/// The renamed directories to move back: the inode number of each, and its path in the snapshot.
pub type Moves = BTreeMap<Lin, FilePath>;

/// Moves directories to the paths that they have in a snapshot. It removes nothing: an entry that is in the way gets
/// another name.
pub struct Mover<'a> {
    pub session: &'a Session,
    pub state: &'a ReplicatedState,
    /// The file system as the snapshot has it.
    pub saved: &'a View,
    pub moves: &'a Moves,
    pub safeguards: &'a mut Safeguards,
}

/// One directory on the path that is being restored, and what the live file system has in its place.
struct Component {
    /// The inode of this directory in the snapshot.
    source: Lin,
    /// The present parent and name of `source`, if it is one of the directories to move back.
    link: Option<(Lin, Name)>,
    /// The live inode that has the name which `source` has in the snapshot, and its type.
    occupant: Option<(Lin, FileKind)>,
    /// An unused name, under which the directory is staged if its own name is occupied.
    temporary: Name,
}

impl Mover<'_> {
    /// Moves the directory that the snapshot has at `path` back there. Its ancestors are moved back first, or created
    /// if they are gone.
    pub async fn move_back(&mut self, path: &FilePath) -> Result<()> {
        let mut source = Lin::ROOT;
        let mut parent = Lin::ROOT;
        for name in path.prefixes().iter().filter_map(|prefix| prefix.last()) {
            let rejected = |error: ClusterError| ClientError::Rejected { action: MOVE, failure: error.into() };
            let component = self.read(source, parent, name).await.map_err(rejected)?;
            source = component.source;
            parent = self.place(component, (parent, name.clone()), path).await?;
            self.safeguards.attach(source, parent).await?;
        }
        Ok(())
    }

    /// Looks up `name` in the snapshot's directory `saved_parent` and in the live directory `parent`.
    async fn read(&self, saved_parent: Lin, parent: Lin, name: &Name) -> Result<Component, ClusterError> {
        let saved = self.saved.clone();
        let name = name.clone();
        let read = move |live: View| {
            let source = saved.lookup(saved_parent, &name)?.lin;
            let link = optional(live.links(source))?.and_then(|mut links| links.pop());
            let occupant = optional(live.lookup(parent, &name))?.map(|entry| (entry.lin, entry.kind));
            // Each attempt of the job reads a later revision, so it uses other names.
            let temporary = temporary_name(format!("{}-{}", live.revision(), source.0));
            Ok::<_, ClusterError>(Component { source, link, occupant, temporary })
        };
        let component = self.state.read(read).await?;
        Ok(Component { link: component.link.filter(|_| self.moves.contains_key(&component.source)), ..component })
    }

    /// Makes sure that the entry `to` is a directory, and returns that directory. It is the snapshot's directory moved
    /// back, one that is already there, or a new one.
    async fn place(&mut self, component: Component, to: (Lin, Name), path: &FilePath) -> Result<Lin> {
        let Component { source, link, occupant, temporary } = component;
        let first = match occupant {
            Some((lin, _)) if lin == source => return Ok(lin),
            Some((lin, FileKind::Directory)) if link.is_none() && !self.moves.contains_key(&lin) => return Ok(lin),
            Some(_) => (to.0, temporary),
            None => to.clone(),
        };
        let decision = self.safeguards.decide(source, link.is_some().then_some(source), path).await?;
        let Attributes { mode, uid, gid, .. } = decision.inode.file;
        let Some(from) = link else {
            let inode =
                NewInode { uid, gid, xattrs: decision.inode.xattrs, ..NewInode::new(FileKind::Directory, mode) };
            let create = Create::new(first.0, first.1.clone(), inode);
            return Ok(attributes_of(MOVE, self.add_and_swap(Change::Create(create), first, to).await?)?.lin);
        };
        // It may be leaving a directory that has protected it.
        if !decision.refused.is_empty() {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            self.session.execute_one(MOVE, Change::SetAttributes { lin: source, changes }).await?;
        }
        // Prefer to swap with the occupant, which then keeps a visible name. That fails if the occupant contains the
        // directory or cannot leave its quota; it then gets the temporary name instead.
        let swap = Change::rename(from.clone(), to.clone(), RenameMode::Exchange);
        if occupant.is_none() || self.session.execute_one(MOVE, swap).await.is_err() {
            self.add_and_swap(Change::rename(from, first.clone(), RenameMode::NoReplace), first, to).await?;
        }
        Ok(source)
    }

    /// Applies `change`, which must add the directory entry `first`, and then swaps that entry with `to` unless they
    /// are the same. Returns the outcome of `change`.
    async fn add_and_swap(&self, change: Change, first: (Lin, Name), to: (Lin, Name)) -> Result<Outcome> {
        let swap = (first != to).then(|| Change::rename(first, to, RenameMode::Exchange));
        let changes = [change].into_iter().chain(swap).collect();
        self.session.execute_all(MOVE, changes).await
    }
}
