//! The job that defragments a file or tree on request. Another attempt finds little to do in what is done.

use std::collections::BTreeSet;

use control::job::{JobError, JobKind, Progress};
use control::optional;
use namespace::{Region, View};
use serde::{Deserialize, Serialize};
use types::{Action, BlockId, FileExtent, FileKind, Lin, Name, Revision, SessionId};
use wire::Failure;
use wire::v1::DefragmentReport;

use super::batch::{Batch, Moves, in_block, length_of};
use super::plan::{Effort, plan};
use super::rewriter::Rewriter;
use super::survey::Survey;
use crate::{ClusterError, Result};

/// The directory entries that are read at a time, and the regions that are examined with one view.
const PAGE: usize = 256;
/// A view is used for no further region once this many extents have been read.
const SURVEYED_MAX: u64 = 65_536;
/// The files with several names that are remembered. On overflow they may be examined again.
const LINKED_MAX: usize = 1 << 20;
/// The attempts to store a batch, each in other placement groups.
const ATTEMPTS: u32 = 3;

/// Merges the short extents of a file or tree and replaces its partly dead blocks, whatever the budgets of the files.
#[derive(Debug, Serialize, Deserialize)]
pub struct Defragment {
    /// The file or directory.
    pub root: Lin,
    /// Where it was when the job started.
    pub path: String,
    /// Whether to report the cost only.
    pub dry_run: bool,
}

impl JobKind for Defragment {
    const NAME: &'static str = "defragment";
    const ACTION: Action = Action::DefragmentFiles;
    const IS_SERIAL: bool = true;

    type Context = Rewriter;
    type Report = DefragmentReport;

    fn subject(&self) -> String {
        self.path.clone()
    }

    fn is_quiet(&self) -> bool {
        self.dry_run
    }

    fn is_partial(report: &DefragmentReport) -> bool {
        report.unreadable_blocks > 0
    }

    async fn run(&self, rewriter: &Rewriter, progress: &Progress) -> Result<DefragmentReport, JobError> {
        Ok(Box::pin(self.defragment(rewriter, progress)).await.map_err(Failure::from)?)
    }
}

impl Defragment {
    async fn defragment(&self, rewriter: &Rewriter, progress: &Progress) -> Result<DefragmentReport> {
        progress.begin(if self.dry_run { "estimating" } else { "rewriting" });
        let mut walk = Walk { unvisited: vec![self.root], ..Walk::default() };
        walk.report.dry_run = self.dry_run;
        let mut batch = Batch::default();
        while !walk.is_finished() {
            let read = move |view: View| {
                let mut walk = walk;
                walk.advance(&view).map(|planned| (planned, walk))
            };
            let planned;
            (planned, walk) = rewriter.state.read(read).await?;
            for Planned { lin, as_of, moves } in planned {
                let mut moves = moves.into_iter();
                batch.fill(lin, as_of, &mut moves);
                while batch.is_full() {
                    self.execute(std::mem::take(&mut batch), rewriter, &mut walk.report).await?;
                    progress.set_bytes(walk.report.rewritten_bytes);
                    batch.fill(lin, as_of, &mut moves);
                }
            }
        }
        self.execute(batch, rewriter, &mut walk.report).await?;
        let has_backups = !rewriter.state.read_local(|view| view.policies()).await?.is_empty();
        let backup_bytes = if has_backups { walk.report.rewritten_bytes } else { 0 };
        Ok(DefragmentReport { backup_bytes, ..walk.report })
    }

    async fn execute(&self, batch: Batch, rewriter: &Rewriter, report: &mut DefragmentReport) -> Result<()> {
        if self.dry_run || batch.files.is_empty() {
            report.rewritten_bytes += batch.bytes;
            report.extents_after += batch.files.iter().map(|file| file.merged_count() as u64).sum::<u64>();
            return Ok(());
        }
        control::hold::require_none(&rewriter.state, "defragmentation").await?;
        let clock = &rewriter.state.clock;
        let earliest_end = clock.now() + rewriter.least_time(&batch);
        let mut sessions = BTreeSet::new();
        let mut attempt = 1;
        loop {
            let mut omissions = Box::pin(rewriter.rewrite(batch.clone())).await?;
            sessions.extend(omissions.session);
            match omissions.failures.pop_first() {
                Some((_, error)) if attempt == ATTEMPTS => return Err(error),
                Some(_) => attempt += 1,
                None => {
                    report.unreadable_blocks += omissions.unreadable.len() as u64;
                    break;
                }
            }
        }
        let found = rewriter.state.read(move |view: View| extents_now(&view, &batch.files)).await?;
        count_result(report, &found, &sessions);
        clock.sleep_until(earliest_end).await;
        Ok(())
    }
}

/// Returns the extents that are now in the ranges of some moves. Blocks.
fn extents_now(view: &View, files: &[Moves]) -> Result<Vec<FileExtent>> {
    let mut found = Vec::new();
    for file in files {
        for run in file.extents.chunk_by(|extent, next| extent.end() == next.offset()) {
            let range = run.first().map_or(0, FileExtent::offset)..run.last().map_or(0, FileExtent::end);
            found.extend(optional(view.extents_in(file.lin, range))?.unwrap_or_default().extents);
        }
    }
    Ok(found)
}

/// Adds those extents to a report. The ones that are not in blocks of `sessions` were unreadable, or written meanwhile.
fn count_result(report: &mut DefragmentReport, found: &[FileExtent], sessions: &BTreeSet<SessionId>) {
    let moved = found.iter().filter_map(in_block).filter(|extent| sessions.contains(&extent.block.session));
    report.rewritten_bytes += moved.map(|extent| u64::from(extent.length)).sum::<u64>();
    report.extents_after += found.len() as u64;
}

