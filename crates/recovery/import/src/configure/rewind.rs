//! Gives a standby back the settings that it had before a test (docs/protocols/protection-standby.md#tests).

use std::collections::BTreeMap;

use backup::{Configuration, NEXT_UID, NOTIFICATION, SavedPool};
use namespace::View;
use serde_json::Value;
use types::problem::{Problem, Remedy, Span, Text};
use types::{
    Account, Blocklist, Condition, Constraint, DomainAccount, ErrorKind, ImportLock, Limits, Lin, LocalUser, Operation,
    OperationError, PlacementCheck, PlacementRule, QuotaOperation, Record as _, RecordUpdate, RecordWrite,
    RemovedDirectory, Request, RequestKey, Revision, ScheduleOperation, SessionId, SmbDomain, SnapshotSchedule, User,
    text,
};

use super::records::{overwrite, write_records};
use super::withdrawals::{blocklist, by_name, login_secret};
use crate::job::Job;
use crate::{ImportContext, ImportError, Result};

/// Returns a warning about the end of a test. The end of the next test replaces it.
pub fn warning(what: Text) -> Problem {
    wire::ErrorCode::AfterTest.problem(text!("after the test, {}", what))
}
/// The kinds of records that stay. A test cannot change the domain, and the UIDs that it has used may own files in a snapshot.
const UNTOUCHED_KINDS: [&str; 3] = [SmbDomain::KIND, DomainAccount::KIND, NEXT_UID];

/// The changes that undo those of a test.
#[derive(Default)]
pub struct Plan {
    records: Vec<RecordWrite>,
    operations: Vec<Operation>,
    /// The placement rules to set.
    rules: Vec<(Lin, Rule)>,
    warnings: Vec<Problem>,
}

#[derive(PartialEq)]
struct Rule {
    constraint: Constraint,
    best_effort: bool,
}

impl Plan {
    /// Compares `view` with the settings from `before` a test that has run `since` a revision. Performs blocking I/O.
    pub fn new(view: &View, mut before: Configuration, since: Revision, is_promoted: bool) -> Result<Self> {
        let now = Configuration::current(view)?;
        keep_revocations(&mut before, &now);
        let mut plan = Self { warnings: settle_blocks(&mut before, &now, is_promoted), ..Self::default() };
        plan.add_records(&before, &now);
        plan.add_others(&before, &now);
        // These are not in a configuration, but would have an effect later.
        for record in view.records::<RemovedDirectory>()?.iter().filter(|record| record.created > since) {
            plan.records.push(overwrite(RemovedDirectory::KIND, &record.name, None));
        }
        Ok(plan)
    }

    fn add_records(&mut self, before: &Configuration, now: &Configuration) {
        let [wanted, present] = [before, now].map(|of| {
            let records = of.records.iter().filter(|record| !UNTOUCHED_KINDS.contains(&record.kind.as_str()));
            BTreeMap::from_iter(records.map(|record| ((record.kind.as_str(), record.name.as_str()), record.json())))
        });
        let secret = |json: Option<&String>| json?.parse::<Value>().ok()?.get("secret").cloned();
        for ((kind, name), json) in differences(wanted, &present) {
            // While a notification keeps its secret, only the list of its delivered alerts changes.
            let is_progress = kind == NOTIFICATION && secret(json.as_ref()) == secret(present.get(&(kind, name)));
            if !is_progress && (json.is_some() || !before.records_left_out.contains_key(kind)) {
                self.records.push(overwrite(kind, name, json));
            }
        }
    }

    /// Adds the quotas, snapshot schedules and placement rules.
    fn add_others(&mut self, before: &Configuration, now: &Configuration) {
        self.operations.extend(quota_changes(before, &quotas(now)));
        let schedules = |of: &Configuration| {
            BTreeMap::from_iter(of.snapshot_schedules.iter().map(|own| (own.name.clone(), own.clone())))
        };
        let present = schedules(now);
        for (name, wanted) in differences(schedules(before), &present) {
            self.operations.push(Operation::Schedule(match (wanted, present.get(&name)) {
                (Some(wanted), Some(own)) => {
                    ScheduleOperation::Update(SnapshotSchedule { modified: own.modified, ..wanted })
                }
                (Some(wanted), None) => ScheduleOperation::Create(wanted),
                (None, _) => ScheduleOperation::Delete { name },
            }));
        }
        for (directory, rule) in differences(rules(before), &rules(now)) {
            let name = directory.to_string();
            let unset = RecordUpdate::default().delete::<PlacementRule>(&name, Condition::Any);
            match rule {
                Some(rule) => self.rules.push((directory, rule)),
                None => self.records.extend(unset.put(&name, &PlacementCheck::default(), Condition::Any).writes),
            }
        }
    }

