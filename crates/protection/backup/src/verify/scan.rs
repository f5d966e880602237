//! Finds the damage in one commit of a repository.
//!
//! Every scan compares all data objects with a listing, which finds missing and truncated ones at one request per
//! thousand. It then reads objects up to its budget, continuing the [`Pass`] of the previous scan, so that every byte is
//! eventually read however small the budget is. Objects that the listing shows as rewritten have a budget of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::job::Progress;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use policy::Timetable;
use repo::mirror::Damage;
use repo::{
    Inventory, JournalFindings, MetadataRepair, ObjectNumber, ObjectRow, RepoError, Rewrite, UploadDates, Watermark,
};
use wire::v1;

use super::Target;
use crate::BackupContext;
use crate::sites::maintenance::open_jobs_at;
use crate::sites::maintenance::tiered::Survey;
use crate::sites::verification::{Checkpoint, Pass, ReadData, Verification};

/// A result whose error is a [`RepoError`], unless it names another.
type Result<T, E = RepoError> = std::result::Result<T, E>;

/// Objects read concurrently, each 8 MiB at a time.
const READS_MAX: usize = 4;
/// Metadata and journal entries each have their own budget: as much as was asked for data, plus this many bytes.
const METADATA_BUDGET: u64 = 256 << 20;
/// The bytes of rewritten objects that a scan reads even with a lower budget. A tool may have rewritten all of them.
const REWRITES_BUDGET_MIN: u64 = 2 << 30;
/// For how long a scan gives way to backups. It must end before the next is due, even during a backup that takes weeks.
const WAIT_MAX: Duration = Duration::from_hours(12);
/// Findings that a report names.
const FINDINGS_MAX: usize = 1000;

/// The result of a scan.
#[derive(Default)]
pub(super) struct Findings {
    pub counts: v1::VerifyReport,
    /// Missing and corrupt data objects.
    pub lost: BTreeMap<ObjectNumber, Damage>,
    pub metadata: Vec<Damage>,
    pub metadata_cursor: String,
    /// The journals. Their damage has been moved to `metadata`.
    pub journals: JournalFindings,
    /// The pass that the next scan continues.
    pub pass: Option<Pass>,
    /// The start of the pass, if this scan completed it.
    pub completed: Option<Checkpoint>,
    /// The data objects that are known to be archived.
    pub archived: u64,
    /// For the next scan.
    pub watermark: Option<Watermark>,
    /// The rewritten data objects that the budget did not cover.
    pub unread_rewrites: usize,
    /// The objects that someone has newly overwritten or, if they have file data, deleted.
    pub overwritten: usize,
    /// The tiered blocks, after healing.
    pub tiered: Survey,
}

impl Findings {
    /// Returns whether all remaining damage was already on record.
    pub fn is_known(&self, record: &Verification) -> bool {
        let is_known = |damage: &Damage| damage.is_repaired || record.damaged_metadata.contains(&damage.to_string());
        self.lost.keys().all(|object| record.lost.contains(object)) && self.metadata.iter().all(is_known)
    }

    /// Returns the report, given the objects that could not be healed.
    pub fn report(&self, unhealed: &BTreeSet<ObjectNumber>) -> v1::VerifyReport {
        let metadata = self.metadata.iter().map(|damage| (damage, damage.is_repaired));
        let objects = self.lost.iter().map(|(object, damage)| (damage, !unhealed.contains(object)));
        let tiered = self.tiered_damage();
        let findings =
            tiered.iter().map(|damage| (damage, false)).chain(metadata).chain(objects).take(FINDINGS_MAX).map(
                |(damage, healed)| v1::VerifyFinding {
                    name: damage.name.clone(),
                    problem: damage.reason.clone(),
                    healed,
                },
            );
        let findings_total = (tiered.len() + self.metadata.len() + self.lost.len()) as u64;
        v1::VerifyReport { findings: findings.collect(), findings_total, ..self.counts.clone() }
    }

    fn tiered_damage(&self) -> Vec<Damage> {
        let Survey { keyless, missing, .. } = self.tiered;
        let causes = [(keyless, "the nodes lack their keys"), (missing, "not in the repository")];
        let damage = |(blocks, reason): (usize, &str)| Damage {
            name: format!("tiered blocks ({blocks})"),
            reason: reason.to_owned(),
            has_intact_copy: false,
            is_repaired: false,
        };
        causes.into_iter().filter(|(blocks, _)| *blocks > 0).map(damage).collect()
    }
}

/// One scan.
pub(super) struct Scan<'a> {
    pub context: &'a BackupContext,
    pub inventory: &'a Inventory,
    pub target: &'a Target,
    pub progress: &'a Progress,
}

