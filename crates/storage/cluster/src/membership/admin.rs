//! Administrative changes to nodes and volumes, and the checks that refuse unsafe ones.
//!
//! The checks only give an early answer. The controllers keep data and quorum safe whatever happens afterwards. The
//! exception is maintenance: the administrator stops the node on that answer, so it is atomic with the change of mode.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use control::hold::Hold;
use control::{By, State};
use namespace::{StoreError, View};
use types::problem::{Problem, Remedy, Span, Text};
use types::{
    Action, ErrorKind, Node, NodeId, PlacementGroup, Pool, Principal, RecordUpdate, Replica, ReplicaState, VolumeId,
    text,
};
use wire::{ErrorCode, Failure, v1};

use super::{Mode, NodeState, NodeStates, Replacement, voters};
use crate::balance::{check_drain, observe};
use crate::net::{Survey, node_id, working_volumes};
use crate::repair::doubtful_volumes;
use crate::{ClusterError, ReplicatedState, Result};

/// Counting stops here; the number only serves as a warning.
const SOLE_REPLICAS_MAX: usize = 10_000;
/// The most urgent repairs of each member that are examined. The blocks with the fewest shards come first.
const REPAIRS_CHECKED_MAX: usize = 100;

/// Changes one node on behalf of an administrator.
pub struct NodeAdmin<'a> {
    /// The state to change.
    pub state: &'a ReplicatedState,
    /// Reports which nodes and volumes work.
    pub survey: &'a Survey,
    /// The administrator, for the audit log.
    pub principal: Principal,
    /// The node to change.
    pub node: NodeId,
}

