//! A file's current content and its versions since the last sync.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::survival::Survival;

/// The usual unit of writeback, in bytes.
pub const PAGE: u64 = 4096;
/// The unit of atomic writes, in bytes.
const SECTOR: usize = 512;
/// Earlier versions kept per page or length: the synced one and the most recent others.
const EARLIER_MAX: usize = 6;

type Page = Arc<[u8; PAGE as usize]>;

/// The content of one file. Clones share pages.
#[derive(Clone, Debug, Default)]
pub struct FileBody {
    now: Image,
    /// Earlier versions of dirty pages, starting with the synced one. `None` is a zero page.
    earlier: BTreeMap<u64, VecDeque<Option<Page>>>,
    /// The lengths since the last sync, the synced one first; empty if it did not change.
    lengths: VecDeque<u64>,
    /// Pages that a failed sync dropped and that have not been rewritten since.
    dropped: BTreeSet<u64>,
}

#[derive(Clone, Debug, Default)]
struct Image {
    /// Pages by index. Missing pages read as zeros.
    pages: BTreeMap<u64, Page>,
    length: u64,
}

/// The part of one page that a range covers.
struct Part {
    page: u64,
    begin: usize,
    end: usize,
}

/// Splits a range at page boundaries.
fn parts(offset: u64, length: u64) -> impl Iterator<Item = Part> {
    let end = offset.saturating_add(length);
    let pages = if length == 0 { 0..0 } else { offset / PAGE..end.div_ceil(PAGE) };
    pages.map(move |page| {
        let base = page * PAGE;
        // Both are at most a page long.
        Part { page, begin: (offset.max(base) - base) as usize, end: (end.min(base + PAGE) - base) as usize }
    })
}

impl Image {
    fn write(&mut self, part: &Part, bytes: &[u8]) {
        let page = self.pages.entry(part.page).or_insert_with(|| Arc::new([0; PAGE as usize]));
        if let Some(target) = Arc::make_mut(page).get_mut(part.begin..part.end) {
            target.copy_from_slice(bytes);
        }
    }

    fn zero(&mut self, part: &Part) {
        if part.end - part.begin == PAGE as usize {
            self.pages.remove(&part.page);
        } else if let Some(page) = self.pages.get_mut(&part.page)
            && let Some(target) = Arc::make_mut(page).get_mut(part.begin..part.end)
        {
            target.fill(0);
        }
    }

    /// Sets the length. Truncated bytes read as zeros if the file grows again.
    fn resize(&mut self, length: u64) {
        let boundary = length.div_ceil(PAGE);
        let _ = self.pages.split_off(&boundary);
        parts(length, boundary * PAGE - length).for_each(|part| self.zero(&part));
        self.length = length;
    }

    fn set_page(&mut self, number: u64, page: Option<Page>) {
        match page {
            Some(page) => self.pages.insert(number, page),
            None => self.pages.remove(&number),
        };
    }
}

impl FileBody {
    pub fn length(&self) -> u64 {
        self.now.length
    }

    /// Returns the number of allocated pages.
    pub fn pages(&self) -> u64 {
        self.now.pages.len() as u64
    }

    /// Returns the number of pages that a write would allocate.
    pub fn new_pages(&self, offset: u64, length: u64) -> u64 {
        parts(offset, length).filter(|part| !self.now.pages.contains_key(&part.page)).count() as u64
    }

    /// Reads a range, stopping at the end of the file.
    pub fn read(&self, offset: u64, length: u64) -> Vec<u8> {
        let length = self.now.length.saturating_sub(offset).min(length);
        let mut bytes = Vec::new();
        for part in parts(offset, length) {
            match self.now.pages.get(&part.page).and_then(|page| page.get(part.begin..part.end)) {
                Some(found) => bytes.extend_from_slice(found),
                None => bytes.resize(bytes.len() + part.end - part.begin, 0),
            }
        }
        bytes
    }

