//! Iterates over a table's row versions, each with the backups in which it is visible.

use super::timeline::{Span, Timeline};
use crate::Result;
use crate::tables::merge::RowMerge;
use crate::tables::rows::{Row, Version};

/// A version, possibly a tombstone, that is visible in at least one backup.
pub(crate) struct Visible<R> {
    pub(crate) row: R,
    pub(crate) span: Span,
}

/// Scans a table once for all backups, in key order.
pub(crate) struct Versions<'a, R: Row> {
    merge: RowMerge<R>,
    timeline: &'a Timeline<'a>,
    next: Option<Visible<R>>,
    rows: u64,
}

impl<'a, R: Version> Versions<'a, R> {
    pub(crate) async fn new(merge: RowMerge<R>, timeline: &'a Timeline<'a>) -> Result<Self> {
        let mut versions = Self { merge, timeline, next: None, rows: 0 };
        versions.advance().await?;
        Ok(versions)
    }

    pub(crate) fn peek(&self) -> Option<&R> {
        self.next.as_ref().map(|visible| &visible.row)
    }

    /// Consumes the next version if it satisfies the predicate.
    pub(crate) async fn next_if(&mut self, predicate: impl FnOnce(&R) -> bool) -> Result<Option<Visible<R>>> {
        if !self.peek().is_some_and(predicate) {
            return Ok(None);
        }
        let taken = self.next.take();
        self.advance().await?;
        Ok(taken)
    }

    /// Returns the number of rows read.
    pub(crate) const fn rows(&self) -> u64 {
        self.rows
    }

    async fn advance(&mut self) -> Result<()> {
        while let Some(row) = self.merge.next().await? {
            self.rows += 1;
            self.skip_voided(&row).await?;
            let next = self.merge.peek().filter(|next| next.key() == row.key()).map(Row::from);
            let span = self.timeline.span(row.set(), Row::from(&row), next);
            if let Some(span) = span.filter(|_| !self.timeline.is_void(Row::from(&row))) {
                self.next = Some(Visible { row, span });
                break;
            }
        }
        Ok(())
    }

    /// Skips the following voided versions of the same key, which must not end the span of `row`.
    async fn skip_voided(&mut self, row: &R) -> Result<()> {
        let timeline = self.timeline;
        let is_void = |next: &R| timeline.is_void(Row::from(next)) && next.key() == row.key();
        while self.merge.peek().is_some_and(is_void) {
            self.merge.next().await?;
            self.rows += 1;
        }
        Ok(())
    }
}
