//! Finds, in the change index, the files whose data has been replaced since a snapshot. Reads only metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use control::optional;
use namespace::{ChangeCursor, ChangeFlags, View};
use runtime::Shutdown;
use types::{FileKind, Lin, Name, SnapshotId};

use super::Result;
use super::sample::Sample;
use super::signature::{OVERHEAD_MAX, SAMPLE_LENGTH_MIN, has_length_of_ciphertext};

/// Change index rows per read.
const PAGE_ROWS: usize = 4096;
/// The most files of each kind that a comparison remembers.
const FILES_MAX: usize = 100_000;
/// How much the overhead varies among files: one block of padding.
const PADDING: u64 = 16;
/// How many of a directory's largest files suggest the overhead. Some may be ransom notes, or not encrypted yet.
const LARGEST_TRIED: usize = 4;
/// The suffix of Brotli, whose output has no signature and so cannot be told from ciphertext.
const BROTLI_SUFFIX: &[u8] = b".br";
/// The suffixes of the archives that can have a password.
const ARCHIVE_SUFFIXES: [&[u8]; 2] = [b".7z", b".zip"];

/// Data that has taken the place of other data.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// The snapshot that has the old data.
    pub base: SnapshotId,
    /// The file that had the old data.
    pub original: Lin,
    /// The file that has the new data; the same one if it was overwritten.
    pub file: Lin,
    pub before: Sample,
    pub after: Sample,
    /// Whether the length rules out that the new data is the old data compressed.
    pub is_signature_suspect: bool,
}

/// The result of a comparison.
#[derive(Default)]
pub struct Comparison {
    pub replaced: Vec<Replacement>,
    /// The files that could not be judged. The root stands for the changes beyond the limits of a comparison.
    pub unexamined: Vec<Lin>,
}

/// A file that was created or removed.
struct Entry {
    name: Bytes,
    size: u64,
    lin: Lin,
}

/// Keeps up to [`FILES_MAX`] files, in equal numbers from each owner. A user's decoys thus displace only that user's files, and
/// of those only a random part.
struct FairSample<T> {
    files: Vec<Sampled<T>>,
}

/// Files, each with its directory.
type Entries = FairSample<(Lin, Entry)>;

struct Sampled<T> {
    owner: u32,
    hash: u64,
    /// The position among the owner's files, once they are sorted.
    rank: usize,
    value: T,
}

impl<T> FairSample<T> {
    const fn new() -> Self {
        Self { files: Vec::new() }
    }

    fn add(&mut self, owner: u32, lin: Lin, value: T) {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(lin);
        self.files.push(Sampled { owner, hash, rank: 0, value });
        if self.files.len() == FILES_MAX + FILES_MAX / 4 {
            self.trim();
        }
    }

    fn trim(&mut self) {
        self.files.sort_unstable_by_key(|file| (file.owner, file.hash));
        self.files.dedup_by_key(|file| file.hash);
        for owned in self.files.chunk_by_mut(|one, next| one.owner == next.owner) {
            owned.iter_mut().enumerate().for_each(|(rank, file)| file.rank = rank);
        }
        self.files.sort_unstable_by_key(|file| (file.rank, file.hash));
        self.files.truncate(FILES_MAX);
    }

    /// Returns the files of the owners in turn, so that any prefix is a fair sample too.
    fn finish(mut self) -> Vec<T> {
        self.trim();
        self.files.into_iter().map(|file| file.value).collect()
    }
}

/// Returns, by the root of directory snapshots, the positions of the change index since a snapshot that may concern it. The result
/// is incomplete if `stop` is cancelled.
pub fn by_root(view: &View, since: SnapshotId, stop: &Shutdown) -> Result<BTreeMap<Lin, Vec<ChangeCursor>>> {
    let mut by_root = BTreeMap::new();
    let mut after = Some(ChangeCursor::end_of(since));
    while after.is_some() && !stop.is_cancelled() {
        let page = view.change_index(after, ChangeCursor::end_of(SnapshotId(view.revision().0)), PAGE_ROWS)?;
        view.sort_by_root(&page, &mut by_root)?;
        after = page.last().copied();
    }
    Ok(by_root)
}

