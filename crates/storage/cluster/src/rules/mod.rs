//! The placement rules of directories (docs/protocols/storage-data.md#pool-assignment).
//!
//! A rule assigns a directory tree to the pool with the rule's constraint, and the balancer keeps that pool's placement
//! groups on the nodes that the constraint admits. What remains for this module is to get blocks into the right pool:
//! [`Targets`] for new ones, and the [`RuleEnforcer`] for existing ones. Until the balancer has replaced a node that
//! is no longer allowed, `exclusion` keeps new blocks off it. If too few are left, writes fail, or the [`RuleSuspender`] lets
//! them go elsewhere.

mod enforcer;
mod exclusion;
mod report;
mod suspender;
mod targets;

use types::problem::{Remedy, Span};
use types::{
    Action, Condition, Constraint, DiskClass, ErrorKind, FileKind, Lin, OperationError, PlacementCheck, PlacementRule,
    Pool, PoolId, Principal, RecordUpdate, text,
};
use wire::{ErrorCode, Failure};

pub use self::enforcer::RuleEnforcer;
pub(crate) use self::exclusion::{excluded_members, refusal, refuses_writes, with_rule};
pub(crate) use self::report::strict_pools;
pub use self::report::{alerts, explain, list};
pub use self::suspender::RuleSuspender;
pub use self::targets::{Targets, placement_map};
use crate::balance::{ensure_pool, observe};
use crate::leases::Holders;
use crate::membership::NodeStates;
use crate::net::Survey;
use crate::{ClusterError, ReplicatedState, Result};

/// Bounds the size of `placement list`.
const RULES_MAX: usize = 4096;
/// How often a new rule is pointed at another pool, because the previous one was deleted meanwhile.
const POOL_ATTEMPTS_MAX: u32 = 8;

/// Sets or replaces a directory's rule, and requests a check of its tree.
///
/// # Errors
/// The inode is not a directory, or the nodes cannot meet the constraint of a rule that is not `best_effort`.
pub async fn set(
    survey: &Survey,
    principal: Principal,
    directory: Lin,
    constraint: Constraint,
    best_effort: bool,
) -> Result<()> {
    let state = &survey.state;
    let (path, pools) =
        state.read(move |view| Ok::<_, ClusterError>((check_new(&view, directory)?, view.pools()?))).await?;
    // A node sets rules only in a recovery, which must not lose the rest of a rule for want of a class.
    let needs_class = !matches!(principal, Principal::Node(_));
    if let Some(class) = constraint.class.filter(|_| needs_class) {
        state.read(move |view| check_class(&view, class)).await?;
    }
    if !best_effort {
        check_feasible(survey, &constraint, &pools, needs_class).await?;
    }
    let name = directory.to_string();
    let resource = format!("{path}: {constraint}{}", if best_effort { "; best effort" } else { "" });
    let mut pool = ensure_pool(survey, constraint.clone()).await?.id;
    let put = |pool| {
        let rule = PlacementRule { pool, best_effort, is_suspended: false };
        RecordUpdate::default().put(&name, &rule, Condition::Any).put(&name, &PlacementCheck::default(), Condition::Any)
    };
    state.propose_for(principal, put(pool).audited(Action::SetPlacement, resource).into()).await?;
    // An unused pool can be deleted until a rule names it.
    for _ in 0..POOL_ATTEMPTS_MAX {
        let current = ensure_pool(survey, constraint.clone()).await?.id;
        if current == pool {
            return Ok(());
        }
        pool = current;
        state.propose(put(pool)).await?;
        Box::pin(state.flush_holders(Holders::Below(directory))).await?;
    }
    Err(control::StateError::Contended.into())
}

/// Removes a directory's own rule, and requests a check of its tree.
///
/// # Errors
/// The directory has no rule of its own.
pub async fn unset(state: &ReplicatedState, principal: Principal, directory: Lin) -> Result<()> {
    let path = state.read(move |view| report::printable_path(&view, directory)).await?;
    let name = directory.to_string();
    let update = RecordUpdate::default().delete::<PlacementRule>(&name, Condition::Present);
    let update = update.put(&name, &PlacementCheck::default(), Condition::Any).audited(Action::UnsetPlacement, &path);
    match state.propose_for(principal, update.into()).await {
        Err(ClusterError::Operation(OperationError::ConditionFailed { .. })) => {
            let text = text!("{} has no placement rule of its own", Span::path(&path));
            Err(Failure::new(ErrorKind::NotFound, ErrorCode::NoRule, text)
                .remedy(Remedy::list_placement_rules())
                .into())
        }
        result => result.map(drop),
    }
}

/// Checks that a directory can take a rule, and returns its path.
fn check_new(view: &namespace::View, directory: Lin) -> Result<String> {
    if view.attributes(directory)?.kind != FileKind::Directory {
        let message = "only a directory can have a placement rule: set it on the parent".into();
        return Err(Failure { message, ..OperationError::NotDirectory { lin: directory }.into() }.into());
    }
    let rules = view.records::<PlacementRule>()?;
    if rules.len() >= RULES_MAX && rules.iter().all(|rule| rule.name != directory.to_string()) {
        let text = format!("a cluster can have at most {RULES_MAX} placement rules: set one on a common parent");
        return Err(Failure::new(ErrorKind::Conflict, ErrorCode::TooManyRules, text).into());
    }
    report::printable_path(view, directory)
}

fn check_class(view: &namespace::View, class: DiskClass) -> Result<()> {
    if NodeStates::read(view)?.classes().0.values().any(|found| *found == class) {
        return Ok(());
    }
    let text = text!("{}: no disk has the class {}", Span::setting("class"), Span::value(class));
    let remedies = [Remedy::list_disks(), Remedy::add_disk_of_class(class)];
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::RuleUnsatisfiable, text).with_remedies(remedies).into())
}

async fn check_feasible(survey: &Survey, constraint: &Constraint, pools: &[Pool], needs_class: bool) -> Result<()> {
    let existing = pools.iter().find(|pool| pool.constraint == *constraint);
    let pool = existing.or_else(|| pools.iter().find(|pool| pool.id == PoolId::DEFAULT));
    let replicas = pool.map_or(1, |pool| usize::from(pool.replicas));
    let topology = observe(survey).await?;
    let eligible =
        if needs_class { topology.eligible_nodes_with_class(constraint) } else { topology.eligible_nodes(constraint) };
    if eligible >= replicas {
        return Ok(());
    }
    let online = || topology.volumes.values().filter(|volume| volume.space.is_some()).map(|volume| volume.node);
    if constraint.max_distance_us.is_some()
        && online().any(|a| online().any(|b| topology.distances.between(a, b).is_none()))
    {
        let text = "the distances between the nodes have not been measured yet: try again shortly";
        return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::NotMeasured, text).into());
    }
    let list = if constraint.class.is_some() { Remedy::list_disks() } else { Remedy::show_nodes() };
    let text = text!(
        "the rule ({}) cannot be met (replicas: {}, qualifying nodes: {})",
        Span::value(constraint),
        Span::value(replicas),
        Span::value(eligible)
    );
    let remedies = [list, Remedy::add_matching_nodes(), Remedy::allow_best_effort()];
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::RuleUnsatisfiable, text).with_remedies(remedies).into())
}
