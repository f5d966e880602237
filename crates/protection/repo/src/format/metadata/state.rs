//! State objects (`state/`): the cluster's configuration at the time of a backup, or an *interim* one after it. The contents are opaque to this
//! crate, except for the [`Omission`]s and the schedules.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span};
use types::{Epoch, ScheduleSpec, Timestamp, text};

use crate::error::unless_damaged;
use crate::format::metadata::manifest::StateReference;
use crate::format::metadata::sealed::Kind;
use crate::mirror::{self, DamageLog};
use crate::names::{Name, STATE_PREFIX, Writer};
use crate::{BackupInfo, JournalCursor, Repository, Result};

const KIND: Kind = Kind { magic: b"HFstate", version: 1, purpose: "holdfast repository state v1" };

/// A recovery point with files that a cluster lacks, because a restore has left them out
/// (docs/protocols/protection-backups.md#incomplete-restores).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Omission {
    /// The URL of its site.
    pub site: String,
    /// The name of its policy.
    pub policy: String,
    /// The backup.
    pub backup: Epoch,
    /// The time of an interval of that backup's journal.
    pub interval: Option<Timestamp>,
}

impl Omission {
    /// Returns the restore that fetches the files.
    pub fn remedy(&self) -> Remedy {
        match self.interval {
            Some(time) => Remedy::fetch_from_journal(&self.policy, crate::error::exact_time(time)),
            None => Remedy::fetch_from_backup(self.backup),
        }
    }

    /// Returns the warning for someone who restores from a backup that has this omission.
    pub fn warning(&self) -> Problem {
        text!(
            "this backup may lack files that an earlier restore had left out; they are at {}",
            Span::address(&self.site)
        )
        .remedy(self.remedy())
    }
}

impl<S> Repository<S> {
    /// Returns what the cluster lacked when it made a backup. A manifest cannot say that, since earlier releases would
    /// reject it. A configuration that is lost counts as having none.
    pub async fn omissions(&self, backup: &BackupInfo) -> Result<BTreeSet<Omission>> {
        #[derive(Deserialize)]
        struct Saved {
            omissions: BTreeSet<Omission>,
        }
        let Some(state) = backup.state else { return Ok(BTreeSet::new()) };
        let json = unless_damaged(Box::pin(self.read_state(state)).await)?.unwrap_or_default();
        Ok(serde_json::from_slice::<Saved>(&json).map(|saved| saved.omissions).unwrap_or_default())
    }

    /// Returns the schedule that a backup's policy had at the time, if its configuration can be read.
    pub async fn schedule(&self, backup: &BackupInfo) -> Option<ScheduleSpec> {
        let saved: serde_json::Value =
            serde_json::from_slice(&Box::pin(self.read_state(backup.state?)).await.ok()?).ok()?;
        let mut specs = saved.get("policies")?.as_array()?.iter().filter_map(|policy| policy.get("spec"));
        let spec = specs.find(|spec| spec.get("name").is_some_and(|name| *name == backup.policy))?;
        ScheduleSpec::deserialize(spec.get("schedule")?).ok()
    }

    /// Reads and decrypts whichever copy of a configuration is intact.
    pub async fn read_state(&self, state: StateReference) -> Result<Vec<u8>> {
        self.read_state_of(state.writer).await
    }

    /// Like [`Self::read_state`], for a configuration that no commit needs to refer to.
    pub async fn read_state_of(&self, writer: Writer) -> Result<Vec<u8>> {
        let name = &Name::State(writer).to_string();
        let read = |copy: String| async move {
            KIND.open(name, self.id(), self.keys(), &mirror::get(self.site(), &copy).await?)
        };
        mirror::read_either(self.site(), name, &DamageLog::default(), read).await
    }

    /// Compresses, encrypts and uploads a configuration. Returns the reference to store in the commit.
    ///
    /// # Errors
    /// [`RepoError::Limit`](crate::RepoError::Limit) if it exceeds 64 MiB, or a site request failed.
    pub async fn write_state(&self, writer: Writer, seed: &Seed, plain: &[u8]) -> Result<StateReference> {
        let name = Name::State(writer).to_string();
        let bytes = KIND.seal(&name, self.id(), self.keys(), seed, plain)?;
        let reference = StateReference { writer, size: bytes.len() as u64, hash: *blake3::hash(&bytes).as_bytes() };
        mirror::put(self.site(), &name, bytes).await?;
        Ok(reference)
    }
}

impl Repository {
    /// Lists the interim configurations that may be newer than every backup, newest first. The names are not authenticated.
    ///
    /// Those of a cluster that was replaced before the last backup are left out.
    #[runtime::boxed]
    pub async fn interim_states(&self) -> Result<Vec<Writer>> {
        let backups = self.backups();
        let generation = backups.iter().map(|backup| JournalCursor::at(backup).interval.journal.generation).max();
        let mut policies = BTreeSet::new();
        let newest = backups.iter().filter(|backup| policies.insert(backup.policy.as_str()));
        // One that was uploaded while the last backup was being committed is named after the backup before.
        let epoch = newest.chain(backups.get(1)).map(|backup| backup.epoch).min();
        let (Some(generation), Some(epoch)) = (generation, epoch) else { return Ok(Vec::new()) };
        let after = format!("{STATE_PREFIX}{:016x}-{:016x}", generation.0, epoch.0);
        let names = mirror::list_after(self.site(), STATE_PREFIX, Some(&after)).await?;
        let writers = names.keys().filter_map(|name| name.parse::<Name>().ok()?.writer());
        let mut writers = Vec::from_iter(writers.filter(Writer::is_journal));
        writers.sort_by_key(|writer| Reverse((writer.generation, writer.sequence)));
        Ok(writers)
    }
}
