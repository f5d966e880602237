//! Reports whether the rules are met, and where a file's data is.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use namespace::{InheritedRule, StoredContent, View};
use placement::Topology;
use types::problem::{Remedy, Span};
use types::{
    BlockId, BlockLocation, Constraint, FileExtent, Labels, Lin, NodeId, PgId, PlacementCheck, PlacementGroup,
    PlacementRule, PoolId, Replica, SnapshotId, VolumeId, text,
};
use wire::{AlertCode, v1};

use crate::balance::read_topology;
use crate::membership::{Health, NodeStates};
use crate::net::Survey;
use crate::{ReplicatedState, Result};

/// The pending checks that a report considers.
const CHECKS_MAX: usize = 1024;
/// The extents that an explanation covers: about 64 GiB of data.
const EXTENTS_MAX: usize = 65_536;

/// The volumes that add nothing to what a file survives.
struct UnreliableVolumes {
    failed: BTreeSet<VolumeId>,
    /// Until they are reconciled, these may be older copies.
    unchecked: BTreeSet<VolumeId>,
}

/// Returns all rules, sorted by path.
pub async fn list(state: &ReplicatedState) -> Result<Vec<v1::PlacementRule>> {
    state.read(|view| Report::read(&view)?.rules()).await
}

/// Returns an alert for each rule whose data is not where it should be, and cannot be moved there.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>> {
    let alert = |rule: v1::PlacementRule| {
        let path = display_name(&rule.path, &rule.former_path);
        let summary = text!("The placement rule of {} is not met: {}.", Span::path(&path), Span::detail(&rule.problem));
        let class = rule.constraint.and_then(|constraint| constraint.disk_class).map(Remedy::add_disk_of_class);
        let deletion = (!rule.path.is_empty()).then(|| Remedy::delete_placement_rule(&path));
        AlertCode::PlacementUnmet
            .alert(&path, summary)
            .with_remedies(std::iter::once(Remedy::add_matching_nodes()).chain(class).chain(deletion))
    };
    Ok(Report::read(view)?.rules()?.into_iter().filter(|rule| !rule.problem.is_empty()).map(alert).collect())
}

/// Returns the rule that governs an inode, and the nodes that hold a file's data.
///
/// # Errors
/// The inode or the snapshot does not exist, or the state cannot be read.
pub async fn explain(survey: &Survey, lin: Lin, snapshot: Option<SnapshotId>) -> Result<v1::Explanation> {
    let statuses = survey.last_known().await?;
    let failed = statuses.iter().flat_map(|status| &status.failed_volumes);
    let unchecked = statuses.iter().flat_map(|status| &status.unreconciled_volumes);
    let unreliable = UnreliableVolumes {
        failed: failed.filter_map(|failed| failed.volume.parse().ok()).collect(),
        unchecked: unchecked.filter_map(|volume| volume.parse().ok()).collect(),
    };
    let read = move |view: View| -> Result<v1::Explanation> {
        let files = snapshot.map_or_else(|| Ok(view.clone()), |snapshot| view.at_covered(snapshot))?;
        Report::read(&view)?.explain(lin, &Layout::read(&files, lin)?, &unreliable)
    };
    survey.state.read(read).await
}

pub(super) fn printable_path(view: &View, directory: Lin) -> Result<String> {
    Ok(display_name(&path(view, directory)?, &former_path(view, directory)?))
}

fn display_name(path: &[u8], former_path: &[u8]) -> String {
    if path.is_empty() {
        format!("{} (removed)", String::from_utf8_lossy(former_path))
    } else {
        String::from_utf8_lossy(path).into_owned()
    }
}

