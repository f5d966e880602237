//! The limits on wrong passwords.
