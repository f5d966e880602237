//! Files, and the state that belongs to sessions.

mod snapshots;
mod updates;