impl NodeAdmin<'_> {
    /// Sets the mode. `force` accepts an interruption of service for maintenance, and the loss of data otherwise.
    ///
    /// # Errors
    /// The node does not exist, or the change would lose data or quorum.
    pub async fn set_mode(&self, mode: Mode, force: bool) -> Result<()> {
        let cluster = self.inspect().await?;
        if cluster.states.of(self.node).fenced {
            let text = text!("node {} was fenced when a new cluster was forced", Span::node(&cluster.node.name));
            return Err(refusal(ErrorCode::Fenced, text.remedy(Remedy::finish_fencing())));
        }
        let resource = format!("{}: {mode}", cluster.node.name);
        let mut accept_loss = BTreeSet::new();
        if mode.is_leaving() {
            cluster.check_vote_can_move()?;
            cluster.check_not_held(&cluster.node.volumes, force || mode == Mode::Draining)?;
            accept_loss = self.check_data_can_move(&cluster, &cluster.node.volumes, force).await?;
            check_drain(self.survey, &cluster.node.volumes).await?;
        } else if mode == Mode::Maintenance && !force {
            return self.enter_maintenance(cluster, &resource).await;
        }
        self.update(Action::SetNodeMode, &resource, |state| {
            state.mode = mode;
            state.accept_loss.extend(&accept_loss);
            if mode == Mode::InService {
                state.retiring.clear();
                // A replacement outlasts maintenance, and is cancelled through its job.
                state.accept_loss.retain(|volume| state.successors.contains_key(volume));
            }
        })
        .await
    }

    /// Schedules a volume for removal.
    ///
    /// # Errors
    /// The volume does not exist or is the node's last, or removing it would lose data.
    pub async fn retire_volume(&self, volume: VolumeId, accept_loss: bool) -> Result<()> {
        let cluster = self.inspect().await?;
        let Node { name, volumes, .. } = &cluster.node;
        cluster.check_has(volume)?;
        cluster.check_not_held(&[volume], accept_loss)?;
        if volumes.iter().all(|other| *other == volume || cluster.states.of(self.node).is_retiring(*other)) {
            let remedies = [Remedy::add_disk(), Remedy::replace_a_disk(), Remedy::remove_node(name)];
            let problem =
                Problem::from(text!("this is the last disk of node {}", Span::node(name))).with_remedies(remedies);
            return Err(refusal(ErrorCode::LastVolume, problem));
        }
        let accept_loss = self.check_data_can_move(&cluster, &[volume], accept_loss).await?;
        check_drain(self.survey, &[volume]).await?;
        self.update(Action::RetireVolume, &format!("{volume} on {name}"), |state| {
            state.retiring.retain(|other| volumes.contains(other));
            state.retiring.insert(volume);
            state.successors.remove(&volume);
            state.accept_loss.extend(&accept_loss);
        })
        .await
    }

    /// Checks that `old` can be replaced, has `add` make `dir` a volume with the given bytes of room, and returns the job to start.
    ///
    /// # Errors
    /// The volume does not exist, its node is not up and in service, `dir` is unsuitable, or data would be lost.
    pub async fn prepare_replacement<F: Future<Output = Result<VolumeId, Failure>>>(
        &self,
        old: VolumeId,
        dir: &Path,
        accept_loss: bool,
        add: impl FnOnce(u64) -> F,
    ) -> Result<Replacement> {
        let cluster = self.inspect().await?;
        cluster.check_has(old)?;
        cluster.check_not_held(&[old], accept_loss)?;
        let name = &cluster.node.name;
        let state = cluster.states.of(self.node);
        let refuse = |message: String| Err(refusal(ErrorCode::CannotDrain, message));
        let reported = cluster.statuses.iter().find(|status| node_id(status) == self.node && status.reachable);
        let Some(v1::NodeStatus { volumes, .. }) = reported.filter(|_| state.mode == Mode::InService) else {
            let text = text!("node {} must be up and in service", Span::node(name));
            return Err(refusal(
                ErrorCode::CannotDrain,
                text.remedy(Remedy::start_node(name)).remedy(Remedy::resume_node(name)),
            ));
        };
        let existing = volumes.iter().find(|volume| Path::new(&volume.dir) == dir);
        let existing = existing.and_then(|volume| volume.volume.parse::<VolumeId>().ok());
        let is_successor = state.successors.iter().any(|(of, new)| *new == old && cluster.check_has(*of).is_ok());
        if is_successor || state.successors.get(&old).is_some_and(|new| Some(*new) != existing) {
            let text = Text::from("the disk is already part of a replacement");
            return Err(refusal(ErrorCode::CannotDrain, text.remedy(Remedy::show_jobs())));
        }
        // A new drive may have been mounted in place of the old one, if that has failed.
        let works = |volume| cluster.working_volumes().contains(&volume);
        let is_taken = |by| if by == old { works(old) } else { !works(by) || state.is_retiring(by) };
        if existing.is_some_and(|volume| cluster.check_has(volume).is_ok() && is_taken(volume)) {
            return refuse(format!("the directory {} is taken: mount the new disk on another", dir.display()));
        }
        let accept_loss = !self.check_data_can_move(&cluster, &[old], accept_loss).await?.is_empty();
        let former_bytes = if state.lost.contains(&old) { state.disk(old).bytes_when_lost } else { 0 };
        let needed_bytes = observe(self.survey).await?.room_to_replace(old, former_bytes);
        let new = add(needed_bytes).await?;
        let id = old.to_string();
        let old_dir = volumes.iter().find(|volume| volume.volume == id).map_or(&id, |volume| &volume.dir);
        Ok(Replacement { node: self.node, old, new, subject: format!("{name}:{old_dir}"), accept_loss })
    }

    /// Checks that everything on `volumes` can be read from somewhere. If not, and the loss is accepted, returns the
    /// volumes to give up.
    async fn check_data_can_move(
        &self,
        cluster: &Arc<ClusterView>,
        volumes: &[VolumeId],
        accept_loss: bool,
    ) -> Result<BTreeSet<VolumeId>> {
        let working = cluster.working_volumes();
        let failed: BTreeSet<VolumeId> = volumes.iter().copied().filter(|volume| !working.contains(volume)).collect();
        if failed.is_empty() || accept_loss {
            return Ok(failed);
        }
        let cluster = Arc::clone(cluster);
        self.state.read(move |view| cluster.check_not_needed(&view, &failed)).await?;
        Ok(BTreeSet::new())
    }

    async fn enter_maintenance(&self, cluster: Arc<ClusterView>, resource: &str) -> Result<()> {
        let by = By::user(self.principal.clone(), Action::SetNodeMode, resource);
        let prepare = move |view: &View| Ok::<_, StoreError>(cluster.enter_maintenance(view));
        <dyn State>::transact(self.state, by, prepare, |update| Ok((update?, ()))).await
    }

    async fn inspect(&self) -> Result<Arc<ClusterView>> {
        let id = self.node;
        let statuses = self.survey.nodes().await?;
        let read = move |view: View| {
            Ok::<_, ClusterError>(ClusterView {
                node: view.node(id)?,
                doubtful: doubtful_volumes(&view, &statuses)?,
                statuses,
                states: NodeStates::read(&view)?,
                is_held: Hold::widest(&view)?.is_some(),
                pools: view.pools()?,
                groups: view.placement_groups()?,
                sole_replicas: view.sole_replicas(id, SOLE_REPLICAS_MAX)?,
            })
        };
        self.state.read(read).await.map(Arc::new)
    }

    async fn update(&self, action: Action, resource: &str, change: impl Fn(&mut NodeState) + Sync) -> Result<()> {
        let by = By::user(self.principal.clone(), action, resource);
        <dyn State>::transact(self.state, by, NodeStates::read, |states| {
            let mut state = states.of(self.node).clone();
            change(&mut state);
            Ok((states.update(self.node, &state), ()))
        })
        .await
    }
}

