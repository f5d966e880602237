//! Reading only the new entries of a journal, for a reader that has applied the earlier ones
//! (docs/protocols/protection-standby.md#choosing-a-step).

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use types::{Generation, SetId, Timestamp};

use super::{Chain, Journals};
use crate::format::object::ObjectReader;
use crate::names::{Interval, JOURNAL_PREFIX, JournalId, Name};
use crate::requests::{confirming_damage, try_all};
use crate::{Backup, BackupInfo, ObjectSummary, Opened, RebuildOptions, RepoError, Repository, Result, mirror};

/// Bytes fetched along with an object's trailer; enough for the directory of its footer.
const DIRECTORY_READ_AHEAD: u64 = 16 << 10;

/// A position in the journals of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalCursor {
    /// The last entry that was read. At a backup, its number is 0 and its time is the backup's.
    pub interval: Interval,
    /// The hash of that entry.
    hash: Option<[u8; 32]>,
}

impl JournalCursor {
    /// Returns the position before all journals of a backup.
    pub fn at(backup: &BackupInfo) -> Self {
        let writer = backup.commit.parse::<Name>().ok().and_then(|name| name.writer());
        let generation = writer.map_or(Generation::default(), |writer| writer.generation);
        let journal = JournalId { generation, anchor: backup.epoch, revision: 0 };
        Self { interval: Interval { journal, number: 0, time: backup.snapshot_time }, hash: None }
    }

    /// Returns the cluster time of the recovery point.
    pub const fn time(&self) -> Timestamp {
        self.interval.time
    }

    /// Returns whether reading the entries up to `interval` can start here.
    pub fn leads_to(&self, interval: Interval) -> bool {
        let Interval { journal, number, .. } = self.interval;
        if number == 0 { journal.anchor == interval.journal.anchor } else { journal == interval.journal }
    }
}

impl Repository<Opened> {
    /// Returns whether the site lists an entry of `journal` after its first `length`, or a later journal of the same
    /// anchor. Costs two requests.
    pub async fn has_entries_after(&self, journal: JournalId, length: u64) -> Result<bool> {
        let prefix = format!("{JOURNAL_PREFIX}{:016x}-{:016x}-", journal.generation.0, journal.anchor.0);
        let after = format!("{prefix}{:016x}-{:016x}", journal.revision, length.saturating_add(1));
        Ok(!mirror::list_after(&self.shared.site, &prefix, Some(&after)).await?.is_empty())
    }
}

impl Repository {
    /// Lists the intervals that sort after a position, which include those of all later journals. Costs two requests.
    pub async fn journals_after(&self, cursor: &JournalCursor) -> Result<Journals> {
        let after = Name::Journal(cursor.interval).to_string();
        let names = mirror::list_after(&self.shared.site, JOURNAL_PREFIX, Some(&after)).await?;
        Ok(Journals::of(Arc::clone(&self.shared), self.manifest(), &names))
    }
}

impl Journals {
    /// Reads and verifies the entries after `cursor`, up to `last`. Returns them with the position of `last`.
    ///
    /// # Errors
    /// [`RepoError::JournalGap`], or a site request failed.
    pub async fn read_after(&self, cursor: &JournalCursor, last: Interval) -> Result<(Chain, JournalCursor)> {
        let start = Chain { length: cursor.interval.number, hash: cursor.hash, ..Chain::default() };
        let chain = Box::pin(self.read_from(start, last, None)).await?;
        let cursor = JournalCursor { interval: last, hash: chain.hash };
        Ok((chain, cursor))
    }

    /// Returns a view with only the rows of the entries in `chain`, which ends at `last` and belongs to `set`. It includes
    /// tombstones, which [`RowStream::next_versions`](crate::RowStream::next_versions) shows. `options.dir` must not exist; it
    /// is removed with the last reader.
    ///
    /// # Errors
    /// [`RepoError::JournalGap`], a site request failed, or the directory is unusable.
    pub async fn changes(&self, set: SetId, last: Interval, chain: &Chain, options: &RebuildOptions) -> Result<Backup> {
        let earlier = self.unless_gap(Box::pin(self.earlier_objects(chain)).await, chain, last)?;
        let overlay = Box::pin(self.overlay(last, chain, &earlier, options)).await?;
        let info = BackupInfo { set, epoch: last.journal.anchor, ..self.describe(last, chain) };
        Ok(Backup::of_overlay(&self.shared, overlay, info))
    }

    /// Returns the objects of earlier entries whose blocks the rows of `chain` use.
    async fn earlier_objects(&self, chain: &Chain) -> Result<Vec<ObjectSummary>> {
        let shared = &*self.shared;
        let references = chain.objects.iter().map(|&(_, object)| async move {
            let opening =
                ObjectReader::open_sized(&shared.site, object.writer, shared.id, object.size, DIRECTORY_READ_AHEAD);
            Ok::<_, RepoError>(opening.await?.directory(&shared.keys).await?.references)
        });
        let mut writers: BTreeSet<_> = try_all(references.collect()).await?.into_iter().flatten().collect();
        for (_, object) in &chain.objects {
            writers.remove(&object.writer);
        }
        let objects = writers.into_iter().map(|writer| async move {
            let name = &Name::Object(writer).to_string();
            let size =
                || async move { shared.site.size(name).await.map_err(|error| RepoError::missing(error, "a journal")) };
            let size = confirming_damage(&shared.site, size).await?;
            // Only a verification needs the hash. Every block that is read is authenticated.
            Ok::<_, RepoError>(ObjectSummary { writer, size, hash: [0; 32], bytes_plain: 0 })
        });
        try_all(objects.collect()).await
    }
}
