//! Sites, their secrets, and backup jobs.

pub mod jobs;
mod secrets;
mod sites;
