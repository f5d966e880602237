//! Finds a name regardless of its case, for a file server.
//!
//! Entries are sorted by their bytes, so this is a skip scan: seek to the first possible spelling, and from the entry found there to the
//! next possible one. That takes a few seeks in a directory of any size, and needs no index that other clients' changes would invalidate.

use std::collections::BTreeSet;

use rustix::io::Errno;
use types::{Lin, Name, Permissions};

use crate::lease::tree::{Directory, Entry, Listed, ListedRange, RANGES_MAX};
use crate::{Node, Result, SNAPSHOT_DIRECTORY, Vfs, View};

const ENTRIES_PER_SEEK: u32 = 8;
/// Only a directory with very many names that start alike but for their case needs more.
const SEEKS_MAX: usize = 128;
/// The only letter with two lower-case forms that Samba takes as equal.
const SIGMAS: [char; 3] = ['Σ', 'ς', 'σ'];

/// For each character of a name, those that may stand for it.
struct Spellings(Vec<BTreeSet<char>>);

impl Spellings {
    fn of(name: &str) -> Self {
        Self(name.chars().map(cases_of).collect())
    }

    fn contains(&self, name: &Name) -> bool {
        let Ok(name) = str::from_utf8(name.as_bytes()) else { return false };
        name.chars().count() == self.0.len() && name.chars().zip(&self.0).all(|(letter, cases)| cases.contains(&letter))
    }

    /// Returns the name after which a search continues that has seen `last`, or `None` if no spelling is left.
    fn next_seek(&self, last: Option<&Name>) -> Result<Option<Name>> {
        let Some(spelling) = first_after(&self.0, last.map_or(&[], Name::as_bytes)) else { return Ok(None) };
        Ok(Some(just_before(spelling)?).max(last.cloned()))
    }

    /// Searches as far as the cache of a leased directory reaches.
    fn search_cache(&self, directory: &Directory) -> Result<Search> {
        let mut last: Option<Name> = None;
        while let Some(after) = self.next_seek(last.as_ref())? {
            let ranges = directory.ranges.iter().filter(|range| range.after <= after);
            let end = match ranges.map(|range| &range.through).fold(&directory.listed, Ord::max) {
                Listed::Everything => None,
                Listed::Through(end) if *end > after => Some(end),
                _ => return Ok(Search::Seek(after)),
            };
            let next = directory.entries_after(Some(&after)).next();
            last = match next.filter(|(name, _)| end.is_none_or(|end| *name <= end)) {
                Some((name, Entry::Present { .. })) if self.contains(name) => return Ok(Search::Found(name.clone())),
                Some((name, Entry::Unknown)) if self.contains(name) => return Ok(Search::Uncertain),
                Some((name, _)) => Some(name.clone()),
                None if end.is_none() => break,
                None => end.cloned(),
            };
        }
        Ok(Search::Absent)
    }
}

/// The result of a search in the cache.
#[derive(Debug, PartialEq, Eq)]
enum Search {
    Found(Name),
    Absent,
    /// One of the spellings has been changed with an unknown result.
    Uncertain,
    /// The entries that follow this name are missing.
    Seek(Name),
}

fn cases_of(letter: char) -> BTreeSet<char> {
    if SIGMAS.contains(&letter) {
        return SIGMAS.into();
    }
    let upper = Some(letter.to_uppercase()).filter(|letters| letters.len() == 1).into_iter().flatten();
    let lower = Some(letter.to_lowercase()).filter(|letters| letters.len() == 1).into_iter().flatten();
    upper.chain(lower).chain([letter]).collect()
}

/// Returns the first spelling that sorts after `bound`. UTF-8 sorts as its characters do.
fn first_after(letters: &[BTreeSet<char>], bound: &[u8]) -> Option<String> {
    let (cases, rest) = letters.split_first()?;
    cases.iter().map(char::to_string).find_map(|head| {
        let tail: String = match bound.strip_prefix(head.as_bytes()) {
            Some(bound) => first_after(rest, bound)?,
            None if head.as_bytes() > bound => rest.iter().filter_map(BTreeSet::first).collect(),
            None => return None,
        };
        Some(head + tail.as_str())
    })
}

/// Returns a name that sorts before `spelling`, with no valid UTF-8 in between. A listing can only start after a name.
fn just_before(spelling: String) -> Result<Name> {
    let mut bytes = spelling.into_bytes();
    let last = bytes.pop().unwrap_or_default();
    if let Some(previous) = (1..last).rfind(|byte| *byte != b'/') {
        bytes.extend([previous, u8::MAX]);
    }
    Ok(Name::new(bytes)?)
}