    /// Makes the changes, except to the quotas and rules of directories that are missing. Returns warnings.
    ///
    /// Operations that cannot depend on the job's lock are made in `session`, which must be new.
    pub async fn apply(mut self, context: &ImportContext, job: &Job, session: SessionId) -> Result<Vec<Problem>> {
        let guard = RecordUpdate::default().put(&job.step_lock(), &ImportLock, Condition::Present);
        write_records(context, &self.records, guard.clone()).await?;
        if runtime::host::fault_point("slow-rewind") {
            context.clock.sleep(std::time::Duration::from_secs(5)).await;
        }
        for (sequence, operation) in (1..).zip(self.operations) {
            let key = Some(RequestKey { session, sequence, low_water: sequence });
            let results = context.state.propose_all(vec![Request { key, author: None, operation }]).await?;
            if matches!(results.as_slice(), [Err(OperationError::NoSession { .. })]) {
                return Err(ImportError::Superseded);
            }
        }
        for (directory, Rule { constraint, best_effort }) in self.rules {
            context.state.propose(guard.clone()).await?;
            match context.host.set_rule(directory, constraint, best_effort).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::InvalidRequest) => {
                    self.warnings.push(warning(text!("a placement rule was not restored: {}", Span::detail(error))));
                }
                result => result?,
            }
        }
        Ok(self.warnings)
    }
}

/// Returns the keys that only `present` has, without a value, and then the wanted entries that it lacks.
pub fn differences<K: Ord + Clone, V: PartialEq>(
    wanted: BTreeMap<K, V>,
    present: &BTreeMap<K, V>,
) -> Vec<(K, Option<V>)> {
    let mut changes =
        Vec::from_iter(present.keys().filter(|key| !wanted.contains_key(*key)).map(|key| (key.clone(), None)));
    let lacking = wanted.into_iter().filter(|(key, value)| present.get(key) != Some(value));
    changes.extend(lacking.map(|(key, value)| (key, Some(value))));
    changes
}

fn rules(of: &Configuration) -> BTreeMap<Lin, Rule> {
    let rules = of.pools.iter().flat_map(|SavedPool { pool, directories, best_effort }| {
        let rule = move |lin| Rule { constraint: pool.constraint.clone(), best_effort: best_effort.contains(lin) };
        directories.iter().map(move |lin| (*lin, rule(lin)))
    });
    rules.collect()
}

/// Keeps what has happened to the credentials from before the test. A revocation is final, a renewal has replaced a certificate,
/// and a one-time code must not be accepted again.
fn keep_revocations(before: &mut Configuration, now: &Configuration) {
    let mut later = by_name::<User>(now);
    for (name, mut user) in by_name::<User>(before) {
        let Some(later) = later.remove(&name).filter(|later| *later != user) else { continue };
        user.revoked |= later.first_valid_generation() > user.generation;
        if login_secret(&later) == login_secret(&user) {
            user.login = later.login;
        }
        for key in &mut user.keys {
            key.expires =
                later.keys.iter().find(|own| own.fingerprint == key.fingerprint).map_or(key.expires, |own| own.expires);
            user.expires = user.expires.max(key.expires);
        }
        before.put(&name, &user);
    }
}

/// Returns a warning for each earlier user whom the test has blocked. A promotion keeps those blocks, because the primary may
/// have been lost before it could record them.
fn settle_blocks(before: &mut Configuration, now: &Configuration, is_promoted: bool) -> Vec<Problem> {
    let is_user = |kind: &str| [User::KIND, LocalUser::KIND].contains(&kind);
    let knows = |of: &Configuration, name: &str| of.records.iter().any(|own| own.name == name && is_user(&own.kind));
    let mut list = blocklist(before);
    let mut added = blocklist(now).users;
    added.retain(|user| (knows(before, &user.name) || !knows(now, &user.name)) && list.add(user.clone()));
    if is_promoted && !added.is_empty() {
        list.own.extend(added.iter().map(|user| user.name.clone()));
        before.put(Blocklist::NAME, &list);
    }
    let state = if is_promoted { "stays blocked" } else { "is no longer blocked here" };
    let unblock = is_promoted.then(Remedy::unblock_users);
    added
        .iter()
        .map(|user| warning(text!("user {} {}", Span::user(&user.name), state)).with_remedies(unblock.clone()))
        .collect()
}

fn quotas(of: &Configuration) -> BTreeMap<Account, Limits> {
    of.quotas.iter().map(|quota| (quota.account, quota.limits)).collect()
}

/// Returns the operations that turn the `present` quotas into the `wanted` ones. None is removed if those are incomplete.
pub fn quota_changes(wanted: &Configuration, present: &BTreeMap<Account, Limits>) -> Vec<Operation> {
    let change = |(account, limits)| match limits {
        Some(limits) => Some(QuotaOperation::Set { account, limits }),
        None => (wanted.quotas_left_out == 0).then_some(QuotaOperation::Remove { account }),
    };
    differences(quotas(wanted), present).into_iter().filter_map(change).map(Operation::Quota).collect()
}
