//! Chooses the volumes that keep the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus::Vote;
use control::Task;
use control::hold::Cause;
use namespace::View;
use placement::Disposition;
use runtime::Clock;
use tokio::time::Instant;
use types::{Condition, NodeId, RecordUpdate, VolumeId};

use super::{Appointment, Appointments, LAG_MAX, Phase};
use crate::membership::{Health, NodeStates};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(1);
const COPIES: usize = 2;

/// A registered volume that may keep a copy that it has.
#[derive(Clone, Debug)]
struct Candidate {
    node: NodeId,
    volume: VolumeId,
    standing: Standing,
    /// Whether it is on another file system than its node's data directory.
    is_separate: bool,
    is_voter: bool,
    location: String,
}

/// Whether a volume can be appointed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Available,
    /// Its node is down or in maintenance, so it is no better than its present appointment.
    Absent,
    /// It is being emptied, so it keeps a copy only until another has taken over.
    Leaving,
}

/// Returns the next appointments.
fn plan(before: &Appointments, candidates: &[Candidate]) -> Appointments {
    let phase = |candidate: &Candidate| before.of(candidate.node, candidate.volume).map(|copy| &copy.phase);
    let is_eligible = |candidate: &&Candidate| match phase(candidate) {
        None => candidate.standing == Standing::Available,
        Some(Phase::Starting | Phase::Current) => candidate.standing != Standing::Leaving,
        Some(Phase::Retired { .. }) => false,
    };
    let mut chosen: Vec<&Candidate> = Vec::new();
    for _ in 0..COPIES {
        let merit = |candidate: &&Candidate| {
            let is_other_node = chosen.iter().all(|other| other.node != candidate.node);
            let is_elsewhere = chosen.iter().all(|other| other.location != candidate.location);
            let seniority = phase(candidate).map(|phase| *phase == Phase::Current);
            (candidate.is_separate, is_other_node, is_elsewhere, candidate.is_voter, seniority)
        };
        let unchosen =
            candidates.iter().filter(|candidate| chosen.iter().all(|other| other.volume != candidate.volume));
        // Of equal ones, this takes the first.
        let best = unchosen.filter(is_eligible).rev().max_by_key(merit);
        chosen.extend(best);
    }
    let is_settled = !chosen.is_empty() && chosen.iter().all(|candidate| phase(candidate) == Some(&Phase::Current));
    let appoint = |candidate: &Candidate| {
        let is_chosen = chosen.iter().any(|other| other.node == candidate.node && other.volume == candidate.volume);
        let phase = match phase(candidate) {
            known if is_chosen => known.cloned().unwrap_or(Phase::Starting),
            Some(Phase::Current) if !is_settled => Phase::Current,
            // Otherwise it would be chosen again at once.
            Some(retired @ Phase::Retired { .. }) => retired.clone(),
            Some(Phase::Starting | Phase::Current) | None => return None,
        };
        Some(Appointment { node: candidate.node, volume: candidate.volume, phase })
    };
    let held = candidates.iter().map(|candidate| candidate.volume).filter(|volume| before.held.contains(volume));
    Appointments { copies: candidates.iter().filter_map(appoint).collect(), held: held.collect() }
}

/// The leader's task that appoints volumes, and drops those that are gone or have been succeeded.
pub struct CopyAppointer {
    state: ReplicatedState,
    down_since: BTreeMap<NodeId, Instant>,
}

impl CopyAppointer {
    /// Creates the task.
    pub const fn new(state: ReplicatedState) -> Self {
        Self { state, down_since: BTreeMap::new() }
    }

    /// Returns the nodes that this leader has seen down for [`LAG_MAX`].
    fn silent_nodes(&mut self, down: Vec<NodeId>, now: Instant) -> BTreeSet<NodeId> {
        let since = |node: NodeId| (node, self.down_since.get(&node).copied().unwrap_or(now));
        self.down_since = down.into_iter().map(since).collect();
        self.down_since.iter().filter(|(_, since)| now - **since >= LAG_MAX).map(|(node, _)| *node).collect()
    }
}

impl Task for CopyAppointer {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            self.down_since.clear();
            return Ok(INTERVAL);
        }
        let members = self.state.consensus.status().members.into_iter();
        let voters: Vec<NodeId> =
            members.filter(|member| member.vote == Vote::Voter).map(|member| member.node).collect();
        let read = move |view: View| -> Result<_> {
            // The volumes stay as they are for the metadata that may be put back.
            let is_active = !view.pools()?.is_empty() && !Cause::MetadataReverted.is_held(&view)?;
            Ok((is_active, view.record::<Appointments>(Appointments::NAME)?, observe(&view, &voters)?))
        };
        let (is_active, stored, Observed { mut candidates, down }) = self.state.read_local(read).await?;
        let silent = self.silent_nodes(down, clock.now());
        candidates.retain(|candidate| !silent.contains(&candidate.node));
        let condition = Condition::as_read(stored.as_ref());
        let before = stored.map(|stored| stored.value).unwrap_or_default();
        let after = plan(&before, &candidates);
        if is_active && after != before {
            tracing::info!(copies = ?after.copies, "appointing the copies of the metadata");
            self.state.update_if_current(RecordUpdate::default().put(Appointments::NAME, &after, condition)).await?;
        }
        Ok(INTERVAL)
    }
}

