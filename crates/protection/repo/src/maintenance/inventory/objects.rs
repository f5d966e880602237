//! Compares the `objects` table with the upload objects at the site.

use std::collections::BTreeMap;
use std::ops::Range;

use site::LIST_LIMIT_MAX;

use super::{Inventory, Rewrite, UploadDates};
use crate::error::unless_damaged;
use crate::mirror::Damage;
use crate::requests::{REQUESTS_MAX, check_size, try_all};
use crate::{ObjectNumber, ObjectReader, ObjectRow, Presence, Result, Table};

/// Rows that are compared with listings at a time: about 50 MiB.
const COMPARED_MAX: usize = 250_000;
/// The number of newest objects in a sample.
const SAMPLE_NEWEST: u64 = 1000;
/// The number of older objects in a sample.
const SAMPLE_OLDER: u64 = 2048;

/// The result of [`Inventory::list_objects`].
#[derive(Debug, Default)]
pub struct ObjectListing {
    /// The number of objects compared.
    pub objects: u64,
    /// Their total size in bytes.
    pub bytes: u64,
    /// The number of those in an offline storage class.
    pub archived: u64,
    /// The largest of their numbers.
    pub last: ObjectNumber,
    /// Those that are missing or have the wrong size.
    pub lost: BTreeMap<ObjectNumber, Damage>,
    /// The others that have been written again, oldest first, unless they are archived.
    pub rewritten: Vec<Rewrite>,
}

impl Inventory {
    /// Compares all objects with a listing, at one request per thousand.
    pub async fn list_objects(&self, dates: &UploadDates) -> Result<ObjectListing> {
        let mut scan = self.scan::<ObjectRow>().await?;
        let mut listing = ObjectListing::default();
        let mut rows = Vec::new();
        while let Some(row) = scan.next().await? {
            listing.objects += 1;
            listing.bytes += row.size;
            listing.last = row.number;
            rows.push(row);
            if rows.len() == COMPARED_MAX {
                self.compare(std::mem::take(&mut rows), dates, &mut listing).await?;
            }
        }
        self.compare(rows, dates, &mut listing).await?;
        listing.rewritten.sort_unstable();
        Ok(listing)
    }

    /// Returns the lost objects among the newest ones and a range of the others. Consecutive `turn`s cover all ranges.
    pub(crate) async fn sample_objects(&self, turn: u64) -> Result<Vec<ObjectNumber>> {
        let total: u64 = self.runs().iter().filter(|run| run.table == Table::Objects).map(|run| run.rows).sum();
        let older = total.saturating_sub(SAMPLE_NEWEST);
        let start = turn % older.div_ceil(SAMPLE_OLDER).max(1) * SAMPLE_OLDER;
        let mut rows = self.objects_at(start..older.min(start + SAMPLE_OLDER)).await?;
        rows.extend(self.objects_at(older..total).await?);
        let mut listing = ObjectListing::default();
        let page = self.shared.site.page_max();
        if page > LIST_LIMIT_MAX && total > 8 * SAMPLE_OLDER {
            // A directory or an unordered store reads all names for any listing.
            let step = rows.len().div_ceil(REQUESTS_MAX).max(1);
            listing.lost.extend(self.lost_among(rows.into_iter().rev().step_by(step).collect()).await?);
        } else {
            self.compare(rows, &UploadDates::default(), &mut listing).await?;
        }
        Ok(listing.lost.into_keys().collect())
    }

    /// Reads rows of `objects` by their positions, counted through the runs from the oldest. Skips damaged runs.
    async fn objects_at(&self, positions: Range<u64>) -> Result<Vec<ObjectRow>> {
        let mut runs: Vec<_> = self.runs().iter().filter(|run| run.table == Table::Objects).copied().collect();
        runs.sort_by_key(|run| run.keys.1);
        let mut reads = Vec::new();
        let mut first = 0;
        for run in runs {
            let within = positions.start.saturating_sub(first)..positions.end.saturating_sub(first).min(run.rows);
            first += run.rows;
            if !within.is_empty() {
                let read = async move { self.runs.reader(&run).await?.rows_at::<ObjectRow>(within).await };
                reads.push(async move { unless_damaged(Box::pin(read).await) });
            }
        }
        Ok(try_all(reads).await?.into_iter().flatten().flatten().collect())
    }

    /// Adds the lost, archived and rewritten objects among `rows` to `listing`.
    async fn compare(&self, mut rows: Vec<ObjectRow>, dates: &UploadDates, listing: &mut ObjectListing) -> Result<()> {
        let sizes = rows.iter().map(|row| (row.writer, row.size)).collect();
        let Presence { unlisted, archived, recent } =
            Presence::with_dates_after(&self.shared.site, sizes, dates.floor()).await?;
        for row in &rows {
            let date = recent.get(&row.writer).filter(|date| dates.is_object_rewritten(row.number, **date));
            listing.rewritten.extend(date.map(|&date| Rewrite { date, number: row.number, size: row.size }));
        }
        rows.retain(|row| unlisted.contains(&row.writer));
        listing.archived += archived.len() as u64;
        listing.lost.extend(self.lost_among(rows).await?);
        Ok(())
    }

    /// Returns whether an object is in the table and exists with its recorded size.
    pub async fn has_object(&self, number: ObjectNumber) -> Result<bool> {
        let Some(Some(row)) = unless_damaged(self.runs.object(number).await)? else { return Ok(false) };
        Ok(self.lost_among(vec![row]).await?.is_empty())
    }

    /// Reads an object, and returns its damage if it fails its CRCs or its hash.
    pub async fn read_object(&self, row: &ObjectRow) -> Result<Option<Damage>> {
        let read = async {
            let reader = ObjectReader::open_sized(&self.shared.site, row.writer, self.shared.id, row.size, 0).await?;
            reader.check_hash(row.hash).await
        };
        damage(row, Box::pin(read).await)
    }

    async fn lost_among(&self, rows: Vec<ObjectRow>) -> Result<Vec<(ObjectNumber, Damage)>> {
        let confirm = |row: ObjectRow| async move {
            let result = check_size(&self.shared.site, &row.name(), row.size, "the objects table").await;
            damage(&row, result).map(|damage| Some((row.number, damage?)))
        };
        Ok(try_all(rows.into_iter().map(confirm).collect()).await?.into_iter().flatten().collect())
    }
}

/// Separates the damage of an object from a failure to reach it.
fn damage(row: &ObjectRow, result: Result<()>) -> Result<Option<Damage>> {
    match result {
        Err(error) if error.is_damage() => Ok(Some(Damage::new(&row.name(), &error, false))),
        result => result.map(|()| None),
    }
}
