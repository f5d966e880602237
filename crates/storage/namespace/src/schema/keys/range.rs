//! Key ranges.

use super::Key;

/// A half-open range of encoded keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub start: Vec<u8>,
    /// `None` if unbounded.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    pub const fn all() -> Self {
        Self { start: Vec::new(), end: None }
    }

    /// Returns the range of keys with a prefix.
    pub fn prefix(bytes: impl Into<Vec<u8>>) -> Self {
        let start = bytes.into();
        let end = after_all(&start);
        Self { start, end }
    }

    /// Returns the range of keys whose first fields are `prefix`.
    pub fn of(prefix: impl Key) -> Self {
        Self::prefix(prefix.encode())
    }

    /// Narrows the range to start at `key`.
    pub fn from(mut self, key: &impl Key) -> Self {
        self.start = self.start.max(key.encode());
        self
    }

    /// Narrows the range to start after `key` and all its history versions.
    pub fn after(mut self, key: &impl Key) -> Self {
        match after_all(&key.encode()) {
            Some(start) => self.start = self.start.max(start),
            None => self.end = Some(self.start.clone()),
        }
        self
    }

    /// Narrows the range to the page after `cursor`. The first page has no cursor.
    pub fn after_cursor(self, cursor: Option<impl Key>) -> Self {
        match cursor {
            Some(key) => self.after(&key),
            None => self,
        }
    }

    /// Ends the range before `key`.
    pub fn until(mut self, key: &impl Key) -> Self {
        self.end = Some(key.encode());
        self
    }

    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// Returns the smallest key greater than `key`.
pub fn next_key(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns the smallest key greater than every key with this prefix.
fn after_all(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    let mut end = prefix.get(..=kept)?.to_vec();
    *end.last_mut()? += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use types::{Lin, Name};

    use super::*;
    use crate::schema::keys::EntryKey;

    #[test]
    fn after_excludes_versions_but_not_longer_names() {
        let key = |name: &'static str| EntryKey { parent: Lin(1), name: Name::new(name).unwrap() };
        let range = KeyRange::prefix(Lin(1).encode()).after(&key("a"));
        let inside = |bytes: &[u8]| bytes >= &range.start[..] && range.end.as_deref().is_none_or(|end| bytes < end);
        assert!(inside(&key("a\u{1}").encode()));
        assert!(inside(&key("aa").encode()));
        assert!(!inside(&[&key("a").encode()[..], &[0xff; 8]].concat()), "a version of the name itself");
        assert!(!inside(&EntryKey { parent: Lin(2), name: Name::new("b").unwrap() }.encode()));
    }

    #[test]
    fn range_after_largest_key_is_empty() {
        assert_eq!(after_all(&[0xff; 8]), None);
        assert_eq!(after_all(&[1, 0xff]), Some(vec![2]));
        let empty = KeyRange::all().after(&Lin(u64::MAX));
        assert_eq!(empty.end, Some(empty.start.clone()));
    }
}
