//! The `FileAudit` service: file events, open files, blocked users and incidents.
