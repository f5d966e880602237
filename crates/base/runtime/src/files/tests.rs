use parking_lot::Mutex;

use super::*;

fn dir() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

/// Records operations and fails those of one kind.
struct Recorder {
    seen: Mutex<Vec<FileOperation>>,
    failing: Option<FileOperation>,
}

impl Recorder {
    fn failing(failing: Option<FileOperation>) -> Arc<Self> {
        Arc::new(Self { seen: Mutex::default(), failing })
    }
}

impl FileHook for Recorder {
    fn before(&self, operation: FileOperation, _: &Path) -> io::Result<()> {
        self.seen.lock().push(operation);
        if self.failing == Some(operation) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

#[test]
fn atomic_write_syncs_file_then_renames_then_syncs_directory() {
    let dir = dir();
    let recorder = Recorder::failing(None);
    Files::with_hook(recorder.clone()).write_atomic(&dir.path().join("a"), b"new", 0o600).unwrap();
    let seen = recorder.seen.lock().clone();
    use FileOperation::{Open, Remove, Rename, Sync, SyncDir, Write};
    assert_eq!(seen, [Remove, Open, Write, Sync, Rename, SyncDir]);
}

#[test]
fn failed_atomic_write_keeps_old_contents_and_cleans_up() {
    let dir = dir();
    let path = dir.path().join("a");
    Files::real().write_atomic(&path, b"old", 0o600).unwrap();
    for failing in [FileOperation::Write, FileOperation::Sync, FileOperation::Rename] {
        let files = Files::with_hook(Recorder::failing(Some(failing)));
        let error = files.write_atomic(&path, b"new", 0o600).unwrap_err();
        assert!(error.is_no_space() && error.operation == failing);
        assert_eq!(Files::real().read(&path).unwrap(), b"old");
        assert_eq!(Files::real().list(dir.path()).unwrap().len(), 1);
    }
}

#[test]
fn atomic_write_replaces_leftover_temporary_file() {
    let dir = dir();
    let path = dir.path().join("key");
    let files = Files::real();
    files.write_atomic(&dir.path().join("key.new"), b"left", 0o644).unwrap();
    files.write_atomic(&path, b"secret", 0o600).unwrap();
    assert_eq!(files.mode(&path).unwrap(), 0o600);
    assert_eq!(files.read(&path).unwrap(), b"secret");
}

#[test]
fn errors_name_path_and_operation() {
    let error = Files::real().read(Path::new("/nowhere/at/all")).unwrap_err();
    assert!(error.is_not_found());
    assert!(error.to_string().starts_with("cannot read /nowhere/at/all: "), "{error}");
}

#[test]
fn lock_is_exclusive_and_released_on_drop() {
    let dir = dir();
    let path = dir.path().join("lock");
    let files = Files::real();
    let held = files.lock(&path).unwrap();
    assert!(matches!(files.lock(&path), Err(LockError::Held { .. })));
    drop(held);
    drop(files.lock(&path).unwrap());
}

#[test]
fn positional_reads_and_writes() {
    let dir = dir();
    let file = Files::real().create(&dir.path().join("a")).unwrap();
    file.write_all_at(4, b"late").unwrap();
    file.write_all_at(0, b"soon").unwrap();
    file.sync_data().unwrap();
    assert_eq!(file.read_exact_at(2, 4).unwrap(), b"onla");
    let mut buffer = [0; 16];
    assert_eq!(file.read_at(6, &mut buffer).unwrap(), 2);
    assert!(file.read_exact_at(6, 3).unwrap_err().is_unexpected_eof());
    file.set_len(4).unwrap();
    assert_eq!(file.len().unwrap(), 4);
}

#[test]
fn punched_hole_reads_as_zeros() {
    let dir = dir();
    let file = Files::real().open_write(&dir.path().join("a")).unwrap();
    file.write_all_at(0, &[7; 3 * 4096]).unwrap();
    file.punch_hole(4096, 4096).unwrap();
    assert_eq!(file.read_exact_at(4096, 4096).unwrap(), [0; 4096]);
    assert_eq!(file.len().unwrap(), 3 * 4096);
}

#[test]
fn create_is_exclusive_and_remove_is_idempotent() {
    let dir = dir();
    let files = Files::real();
    let deep = dir.path().join("b/c");
    files.create_dirs(&deep).unwrap();
    assert_eq!(files.mode(&deep).unwrap(), 0o700);
    drop(files.create(&deep.join("file")).unwrap());
    assert_eq!(files.create(&deep.join("file")).unwrap_err().io_kind(), io::ErrorKind::AlreadyExists);
    assert!(files.open_update(&deep.join("other")).unwrap_err().is_not_found());
    files.remove_dir_all(&dir.path().join("b")).unwrap();
    assert!(!files.exists(&deep).unwrap());
    files.remove_dir_all(&deep).unwrap();
    files.remove_if_exists(&deep.join("file")).unwrap();
}

#[test]
fn list_is_sorted_and_reports_kinds() {
    let dir = dir();
    let files = Files::real();
    files.create_dirs(&dir.path().join("b")).unwrap();
    drop(files.create(&dir.path().join("a")).unwrap());
    std::os::unix::fs::symlink("a", dir.path().join("c")).unwrap();
    let entries = files.list(dir.path()).unwrap();
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.name.to_str().unwrap())), ["a", "b", "c"]);
    assert!(entries[0].kind.is_file() && entries[1].kind.is_dir() && entries[2].kind.is_symlink());
}

