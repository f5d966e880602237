//! Atomic replacement of files and links that take several changes to create.
//!
//! The new entry is built under a `.holdfast-put-*` name in the same directory and renamed at the end, so a failure
//! leaves the existing entry intact. A crash may leave the temporary name behind.

use types::{
    AttributeChanges, Attributes, Change, Content, Create, Lin, Name, NewInode, Outcome, Removal, Rename, RenameMode,
    XATTR_CAPABILITY, XattrMode,
};
use wire::{Failure, InvalidMessage};

use crate::{ChangeResult, ClientError, Session};

/// The start of all temporary names.
pub const TEMPORARY_PREFIX: &str = ".holdfast-put-";

const CREATE: &str = "create the file";
const LINK: &str = "create the link";

/// A file under construction.
pub struct TemporaryFile {
    session: Session,
    target: Create,
    lin: Lin,
    name: Name,
}

impl TemporaryFile {
    /// Creates an empty file with mode 0600 in the target's directory.
    pub async fn create(session: &Session, target: &Create) -> Result<Self, ClientError> {
        let name = temporary_name(session)?;
        let inode = NewInode { mode: 0o600, content: Content::Empty, size: 0, ..target.inode.clone() };
        let create = Create::new(target.parent, name.clone(), inode);
        let created = session.execute_on_inode(CREATE, Change::Create(create)).await?;
        Ok(Self { session: session.clone(), target: target.clone(), lin: created.lin, name })
    }

    pub const fn lin(&self) -> Lin {
        self.lin
    }

    /// Sets the final size and attributes, restores the capabilities that writes removed, and renames the file into
    /// place. The rename is a separate request, because a rejected change does not stop the rest of its batch.
    pub async fn commit(&self, size: u64) -> Result<Attributes, ClientError> {
        let Create { parent, name, inode, replace, .. } = &self.target;
        let changes = AttributeChanges {
            mode: Some(inode.mode),
            size: Some(size),
            mtime: inode.mtime,
            atime: inode.atime,
            ..AttributeChanges::default()
        };
        let mode = if *replace { RenameMode::Replace } else { RenameMode::NoReplace };
        let from_name = self.name.clone();
        let to_name = name.clone();
        let rename = Rename { from_parent: *parent, from_name, to_parent: *parent, to_name, mode };
        let mut steps = vec![Change::SetAttributes { lin: self.lin, changes }];
        steps.extend(self.capabilities());
        let results = self.session.execute(steps).await?;
        let outcomes = results.into_iter().collect::<Result<Vec<_>, Failure>>();
        let outcomes = outcomes.map_err(|failure| ClientError::Rejected { action: CREATE, failure })?;
        let Some(Outcome::Inode(created)) = outcomes.into_iter().next() else {
            return Err(ClientError::missing(CREATE, "inode"));
        };
        self.session.execute_one(CREATE, Change::Rename(rename)).await?;
        Ok(created)
    }

    fn capabilities(&self) -> Option<Change> {
        let mut xattrs = self.target.inode.xattrs.iter();
        let (name, value) = xattrs.find(|(name, _)| name == XATTR_CAPABILITY)?;
        let name = name.clone();
        let value = value.clone();
        Some(Change::SetXattr { lin: self.lin, name, value, mode: XattrMode::Any })
    }

    /// Removes the file, ignoring errors.
    pub async fn remove(self) {
        let remove =
            Change::Remove { parent: self.target.parent, name: self.name.clone(), expect: Removal::NotDirectory };
        // The caller is already reporting the original error, and a leftover file is recognizable by its name.
        let _ = self.session.execute_one(CREATE, remove).await;
    }
}

impl Session {
    /// Creates a hard link, atomically replacing any non-directory of that name.
    ///
    /// # Errors
    /// Fails if the outcome is unknown. A rejection is returned in the inner result and leaves the existing entry
    /// intact.
    pub async fn link_replacing(&self, lin: Lin, parent: Lin, name: Name) -> Result<ChangeResult, ClientError> {
        let temporary = temporary_name(self)?;
        let link = Change::Link { lin, parent, name: temporary.clone() };
        let from_name = temporary.clone();
        let mode = RenameMode::Replace;
        let rename = Rename { from_parent: parent, from_name, to_parent: parent, to_name: name, mode };
        // The temporary name survives a rename that is rejected or whose two names refer to the same inode, so always
        // remove it.
        let remove = Change::Remove { parent, name: temporary, expect: Removal::NotDirectory };
        let mut results = self.execute(vec![link, Change::Rename(rename), remove]).await?.into_iter();
        let linked = results.next();
        let result = if let Some(Ok(_)) = linked { results.next() } else { linked };
        result.ok_or(ClientError::ResponseCount { action: LINK, found: 0, expected: 3 })
    }
}

/// Returns a unique temporary name.
fn temporary_name(session: &Session) -> Result<Name, ClientError> {
    let unique = session.block_ids().reserve().id();
    Name::new(format!("{TEMPORARY_PREFIX}{unique}")).map_err(|source| ClientError::InvalidResponse {
        action: CREATE,
        source: InvalidMessage::Name { field: "name", source },
    })
}
