//! The connections of the clusters to the buckets. They inject faults for one cluster, and judge its writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Seed;
use site::Operation;

use crate::Failure;
use crate::checkers::ownership::Ownership;
use crate::services::{Gate, Passage};

/// Returns the URL of the site with this name.
pub(super) fn url(site: &str) -> String {
    format!("s3://{site}/nas")
}

/// What all clusters have written. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Buckets(Arc<Mutex<Ledger>>);

#[derive(Default)]
struct Ledger {
    /// By URL.
    sites: BTreeMap<String, Ownership>,
    first_violation: Option<Failure>,
}

impl Buckets {
    pub(super) fn is_owner(&self, cluster: usize, site: &str) -> bool {
        self.0.lock().sites.get(&url(site)).is_some_and(|site| site.is_owner(cluster))
    }

    /// Returns the number of commits that a site has ever received.
    pub(super) fn commits(&self, site: &str) -> usize {
        self.0.lock().sites.get(&url(site)).map_or(0, Ownership::commits)
    }

    /// Fails if any cluster has written what it must not.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.0.lock().first_violation.clone().map_or(Ok(()), Err)
    }
}

/// The connection of all machines of one cluster to the buckets.
pub(super) struct Uplink {
    cluster: usize,
    buckets: Buckets,
    seed: Seed,
    pub(super) state: Mutex<UplinkState>,
}

#[derive(Default)]
pub(super) struct UplinkState {
    /// What happens to the requests for each URL that has a fault. Only a third of the replies are lost.
    pub(super) faults: BTreeMap<String, Passage>,
    /// Whether the cluster is a standby, possibly under test, that nobody has tried to promote.
    pub(super) must_only_read: bool,
    /// The number of puts and deletions that have reached a bucket.
    pub(super) writes: u64,
}

impl Uplink {
    pub(super) fn new(cluster: usize, buckets: &Buckets, seed: Seed) -> Self {
        Self { cluster, buckets: buckets.clone(), seed, state: Mutex::default() }
    }
}

impl Gate for Uplink {
    fn pass(&self, url: &str, operation: Operation, name: &str) -> Passage {
        let url = url.trim_end_matches('/');
        let mut state = self.state.lock();
        let applies = |fault: &Passage| *fault != Passage::LostReply || self.seed.below(3) == 0;
        let passage = state.faults.get(url).copied().filter(applies).unwrap_or(Passage::Open);
        if matches!(passage, Passage::Refused(_)) || !matches!(operation, Operation::Put | Operation::Delete) {
            return passage;
        }
        state.writes += 1;
        let mut ledger = self.buckets.0.lock();
        let verdict = match operation {
            _ if state.must_only_read => Err("it is a standby".to_owned()),
            Operation::Put => ledger.sites.entry(url.to_owned()).or_default().put(self.cluster, name),
            _ => Ok(()),
        };
        if let Err(reason) = verdict {
            let message = format!("cluster {} must not {operation} {url}/{name}: {reason}", self.cluster);
            ledger.first_violation.get_or_insert(Failure::new("ownership", message));
        }
        passage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_may_only_read() {
        let buckets = Buckets::default();
        let uplink = Uplink::new(1, &buckets, Seed::fixed(0));
        uplink.state.lock().must_only_read = true;
        uplink.pass(&url("east"), Operation::List, "owner/");
        assert!(buckets.check().is_ok());
        uplink.pass(&url("east"), Operation::Delete, "probe/1");
        assert!(buckets.check().is_err());
    }
}
