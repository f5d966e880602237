//! Moves a job to another coordinator, under the next fencing token.
//!
//! A job moves when its coordinator is offline, lacks the repository's keys, or cannot upload a prepared commit
//! ([`successor`]), or when the coordinator cannot use the site but another node can ([`site_probe`]).

mod site_probe;
mod successor;

pub use site_probe::{SiteProblem, check_rejections, fail_over_site};
pub use successor::{Successor, fail_over_commit, find_successor, transfer};
