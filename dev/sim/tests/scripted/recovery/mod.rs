//! Disaster recovery, and restores into a running cluster.

mod adoption;
mod configuration;
mod images;
mod into_cluster;
mod lost_blocks;
mod overwrites;
mod reverts;
mod standby;
mod unreadable_objects;

use std::time::Duration;

use crate::support::recovery::{contents, start_old};

const DEADLINE: Duration = Duration::from_mins(2);
