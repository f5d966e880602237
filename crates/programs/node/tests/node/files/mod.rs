//! Files, and the state that belongs to sessions.

mod rescue;
mod sessions;
mod snapshots;
mod updates;