impl Vfs {
    /// Returns the name of an entry that differs from `name` at most in case, by Unicode's mappings of single characters.
    ///
    /// # Errors
    /// Those of a listing; `EOPNOTSUPP` if only a listing can tell.
    pub async fn find_ignoring_case(&self, directory: Node, name: &str) -> Result<Option<Name>> {
        if directory.view == View::SnapshotList || name.to_ascii_lowercase().as_bytes().starts_with(SNAPSHOT_DIRECTORY)
        {
            return Err(Errno::OPNOTSUPP.into());
        }
        let spellings = Spellings::of(name);
        if let Ok(lin) = directory.writable() {
            for _ in 0..RANGES_MAX {
                match self.search_lease(lin, &spellings).await.transpose()? {
                    Some(Search::Found(name)) => return Ok(Some(name)),
                    Some(Search::Absent) => return Ok(None),
                    Some(Search::Seek(after)) if Box::pin(self.cache_range(lin, &after)).await? => {}
                    _ => break,
                }
            }
        }
        Box::pin(self.find_stored(directory, &spellings)).await
    }

    /// Returns `None` without a lease, or if the cluster must decide whether the caller may list the directory.
    async fn search_lease(&self, directory: Lin, spellings: &Spellings) -> Option<Result<Search>> {
        let search = self.leases()?.tree.directory(directory).map(|leased| spellings.search_cache(leased))?;
        self.is_permitted(directory, Permissions::READ).await.then_some(search)
    }

    /// Returns whether the cache has room. The log need not be committed first, because any name that it affects is cached.
    async fn cache_range(&self, directory: Lin, after: &Name) -> Result<bool> {
        let sent = self.attributes.stamp();
        let (entries, more) = self.client.read_entries(directory, Some(after), ENTRIES_PER_SEEK, None).await?;
        let page: Vec<_> =
            entries.into_iter().map(|it| (it.name, Entry::Present { lin: it.lin, kind: it.kind })).collect();
        let through = Listed::end_of(&page, more);
        let mut local = self.local.lock();
        if local.has_room() {
            local.tree.learn_range(directory, ListedRange { after: after.clone(), through }, &page, sent);
        }
        Ok(local.has_room())
    }

    async fn find_stored(&self, directory: Node, spellings: &Spellings) -> Result<Option<Name>> {
        self.drain_changes_to(directory.lin).await?;
        let mut last = None;
        for _ in 0..SEEKS_MAX {
            let Some(after) = spellings.next_seek(last.as_ref())? else { return Ok(None) };
            let (mut entries, more) =
                self.client.read_entries(directory.lin, Some(&after), ENTRIES_PER_SEEK, directory.snapshot()).await?;
            let found = entries.iter().find(|entry| spellings.contains(&entry.name));
            if found.is_some() || !more {
                return Ok(found.map(|entry| entry.name.clone()));
            }
            last = entries.pop().map(|entry| entry.name);
        }
        Err(Errno::OPNOTSUPP.into())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use runtime::Clock;
    use types::{FileKind, LeaseMode};

    use super::*;
    use crate::cache::Invalidations;
    use crate::lease::tests::{DIRECTORY, FILE};
    use crate::lease::tree::LeasedTree;

    /// Returns a function that searches under one lease, and returns whether the name is found and the number of seeks.
    fn searcher(names: BTreeSet<Name>) -> impl FnMut(&str) -> (bool, usize) {
        let stamps = Invalidations::new(&Clock::real());
        let mut tree = LeasedTree::default();
        tree.grant(DIRECTORY, LeaseMode::Shared, stamps.advance());
        move |wanted: &str| {
            for seeks in 0..SEEKS_MAX {
                let search = Spellings::of(wanted).search_cache(tree.directory(DIRECTORY).unwrap()).unwrap();
                let Search::Seek(after) = search else { return (search != Search::Absent, seeks) };
                let next = names.range((Bound::Excluded(after.clone()), Bound::Unbounded)).next().cloned();
                let through = next.clone().map_or(Listed::Everything, Listed::Through);
                let page = next.map(|name| (name, Entry::Present { lin: FILE, kind: FileKind::File }));
                tree.learn_range(DIRECTORY, ListedRange { after, through }, page.as_slice(), stamps.stamp());
            }
            panic!("the search for {wanted} does not end");
        }
    }

    #[test]
    fn search_in_a_large_directory_takes_few_seeks() {
        let mut search =
            searcher((0..60_000).map(|number| Name::new(format!("Report {number}.pdf")).unwrap()).collect());
        assert_eq!(search("REPORT 31000.PDF"), (true, 2));
        assert_eq!(search("Report 60000.pdf"), (false, 2));
        assert_eq!(search("Report 60001.pdf"), (false, 0));
    }

    #[test]
    fn search_agrees_with_a_scan() {
        let letters = ["", "a", "A", "b", "0", "_", "é", "É", "ς", "Σ", "σ"];
        let extend = |start: String| letters.map(|letter| format!("{start}{letter}"));
        let words: Vec<_> = extend("x".to_owned()).into_iter().flat_map(extend).flat_map(extend).collect();
        for step in [2, 7, 53] {
            let stored = || words.iter().step_by(step);
            let folded: BTreeSet<_> = stored().map(|word| word.to_uppercase()).collect();
            let mut names: BTreeSet<_> = stored().map(|word| Name::new(word.clone()).unwrap()).collect();
            names.insert(Name::new(b"x@\xff\xff".to_vec()).unwrap());
            let mut search = searcher(names);
            for word in &words {
                assert_eq!(search(word).0, folded.contains(&word.to_uppercase()), "{word}");
            }
        }
    }
}
