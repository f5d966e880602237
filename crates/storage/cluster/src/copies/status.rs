//! Reports how many copies are current and how far they are behind, and warns of one that nothing has succeeded.

use std::time::Duration;

use control::hold::{Cause, Hold};
use namespace::View;
use types::problem::Span;
use types::text;
use wire::{AlertCode, v1};

use super::{Appointment, Appointments, Phase};
use crate::Result;
use crate::net::node_id;

/// Adds the copies to the survival of a status that covers all nodes, and the alerts about them. Performs blocking I/O.
pub(crate) fn assess(status: &mut v1::ClusterStatus, view: &View) -> Result<()> {
    let record = Appointments::read(view)?;
    let lag = |copy: &Appointment| Duration::try_from(working_volume(&status.nodes, copy)?.1.metadata_copy_lag?).ok();
    let lags: Vec<Duration> = record.current().filter_map(lag).collect();
    if let Some(survival) = &mut status.survival {
        survival.metadata_copies = u32::try_from(lags.len()).unwrap_or(u32::MAX);
        survival.metadata_copy_lag = lags.into_iter().max().map(wire::duration_message);
    }
    // A failed disk, a node that is down and reverted metadata have alerts of their own. Any hold may keep one former copy.
    let wanted = if Hold::widest(view)?.is_some() { 1 } else { 2 };
    if record.volumes().count() >= wanted || Cause::MetadataReverted.is_held(view)? {
        return Ok(());
    }
    for copy in &record.copies {
        if let Phase::Retired { reason } = &copy.phase
            && let Some((name, volume)) = working_volume(&status.nodes, copy)
        {
            let summary = text!(
                "Disk {} of node {} has no current copy of the metadata: {}.",
                Span::disk(&volume.dir),
                Span::node(name),
                Span::detail(reason)
            );
            let alert = AlertCode::MetadataNotCopied.alert(name, summary);
            status.alerts.push(alert);
            break;
        }
    }
    Ok(())
}

/// Returns the name of a copy's node and the status of its volume, if both work.
fn working_volume<'a>(nodes: &'a [v1::NodeStatus], copy: &Appointment) -> Option<(&'a str, &'a v1::VolumeStatus)> {
    let status = nodes.iter().find(|status| status.reachable && node_id(status) == copy.node)?;
    let id = copy.volume.to_string();
    let volume = status.volumes.iter().find(|volume| volume.volume == id)?;
    status.failed_volumes.iter().all(|failed| failed.volume != id).then_some((&status.node.as_ref()?.name, volume))
}