#[derive(Default)]
struct Observed {
    candidates: Vec<Candidate>,
    down: Vec<NodeId>,
}

fn observe(view: &View, voters: &[NodeId]) -> Result<Observed> {
    let (states, labels) = (NodeStates::read(view)?, view.node_labels()?);
    let mut observed = Observed::default();
    for node in view.nodes()? {
        let state = states.of(node.id);
        observed.down.extend((state.health != Health::Up).then_some(node.id));
        for volume in node.volumes {
            let standing = match state.disposition(volume) {
                Disposition::Target => Standing::Available,
                Disposition::Keep => Standing::Absent,
                Disposition::Evacuate => Standing::Leaving,
                Disposition::Lost | Disposition::Abandoned => continue,
            };
            observed.candidates.push(Candidate {
                node: node.id,
                volume,
                standing,
                is_separate: state.disk(volume).is_separate,
                is_voter: voters.contains(&node.id),
                location: labels.get(&node.id).map(|labels| labels.location.clone()).unwrap_or_default(),
            });
        }
    }
    Ok(observed)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Volume 12 is the second of node 1.
    fn candidate(number: u8) -> Candidate {
        Candidate {
            node: NodeId((number / 10).into()),
            volume: VolumeId(Uuid::from_u128(number.into())),
            standing: Standing::Available,
            is_separate: true,
            is_voter: true,
            location: String::new(),
        }
    }

    fn appointments(copies: &[(u8, Phase)]) -> Appointments {
        let appoint = |(number, phase): &(u8, Phase)| {
            let Candidate { node, volume, .. } = candidate(*number);
            Appointment { node, volume, phase: phase.clone() }
        };
        Appointments { copies: copies.iter().map(appoint).collect(), ..Appointments::default() }
    }

    fn first_choice(candidates: &[Candidate]) -> Vec<u128> {
        plan(&Appointments::default(), candidates).volumes().map(|volume| volume.0.as_u128()).collect()
    }

    #[test]
    fn copies_avoid_system_disks_and_then_shared_failure_domains() {
        assert_eq!(first_choice(&[candidate(11)]), [11]);
        assert_eq!(first_choice(&[11, 12, 21].map(candidate)), [11, 21]);
        let system_disk = Candidate { is_separate: false, ..candidate(21) };
        assert_eq!(first_choice(&[candidate(11), candidate(12), system_disk]), [11, 12]);
        let remote = Candidate { location: "annex".into(), is_voter: false, ..candidate(31) };
        assert_eq!(first_choice(&[candidate(11), candidate(21), remote]), [11, 31]);
        let learner = Candidate { is_voter: false, ..candidate(11) };
        assert_eq!(first_choice(&[learner, candidate(21), candidate(31)]), [21, 31]);
    }

    #[test]
    fn leaving_volume_keeps_its_copy_until_the_successor_is_current() {
        let leaving = Candidate { standing: Standing::Leaving, ..candidate(11) };
        let candidates = [leaving, candidate(21), candidate(31)];
        let handover = appointments(&[(11, Phase::Current), (21, Phase::Current), (31, Phase::Starting)]);
        assert_eq!(plan(&appointments(&[(11, Phase::Current), (21, Phase::Current)]), &candidates), handover);
        assert_eq!(plan(&handover, &candidates), handover);
        let done = appointments(&[(21, Phase::Current), (31, Phase::Current)]);
        assert_eq!(plan(&appointments(&[11, 21, 31].map(|number| (number, Phase::Current))), &candidates), done);
    }

    #[test]
    fn leaving_volume_keeps_the_last_copy_while_no_other_can_take_over() {
        let candidates = [Candidate { standing: Standing::Leaving, ..candidate(11) }, candidate(12)];
        let before = appointments(&[(11, Phase::Current), (12, Phase::Retired { reason: "failed".into() })]);
        assert_eq!(plan(&before, &candidates), before);
    }

    #[test]
    fn retired_copy_is_succeeded_and_an_absent_node_keeps_its_own() {
        let retired = Phase::Retired { reason: "failed".into() };
        let absent = |number| Candidate { standing: Standing::Absent, ..candidate(number) };
        let candidates = [candidate(11), absent(21), absent(31), candidate(41)];
        let after = appointments(&[(11, retired.clone()), (21, Phase::Current), (41, Phase::Starting)]);
        assert_eq!(plan(&appointments(&[(11, retired), (21, Phase::Current)]), &candidates), after);
        assert_eq!(plan(&after, &candidates), after);
    }
}
