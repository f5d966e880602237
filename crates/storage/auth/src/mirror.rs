//! The second copies of the identity file, the keystore and the token store.
//!
//! These files have no checksum of their own, and an administrator may edit them without updating the copy. All are text, and no
//! valid change alters a single byte or only cuts off the end. That distinguishes most damage from a newer version. If
//! the difference may be either, the file is kept, and the content of the copy is kept as `NAME.superseded`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use runtime::{FileError, Files};

const SUPERSEDED: &str = ".superseded";

/// Keeps a scrub from restoring a file while that is being changed, and counts the changes.
static LOCK: Mutex<u64> = Mutex::new(0);

/// Returns how many writes and removals this process has begun, once none is in progress. Blocks.
pub(crate) fn changes() -> u64 {
    *LOCK.lock()
}

pub(crate) fn write(files: &Files, path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let mut changes = LOCK.lock();
    *changes += 1;
    files.write_mirrored(path, bytes)
}

pub(crate) fn remove(files: &Files, path: &Path) -> Result<(), FileError> {
    let mut changes = LOCK.lock();
    *changes += 1;
    files.remove_if_exists(&superseded_path(path))?;
    files.remove_mirrored(path)
}

/// Restores a damaged text file from its second copy, or else brings the copy up to date. The copy of a missing file is
/// left as it is. Returns the bytes checked. Blocks.
pub fn heal_file(files: &Files, path: &Path) -> Result<u64, FileError> {
    let _lock = LOCK.lock();
    if files.exists(path)? { heal_existing(files, path) } else { Ok(0) }
}

/// Like [`heal_file`], but also restores a missing file. Blocks.
pub fn heal_required_file(files: &Files, path: &Path) -> Result<u64, FileError> {
    let _lock = LOCK.lock();
    files.reinstate_mirrored(path)?;
    if files.exists(path)? { heal_existing(files, path) } else { Ok(0) }
}

/// Like [`heal_required_file`]. If no intact copy is left either, deletes the remains, because a secret must not outlive its deletion.
///
/// [`remove`] deletes the second copy first, so one that is left alone means that the file was lost.
fn heal_secret(files: &Files, path: &Path) -> Result<u64, FileError> {
    let _lock = LOCK.lock();
    files.reinstate_mirrored(path)?;
    if files.exists(path)? {
        return heal_existing(files, path);
    }
    files.remove_if_exists(&superseded_path(path))?;
    files.remove_mirrored(path).map(|()| 0)
}

fn heal_existing(files: &Files, path: &Path) -> Result<u64, FileError> {
    let mut kept = Ok(());
    let length = files.heal_mirrored(path, |bytes, copy| {
        let is_restored = is_damaged(bytes, copy) || is_malformed(path, bytes);
        if !is_restored {
            kept = files.write_atomic(&superseded_path(path), copy, 0o600);
        }
        is_restored
    })?;
    kept.map(|()| length)
}

fn superseded_path(path: &Path) -> PathBuf {
    path.with_added_extension(SUPERSEDED.trim_start_matches('.'))
}

/// Heals each file in the directory of a keystore, if that exists. Returns the bytes checked. Blocks.
pub fn heal_files_in(files: &Files, dir: &Path) -> Result<u64, FileError> {
    if !files.exists(dir)? {
        return Ok(0);
    }
    let entries = files.list(dir)?;
    let names = entries.iter().filter(|entry| entry.kind.is_file()).filter_map(|entry| entry.name.to_str());
    let names: BTreeSet<_> = names
        .filter(|name| !name.ends_with(".new"))
        .map(|name| name.trim_end_matches(".copy").trim_end_matches(SUPERSEDED))
        .collect();
    names.into_iter().map(|name| heal_secret(files, &dir.join(name))).sum()
}

fn is_malformed(path: &Path, bytes: &[u8]) -> bool {
    path.extension().is_some_and(|kind| kind == "toml")
        && toml::from_str::<toml::Table>(&String::from_utf8_lossy(bytes)).is_err()
}

fn is_damaged(bytes: &[u8], copy: &[u8]) -> bool {
    let is_text = std::str::from_utf8(bytes).is_ok() && !bytes.contains(&0);
    let changed = bytes.iter().zip(copy).filter(|(one, other)| one != other).count();
    // Removing a TOML file's last table leaves a valid prefix, which ends with a line.
    let is_cut_off = copy.starts_with(bytes) && !bytes.ends_with(b"\n");
    !is_text || is_cut_off || (bytes.len() == copy.len() && changed == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"node = 1\nstate = \"member\"\n";

    #[test]
    fn either_copy_heals_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::real();
        let path = dir.path().join("file");
        write(&files, &path, TEXT).unwrap();
        for target in [path.clone(), dir.path().join("file.copy")] {
            let intact = files.read(&target).unwrap();
            let flipped = (0..intact.len()).map(|at| {
                let mut bytes = intact.clone();
                bytes[at] ^= 2;
                bytes
            });
            for damaged in flipped.chain([Vec::new(), vec![0; intact.len()], intact[..5].to_vec()]) {
                files.write_atomic(&target, &damaged, 0o600).unwrap();
                heal_files_in(&files, dir.path()).unwrap();
                assert_eq!(files.read(&target).unwrap(), intact);
            }
        }
    }

    #[test]
    fn intact_copy_outlasts_any_change_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::real();
        let path = dir.path().join("identity.toml");
        let heal_to = |bytes: &[u8]| {
            files.write_atomic(&path, bytes, 0o600).unwrap();
            heal_file(&files, &path).unwrap();
            files.read(&path).unwrap()
        };
        write(&files, &path, TEXT).unwrap();
        assert_eq!(heal_to(b"node ? 1\nstate ? \"member\"\n"), TEXT);

        files.remove(&path).unwrap();
        heal_file(&files, &path).unwrap();
        assert!(!files.exists(&path).unwrap(), "it may have been moved aside");
        assert_eq!(heal_to(b""), TEXT);

        let plausible = b"node = 1\nstate = \"mXmbXr\"\n";
        assert_eq!(heal_to(plausible), plausible);
        assert_eq!(files.read(&superseded_path(&path)).unwrap(), TEXT);

        let key = dir.path().join("authority.key");
        write(&files, &key, TEXT).unwrap();
        files.remove(&key).unwrap();
        heal_files_in(&files, dir.path()).unwrap();
        assert_eq!(files.read(&key).unwrap(), TEXT);
    }

    #[test]
    fn change_of_only_the_first_copy_stands_and_a_deletion_of_both_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::real();
        let path = dir.path().join("file");
        for changed in ["node = 1\nstate = \"removed\"\n", "node = 1\n"] {
            write(&files, &path, TEXT).unwrap();
            files.write_atomic(&path, changed.as_bytes(), 0o600).unwrap();
            heal_file(&files, &path).unwrap();
            files.write_atomic(&path, &[0], 0o600).unwrap();
            heal_file(&files, &path).unwrap();
            assert_eq!(files.read(&path).unwrap(), changed.as_bytes());
        }
        files.remove_mirrored(&path).unwrap();
        heal_files_in(&files, dir.path()).unwrap();
        assert!(files.list(dir.path()).unwrap().is_empty());
    }
}