/// Returns the path that a removed directory has in the newest snapshot that contains it, or nothing.
fn former_path(view: &View, directory: Lin) -> Result<Bytes> {
    if !path(view, directory)?.is_empty() {
        return Ok(Bytes::new());
    }
    // The search skips snapshots that are being deleted.
    for snapshot in view.snapshots()?.iter().rev().filter_map(|snapshot| view.at_covered(snapshot.id).ok()) {
        let found = path(&snapshot, directory)?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Ok(Bytes::new())
}

/// Returns the pools for which no other takes over: those of the existing directories whose rules are not best effort.
pub(crate) fn strict_pools(view: &View) -> Result<BTreeSet<PoolId>> {
    let mut pools = BTreeSet::new();
    for rule in view.records::<PlacementRule>()? {
        let is_needed = !rule.value.best_effort && !pools.contains(&rule.value.pool);
        if is_needed && !path(view, rule.name.parse().unwrap_or_default())?.is_empty() {
            pools.insert(rule.value.pool);
        }
    }
    Ok(pools)
}

/// Returns a directory's path, or nothing if it has been removed.
fn path(view: &View, directory: Lin) -> Result<Bytes> {
    match view.directory_path(directory) {
        Err(namespace::Failure::Rejected(_)) => Ok(Bytes::new()),
        found => Ok(found?.unwrap_or_default()),
    }
}

/// Where the bytes of a file are.
#[derive(Default)]
struct Layout {
    /// The blocks in each placement group, with the number of the file's bytes in each.
    groups: BTreeMap<PgId, Vec<(BlockId, u64)>>,
    inline_bytes: u64,
    examined_until: Option<u64>,
}

impl Layout {
    fn read(view: &View, lin: Lin) -> Result<Self> {
        let mut layout = Self::default();
        match view.content(lin)? {
            StoredContent::Inline(bytes) => layout.inline_bytes = bytes.len() as u64,
            StoredContent::Extents => {
                let page = view.list_extents(lin, 0, EXTENTS_MAX)?;
                layout.examined_until = page.next;
                page.extents.into_iter().try_for_each(|extent| layout.add(view, extent))?;
            }
            _ => {}
        }
        Ok(layout)
    }

    fn add(&mut self, view: &View, extent: FileExtent) -> Result<()> {
        match extent {
            FileExtent::Tail(tail) => self.inline_bytes += tail.bytes.len() as u64,
            FileExtent::Block(extent) => {
                if let Some(BlockLocation::Replicas { pg, id }) = view.block_location(extent.block)? {
                    self.groups.entry(pg).or_default().push((id, extent.length.into()));
                }
            }
        }
        Ok(())
    }
}

/// The state that decides whether rules are met.
struct Report<'a> {
    view: &'a View,
    topology: Topology,
    labels: BTreeMap<NodeId, Labels>,
    /// For each directory with a rule and pending checks, the error of one of them.
    checks: BTreeMap<Lin, Option<String>>,
}

impl<'a> Report<'a> {
    fn read(view: &'a View) -> Result<Self> {
        let mut checks = BTreeMap::<Lin, Option<String>>::new();
        for check in view.records_after::<PlacementCheck>("", CHECKS_MAX)? {
            if let Some(rule) = view.rule_for(check.name.parse().unwrap_or_default())? {
                // Setting a rule requests a check of its whole tree, which supersedes earlier errors.
                let set = view.record::<PlacementRule>(&rule.directory.to_string())?;
                let is_current = set.is_none_or(|set| set.modified < check.modified);
                let error = checks.entry(rule.directory).or_default();
                *error = error.take().or(check.value.error.filter(|_| is_current));
            }
        }
        Ok(Self { view, topology: read_topology(view)?, labels: view.node_labels()?, checks })
    }

    fn rules(&self) -> Result<Vec<v1::PlacementRule>> {
        let mut rules = Vec::new();
        for stored in self.view.records::<PlacementRule>()? {
            let rule = InheritedRule::new(stored.name.parse().unwrap_or_default(), stored.value);
            rules.push(self.rule(rule)?);
        }
        rules.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(rules)
    }

    fn rule(&self, rule: InheritedRule) -> Result<v1::PlacementRule> {
        let pool = self.topology.pool(rule.pool);
        let check = self.checks.get(&rule.directory);
        let constraint = pool.map(|pool| pool.constraint.clone()).unwrap_or_default();
        let shortfall = pool.and_then(|pool| self.topology.shortfall(pool));
        let parts = self.topology.pools.iter().filter(|part| part.owner() == rule.pool);
        let shortfall = shortfall.or_else(|| parts.clone().find_map(|part| self.topology.class_shortfall(part)));
        let is_violated =
            parts.flat_map(|part| self.topology.groups_of(part)).any(|group| !self.obeys(group, &constraint));
        let suspension = "too few allowed nodes are available, so new data goes to the default pool";
        let problem =
            rule.is_suspended.then(|| suspension.to_owned()).or(shortfall.map(|shortfall| shortfall.to_string()));
        Ok(v1::PlacementRule {
            directory: rule.directory.0,
            path: path(self.view, rule.directory)?,
            former_path: former_path(self.view, rule.directory)?,
            constraint: Some(constraint.into()),
            pool: pool.map(|pool| pool.name()).unwrap_or_default(),
            moving: check.is_some() || is_violated,
            problem: problem.or(check.cloned().flatten()).unwrap_or_default(),
            best_effort: rule.best_effort,
        })
    }

