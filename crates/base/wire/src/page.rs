//! Pagination of `List` methods (AIP-158).
//!
//! A page token is the key of the last item of the previous page, so an item that exists throughout a listing appears
//! exactly once, whatever is created or deleted meanwhile.

use std::str::FromStr;

use crate::InvalidMessage;

/// The most items in a page.
pub const PAGE_SIZE_MAX: u32 = 1024;
const PAGE_SIZE_DEFAULT: u32 = 100;

/// A requested page of items that have keys of type `K`.
#[derive(Clone, Copy, Debug)]
pub struct Page<K> {
    /// The key of the last item of the previous page.
    pub after: Option<K>,
    size: usize,
}

impl<K: FromStr + ToString> Page<K> {
    /// Reads the fields of a request.
    pub fn new(page_size: u32, page_token: &str) -> Result<Self, InvalidMessage> {
        let size = if page_size == 0 { PAGE_SIZE_DEFAULT } else { page_size.min(PAGE_SIZE_MAX) };
        let after = (!page_token.is_empty()).then(|| page_token.parse()).transpose();
        Ok(Self { after: after.map_err(|_| InvalidMessage::Token { field: "page_token" })?, size: size as usize })
    }

    /// Returns how many items to read: one more than fits, which shows whether there is another page.
    pub const fn limit(&self) -> usize {
        self.size + 1
    }

    /// Truncates the items that follow [`Page::after`] to this page, and returns the token of the next one.
    pub fn truncate<T>(&self, items: &mut Vec<T>, key: impl Fn(&T) -> K) -> String {
        let is_last = items.len() <= self.size;
        items.truncate(self.size);
        items.last().filter(|_| !is_last).map(|last| key(last).to_string()).unwrap_or_default()
    }

    /// Reduces a whole collection to this page, in ascending order of keys, and returns the token of the next one.
    pub fn select<T>(&self, items: &mut Vec<T>, key: impl Fn(&T) -> K) -> String
    where
        K: Ord,
    {
        items.retain(|item| self.after.as_ref().is_none_or(|after| key(item) > *after));
        items.sort_by_cached_key(&key);
        self.truncate(items, key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(mut items: Vec<u64>, token: &str) -> (Vec<u64>, String) {
        let next = Page::new(2, token).unwrap().select(&mut items, |item| *item);
        (items, next)
    }

    #[test]
    fn deleting_a_listed_item_skips_no_other() {
        let (first, token) = list(vec![10, 2, 30, 9], "");
        assert_eq!(first, [2, 9]);
        assert_eq!(list(vec![10, 30], &token), (vec![10, 30], String::new()));
    }

    #[test]
    fn size_is_bounded_and_token_is_validated() {
        assert_eq!(Page::<u64>::new(u32::MAX, "").unwrap().size, 1024);
        assert_eq!(Page::<u64>::new(0, "").unwrap().size, 100);
        assert!(Page::<u64>::new(1, "x").is_err());
    }
}
