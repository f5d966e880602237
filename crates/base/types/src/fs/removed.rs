//! The settings of directories that have been removed.

use serde::{Deserialize, Serialize};

use crate::{Limits, PlacementRule, Record};

/// The quota and placement rule that a directory had when it was removed, so that a restore can bring them back.
///
/// The record's name is the directory's LIN in decimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedDirectory {
    /// Its last absolute path.
    pub path: Vec<u8>,
    /// The limits of its quota, if it had one.
    pub limits: Option<Limits>,
    /// Its placement rule, if it had one.
    pub rule: Option<PlacementRule>,
}

impl Record for RemovedDirectory {
    const KIND: &'static str = "removed directory";
}
