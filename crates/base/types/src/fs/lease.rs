//! Directory leases, and the change log of their holders.
//!
//! A lease on a directory covers its inode, its entries, and the non-directories in it that have at most
//! [`LEASED_LINKS_MAX`] links. Subdirectories are covered by their own leases only.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Change, Lin, Revision, SessionId, Subject, Timestamp};

/// How long a holder may use its leases after sending a poll that reported no recall.
pub const LEASE_VALIDITY: Duration = Duration::from_secs(5);
/// The most links that a file covered by a lease can have. Git moves files into place with `link` and `unlink`.
pub const LEASED_LINKS_MAX: u32 = 2;
/// The most leases that a session can acquire. It can have as many again on directories that it creates.
pub const LEASES_MAX: u64 = 16_384;
/// The most directories that one [`Change::AcquireLeases`] grants.
pub const ACQUIRED_LEASES_MAX: usize = 256;

/// What a lease entitles its holder to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
pub enum LeaseMode {
    /// Nobody else changes what the lease covers, so the holder may cache it.
    #[display("shared")]
    Shared,
    /// Nobody else reads it either, so the holder may buffer changes in its log.
    #[display("exclusive")]
    Exclusive,
}

/// The position of a change in a session's change log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The number of times that the session has lost all its leases.
    pub epoch: u64,
    /// The number of earlier changes in this epoch.
    pub index: u64,
}

/// A request to give up a lease, or its acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recall {
    /// The leased directory. `None` is a flush request: the holder must drain its log, but keeps its leases.
    pub directory: Option<Lin>,
    /// Whether a downgrade to [`LeaseMode::Shared`] suffices.
    pub keep_shared: bool,
}

/// What can still be written at some place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headroom {
    /// Logical bytes.
    pub bytes: u64,
    /// Inodes; `u64::MAX` if they are not limited.
    pub inodes: u64,
}

/// The leases that keep a request from proceeding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseConflict {
    /// The leased directories.
    pub directories: Vec<Lin>,
    /// Whether the request only reads, and so is compatible with shared leases.
    pub keep_shared: bool,
    /// The session that made the request, whose own leases do not conflict.
    pub requester: Option<SessionId>,
    /// The directory above them that the request moves out of their holders' export, if that is the conflict.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub moved: Option<Lin>,
}

/// A change from a session's log. Its position makes it idempotent, so it needs no request key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedChange {
    /// The session.
    pub session: SessionId,
    /// The position in its log.
    pub position: LogPosition,
    /// The client's clock when it made the change.
    pub time: Timestamp,
    /// The client, if an export confines it.
    pub subject: Option<Subject>,
    /// The change.
    pub change: Change,
    /// Set if the change is replayed after its leases have ended.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub precondition: Option<Precondition>,
}

/// What a replayed change expects to find, so that it destroys nothing that another client has made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// The inode that the removed or renamed name must refer to. Otherwise the change is rejected with `NoEntry`.
    pub source: Option<Lin>,
    /// The only inode that a rename may replace, provided that it is unchanged. Otherwise it is rejected with `EntryExists`.
    pub replaced: Option<Lin>,
    /// Whether the change is rejected with `RangeChanged` if anyone else has changed its file since the leases ended.
    pub is_unchanged: bool,
    /// Whether it is also rejected if anyone else has since used one of its names (`EntryExists`), or has moved a directory above
    /// it, or been granted its lock (`RangeChanged`).
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_uncontested: bool,
}

/// Where a change log continues after its epoch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumedLog {
    /// The current epoch of the session.
    pub epoch: u64,
    /// How many changes the ended epoch has applied. `None` if the cluster does not know, and then nothing can be replayed.
    pub applied: Option<u64>,
    /// Whether [`Precondition::is_uncontested`] can be checked. It cannot after an administrator has taken the locks.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub detects_contests: bool,
}

/// An idempotent operation on leases. Returns [`crate::Outcome::Done`] unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOperation {
    /// Recalls the conflicting leases, and starts a cooldown in which their directories get no such lease.
    Recall(LeaseConflict),
    /// Sends a flush request to each session that has exclusive leases and no outstanding flush request.
    Flush,
    /// Drops all leases of a session and starts its next epoch, provided that a recall is still outstanding.
    Revoke {
        /// The holder.
        session: SessionId,
        /// The directory of the recall; `None` for a flush request.
        directory: Option<Lin>,
        /// The revision that issued the recall.
        issued: Revision,
    },
    /// Like [`Self::Revoke`], at the holder's request. Returns [`crate::Outcome::LeaseEpoch`].
    Reset {
        /// The holder.
        session: SessionId,
        /// The epoch to end. Nothing happens if it is not the current one.
        epoch: u64,
    },
    /// Deletes the cooldowns of these directories, if they are over.
    EndCooldowns(Vec<Lin>),
    /// Like [`Self::Flush`], for these sessions only.
    FlushSessions(Vec<SessionId>),
    /// Changes allowances.
    Allowance(Box<crate::AllowanceOperation>),
    /// Like [`Self::Reset`], and prepares the replay of the changes that the epoch has not applied.
    /// Returns [`crate::Outcome::ResumedLog`].
    Resume {
        /// The session that replays them. It takes over the reserved LINs.
        session: SessionId,
        /// The session of the epoch: the same, or an expired one of the same owner.
        previous: SessionId,
        /// The epoch to end.
        epoch: u64,
    },
    /// Lets these directories get leases again after half a second, exclusive ones only once a minute.
    ShortenCooldowns(Vec<Lin>),
    /// Recalls all leases of a session, without a cooldown.
    RecallSession(SessionId),
    /// Records where a session asks for leases from.
    SetAddress {
        /// The session.
        session: SessionId,
        /// Its IP address, as a node saw it.
        address: String,
    },
    /// Like [`Self::FlushSessions`], but also for sessions without leases. The answer shows that the client is alive.
    ProbeSessions(Vec<SessionId>),
}
