//! The `Permissions` service.
