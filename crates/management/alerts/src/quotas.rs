//! Warns of quotas that are nearly full (docs/alerts.md#codes).

use std::cmp::Reverse;

use cluster::{ClusterError, ReplicatedState};
use namespace::View;
use types::problem::{Remedy, Span, Text};
use types::{Account, Export, Quota, Resource, text};
use web::format;
use wire::{AlertCode, v1};

const WARNING_PERCENT: u64 = 90;
/// A cluster may have a quota for each of thousands of users.
const ALERTS_MAX: usize = 16;
const QUOTAS_PER_READ: usize = 1024;

/// The usage of one resource of a quota.
#[derive(Clone, Copy, Debug)]
struct Usage {
    quota: Quota,
    resource: Resource,
    used: u64,
    /// Positive.
    limit: u64,
}

impl Usage {
    /// Returns the fuller resource, if it is nearly full. A limit of 0 forbids writing on purpose.
    fn nearly_full(quota: &Quota) -> Option<Self> {
        let usage = |resource, used, limit: Option<u64>| {
            limit.filter(|limit| *limit > 0).map(|limit| Self { quota: *quota, resource, used, limit })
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

    fn summary(&self, owner: Text) -> Text {
        let amounts = match self.resource {
            Resource::Bytes => format!("{} of {}", format::bytes(self.used), format::bytes(self.limit)),
            Resource::Inodes => {
                format!("{} of {} files and folders", format::count(self.used), format::count(self.limit))
            }
        };
        let state = if self.used >= self.limit { text!("full") } else { text!("{}% full", self.percent()) };
        text!("The quota of {} is {}: {}.", owner, state, Span::value(amounts))
    }

    /// Returns the remedy that doubles each limit that is nearly reached.
    fn raise(&self, owner: &Span) -> Option<Remedy> {
        let Quota { account, limits, used_bytes, used_inodes, .. } = self.quota;
        let raised = |used: u64, limit: u64| {
            let is_near = limit > 0 && u128::from(used) * 100 >= u128::from(limit) * u128::from(WARNING_PERCENT);
            if is_near { limit.max(used).saturating_mul(2) } else { limit }
        };
        let size = limits.bytes.map(|limit| exact_size(raised(used_bytes, limit)));
        let inodes = limits.inodes.map(|limit| raised(used_inodes, limit));
        let name = &owner.text;
        // The command replaces both limits, so it must repeat the one that stays.
        Some(match (account, size, inodes) {
            (Account::Directory(_), Some(size), None) => Remedy::raise_directory_quota(name, size),
            (Account::User(_), Some(size), None) => Remedy::raise_user_quota(name, size),
            (Account::Group(_), Some(size), None) => Remedy::raise_group_quota(name, size),
            (Account::Directory(_), Some(size), Some(inodes)) => Remedy::raise_directory_limits(name, size, inodes),
            (Account::User(_), Some(size), Some(inodes)) => Remedy::raise_user_limits(name, size, inodes),
            (Account::Group(_), Some(size), Some(inodes)) => Remedy::raise_group_limits(name, size, inodes),
            (Account::Directory(_), None, Some(inodes)) => Remedy::raise_directory_inodes(name, inodes),
            (Account::User(_), None, Some(inodes)) => Remedy::raise_user_inodes(name, inodes),
            (Account::Group(_), None, Some(inodes)) => Remedy::raise_group_inodes(name, inodes),
            (_, None, None) => return None,
        })
    }
}

/// Writes a size as an argument, in the largest unit that divides it.
fn exact_size(bytes: u64) -> String {
    let units = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1_000_000_000, "GB"), (1 << 20, "MiB"), (1_000_000, "MB")];
    let (size, unit) = units.into_iter().find(|(size, _)| bytes.is_multiple_of(*size)).unwrap_or((1, "B"));
    format!("{}{unit}", bytes / size)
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
    let mut alerts = fullest.iter().map(|usage| alert(state, view, usage)).collect::<Result<Vec<_>, _>>()?;
    if let Some(last) = alerts.pop_if(|_| count > ALERTS_MAX) {
        let summary = text!("{} Further quotas that are nearly full: {}.", last.summary_text(), count - ALERTS_MAX);
        alerts.push(last.with_summary(summary));
    }
    Ok(alerts)
}

/// The subject is the path of a directory, or a name such as `user ann`.
fn alert(state: &ReplicatedState, view: &View, usage: &Usage) -> Result<v1::Alert, ClusterError> {
    let account = usage.quota.account;
    let (noun, owner) = match account {
        Account::Directory(lin) => {
            let Some(path) = view.directory_path(lin)? else {
                let summary = usage.summary(text!("a removed directory"));
                return Ok(AlertCode::QuotaNearlyFull.alert(&account.to_string(), summary));
            };
            ("", Span::path(client::printable(&path)))
        }
        Account::User(uid) => {
            ("user ", Span::user(state.directory(view)?.user_name(uid).unwrap_or_else(|| uid.to_string())))
        }
        Account::Group(gid) => {
            ("group ", Span::group(state.directory(view)?.group_name(gid).unwrap_or_else(|| gid.to_string())))
        }
    };
    let subject = format!("{noun}{}", owner.text);
    let raise = usage.raise(&owner);
    let has_bins = view.records::<Export>()?.iter().any(|export| export.value.recycle_bin.is_some());
    let remedies = raise.into_iter().chain(has_bins.then(Remedy::empty_recycle_bins));
    Ok(AlertCode::QuotaNearlyFull.alert(&subject, usage.summary(text!("{}{}", noun, owner))).preferring(remedies))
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
            Usage::nearly_full(&quota).map(|usage| usage.summary("/a".into()).to_string())
        };
        assert_eq!(summary(899, Some(1000), 8, Some(10)), None);
        assert_eq!(summary(5, None, 5, Some(0)), None);
        assert_eq!(summary(900, Some(1000), 0, None).unwrap(), "The quota of /a is 90% full: 900 B of 1000 B.");
        assert_eq!(
            summary(999, Some(1000), 10, Some(10)).unwrap(),
            "The quota of /a is full: 10 of 10 files and folders."
        );
        assert!(summary(u64::MAX, Some(1), 0, None).unwrap().contains("is full"));
    }

    #[test]
    fn only_the_limit_that_is_nearly_reached_is_raised() {
        let limits = Limits { bytes: Some(10 << 30), inodes: Some(500) };
        let state = QuotaState::Enforced;
        let quota = Quota { account: Account::User(7), limits, used_bytes: 9 << 30, used_inodes: 3, state };
        let remedy = Usage::nearly_full(&quota).unwrap().raise(&Span::user("ann"));
        assert_eq!(remedy, Some(Remedy::raise_user_limits("ann", "20GiB", 500)));
    }

    #[test]
    fn quota_that_limits_only_files_is_raised_without_a_size() {
        let limits = Limits { bytes: None, inodes: Some(500) };
        let state = QuotaState::Enforced;
        let quota = Quota { account: Account::User(7), limits, used_bytes: 9, used_inodes: 490, state };
        let remedy = Usage::nearly_full(&quota).unwrap().raise(&Span::user("ann"));
        assert_eq!(remedy, Some(Remedy::raise_user_inodes("ann", 1000)));
    }
}
