//! Restores the records that need no conversion, and the secrets of notifications.

use std::collections::BTreeSet;

use backup::{BILLING_SETTINGS, Configuration, NOTIFICATION, SHARE_FIGURES, SHARE_LINK, SavedRecord};
use control::secrets::{NotificationSecret, SharedSecret};
use control::{By, optional};
use futures::future::join_all;
use types::problem::{Remedy, Span};
use types::{
    AccessLists, Condition, DomainAccount, Export, FloatingAddress, LocalGroup, LocalUser, Record, RecordUpdate,
    RecordWrite, SmbDomain, User, text,
};

use super::{Configurer, FirstId, Secrets};
use crate::settings::recovered_lists;
use crate::{ImportContext, Result};

/// Records written concurrently.
const RECORDS_PER_BATCH: usize = 64;
pub const UNTRUSTED: &str = "a new authority trusts none of the lost cluster's, so create those that you need again";

/// Returns the unconditional write of a record's JSON document, or its deletion if there is none.
pub fn overwrite(kind: &str, name: &str, json: Option<String>) -> RecordWrite {
    RecordWrite { kind: kind.to_owned(), name: name.to_owned(), condition: Condition::Any, value: json.map(Into::into) }
}

/// Returns the saved records of a type, with their names.
pub fn saved_records<R: Record>(saved: &Configuration) -> impl Iterator<Item = (&str, R)> {
    let records = saved.records.iter().filter(|record| record.kind == R::KIND);
    records.filter_map(|record| Some((record.name.as_str(), serde_json::from_str(&record.json()).ok()?)))
}

/// Writes records that may include accounts. Each proposal also has the writes of `guard`.
pub async fn write_records(context: &ImportContext, writes: &[RecordWrite], guard: RecordUpdate) -> Result<()> {
    for batch in writes.chunks(RECORDS_PER_BATCH) {
        let update = RecordUpdate { writes: [batch, guard.writes.as_slice()].concat(), audit: None };
        context.state.propose(cluster::accounts::changed(update)).await?;
    }
    Ok(())
}

