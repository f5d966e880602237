//! Notices that a repository is newer than the cluster, which has then been reverted to an earlier image
//! (docs/protocols/protection-repository.md#reverted-owner).

use std::collections::BTreeSet;

use control::{By, StateError};
use repo::names::Name;
use repo::{BackupInfo, Manifest};
use serde::{Deserialize, Serialize};
use types::{Epoch, Record, SetId, Site, SiteState};

use super::SiteHistory;
use crate::BackupContext;

/// The revisions that the lost history may have used after its last backup (docs/protocols/storage-cluster.md#revisions).
const REVISION_GAP: u64 = 1 << 34;

/// The backups of a history that the cluster has lost. Their LINs may denote other files in later backups, so a recovery must
/// not merge the two. The record's name is the repository ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DivergentBackups {
    /// Their numbers.
    pub epochs: BTreeSet<Epoch>,
}

impl Record for DivergentBackups {
    const KIND: &'static str = "divergent backups";
}

impl DivergentBackups {
    /// Records the backups in `manifest` that this cluster has made but does not know, and makes the next commit hold them.
    pub(super) async fn note(context: &BackupContext, site: &Site, manifest: &Manifest) -> Result<(), StateError> {
        let known = site.state.head.as_ref().map(|head| head.number);
        let is_divergent = |backup: &&BackupInfo| {
            Some(backup.number) > known && backup.origin.is_some_and(|origin| origin.cluster == context.cluster)
        };
        let found: BTreeSet<_> = manifest.retained().filter(is_divergent).map(|backup| backup.epoch).collect();
        if found.is_empty() {
            return Ok(());
        }
        let add = |record: &mut Self| record.epochs.extend(&found);
        Box::pin(context.state.update(&site.repository.to_string(), By::NODE, add)).await?;
        SiteHistory::request_holds(context, site.id, &found).await
    }
}

/// What a probe has found out about the store of a repository, whose ID is the record's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbedStore {
    /// Whether a put replaces an existing object. A reverted node uses names again, and must then look before it writes.
    pub overwrites: bool,
}

impl Record for ProbedStore {
    const KIND: &'static str = "probed store";
}

impl ProbedStore {
    pub(super) async fn note(context: &BackupContext, site: &Site, has_conditions: bool) -> Result<(), StateError> {
        let set = |record: &mut Self| record.overwrites = !has_conditions;
        Box::pin(context.state.update(&site.repository.to_string(), By::NODE, set)).await
    }
}

/// Returns whether the commit `newest` comes after all that the cluster has confirmed or prepared. `state` must have been read
/// after the listing that found it.
pub(crate) fn is_ahead(newest: Option<&str>, state: &SiteState) -> bool {
    let Some(Ok(Name::Commit { number, .. })) = newest.map(str::parse::<Name>) else { return false };
    let confirmed = state.head.as_ref().map_or(0, |head| head.number);
    number > confirmed.saturating_add(state.has_pending_commit().into())
}

/// Returns a set ID far above the revisions that the writers of these backups have used for sets, snapshots and inodes.
pub(super) fn unused_set(manifest: &Manifest) -> SetId {
    let revision = |backup: &BackupInfo| backup.set.0.max(backup.origin.map_or(0, |origin| origin.snapshot.0));
    SetId(manifest.backups.iter().map(revision).max().unwrap_or(0).saturating_add(REVISION_GAP))
}

#[cfg(test)]
mod tests {
    use types::{CommitReference, Generation, Incarnation, JobId, NodeId};

    use super::*;

    #[test]
    fn pending_commit_explains_only_the_next_one() {
        let journal = repo::JournalId { generation: Generation(1), anchor: Epoch(1), revision: 1 };
        let name = |number| Name::Commit { number, writer: journal.writer(NodeId(1), Incarnation(1)) }.to_string();
        let ahead = |pending| {
            let head = Some(CommitReference { number: 2, name: name(2) });
            let state = SiteState { head, pending, ..SiteState::default() };
            [1, 2, 3, 4].map(|number| is_ahead(Some(&name(number)), &state))
        };
        assert_eq!(ahead(None), [false, false, true, true]);
        assert_eq!(ahead(Some(JobId(1))), [false, false, false, true]);
    }
}
