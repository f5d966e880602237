//! What NFSv4 needs beyond NFSv3: open handles, the holders of a file, holes, clones and extended attributes.

use bytes::Bytes;
use cluster::ClusterError;
use namespace::{Accessor, NamedLock, Need};
use rustix::io::Errno;
use types::{Attributes, CLONE_ALIGNMENT, Change, Create, ErrorKind, Outcome, Permissions, Seek, SessionId, XattrMode};
use vfs::{Fallocate, NewFile, Node, Result, Stat, View};
use wire::ErrorCode;

use super::{Access, regular_file};
use crate::{AddressLease, RequestSlot, SessionError, client_session, errno};

impl Access {
    /// Also admits the unlinked files that some [`crate::ClientSession`] has open in this export.
    #[must_use]
    pub fn with_unlinked_files(mut self) -> Self {
        if let Some(subject) = &mut self.caller.subject {
            subject.principal = Some(client_session::OWNER);
        }
        self
    }

    /// Creates a regular file with a handle in a client's session, in one commit.
    pub async fn create_and_open(
        &self,
        slot: RequestSlot,
        parent: Node,
        name: Bytes,
        new: NewFile,
    ) -> Result<Stat, SessionError> {
        let create = Create { open: true, ..self.prepare_create(parent, name, new).await? };
        let inode = create.inode.clone();
        // The session then existed before the address moved, so the client's next server finds and fences it.
        AddressLease::confirm_current().await?;
        let result = self.execute_in(slot, Change::Create(create)).await;
        self.vfs().discard_attributes(parent);
        let stat = self.vfs().created(result?, inode);
        self.files.open_created(stat.node, parent).await;
        Ok(stat)
    }

    /// Opens a handle in a client's session, for a file that has a name.
    pub async fn open_handle(&self, slot: RequestSlot, node: Node) -> Result<(), SessionError> {
        self.ensure_unblocked(node)?;
        self.execute_in(slot, Change::OpenHandle { lin: node.lin }).await.map(drop)
    }

    async fn execute_in(&self, slot: RequestSlot, change: Change) -> Result<Attributes, SessionError> {
        let error = match self.as_caller(self.files.client.execute_keyed(slot.key, change)).await {
            Ok(Outcome::Inode(attributes)) => return Ok(attributes),
            Ok(_) => return Err(SessionError::Failed(Errno::IO.into())),
            Err(error) => error,
        };
        // After an unknown outcome, only the client's recovery can release a handle that may exist.
        let is_lost = matches!(error.code(), ErrorCode::NoSession | ErrorCode::OutsideWindow)
            || error.kind() == ErrorKind::Unavailable;
        Err(if is_lost { SessionError::Lost } else { SessionError::Failed(error.into()) })
    }

    /// Returns the current locks on a file that the caller may open. A snapshot has none.
    pub async fn locks(&self, node: Node) -> Result<Vec<NamedLock>> {
        self.read_holders(node, move |view| Ok(view.locks(node.lin)?)).await
    }

    /// Returns the live sessions that currently have a handle of a file that the caller may open.
    pub async fn openers(&self, node: Node) -> Result<Vec<SessionId>> {
        self.read_holders(node, move |view| {
            let mut live = Vec::new();
            for id in view.sessions_with_handle(node.lin)? {
                live.extend(view.session(id)?.filter(|session| !session.has_expired).map(|session| session.id));
            }
            Ok(live)
        })
        .await
    }

    /// Like [`Self::openers`], including those that have opened the file under a lease. Their leases are recalled, which makes
    /// them commit their handles.
    pub async fn all_openers(&self, node: Node) -> Result<Vec<SessionId>> {
        self.read_holders(node, move |view| Ok(view.check_unleased(node.lin)?)).await?;
        self.openers(node).await
    }

