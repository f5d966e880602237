//! Keeps the IDs in recovered files from standing for other people. Every cluster allocates the same ones.

use std::collections::BTreeMap;

use backup::{Configuration, NEXT_UID};
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy};
use types::{Condition, FormerId, LocalGroup, LocalUser, Record, RecordUpdate};

use super::Configurer;
use super::records::saved_records;
use crate::job::Job;
use crate::{ImportContext, ImportError, Result};

/// The IDs that are left to the accounts which the lost cluster may have created after its last backup.
const SKIPPED_IDS: u32 = 10_000;

/// The lowest ID that a new user or group gets by default.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FirstId(pub u32);

impl Record for FirstId {
    const KIND: &'static str = "first ID";
}

impl FirstId {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
    /// The value in a cluster that has not been recovered. It is above the IDs of Debian's accounts.
    pub const DEFAULT: Self = Self(70_000);

    /// Returns the update that makes new accounts start above the IDs that the files of `job` may have.
    pub(crate) fn after(saved: &Configuration, job: &Job) -> RecordUpdate {
        let counters = saved.records.iter().filter(|record| [NEXT_UID, Self::KIND].contains(&record.kind.as_str()));
        let next = counters.filter_map(|record| record.json().parse::<u32>().ok()).fold(Self::DEFAULT.0, u32::max);
        // A journal has no configuration, so its files can belong to accounts that are unknown here.
        let has_journal = job.standby().is_some() || job.sources.iter().any(|source| source.time.is_some());
        let first = Self(next.saturating_add(if has_journal { SKIPPED_IDS } else { 0 }));
        RecordUpdate::default().put(Self::NAME, &first, Condition::Any)
    }
}

/// Fails if a user or group of this cluster would get the files of a saved one, or keep it from being restored.
pub async fn check_ids(context: &ImportContext, saved: &Configuration) -> Result<()> {
    let users = context.state.read(|view| view.records::<LocalUser>()).await?;
    let groups = context.state.read(|view| view.records::<LocalGroup>()).await?;
    let mut uids = former_names(saved, FormerId::uid);
    uids.extend(saved_records::<LocalUser>(saved).map(|(name, user)| (user.run_as.uid, name.to_owned())));
    let mut gids = former_names(saved, FormerId::gid);
    gids.extend(saved_records::<LocalGroup>(saved).map(|(name, group)| (group.gid, name.to_owned())));
    users.iter().try_for_each(|user| {
        check_id("user", &user.name, user.value.run_as.uid, &uids, |name| Remedy::delete_user(name))
    })?;
    groups
        .iter()
        .try_for_each(|group| check_id("group", &group.name, group.value.gid, &gids, |name| Remedy::delete_group(name)))
}

fn former_names(saved: &Configuration, parse: fn(&str) -> Option<u32>) -> BTreeMap<u32, String> {
    let formers = saved_records::<FormerId>(saved);
    formers.filter_map(|(key, former)| Some((parse(key)?, format!("{} (deleted)", former.name)))).collect()
}

/// `saved` has the names of the backup's accounts of this kind, by ID.
fn check_id(kind: &str, name: &str, id: u32, saved: &BTreeMap<u32, String>, delete: fn(&str) -> Remedy) -> Result<()> {
    let collision = saved.iter().find(|(saved_id, saved_name)| (**saved_id == id) != (saved_name.as_str() == name));
    let Some((saved_id, saved_name)) = collision else { return Ok(()) };
    let message = format!(
        "this cluster's {kind} {name:?} with the ID {id} conflicts with the backup's {kind} {saved_name:?} with the ID \
         {saved_id}: delete it and repeat the recovery; create accounts afterwards"
    );
    Err(ImportError::conflict(Problem::opaque(message).remedy(delete(name))))
}

impl Configurer<'_> {
    /// Makes new accounts start above the lost cluster's IDs. Must precede the saved records of deleted accounts.
    pub(super) async fn reserve_ids(&self, saved: &Configuration) -> Result<()> {
        let mut update = FirstId::after(saved, self.job);
        // This cluster was empty, so the accounts that it has deleted own nothing.
        let formers = self.context.state.read(|view| view.records::<FormerId>()).await?;
        update = formers.iter().fold(update, |update, former| update.delete::<FormerId>(&former.name, Condition::Any));
        self.context.state.propose(update).await?;
        Ok(())
    }
}
