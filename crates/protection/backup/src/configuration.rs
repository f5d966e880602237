//! The cluster configuration saved with each backup (docs/protocols/protection-repository.md#table-rebuild), from which
//! a cluster is recovered. Nodes can read it, except for its secrets, which are encrypted to the data key.
//!
//! Records and quotas that exceed their size limits are omitted and counted.

use std::collections::{BTreeMap, BTreeSet};

use control::secrets::{NotificationSecret, SharedSecret};
use namespace::{Failure, View};
use repo::{Omission, PrivateKey, Repository, SealedSecrets, WriterKeys};
use runtime::Seed;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use types::{
    AccessLists, Account, AccountHistory, AccountsVersion, Blocklist, ClusterId, DomainAccount, DomainMember, Export,
    FloatingAddress, FormerId, Job, Labels, Limits, Lin, LocalGroup, LocalUser, PlacementRule, Policy, Pool, Quota,
    Record as _, RecoverySettings, RemovedDirectory, RepositoryId, Revision, SignInPolicy, SmbDomain, SnapshotSchedule,
    Target, User,
};

use crate::restores::Restores;
use crate::saved_record::SavedRecord;
use crate::sites::revert::ProbedStore;
use crate::sites::{DivergentBackups, GrantedKey, SavedCommit, SiteHistory, SiteSpace, TieringKey, Verification};
use crate::{BackupContext, conversion};

/// The kind of the record that turns billing on. Its crate is above this one, like those of the other literals.
pub const BILLING_SETTINGS: &str = "billing settings";
/// The kind of the record of the lowest UID that has never been allocated.
pub const NEXT_UID: &str = "next UID";
/// The kind of the records of notifications.
pub const NOTIFICATION: &str = "notification";
/// The kind of the records of share links.
pub const SHARE_LINK: &str = "share link";
/// The kind of the records of their traffic.
pub const SHARE_FIGURES: &str = "share figures";

/// What a recovery does with the records of a kind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recovery {
    /// They are saved in [`Configuration::records`], so their JSON is part of the repository format.
    Copied,
    /// They refer to nodes, pools or secrets, and are recreated from other fields of the configuration.
    Rebuilt,
    /// They describe the lost cluster's nodes or work in progress, or must not reach a site.
    Dropped,
}

