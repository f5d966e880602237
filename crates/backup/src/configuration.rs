//! The cluster configuration saved with each backup (docs/protocols.md#table-rebuild), from which a cluster is
//! recovered. It contains no secrets.
//!
//! Quotas that exceed the size limit are omitted and counted.

use namespace::{Failure, View};
use serde::{Deserialize, Serialize};
use types::{Account, Export, Job, Limits, Policy, Quota, Record as _, Revision, SnapshotSchedule};

use crate::sites::Verification;

const VERSION: u32 = 4;
/// The kinds of replicated records that are meaningful in another cluster. Users are not: their certificates come from
/// this cluster's authority.
const RECORD_KINDS: [&str; 4] = [BILLING_SETTINGS, Export::KIND, Verification::KIND, TIERING_PIN];
/// The kind of the settings of the `billing` crate, which is above this one.
const BILLING_SETTINGS: &str = "billing settings";
/// The kind of the pins of the `tiering` crate, which is above this one too.
const TIERING_PIN: &str = "tiering pin";
/// Bytes available for quotas, out of the 64 MiB limit for a configuration object.
const QUOTAS_LENGTH_MAX: usize = 32 << 20;
/// Maximum encoded size of a quota, excluding its path.
const QUOTA_LENGTH: usize = 256;
/// Maximum JSON expansion of one path byte: `\u0001`.
const ESCAPED_LENGTH: usize = 6;
/// Quotas read per page.
const PAGE: usize = 1024;

/// A cluster's configuration, stored as JSON. Field names are part of the format.
#[derive(Debug, Serialize, Deserialize)]
pub struct Configuration {
    version: u32,
    /// The cluster's revision, which is at least every LIN and set ID that it had assigned.
    pub revision: Revision,
    /// All sites.
    pub sites: Vec<types::Site>,
    /// All policies, as they are once the backup is committed.
    pub policies: Vec<Policy>,
    /// All snapshot schedules.
    pub snapshot_schedules: Vec<SnapshotSchedule>,
    /// Replicated records, such as exports.
    pub records: Vec<SavedRecord>,
    /// The quotas.
    pub quotas: Vec<SavedQuota>,
    /// Number of quotas omitted.
    pub quotas_left_out: u64,
}

/// A replicated record.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedRecord {
    /// See [`types::Record::KIND`].
    pub kind: String,
    /// The record's name.
    pub name: String,
    /// Its contents.
    pub value: serde_json::Value,
}

/// A quota without its usage.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedQuota {
    /// The user or directory.
    pub account: Account,
    /// The directory's path, escaped if not UTF-8. `None` for user quotas and overlong paths.
    pub path: Option<String>,
    /// The limits.
    pub limits: Limits,
}

impl Configuration {
    /// Reads the configuration from the replicated state, for the commit of `job`.
    pub(crate) fn of(view: &View, job: &Job) -> Result<Self, Failure> {
        let (quotas, quotas_left_out) = quotas(view)?;
        let mut policies = view.policies()?;
        for policy in policies.iter_mut().filter(|policy| policy.id == job.policy) {
            *policy = Policy {
                base: Some(job.epoch),
                base_definition: Some(job.definition.clone()),
                base_lins: job.totals.lins_in_set,
                ..Policy::new(policy.id, job.set, policy.spec.clone())
            };
        }
        Ok(Self {
            version: VERSION,
            revision: view.revision(),
            sites: view.sites()?,
            policies,
            snapshot_schedules: view.snapshot_schedules()?,
            records: records(view)?,
            quotas,
            quotas_left_out,
        })
    }
}

fn records(view: &View) -> Result<Vec<SavedRecord>, Failure> {
    let mut records = Vec::new();
    for kind in RECORD_KINDS {
        records.extend(view.raw_records(kind, "")?.into_iter().filter_map(|record| {
            let value = serde_json::from_slice(&record.value).ok()?;
            Some(SavedRecord { kind: kind.to_owned(), name: record.name, value })
        }));
    }
    Ok(records)
}

/// Returns the quotas that fit, and the number of the others.
fn quotas(view: &View) -> Result<(Vec<SavedQuota>, u64), Failure> {
    let mut quotas = Vec::new();
    let mut length = 0;
    let mut left_out = 0;
    let mut after = None;
    loop {
        let page = view.quotas(after, PAGE)?;
        let Some(last) = page.last().map(|quota| quota.account) else { return Ok((quotas, left_out)) };
        after = Some(last);
        for quota in page {
            let saved = SavedQuota::of(view, &quota)?;
            length += QUOTA_LENGTH + ESCAPED_LENGTH * saved.path.as_ref().map_or(0, String::len);
            if length <= QUOTAS_LENGTH_MAX {
                quotas.push(saved);
            } else {
                left_out += 1;
            }
        }
    }
}

impl SavedQuota {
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
