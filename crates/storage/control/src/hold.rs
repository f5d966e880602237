//! Holds, which keep blocks from being deleted while the metadata may be wrong about them
//! (docs/protocols/storage-deletion.md#holds).
//!
//! A hold is a record, and there is at most one for each [`Cause`]. It is committed no later than whatever erases the
//! evidence of its cause. Only an administrator releases it.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span};
use types::{
    Action, BlockId, Condition, ErrorKind, Principal, Record, RecordUpdate, Revision, Stored, Timestamp, text,
};
use wire::{AlertCode, ErrorCode, Failure, v1};

use crate::{By, State, StateError};

/// Why the volumes may have blocks that are wanted, although the metadata does not need them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A volume has seen later changes than the metadata.
    MetadataReverted,
    /// A volume has blocks that were written with another copy of the metadata.
    UnknownBlocks,
    /// A repair of the metadata, or an import from its copy, has lost something.
    MetadataRepaired,
    /// `holdfastd --force-new-cluster` has given up the changes that had not reached the survivor.
    ClusterForced,
    /// A recovery has left blocks on the volumes of the lost cluster.
    VolumesReused,
    /// A node has committed changes that the leader lacks.
    MetadataDiverged,
}

impl Cause {
    /// Returns why `work`, such as `prunes`, is refused during a hold with this cause.
    pub fn pauses(self, work: &str) -> Problem {
        ErrorCode::Held
            .problem(text!("the hold {} pauses {}", Span::value(self.id()), Span::value(work)))
            .remedy(Remedy::list_holds())
    }

    /// Returns the ID of the hold, which is also the name of its record.
    pub const fn id(self) -> &'static str {
        match self {
            Self::MetadataReverted => "metadata_reverted",
            Self::UnknownBlocks => "unknown_blocks",
            Self::MetadataRepaired => "metadata_repaired",
            Self::ClusterForced => "cluster_forced",
            Self::VolumesReused => "volumes_reused",
            Self::MetadataDiverged => "metadata_diverged",
        }
    }

    /// Returns whether there is a hold with this cause. Performs blocking I/O.
    pub fn is_held(self, view: &View) -> Result<bool, StoreError> {
        Ok(view.record::<Hold>(self.id())?.is_some())
    }

    /// Introduces the list of [`Hold::places`].
    const fn summary(self) -> &'static str {
        match self {
            Self::MetadataReverted => "The metadata is an older copy: these volumes have seen later changes:",
            Self::UnknownBlocks => "These volumes have blocks that were written with another copy of the metadata:",
            Self::MetadataRepaired => "A repair or an import of the metadata may have lost changes, as described in",
            Self::ClusterForced => "A new cluster was forced, and lacks any changes that had not reached",
            Self::VolumesReused => "The recovery has left blocks of the lost cluster, which may be in no backup, in",
            Self::MetadataDiverged => "The cluster has continued from older metadata, and lacks changes that are on",
        }
    }

    /// Says how to get at the data that the hold keeps.
    fn rescue(self) -> Vec<Remedy> {
        match self {
            Self::MetadataReverted => vec![Remedy::save_recent_changes(), Remedy::put_back_data_directory()],
            Self::UnknownBlocks | Self::VolumesReused => vec![Remedy::read_held_data()],
            Self::MetadataRepaired => vec![Remedy::restore_missing_files()],
            Self::ClusterForced => vec![Remedy::rejoin_nodes(), Remedy::restore_missing_files()],
            Self::MetadataDiverged => vec![Remedy::rejoin_diverged_node(), Remedy::continue_from_diverged_node()],
        }
    }
}

/// The record of a hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hold {
    /// Why it was set.
    pub cause: Cause,
    /// It covers the blocks of the sessions that were opened up to this revision.
    pub through: Revision,
    /// The bytes that it keeps on each node that has counted them, by node ID.
    pub kept_bytes: BTreeMap<u64, u64>,
    /// The state time at which it was set.
    since: Timestamp,
    /// Where the cause was found, for the alert.
    places: BTreeSet<String>,
}

impl Record for Hold {
    const KIND: &'static str = "hold";
}

/// Evidence that calls for a hold.
#[derive(Clone, Debug)]
pub struct Finding {
    /// What it shows.
    pub cause: Cause,
    /// Where it is, such as a directory and its node.
    pub places: Vec<String>,
}

/// Says that the file or directory with this key has caused a hold, so that it causes no other after the release.
#[derive(Serialize, Deserialize)]
struct Reported {}

impl Record for Reported {
    const KIND: &'static str = "hold evidence";
}

impl Finding {
    /// Returns the update that sets or extends the hold. It covers all sessions of the view, and any others up to the revision
    /// `through`. Performs blocking I/O.
    pub fn hold(self, view: &View, through: Revision) -> Result<RecordUpdate, StoreError> {
        let Self { cause, places } = self;
        let stored = view.record::<Hold>(cause.id())?;
        let condition = Condition::as_read(stored.as_ref());
        let new =
            Hold { cause, through, kept_bytes: BTreeMap::new(), since: view.state_time(), places: BTreeSet::new() };
        let mut hold = stored.map_or(new, |stored| stored.value);
        hold.through = hold.through.max(through).max(view.revision());
        hold.places.extend(places);
        Ok(RecordUpdate::default().put(cause.id(), &hold, condition))
    }

