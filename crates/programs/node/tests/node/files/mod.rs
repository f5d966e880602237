//! Files, and the state that belongs to sessions.