/// The cluster as seen from the node that is to be changed.
struct ClusterView {
    node: Node,
    statuses: Vec<v1::NodeStatus>,
    /// Volumes with damage that the replicated state does not show yet.
    doubtful: BTreeSet<VolumeId>,
    states: NodeStates,
    is_held: bool,
    pools: Vec<Pool>,
    groups: Vec<PlacementGroup>,
    /// Blocks that have not reached any other node.
    sole_replicas: u64,
}

impl ClusterView {
    fn check_has(&self, volume: VolumeId) -> Result<(), Failure> {
        if self.node.volumes.contains(&volume) {
            return Ok(());
        }
        let message = format!("node {} has no disk {volume}", self.node.name);
        Err(Failure::new(ErrorKind::NotFound, ErrorCode::NoVolume, message))
    }

    /// Refuses to remove a working volume during a hold. No group lists the held blocks, so they would not be copied.
    fn check_not_held(&self, volumes: &[VolumeId], accept_loss: bool) -> Result<()> {
        if !self.is_held || accept_loss || !self.working_volumes().iter().any(|volume| volumes.contains(volume)) {
            return Ok(());
        }
        let text = Text::from(
            "a hold keeps blocks that would not be copied: end it first, or give those up and \
             copy the rest",
        );
        Err(refusal(ErrorCode::LastReplicas, text.remedy(Remedy::list_holds()).remedy(Remedy::give_up_data())))
    }

    fn others(&self) -> impl Iterator<Item = (&v1::NodeStatus, &NodeState)> {
        let others = self.statuses.iter().filter(|status| node_id(status) != self.node.id);
        others.map(|status| (status, self.states.of(node_id(status))))
    }

    fn voters(&self) -> Vec<NodeId> {
        self.statuses.iter().filter(|status| status.role() == v1::NodeRole::Voter).map(node_id).collect()
    }

    fn working_volumes(&self) -> BTreeSet<VolumeId> {
        self.statuses.iter().flat_map(working_volumes).collect()
    }

    /// Returns whether a group has a block that its members on the given volumes cannot provide, because some lack their part.
    fn lacks_block_on(view: &View, group: &PlacementGroup, volumes: &BTreeSet<VolumeId>) -> Result<bool, StoreError> {
        let members = group.replicas.iter().filter(|replica| volumes.contains(&replica.volume));
        let nodes: Vec<NodeId> = members.map(|replica| replica.node).collect();
        view.all_lack_a_block(group.id, &nodes, REPAIRS_CHECKED_MAX)
    }

    /// Returns the nodes whose members of a group are active and on the given volumes.
    fn active_on(group: &PlacementGroup, volumes: &BTreeSet<VolumeId>) -> Vec<NodeId> {
        let counts = |replica: &&Replica| replica.state == ReplicaState::Active && volumes.contains(&replica.volume);
        group.replicas.iter().filter(counts).map(|replica| replica.node).collect()
    }