impl Scan<'_> {
    pub async fn run(self, read: ReadData) -> Result<Findings> {
        self.progress.begin("checking metadata");
        let record = &self.target.record;
        let budget = read.of(2 * self.inventory.runs().iter().map(|run| run.size).sum::<u64>());
        let allowance = if read == ReadData::NOTHING { 0 } else { METADATA_BUDGET };
        let dates = &Box::pin(self.inventory.upload_dates(record.watermark, self.target.checkpoint.time)).await?;
        let repair = self.inventory.repair_metadata(&record.metadata_cursor, budget.saturating_add(allowance), dates);
        let MetadataRepair { damage: metadata, cursor: metadata_cursor, overwritten } = Box::pin(repair).await?;
        let mut found =
            Findings { metadata, metadata_cursor, overwritten, pass: record.pass.clone(), ..Findings::default() };
        Box::pin(self.objects(read, dates, &mut found)).await?;
        self.progress.begin("checking journals");
        // Journals have a budget of their own, because they expire long before a pass would reach them.
        let budget = if read == ReadData::Percent(100.0) { u64::MAX } else { read.of(found.counts.bytes) };
        let journals =
            self.inventory.verify_journals(&self.target.checksums, budget.saturating_add(allowance), budget, dates);
        found.journals = Box::pin(journals).await?;
        found.metadata.append(&mut found.journals.damage);
        found.overwritten += found.metadata.iter().filter(|damage| damage.is_replaced()).count();
        found.overwritten += found.lost.keys().filter(|object| !record.lost.contains(object)).count();
        Ok(found)
    }

    async fn objects(&self, read: ReadData, dates: &UploadDates, found: &mut Findings) -> Result<()> {
        self.progress.begin("listing objects");
        let listing = Box::pin(self.inventory.list_objects(dates)).await?;
        (found.counts.objects, found.counts.bytes, found.lost) = (listing.objects, listing.bytes, listing.lost);
        let budget = read.of(listing.bytes);
        self.progress.begin_transfer("reading", budget.min(listing.bytes));
        let new =
            || Pass { started: self.target.checkpoint.clone(), next: ObjectNumber(0), last: listing.last, archived: 0 };
        let pass = found.pass.take().filter(|_| budget < listing.bytes).unwrap_or_else(new);
        let rewrites = first_rewrites(&listing.rewritten, budget.max(REWRITES_BUDGET_MIN));
        let mut suspects = self.target.record.lost.clone();
        suspects.extend(rewrites.iter().map(|rewrite| rewrite.number));
        let next = Box::pin(self.read_objects(&pass, budget, &suspects, found)).await?;
        found.watermark =
            dates.watermark(&listing.rewritten, rewrites.len(), listing.last, self.target.checkpoint.time);
        found.unread_rewrites = listing.rewritten.len() - rewrites.len();
        let archived = pass.archived + found.counts.objects_archived;
        // Listings do not show all archive tiers, so only the end of a pass proves that fewer objects are archived.
        let earlier = next.map_or(0, |_| self.target.record.archived_objects);
        found.archived = listing.archived.max(archived).max(earlier);
        match next {
            // The pass has ended, but it must not be reported as having read data that it could not reach.
            None if archived > 0 || (found.counts.objects_read == 0 && !found.lost.is_empty()) => {}
            None => found.completed = Some(pass.started),
            Some(next) => found.pass = Some(Pass { next, archived, ..pass }),
        }
        Ok(())
    }

    /// Reads the next objects of a pass, and the `suspects`: those that have been rewritten, or were corrupt and may have been put
    /// back. Returns the first object that the budget did not cover.
    async fn read_objects(
        &self,
        pass: &Pass,
        mut budget: u64,
        suspects: &BTreeSet<ObjectNumber>,
        found: &mut Findings,
    ) -> Result<Option<ObjectNumber>> {
        let mut rows = self.inventory.scan::<ObjectRow>().await?;
        let mut reads = Vec::new();
        let mut next = None;
        while let Some(row) = rows.next().await? {
            let is_due = (pass.next..=pass.last).contains(&row.number);
            if is_due && budget == 0 {
                next.get_or_insert(row.number);
                if suspects.last() < Some(&row.number) {
                    break;
                }
            }
            let is_wanted = (is_due && budget > 0) || suspects.contains(&row.number);
            if is_wanted && !found.lost.contains_key(&row.number) {
                budget = budget.saturating_sub(if is_due { row.size } else { 0 });
                reads.push(row);
            }
            if reads.len() == READS_MAX {
                self.read(std::mem::take(&mut reads), found).await?;
            }
        }
        self.read(reads, found).await?;
        Ok(next)
    }

    /// Returns whether reading would take limited bandwidth from a backup, and can still wait.
    fn gives_way(&self) -> bool {
        let site = self.target.site.id;
        let now = self.context.now();
        let is_suspect =
            |view: namespace::View| Verification::of(&view, &self.target.site).map(|record| record.suspected.is_some());
        now < self.target.checkpoint.time.plus(WAIT_MAX)
            && self.context.upload_limits(site).limit_at(now) != Timetable::OFF
            && self.context.state.peek(|view| open_jobs_at(&view, site)).is_ok_and(|jobs| !jobs.is_empty())
            && self.context.state.peek(is_suspect).is_ok_and(|is_suspect| !is_suspect)
    }

    async fn read(&self, rows: Vec<ObjectRow>, found: &mut Findings) -> Result<()> {
        // Healing must not wait.
        while !rows.is_empty() && found.lost.is_empty() && self.gives_way() {
            self.context.clock.sleep(Duration::from_secs(1)).await;
        }
        let reads = rows.into_iter().map(|row| async move { (self.inventory.read_object(&row).await, row) });
        let mut reads: FuturesUnordered<_> = reads.collect();
        while let Some((result, row)) = reads.next().await {
            match result {
                Err(error) if error.archived_object().is_some() => found.counts.objects_archived += 1,
                result => {
                    found.lost.extend(result?.map(|damage| (row.number, damage)));
                    found.counts.objects_read += 1;
                    found.counts.bytes_read += row.size;
                }
            }
            self.progress.set_bytes(found.counts.bytes_read);
        }
        Ok(())
    }
}

/// Returns as many of the sorted `rewrites` as fill a budget in bytes, and all that have the same date as the last of those.
fn first_rewrites(rewrites: &[Rewrite], mut budget: u64) -> &[Rewrite] {
    let mut count = 0;
    for same_date in rewrites.chunk_by(|one, next| one.date == next.date) {
        if budget == 0 {
            break;
        }
        budget = budget.saturating_sub(same_date.iter().map(|rewrite| rewrite.size).sum());
        count += same_date.len();
    }
    rewrites.split_at(count).0
}
