//! Verifies journals, and replaces a damaged copy of an entry with the intact one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::TryStreamExt;
use site::Listed;

use super::{Inventory, UploadDates};
use crate::mirror::Damage;
use crate::names::{Interval, JOURNAL_PREFIX, JournalId, Name, OBJECTS_PREFIX};
use crate::repository::verify::Verifier;
use crate::requests::{check_size, list_all};
use crate::{Chain, JournalEntry, Journals, ObjectReader, Result, Writer};

/// What the two copies of an entry count against the budget, in bytes. Their requests cost about as much as such a download.
const ENTRY_COST: u64 = 8 << 10;

/// The result of [`Inventory::verify_journals`].
#[derive(Debug, Default)]
pub struct JournalFindings {
    /// The last interval of each journal.
    pub tails: Vec<Interval>,
    /// The journals that cannot be replayed to their end.
    pub broken: Vec<JournalId>,
    /// The gaps in those, and damaged copies of entries.
    pub damage: Vec<Damage>,
}

impl Inventory {
    /// Lists all journals with their objects. Reads about `entry_budget` bytes of entries, newest journal first, and about
    /// `budget` bytes of their objects. Also reads the entries of a journal if the listing shows damage among them, or does not
    /// match the [checksum](JournalEntry::checksum) of its objects, which `checksums` has under the journal's revision.
    /// Of the entries that it reads, it also reads the rewritten objects.
    pub async fn verify_journals(
        &self,
        checksums: &BTreeMap<u64, u64>,
        mut entry_budget: u64,
        mut budget: u64,
        dates: &UploadDates,
    ) -> Result<JournalFindings> {
        let site = &self.shared.site;
        let Some(head) = &self.head else { return Ok(JournalFindings::default()) };
        let journals = Journals::list(Arc::clone(&self.shared), &head.manifest).await?;
        let mut found = JournalFindings { tails: journals.tails(), ..JournalFindings::default() };
        for tail in journals.tails().into_iter().rev() {
            let JournalId { generation, anchor, revision } = tail.journal;
            let prefix = format!("{OBJECTS_PREFIX}{:016x}-{:016x}-{:016x}-", generation.0, anchor.0, 0);
            let mut listed: Vec<Listed> = list_all(site, prefix, site.page_max()).try_collect().await?;
            let is_present = checksums.get(&revision).is_some_and(|checksum| contains_journal(&mut listed, *checksum));
            let limit = if is_present { entry_budget / ENTRY_COST } else { u64::MAX };
            let Some(last) = journals.last_to_verify(tail, limit) else { continue };
            entry_budget = entry_budget.saturating_sub(last.number.saturating_mul(ENTRY_COST));
            let verify = async {
                let chain = Box::pin(journals.read_with(last, Some(Verifier::replacing(&self.shared)))).await?;
                let rewritten = Box::pin(self.rewritten_in(tail.journal, &listed, &chain, dates)).await?;
                Box::pin(self.verify_objects(listed, &chain, &rewritten, &mut budget)).await
            };
            let Err(error) = verify.await else { continue };
            let Some((name, reason)) = error.finding() else { return Err(error) };
            let reason = format!("{reason}; the journal after backup {anchor} ends there");
            found.damage.push(Damage { name: name.to_owned(), reason, has_intact_copy: false, is_repaired: false });
            found.broken.push(tail.journal);
        }
        found.damage.extend(self.shared.damage.take());
        Ok(found)
    }

    /// Returns the objects of a journal that are dated after their entries.
    async fn rewritten_in(
        &self,
        journal: JournalId,
        listed: &[Listed],
        chain: &Chain,
        dates: &UploadDates,
    ) -> Result<BTreeSet<Writer>> {
        let dated = listed.iter().filter_map(|object| Some((Name::of_copy(&object.name)?.writer()?, object.modified?)));
        let recent: BTreeMap<Writer, i64> = dated.filter(|(_, date)| *date > dates.floor()).collect();
        if recent.is_empty() {
            return Ok(BTreeSet::new());
        }
        let site = &self.shared.site;
        let JournalId { generation, anchor, revision } = journal;
        let prefix = format!("{JOURNAL_PREFIX}{:016x}-{:016x}-{revision:016x}-", generation.0, anchor.0);
        let mut listing = list_all(site, prefix, site.page_max());
        let mut entries = BTreeMap::new();
        while let Some(entry) = listing.try_next().await? {
            if let Some((Name::Journal(interval), date)) = Name::of_copy(&entry.name).zip(entry.modified) {
                entries.insert(interval.number, date);
            }
        }
        let rewritten =
            chain.objects.iter().filter(|(number, object)| recent.get(&object.writer) > entries.get(number));
        Ok(rewritten.map(|(_, object)| object.writer).collect())
    }

    async fn verify_objects(
        &self,
        listed: Vec<Listed>,
        chain: &Chain,
        rewritten: &BTreeSet<Writer>,
        budget: &mut u64,
    ) -> Result<()> {
        let site = &self.shared.site;
        let sizes: BTreeMap<String, u64> = listed.into_iter().map(|object| (object.name, object.size)).collect();
        for (_, object) in &chain.objects {
            let name = Name::Object(object.writer).to_string();
            if sizes.get(&name) != Some(&object.size) {
                check_size(site, &name, object.size, "a journal").await?;
            }
            if *budget == 0 && !rewritten.contains(&object.writer) {
                continue;
            }
            *budget = budget.saturating_sub(object.size);
            let reader = ObjectReader::open_sized(site, object.writer, self.shared.id, object.size, 0).await;
            let check = async { reader?.check_hash(object.hash).await };
            if let Err(error) = Box::pin(check).await
                && error.archived_object().is_none()
            {
                return Err(error);
            }
        }
        Ok(())
    }
}

impl JournalEntry {
    /// Returns the XOR of the hashes of its objects' names and sizes. The checksum of a journal is the XOR over its entries.
    pub fn checksum(&self) -> u64 {
        self.objects.iter().fold(0, |sum, object| sum ^ hash(&object.name().to_string(), object.size))
    }
}

fn hash(name: &str, size: u64) -> u64 {
    let hash = blake3::hash(format!("{name} {size}").as_bytes());
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Returns whether some consecutive uploads have this checksum. Other journals of the same anchor may come before and after
/// them, and so may the intervals that have been written since.
fn contains_journal(listed: &mut [Listed], checksum: u64) -> bool {
    listed.sort_by_key(|object| object.modified);
    let mut earlier_sums = BTreeSet::new();
    let mut sum = 0;
    listed.iter().any(|object| {
        earlier_sums.insert(sum);
        sum ^= hash(&object.name, object.size);
        earlier_sums.contains(&(sum ^ checksum))
    })
}
