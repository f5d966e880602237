//! The `Accounts` service.
