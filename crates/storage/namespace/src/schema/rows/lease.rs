//! The rows of directory leases.

use serde::{Deserialize, Serialize};
use types::{ExportTerms, LeaseMode, LogPosition, Reservation, Revision, SessionId, Timestamp};

use super::AccountUsage;

/// The leases on one directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRow {
    pub mode: LeaseMode,
    /// Never empty; a single session if the mode is exclusive.
    pub holders: Vec<SessionId>,
}

impl LeaseRow {
    /// Returns the holders whose leases conflict with an access by `requester`, which only reads if `keep_shared`.
    pub fn conflicting(&self, requester: Option<SessionId>, keep_shared: bool) -> impl Iterator<Item = SessionId> {
        let conflicts = self.mode == LeaseMode::Exclusive || !keep_shared;
        self.holders.iter().copied().filter(move |holder| conflicts && Some(*holder) != requester)
    }
}

/// An outstanding recall or flush request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallRow {
    /// The revision that issued it. It stays when a recall for a read becomes one for a change.
    pub issued: Revision,
    /// Whether a downgrade suffices.
    pub keep_shared: bool,
}

/// The state times from which a recalled directory can be leased again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CooldownRow {
    pub shared_from: Timestamp,
    /// Never before `shared_from`.
    pub exclusive_from: Timestamp,
    /// When the cooldown for exclusive leases was last shortened.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub shortened: Option<Timestamp>,
    /// The [stand-ins](crate::session::handles) for the holders whose leases on it were revoked.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub stand_ins: Vec<SessionId>,
}

/// Numbers of leases, of one session or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLeases {
    /// Leases of either mode.
    pub all: u64,
    /// Exclusive leases.
    pub exclusive: u64,
}

impl HeldLeases {
    /// Accounts for a lease that changes its mode; `None` is no lease.
    pub(crate) fn update(&mut self, before: Option<LeaseMode>, after: Option<LeaseMode>) {
        let exclusive = |mode| u64::from(mode == Some(LeaseMode::Exclusive));
        self.all = (self.all + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        self.exclusive = (self.exclusive + exclusive(after)).saturating_sub(exclusive(before));
    }
}

/// The part of a session's row that concerns leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLeases {
    pub held: HeldLeases,
    /// The position of the next logged change.
    pub next: LogPosition,
    /// The LINs that it may still use, as sorted, non-empty, half-open ranges.
    pub reserved: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub allowance: AllowanceRow,
    /// Set from the resumption of its log until the first change that is not replayed.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub replay: Option<ReplayRow>,
    /// The root of the export in which it last asked for leases.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub export_root: Option<types::Lin>,
    /// The latest move out of that export which has recalled its leases.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub departure: Option<Departure>,
}

/// The move of a directory out of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub directory: types::Lin,
    /// The state time of its first recall.
    pub since: Timestamp,
}

/// What a session has been promised. The default is no allowance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowanceRow {
    /// The allowance's number. It stays when the allowance ends, so that a delayed request cannot restore the
    /// allowance.
    pub generation: u64,
    /// The revision that granted it.
    pub issued: Revision,
    /// The directory quotas that were set after this revision were missing or being counted at that time.
    pub counted: Revision,
    /// The tick at which it was granted.
    pub tick: u64,
    pub terms: Option<ExportTerms>,
    /// The bytes that are left.
    pub bytes: u64,
    /// The logged changes that are left.
    pub changes: u64,
    pub shares: Vec<QuotaShare>,
    /// Whether its holder has been asked to return it.
    pub is_recalled: bool,
}

/// An allowance's part of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaShare {
    pub reservation: Reservation,
    pub left: AccountUsage,
}

/// The revisions that a session which replays its log has accounted for. Any other is a conflicting change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayRow {
    /// The revision at which its leases ended.
    pub since: Revision,
    /// The revisions of its own changes since then, as sorted, half-open ranges.
    pub own: Vec<(u64, u64)>,
    /// Whether locks and removed names have been recorded since then.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub detects_contests: bool,
}

/// The latest removals from a directory, by which a replay finds that a free name has been in use meanwhile.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNames {
    /// The revision of each removal and a hash of its name, oldest first.
    pub recent: Vec<(Revision, [u8; 3])>,
    /// The revision of the latest removal that is no longer listed. It may have been that of any name.
    pub forgotten: Revision,
}

/// The cluster's lease counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseCounts {
    /// The leases of all sessions.
    pub held: HeldLeases,
    /// Outstanding recalls and flush requests.
    pub outstanding: u64,
    /// Recalls and flush requests ever issued.
    pub issued: u64,
    /// The times that a session's leases were revoked.
    pub revocations: u64,
}