    /// Writes, extending the file if necessary.
    pub fn write(&mut self, offset: u64, mut bytes: &[u8]) {
        let end = offset + bytes.len() as u64;
        for part in parts(offset, bytes.len() as u64) {
            let Some((head, rest)) = bytes.split_at_checked(part.end - part.begin) else { return };
            self.remember_page(part.page);
            self.now.write(&part, head);
            bytes = rest;
        }
        if end > self.now.length {
            self.remember_length();
            self.now.length = end;
        }
    }

    /// Zeroes a range without changing the length.
    pub fn punch(&mut self, offset: u64, length: u64) {
        for part in parts(offset, self.now.length.saturating_sub(offset).min(length)) {
            self.remember_page(part.page);
            self.now.zero(&part);
        }
    }

    /// Sets the length. Truncation zeroes the rest of the last page, which may reach the disk before the length does.
    pub fn resize(&mut self, length: u64) {
        let first = self.now.length.min(length) / PAGE;
        let changed: Vec<u64> = self.now.pages.range(first..).map(|(number, _)| *number).collect();
        changed.into_iter().for_each(|number| self.remember_page(number));
        self.remember_length();
        self.now.resize(length);
    }

    /// Makes the content and length durable, except for pages that a failed sync dropped.
    pub fn sync(&mut self) {
        self.earlier.retain(|number, _| self.dropped.contains(number));
        self.lengths.clear();
    }

    /// Simulates a failed sync. As on Linux, the pages are marked clean, so later syncs skip them.
    pub fn drop_unsynced(&mut self) {
        self.dropped.extend(self.earlier.keys());
    }

    /// Returns the content after a power loss.
    pub fn after_power_loss(&self, survival: &Survival<'_>) -> Self {
        let mut left = self.now.clone();
        for (number, earlier) in &self.earlier {
            let now = self.now.pages.get(number).cloned();
            left.set_page(*number, page_after(survival, earlier, &now));
        }
        left.resize(*survival.state(&self.lengths, &self.now.length));
        Self { now: left, ..Self::default() }
    }

    fn remember_page(&mut self, number: u64) {
        let state = self.now.pages.get(&number).cloned();
        remember(self.earlier.entry(number).or_default(), state);
        self.dropped.remove(&number);
    }

    fn remember_length(&mut self) {
        remember(&mut self.lengths, self.now.length);
    }
}

/// Records a version that is about to be overwritten.
fn remember<T>(earlier: &mut VecDeque<T>, state: T) {
    earlier.push_back(state);
    if earlier.len() > EARLIER_MAX {
        earlier.remove(1);
    }
}

/// Returns one version of a page, or a torn mix of two.
fn page_after(survival: &Survival<'_>, earlier: &VecDeque<Option<Page>>, now: &Option<Page>) -> Option<Page> {
    let version = survival.state(earlier, now);
    if !survival.tears() {
        return version.clone();
    }
    let other = survival.state(earlier, now);
    let zeros = [0; PAGE as usize];
    let mut page = version.as_deref().copied().unwrap_or(zeros);
    let other = other.as_deref().unwrap_or(&zeros);
    for (sector, theirs) in page.chunks_mut(SECTOR).zip(other.chunks(SECTOR)) {
        if survival.survives() {
            sector.copy_from_slice(theirs);
        }
    }
    Some(Arc::new(page))
}

#[cfg(test)]
mod tests {
    use runtime::Seed;

    use super::*;

    const PAGE_LENGTH: usize = PAGE as usize;

    fn losses(file: &FileBody) -> impl Iterator<Item = Vec<u8>> {
        (0..200).map(|seed| {
            let seed = Seed::fixed(seed);
            file.after_power_loss(&Survival::draw(&seed)).read(0, u64::MAX)
        })
    }