/// The moves of one region, in order.
struct Planned {
    lin: Lin,
    as_of: Revision,
    moves: Vec<FileExtent>,
}

/// The position of the job in its tree. Each step reads a new view, so a file that is renamed meanwhile may be missed.
#[derive(Default)]
struct Walk {
    unvisited: Vec<Lin>,
    /// Directories, each with the last name that was listed.
    directories: Vec<(Lin, Option<Name>)>,
    /// The file that is being examined, and the offset to continue at.
    file: Option<(Lin, u64)>,
    /// The files with several names that have been visited.
    linked: BTreeSet<Lin>,
    /// The last file that was counted in the report.
    counted: Option<Lin>,
    /// `extents_after` lacks the extents of the moves that are not in a batch yet.
    report: DefragmentReport,
}

impl Walk {
    const fn is_finished(&self) -> bool {
        self.unvisited.is_empty() && self.directories.is_empty() && self.file.is_none()
    }

    /// Takes a bounded number of steps. Blocks.
    fn advance(&mut self, view: &View) -> Result<Vec<Planned>> {
        let mut planned = Vec::new();
        let limit = self.report.extents_before + SURVEYED_MAX;
        for _ in 0..PAGE {
            if self.report.extents_before >= limit {
                break;
            }
            if let Some((lin, offset)) = self.file.take() {
                planned.extend(self.examine(view, lin, offset)?);
            } else if let Some(lin) = self.unvisited.pop() {
                self.visit(view, lin)?;
            } else if let Some((directory, after)) = self.directories.pop() {
                let entries = optional(view.read_directory(directory, after.as_ref(), PAGE))?.unwrap_or_default();
                let last = entries.last().filter(|_| entries.len() == PAGE);
                self.directories.extend(last.map(|last| (directory, Some(last.name.clone()))));
                self.unvisited.extend(entries.iter().map(|entry| entry.lin));
            }
        }
        Ok(planned)
    }

    fn visit(&mut self, view: &View, lin: Lin) -> Result<()> {
        let Some(attributes) = optional(view.attributes(lin))? else { return Ok(()) };
        if self.linked.len() >= LINKED_MAX {
            self.linked.clear();
        }
        if attributes.kind == FileKind::Directory {
            self.directories.push((lin, None));
        } else if attributes.kind == FileKind::File && (attributes.nlink <= 1 || self.linked.insert(lin)) {
            self.file = Some((lin, 0));
        }
        Ok(())
    }

    /// Plans the rest of the region at `offset`, and finds the next that has data.
    fn examine(&mut self, view: &View, lin: Lin, offset: u64) -> Result<Option<Planned>> {
        let Some(survey) = Survey::read(view, lin, offset, &BTreeSet::new())? else { return Ok(None) };
        let end = survey.range.end;
        let following = view.list_extents(lin, end, 2)?;
        let next = following.extents.iter().map(FileExtent::offset).find(|next| *next >= end).or(following.next);
        self.file = next.map(|next| (lin, Region::at(lin, next).range().start.max(end)));

        let mut moves = plan(&survey, Effort::Requested);
        moves.extend(survey.own_extents().filter(|extent| in_block(extent).is_none()).cloned());
        moves.sort_unstable_by_key(FileExtent::offset);
        moves.dedup_by_key(|extent| extent.offset());
        let extents = survey.own_extents().count();
        self.report.extents_before += extents as u64;
        self.report.extents_after += extents.saturating_sub(moves.len()) as u64;
        if moves.is_empty() {
            return Ok(None);
        }
        let bytes_in = |blocks: &BTreeSet<BlockId>| -> u64 {
            let is_in = |extent: &&FileExtent| in_block(extent).is_some_and(|extent| blocks.contains(&extent.block));
            moves.iter().filter(is_in).map(length_of).sum()
        };
        self.report.unshared_bytes += bytes_in(&survey.shared);
        self.report.snapshot_bytes += bytes_in(&blocks_in_snapshot(view, lin, &survey)?);
        self.report.files += u64::from(self.counted.replace(lin) != Some(lin));
        Ok(Some(Planned { lin, as_of: view.revision(), moves }))
    }
}

/// Returns the blocks that the newest snapshot of a file has in the examined range. An older one can share no others with the head.
fn blocks_in_snapshot(view: &View, lin: Lin, survey: &Survey) -> Result<BTreeSet<BlockId>, ClusterError> {
    let Some(newest) = view.snapshots_covering(lin)?.pop() else { return Ok(BTreeSet::new()) };
    let listed = optional(view.at_covered(newest)?.extents_in(lin, survey.range.clone()))?.unwrap_or_default();
    Ok(listed.extents.iter().filter_map(in_block).map(|extent| extent.block).collect())
}

#[cfg(test)]
mod tests {
    use types::{Digest, Extent, PgId, Tail};

    use super::*;

    fn extent(offset: u64, session: u64) -> FileExtent {
        let (block, digest) = (BlockId { session: SessionId(session), sequence: 0 }, Digest::default());
        let length = 1000;
        FileExtent::Block(Extent { offset, length, block, block_offset: 0, block_length: length, digest, pg: PgId(1) })
    }

    #[test]
    fn report_counts_what_has_not_moved_as_extents_but_not_as_rewritten() {
        let written = FileExtent::Tail(Tail { offset: 2000, bytes: vec![0; 100].into() });
        let mut report = DefragmentReport::default();
        count_result(&mut report, &[extent(0, 2), extent(1000, 1), written], &[SessionId(2)].into());
        assert_eq!((report.rewritten_bytes, report.extents_after), (1000, 3));
    }
}
