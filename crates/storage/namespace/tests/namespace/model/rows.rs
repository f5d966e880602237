//! The rows expected after everything is deleted.

use namespace::{Family, View};

use super::Model;

/// Audit events that precede the model: three nodes and a pool.
const BOOTSTRAP_EVENTS: u64 = 4;

/// The remaining rows, with the reason for each.
const LEFT: [(Family, u64, &str); 8] = [
    (Family::Meta, 3, "format, progress and last consistency check"),
    (Family::Inode, 1, "the root"),
    (Family::Changed, 1, "the root's last change"),
    (Family::Usage, 1, "the root owner's usage"),
    (Family::Node, 3, "members of the cluster"),
    (Family::Name, 3, "node fingerprints and admin request ids"),
    (Family::Pg, 4, "placement groups"),
    (Family::Pool, 1, "their pool"),
];

impl Model {
    /// Checks for leaked rows after deleting everything and running one consistency check.
    pub fn compare_rows_left(&self, view: &View) {
        for (family, rows) in view.row_counts().unwrap() {
            let left = LEFT.iter().find(|(left, ..)| *left == family);
            let (expected, why) = match (family, left) {
                (Family::Audit, _) => (BOOTSTRAP_EVENTS + self.audit.count(), "audit records are retained"),
                (Family::AuditClass, _) => (rows.clamp(1, 2), "the counters of admins and nodes"),
                (Family::Record, _) => {
                    let count = |kind| view.raw_records(kind, "").count() as u64;
                    // The leader's defragmenter deletes the records of regions, also those of deleted files.
                    let left = count("closed session") + count("ended log") + count("fragmented region");
                    (left, "the last closed sessions, their logs, and the regions to examine")
                }
                (Family::Cooldown, _) => (self.leases.cooldowns.len() as u64, "the cooldowns that were not ended"),
                (Family::Name, Some((_, rows, why))) => (rows + self.audit.repeatable(), *why),
                (_, Some((_, rows, why))) => (*rows, *why),
                (_, None) => (0, "none expected"),
            };
            assert_eq!(rows, expected, "rows left in {}: {why}", family.name());
        }
    }
}
