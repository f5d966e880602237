//! Secrets that nodes share outside Raft: the CA key, repository keys and site credentials.

mod keyring;
mod read_keys;
mod sites;

pub use keyring::{KeySync, Keyring, SharedSecret, keys_match};
pub use read_keys::ReadKey;
pub use sites::{open_site, site_credentials};
