//! Keeps the quotas of a standby, and the settings that decide who may read it, equal to those of the primary's last backup.

use std::collections::BTreeMap;

use backup::{Configuration, SHARE_LINK};
use control::secrets::SharedSecret;
use namespace::{StoreError, View};
use serde_json::Value;
use types::{
    AccessLists, Blocklist, ClusterId, ClusterRole, Condition, Export, Issuance, LocalUser, Record, RecordUpdate,
    Stored, User,
};

use super::records::{overwrite, saved_records, write_records};
use super::rewind::quota_changes;
use super::withdrawals::{blocklist, own_admins};
use super::{links, saved_secrets};
use crate::grant::Grant;
use crate::job::Job;
use crate::settings::recovered_lists;
use crate::{ImportContext, Result};

/// Quotas that are read or written at once.
const QUOTA_PAGE: usize = 256;

/// Applies a saved configuration. Running it again changes nothing.
pub async fn mirror(context: &ImportContext, job: &Job, saved: &Configuration, grant: Option<&Grant>) -> Result<()> {
    let lists = saved_records::<AccessLists>(saved).next().unwrap_or_default().1;
    let revision = saved.revision;
    let lists = context.state.read(move |view| recovered_lists(&view, lists, revision)).await?;
    let view = context.view().await?;
    let read = move || {
        let records = ClusterRole::MIRRORED_KINDS.map(|kind| view.raw_records(kind, "").collect::<Result<Vec<_>, _>>());
        Ok::<_, StoreError>((records.into_iter().collect::<Result<Vec<_>, _>>()?, Local::read(&view)?))
    };
    let (records, local) = runtime::blocking(read).await?;
    let is_trusted = !job.scope.has_new_authority();
    let secrets = saved_secrets(saved, job, grant.filter(|_| is_trusted));
    for id in Vec::from_iter(saved_records::<LocalUser>(saved).filter_map(|(_, user)| user.secret)) {
        let is_known = local.accounts.iter().any(|account| account.value.secret == Some(id));
        if let Some(hash) = secrets.get(&SharedSecret::Smb(id)).filter(|_| !is_known) {
            context.host.distribute(SharedSecret::Smb(id), hash.clone().into_bytes()).await?;
        }
    }
    // The primary has no say over the users of a standby that was never its predecessor, nor over its own admins.
    let was_primary = job.standby().is_some_and(|standby| standby.was_primary());
    let mut writes = if was_primary { local.revocations(saved, context.cluster).writes } else { Vec::new() };
    let admins = Box::pin(own_admins(context, saved)).await?;
    writes.retain(|write| !admins.contains(&write.name));
    for (kind, present) in ClusterRole::MIRRORED_KINDS.into_iter().zip(records) {
        let mut wanted = if is_trusted { local.wanted(saved, kind) } else { local.wanted_without_secrets(saved, kind) };
        if let Some(document) = wanted.get_mut(AccessLists::NAME).filter(|_| kind == AccessLists::KIND) {
            *document = serde_json::json!(lists);
        }
        for Stored { name, value, .. } in present {
            if wanted.get(&name) == serde_json::from_slice::<Value>(&value).ok().as_ref() {
                wanted.remove(&name);
            } else if !wanted.contains_key(&name) && !saved.records_left_out.contains_key(kind) {
                writes.push(overwrite(kind, &name, None));
            }
        }
        writes.extend(wanted.into_iter().map(|(name, value)| overwrite(kind, &name, Some(value.to_string()))));
    }
    write_records(context, &writes, RecordUpdate::default()).await?;
    mirror_quotas(context, saved).await
}

/// The directories are counted in the background, and so before a promotion. One that the head still lacks gets its quota from
/// the next step to a backup, or from the promotion.
async fn mirror_quotas(context: &ImportContext, saved: &Configuration) -> Result<()> {
    let mut present = BTreeMap::new();
    let mut after = None;
    loop {
        let page = context.state.read(move |view| view.quotas(after, QUOTA_PAGE)).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.account);
        present.extend(page.iter().map(|quota| (quota.account, quota.limits)));
    }
    for batch in quota_changes(saved, &present).chunks(QUOTA_PAGE) {
        // One whose directory the policy excludes is rejected. The promotion warns about it.
        context.state.submit_all(batch.to_vec()).await?;
    }
    Ok(())
}

/// The records of this cluster that influence what is written.
#[derive(Default)]
struct Local {
    exports: Vec<Stored<Export>>,
    accounts: Vec<Stored<LocalUser>>,
    users: Vec<Stored<User>>,
    blocklist: Blocklist,
}

