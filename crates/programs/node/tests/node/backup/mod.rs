//! Sites, their secrets, and backup jobs.

