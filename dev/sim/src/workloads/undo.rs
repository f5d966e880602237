//! Two users change files, and the changes of one are undone.
