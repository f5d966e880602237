//! Journals: the changes between backups (docs/protocols/protection-backups.md#continuous-backup).
//!
//! A journal starts at a backup, its *anchor*, and has one [`entry`] for each interval in which the set changed. An entry
//! lists ordinary upload objects, and holds the hash of its predecessor. Its name has its number and time, so a listing
//! shows all recovery points. Reading one means to verify the chain up to it, and to [`replay`] the objects' rows over
//! the anchor.

mod entry;
mod replay;
mod tail;

pub use entry::JournalEntry;
pub(crate) use entry::{OpenedEntry, VERSION};
pub(crate) use replay::{OVERLAY_EPOCH, Overlay};
pub use tail::JournalCursor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::Timestamp;

use crate::mirror::{self, DamageLog, Sizes};
use crate::names::{Interval, JOURNAL_PREFIX, JournalId, Name};
use crate::repository::Shared;
use crate::repository::verify::Verifier;
use crate::requests::{REQUESTS_MAX, try_all};
use crate::{BackupInfo, Manifest, ObjectSummary, RepoError, Repository, Result};

/// Entries that are read before they are added to a chain.
const BATCH: usize = 8 * REQUESTS_MAX;

/// The retained journals of a repository, as one listing showed them.
#[derive(Debug)]
pub struct Journals {
    shared: Arc<Shared>,
    /// The retained backups, oldest first.
    backups: Vec<BackupInfo>,
    /// Sorted by journal and number.
    intervals: Vec<Interval>,
    /// The last entries of journals, if they have only one copy. The other may be in flight.
    incomplete: Vec<Interval>,
    /// The entries that lack a copy, or whose copies differ in size.
    uneven: Vec<Interval>,
}

/// The entries of a journal from the first up to some interval, verified and without a gap.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    /// The newest entry, without its objects.
    pub last: JournalEntry,
    /// The objects of all entries in order, each with the number of its entry.
    pub(crate) objects: Vec<(u64, ObjectSummary)>,
    length: u64,
    hash: Option<[u8; 32]>,
}

impl Repository {
    /// Lists the journals of the retained backups, at two requests per thousand intervals.
    pub async fn journals(&self) -> Result<Journals> {
        let shown: BTreeSet<_> = self.backups().iter().map(|backup| backup.epoch).collect();
        let mut manifest = self.manifest().clone();
        manifest.backups.retain(|backup| shown.contains(&backup.epoch));
        Journals::list(Arc::clone(&self.shared), &manifest).await
    }
}

impl Journals {
    pub(crate) async fn list(shared: Arc<Shared>, manifest: &Manifest) -> Result<Self> {
        let names = mirror::list(&shared.site, JOURNAL_PREFIX).await?;
        Ok(Self::of(shared, manifest, &names))
    }

    fn of(shared: Arc<Shared>, manifest: &Manifest, names: &Sizes) -> Self {
        let anchors = manifest.anchors();
        let retained = |name: &String| match name.parse::<Name>() {
            Ok(Name::Journal(interval)) if anchors.contains(&interval.journal.anchor) => Some(interval),
            _ => None,
        };
        let intervals = names.keys().filter_map(retained).collect();
        let uneven = names.iter().filter(|(_, [primary, mirror])| primary != mirror);
        let uneven = uneven.filter_map(|(name, _)| retained(name)).collect();
        let mut journals =
            Self { shared, backups: manifest.backups.clone(), intervals, incomplete: Vec::new(), uneven };
        let is_whole = |tail: Interval| matches!(names.get(&Name::Journal(tail).to_string()), Some([Some(_), Some(_)]));
        journals.incomplete = journals.tails().into_iter().filter(|tail| !is_whole(*tail)).collect();
        journals
    }

    /// Returns all intervals, sorted by journal and number. They have not been authenticated.
    pub fn intervals(&self) -> &[Interval] {
        &self.intervals
    }

