//! Files, and the state that belongs to sessions.

mod replay;
mod rescue;
mod sessions;
mod snapshots;
mod updates;
