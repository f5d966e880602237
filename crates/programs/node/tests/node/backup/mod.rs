//! Sites, their secrets, and backup jobs.

pub mod secrets;
mod sites;
