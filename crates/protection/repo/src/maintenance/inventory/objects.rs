//! Compares the `objects` table with the upload objects at the site.

use std::collections::BTreeMap;

use futures::TryStreamExt;

use super::Inventory;
use crate::error::unless_damaged;
use crate::mirror::Damage;
use crate::names::{Name, OBJECTS_PREFIX};
use crate::requests::{REQUESTS_MAX, confirming_damage, list_all, try_all};
use crate::{ObjectNumber, ObjectReader, ObjectRow, RepoError};

/// The result of [`Inventory::list_objects`].
#[derive(Debug, Default)]
pub struct ObjectListing {
    /// The number of objects compared.
    pub objects: u64,
    /// Their total size in bytes.
    pub bytes: u64,
    /// The largest of their numbers.
    pub last: ObjectNumber,
    /// Those that are missing or have the wrong size.
    pub lost: BTreeMap<ObjectNumber, Damage>,
}

impl Inventory {
    /// Compares all objects with a listing, at one request per thousand.
    pub async fn list_objects(&self) -> Result<ObjectListing, RepoError> {
        let site = &self.shared.site;
        let mut names = list_all(site, OBJECTS_PREFIX.into(), site.page_max());
        let first = async { Ok(names.try_next().await?) };
        let (mut rows, mut listed) = futures::try_join!(self.scan::<ObjectRow>(), first)?;
        let mut listing = ObjectListing::default();
        let mut unlisted = Vec::new();
        while let Some(row) = rows.next().await? {
            listing.objects += 1;
            listing.bytes += row.size;
            listing.last = row.number;
            let name = Name::Object(row.writer).to_string();
            while listed.as_ref().is_some_and(|listed| listed.name < name) {
                listed = names.try_next().await?;
            }
            // Numbers are nearly always in name order. An object that is not gets its own request.
            if listed.as_ref().is_none_or(|listed| (&listed.name, listed.size) != (&name, row.size)) {
                unlisted.push(row);
            }
            if unlisted.len() == REQUESTS_MAX {
                listing.lost.extend(self.lost_among(std::mem::take(&mut unlisted)).await?);
            }
        }
        listing.lost.extend(self.lost_among(unlisted).await?);
        Ok(listing)
    }

    /// Returns whether an object is in the table and exists with its recorded size.
    pub async fn has_object(&self, number: ObjectNumber) -> Result<bool, RepoError> {
        let Some(Some(row)) = unless_damaged(self.runs.object(&self.shared, number).await)? else { return Ok(false) };
        Ok(self.lost_among(vec![row]).await?.is_empty())
    }

    /// Reads an object, and returns its damage if it fails its CRCs or its hash.
    pub async fn read_object(&self, row: &ObjectRow) -> Result<Option<Damage>, RepoError> {
        let read = async {
            let reader = ObjectReader::open_sized(&self.shared.site, row.writer, self.shared.id, row.size, 0).await?;
            reader.check_hash(row.hash).await
        };
        damage(row, Box::pin(read).await)
    }

    /// Fails unless an object exists and has `expected` bytes.
    pub(super) async fn check_size(&self, name: &str, expected: u64, needed_by: &str) -> Result<(), RepoError> {
        let site = &self.shared.site;
        let check = || async move {
            match site.size(name).await {
                Ok(size) if size == expected => Ok(()),
                Ok(size) => Err(RepoError::damaged(name, if size < expected { "truncated" } else { "too long" })),
                Err(error) => Err(RepoError::missing(error, needed_by)),
            }
        };
        confirming_damage(site, check).await
    }

    async fn lost_among(&self, rows: Vec<ObjectRow>) -> Result<Vec<(ObjectNumber, Damage)>, RepoError> {
        let confirm = |row: ObjectRow| async move {
            let name = Name::Object(row.writer).to_string();
            let result = self.check_size(&name, row.size, "the objects table").await;
            damage(&row, result).map(|damage| Some((row.number, damage?)))
        };
        Ok(try_all(rows.into_iter().map(confirm).collect()).await?.into_iter().flatten().collect())
    }
}

/// Separates the damage of an object from a failure to reach it.
fn damage(row: &ObjectRow, result: Result<(), RepoError>) -> Result<Option<Damage>, RepoError> {
    match result {
        Err(error) if error.is_damage() => Ok(Some(Damage::new(&Name::Object(row.writer).to_string(), &error, false))),
        result => result.map(|()| None),
    }
}
