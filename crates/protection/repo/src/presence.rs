//! Compares upload objects with listings.

use std::collections::{BTreeMap, BTreeSet};

use site::{Listed, Site, SiteError};

use crate::names::{Name, OBJECTS_PREFIX, Writer};
use crate::requests::try_all;

/// Pages that one of the concurrent listings covers. Its last page is partly wasted.
const PAGES_PER_LISTING: usize = 16;

/// What listings show of some upload objects.
#[derive(Debug, Default)]
pub struct Presence {
    /// Those that are missing or have another size.
    pub unlisted: BTreeSet<Writer>,
    /// Those in an offline storage class, even if a thawed copy is readable.
    pub archived: BTreeSet<Writer>,
    /// The dates of those others that were stored after some time, in seconds since 1970.
    pub(crate) recent: BTreeMap<Writer, i64>,
}

impl Presence {
    /// Looks for objects with their sizes in bytes, at about one request per thousand.
    #[runtime::boxed]
    pub async fn of(site: &Site, objects: Vec<(Writer, u64)>) -> Result<Self, SiteError> {
        Self::with_dates_after(site, objects, i64::MAX).await
    }

    /// Like [`Self::of`], and notes the objects that were stored after `time`.
    pub(crate) async fn with_dates_after(
        site: &Site,
        mut objects: Vec<(Writer, u64)>,
        time: i64,
    ) -> Result<Self, SiteError> {
        objects.sort_unstable();
        let parts = objects.chunks(site.page_max().saturating_mul(PAGES_PER_LISTING));
        let listings: Vec<_> = parts.map(|part| Self::list(site, part, time)).collect();
        let mut all = Self::default();
        for part in try_all(listings).await? {
            all.unlisted.extend(part.unlisted);
            all.archived.extend(part.archived);
            all.recent.extend(part.recent);
        }
        Ok(all)
    }

    /// Each page begins at the next of the sorted `objects`, so other objects between them are mostly skipped.
    async fn list(site: &Site, objects: &[(Writer, u64)], time: i64) -> Result<Self, SiteError> {
        let mut found = Self::default();
        let mut page: Vec<Listed> = Vec::new();
        let mut is_last_page = false;
        let last_backup = objects.last().map(|(writer, _)| writer.backup());
        for &(writer, size) in objects {
            let name = Name::Object(writer).to_string();
            if !is_last_page && page.last().is_none_or(|last| last.name < name) {
                // An unordered store reads all names under the prefix.
                let of_backup = format!("{OBJECTS_PREFIX}{:016x}-{:016x}-", writer.generation.0, writer.epoch.0);
                let prefix = if last_backup == Some(writer.backup()) { &of_backup } else { OBJECTS_PREFIX };
                // A listing starts after a given name. At most 15 objects sort between this one and the wanted one.
                let limit = site.page_max();
                page = site.list(prefix, name.get(..name.len() - 1), limit).await?;
                is_last_page = page.len() < limit;
            }
            match page.get(page.partition_point(|listed| listed.name < name)) {
                Some(listed) if listed.name == name && listed.size == size => {
                    found.archived.extend(listed.archived.then_some(writer));
                    let date = listed.modified.filter(|date| *date > time && !listed.archived);
                    found.recent.extend(date.map(|date| (writer, date)));
                }
                _ => _ = found.unlisted.insert(writer),
            }
        }
        Ok(found)
    }
}
