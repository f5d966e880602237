//! Working inside an export, where the cluster checks every request against the current [`Requester`].

use rustix::io::Errno;
use types::{Acl, Lin, Permissions};
use wire::Requester;

use crate::{Node, Result, Vfs};

impl Vfs {
    /// Returns the root directory: that of the export, if the client is attached to one.
    #[must_use]
    pub fn root(&self) -> Lin {
        self.client.root_directory()
    }

    /// Returns the name of the export that the client is attached to.
    #[must_use]
    pub fn export(&self) -> Option<&str> {
        self.client.attachment().map(|attached| attached.name.as_str())
    }

    /// Predicts whether the cluster will allow reads or writes of a file, so that `open(2)` can fail instead. The front end's
    /// own check knows nothing of squashing, and cached data or buffered writes would hide the cluster's.
    ///
    /// # Errors
    /// `EACCES`, or `EROFS` if the export has become read-only.
    pub async fn check_open(&self, node: Node, wanted: Permissions) -> Result<()> {
        let (Some(Requester { credentials, .. }), Some(export)) =
            (Requester::current(), self.client.current_attachment().await?)
        else {
            return Ok(());
        };
        if export.read_only && wanted.contains(Permissions::WRITE) {
            return Err(Errno::ROFS.into());
        }
        let effective = export.effective(credentials.clone());
        if effective == credentials {
            return Ok(());
        }
        let file = self.fetch_inode(node).await?.attributes;
        let acl = self.find_xattr(node, Acl::ACCESS).await?.and_then(|value| Acl::decode(&value));
        if effective.data_permissions(&file, acl.as_ref()).contains(wanted) {
            Ok(())
        } else {
            Err(Errno::ACCESS.into())
        }
    }
}
