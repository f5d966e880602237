//! The job that replaces a volume by another of the same node (docs/protocols/storage-data.md#disk-replacement).
//!
//! It retires the old volume with the new one as its successor, and follows the balancer's moves. If the job is cancelled or
//! fails, the old volume is as it was before.

use std::time::Duration;

use control::By;
use control::hold::Hold;
use control::job::{self, JobError, JobKind, Progress};
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::problem::Remedy;
use types::{Action, ErrorKind, NodeId, VolumeId};
use wire::{ErrorCode, Failure};

use super::{NodeState, NodeStates};
use crate::net::Survey;
use crate::repair::Uncopied;
use crate::{ReplicatedState, Result};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The replacement of one volume.
#[derive(Clone, Serialize, Deserialize)]
pub struct Replacement {
    /// The node of both volumes.
    pub node: NodeId,
    /// The volume to remove.
    pub old: VolumeId,
    /// The volume that takes its replicas.
    pub new: VolumeId,
    /// The names of the node and of the old volume's directory.
    pub subject: String,
    /// Whether the blocks that only the old volume has are given up.
    pub accept_loss: bool,
}

impl JobKind for Replacement {
    const NAME: &'static str = "disk-replace";
    const ACTION: Action = Action::RetireVolume;
    const IS_EXCLUSIVE: bool = true;

    type Context = Survey;
    type Report = ();

    fn subject(&self) -> String {
        self.subject.clone()
    }

    async fn run(&self, survey: &Survey, progress: &Progress) -> Result<(), JobError> {
        Ok(self.follow(survey, progress).await.map_err(Failure::from)?)
    }
}

impl Replacement {
    /// Starts the moves. It is idempotent, and lasts only while the job is open.
    #[runtime::boxed]
    pub async fn begin(&self, state: &ReplicatedState) -> Result<()> {
        <dyn control::State>::transact(state, By::NODE, NodeStates::read, |states| {
            let mut node = states.of(self.node).clone();
            // Where no class is detected, as behind a RAID controller, the drives are presumably alike.
            node.disks.entry(self.new).or_default().class = node.disk(self.new).class.or(node.disk(self.old).class);
            node.successors.insert(self.old, self.new);
            node.accept_loss.extend(self.accept_loss.then_some(self.old));
            Ok((states.update(self.node, &node), ()))
        })
        .await
    }

    #[runtime::boxed]
    async fn follow(&self, survey: &Survey, progress: &Progress) -> Result<()> {
        let state = &survey.state;
        self.begin(state).await?;
        // Later reads are local, so that elections do not use up the attempts of a job that takes days.
        state.latest().await?;
        let mut total = 0_u64;
        loop {
            let this = self.clone();
            let left = state.read_local(move |view| this.bytes_left(&view)).await?;
            if left.is_none() && !survey.has_open(self.node, self.old).await? {
                return Ok(());
            }
            let left = left.unwrap_or_default();
            total = left.max(total);
            let uncopied = state.peek(|view| view.record::<Uncopied>(&self.new.to_string()))?;
            let phase = uncopied.map_or("copying", |_| "copying, but held up by bad blocks");
            let is_held = left == 0 && state.read_local(|view| Hold::widest(&view)).await?.is_some();
            let phase = if is_held { "waiting for a hold" } else { phase };
            progress.begin_transfer(phase, total);
            progress.set_bytes(total - left);
            state.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the bytes to copy, before compression, or `None` once the old volume has been removed.
    fn bytes_left(&self, view: &View) -> Result<Option<u64>> {
        if !view.node(self.node)?.volumes.contains(&self.old) {
            return Ok(None);
        }
        let states = NodeStates::read(view)?;
        let state = states.of(self.node);
        let stopped = |reason: &'static str| {
            Err(Failure::new(ErrorKind::Conflict, ErrorCode::CannotDrain, reason).remedy(Remedy::list_disks()).into())
        };
        if !state.is_retiring(self.old) {
            return stopped("the old disk was returned to service: replace it again");
        }
        if state.lost.contains(&self.new) || state.is_retiring(self.new) {
            return stopped("the new disk has failed or is being removed");
        }
        let usage = view.group_usage()?;
        let mut left = 0;
        for group in view.placement_groups()? {
            let Some(usage) = usage.get(&group.id) else { continue };
            left += match usage.backfills.iter().find(|(_, backfill)| backfill.replaces == Some(self.old)) {
                Some((node, _)) => usage.lacking_bytes(*node),
                None if group.replicas.iter().any(|replica| replica.volume == self.old) => usage.live.bytes,
                None => 0,
            };
        }
        Ok(Some(left))
    }

    /// Removes the replacements whose jobs have ended from a node's state.
    pub(super) fn forget_ended(view: &View, state: &mut NodeState) -> Result<(), StoreError> {
        for (old, new) in std::mem::take(&mut state.successors) {
            if job::open_values::<Self>(view, Self::NAME)?.iter().any(|job| job.old == old && job.new == new) {
                state.successors.insert(old, new);
            } else if !state.retiring.contains(&old) && !state.mode.is_leaving() {
                state.accept_loss.remove(&old);
            }
        }
        Ok(())
    }
}
