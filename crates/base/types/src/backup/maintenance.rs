//! The maintenance lock of a site, under which commits other than backups are written
//! (docs/protocols/protection-repository.md#mark-and-sweep).

use serde::{Deserialize, Serialize};

use crate::{CommitReference, CommitTicket, Epoch, Fence, Generation, NodeId};

/// A node's lock on a site, for a prune, a repair or a change to the list of backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// The holder.
    pub node: NodeId,
    /// Its fencing token.
    pub fence: Fence,
    /// The last epoch assigned before the lock was taken. Jobs with later epochs wait until it is released.
    pub epoch: Epoch,
    /// The commit that is prepared but not yet confirmed. It is never abandoned
    /// (docs/protocols/protection-repository.md#commit-protocol).
    pub ticket: Option<CommitTicket>,
}

/// A step of the maintenance lock. A step whose conditions do not hold changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaintenanceStep {
    /// Takes the lock if it is free, or renews it with a new fencing token if the node holds it without a ticket.
    Lock {
        /// The new holder.
        node: NodeId,
    },
    /// Transfers the lock with a new fencing token, so that another node completes its commit and releases it.
    TakeOver {
        /// The previous holder's fencing token.
        fence: Fence,
        /// The new holder.
        node: NodeId,
    },
    /// Records a commit before it is uploaded, if it follows the site's head and no other commit is pending.
    PrepareCommit {
        /// The holder's fencing token.
        fence: Fence,
        /// The commit.
        ticket: CommitTicket,
    },
    /// Makes the prepared commit the site's head.
    Confirm {
        /// The holder's fencing token.
        fence: Fence,
    },
    /// Releases the lock, unless a commit is pending.
    Unlock {
        /// The holder's fencing token.
        fence: Fence,
        /// Whether a prune was completed.
        pruned: bool,
    },
    /// Assigns the site's next epoch to a backup that the holder copies from another site
    /// (docs/protocols/protection-backups.md#independent-copies).
    NextEpoch {
        /// The holder's fencing token.
        fence: Fence,
    },
    /// Makes the site's idle policies start new sets, because their bases are damaged. Needs no lock.
    DropBases,
    /// Records that the site has lost all its commits: ends its jobs, breaks its lock, and drops its head and bases.
    Reset,
    /// Makes a site that [awaits adoption](crate::Site::awaits_adoption) usable
    /// (docs/protocols/protection-repository.md#repository-owner). Needs no lock.
    Adopt {
        /// The generation of this cluster's owner object.
        generation: Generation,
        /// The ID of the credentials in the keystores.
        credentials: Option<u64>,
        /// The largest epoch in the repository.
        epoch: Epoch,
        /// Its newest commit.
        head: Option<CommitReference>,
        /// The site with its present URL, settings and [`kit_outdated`](crate::SiteState::kit_outdated), if they differ from
        /// the saved ones.
        #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
        place: Option<Box<crate::Site>>,
    },
    /// Continues a repository that this cluster has taken back from another
    /// (docs/protocols/protection-repository.md#repository-owner), unless the site has reached the generation. Ends the
    /// site's jobs and breaks its lock.
    Readopt {
        /// The generation of this cluster's new owner object.
        generation: Generation,
        /// The largest epoch in the repository.
        epoch: Epoch,
        /// Its newest commit.
        head: Option<CommitReference>,
        /// If the other cluster has changed the backups, their largest set ID. The policies then start sets above it.
        last_set: Option<crate::SetId>,
    },
    /// Continues the repository at another place (docs/protocols/protection-repository.md#moves). Keeps the lock.
    Move {
        /// The holder's fencing token.
        fence: Fence,
        /// The site with its new URL, settings, credentials, labels and generation. Its state is ignored.
        to: Box<crate::Site>,
        /// The head of a copy that lacks the later commits. The site's jobs then end, and its policies start new sets.
        older_head: Option<CommitReference>,
    },
}