/// Returns the replacements in a diff that may be encryptions, in the order in which to examine them. The result is incomplete if
/// the diff is stopped.
pub fn replacements(diff: &Diff<'_>) -> Result<Comparison> {
    let &Diff { view, base, to, .. } = diff;
    let older = view.at_covered(base)?;
    let newer = to.map_or_else(|| Ok(view.clone()), |to| view.at_covered(to))?;
    let mut found = FairSample::new();
    let mut compare = |original: Lin, file: Lin| -> Result<()> {
        if let Some(replacement) = replacement(base, &older, original, &newer, file)? {
            found.add(older.attributes(original)?.uid, original, replacement);
        }
        Ok(())
    };
    let mut removed = FairSample::new();
    diff.for_each(|lin, flags| {
        if flags.contains(ChangeFlags::CREATED) {
            return Ok(());
        }
        let is_gone = flags.contains(ChangeFlags::REMOVED);
        if is_gone || (flags.contains(ChangeFlags::LINKS) && is_in_recycle_bin(&newer, lin)?) {
            add_entry(&mut removed, &older, lin, |_| true)?;
        }
        // A rewrite changes the blocks, but not the bytes.
        let is_written =
            !is_gone && flags.contains(ChangeFlags::CONTENT) && !newer.is_unmodified_since(lin, older.revision())?;
        if is_written { compare(lin, lin) } else { Ok(()) }
    })?;
    let mut removed = by_directory(removed);
    let mut created = FairSample::new();
    if !removed.is_empty() {
        let mut add = |lin: Lin| add_entry(&mut created, &newer, lin, |directory| removed.contains_key(&directory));
        diff.for_each(|lin, flags| if flags.contains(ChangeFlags::CREATED) { add(lin) } else { Ok(()) })?;
        successors(&newer, &removed)?.into_iter().try_for_each(add)?;
    }
    let created = by_directory(created);
    let is_full = |files: &BTreeMap<Lin, Vec<Entry>>| files.values().map(Vec::len).sum::<usize>() == FILES_MAX;
    let has_unpaired = is_full(&removed) || is_full(&created);
    for (directory, created) in created {
        for (original, file) in pair(removed.remove(&directory).unwrap_or_default(), created) {
            compare(original, file)?;
        }
    }
    let replaced = found.finish();
    let is_partial = has_unpaired || replaced.len() == FILES_MAX;
    Ok(Comparison { replaced, unexamined: Vec::from_iter(is_partial.then_some(Lin::ROOT)) })
}

/// The inodes that differ between `base` and `to`, or else the head.
pub struct Diff<'a> {
    pub view: &'a View,
    pub base: SnapshotId,
    pub to: Option<SnapshotId>,
    /// The only positions of the change index to consider, if they are known.
    pub positions: Option<&'a [ChangeCursor]>,
    pub stop: &'a Shutdown,
}

impl Diff<'_> {
    fn for_each(&self, mut visit: impl FnMut(Lin, ChangeFlags) -> Result<()>) -> Result<()> {
        if let Some(positions) = self.positions {
            let newer = self.to.map_or_else(|| Ok(self.view.clone()), |to| self.view.at_covered(to))?;
            for page in positions.chunks(PAGE_ROWS).take_while(|_| !self.stop.is_cancelled()) {
                newer
                    .changes_at(self.base, page)?
                    .into_iter()
                    .try_for_each(|change| visit(change.lin, change.flags))?;
            }
            return Ok(());
        }
        let mut cursor = None;
        loop {
            let page = match self.to {
                Some(to) => self.view.changed_since(Some(self.base), to, cursor, PAGE_ROWS)?,
                None => self.view.changed_after(self.base, cursor, PAGE_ROWS)?,
            };
            page.changes.into_iter().try_for_each(|change| visit(change.lin, change.flags))?;
            cursor = page.next;
            if cursor.is_none() || self.stop.is_cancelled() {
                return Ok(());
            }
        }
    }
}

/// An original that an SMB client deletes may only move to a recycle bin.
fn is_in_recycle_bin(view: &View, lin: Lin) -> Result<bool> {
    let Some((directory, _)) = view.links(lin)?.pop() else { return Ok(false) };
    let path = view.directory_path(directory)?.unwrap_or_default();
    Ok(types::path_components(&path).any(|name| name == types::Export::RECYCLE_BINS.as_bytes()))
}

