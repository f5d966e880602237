//! Translates between Windows and POSIX ACLs.
