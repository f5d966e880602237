//! Open handles, which keep unlinked inodes alive.

use types::{Attributes, Change, Create, Lin};

use crate::{ClientError, Session};

impl Session {
    /// Creates a file and opens a handle atomically, like `open(2)` with `O_CREAT`.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is in use and `replace` is not set; `Conflict` if the session has too many handles;
    /// or any other error of a create.
    pub async fn create_and_open(&self, create: Create) -> Result<Attributes, ClientError> {
        self.execute_on_inode("create the file", Change::Create(Create { open: true, ..create })).await
    }

    /// Opens a handle on an inode, which stays accessible by LIN after it is unlinked, until the handle is closed or
    /// the session ends. A removed directory is empty and accepts no new entries.
    ///
    /// A session has at most one handle per inode, so a gateway must count its own references.
    ///
    /// # Errors
    /// `NotFound` if the inode does not exist; `Conflict` if the session has too many handles.
    pub async fn open_handle(&self, lin: Lin) -> Result<Attributes, ClientError> {
        self.execute_on_inode("open the file", Change::OpenHandle { lin }).await
    }

    /// Closes the session's handle. An unlinked inode is deleted with its last handle.
    pub async fn close_handle(&self, lin: Lin) -> Result<(), ClientError> {
        self.execute_one("close the file", Change::CloseHandle { lin }).await.map(drop)
    }
}