impl Configurer<'_> {
    /// Adds the access lists of the directories that have none yet. They must exist before the exports that they restrict.
    async fn add_access_lists(&self, saved: &Configuration) -> Result<()> {
        let Some((_, restored)) = saved_records::<AccessLists>(saved).next() else { return Ok(()) };
        let revision = saved.revision;
        let restored = self.context.state.read(move |view| recovered_lists(&view, restored, revision)).await?;
        let add = move |lists: &mut AccessLists| {
            for (alias, list) in &restored.by_alias {
                if lists.of_mut(list.directory).is_none() {
                    lists.by_alias.entry(*alias).or_insert_with(|| list.clone());
                }
            }
        };
        self.context.state.update(AccessLists::NAME, By::NODE, add).await?;
        Ok(())
    }

    /// Adds the records that the new cluster does not have yet.
    pub(super) async fn add_records(&mut self, saved: &Configuration, secrets: &Secrets) -> Result<()> {
        for export in Vec::from_iter(saved_records(saved).map(|(_, export)| export)) {
            self.check_export(export).await?;
        }
        let notifications = self.distribute_notification_secrets(saved, secrets).await?;
        // A link is a credential, and one that was made on a node reads as root.
        let keeps_links = !self.job.scope.has_new_authority();
        let links = saved.records.iter().filter(|record| record.kind == SHARE_LINK).count();
        if !keeps_links && links > 0 {
            self.job.warn(format!("links were not restored ({links}): {UNTRUSTED}"));
        }
        let saved = &self.withhold_shares(saved);
        let addresses = self.choose_addresses(saved);
        let has_domain = Box::pin(self.add_accounts(saved, secrets)).await?;
        Box::pin(self.add_access_lists(saved)).await?;
        let is_wanted = |record: &&SavedRecord| match record.kind.as_str() {
            // These have been restored with the users and the accounts.
            User::KIND | LocalUser::KIND | LocalGroup::KIND | SmbDomain::KIND | FirstId::KIND => false,
            DomainAccount::KIND => has_domain,
            AccessLists::KIND => false,
            FloatingAddress::KIND => addresses.contains(record.name.as_str()),
            NOTIFICATION | NotificationSecret::KIND => notifications.contains(record.name.as_str()),
            SHARE_LINK | SHARE_FIGURES => keeps_links,
            _ => true,
        };
        // The settings start the meter, which must find the invoices that it continues.
        let (settings, others): (Vec<_>, Vec<_>) =
            saved.records.iter().filter(is_wanted).partition(|record| record.kind == BILLING_SETTINGS);
        for batch in Vec::from_iter(others.chunks(RECORDS_PER_BATCH).chain([settings.as_slice()])) {
            let proposals: Vec<_> = batch.iter().map(|record| self.context.state.propose(creation(record))).collect();
            for (SavedRecord { kind, name, .. }, result) in batch.iter().zip(join_all(proposals).await) {
                self.check(format!("{kind} {name:?}"), result)?;
            }
        }
        self.context.state.propose(cluster::accounts::changed(RecordUpdate::default())).await?;
        for (kind, count) in &saved.records_left_out {
            self.job
                .warn(format!("{count} records of kind {kind:?} were not restored: the backup had no space for them"));
        }
        Ok(())
    }

    /// Returns the names of the notifications whose secrets the nodes now have.
    async fn distribute_notification_secrets<'a>(
        &mut self,
        saved: &'a Configuration,
        secrets: &Secrets,
    ) -> Result<BTreeSet<&'a str>> {
        let mut names = BTreeSet::new();
        for (name, NotificationSecret { id }) in Vec::from_iter(saved_records(saved)) {
            let secret = SharedSecret::Notification(id);
            let reason = match secrets.get(&secret) {
                // Its heartbeat would hide a failure of the live cluster.
                _ if !self.is_final() => "a rehearsal sends no alerts",
                _ if self.job.scope.has_new_authority() => UNTRUSTED,
                None => "the backup lacks its secret, so create it again",
                Some(text) => {
                    self.context.host.distribute(secret, text.clone().into_bytes()).await?;
                    names.insert(name);
                    continue;
                }
            };
            self.job.warn(format!("notification {name:?} was not restored: {reason}"));
        }
        Ok(names)
    }

    /// Turns SMB off for a rehearsal's shares on a node's own addresses. People would find them in their network view, and save
    /// their work there.
    fn withhold_shares(&mut self, saved: &Configuration) -> Configuration {
        let mut restored = saved.clone();
        let is_rehearsal = self.job.standby().is_none() && !self.job.scope.adopts();
        for (name, export) in saved_records::<Export>(saved) {
            if is_rehearsal && export.smb_address == Some(Export::OWN_ADDRESS) {
                restored.put(name, &Export { smb_address: None, ..export });
                self.job.warn(
                    text!(
                        "export {} is not served over SMB, so that nobody takes a rehearsal for the live cluster",
                        Span::export(name)
                    )
                    .remedy(Remedy::serve_over_smb(name)),
                );
            }
        }
        restored
    }

    /// Returns the names of the floating addresses to restore.
    fn choose_addresses<'a>(&mut self, saved: &'a Configuration) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::new();
        // A standby has addresses of its own.
        if self.job.standby().is_some() {
            return names;
        }
        for (name, address) in saved_records::<FloatingAddress>(saved) {
            let reason = match FloatingAddress::new(&address.to_string(), &address.interface) {
                _ if !self.job.scope.adopts() => "a rehearsal must not take it from the live cluster",
                _ if self.job.scope.has_new_authority() => UNTRUSTED,
                Ok(valid) if valid.ip.to_string() == name => {
                    names.insert(name);
                    continue;
                }
                _ => "it is invalid",
            };
            self.job.warn(format!("address {address} was not restored: {reason}"));
        }
        names
    }

    async fn check_export(&mut self, Export { name, root, path, .. }: Export) -> Result<()> {
        if self.context.state.read(move |view| optional(view.attributes(root))).await?.is_none() {
            self.job.warn(format!(
                "export {name:?} cannot be mounted, because no backup has its directory {path}: delete the export, or \
                 create both again"
            ));
        }
        Ok(())
    }
}

fn creation(record: &SavedRecord) -> RecordUpdate {
    let write =
        RecordWrite { condition: Condition::Absent, ..overwrite(&record.kind, &record.name, Some(record.json())) };
    RecordUpdate { writes: vec![write], audit: None }
}