    /// Sets or extends the hold, unless that has been done for `key`. This is for evidence that outlasts the release.
    ///
    /// # Errors
    /// There is no leader.
    pub async fn hold_once(self, state: &(dyn State + 'static), key: String) -> Result<(), StateError> {
        let prepare = move |view: &View| -> Result<RecordUpdate, StoreError> {
            if view.record::<Reported>(&key)?.is_some() {
                return Ok(RecordUpdate::default());
            }
            Ok(self.hold(view, view.revision())?.put(&key, &Reported {}, Condition::Absent))
        };
        state.transact(By::NODE, prepare, |update| Ok((update, ()))).await
    }
}

impl Hold {
    /// Returns the hold that covers the most blocks on the cluster's own volumes, and so all that any hold does. Performs
    /// blocking I/O.
    pub fn widest(view: &View) -> Result<Option<Self>, StoreError> {
        let holds = view.records::<Self>()?.into_iter().map(|stored| stored.value);
        Ok(holds.filter(|hold| hold.cause != Cause::VolumesReused).max_by_key(|hold| hold.through))
    }

    /// Returns whether the block may have been on a volume when the hold began.
    pub const fn covers(&self, block: BlockId) -> bool {
        block.session.0 <= self.through.0
    }

    /// Returns the alert, which gives both ways on.
    pub fn alert(&self) -> v1::Alert {
        let id = self.cause.id();
        let places = Vec::from_iter(self.places.iter().map(String::as_str)).join(", ");
        let summary = text!("{} {}.", self.cause.summary(), Span::value(places));
        let alert = match self.cause {
            Cause::MetadataReverted => AlertCode::MetadataReverted.alert("", summary),
            Cause::VolumesReused => AlertCode::BlocksHeld.alert(id, summary).with_risk("They take up space."),
            Cause::MetadataDiverged => {
                let risk = text!("That node does not run. {}", AlertCode::BlocksHeld.alert(id, "").risk_text());
                AlertCode::NodeDiverged.alert(id, summary).with_risk(risk)
            }
            _ => AlertCode::BlocksHeld.alert(id, summary),
        };
        alert.with_remedies(self.cause.rescue().into_iter().chain([Remedy::release_hold(id)]))
    }
}

impl From<Hold> for v1::Hold {
    fn from(hold: Hold) -> Self {
        let alert = hold.alert();
        let v1::Alert { summary, risk, remedy, .. } = alert.clone();
        let kept_bytes = (!hold.kept_bytes.is_empty()).then(|| hold.kept_bytes.values().sum());
        Self {
            id: hold.cause.id().to_owned(),
            start_time: Some(hold.since.into()),
            kept_bytes,
            summary,
            risk,
            remedy,
            alert: Some(alert),
        }
    }
}

/// Returns an alert for each hold. Performs blocking I/O.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>, StoreError> {
    Ok(view.records::<Hold>()?.iter().map(|stored| stored.value.alert()).collect())
}

/// Returns those of `blocks` that no hold covers. Performs blocking I/O.
pub fn not_held(view: &View, mut blocks: Vec<BlockId>) -> Result<Vec<BlockId>, StoreError> {
    if !blocks.is_empty()
        && let Some(hold) = Hold::widest(view)?
    {
        blocks.retain(|block| !hold.covers(*block));
    }
    Ok(blocks)
}

/// Checks that no hold pauses `work`, which is a noun such as "tiering".
///
/// # Errors
/// `Conflict` if one does.
pub async fn require_none(state: &(dyn State + 'static), work: &str) -> Result<(), Failure> {
    let Some(hold) = state.read(|view| Hold::widest(&view)).await? else { return Ok(()) };
    Err(Failure::explained(ErrorKind::Conflict, ErrorCode::InUse, hold.cause.pauses(work)))
}

/// Releases a hold, which lets the nodes delete the blocks that it has kept.
///
/// # Errors
/// There is no such hold, or no leader.
pub async fn release(state: &(dyn State + 'static), principal: Principal, id: &str) -> Result<(), Failure> {
    let delete = |holds: Vec<Stored<Hold>>| {
        let Some(hold) = holds.iter().find(|hold| hold.name == id) else {
            let message = text!("there is no hold {}", Span::value(id)).remedy(Remedy::list_holds());
            return Err(Failure::explained(ErrorKind::NotFound, ErrorCode::NoRecord, message));
        };
        Ok((RecordUpdate::default().delete::<Hold>(id, Condition::Unchanged(hold.modified)), ()))
    };
    let by = By::user(principal, Action::ReleaseHold, id.to_owned());
    state.transact(by, |view: &View| view.records::<Hold>(), delete).await
}

#[cfg(test)]
mod tests {
    use types::SessionId;

    use super::*;
    use crate::LocalCluster;

    fn finding(cause: Cause) -> Finding {
        Finding { cause, places: vec!["/srv on n1".to_owned()] }
    }

    #[test]
    fn hold_only_grows_and_spares_later_sessions() {
        let cluster = LocalCluster::default();
        for (cause, through) in [(Cause::ClusterForced, 900), (Cause::ClusterForced, 500), (Cause::VolumesReused, 999)]
        {
            cluster.apply(None, finding(cause).hold(&cluster.view(), Revision(through)).unwrap().into()).unwrap();
        }
        let blocks = [1, 900, 901].map(|session| BlockId { session: SessionId(session), sequence: 7 });
        assert_eq!(not_held(&cluster.view(), blocks.to_vec()).unwrap(), [blocks[2]]);
    }

    #[tokio::test]
    async fn lasting_evidence_causes_no_hold_after_the_release() {
        let cluster = LocalCluster::default();
        let state = cluster.state(1);
        let cause = Cause::MetadataRepaired;
        finding(cause).hold_once(&*state, "report".to_owned()).await.unwrap();
        assert!(require_none(&*state, "tiering").await.unwrap_err().to_string().contains(cause.id()));
        release(&*state, Principal::User(0), cause.id()).await.unwrap();
        finding(cause).hold_once(&*state, "report".to_owned()).await.unwrap();
        assert_eq!(release(&*state, Principal::User(0), cause.id()).await.unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(cluster.audited(), ["hold.release metadata_repaired"]);
    }
}