    /// Returns the backup that a journal starts at.
    pub fn anchor(&self, journal: JournalId) -> Option<&BackupInfo> {
        self.backups.iter().find(|backup| backup.epoch == journal.anchor)
    }

    /// Returns the last interval of each journal.
    pub fn tails(&self) -> Vec<Interval> {
        self.chains().filter_map(<[_]>::last).copied().collect()
    }

    /// Returns the last interval that a verification reads of a journal: the one with the number `limit`, or `tail` if the
    /// listing shows damage.
    pub(crate) fn last_to_verify(&self, tail: Interval, limit: u64) -> Option<Interval> {
        let chain = self.chains().find(|chain| chain.last() == Some(&tail))?;
        let is_uneven = |entry: &Interval| entry.journal == tail.journal && !self.incomplete.contains(entry);
        let is_suspect =
            !chain.iter().map(|entry| entry.number).eq(1..=tail.number) || self.uneven.iter().any(is_uneven);
        chain.iter().rfind(|entry| is_suspect || entry.number <= limit).copied()
    }

    /// Returns the newest interval of a backup's policy that is later than the backup, but not later than `until`. It may
    /// belong to an earlier anchor, whose journal continues while the next backup runs.
    ///
    /// # Errors
    /// [`RepoError::JournalGap`] if an entry that is missing from the listing could be the answer.
    pub fn newest(&self, backup: &BackupInfo, until: Option<Timestamp>) -> Result<Option<Interval>> {
        // A cluster that was fenced before the backup may have gone on for one more interval.
        let generation = backup.commit.parse::<Name>().ok().and_then(|name| name.writer()).map(|of| of.generation);
        // Times on either side of a backup of uncertain date cannot be compared.
        let mut anchors = Vec::new();
        let up_to_backup = self.backups.iter().rev().skip_while(|anchor| anchor.epoch != backup.epoch);
        for anchor in up_to_backup.filter(|anchor| anchor.policy == backup.policy) {
            anchors.push(anchor.epoch);
            if anchor.circumstances.is_time_uncertain {
                break;
            }
        }
        let is_candidate = |chain: &&[Interval]| {
            chain.first().is_some_and(|Interval { journal, .. }| {
                Some(journal.generation) >= generation && anchors.contains(&journal.anchor)
            })
        };
        // Cluster time stands still while the wall clock is behind it (docs/protocols/storage-cluster.md#cluster-time),
        // so times may be equal.
        let is_in_range = |interval: &&Interval| {
            (interval.time > backup.snapshot_time || interval.journal.anchor == backup.epoch)
                && until.is_none_or(|until| interval.time <= until)
        };
        let candidates = self.chains().filter(is_candidate).flatten().filter(is_in_range);
        // Not by time, which may have been set back.
        let newest = candidates.max_by_key(|interval| (interval.journal, interval.number)).copied();
        let intact = newest.map_or(backup.snapshot_time, |interval| interval.time);
        for chain in self.chains().filter(is_candidate) {
            let mut number = 0;
            let mut time = intact;
            for next in chain {
                if next.number - 1 > number && time < until.map_or(next.time, |until| until.min(next.time)) {
                    return Err(gap(next.journal, number + 1, "missing".to_owned(), intact));
                }
                (number, time) = (next.number, next.time.max(intact));
            }
        }
        Ok(newest)
    }

    /// Reads and verifies the entries of a journal up to `interval`.
    ///
    /// # Errors
    /// [`RepoError::JournalGap`], or a site request failed.
    pub async fn read(&self, interval: Interval) -> Result<Chain> {
        self.read_with(interval, None).await
    }

    /// Like [`Self::read`]. With a verifier, both copies of each entry are read.
    pub(crate) async fn read_with(&self, last: Interval, verifier: Option<Verifier<'_>>) -> Result<Chain> {
        self.read_from(Chain::default(), last, verifier).await
    }