/// Every kind of replicated record; a test fails if one is missing. The earlier ones are saved if not all fit.
const RECORD_KINDS: &[(&str, Recovery)] = &[
    (AccessLists::KIND, Recovery::Copied),
    (User::KIND, Recovery::Copied),
    (Export::KIND, Recovery::Copied),
    (Blocklist::KIND, Recovery::Copied),
    (FloatingAddress::KIND, Recovery::Copied),
    (LocalUser::KIND, Recovery::Copied),
    (LocalGroup::KIND, Recovery::Copied),
    (DomainMember::KIND, Recovery::Copied),
    (FormerId::KIND, Recovery::Copied),
    (AccountHistory::KIND, Recovery::Copied),
    (SignInPolicy::KIND, Recovery::Copied),
    (SmbDomain::KIND, Recovery::Copied),
    (NEXT_UID, Recovery::Copied),
    ("first ID", Recovery::Copied),
    ("last domain", Recovery::Copied),
    (RecoverySettings::KIND, Recovery::Copied),
    (NOTIFICATION, Recovery::Copied),
    (NotificationSecret::KIND, Recovery::Copied),
    (Verification::KIND, Recovery::Copied),
    (DivergentBackups::KIND, Recovery::Copied),
    (ProbedStore::KIND, Recovery::Copied),
    ("former minimum retention", Recovery::Copied),
    ("tiering pin", Recovery::Copied),
    ("link listener", Recovery::Copied),
    (BILLING_SETTINGS, Recovery::Copied),
    ("billing prices", Recovery::Copied),
    ("billing meter", Recovery::Copied),
    ("billing credit", Recovery::Copied),
    (SHARE_LINK, Recovery::Copied),
    ("billing month", Recovery::Copied),
    (SHARE_FIGURES, Recovery::Copied),
    (DomainAccount::KIND, Recovery::Copied),
    (Labels::KIND, Recovery::Rebuilt),
    (PlacementRule::KIND, Recovery::Rebuilt),
    ("former cluster", Recovery::Rebuilt),
    (AccountsVersion::KIND, Recovery::Dropped),
    ("address connections", Recovery::Dropped),
    ("address host", Recovery::Dropped),
    ("audit retention", Recovery::Dropped),
    ("authority", Recovery::Dropped),
    ("balance", Recovery::Dropped),
    ("capacity history", Recovery::Dropped),
    ("closed session", Recovery::Dropped),
    ("cluster role", Recovery::Dropped),
    ("default SMB node", Recovery::Dropped),
    ("ended log", Recovery::Dropped),
    ("ended test", Recovery::Dropped),
    ("erasure check", Recovery::Dropped),
    ("erasure search", Recovery::Dropped),
    ("expiring snapshot", Recovery::Dropped),
    ("format level", Recovery::Dropped),
    ("fragmented region", Recovery::Dropped),
    ("home quota", Recovery::Dropped),
    ("import lock", Recovery::Dropped),
    ("invitation", Recovery::Dropped),
    ("job", Recovery::Dropped),
    ("job report", Recovery::Dropped),
    ("hold", Recovery::Dropped),
    ("hold evidence", Recovery::Dropped),
    ("journal", Recovery::Dropped),
    ("kept configuration", Recovery::Dropped),
    ("metadata copies", Recovery::Dropped),
    ("mount losses", Recovery::Dropped),
    ("moving home", Recovery::Dropped),
    ("next authority", Recovery::Dropped),
    ("node state", Recovery::Dropped),
    ("open job", Recovery::Dropped),
    ("parity backup", Recovery::Dropped),
    ("pending promotion", Recovery::Dropped),
    ("placement check", Recovery::Dropped),
    ("ransomware findings", Recovery::Dropped),
    ("read key", Recovery::Dropped),
    (RemovedDirectory::KIND, Recovery::Dropped),
    ("repacked object", Recovery::Dropped),
    ("reset of last accesses", Recovery::Dropped),
    ("restorable files", Recovery::Dropped),
    ("round trips", Recovery::Dropped),
    ("SMB status", Recovery::Dropped),
    (SavedCommit::KIND, Recovery::Dropped),
    ("saved withdrawals", Recovery::Dropped),
    (SiteHistory::KIND, Recovery::Dropped),
    (SiteSpace::KIND, Recovery::Dropped),
    ("site upkeep", Recovery::Dropped),
    ("site usage", Recovery::Dropped),
    (TieringKey::KIND, Recovery::Dropped),
    (GrantedKey::KIND, Recovery::Dropped),
    ("tiering status", Recovery::Dropped),
    ("uncopied blocks", Recovery::Dropped),
    ("unfenced site", Recovery::Dropped),
    ("volume stamp", Recovery::Dropped),
    ("waiting conversion", Recovery::Dropped),
    ("withdrawn tokens", Recovery::Dropped),
];

/// Bytes available for records, out of the 64 MiB limit for a configuration object.
const RECORDS_LENGTH_MAX: usize = 24 << 20;
/// Bytes available for quotas, out of the 64 MiB limit for a configuration object.
const QUOTAS_LENGTH_MAX: usize = 32 << 20;
/// Maximum encoded size of a quota, excluding its path.
const QUOTA_LENGTH: usize = 256;
/// Maximum JSON expansion of one path byte: `\u0001`.
const ESCAPED_LENGTH: usize = 6;
/// Quotas read per page.
const PAGE: usize = 1024;

/// A cluster's configuration, stored as JSON. Field names are part of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Configuration {
    #[serde(default)]
    format: Format,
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
    #[serde(deserialize_with = "copied_records")]
    pub records: Vec<SavedRecord>,
    /// The quotas.
    pub quotas: Vec<SavedQuota>,
    /// Number of quotas omitted.
    pub quotas_left_out: u64,
    /// Number of records omitted, by kind.
    #[serde(default, deserialize_with = "counts_by_kind")]
    pub records_left_out: BTreeMap<String, u64>,
    /// The labels of the nodes, by node name.
    #[serde(default)]
    pub labels: BTreeMap<String, Labels>,
    /// All replicated pools.
    #[serde(default)]
    pub pools: Vec<SavedPool>,
    /// The cluster that issued the users' certificates. Releases that saved no users omit it.
    #[serde(default)]
    pub cluster: Option<ClusterId>,
    #[serde(default)]
    secrets: Option<SealedSecrets>,
    /// What restores had left out of the backup's snapshot. [`Repository::omissions`] reads it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub omissions: BTreeSet<Omission>,
}

/// The number of a configuration's format. Decoding fails for a later format than this release writes.
///
/// Releases up to 0.4.0 have a field `version` instead, which they require but never compare. Its absence makes them refuse a
/// configuration in which they would overlook the accounts.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(into = "u32", try_from = "u32")]
struct Format;

impl Format {
    const CURRENT: u32 = 5;
}