/// Returns the files that now have the names of removed ones. They need not be new: a rename may have put them there.
fn successors(newer: &View, removed: &BTreeMap<Lin, Vec<Entry>>) -> Result<Vec<Lin>> {
    let mut found = Vec::new();
    for (directory, entries) in removed {
        if !newer.covers(*directory)? {
            continue;
        }
        for name in entries.iter().filter_map(|entry| Name::new(entry.name.clone()).ok()) {
            found.extend(optional(newer.lookup(*directory, &name))?.map(|entry| entry.lin));
        }
    }
    Ok(found)
}

fn replacement(base: SnapshotId, older: &View, original: Lin, newer: &View, file: Lin) -> Result<Option<Replacement>> {
    let Some(after) = Sample::of(newer, file)? else { return Ok(None) };
    if matches!(after, Sample::Known(profile) if !profile.without_signature().may_be_ciphertext()) {
        return Ok(None);
    }
    let Some(before) = Sample::of(older, original)?.filter(|before| *before != after) else { return Ok(None) };
    let is_signature_suspect = has_length_of_ciphertext(older.attributes(original)?.size, newer.attributes(file)?.size);
    Ok(Some(Replacement { base, original, file, before, after, is_signature_suspect }))
}

/// Adds a file with the first of its directories that is wanted, unless it is too short to judge.
fn add_entry(entries: &mut Entries, view: &View, lin: Lin, is_wanted: impl Fn(Lin) -> bool) -> Result<()> {
    let attributes = view.attributes(lin)?;
    if attributes.kind == FileKind::File
        && attributes.size >= SAMPLE_LENGTH_MIN as u64
        && let Some((directory, name)) = view.links(lin)?.into_iter().find(|(directory, _)| is_wanted(*directory))
    {
        entries.add(attributes.uid, lin, (directory, Entry { name: name.to_bytes(), size: attributes.size, lin }));
    }
    Ok(())
}

/// Lists the files of each directory, oldest first.
fn by_directory(entries: Entries) -> BTreeMap<Lin, Vec<Entry>> {
    let mut entries = entries.finish();
    entries.sort_unstable_by_key(|(_, entry)| entry.lin);
    let mut directories = BTreeMap::<_, Vec<_>>::new();
    entries.into_iter().for_each(|(directory, entry)| directories.entry(directory).or_default().push(entry));
    directories
}

/// Pairs the removed files of a directory with the created ones that replace them: by name, by name without its extension, or
/// else by size.
fn pair(removed: Vec<Entry>, created: Vec<Entry>) -> Vec<(Lin, Lin)> {
    let mut removed: BTreeMap<_, _> = removed.into_iter().map(|entry| (entry.name.clone(), entry)).collect();
    let mut pairs = Vec::new();
    let mut others = Vec::new();
    for Entry { name, size, lin } in created {
        let mut splits = (1..=name.len()).rev().map(|length| name.split_at(length));
        let named = splits.find_map(|(prefix, suffix)| {
            let is_boundary = suffix.first().is_none_or(|byte| !byte.is_ascii_alphanumeric());
            is_boundary.then(|| removed.remove(prefix)).flatten().map(|original| (original, suffix))
        });
        match named {
            Some((_, suffix)) if suffix.ends_with(BROTLI_SUFFIX) => {}
            Some((original, _)) => pairs.push((original.lin, lin)),
            None => others.push(Entry { name: name.clone(), size, lin }),
        }
    }
    let stems: BTreeMap<_, _> = removed.keys().map(|name| (stem(name), name.clone())).collect();
    let mut unnamed = BTreeSet::new();
    for file in others {
        let name = stems.get(&stem(&file.name));
        let name = name.filter(|name| removed.get(*name).is_some_and(|original| may_contain(&file, original)));
        if let Some(original) = name.and_then(|name| removed.remove(name)) {
            pairs.push((original.lin, file.lin));
        } else {
            unnamed.insert((file.size, file.lin));
        }
    }
    pairs.extend(pair_by_size(&removed.values().map(|entry| (entry.size, entry.lin)).collect(), &unnamed));
    pairs
}

