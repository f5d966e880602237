//! Moves the directories that were renamed since a snapshot back, so that they keep their quotas, exports and placement rules.

use std::collections::BTreeMap;

use client::{ClientError, FilePath, Session, TEMPORARY_PREFIX};
use cluster::{ClusterError, ReplicatedState};
use control::optional;
use namespace::View;
use types::{Change, Create, FileKind, Lin, Name, NewInode, Outcome, Rename, RenameMode, Revision};
use wire::Failure;

const MOVE: &str = "move the directory back";

/// The directories to move, by their LIN, with their paths in the snapshot.
pub type Moves = BTreeMap<Lin, FilePath>;

/// Returns a name that no other attempt uses, because each reads a later revision.
pub fn temporary_name(revision: Revision, number: u64) -> Name {
    Name::new(format!("{TEMPORARY_PREFIX}{revision}-{number}")).expect("digits make a valid name")
}

/// Returns a rename from one directory entry to another.
pub fn rename((from_parent, from_name): (Lin, Name), (to_parent, to_name): (Lin, Name), mode: RenameMode) -> Change {
    Change::Rename(Rename { from_parent, from_name, to_parent, to_name, mode })
}

/// Puts directories where a snapshot has them. Nothing is removed: what is in the way gets another name.
pub struct Mover<'a> {
    pub session: &'a Session,
    pub state: &'a ReplicatedState,
    pub saved: &'a View,
    pub moves: &'a Moves,
}

/// One component of a path.
struct Component {
    /// The directory in the snapshot.
    source: Lin,
    /// Where that is now, if it is to be moved.
    link: Option<(Lin, Name)>,
    /// What has the name now.
    occupant: Option<(Lin, FileKind)>,
    temporary: Name,
}

impl Mover<'_> {
    /// Moves a directory back to `path`, after doing the same for those above it, or creating them.
    pub async fn move_back(&self, path: &FilePath) -> Result<(), ClientError> {
        let mut source = Lin::ROOT;
        let mut parent = Lin::ROOT;
        for name in path.prefixes().iter().filter_map(|prefix| prefix.last()) {
            let component = self.read(source, parent, name).await.map_err(|error| rejected(error.into()))?;
            source = component.source;
            parent = self.place(component, (parent, name.clone())).await?;
        }
        Ok(())
    }

    async fn read(&self, saved_parent: Lin, parent: Lin, name: &Name) -> Result<Component, ClusterError> {
        let saved = self.saved.clone();
        let name = name.clone();
        let read = move |live: View| {
            let source = saved.lookup(saved_parent, &name)?.lin;
            let link = optional(live.links(source))?.and_then(|mut links| links.pop());
            let occupant = optional(live.lookup(parent, &name))?.map(|entry| (entry.lin, entry.kind));
            let temporary = temporary_name(live.revision(), source.0);
            Ok::<_, ClusterError>(Component { source, link, occupant, temporary })
        };
        let component = self.state.read(read).await?;
        Ok(Component { link: component.link.filter(|_| self.moves.contains_key(&component.source)), ..component })
    }

    /// Returns the directory that has the name `to` afterwards.
    async fn place(&self, component: Component, to: (Lin, Name)) -> Result<Lin, ClientError> {
        let Component { source, link, occupant, temporary } = component;
        let first = match occupant {
            Some((lin, _)) if lin == source => return Ok(lin),
            Some((lin, FileKind::Directory)) if link.is_none() && !self.moves.contains_key(&lin) => return Ok(lin),
            Some(_) => (to.0, temporary),
            None => to.clone(),
        };
        let Some(from) = link else {
            // It stays private until the rollback restores its metadata.
            let create = Create::new(first.0, first.1.clone(), NewInode::new(FileKind::Directory, 0o700));
            return match self.arrive(Change::Create(create), first, to).await? {
                Outcome::Inode(created) => Ok(created.lin),
                _ => Err(ClientError::missing(MOVE, "inode")),
            };
        };
        // This leaves the occupant visible, but fails if that contains the directory or cannot leave its quota.
        if occupant.is_none()
            || self.execute(vec![rename(from.clone(), to.clone(), RenameMode::Exchange)]).await.is_err()
        {
            self.arrive(rename(from, first.clone(), RenameMode::NoReplace), first, to).await?;
        }
        Ok(source)
    }

    /// Applies a change that adds the entry `first`, and swaps that with `to` unless they are the same.
    async fn arrive(&self, change: Change, first: (Lin, Name), to: (Lin, Name)) -> Result<Outcome, ClientError> {
        let swap = (first != to).then(|| rename(first, to, RenameMode::Exchange));
        self.execute([change].into_iter().chain(swap).collect()).await
    }

    /// Returns the outcome of the first change, if all succeed.
    async fn execute(&self, changes: Vec<Change>) -> Result<Outcome, ClientError> {
        let outcomes: Result<Vec<_>, _> = self.session.execute(changes).await?.into_iter().collect();
        outcomes.map_err(rejected)?.into_iter().next().ok_or_else(|| ClientError::missing(MOVE, "result"))
    }
}

const fn rejected(failure: Failure) -> ClientError {
    ClientError::Rejected { action: MOVE, failure }
}
