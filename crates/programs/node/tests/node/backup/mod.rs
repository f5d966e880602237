//! Sites, their secrets, and backup jobs.

mod sites;