    fn check_vote_can_move(&self) -> Result<()> {
        let staying = || self.others().filter(|(_, state)| !state.mode.is_leaving());
        let needed = voters::minimum(staying().count());
        let online = staying().filter(|(status, _)| status.reachable).count();
        if online >= needed || !self.voters().contains(&self.node.id) {
            return Ok(());
        }
        let name = &self.node.name;
        let reason = format!(
            "node {name} is needed for quorum: {needed} of the other nodes must be up and in service, not {online}"
        );
        Err(refusal(ErrorCode::Quorum, format!("{reason}; join a node or bring one back first")))
    }

    /// Checks that the working volumes suffice to rebuild what is on the `failed` ones.
    fn check_not_needed(&self, view: &View, failed: &BTreeSet<VolumeId>) -> Result<()> {
        let working = &self.working_volumes() - &self.doubtful;
        let mut lost = 0;
        for group in &self.groups {
            // `sole_replicas` covers the single blocks of replicated groups.
            let has_shards =
                group.scheme.is_some() && group.replicas.iter().any(|member| failed.contains(&member.volume));
            let is_unreadable = group.spare_members(Self::active_on(group, &working)).is_none();
            let is_lost = (is_unreadable && !Self::active_on(group, failed).is_empty())
                || (has_shards && Self::lacks_block_on(view, group, &working)?);
            lost += usize::from(is_lost);
        }
        // The node's sole replicas are on its other volumes, if those have all its groups and lack no block.
        let has_groups = self.groups.iter().flat_map(|group| &group.replicas).any(|on| failed.contains(&on.volume));
        let is_unused = !has_groups && view.group_usage()?.values().all(|usage| usage.is_complete(self.node.id));
        let what = match (lost, if is_unused { 0 } else { self.sole_replicas }) {
            (0, 0) => return Ok(()),
            (0, _) => "the only replica",
            _ => "the only replica or an essential shard",
        };
        let text = text!(
            "{} has {} of the data of some files, and cannot serve it. Without it those files are lost, unless a \
             backup has them: bring it back if you can",
            self.name_of_failed(failed),
            what
        );
        let problem = text.remedy(Remedy::list_unreadable_files()).remedy(Remedy::give_up_data());
        Err(refusal(ErrorCode::LastReplicas, problem))
    }

    /// Names failed volumes by their directories, or only their node if it reports none.
    fn name_of_failed(&self, failed: &BTreeSet<VolumeId>) -> Text {
        let status = self.statuses.iter().find(|status| node_id(status) == self.node.id);
        let is_named = |disk: &&v1::FailedVolume| {
            !disk.dir.is_empty() && disk.volume.parse::<VolumeId>().is_ok_and(|volume| failed.contains(&volume))
        };
        let disks = status.into_iter().flat_map(|status| &status.failed_volumes).filter(is_named);
        let disks = Text::join(disks.map(|disk| Span::disk(&disk.dir)), " or ");
        let node = text!("node {}", Span::node(&self.node.name));
        if disks.is_empty() { node } else { text!("the disk {} of {}", disks, node) }
    }

    /// Returns the update that puts the node into maintenance. It also rewrites the states of the other nodes, so that
    /// it fails if one of them has entered maintenance since `view`.
    fn enter_maintenance(&self, view: &View) -> Result<RecordUpdate> {
        let states = NodeStates::read(view)?;
        self.check_can_stop(view, &states)?;
        let mut state = states.of(self.node.id).clone();
        state.mode = Mode::Maintenance;
        let mut update = states.update(self.node.id, &state);
        for other in self.others().map(|(status, _)| node_id(status)) {
            update.writes.extend(states.update(other, states.of(other)).writes);
        }
        Ok(update)
    }