impl From<Format> for u32 {
    fn from(_: Format) -> Self {
        Format::CURRENT
    }
}

impl TryFrom<u32> for Format {
    type Error = &'static str;

    fn try_from(number: u32) -> Result<Self, Self::Error> {
        (number <= Self::CURRENT).then_some(Self).ok_or("a later release has saved it: upgrade Holdfast")
    }
}

/// A pool, and the placement rules that name it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedPool {
    /// Its settings.
    pub pool: Pool,
    /// The directories that have these rules.
    pub directories: Vec<Lin>,
    /// Those of them whose rule is best effort.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub best_effort: Vec<Lin>,
}

/// Decodes the records of any release into their present form. Ignores those of kinds that are not copied, such as jobs, with
/// which a compromised node could take control of a recovered cluster.
fn copied_records<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SavedRecord>, D::Error> {
    let mut records = conversion::upgrade(Vec::deserialize(deserializer)?);
    records.retain(|record| RECORD_KINDS.contains(&(record.kind.as_str(), Recovery::Copied)));
    Ok(records)
}

/// Decodes numbers of records, and gives their kinds the present names.
fn counts_by_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, u64>, D::Error> {
    let counts = BTreeMap::<String, u64>::deserialize(deserializer)?;
    Ok(counts.into_iter().map(|(kind, count)| (conversion::present_kind(&kind).to_owned(), count)).collect())
}

/// A quota without its usage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedQuota {
    /// The user, group or directory.
    pub account: Account,
    /// The directory's path, escaped if not UTF-8. `None` for other quotas and overlong paths.
    pub path: Option<String>,
    /// The limits.
    pub limits: Limits,
}

impl Configuration {
    /// Returns the configuration for the commit of `job` to a repository.
    pub(crate) async fn collect(
        context: &BackupContext,
        job: Job,
        repository: RepositoryId,
        keys: &WriterKeys,
    ) -> Result<Self, control::StateError> {
        let read = move |view: View| Ok::<_, Failure>((Self::of(&view, &job)?, SharedSecret::configured(&view)?));
        let (configuration, names) = context.state.read(read).await?;
        let mut secrets = BTreeMap::new();
        for name in names.into_iter().chain([SharedSecret::Server(context.cluster)]) {
            match context.peers.secret(name).await.and_then(|bytes| String::from_utf8(bytes).ok()) {
                Some(text) => drop(secrets.insert(name.to_string(), text)),
                // The files matter more.
                None => tracing::warn!(%name, "the backup lacks a secret that no online node has"),
            }
        }
        let plain = serde_json::to_vec(&secrets).expect("strings are representable in JSON");
        let secrets = SealedSecrets::seal(repository, keys, &plain, &context.seed);
        Ok(Self { cluster: Some(context.cluster), secrets, ..configuration })
    }

    /// Returns those secrets that can be decrypted and that this release knows.
    pub fn secrets(&self, repository: RepositoryId, private: &PrivateKey) -> BTreeMap<SharedSecret, String> {
        let plain = self.secrets.as_ref().and_then(|sealed| sealed.open(repository, private));
        let secrets = plain.and_then(|plain| serde_json::from_slice::<BTreeMap<String, String>>(&plain).ok());
        secrets.into_iter().flatten().filter_map(|(name, text)| Some((name.parse().ok()?, text))).collect()
    }

    /// Returns a saved configuration with its secrets encrypted for another repository, or `None` if it has none that
    /// `from` can decrypt.
    pub(crate) fn reseal<F, T>(json: &[u8], from: &Repository<F>, to: &Repository<T>, seed: &Seed) -> Option<Vec<u8>> {
        // Not parsed as `Self`, which would drop the fields of a later release.
        let mut fields: Value = serde_json::from_slice(json).ok()?;
        let field = fields.get_mut("secrets")?;
        let plain = SealedSecrets::deserialize(&*field).ok()?.open(from.id(), from.private_key()?)?;
        *field = serde_json::to_value(SealedSecrets::seal(to.id(), to.keys(), &plain, seed)).ok()?;
        serde_json::to_vec(&fields).ok()
    }

    /// Adds or replaces a record.
    pub fn put<R: types::Record>(&mut self, name: &str, value: &R) {
        self.set(R::KIND, name, Some(serde_json::to_vec(value).expect("record types are representable in JSON")));
    }

    /// Gives a record this JSON document, or removes it.
    pub fn set(&mut self, kind: &str, name: &str, json: Option<Vec<u8>>) {
        self.records.retain(|record| record.kind != kind || record.name != name);
        self.records.extend(json.and_then(|json| SavedRecord::new(kind, name.to_owned(), &json)));
    }

