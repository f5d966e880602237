//! Finds, in the change index, the files whose data has been replaced since a snapshot. Reads only metadata.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use control::optional;
use namespace::{ChangeFlags, Failure, View};
use types::{FileKind, Lin, Name, SnapshotId};

use super::sample::Sample;
use super::signature::{OVERHEAD_MAX, SAMPLE_LENGTH_MIN, has_length_of_ciphertext};

/// Change index rows per read, and the reads per comparison.
const PAGE_ROWS: usize = 4096;
const PAGES_MAX: usize = 256;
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

/// Returns the replacements between `base` and `to`, or else the head, that may be encryptions.
pub fn replacements(view: &View, base: SnapshotId, to: Option<SnapshotId>) -> Result<Comparison, Failure> {
    let older = view.at(base)?;
    let newer = to.map_or_else(|| Ok(view.clone()), |to| view.at(to))?;
    let mut found = Vec::new();
    let mut created = Vec::new();
    let mut removed = Vec::new();
    let mut cursor = None;
    for _ in 0..PAGES_MAX {
        let page = match to {
            Some(to) => view.changed_since(Some(base), to, cursor, PAGE_ROWS)?,
            None => view.changed_after(base, cursor, PAGE_ROWS)?,
        };
        for change in page.changes {
            if change.flags.contains(ChangeFlags::CREATED) {
                created.push(change.lin);
            } else if change.flags.contains(ChangeFlags::REMOVED) {
                removed.push(change.lin);
            } else if change.flags.contains(ChangeFlags::CONTENT) && found.len() < FILES_MAX {
                found.extend(replacement(&older, change.lin, &newer, change.lin)?);
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    let mut removed = by_directory(&older, removed, |_| true)?;
    let is_full = |files: &BTreeMap<Lin, Vec<Entry>>| files.values().map(Vec::len).sum::<usize>() == FILES_MAX;
    let mut is_partial = cursor.is_some() || found.len() == FILES_MAX || is_full(&removed);
    if !removed.is_empty() {
        let mut created = BTreeSet::from_iter(created);
        created.extend(successors(&newer, &removed)?);
        let created = by_directory(&newer, created, |directory| removed.contains_key(&directory))?;
        is_partial |= is_full(&created);
        for (directory, created) in created {
            for (original, file) in pair(removed.remove(&directory).unwrap_or_default(), created) {
                found.extend(replacement(&older, original, &newer, file)?);
            }
        }
    }
    Ok(Comparison { replaced: found, unexamined: Vec::from_iter(is_partial.then_some(Lin::ROOT)) })
}

/// Returns the files that now have the names of removed ones. They need not be new: a rename may have put them there.
fn successors(newer: &View, removed: &BTreeMap<Lin, Vec<Entry>>) -> Result<Vec<Lin>, Failure> {
    let mut found = Vec::new();
    for (directory, entries) in removed {
        for name in entries.iter().filter_map(|entry| Name::new(entry.name.clone()).ok()) {
            found.extend(optional(newer.lookup(*directory, &name))?.map(|entry| entry.lin));
        }
    }
    Ok(found)
}

fn replacement(older: &View, original: Lin, newer: &View, file: Lin) -> Result<Option<Replacement>, Failure> {
    let Some(after) = Sample::of(newer, file)? else { return Ok(None) };
    if matches!(after, Sample::Known(profile) if !profile.without_signature().may_be_ciphertext()) {
        return Ok(None);
    }
    let Some(before) = Sample::of(older, original)?.filter(|before| *before != after) else { return Ok(None) };
    let is_signature_suspect = has_length_of_ciphertext(older.attributes(original)?.size, newer.attributes(file)?.size);
    Ok(Some(Replacement { original, file, before, after, is_signature_suspect }))
}

fn by_directory(
    view: &View,
    lins: impl IntoIterator<Item = Lin>,
    is_wanted: impl Fn(Lin) -> bool,
) -> Result<BTreeMap<Lin, Vec<Entry>>, Failure> {
    let mut directories = BTreeMap::<_, Vec<_>>::new();
    let mut count = 0;
    for lin in lins {
        let attributes = view.attributes(lin)?;
        if attributes.kind != FileKind::File || attributes.size < SAMPLE_LENGTH_MIN as u64 {
            continue;
        }
        if let Some((directory, name)) = view.links(lin)?.into_iter().find(|(directory, _)| is_wanted(*directory)) {
            directories.entry(directory).or_default().push(Entry { name: name.to_bytes(), size: attributes.size, lin });
            count += 1;
        }
        if count == FILES_MAX {
            break;
        }
    }
    Ok(directories)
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