    /// Checks that Raft and every placement group keep a quorum, and every block stays readable, while the node is stopped.
    fn check_can_stop(&self, view: &View, states: &NodeStates) -> Result<()> {
        let stays = |status: &&v1::NodeStatus| status.reachable && states.of(node_id(status)).mode != Mode::Maintenance;
        let available: Vec<_> = self.others().map(|(status, _)| status).filter(stays).collect();
        let name = &self.node.name;
        let voters = self.voters();
        let refuse = |what: String| {
            let text =
                text!("stopping node {} would leave {}: wait for the other nodes", Span::node(name), Span::value(what));
            Err(refusal(ErrorCode::Quorum, text.remedy(Remedy::show_nodes()).remedy(Remedy::accept_interruption())))
        };
        let left = available.iter().filter(|status| voters.contains(&node_id(status))).count();
        if voters.contains(&self.node.id) && 2 * left <= voters.len() {
            return refuse(format!("{left} of {} voters, which is no quorum", voters.len()));
        }
        let volumes: BTreeSet<VolumeId> = available.into_iter().flat_map(working_volumes).collect();
        let lacks_quorum = |group: &&PlacementGroup| {
            let replicas = self.pools.iter().find(|pool| pool.id == group.pool).map_or(0, |pool| pool.replicas);
            // Clients only read from a coded group.
            let serves = match group.scheme {
                Some(_) => group.spare_members(Self::active_on(group, &volumes)).is_some(),
                None => 2 * Self::active_on(group, &volumes).len() > usize::from(replicas),
            };
            group.replica_of(self.node.id).is_some() && !serves
        };
        match (self.groups.iter().filter(lacks_quorum).count(), self.count_unreadable(view, &volumes)?) {
            (0, 0) => Ok(()),
            (0, _) => refuse("some files unreadable until their data is repaired".to_owned()),
            _ => refuse("some files without a quorum of replicas".to_owned()),
        }
    }

    /// Counts the groups whose blocks are all readable with the node, but not from `others` alone.
    fn count_unreadable(&self, view: &View, others: &BTreeSet<VolumeId>) -> Result<usize, StoreError> {
        let with_node = others.iter().chain(&self.node.volumes).copied().collect();
        let trusted = others - &self.doubtful;
        let mut count = 0;
        for group in self.groups.iter().filter(|group| group.replica_of(self.node.id).is_some()) {
            let is_needed =
                Self::lacks_block_on(view, group, &trusted)? && !Self::lacks_block_on(view, group, &with_node)?;
            count += usize::from(is_needed);
        }
        Ok(count)
    }
}

fn refusal(code: ErrorCode, problem: impl Into<Problem>) -> ClusterError {
    Failure::explained(ErrorKind::Conflict, code, problem).into()
}

/// Reports what still depends on a node, or on one of its volumes.
pub async fn drain_progress(survey: &Survey, id: NodeId, volume: Option<VolumeId>) -> Result<v1::DrainProgress> {
    let consensus = survey.state.consensus.clone();
    let read = move |view: View| {
        let node = view.nodes()?.into_iter().find(|node| node.id == id);
        let mut volumes = node.map(|node| node.volumes).unwrap_or_default();
        volumes.retain(|other| volume.is_none_or(|volume| volume == *other));
        let states = NodeStates::read(&view)?;
        let groups = view.placement_groups()?;
        let in_use = super::controller::volumes_needed(&view)?;
        let replicas = groups.iter().flat_map(|group| &group.replicas);
        let assigned = replicas.filter(|replica| volumes.contains(&replica.volume)).count();
        // A volume is also in use until the replicas that replace its own are complete.
        let remaining = assigned.max(volumes.iter().any(|volume| in_use.contains(volume)).into());
        Ok::<_, ClusterError>(v1::DrainProgress {
            removed: volumes.is_empty(),
            draining: volume.map_or(states.of(id).mode.is_leaving(), |volume| states.of(id).is_retiring(volume)),
            placement_groups: u32::try_from(remaining).unwrap_or(u32::MAX),
            voter: volume.is_none() && consensus.status().voters().any(|voter| voter == id),
            queued_replicas: view.backlogs()?.iter().map(|backlog| backlog.replicas).sum(),
        })
    };
    let progress = survey.state.read(read).await?;
    let Some(removed) = volume.filter(|_| progress.removed) else { return Ok(progress) };
    let is_open = survey.has_open(id, removed).await?;
    Ok(v1::DrainProgress { removed: !is_open, draining: progress.draining || is_open, ..progress })
}
