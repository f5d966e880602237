//! Secrets that nodes share outside Raft: the CA key, repository keys and site credentials.

mod keyring;
mod sites;

pub use keyring::{KeySync, Keyring, SharedSecret, keys_match};
pub use sites::{open_site, site_credentials};
