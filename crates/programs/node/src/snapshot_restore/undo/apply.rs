//! Applies the plan of an undo, without overwriting concurrent changes.
