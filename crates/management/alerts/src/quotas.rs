//! Warns of quotas that are nearly full (docs/alerts.md#codes).

use std::cmp::Reverse;

use cluster::{ClusterError, ReplicatedState};
use namespace::View;
use types::{Account, Quota, Resource};
use web::format;
use wire::{AlertCode, v1};

const WARNING_PERCENT: u64 = 90;
/// A cluster may have a quota for each of thousands of users.
const ALERTS_MAX: usize = 16;
const QUOTAS_PER_READ: usize = 1024;

/// The usage of one resource of a quota.
#[derive(Clone, Copy, Debug)]
struct Usage {
    account: Account,
    resource: Resource,
    used: u64,
    /// Positive.
    limit: u64,
}

impl Usage {
    /// Returns the fuller resource, if it is nearly full. A limit of 0 forbids writing on purpose.
    fn nearly_full(quota: &Quota) -> Option<Self> {
        let usage = |resource, used, limit: Option<u64>| {
            limit.filter(|limit| *limit > 0).map(|limit| Self { account: quota.account, resource, used, limit })
        };
        let bytes = usage(Resource::Bytes, quota.used_bytes, quota.limits.bytes);
        let inodes = usage(Resource::Inodes, quota.used_inodes, quota.limits.inodes);
        let fuller = inodes.into_iter().chain(bytes).max_by_key(Self::percent);
        fuller.filter(|usage| usage.percent() >= WARNING_PERCENT)
    }

    /// Rounds down, so that 100 means full.
    fn percent(&self) -> u64 {
        u64::try_from(u128::from(self.used) * 100 / u128::from(self.limit)).unwrap_or(u64::MAX)
    }

    fn summary(&self, subject: &str) -> String {
        let amounts = match self.resource {
            Resource::Bytes => format!("{} of {}", format::bytes(self.used), format::bytes(self.limit)),
            Resource::Inodes => format!("{} of {} inodes", format::count(self.used), format::count(self.limit)),
        };
        let state = if self.used >= self.limit { "full".to_owned() } else { format!("{}% full", self.percent()) };
        format!("The quota of {subject} is {state}: {amounts}.")
    }
}

/// Returns an alert for each of the fullest quotas. The last one counts those that have none. Performs blocking I/O.
pub fn alerts(state: &ReplicatedState, view: &View) -> Result<Vec<v1::Alert>, ClusterError> {
    let mut fullest = Vec::new();
    let mut count = 0;
    let mut after = None;
    loop {
        let quotas = view.quotas(after, QUOTAS_PER_READ)?;
        let Some(last) = quotas.last() else { break };
        after = Some(last.account);
        let found: Vec<_> = quotas.iter().filter_map(Usage::nearly_full).collect();
        count += found.len();
        fullest.extend(found);
        fullest.sort_by_key(|usage: &Usage| Reverse(usage.percent()));
        fullest.truncate(ALERTS_MAX);
    }
    let mut alerts = Vec::new();
    for usage in &fullest {
        let subject = subject(state, view, usage.account)?;
        alerts.push(AlertCode::QuotaNearlyFull.alert(&subject, usage.summary(&subject)));
    }
    if let Some(last) = alerts.last_mut().filter(|_| count > ALERTS_MAX) {
        last.summary = format!("{} Further quotas that are nearly full: {}.", last.summary, count - ALERTS_MAX);
    }
    Ok(alerts)
}

/// Returns the path of a directory, or a name such as `user ann`.
fn subject(state: &ReplicatedState, view: &View, account: Account) -> Result<String, ClusterError> {
    Ok(match account {
        Account::Directory(lin) => {
            view.directory_path(lin)?.map_or_else(|| account.to_string(), |path| client::printable(&path))
        }
        Account::User(_) | Account::Group(_) => state.directory(view)?.account_name(account),
    })
}

#[cfg(test)]
mod tests {
    use types::{Limits, QuotaState};

    use super::*;

    #[test]
    fn fuller_resource_is_reported_from_ninety_percent() {
        let summary = |used_bytes, bytes, used_inodes, inodes| {
            let limits = Limits { bytes, inodes };
            let quota =
                Quota { account: Account::User(7), limits, used_bytes, used_inodes, state: QuotaState::Enforced };
            Usage::nearly_full(&quota).map(|usage| usage.summary("/a"))
        };
        assert_eq!(summary(899, Some(1000), 8, Some(10)), None);
        assert_eq!(summary(5, None, 5, Some(0)), None);
        assert_eq!(summary(900, Some(1000), 0, None).unwrap(), "The quota of /a is 90% full: 900 B of 1000 B.");
        assert_eq!(summary(999, Some(1000), 10, Some(10)).unwrap(), "The quota of /a is full: 10 of 10 inodes.");
        assert!(summary(u64::MAX, Some(1), 0, None).unwrap().contains("is full"));
    }
}