    fn explain(&self, lin: Lin, layout: &Layout, unreliable: &UnreliableVolumes) -> Result<v1::Explanation> {
        let rule = self.view.rule_for(lin)?;
        let pool = rule.and_then(|rule| self.topology.pool(rule.pool));
        let constraint = pool.map(|pool| pool.constraint.clone()).unwrap_or_default();
        let mut held = BTreeMap::<NodeId, (u64, u64)>::new();
        let mut misplaced_bytes = 0;
        let mut coded_bytes = BTreeMap::<String, u64>::new();
        let mut spare_members = Vec::new();
        let states = NodeStates::read(self.view)?;
        for group in &self.topology.groups {
            let Some(blocks) = layout.groups.get(&group.id) else { continue };
            spare_members.push(self.count_replicas(group, blocks, &states, unreliable, &mut held)?);
            let bytes: u64 = blocks.iter().map(|(_, bytes)| bytes).sum();
            if let Some(scheme) = group.scheme {
                *coded_bytes.entry(scheme.to_string()).or_default() += bytes;
            }
            if !self.obeys(group, &constraint) {
                misplaced_bytes += bytes;
            }
        }
        let holder = |node: types::Node| {
            let (bytes, missing_bytes) = *held.get(&node.id)?;
            let labels = self.labels.get(&node.id)?;
            let allowed = constraint.admits(labels);
            let labels = Some(labels.clone().into());
            let offline = states.of(node.id).health != Health::Up;
            Some(v1::ReplicaHolder { node: node.id.0, name: node.name, labels, bytes, allowed, missing_bytes, offline })
        };
        Ok(v1::Explanation {
            rule: rule.map(|rule| self.rule(rule)).transpose()?,
            nodes: self.view.nodes()?.into_iter().filter_map(holder).collect(),
            misplaced_bytes,
            inline_bytes: layout.inline_bytes,
            examined_until: layout.examined_until,
            coded_bytes: coded_bytes.into_iter().collect(),
            survivable_losses: spare_members.into_iter().min().flatten().and_then(|losses| losses.try_into().ok()),
        })
    }

    /// Adds the bytes of `blocks` to what each member of their group has and lacks, in that order. Returns how many more
    /// nodes all of them can lose. A member on a failed volume lacks them all.
    fn count_replicas(
        &self,
        group: &PlacementGroup,
        blocks: &[(BlockId, u64)],
        states: &NodeStates,
        unreliable: &UnreliableVolumes,
        held: &mut BTreeMap<NodeId, (u64, u64)>,
    ) -> Result<Option<usize>> {
        let data_shards = group.scheme.map_or(1, |scheme| u64::from(scheme.data));
        let mut spare = Some(usize::MAX);
        let usage = self.topology.usage_of(group.id);
        for &(block, bytes) in blocks {
            let missing =
                if usage.missing.is_empty() { Vec::new() } else { self.view.nodes_missing(group.id, block)? };
            let mut sources = Vec::new();
            for &Replica { node, volume, .. } in &group.replicas {
                let is_scanned = usage.backfills.get(&node).is_none_or(|backfill| backfill.has_scanned(block));
                let (present, lacking) = held.entry(node).or_default();
                let is_present = is_scanned && !missing.contains(&node) && !unreliable.failed.contains(&volume);
                let total = if is_present { present } else { lacking };
                *total += bytes.div_ceil(data_shards);
                sources.extend((is_present && states.of(node).health == Health::Up).then_some(node));
            }
            let checked = group.replicas.iter().filter(|replica| !unreliable.unchecked.contains(&replica.volume));
            let checked = checked.map(|replica| replica.node).filter(|node| sources.contains(node));
            let losses = group.spare_members(checked).unwrap_or(0);
            spare = spare.min(group.spare_members(sources).and(Some(losses)));
        }
        Ok(spare)
    }

    /// Returns whether every replica of a group is where a constraint allows it.
    fn obeys(&self, group: &PlacementGroup, constraint: &Constraint) -> bool {
        let Topology { classes, distances, .. } = &self.topology;
        group.replicas.iter().all(|replica| {
            self.labels.get(&replica.node).is_some_and(|labels| constraint.admits(labels))
                && classes.satisfy(constraint, replica.volume)
                && group.replicas.iter().all(|other| distances.allow(constraint, replica.node, other.node))
        })
    }
}
