//! Decides from the file audit what an undo changes, and what it leaves.
