//! The cluster's configuration as an epoch keeps it (rule P24): for people who build the cluster anew. It holds no secrets.
//!
//! **Limits.** A cluster may have more quotas than an object of a repository takes. Those that have no room are counted.

use namespace::{Failure, View};
use serde::Serialize;
use types::{Account, Limits, Policy, Quota, SnapshotSchedule};

/// The version of the format.
const VERSION: u32 = 3;
/// Bytes of all quotas, of the 64 MiB that a configuration may have.
const QUOTAS_LENGTH_MAX: usize = 32 << 20;
/// What a quota takes at most besides the path of its directory.
const QUOTA_LENGTH: usize = 256;
/// Bytes that one byte of a path becomes at most: `\u0001`.
const ESCAPED_LENGTH: usize = 6;
/// Quotas of one read.
const PAGE: usize = 1024;

/// What an epoch keeps.
#[derive(Serialize)]
pub struct Configuration {
    version: u32,
    sites: Vec<types::Site>,
    policies: Vec<Policy>,
    snapshot_schedules: Vec<SnapshotSchedule>,
    quotas: Vec<QuotaRecord>,
    /// How many more there were.
    quotas_left_out: u64,
}

/// A quota without what is used of it.
#[derive(Serialize)]
struct QuotaRecord {
    account: Account,
    /// Where the directory is, escaped if that is no text; none of a user's quota, or of a path that is too long to be used.
    path: Option<String>,
    limits: Limits,
}

impl Configuration {
    /// The configuration of a state.
    ///
    /// # Errors
    /// The store failed.
    pub fn of(view: &View) -> Result<Self, Failure> {
        let (mut quotas, mut length, mut quotas_left_out, mut after) = (Vec::new(), 0, 0, None);
        loop {
            let page = view.quotas(after, PAGE)?;
            let Some(last) = page.last().map(|quota| quota.account) else { break };
            after = Some(last);
            for quota in page {
                let record = QuotaRecord::of(view, &quota)?;
                length += QUOTA_LENGTH + ESCAPED_LENGTH * record.path.as_ref().map_or(0, String::len);
                if length <= QUOTAS_LENGTH_MAX {
                    quotas.push(record);
                } else {
                    quotas_left_out += 1;
                }
            }
        }
        Ok(Self {
            version: VERSION,
            sites: view.sites()?,
            policies: view.policies()?,
            snapshot_schedules: view.snapshot_schedules()?,
            quotas,
            quotas_left_out,
        })
    }
}

impl QuotaRecord {
    fn of(view: &View, quota: &Quota) -> Result<Self, Failure> {
        let path = match quota.account {
            Account::Directory(lin) => view.directory_path(lin)?,
            Account::User(_) => None,
        };
        let shown =
            |path: bytes::Bytes| String::from_utf8(path.to_vec()).unwrap_or_else(|_| path.escape_ascii().to_string());
        Ok(Self { account: quota.account, path: path.map(shown), limits: quota.limits })
    }
}
