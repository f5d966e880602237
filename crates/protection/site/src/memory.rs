//! An in-memory backend.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Range};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use crate::{Backend, Listed, Put, Reply, SiteError, ThawTier};

/// Stores objects in memory.
#[derive(Debug, Default)]
pub struct Memory {
    objects: Mutex<BTreeMap<String, Bytes>>,
    archived: Mutex<BTreeMap<String, Archive>>,
}

/// The state of an object in an offline storage class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Archive {
    Offline,
    Thawing,
    Thawed,
}

impl Memory {
    /// Overwrites an object, or deletes it if `bytes` is `None`, to simulate corruption.
    pub fn replace(&self, name: &str, bytes: Option<Bytes>) {
        match bytes {
            Some(bytes) => self.objects.lock().insert(name.to_owned(), bytes),
            None => self.objects.lock().remove(name),
        };
    }

    /// Returns all objects.
    pub fn contents(&self) -> BTreeMap<String, Bytes> {
        self.objects.lock().clone()
    }

    /// Archives the existing objects under `prefix`, as a lifecycle rule would. Their thawed copies expire.
    pub fn archive(&self, prefix: &str) {
        let names = self.contents().into_keys().filter(|name| name.starts_with(prefix));
        self.archived.lock().extend(names.map(|name| (name, Archive::Offline)));
    }

    /// Returns the objects under `prefix` to an online storage class.
    pub fn unarchive(&self, prefix: &str) {
        self.archived.lock().retain(|name, _| !name.starts_with(prefix));
    }

    /// Completes the retrievals that have been requested, and returns their number.
    pub fn finish_thaws(&self) -> usize {
        let mut finished = 0;
        for state in self.archived.lock().values_mut().filter(|state| **state == Archive::Thawing) {
            *state = Archive::Thawed;
            finished += 1;
        }
        finished
    }

    fn read(&self, name: &str) -> Result<Bytes, SiteError> {
        let bytes = self.find(name)?;
        let is_offline = self.archived.lock().get(name).is_some_and(|state| *state != Archive::Thawed);
        if is_offline { Err(SiteError::Archived { site: "memory".into(), name: name.to_owned() }) } else { Ok(bytes) }
    }

    fn find(&self, name: &str) -> Result<Bytes, SiteError> {
        let missing = || SiteError::NotFound { site: "memory".into(), name: name.to_owned() };
        self.objects.lock().get(name).cloned().ok_or_else(missing)
    }

    fn put(&self, name: &str, bytes: Bytes) -> Put {
        match self.objects.lock().entry(name.to_owned()) {
            Entry::Occupied(_) => Put::AlreadyExists,
            Entry::Vacant(entry) => {
                entry.insert(bytes);
                self.archived.lock().remove(name);
                Put::Created
            }
        }
    }

    fn range(&self, name: &str, range: Range<u64>) -> Result<Bytes, SiteError> {
        let bytes = self.read(name)?;
        if range.start > range.end || range.end > bytes.len() as u64 {
            return Err(SiteError::OutOfRange { site: "memory".into(), name: name.to_owned(), range });
        }
        let index = |offset| usize::try_from(offset).expect("offset is within the buffer");
        Ok(bytes.slice(index(range.start)..index(range.end)))
    }

    fn list_page(&self, prefix: &str, after: Option<&str>, limit: usize) -> Vec<Listed> {
        let from = match after.filter(|after| *after >= prefix) {
            Some(after) => Bound::Excluded(after),
            None => Bound::Included(prefix),
        };
        let objects = self.objects.lock();
        let found = objects.range::<str, _>((from, Bound::Unbounded));
        let matching = found.take_while(|(name, _)| name.starts_with(prefix)).take(limit);
        matching
            .map(|(name, bytes)| Listed {
                name: name.clone(),
                size: bytes.len() as u64,
                modified: None,
                archived: self.archived.lock().contains_key(name),
            })
            .collect()
    }
}

impl Backend for Memory {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        async move { Ok(self.put(name, bytes)) }.boxed()
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        async move { self.read(name) }.boxed()
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        async move { self.range(name, range) }.boxed()
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        async move { Ok(self.find(name)?.len() as u64) }.boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        async move { Ok(self.list_page(prefix, after, limit)) }.boxed()
    }

    fn thaw<'a>(&'a self, name: &'a str, _: ThawTier) -> Reply<'a, ()> {
        async move {
            if let Some(state @ Archive::Offline) = self.archived.lock().get_mut(name) {
                *state = Archive::Thawing;
            }
            self.find(name).map(drop)
        }
        .boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        async move {
            self.objects.lock().remove(name);
            Ok(())
        }
        .boxed()
    }
}
