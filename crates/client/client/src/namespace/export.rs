//! Working inside an export.

use types::{Credentials, Lin, Snapshot};
use wire::{Requester, each, v1};

use crate::error::checked;
use crate::{Client, ClientError, Result};

/// An export, as the cluster describes it to one of its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The export's name.
    pub name: String,
    /// Its root directory.
    pub root: Lin,
    /// Whether it rejects changes.
    pub read_only: bool,
    /// The cluster's ID.
    pub cluster: String,
    /// The `host:port` of the cluster's nodes.
    pub addresses: Vec<String>,
    /// Whether the file audit records each file that is fetched as read.
    pub audit_reads: bool,
    root_squash: bool,
    run_as: Option<Credentials>,
    blocked_uids: Vec<u32>,
}

impl Attachment {
    /// Returns the credentials that the cluster uses for a request that asserts the given ones.
    pub fn effective(&self, asserted: Credentials) -> Credentials {
        let credentials = self.run_as.clone().unwrap_or(asserted);
        if self.root_squash { credentials.squashed() } else { credentials }
    }

    /// Returns whether a request that asserts these credentials belongs to a blocked user.
    pub fn blocks(&self, asserted: &Credentials) -> bool {
        !self.blocked_uids.is_empty() && self.blocked_uids.contains(&self.effective(asserted.clone()).uid)
    }

    /// Returns whether the cluster ignores the asserted credentials.
    pub const fn is_pinned(&self) -> bool {
        self.run_as.is_some()
    }

    /// Returns whether the cluster authorizes requests in the same way under both descriptions.
    pub fn has_same_terms(&self, other: &Self) -> bool {
        self.root == other.root
            && self.read_only == other.read_only
            && self.root_squash == other.root_squash
            && self.run_as == other.run_as
    }
}

/// A list of snapshots, oldest first.
pub struct TaggedSnapshots {
    /// Empty if the caller has said that it has the list.
    pub snapshots: Vec<Snapshot>,
    /// Equal for equal lists.
    pub tag: u64,
}

impl Client {
    /// Confines this client and its clones to an export. Paths then start at its root, and requests outside any
    /// [`Requester::scope`] are made for `requester`. Only the first call has an effect.
    ///
    /// # Errors
    /// `NotFound` if the export does not exist; `Denied` if the client may not access it.
    pub async fn attach(&self, requester: Requester) -> Result<&Attachment> {
        let name = &self.router().requester.get_or_init(|| requester).export;
        let attachment = self.describe_export(name).await?;
        Ok(self.shared.attachment.get_or_init(|| attachment))
    }

    /// Returns the export as it was when the client attached to it.
    pub fn attachment(&self) -> Option<&Attachment> {
        self.shared.attachment.get()
    }

    /// Returns the current settings of the export that the client is attached to.
    ///
    /// # Errors
    /// As for [`Self::attach`].
    pub async fn current_attachment(&self) -> Result<Option<Attachment>> {
        let Some(attached) = self.attachment() else { return Ok(None) };
        self.describe_export(&attached.name).await.map(Some)
    }

    /// Returns the directory at which paths start.
    pub fn root_directory(&self) -> Lin {
        self.attachment().map_or(Lin::ROOT, |attached| attached.root)
    }

    /// Returns the credentials that the cluster checks the current task's requests against, or `None` if they are
    /// unrestricted. Without an attachment, squashing is not accounted for.
    pub fn credentials(&self) -> Option<Credentials> {
        let asserted = self.router().current_requester().filter(Requester::is_confined)?.credentials;
        let Some(attached) = self.attachment() else { return Some(asserted) };
        Some(attached.effective(asserted))
    }

    /// Lists the snapshots that clients of an export may read.
    pub async fn visible_snapshots(&self) -> Result<Vec<Snapshot>> {
        Ok(self.snapshots_of_directory(Lin(0), Vec::new()).await?.snapshots)
    }

    /// Like [`Self::visible_snapshots`], but only those that cover a directory. The list is left empty if its tag is known.
    pub async fn snapshots_of_directory(&self, directory: Lin, known_tags: Vec<u64>) -> Result<TaggedSnapshots> {
        let action = "list the snapshots";
        let request = v1::VisibleSnapshotsRequest { directory: directory.0, known_tags };
        let v1::VisibleSnapshotsResponse { snapshots, tag } =
            call!(self, action, exports.visible_snapshots(request)).await?;
        Ok(TaggedSnapshots { snapshots: checked(action, each(snapshots))?, tag })
    }

    async fn describe_export(&self, name: &str) -> Result<Attachment> {
        let action = "access the export";
        let v1::AttachResponse { root, read_only, root_squash, run_as, cluster, addresses, blocked_uids, audit_reads } =
            call!(self, action, exports.attach(v1::AttachRequest {})).await?;
        let invalid = |_| ClientError::missing(action, "run_as");
        let run_as = run_as.as_deref().map(str::parse::<Credentials>).transpose().map_err(invalid)?;
        let name = name.to_owned();
        let root = Lin(root);
        Ok(Attachment { name, root, read_only, cluster, addresses, audit_reads, root_squash, run_as, blocked_uids })
    }
}