impl Local {
    fn read(view: &View) -> Result<Self, StoreError> {
        let blocklist = view.record::<Blocklist>(Blocklist::NAME)?.map(|stored| stored.value).unwrap_or_default();
        let exports = view.records()?;
        Ok(Self { blocklist, exports, accounts: view.records()?, users: view.records()? })
    }

    /// Returns the documents of a kind by name. A share keeps the SMB address that it has in this cluster. Until it has one, it
    /// gets the primary's, which no node has, so that an alert names it.
    fn wanted(&self, saved: &Configuration, kind: &str) -> BTreeMap<String, Value> {
        if kind == Blocklist::KIND {
            let mut list = Blocklist { own: self.blocklist.own.clone(), ..blocklist(saved) };
            for user in self.blocklist.users.iter().filter(|user| self.blocklist.own.contains(&user.name)) {
                list.add(user.clone());
            }
            let is_needed = saved_records::<Blocklist>(saved).next().is_some() || !list.users.is_empty();
            return BTreeMap::from_iter(is_needed.then(|| (Blocklist::NAME.to_owned(), serde_json::json!(list))));
        }
        if kind != Export::KIND {
            let records = saved.records.iter().filter(|record| record.kind == kind);
            let documents =
                records.filter_map(|record| Some((record.name.clone(), record.json().parse().ok()?))).collect();
            return if kind == SHARE_LINK { links::servable(saved, documents) } else { documents };
        }
        let localize = |(name, export): (&str, Export)| {
            let own = self.exports.iter().find(|own| own.value.id == export.id).and_then(|own| own.value.smb_address);
            let export = Export { smb_address: export.smb_address.map(|primary| own.unwrap_or(primary)), ..export };
            Some((name.to_owned(), serde_json::to_value(export).ok()?))
        };
        saved_records(saved).filter_map(localize).collect()
    }

    /// Like [`Self::wanted`], without share links and passwords.
    fn wanted_without_secrets(&self, saved: &Configuration, kind: &str) -> BTreeMap<String, Value> {
        let reset = |(name, user): (&str, LocalUser)| {
            Some((name.to_owned(), serde_json::to_value(LocalUser { secret: None, ..user }).ok()?))
        };
        match kind {
            SHARE_LINK => BTreeMap::new(),
            LocalUser::KIND => saved_records(saved).filter_map(reset).collect(),
            _ => self.wanted(saved, kind),
        }
    }

    /// On a former primary: revokes the users whose certificates the new primary has inherited and revoked. It may have
    /// created them again since.
    fn revocations(&self, saved: &Configuration, cluster: ClusterId) -> RecordUpdate {
        let mut update = RecordUpdate::default();
        let saved: BTreeMap<_, User> = saved_records(saved).collect();
        for Stored { name, value: user, modified, .. } in self.users.iter().filter(|user| !user.value.revoked) {
            let issuance = Issuance { cluster, generation: user.generation };
            let is_same =
                |other: &User| other.inherited.iter().any(|its| *its == issuance || user.inherited.contains(its));
            let is_replacement = |other: &User| other.inherited.is_empty() && other.generation > user.generation;
            if saved.get(name.as_str()).is_some_and(|other| (other.revoked && is_same(other)) || is_replacement(other))
            {
                update = update.put(name, &User { revoked: true, ..user.clone() }, Condition::Unchanged(*modified));
            }
        }
        update
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_is_a_share_exactly_if_it_is_one_on_the_primary() {
        let empty = r#"{"version": 1, "revision": 1, "sites": [], "policies": [], "snapshot_schedules": [], "records": [],
                        "quotas": [], "quotas_left_out": 0}"#;
        let mut saved: Configuration = serde_json::from_str(empty).unwrap();
        let export =
            |host: Option<u8>| Export { smb_address: host.map(|host| [192, 0, 2, host].into()), ..Export::default() };
        for (primary, own, wanted) in [(Some(1), Some(2), Some(2)), (Some(1), None, Some(1)), (None, Some(2), None)] {
            saved.put("data", &export(primary));
            let own =
                Stored { name: String::new(), created: saved.revision, modified: saved.revision, value: export(own) };
            let local = Local { exports: vec![own], ..Local::default() };
            assert_eq!(local.wanted(&saved, Export::KIND)["data"], serde_json::json!(export(wanted)));
        }
    }
}