    /// Returns a page's fill byte, or `None` if it is torn. Asserts that it tears only at sector boundaries.
    fn fill(page: &[u8]) -> Option<u8> {
        assert!(page.chunks(SECTOR).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
        page.iter().all(|byte| *byte == page[0]).then_some(page[0])
    }

    #[test]
    fn reads_return_writes_and_zero_filled_gaps() {
        let mut file = FileBody::default();
        file.write(PAGE - 2, b"abcd");
        file.write(3 * PAGE, b"e");
        let bytes = file.read(PAGE - 3, 2 * PAGE + 100);
        assert_eq!(&bytes[..6], b"\0abcd\0");
        assert_eq!((bytes.len() as u64, bytes.last()), (2 * PAGE + 4, Some(&b'e')));
        assert_eq!(file.read(4 * PAGE, 1), b"");
        file.punch(PAGE - 1, 2);
        assert_eq!(file.read(PAGE - 2, 4), b"a\0\0d");
    }

    #[test]
    fn truncated_bytes_do_not_reappear() {
        let mut file = FileBody::default();
        file.write(0, &[7; 2 * PAGE_LENGTH]);
        file.resize(10);
        file.resize(2 * PAGE);
        let bytes = file.read(0, 2 * PAGE);
        assert!(bytes[..10].iter().all(|byte| *byte == 7) && bytes[10..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn synced_pages_survive_and_others_vary_independently() {
        let mut file = FileBody::default();
        file.write(0, &[1; 4 * PAGE_LENGTH]);
        file.sync();
        file.write(PAGE, &[2; 2 * PAGE_LENGTH]);
        let mut seen = BTreeSet::new();
        for bytes in losses(&file) {
            let pages: Vec<Option<u8>> = bytes.chunks(PAGE_LENGTH).map(fill).collect();
            assert_eq!((pages.len(), pages[0], pages[3]), (4, Some(1), Some(1)));
            seen.insert((pages[1], pages[2]));
        }
        for both in [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(first, second)| (Some(first), Some(second))) {
            assert!(seen.contains(&both), "{both:?} in {seen:?}");
        }
        assert!(seen.iter().any(|(first, second)| first.is_none() || second.is_none()), "some are torn");
    }

    #[test]
    fn intermediate_page_versions_can_survive() {
        let mut file = FileBody::default();
        file.write(0, &[1; PAGE_LENGTH]);
        file.sync();
        (2..=3).for_each(|fill| file.write(0, &[fill; PAGE_LENGTH]));
        let seen: BTreeSet<_> = losses(&file).filter_map(|bytes| fill(&bytes)).collect();
        assert_eq!(seen, BTreeSet::from([1, 2, 3]));
        (4..100).for_each(|fill| file.write(0, &[fill; PAGE_LENGTH]));
        let seen: BTreeSet<_> = losses(&file).filter_map(|bytes| fill(&bytes)).collect();
        assert!(seen.contains(&1) && seen.contains(&99) && seen.len() == EARLIER_MAX + 1, "{seen:?}");
        file.sync();
        assert!(losses(&file).all(|bytes| fill(&bytes) == Some(99)));
    }

    #[test]
    fn sync_after_failure_persists_only_rewritten_pages() {
        let mut file = FileBody::default();
        file.write(0, &[1; 2 * PAGE_LENGTH]);
        file.sync();
        file.write(0, &[2; 2 * PAGE_LENGTH]);
        file.drop_unsynced();
        file.write(PAGE, &[2; PAGE_LENGTH]);
        file.sync();
        let seen: BTreeSet<_> = losses(&file).map(|bytes| (fill(&bytes[..PAGE_LENGTH]), bytes[PAGE_LENGTH])).collect();
        assert!(seen.contains(&(Some(1), 2)) && seen.iter().all(|(_, second)| *second == 2), "{seen:?}");
    }

    #[test]
    fn unsynced_truncate_may_be_lost() {
        let mut file = FileBody::default();
        file.write(0, b"0123456789");
        file.sync();
        file.resize(4);
        let left: BTreeSet<_> = losses(&file).collect();
        let old_length_new_bytes = b"0123\0\0\0\0\0\0".to_vec();
        assert_eq!(left, BTreeSet::from([b"0123".to_vec(), old_length_new_bytes, b"0123456789".to_vec()]));
        file.sync();
        assert!(losses(&file).all(|bytes| bytes == b"0123"));
    }
}