#[test]
fn free_space_is_within_total() {
    let space = Files::real().free_space(dir().path()).unwrap();
    assert!(space.free > 0 && space.free <= space.total);
}

#[test]
fn direct_write_keeps_the_bytes_around_it() {
    const PAGE: usize = File::PAGE_LENGTH;
    let dir = dir();
    let file = Files::real().create(&dir.path().join("a")).unwrap();
    let mut expected = vec![255; 5 * PAGE];
    file.write_all_at(0, &expected).unwrap();
    let source: Vec<u8> = (0..251).cycle().take(10 * PAGE).collect();
    let aligned = source.as_ptr().align_offset(PAGE);
    for (offset, length, misalignment) in [(100, 3 * PAGE, 0), (PAGE, PAGE, 0), (7, 9, 0), (4 * PAGE + 8, 3 * PAGE, 1)]
    {
        let bytes = &source[aligned + offset % PAGE + misalignment..][..length];
        file.write_direct_at(offset as u64, bytes).unwrap();
        expected.resize(expected.len().max(offset + length), 0);
        expected[offset..offset + length].copy_from_slice(bytes);
        assert!(Files::real().read(file.path()).unwrap() == expected, "{length} bytes at {offset}");
    }
}

#[test]
fn direct_read_takes_any_range_and_sees_unsynced_writes() {
    let dir = tempfile::tempdir().unwrap();
    let file = Files::real().create(&dir.path().join("file")).unwrap();
    let bytes: Vec<u8> = (0..20_000_u32).map(|number| (number % 251) as u8).collect();
    file.write_all_at(0, &bytes).unwrap();
    for range in [0..4096, 1..2, 4095..12_289, 9000..20_000, 0..0] {
        assert_eq!(file.read_direct_at(range.start as u64, range.len()).unwrap(), bytes[range]);
    }
    let mut page = LastPage::default();
    for range in [10..5000, 5000..5001, 5008..12_288, 12_288..17_000, 17_000..20_000] {
        assert_eq!(file.read_direct_after(&mut page, range.start as u64, range.len()).unwrap(), bytes[range]);
    }
    assert!(file.read_direct_at(9000, 11_001).unwrap_err().is_unexpected_eof());
}

#[test]
fn direct_read_into_a_reused_buffer_ends_with_the_file() {
    const LENGTH: usize = 3 << 20;
    let dir = dir();
    let file = Files::real().create(&dir.path().join("file")).unwrap();
    let bytes: Vec<u8> = (0..251).cycle().take(LENGTH).collect();
    file.write_all_at(0, &bytes).unwrap();
    assert!(file.read_direct_at(7, LENGTH - 7).unwrap() == bytes[7..]);
    file.set_len(LENGTH as u64 - 1).unwrap();
    assert!(file.read_direct_at(7, LENGTH - 7).unwrap_err().is_unexpected_eof());
}
