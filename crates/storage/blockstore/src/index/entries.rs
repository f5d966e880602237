//! Paged iteration over the index.

use std::vec::IntoIter;

use super::{Index, KeyValue};
use crate::Result;

/// The index lock is released between pages, so that a long scan does not block [`Index::replace`].
const PAGE_ENTRIES: usize = 1024;

/// An ordered iterator over the entries with a prefix, starting at a key.
pub(super) struct Entries<'a> {
    index: &'a Index,
    prefix: Vec<u8>,
    page: IntoIter<KeyValue>,
    /// Start key of the next page, if any.
    next: Option<Vec<u8>>,
    /// Entries still to return after this page.
    remaining: usize,
}

impl Index {
    pub(super) fn entries(&self, begin: Vec<u8>, prefix: &[u8], limit: usize) -> Entries<'_> {
        Entries { index: self, prefix: prefix.to_vec(), page: IntoIter::default(), next: Some(begin), remaining: limit }
    }
}

impl Entries<'_> {
    fn load_page(&mut self, begin: &[u8]) -> Result<()> {
        let wanted = self.remaining.min(PAGE_ENTRIES);
        let page = self.index.page(begin, rocksdb::PrefixRange(self.prefix.as_slice()), wanted)?;
        self.remaining -= page.len();
        // A short page is the last one.
        let last = page.last().filter(|_| page.len() == wanted && self.remaining > 0);
        self.next = last.map(|(key, _)| successor(key));
        self.page = page.into_iter();
        Ok(())
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<KeyValue>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.as_slice().is_empty()
            && let Some(begin) = self.next.take()
            && let Err(error) = self.load_page(&begin)
        {
            return Some(Err(error));
        }
        self.page.next().map(Ok)
    }
}

/// Returns the smallest key greater than `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
