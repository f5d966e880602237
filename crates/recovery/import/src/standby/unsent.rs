//! Finds the settings of a former primary that never reached the bucket, before it follows and so replaces them.

use std::collections::{BTreeMap, BTreeSet};

use backup::{Configuration, SHARE_LINK};
use repo::{JournalCursor, Repository};
use serde_json::{Map, Value, json};
use types::problem::{Problem, Remedy};
use types::{AccountHistory, ClusterRole, Record as _, text};

use crate::job::Source;
use crate::prepare::{latest_configuration, read_configuration};
use crate::{ImportContext, Result};

/// A job has a limited number of warnings, and its promotion needs some too.
const REPORTED_MAX: usize = 20;
/// Characters of one setting's values in a warning.
const VALUES_LENGTH_MAX: usize = 2000;
/// Fields that differ between two clusters although nobody has changed them.
const LOCAL_FIELDS: [&str; 4] = ["modified", "own", "sites", "smb_address"];

/// A policy, a snapshot schedule, a quota or a record.
struct Setting {
    /// What an administrator calls it.
    label: String,
    fields: Map<String, Value>,
    /// Whether the fields must be kept from those who can see a job.
    is_secret: bool,
}

/// Settings by a key that a renamed directory does not change.
type Settings = BTreeMap<String, Setting>;

/// Returns a warning for each policy, schedule, quota, export, account or share link that this cluster has changed since its last
/// backup, and that differs from the newest backup. There are none unless the repository is one of its sites.
pub async fn unsent_settings(context: &ImportContext, repository: &Repository) -> Result<Vec<Problem>> {
    let id = repository.id();
    let own = context.state.read(|view| Configuration::current(&view)).await?;
    let Some(site) = own.sites.iter().find(|site| site.repository == id) else { return Ok(Vec::new()) };
    let newest = latest_configuration(repository).await?;
    let is_own = |backup: &&_| JournalCursor::at(backup).interval.journal.generation <= site.generation;
    let last = Vec::from_iter(repository.backups().iter().find(is_own).map(Source::of));
    let sent = read_configuration(repository, &last).await.ok().map(|sent| settings(&sent));
    Ok(describe(&settings(&own), sent.as_ref(), &settings(&newest)))
}

/// Returns the settings that following, or the next promotion, replaces.
fn settings(configuration: &Configuration) -> Settings {
    let mut settings = Settings::new();
    let mut add = |key: String, label: Option<String>, value: Value, is_secret: bool| {
        let mut fields = if let Value::Object(fields) = value { fields } else { Map::new() };
        fields.retain(|name, _| !LOCAL_FIELDS.contains(&name.as_str()));
        settings.insert(key.clone(), Setting { label: label.unwrap_or(key), fields, is_secret });
    };
    for policy in &configuration.policies {
        add(format!("policy {:?}", policy.spec.name), None, json!(policy.spec), false);
    }
    for schedule in &configuration.snapshot_schedules {
        add(format!("snapshot schedule {:?}", schedule.name), None, json!(schedule), false);
    }
    for quota in &configuration.quotas {
        let label = quota.path.as_ref().map(|path| format!("the quota of {path}"));
        add(format!("the quota of {}", quota.account), label, json!(quota.limits), false);
    }
    for record in &configuration.records {
        if ClusterRole::MIRRORED_KINDS.contains(&record.kind.as_str()) && record.kind != AccountHistory::KIND {
            let value = record.json().parse().unwrap_or_default();
            add(format!("{} {:?}", record.kind, record.name), None, value, record.kind == SHARE_LINK);
        }
    }
    settings
}

/// Describes the settings in which `own` differs both from `sent` and from `newest`. Without `sent`, the changes of the two
/// clusters cannot be told apart.
fn describe(own: &Settings, sent: Option<&Settings>, newest: &Settings) -> Vec<Problem> {
    let differs = |key: &String, other: &Settings| {
        own.get(key).map(|setting| &setting.fields) != other.get(key).map(|setting| &setting.fields)
    };
    let keys: BTreeSet<_> = own.keys().chain(newest.keys()).collect();
    let unsent = keys.into_iter().filter(|key| sent.is_none_or(|sent| differs(key, sent)) && differs(key, newest));
    let mut changes = unsent.filter_map(|key| match (own.get(key), newest.get(key)) {
        (Some(own), Some(other)) => Some(format!("{} was changed{}", own.label, own.values(&other.fields))),
        (Some(own), None) => Some(format!("{} was created{}", own.label, own.values(&Map::new()))),
        (None, other) => Some(format!("{} was deleted", other?.label)),
    });
    let what = if sent.is_some() { "a change that was never backed up" } else { "a difference from the last backup" };
    let warn = |change| Problem::opaque(format!("following undoes {what}: {change}"));
    let mut warnings: Vec<_> = changes.by_ref().take(REPORTED_MAX).map(warn).collect();
    let rest = changes.count();
    if rest > 0 {
        warnings.push(text!("following undoes {} more changes", rest).remedy(Remedy::read_audit_log()));
    }
    warnings
}

impl Setting {
    /// Returns the fields that differ from `other`, as the end of a sentence.
    fn values(&self, other: &Map<String, Value>) -> String {
        let differs = |(name, value): &(&String, &Value)| other.get(*name).unwrap_or(&Value::Null) != *value;
        let values: Vec<_> =
            self.fields.iter().filter(differs).map(|(name, value)| format!("{name} = {value}")).collect();
        if self.is_secret || values.is_empty() {
            return String::new();
        }
        format!(" ({:.VALUES_LENGTH_MAX$})", values.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(names: impl IntoIterator<Item = usize>, bytes: u64, is_secret: bool) -> Settings {
        let fields = Map::from_iter([("bytes".to_owned(), json!(bytes))]);
        let setting = |name: usize| Setting { label: name.to_string(), fields: fields.clone(), is_secret };
        names.into_iter().map(|name| (name.to_string(), setting(name))).collect()
    }

    #[test]
    fn change_that_both_clusters_made_is_not_reported() {
        assert!(describe(&limits([1], 7, false), Some(&limits([1, 2], 5, false)), &limits([1], 7, false)).is_empty());
    }

    #[test]
    fn report_is_bounded_and_has_no_secrets() {
        let warnings = describe(&limits(0..REPORTED_MAX + 3, 7, true), None, &Settings::new());
        assert_eq!(warnings.len(), REPORTED_MAX + 1);
        assert!(
            warnings[0].to_string().ends_with("0 was created")
                && warnings[REPORTED_MAX].to_string().contains("3 more changes")
        );
    }
}
