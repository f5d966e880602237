//! Files, and the state that belongs to sessions.

mod sessions;
mod snapshots;
mod updates;