    fn of(view: &View, job: &Job) -> Result<Self, Failure> {
        let mut configuration = Self::current(view)?;
        configuration.omissions = Restores::of(view)?.omissions(job.snapshot);
        let policy = configuration.policies.iter_mut().find(|policy| policy.id == job.policy);
        if let Some(target) = policy.and_then(|policy| policy.target_mut(job.site)) {
            *target = Target {
                base: Some(job.epoch),
                base_definition: Some(job.definition.clone()),
                base_lins: job.totals.lins_in_set,
                ..Target::new(job.site, job.set)
            };
        }
        Ok(configuration)
    }

    /// Returns the configuration that the cluster has now, without its secrets. Blocks.
    pub fn current(view: &View) -> Result<Self, Failure> {
        let (quotas, quotas_left_out) = quotas(view)?;
        let (records, records_left_out) = records(view)?;
        Ok(Self {
            format: Format,
            revision: view.revision(),
            sites: view.sites()?,
            policies: view.policies()?,
            snapshot_schedules: view.snapshot_schedules()?,
            records,
            quotas,
            quotas_left_out,
            records_left_out,
            labels: labels(view)?,
            pools: pools(view)?,
            cluster: None,
            secrets: None,
            omissions: BTreeSet::new(),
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

/// Returns the records that fit, and the number of the others by kind.
fn records(view: &View) -> Result<(Vec<SavedRecord>, BTreeMap<String, u64>), Failure> {
    let mut records = Vec::new();
    let mut left_out = BTreeMap::new();
    let mut available = RECORDS_LENGTH_MAX;
    for &(kind, _) in RECORD_KINDS.iter().filter(|(_, recovery)| *recovery == Recovery::Copied) {
        for record in view.raw_records(kind, "") {
            let record = record?;
            let saved = SavedRecord::new(kind, record.name, &record.value);
            let length = serde_json::to_vec(&saved).map_or(usize::MAX, |json| json.len());
            match saved {
                Some(saved) if length <= available => {
                    available -= length;
                    records.push(saved);
                }
                _ => *left_out.entry(kind.to_owned()).or_default() += 1,
            }
        }
    }
    Ok((records, left_out))
}

fn labels(view: &View) -> Result<BTreeMap<String, Labels>, Failure> {
    let mut labels = BTreeMap::new();
    for node in view.nodes()? {
        labels.extend(view.record::<Labels>(&node.id.to_string())?.map(|stored| (node.name, stored.value)));
    }
    Ok(labels)
}

fn pools(view: &View) -> Result<Vec<SavedPool>, Failure> {
    let rules = view.records::<PlacementRule>()?;
    let with_rules = |pool: Pool| {
        let own = rules.iter().filter(|rule| rule.value.pool == pool.id);
        let best_effort = own.clone().filter(|rule| rule.value.best_effort).filter_map(|rule| rule.name.parse().ok());
        let directories = own.filter_map(|rule| rule.name.parse().ok()).collect();
        SavedPool { best_effort: best_effort.collect(), directories, pool }
    };
    Ok(view.pools()?.into_iter().filter(|pool| pool.shards.is_none()).map(with_rules).collect())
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
            Account::User(_) | Account::Group(_) => None,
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

    /// Returns the kinds that the source files below a directory give their records, outside unit tests.
    fn declared_kinds(path: &std::path::Path) -> Vec<String> {
        if let Ok(entries) = path.read_dir() {
            return entries.flat_map(|entry| declared_kinds(&entry.unwrap().path())).collect();
        }
        let source = std::fs::read_to_string(path).unwrap_or_default();
        let declarations = source.split("Record for ").skip(1).filter_map(|rest| rest.lines().nth(1));
        let kinds = declarations.filter_map(|line| line.strip_prefix("    const KIND: &'static str = \""));
        kinds.map(|kind| kind.trim_end_matches("\";").to_owned()).collect()
    }

    #[test]
    fn every_kind_of_record_says_whether_a_recovery_brings_it_back() {
        let layers = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").read_dir().unwrap();
        let crates = layers.flat_map(|layer| layer.unwrap().path().read_dir().unwrap());
        let declared = crates.flat_map(|entry| declared_kinds(&entry.unwrap().path().join("src")));
        let mut declared: Vec<_> = declared.collect();
        let mut listed: Vec<_> = RECORD_KINDS.iter().map(|(kind, _)| *kind).collect();
        declared.sort();
        listed.sort_unstable();
        assert_eq!(declared, listed, "update RECORD_KINDS");
    }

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
