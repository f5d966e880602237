//! Atomic replacement of files and links that take several changes to create.
//!
//! The new entry is built under a `.holdfast-put-*` name in the same directory and renamed at the end, so a failure
//! leaves the existing entry intact. A crash may leave the temporary name behind.

use std::fmt::Display;
use std::iter::once;

use types::{
    AttributeChanges, Attributes, Change, Content, Create, Lin, Name, NewInode, Removal, RenameMode, XATTR_CAPABILITY,
    XattrMode,
};

use crate::{ChangeResult, ClientError, Result, Session, attributes_of};

/// The start of all temporary names.
pub const TEMPORARY_PREFIX: &str = ".holdfast-put-";

const CREATE: &str = "create the file";
const LINK: &str = "create the link";

/// Returns the temporary name that ends in `unique`. Panics if that makes no valid file name.
pub fn temporary_name(unique: impl Display) -> Name {
    Name::new(format!("{TEMPORARY_PREFIX}{unique}")).expect("generated names are short and have no slash")
}

/// Returns whether a name starts with [`TEMPORARY_PREFIX`]. Users can give their own files such names too.
pub fn is_temporary(name: &Name) -> bool {
    name.as_bytes().starts_with(TEMPORARY_PREFIX.as_bytes())
}

/// A file under construction.
pub struct TemporaryFile {
    session: Session,
    target: Create,
    pub lin: Lin,
    name: Name,
}

impl TemporaryFile {
    /// Creates an empty file with mode 0600 in the target's directory.
    pub async fn create(session: &Session, target: &Create) -> Result<Self> {
        let name = temporary_name(session.block_ids().reserve().id());
        let inode = NewInode { mode: 0o600, content: Content::Empty, size: 0, ..target.inode.clone() };
        let create = Create::new(target.parent, name.clone(), inode);
        let created = session.execute_on_inode(CREATE, Change::Create(create)).await?;
        Ok(Self { session: session.clone(), target: target.clone(), lin: created.lin, name })
    }

    /// Sets the final size and attributes, restores the capabilities that writes removed, and renames the file into
    /// place. The rename is a separate request, because a rejected change does not stop the rest of its batch.
    pub async fn commit(&self, size: u64) -> Result<Attributes> {
        let Create { parent, name, inode, replace, .. } = &self.target;
        let changes = AttributeChanges {
            mode: Some(inode.mode),
            size: Some(size),
            mtime: inode.mtime,
            atime: inode.atime,
            ..AttributeChanges::default()
        };
        let lin = self.lin;
        let capabilities = inode.xattrs.iter().find(|(name, _)| name == XATTR_CAPABILITY).cloned();
        let capabilities =
            capabilities.map(|(name, value)| Change::SetXattr { lin, name, value, mode: XattrMode::Any });
        let steps = once(Change::SetAttributes { lin, changes }).chain(capabilities).collect();
        let created = attributes_of(CREATE, self.session.execute_all(CREATE, steps).await?)?;
        let mode = if *replace { RenameMode::Replace } else { RenameMode::NoReplace };
        let rename = Change::rename((*parent, self.name.clone()), (*parent, name.clone()), mode);
        self.session.execute_one(CREATE, rename).await.map(|_| created)
    }

    /// Removes the file, ignoring errors.
    pub async fn remove(self) {
        let remove = Change::Remove { parent: self.target.parent, name: self.name, expect: Removal::NotDirectory };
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
    pub async fn link_replacing(&self, lin: Lin, parent: Lin, name: Name) -> Result<ChangeResult> {
        let temporary = temporary_name(self.block_ids().reserve().id());
        let link = Change::Link { lin, parent, name: temporary.clone() };
        let rename = Change::rename((parent, temporary.clone()), (parent, name), RenameMode::Replace);
        // The temporary name survives a rename that is rejected or whose two names refer to the same inode, so always
        // remove it.
        let remove = Change::Remove { parent, name: temporary, expect: Removal::NotDirectory };
        let mut results = self.execute(vec![link, rename, remove]).await?.into_iter();
        let linked = results.next();
        let result = if let Some(Ok(_)) = linked { results.next() } else { linked };
        result.ok_or(ClientError::ResponseCount { action: LINK, found: 0, expected: 3 })
    }
}
