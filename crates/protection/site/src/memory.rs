//! An in-memory backend.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Range};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use crate::{Backend, Listed, Put, Reply, Result, SiteError};

/// Stores objects in memory.
#[derive(Debug, Default)]
pub struct Memory {
    objects: Mutex<BTreeMap<String, Bytes>>,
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

    fn find(&self, name: &str) -> Result<Bytes> {
        let missing = || SiteError::NotFound { site: "memory".into(), name: name.to_owned() };
        self.objects.lock().get(name).cloned().ok_or_else(missing)
    }

    fn put(&self, name: &str, bytes: Bytes) -> Put {
        match self.objects.lock().entry(name.to_owned()) {
            Entry::Occupied(_) => Put::AlreadyExists,
            Entry::Vacant(entry) => {
                entry.insert(bytes);
                Put::Created
            }
        }
    }

    fn range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        let bytes = self.find(name)?;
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
                archived: false,
            })
            .collect()
    }
}

impl Backend for Memory {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        async move { Ok(self.put(name, bytes)) }.boxed()
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        async move { self.find(name) }.boxed()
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

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        async move {
            self.objects.lock().remove(name);
            Ok(())
        }
        .boxed()
    }
}
