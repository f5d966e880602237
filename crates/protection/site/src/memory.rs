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
}

impl Backend for Memory {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        Box::pin(async move {
            let mut objects = self.objects.lock();
            let Entry::Vacant(entry) = objects.entry(name.to_owned()) else { return Ok(Put::AlreadyExists) };
            entry.insert(bytes);
            Ok(Put::Created)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        async move { self.find(name) }.boxed()
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(async move {
            let bytes = self.find(name)?;
            if range.start > range.end || range.end > bytes.len() as u64 {
                return Err(SiteError::OutOfRange { site: "memory".into(), name: name.to_owned(), range });
            }
            let index = |offset| usize::try_from(offset).expect("offset is within the buffer");
            Ok(bytes.slice(index(range.start)..index(range.end)))
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        async move { Ok(self.find(name)?.len() as u64) }.boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        Box::pin(async move {
            let from = match after.filter(|after| *after >= prefix) {
                Some(after) => Bound::Excluded(after),
                None => Bound::Included(prefix),
            };
            let objects = self.objects.lock();
            let found = objects.range::<str, _>((from, Bound::Unbounded));
            let matching = found.take_while(|(name, _)| name.starts_with(prefix)).take(limit);
            let sizes = matching.map(|(name, bytes)| (name.clone(), bytes.len() as u64));
            Ok(sizes.map(|(name, size)| Listed { name, size, modified: None, archived: false }).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        async move { self.replace(name, None) }.map(Ok).boxed()
    }
}
