//! The cluster configuration saved with each backup (docs/protocols.md#table-rebuild), from which a cluster is
//! recovered. It contains no secrets.
//!
//! Quotas that exceed the size limit are omitted and counted.

use namespace::{Failure, View};
use serde::{Deserialize, Serialize};
use types::{Account, Export, Job, Limits, Policy, Quota, Record as _, Revision, SnapshotSchedule, Target};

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
    #[serde(with = "saved_policies")]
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
        let policy = policies.iter_mut().find(|policy| policy.id == job.policy);
        if let Some(target) = policy.and_then(|policy| policy.target_mut(job.site)) {
            *target = Target {
                base: Some(job.epoch),
                base_definition: Some(job.definition.clone()),
                base_lins: job.totals.lins_in_set,
                ..Target::new(job.site, job.set)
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

/// The released format of policies: an object for each target, with the policy's ID and a copy of its settings. The
/// settings name the target's site in `site`, and all sites in `copies.sites` if there are several.
mod saved_policies {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};
    use serde_json::{Value, json};
    use types::{Policy, PolicyId, PolicySpec, SiteId, Target};

    pub fn serialize<S: Serializer>(policies: &[Policy], serializer: S) -> Result<S::Ok, S::Error> {
        let objects = policies.iter().flat_map(|Policy { id, spec, targets, .. }| {
            targets.iter().map(move |target| {
                let sites = if spec.sites.len() > 1 { spec.sites.as_slice() } else { &[] };
                let copies = with(json!(spec.copies), "sites", json!(sites));
                let settings = with(with(json!(spec), "copies", copies), "site", json!(target.site));
                with(with(json!(target), "id", json!(id)), "spec", settings)
            })
        });
        serializer.collect_seq(objects)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Policy>, D::Error> {
        let mut policies = Vec::<Policy>::new();
        for object in Vec::<Value>::deserialize(deserializer)? {
            let (id, spec, target) = parse(&object).map_err(D::Error::custom)?;
            if policies.iter().all(|policy| policy.spec.name != spec.name) {
                policies.push(Policy::new(id, spec.clone()));
            }
            let policy = policies.iter_mut().find(|policy| policy.spec.name == spec.name);
            if let Some(saved) = policy.and_then(|policy| policy.target_mut(target.site)) {
                *saved = target;
            }
        }
        Ok(policies)
    }

    fn parse(object: &Value) -> Result<(PolicyId, PolicySpec, Target), serde_json::Error> {
        let field = |pointer| object.pointer(pointer).unwrap_or(&Value::Null);
        let site = SiteId::deserialize(field("/spec/site"))?;
        let mut sites = Vec::<SiteId>::deserialize(field("/spec/copies/sites"))?;
        if sites.is_empty() {
            sites.push(site);
        }
        let spec = serde_json::from_value(with(field("/spec").clone(), "sites", json!(sites)))?;
        let target = serde_json::from_value(with(object.clone(), "site", json!(site)))?;
        Ok((PolicyId::deserialize(field("/id"))?, spec, target))
    }

    fn with(mut object: Value, key: &str, value: Value) -> Value {
        if let Some(fields) = object.as_object_mut() {
            fields.insert(key.to_owned(), value);
        }
        object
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use types::{Epoch, SiteId};

    use super::*;

    /// A policy at one of two sites, as release 0.1.0 saved it.
    fn released(site: u64, base: u64) -> Value {
        json!({
            "id": 20 + site, "set": 30, "base": base, "base_snapshot": 40, "base_definition": null, "base_lins": 5,
            "base_unreadable": [], "needs_full": false,
            "spec": {
                "name": "daily", "site": site,
                "copies": { "sites": [8, 7], "count": 1, "distinct": { "organization": true, "location": false } },
                "definition": { "paths": ["/"], "excludes": [], "exclude_larger_than": null, "exclude_caches": false },
                "schedule": { "expression": null, "timezone": null, "paused": false, "webhook": null },
                "retention": { "last": 3, "hourly": 0, "daily": 0, "weekly": 0, "monthly": 0, "yearly": 0 },
            },
        })
    }

    #[test]
    fn the_objects_of_a_released_policy_become_its_targets() {
        let policies = saved_policies::deserialize(json!([released(7, 1), released(8, 2)])).unwrap();
        let [policy] = policies.as_slice() else { panic!("{policies:?}") };
        let bases: Vec<_> = policy.targets.iter().map(|target| (target.site, target.base)).collect();
        assert_eq!(bases, [(SiteId(8), Some(Epoch(2))), (SiteId(7), Some(Epoch(1)))]);
        let saved = saved_policies::serialize(&policies, serde_json::value::Serializer).unwrap();
        for pointer in ["/spec/site", "/spec/copies", "/base"] {
            assert_eq!(saved[0].pointer(pointer), released(8, 2).pointer(pointer));
        }
        assert_eq!(saved_policies::deserialize(saved).unwrap(), policies);
    }
}
