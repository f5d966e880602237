//! The job that applies a change of permissions to a directory tree.