    /// Unlike [`Self::read_state`], this sees everything that has been committed since the request began.
    async fn read_holders<T: Default + Send + 'static>(
        &self,
        node: Node,
        read: impl FnOnce(namespace::View) -> Result<T, ClusterError> + Copy + Send + Sync + 'static,
    ) -> Result<T> {
        self.authorize(node, Need::Open).await?;
        if node.view != View::Head {
            return Ok(T::default());
        }
        let read = move |view: namespace::View| {
            view.check_leases(Accessor::default(), [node.lin])?;
            read(view)
        };
        let read_latest = || async {
            let view = self.state.latest_leased().await?;
            // Every open checks the locks, and a file seldom has any.
            if self.is_in_use(node) { read(view) } else { runtime::blocking(move || read(view)).await }
        };
        Box::pin(self.state.recalling(read_latest)).await.map_err(errno)
    }

    /// Finds the next data or hole, and returns its offset with the size of the file.
    ///
    /// # Errors
    /// `ENXIO` if there is none.
    pub async fn seek(&self, node: Node, offset: u64, what: Seek) -> Result<(u64, u64)> {
        let size = regular_file(self.stat_for(node, Need::Read).await?)?.attributes.size;
        let handle = self.vfs().open_stateless(node, None);
        let found = Box::pin(self.vfs().seek(&handle, offset, what)).await;
        self.vfs().release(&handle).await;
        Ok((found?, size))
    }

    /// Extends a file or punches a hole into it, durably.
    pub async fn fallocate(&self, node: Node, offset: u64, length: u64, mode: Fallocate) -> Result<()> {
        self.writable_file(node).await?;
        self.before_change(node).await;
        let handle = self.vfs().open_stateless(node, None);
        let result = self.as_caller(self.vfs().fallocate(&handle, offset, length, mode)).await;
        self.vfs().release(&handle).await;
        result
    }

    /// Shares `length` bytes of one file with another, durably. A length of 0 extends to the end of the source.
    ///
    /// # Errors
    /// `EINVAL` if the range exceeds the source, overlaps itself, or is not aligned to [`CLONE_ALIGNMENT`].
    pub async fn clone_range(&self, from: (Node, u64), to: (Node, u64), length: u64) -> Result<()> {
        let size = regular_file(self.stat_for(from.0, Need::Read).await?)?.attributes.size;
        self.writable_file(to.0).await?;
        let available = size.checked_sub(from.1).ok_or(Errno::INVAL)?;
        let length = if length == 0 { available } else { length };
        let is_aligned = |bytes: u64| bytes.is_multiple_of(CLONE_ALIGNMENT);
        let has_valid_end = length == available || (length < available && is_aligned(length));
        let overlaps = from.0 == to.0 && from.1.abs_diff(to.1) < length;
        if !is_aligned(from.1) || !is_aligned(to.1) || !has_valid_end || overlaps {
            return Err(Errno::INVAL.into());
        }
        to.1.checked_add(length).ok_or(Errno::FBIG)?;
        self.before_change(to.0).await;
        let source = self.vfs().open_stateless(from.0, None);
        let target = self.vfs().open_stateless(to.0, None);
        let clone = async {
            let mut done = 0;
            while done < length {
                let step = self.vfs().clone_range((&source, from.1 + done), (&target, to.1 + done), length - done);
                done += match step.await {
                    // The source has shrunk.
                    Ok(0) | Err(vfs::Error(Errno::OPNOTSUPP)) => return Err(Errno::INVAL.into()),
                    result => result?,
                };
            }
            Ok(())
        };
        let result = self.as_caller(clone).await.and_then(|()| self.audit_read(from.0));
        self.vfs().release(&source).await;
        self.vfs().release(&target).await;
        result
    }

    /// Returns the extended attributes in the `user.` namespace, with that prefix.
    pub async fn user_xattrs(&self, node: Node) -> Result<Vec<(Bytes, Bytes)>> {
        if !self.permissions(&self.stat(node).await?).await?.contains(Permissions::READ) {
            self.audit_denial(node);
            return Err(Errno::ACCESS.into());
        }
        let mut xattrs = self.vfs().list_xattrs(node).await?;
        xattrs.retain(|(name, _)| name.starts_with(b"user."));
        Ok(xattrs)
    }

    /// Sets an extended attribute.
    pub async fn set_xattr(&self, node: Node, name: Bytes, value: Bytes, mode: XattrMode) -> Result<()> {
        self.before_change(node).await;
        self.as_caller(self.vfs().set_xattr(node, name, value, mode, &self.credentials())).await
    }

    /// Removes an extended attribute.
    pub async fn remove_xattr(&self, node: Node, name: Bytes) -> Result<()> {
        self.as_caller(self.vfs().remove_xattr(node, name)).await
    }
}
