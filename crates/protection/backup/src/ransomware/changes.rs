//! Finds, in the change index, the files whose data has been replaced since a snapshot. Reads only metadata.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use control::optional;
use namespace::{ChangeFlags, Failure, StoredContent, View};
use types::{Extent, FileExtent, FileKind, Lin, SnapshotId};

/// Shorter data says little about its compressibility.
const SAMPLE_LENGTH_MIN: u64 = 512;
/// The extents at the start of a file among which its sample is chosen.
const SAMPLE_EXTENTS: usize = 4;
/// Change index rows per read, and the reads per comparison.
const PAGE_ROWS: usize = 4096;
const PAGES_MAX: usize = 256;
/// The most files of each kind that a comparison remembers.
const FILES_MAX: usize = 100_000;
/// The most bytes that encryption adds to a file: a header, a key and padding.
const OVERHEAD_MAX: u64 = 1024;
/// How much the overhead varies among files: one block of padding.
const PADDING: u64 = 16;
/// How many of a directory's largest files suggest the overhead. Some may be ransom notes, or not encrypted yet.
const LARGEST_TRIED: usize = 4;
/// What compressors append to the name of the file that they replace. Log rotation puts a number or date before it.
const COMPRESSED_SUFFIXES: &[&str] =
    &[".7z", ".br", ".bz2", ".gz", ".lz", ".lz4", ".lzma", ".xz", ".Z", ".zip", ".zst"];

/// How well data compresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compressibility {
    /// By a fifth or more.
    Compressible,
    /// By less, or it is not known.
    Unclear,
    /// By under 2 %, like ciphertext.
    Incompressible,
}

impl Compressibility {
    pub const fn of(stored_length: usize, plain_length: u32) -> Self {
        match (stored_length as u64 * 100).checked_div(plain_length as u64) {
            Some(..=80) => Self::Compressible,
            Some(98..) => Self::Incompressible,
            _ => Self::Unclear,
        }
    }
}

/// Stands for the data of a file.
#[derive(Clone, Debug)]
pub enum Sample {
    /// The data is in the namespace.
    Known(Compressibility),
    /// The block's header tells its compressed length.
    Block(Extent),
}

/// Data that has taken the place of other data.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// The file that had the old data.
    pub original: Lin,
    /// The file that has the new data; the same one if it was overwritten.
    pub file: Lin,
    pub before: Sample,
    pub after: Sample,
}

/// A file that was created or removed.
struct Entry {
    name: Bytes,
    size: u64,
    lin: Lin,
}

/// Returns the replacements between `base` and `to`, or else the head, that may be encryptions.
pub fn replacements(view: &View, base: SnapshotId, to: Option<SnapshotId>) -> Result<Vec<Replacement>, Failure> {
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
    if !removed.is_empty() {
        for (directory, created) in by_directory(&newer, created, |directory| removed.contains_key(&directory))? {
            for (original, file) in pair(removed.remove(&directory).unwrap_or_default(), created) {
                found.extend(replacement(&older, original, &newer, file)?);
            }
        }
    }
    Ok(found)
}

fn replacement(older: &View, original: Lin, newer: &View, file: Lin) -> Result<Option<Replacement>, Failure> {
    let Some(after) = sample(newer, file)? else { return Ok(None) };
    if matches!(after, Sample::Known(known) if known != Compressibility::Incompressible) {
        return Ok(None);
    }
    let Some(before) = sample(older, original)? else { return Ok(None) };
    let is_harmless = match (&before, &after) {
        (Sample::Known(known), _) => *known != Compressibility::Compressible,
        (Sample::Block(before), Sample::Block(after)) => before.block == after.block,
        (Sample::Block(_), Sample::Known(_)) => false,
    };
    Ok((!is_harmless).then_some(Replacement { original, file, before, after }))
}

/// Returns the first piece of a file that is long enough to judge, or `None` if there is no such piece or no such file.
pub fn sample(view: &View, lin: Lin) -> Result<Option<Sample>, Failure> {
    let known = |bytes: &[u8]| {
        let encoded = block::encode(bytes).ok()?;
        Some(Sample::Known(Compressibility::of(encoded.stored.len(), encoded.plain_length)))
    };
    Ok(match optional(view.content(lin))? {
        Some(StoredContent::Inline(bytes)) if bytes.len() as u64 >= SAMPLE_LENGTH_MIN => known(&bytes),
        Some(StoredContent::Extents) => {
            let mut extents = view.list_extents(lin, 0, SAMPLE_EXTENTS)?.extents.into_iter();
            match extents.find(|extent| extent.end() - extent.offset() >= SAMPLE_LENGTH_MIN) {
                Some(FileExtent::Block(extent)) => Some(Sample::Block(extent)),
                Some(FileExtent::Tail(tail)) => known(&tail.bytes),
                None => None,
            }
        }
        _ => None,
    })
}

fn by_directory(
    view: &View,
    lins: Vec<Lin>,
    is_wanted: impl Fn(Lin) -> bool,
) -> Result<BTreeMap<Lin, Vec<Entry>>, Failure> {
    let mut directories = BTreeMap::<_, Vec<_>>::new();
    let mut count = 0;
    for lin in lins {
        let attributes = view.attributes(lin)?;
        if attributes.kind != FileKind::File || attributes.size < SAMPLE_LENGTH_MIN {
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

/// Pairs the removed files of a directory with the created ones that replace them: by name, or else by size.
fn pair(removed: Vec<Entry>, created: Vec<Entry>) -> Vec<(Lin, Lin)> {
    let mut removed: BTreeMap<_, _> = removed.into_iter().map(|entry| (entry.name.clone(), entry)).collect();
    let mut pairs = Vec::new();
    let mut unnamed = BTreeSet::new();
    for Entry { name, size, lin } in created {
        let mut splits = (1..=name.len()).rev().map(|length| name.split_at(length));
        let named = splits.find_map(|(prefix, suffix)| {
            let is_boundary = suffix.first().is_none_or(|byte| !byte.is_ascii_alphanumeric());
            is_boundary.then(|| removed.remove(prefix)).flatten().map(|original| (original, suffix))
        });
        match named {
            Some((_, suffix)) if COMPRESSED_SUFFIXES.iter().any(|known| suffix.ends_with(known.as_bytes())) => {}
            Some((original, _)) => pairs.push((original.lin, lin)),
            None => {
                unnamed.insert((size, lin));
            }
        }
    }
    pairs.extend(pair_by_size(&removed.values().map(|entry| (entry.size, entry.lin)).collect(), &unnamed));
    pairs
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
    fn files_are_paired_by_name_unless_they_were_compressed() {
        let removed = [("a.txt", 9000), ("b.txt", 9000), ("c.log", 9000), ("d", 9000)];
        let created = [("b.txt", 600), ("a.txt.id-7.locked", 700), ("c.log.gz", 9000), ("dog", 800)];
        assert_eq!(paired(&removed, &created), [(1, 0), (0, 1)]);
    }

    #[test]
    fn rotated_logs_are_not_paired() {
        let removed = [("a.log", 9000), ("b.log", 9000)];
        assert_eq!(paired(&removed, &[("a.log.1.gz", 900), ("b.log-20270105.zst", 900)]), []);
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
