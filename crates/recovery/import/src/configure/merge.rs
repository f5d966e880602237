//! Applies the primary's withdrawals to a cluster whose settings cannot simply be replaced with the primary's
//! (docs/protocols/protection-standby.md#late-withdrawals).
//!
//! A three-way merge carries only the withdrawn fields over. [`narrow`] then ensures that the result grants nothing new.

use std::collections::BTreeMap;

use backup::{Configuration, SHARE_LINK, SavedRecord};
use namespace::{Failure, View};
use serde_json::{Value, json};
use types::problem::Problem;
use types::{ClusterId, Condition, RecordUpdate, RecordWrite, Stored, User};

use super::policies::add_later_policies;
use super::records::write_records;
use super::rewind::differences;
use super::withdrawals::{by_name, narrow, own_admins, spare_own_admins};
use super::{kept, links};
use crate::{ImportContext, Result};

/// The field that identifies a password. One that this cluster has set is not the primary's to remove.
const SECRET: &str = "secret";

/// JSON documents by the kind and the name of their records.
type Documents = BTreeMap<(String, String), Value>;

/// Takes from this cluster and its kept configurations what the primary has withdrawn between `known` and `later`. Returns
/// warnings that name it. It can be repeated after an interruption, because it updates the copy of `known` last. That copy
/// also gets the later policies.
#[runtime::boxed]
pub async fn merge_withdrawals(
    context: &ImportContext,
    mut known: Configuration,
    later: &Configuration,
) -> Result<Vec<Problem>> {
    let before = servable_documents(&known);
    narrow(&mut known, later);
    spare_own_admins(context, &mut known).await?;
    let changes = differences(servable_documents(&known), &before);
    let policies = known.policies.len();
    add_later_policies(&mut known, later);
    if changes.is_empty() && known.policies.len() == policies {
        return Ok(Vec::new());
    }
    let own_admins = Box::pin(own_admins(context, &known)).await?;
    let withdrawn = Withdrawn { cluster: context.cluster, before, changes, users: by_name(&known), own_admins };
    if let Some(mut own) = kept::load(context, kept::BEFORE_TEST).await? {
        withdrawn.take_from(&mut own);
        kept::save(context, kept::BEFORE_TEST, &own).await?;
    }
    let (writes, warnings) = context.state.read(move |view| withdrawn.plan(&view)).await?;
    write_records(context, &writes, RecordUpdate::default()).await?;
    kept::save(context, kept::PRIMARY, &known).await.map(|()| warnings)
}

/// The effect of some withdrawals on the primary's records.
struct Withdrawn {
    /// This cluster.
    cluster: ClusterId,
    before: Documents,
    /// The records that differ afterwards, without a document if they are removed.
    changes: Vec<((String, String), Option<Value>)>,
    /// The primary's users afterwards.
    users: BTreeMap<String, User>,
    own_admins: Vec<String>,
}

impl Withdrawn {
    /// Returns the writes that take them from the cluster, and warnings. Performs blocking I/O.
    fn plan(&self, view: &View) -> Result<(Vec<RecordWrite>, Vec<Problem>), Failure> {
        let mut own = Configuration::current(view)?;
        let present = documents(&own);
        let warnings = self.take_from(&mut own);
        let mut changes = differences(documents(&own), &present);
        changes.retain(|(key, _)| self.changes.iter().any(|(withdrawn, _)| withdrawn == key));
        let mut writes = Vec::new();
        for ((kind, name), document) in changes {
            let is_other = |record: &Stored<_>| record.name != name;
            let stored = view.raw_records(&kind, "").find(|record| !record.as_ref().is_ok_and(is_other)).transpose()?;
            let value = document.map(|document| document.to_string().into());
            writes.push(RecordWrite { kind, name, condition: Condition::as_read(stored.as_ref()), value });
        }
        Ok((writes, warnings))
    }

