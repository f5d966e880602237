//! Verifies journals, and replaces a damaged copy of an entry with the intact one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::TryStreamExt;

use super::Inventory;
use crate::mirror::Damage;
use crate::names::{Interval, JournalId, Name, OBJECTS_PREFIX};
use crate::repository::verify::Verifier;
use crate::requests::list_all;
use crate::{Chain, Journals, ObjectReader, RepoError};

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
    /// Lists all journal entries. Reads about `entry_budget` bytes of them, newest journal first, and the journals in which the
    /// listing shows damage. Compares the objects of those entries with a listing, and reads about `budget` bytes of them.
    pub async fn verify_journals(&self, mut entry_budget: u64, mut budget: u64) -> Result<JournalFindings, RepoError> {
        let Some(head) = &self.head else { return Ok(JournalFindings::default()) };
        let journals = Journals::list(Arc::clone(&self.shared), &head.manifest).await?;
        let mut found = JournalFindings { tails: journals.tails(), ..JournalFindings::default() };
        for tail in journals.tails().into_iter().rev() {
            let Some(last) = journals.last_to_verify(tail, entry_budget / ENTRY_COST) else { continue };
            entry_budget = entry_budget.saturating_sub(last.number.saturating_mul(ENTRY_COST));
            let verify = async {
                let chain = Box::pin(journals.read_with(last, Some(Verifier::replacing(&self.shared)))).await?;
                Box::pin(self.verify_objects(tail.journal, &chain, &mut budget)).await
            };
            let Err(error) = verify.await else { continue };
            let Some((name, reason)) = error.finding() else { return Err(error) };
            let reason = format!("{reason}; the journal after backup {} ends there", tail.journal.anchor);
            found.damage.push(Damage { name: name.to_owned(), reason, has_intact_copy: false, is_repaired: false });
            found.broken.push(tail.journal);
        }
        found.damage.extend(self.shared.damage.take());
        Ok(found)
    }

    async fn verify_objects(&self, journal: JournalId, chain: &Chain, budget: &mut u64) -> Result<(), RepoError> {
        let site = &self.shared.site;
        let prefix = format!("{OBJECTS_PREFIX}{:016x}-{:016x}-{:016x}-", journal.generation.0, journal.anchor.0, 0);
        let listed: Vec<_> = list_all(site, prefix, site.page_max()).try_collect().await?;
        let sizes: BTreeMap<String, u64> = listed.into_iter().map(|object| (object.name, object.size)).collect();
        for (_, object) in &chain.objects {
            let name = Name::Object(object.writer).to_string();
            if sizes.get(&name) != Some(&object.size) {
                self.check_size(&name, object.size, "a journal").await?;
            }
            if *budget == 0 {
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
