//! Finds a name regardless of its case, for a file server.
//!
//! Entries are sorted by their bytes, so this is a skip scan: seek to the first possible spelling, and from the entry found there to the
//! next possible one. That takes a few seeks in a directory of any size, and needs no index that other clients' changes would invalidate.

use std::collections::BTreeSet;

use rustix::io::Errno;
use types::{Name, Permissions};

use crate::lease::tree::{Directory, Entry, Listed};
use crate::{Node, Result, SNAPSHOT_DIRECTORY, Vfs, View};

const ENTRIES_PER_SEEK: u32 = 4;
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

    /// Returns the first cached entry that has one of the spellings, and is not known to be absent.
    fn find_cached(&self, directory: &Directory) -> Result<Option<(Name, Entry)>> {
        let mut last = None;
        while let Some(after) = self.next_seek(last)?
            && let Some((name, entry)) = directory.entries_after(Some(&after)).next()
        {
            if *entry != Entry::Absent && self.contains(name) {
                return Ok(Some((name.clone(), *entry)));
            }
            last = Some(name);
        }
        Ok(None)
    }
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
        let cached = self.with_leased(directory, |leased| {
            spellings.find_cached(leased).map(|found| (found, leased.listed == Listed::Everything))
        });
        let is_usable = cached.is_some() && self.is_permitted(directory.lin, Permissions::READ).await;
        match cached.filter(|_| is_usable).transpose()? {
            Some((Some((name, Entry::Present { .. })), _)) => return Ok(Some(name)),
            Some((None, true)) => return Ok(None),
            // Under a lease, any name that the log affects is cached.
            Some((None, false)) => {}
            _ => self.drain_changes_to(directory.lin).await?,
        }
        Box::pin(self.find_stored(directory, &spellings)).await
    }

    fn with_leased<T>(&self, directory: Node, read: impl FnOnce(&Directory) -> T) -> Option<T> {
        self.leases()?.tree.directory(directory.writable().ok()?).map(read)
    }

    async fn find_stored(&self, directory: Node, spellings: &Spellings) -> Result<Option<Name>> {
        let is_removed = |name: &Name| self.with_leased(directory, |leased| leased.entry(name)) == Some(Entry::Absent);
        let mut last = None;
        for _ in 0..SEEKS_MAX {
            let Some(after) = spellings.next_seek(last.as_ref())? else { return Ok(None) };
            let (mut entries, more) =
                self.client.read_entries(directory.lin, Some(&after), ENTRIES_PER_SEEK, directory.snapshot()).await?;
            let found = entries.iter().find(|entry| spellings.contains(&entry.name) && !is_removed(&entry.name));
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

    use super::*;

    /// Returns whether a name is found, and the number of seeks.
    fn search(names: &BTreeSet<Name>, wanted: &str) -> (bool, usize) {
        let spellings = Spellings::of(wanted);
        let mut last = None;
        let mut seeks = 0;
        while let Some(after) = spellings.next_seek(last).unwrap() {
            seeks += 1;
            last = names.range((Bound::Excluded(after), Bound::Unbounded)).next();
            if last.is_none_or(|name| spellings.contains(name)) {
                return (last.is_some(), seeks);
            }
        }
        (false, seeks)
    }

    #[test]
    fn search_in_a_large_directory_takes_few_seeks() {
        let names = (0..60_000).map(|number| Name::new(format!("Report {number}.pdf")).unwrap()).collect();
        assert_eq!(search(&names, "REPORT 31000.PDF"), (true, 2));
        assert_eq!(search(&names, "Report 60000.pdf"), (false, 3));
        assert_eq!(search(&names, "notes.txt"), (false, 2));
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
            for word in &words {
                assert_eq!(search(&names, word).0, folded.contains(&word.to_uppercase()), "{word}");
            }
        }
    }
}