/// Returns a name without its extension.
fn stem(name: &Bytes) -> Bytes {
    name.slice(..name.iter().rposition(|byte| *byte == b'.').unwrap_or(name.len()))
}

/// Unrelated files often share a stem, like a film and its subtitles.
fn may_contain(file: &Entry, original: &Entry) -> bool {
    ARCHIVE_SUFFIXES.iter().any(|suffix| file.name.ends_with(suffix))
        || has_length_of_ciphertext(original.size, file.size)
}

/// Pairs files only if nearly all that were removed have grown by the same overhead, since a few would by chance.
fn pair_by_size(removed: &BTreeSet<(u64, Lin)>, created: &BTreeSet<(u64, Lin)>) -> Vec<(Lin, Lin)> {
    let largest =
        |files: &BTreeSet<(u64, Lin)>| Vec::from_iter(files.iter().rev().take(LARGEST_TRIED).map(|file| file.0));
    let originals = largest(removed);
    let growths =
        largest(created).into_iter().flat_map(|new| originals.iter().filter_map(move |old| new.checked_sub(*old)));
    let with_overhead = |overhead: u64| {
        let mut unused = created.clone();
        let take = |&(size, original): &(u64, Lin)| {
            let lowest = (size + overhead.saturating_sub(PADDING), Lin(0));
            let file = *unused.range(lowest..(size + overhead + PADDING + 1, Lin(0))).next()?;
            unused.remove(&file);
            Some((original, file.1))
        };
        removed.iter().filter_map(take).collect::<Vec<_>>()
    };
    let best = growths.filter(|growth| *growth <= OVERHEAD_MAX).map(with_overhead).max_by_key(Vec::len);
    best.filter(|pairs| pairs.len() * 10 >= removed.len() * 9).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the positions of the paired files.
    fn paired(removed: &[(&'static str, u64)], created: &[(&'static str, u64)]) -> Vec<(u64, u64)> {
        let entries = |files: &[(&'static str, u64)]| {
            (0..).zip(files).map(|(lin, &(name, size))| Entry { name: name.into(), size, lin: Lin(lin) }).collect()
        };
        pair(entries(removed), entries(created)).into_iter().map(|(original, file)| (original.0, file.0)).collect()
    }

    #[test]
    fn files_are_paired_by_name_unless_they_were_compressed_without_a_signature() {
        let removed = [("a.txt", 9000), ("b.txt", 9000), ("c.log", 9000), ("d", 9000)];
        let created = [("b.txt", 600), ("a.txt.id-7.locked", 700), ("c.log.1.br", 9000), ("dog", 800)];
        assert_eq!(paired(&removed, &created), [(1, 0), (0, 1)]);
    }

    #[test]
    fn decoys_hide_no_files_of_others_and_few_of_their_owner() {
        let mut sample = FairSample::new();
        let mut lins = (1..).map(Lin);
        for (owner, kind, count) in [(1, "decoy", FILES_MAX * 13 / 10), (1, "own", 100), (2, "other", 20)] {
            lins.by_ref().take(count).for_each(|lin| sample.add(owner, lin, kind));
        }
        let kept = sample.finish();
        let count = |first: usize, kind: &str| kept.iter().take(first).filter(|kept| **kept == kind).count();
        assert_eq!((kept.len(), count(40, "other")), (FILES_MAX, 20));
        assert!(count(FILES_MAX, "own") > 50);
    }

    #[test]
    fn new_extension_needs_an_archive_or_a_similar_size() {
        let removed = [("a.docx", 9000), ("b.pdf", 5000), ("c.srt", 700)];
        assert_eq!(paired(&removed, &[("a.7z", 4000), ("b.locked", 5032), ("c.ts", 90_000)]), [(0, 0), (1, 1)]);
    }

    #[test]
    fn files_are_paired_by_size_only_if_all_grow_alike() {
        let removed = [("a", 1000), ("b", 2000), ("c", 7000)];
        assert_eq!(
            paired(&removed, &[("note", 9000), ("x", 7520), ("y", 1512), ("z", 2528)]),
            [(0, 2), (1, 3), (2, 1)]
        );
        assert_eq!(paired(&removed, &[("x", 7100), ("y", 1500), ("z", 2900)]), []);
    }
}
