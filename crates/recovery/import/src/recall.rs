//! The last stages of an instant recovery, which give the imported blocks their replicas
//! (docs/protocols/protection-backups.md#instant-recovery).
//!
//! Files are recalled in the order of their LINs, which is roughly the order of their data in the repository. Recalling
//! skips what has replicas, so a unit that is repeated downloads nothing twice. The files of a policy that tiers stay in
//! the repository, since they may not fit into the cluster.

use std::collections::BTreeSet;
use std::ops::Range;

use backup::sites::ReadKey;
use cluster::ClusterError;
use namespace::View;
use tiering::Totals;
use types::{Action, Condition, FileKind, Lin, RecordUpdate, SetDefinition, Site};
use wire::{ErrorCode, Failure, v1};

use crate::job::{PathFailure, Report};
use crate::{ImportContext, Result};

/// Inodes that are read from one view.
const PAGE: usize = 1024;

/// Recalls the files in a range of LINs, and reports those whose data the repository has lost.
pub async fn files(context: &ImportContext, mut lins: Range<u64>) -> Result<Report> {
    let mut report = Report::default();
    while !lins.is_empty() {
        let range = lins.clone();
        let (files, next) = context.state.read(move |view| next_files(&view, range)).await?;
        for (lin, reason) in Box::pin(context.tiering.recall_files(files)).await? {
            let path = context.state.read(move |view| tiering::jobs::path(&view, lin)).await?;
            report.fail(&path, PathFailure::Damaged(reason));
        }
        lins.start = next;
    }
    Ok(report)
}

/// Unless a policy tiers, recalls the blocks that only snapshots or clones have, and revokes the read key if none is left.
/// [`files`] has reported any damage.
pub async fn rest(context: &ImportContext, site: &Site) -> Result<()> {
    let state = &context.state;
    if !state.read(|view| tiering_sets(&view)).await?.is_empty() {
        return Ok(());
    }
    let progress = Totals::new(v1::MoveReport::default());
    context.tiering.recall_remaining(&progress, &mut None).await?;
    if state.read(|view| view.tiered_usage()).await?.is_empty() {
        let revoke = RecordUpdate::default().delete::<ReadKey>(&site.repository.to_string(), Condition::Any);
        state.propose(revoke.audited(Action::RevokeReadKey, site.name.clone())).await?;
    }
    Ok(())
}

/// Returns the first files of a range that no policy tiers, and where the rest of the range starts.
fn next_files(view: &View, range: Range<u64>) -> Result<(Vec<Lin>, u64), ClusterError> {
    let lins = view.lins(range.start.checked_sub(1).map(Lin), PAGE)?;
    let next = lins.last().map_or(range.end, |last| last.0 + 1);
    let mut files = BTreeSet::new();
    for lin in lins.into_iter().filter(|lin| range.contains(&lin.0)) {
        files.extend((view.attributes(lin)?.kind == FileKind::File).then_some(lin));
    }
    for definition in tiering_sets(view)? {
        let failed = |error: backup::PlanError| Failure::new(error.kind(), ErrorCode::Tiering, error.to_string());
        for lin in backup::members(view, &definition, files.iter().copied().collect()).map_err(failed)? {
            files.remove(&lin);
        }
    }
    Ok((files.into_iter().collect(), next))
}

fn tiering_sets(view: &View) -> Result<Vec<SetDefinition>, ClusterError> {
    let specs = view.policies()?.into_iter().map(|policy| policy.spec);
    Ok(specs.filter(types::PolicySpec::tiers).map(|spec| spec.definition).collect())
}