    /// Takes them from a configuration of this cluster. Returns warnings.
    fn take_from(&self, own: &mut Configuration) -> Vec<Problem> {
        own.cluster = Some(self.cluster);
        let mut merged = own.clone();
        let present = documents(own);
        for (key @ (kind, name), after) in &self.changes {
            let empty = present.contains_key(key).then(|| json!({}));
            let document = merge(present.get(key), self.before.get(key).or(empty.as_ref()), after.as_ref());
            merged.set(kind, name, document.map(|document| document.to_string().into_bytes()));
        }
        // The users that this cluster has certified lose only the keys and the password that the primary has withdrawn.
        let merged_users = by_name::<User>(&merged);
        for (name, mut user) in by_name::<User>(own) {
            if user.inherited.is_empty() || self.own_admins.contains(&name) {
                let revoked = self.users.get(&name).filter(|theirs| theirs.revoked);
                for key in revoked.into_iter().flat_map(|theirs| &theirs.keys) {
                    user.keys.retain(|held| held.fingerprint != key.fingerprint);
                }
                own.put(&name, &user);
                let login = merged_users.get(&name).and_then(|merged| merged.login);
                merged.put(&name, &User { login, ..user });
            }
        }
        narrow(own, &merged)
    }
}

fn documents(of: &Configuration) -> Documents {
    let parse = |record: &SavedRecord| Some(((record.kind.clone(), record.name.clone()), record.json().parse().ok()?));
    of.records.iter().filter_map(parse).collect()
}

/// Like [`documents`], without the share links whose creators have lost their rights.
fn servable_documents(of: &Configuration) -> Documents {
    let mut all = documents(of);
    let saved = all.iter().filter(|((kind, _), _)| kind == SHARE_LINK);
    let servable = links::servable(of, saved.map(|((_, name), link)| (name.clone(), link.clone())).collect());
    all.retain(|(kind, name), _| kind != SHARE_LINK || servable.contains_key(name));
    all
}

/// Repeats in `own` the change from `before` to `after`. Arrays count as sets, and `None` is a missing record or field.
fn merge(own: Option<&Value>, before: Option<&Value>, after: Option<&Value>) -> Option<Value> {
    use Value::{Array, Object};

    match (own, before, after) {
        _ if before == after => own.cloned(),
        (Some(Object(own)), Some(Object(before)), Some(Object(after))) => {
            let field = |name: &String| match own.get(name) {
                secret if name == SECRET && secret != before.get(name) => secret.cloned(),
                value => merge(value, before.get(name), after.get(name)),
            };
            Some(Object(own.keys().chain(after.keys()).filter_map(|name| Some((name.clone(), field(name)?))).collect()))
        }
        (Some(Array(own)), ..) => {
            let [before, after] =
                [before, after].map(|items| items.and_then(Value::as_array).cloned().unwrap_or_default());
            let left = own.iter().filter(|item| after.contains(item) || !before.contains(item));
            let added = after.iter().filter(|item| !before.contains(item) && !own.contains(item));
            let items = Vec::from_iter(left.chain(added).cloned());
            // An export without networks admits every host.
            Some(Array(if items.is_empty() { after } else { items }))
        }
        // Each cluster has created its own under this name, or this one has another password.
        (Some(own @ Object(_)), None, _) => Some(own.clone()),
        (Some(own), Some(before), None) if own.get(SECRET) != before.get(SECRET) => Some(own.clone()),
        (None, Some(_), _) => None,
        _ => after.cloned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_keeps_the_changes_of_this_cluster() {
        let before = json!({ "groups": [1, 2], "secret": 7, "address": "theirs", "admin": false });
        let after = json!({ "groups": [2], "admin": false });
        let own = json!({ "groups": [1, 2, 3], "secret": 8, "address": "own", "admin": true });
        let merged = json!({ "groups": [2, 3], "secret": 8, "admin": true });
        assert_eq!(merge(Some(&own), Some(&before), Some(&after)), Some(merged));
        assert_eq!(merge(Some(&before), Some(&before), Some(&after)), Some(after));
        assert_eq!(merge(Some(&before), Some(&before), None), None);
        assert_eq!(merge(Some(&own), Some(&before), None), Some(own));
    }
}
