//! Compaction: merges runs, so that the cost of a read does not depend on the number of backups
//! (docs/protocols/protection-repository.md#read-cost).
//!
//! The runs that one writer produced for a table have disjoint key ranges and count as one *sequence*. When a table has
//! too many sequences, the smallest are merged, as in the universal compaction of RocksDB, until the next is much
//! larger than the result. Every row is kept; only prune removes any. A crash leaves only unreferenced runs.

use std::collections::BTreeMap;

use crate::repository::backup::RunSet;
use crate::tables::rows::{BlockRow, EntryRow, ExtentRow, InodeRow, ObjectRow, Row};
use crate::tables::run::TableWriter;
use crate::{CoalesceContext, Result, RunOptions, RunReference, Writer};

/// Sequences per table that compaction leaves. A lookup costs a request for each, and one for the newest backup's.
const SEQUENCES_MAX: usize = 5;
/// A sequence joins a merge unless it is this many times larger than the rest. In simulations, 4 rewrites a row about
/// 10 times in 2,000 backups, and 30 times in 30,000.
const SIZE_RATIO: u64 = 4;
/// Sequence numbers set aside for the runs of a merge that fails.
const ATTEMPT_RUNS_MAX: u64 = 1 << 14;

/// Merges the runs of each table that has too many, and returns the new list. New runs are numbered from
/// `writer.sequence`. Damaged runs are left as they are.
pub async fn compact(
    context: CoalesceContext<'_>,
    writer: Writer,
    mut runs: Vec<RunReference>,
    options: RunOptions,
) -> Result<Vec<RunReference>> {
    compact_table::<InodeRow>(&context, writer, &mut runs, options).await?;
    compact_table::<EntryRow>(&context, writer, &mut runs, options).await?;
    compact_table::<ExtentRow>(&context, writer, &mut runs, options).await?;
    compact_table::<BlockRow>(&context, writer, &mut runs, options).await?;
    compact_table::<ObjectRow>(&context, writer, &mut runs, options).await?;
    Ok(runs)
}

async fn compact_table<R: Row>(
    context: &CoalesceContext<'_>,
    mut writer: Writer,
    runs: &mut Vec<RunReference>,
    options: RunOptions,
) -> Result<()> {
    let mut sequences = sequences(runs.iter().filter(|run| run.table == R::TABLE));
    while sequences.len() > SEQUENCES_MAX {
        let sizes: Vec<u64> = sequences.iter().map(|sequence| rows(sequence)).collect();
        let inputs: Vec<RunReference> = sequences.iter().take(inputs_count(&sizes)).flatten().copied().collect();
        let output = TableWriter::<R>::new(context, writer, options);
        let error = match Box::pin(merge(RunSet::new(&context.shared(), inputs.clone()), output)).await {
            Ok(merged) => {
                runs.retain(|run| !inputs.contains(run));
                runs.extend(merged);
                break;
            }
            Err(error) => error,
        };
        let is_damaged =
            |run: &RunReference| error.finding().is_some_and(|(name, _)| name.ends_with(&run.name().to_string()));
        let Some(damaged) = sequences.iter().position(|sequence| sequence.iter().any(is_damaged)) else {
            return Err(error);
        };
        sequences.remove(damaged);
        // The failed attempt may have used some names.
        writer.sequence += ATTEMPT_RUNS_MAX;
    }
    Ok(())
}

/// Groups runs into sequences, smallest first.
fn sequences<'a>(runs: impl Iterator<Item = &'a RunReference>) -> Vec<Vec<RunReference>> {
    let mut by_writer = BTreeMap::<_, Vec<RunReference>>::new();
    for run in runs {
        by_writer.entry((run.writer.with_sequence(0), run.level)).or_default().push(*run);
    }
    let mut sequences: Vec<_> = by_writer.into_values().collect();
    sequences.sort_by_key(|sequence| rows(sequence));
    sequences
}

fn rows(sequence: &[RunReference]) -> u64 {
    sequence.iter().map(|run| run.rows).sum()
}

/// Returns how many of the sequences to merge, given their sizes in ascending order.
fn inputs_count(sizes: &[u64]) -> usize {
    let required = (sizes.len() + 1).saturating_sub(SEQUENCES_MAX);
    let mut total = 0;
    let is_input = |(index, size): &(usize, &u64)| {
        let is_input = *index < required || **size <= total * SIZE_RATIO;
        total += **size;
        is_input
    };
    sizes.iter().enumerate().take_while(is_input).count()
}

async fn merge<R: Row>(inputs: RunSet, mut output: TableWriter<'_, R>) -> Result<Vec<RunReference>> {
    let mut rows = inputs.scan().await?;
    while let Some(row) = rows.next().await? {
        output.push(row).await?;
    }
    output.finish().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_rewritten_few_times() {
        let mut sizes = vec![1_000_000];
        let mut written = 0;
        for _ in 0..10_000 {
            sizes.sort_unstable();
            if sizes.len() > SEQUENCES_MAX {
                let merged: u64 = sizes.drain(..inputs_count(&sizes)).sum();
                written += merged;
                sizes.push(merged);
            }
            assert!(sizes.len() <= SEQUENCES_MAX);
            sizes.push(10);
        }
        assert!(written < 25 * 10 * 10_000, "{written} rows written");
    }
}
