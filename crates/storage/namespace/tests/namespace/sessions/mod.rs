//! Sessions, and the state that lives as long as they do.

mod handles;
mod leases;
mod locks;
mod pins;
mod replay;
mod retries;