    /// Extends `chain` up to `last`.
    async fn read_from(&self, mut chain: Chain, last: Interval, verifier: Option<Verifier<'_>>) -> Result<Chain> {
        let wanted = |interval: &&Interval| interval.journal == last.journal && interval.number <= last.number;
        let intervals: Vec<Interval> = self.intervals.iter().filter(wanted).copied().collect();
        let mut reason = None;
        for batch in intervals.chunks(BATCH) {
            let entries = try_all(batch.iter().map(|interval| self.entry(*interval, verifier)).collect()).await?;
            for (interval, read) in batch.iter().zip(entries) {
                match read {
                    // After a gap, or a stray name with the number of an entry.
                    _ if interval.number != chain.length + 1 => {}
                    Ok((entry, hash)) if entry.parent == chain.hash => {
                        chain.push(entry, hash);
                        if *interval == last {
                            return Ok(chain);
                        }
                        reason = None;
                    }
                    Ok(_) => reason = Some("it does not follow the previous entry".to_owned()),
                    Err(damage) => reason = Some(damage),
                }
            }
        }
        let number = last.number.min(chain.length + 1);
        Err(self.gap_before(last, number, reason.unwrap_or_else(|| "missing".to_owned())))
    }

    /// Reads an entry. The outer error is a site failure; the inner one describes why no copy is usable.
    async fn entry(&self, interval: Interval, verifier: Option<Verifier<'_>>) -> Result<Result<OpenedEntry, String>> {
        let shared @ Shared { site, damage, .. } = &*self.shared;
        let name = &Name::Journal(interval).to_string();
        let read = |copy: String| async move { JournalEntry::open(shared, name, &mirror::get(site, &copy).await?) };
        let read = match verifier {
            _ if self.incomplete.contains(&interval) => {
                mirror::read_either(site, name, &DamageLog::default(), read).await
            }
            Some(verifier) => verifier.journal_entry(name.clone()).await,
            None => mirror::read_either(site, name, damage, read).await,
        };
        match read {
            Err(error) if error.is_damage() => Ok(Err(error.reason())),
            read => read.map(Ok),
        }
    }

    /// Returns the error for a read of `wanted` that entry `number` of its journal prevents.
    fn gap_before(&self, wanted: Interval, number: u64, reason: String) -> RepoError {
        let policy = self.anchor(wanted.journal).map(|anchor| &anchor.policy);
        let is_usable = |interval: &&Interval| {
            (interval.journal != wanted.journal || interval.number < number)
                && self.anchor(interval.journal).map(|anchor| &anchor.policy) == policy
        };
        let backups = self.backups.iter().filter(|backup| Some(&backup.policy) == policy);
        let times = self.intervals.iter().filter(is_usable).map(|interval| interval.time);
        let intact = times.chain(backups.map(|backup| backup.snapshot_time)).filter(|time| *time < wanted.time).max();
        gap(wanted.journal, number, reason, intact.unwrap_or_default())
    }

    fn chains(&self) -> impl Iterator<Item = &[Interval]> {
        self.intervals.chunk_by(|first, second| first.journal == second.journal)
    }
}

fn gap(journal: JournalId, number: u64, reason: String, intact: Timestamp) -> RepoError {
    RepoError::JournalGap { name: format!("interval {number} after backup {}", journal.anchor), number, reason, intact }
}

impl Chain {
    /// Returns the sizes in bytes of the objects that a replay reads, by name.
    pub fn objects(&self) -> BTreeMap<String, u64> {
        self.objects.iter().map(|(_, object)| (object.name().to_string(), object.size)).collect()
    }

    fn push(&mut self, mut entry: JournalEntry, hash: [u8; 32]) {
        let number = self.length + 1;
        self.objects.extend(std::mem::take(&mut entry.objects).into_iter().map(|object| (number, object)));
        (self.last, self.length, self.hash) = (entry, number, Some(hash));
    }
}
