//! Checks a request to change the erasure coding of a pool, or to give it more replicas.

use placement::Topology;
use types::problem::{Remedy, Span};
use types::{ErasurePolicy, ErasureScheme, ErrorKind, Pool, text};
use wire::{ErrorCode, Failure, v1};

use super::batch::BATCH_BYTES;
use crate::Result;
use crate::balance::{invalid_setting, observe};
use crate::net::Survey;

const AFTER_SECONDS_MAX: u64 = 3650 * 86_400;

/// Returns the policy that a pool has after the request; `None` is off. Rejects a change that lacks nodes or space.
pub async fn requested_policy(
    survey: &Survey,
    pool: &Pool,
    request: &v1::UpdatePoolRequest,
) -> Result<Option<ErasurePolicy>> {
    let before = pool.erasure;
    let scheme = match request.erasure.as_deref() {
        None => before.map(|policy| policy.scheme),
        Some("off") => None,
        Some(text) => Some(text.parse::<ErasureScheme>().map_err(|error| invalid_setting(&error.to_string()))?),
    };
    let replicas = request.replicas.map_or(pool.replicas, |count| count.try_into().unwrap_or(u16::MAX));
    let changed = Pool { replicas, ..pool.clone() };
    if scheme != before.map(|policy| policy.scheme) {
        check_conversion(&observe(survey).await?, &changed, scheme)?;
    } else if changed.replicas > pool.replicas {
        check_space(&observe(survey).await?, &changed, scheme, &format!("{} replicas", changed.replicas))?;
    }
    let Some(scheme) = scheme else {
        if request.erasure_after.is_some() || request.erasure_without_backup == Some(true) {
            return Err(Failure::new(
                ErrorKind::InvalidRequest,
                ErrorCode::BadPoolSetting,
                text!("these options need erasure coding: add a scheme, such as {} 4+2", Span::setting("erasure")),
            )
            .into());
        }
        return Ok(None);
    };
    let after_seconds = request.erasure_after.map(wire::whole_seconds).or(before.map(|policy| policy.after_seconds));
    let after_seconds = after_seconds.unwrap_or(ErasurePolicy::AFTER_SECONDS);
    if after_seconds > AFTER_SECONDS_MAX {
        return Err(invalid_setting("the time until erasure coding must be at most 3650d"));
    }
    // The consent to go without a backup was given for one scheme.
    let unchanged = before.filter(|policy| policy.scheme == scheme);
    let without_backup = request.erasure_without_backup.or(unchanged.map(|policy| policy.without_backup));
    Ok(Some(ErasurePolicy { scheme, after_seconds, without_backup: without_backup.unwrap_or_default() }))
}

fn check_conversion(topology: &Topology, pool: &Pool, scheme: Option<ErasureScheme>) -> Result<(), Failure> {
    let nodes = topology.eligible_nodes_with_class(&pool.constraint);
    if let Some(scheme) = scheme.filter(|scheme| nodes < usize::from(scheme.shards())) {
        return Err(unplaceable(pool, scheme, nodes));
    }
    check_space(topology, pool, scheme, &scheme.map_or_else(|| "replicas".to_owned(), |scheme| scheme.to_string()))
}

/// `target` describes the new setting, for the error.
fn check_space(topology: &Topology, pool: &Pool, scheme: Option<ErasureScheme>, target: &str) -> Result<(), Failure> {
    let deficit = topology.deficit(pool, scheme, BATCH_BYTES);
    if deficit == 0 {
        return Ok(());
    }
    let advice = if topology.is_held { Remedy::list_holds() } else { Remedy::free_space() };
    let text = text!(
        "converting pool {} to {} needs at least {} MiB more than its online disks have",
        Span::pool(pool.name()),
        Span::value(target),
        Span::value(deficit.div_ceil(1 << 20))
    );
    Err(Failure::new(ErrorKind::NoSpace, ErrorCode::NoSpace, text).with_remedies([Remedy::add_disk(), advice]))
}

fn unplaceable(pool: &Pool, scheme: ErasureScheme, nodes: usize) -> Failure {
    let advice = match nodes {
        0..3 => "add nodes".to_owned(),
        3 => "add nodes, or choose 2+1".to_owned(),
        _ => format!("add nodes, or choose {}+2", (nodes - 2).min(8)),
    };
    let text = format!(
        "erasure coding {scheme} needs {} nodes, one for each shard, but pool {} has {nodes}: {advice}",
        scheme.shards(),
        pool.name()
    );
    Failure::new(ErrorKind::Conflict, ErrorCode::SchemeUnsatisfiable, text)
}
