//! The limit on connections per host.
