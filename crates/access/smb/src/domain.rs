//! Copies the domain's users and groups into records.
