//! The cluster configuration saved with each backup (P24), for rebuilding a cluster by hand. It contains no secrets.
//!
//! Quotas that exceed the size limit are omitted and counted.

use namespace::{Failure, View};
use serde::Serialize;
use types::{Account, Limits, Policy, Quota, SnapshotSchedule};

const VERSION: u32 = 3;
/// Bytes available for quotas, out of the 64 MiB limit for a configuration object.
const QUOTAS_LENGTH_MAX: usize = 32 << 20;
/// Maximum encoded size of a quota, excluding its path.
const QUOTA_LENGTH: usize = 256;
/// Maximum JSON expansion of one path byte: `\u0001`.
const ESCAPED_LENGTH: usize = 6;
/// Quotas read per page.
const PAGE: usize = 1024;

/// Field names are part of the format.
#[derive(Serialize)]
pub struct Configuration {
    version: u32,
    sites: Vec<types::Site>,
    policies: Vec<Policy>,
    snapshot_schedules: Vec<SnapshotSchedule>,
    quotas: Vec<QuotaRecord>,
    /// Number of quotas omitted.
    quotas_left_out: u64,
}

/// A quota without its usage.
#[derive(Serialize)]
struct QuotaRecord {
    account: Account,
    /// The directory's path, escaped if not UTF-8. `None` for user quotas and overlong paths.
    path: Option<String>,
    limits: Limits,
}

impl Configuration {
    /// Reads the configuration from the replicated state.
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
        let to_text =
            |path: bytes::Bytes| String::from_utf8(path.to_vec()).unwrap_or_else(|_| path.escape_ascii().to_string());
        Ok(Self { account: quota.account, path: path.map(to_text), limits: quota.limits })
    }
}
