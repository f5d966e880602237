//! Merging table rows from runs, object footers and spill files.

use std::cmp::Ordering;

use types::Epoch;

use crate::format::object::FooterCursor;
use crate::sort::{Merge, Source, SpillReader};
use crate::tables::rows::{ObjectNumber, Row};
use crate::tables::run::RunCursor;
use crate::{RepoError, Result};

/// A merge of rows, ordered by key, `from` and `seq`.
pub(crate) type RowMerge<R> = Merge<RowSource<R>>;

/// A sorted input of a [`RowMerge`].
pub(crate) enum RowSource<R> {
    Run(RunCursor<R>),
    Footer(Box<NumberedFooter<R>>),
    Spilled(Box<SpillReader<R>>),
    Memory(std::vec::IntoIter<R>),
}

/// A footer's rows, with local object numbers translated to global ones.
pub(crate) struct NumberedFooter<R> {
    pub(crate) cursor: FooterCursor<R>,
    pub(crate) number: ObjectNumber,
    /// Global numbers for the footer's local numbers 1, 2, …
    pub(crate) references: Vec<ObjectNumber>,
    /// Replaces the epoch of the rows.
    pub(crate) from: Option<Epoch>,
}

impl<R: Row> Source for RowSource<R> {
    type Item = R;
    type Error = RepoError;

    fn compare(a: &R, b: &R) -> Ordering {
        (a.key(), a.version()).cmp(&(b.key(), b.version()))
    }

    async fn next(&mut self) -> Result<Option<R>> {
        match self {
            Self::Run(rows) => rows.next().await,
            Self::Footer(footer) => footer.next().await,
            Self::Spilled(rows) => Ok(rows.next().await?),
            Self::Memory(rows) => Ok(rows.next()),
        }
    }
}

impl<R: Row> NumberedFooter<R> {
    async fn next(&mut self) -> Result<Option<R>> {
        let Some(mut row) = self.cursor.next().await? else { return Ok(None) };
        if let Some((from, seq)) = row.version_mut() {
            *from = self.from.unwrap_or(*from);
            *seq = self.number;
        }
        if let Some(location) = row.location_mut() {
            let number = location.object;
            let unknown = || RepoError::UnknownObject { name: self.cursor.reader.name.clone(), number };
            location.object = self.global(number).ok_or_else(unknown)?;
        }
        Ok(Some(row))
    }

    fn global(&self, number: ObjectNumber) -> Option<ObjectNumber> {
        match number {
            ObjectNumber::OWN => Some(self.number),
            _ if number.is_local() => self.references.get(usize::try_from(number.0.checked_sub(1)?).ok()?).copied(),
            _ => Some(number),
        }
    }
}

impl<R: Row> RowMerge<R> {
    /// Returns the last row of the next key and epoch. A work unit that ran twice leaves duplicate rows in two objects.
    pub(crate) async fn next_deduplicated(&mut self) -> Result<Option<R>> {
        while let Some(row) = self.next().await? {
            if self.peek().is_none_or(|next| next.key() != row.key() || Row::from(next) != Row::from(&row)) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}
