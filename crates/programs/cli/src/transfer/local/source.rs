//! Reads the metadata and contents of local files, even at paths longer than `PATH_MAX`.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client::{Piece, SMALL_FILE_LENGTH_MAX};
use runtime::{OnError, Tasks, producer_channel, send_blocking};
use rustix::fs::{FileType, Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use tokio::sync::mpsc;
use types::{Content, Device, FileKind, NewInode, Timestamp};

use crate::ui::streams::StandardInput;
use crate::{CliError, Result};

/// Bytes per read.
const READ_SIZE: usize = 1 << 20;
/// Pieces buffered between the reader thread and the upload.
const QUEUE_CAPACITY: usize = 4;
/// The longest path that Linux accepts in one call, including the terminating NUL.
const PATH_MAX: usize = 4096;

/// Device and inode number.
pub type FileId = (u64, u64);

/// A stream of file contents.
pub type Pieces = mpsc::Receiver<Result<Piece>>;

/// A local file of any type.
#[derive(Debug)]
pub struct LocalInode {
    pub inode: NewInode,
    /// Set if the file has several hard links.
    pub link_id: Option<FileId>,
    pub body: Body,
    pub stamp: Stamp,
    /// Whether the file changed after it was inspected, so that its contents may be inconsistent.
    pub has_changed: bool,
}

/// The contents of a local file.
#[derive(Debug)]
pub enum Body {
    /// Empty, or not read.
    None,
    /// Read into memory.
    Buffered(Vec<Piece>),
    /// Too large to buffer; must be streamed.
    Large,
}

/// Reads the metadata of a file without following symbolic links.
pub fn inspect(path: &Path) -> Result<LocalInode> {
    let metadata =
        with_short_path(path, Path::symlink_metadata).map_err(|error| CliError::local("read", path, error))?;
    let kind = match FileType::from_raw_mode(metadata.mode()) {
        FileType::RegularFile => FileKind::File,
        FileType::Directory => FileKind::Directory,
        FileType::Symlink => FileKind::Symlink,
        FileType::Fifo => FileKind::Pipe,
        FileType::Socket => FileKind::Socket,
        FileType::CharacterDevice => FileKind::CharDevice,
        FileType::BlockDevice => FileKind::BlockDevice,
        FileType::Unknown => return Err(CliError::local("determine the type of", path, Errno::OPNOTSUPP)),
    };
    let link_id = (kind != FileKind::Directory && metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()));
    let inode = new_inode(path, kind, &metadata)?;
    Ok(LocalInode { inode, link_id, body: Body::None, stamp: Stamp::of(&metadata), has_changed: false })
}

/// Buffers the contents of a small file, or marks a large one for streaming.
pub fn read(path: &Path, inode: &mut LocalInode) -> Result<()> {
    if inode.inode.kind != FileKind::File || inode.inode.size == 0 {
        return Ok(());
    }
    if inode.inode.size >= SMALL_FILE_LENGTH_MAX {
        inode.body = Body::Large;
        return Ok(());
    }
    let mut pieces = Vec::new();
    LocalFile::open(path)?.pieces(inode.inode.size, |piece| {
        pieces.push(piece);
        Ok(())
    })?;
    inode.body = Body::Buffered(pieces);
    inode.has_changed = has_changed(path, inode.stamp);
    Ok(())
}

/// Fails if a regular file cannot be opened.
pub fn check_readable(path: &Path) -> Result<()> {
    LocalFile::open(path).map(drop)
}

/// Identifies one version of a file. It includes the ctime, which a writer cannot reset as it can the mtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    id: FileId,
    size: u64,
    mtime: Timestamp,
    ctime: Timestamp,
}

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        Self {
            id: (metadata.dev(), metadata.ino()),
            size: metadata.len(),
            mtime: time(metadata.mtime(), metadata.mtime_nsec()),
            ctime: time(metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

/// Returns whether the file may have changed since it was inspected. A deleted file counts as changed.
pub fn has_changed(path: &Path, inspected: Stamp) -> bool {
    !with_short_path(path, Path::symlink_metadata).is_ok_and(|now| Stamp::of(&now) == inspected)
}

/// Streams a large file from a blocking thread.
pub fn read_large(tasks: &Tasks, path: PathBuf, size: u64) -> Pieces {
    let (sender, receiver) = producer_channel(QUEUE_CAPACITY);
    tasks.spawn_blocking("read a file", OnError::Log, move || {
        let emit = |piece| send_blocking(&sender, Ok(piece)).map_err(|_| CliError::OutputClosed);
        if let Err(error) = LocalFile::open(&path).and_then(|file| file.pieces(size, emit)) {
            // The receiver may have been dropped.
            let _ = send_blocking(&sender, Err(error));
        }
    });
    receiver
}

/// Streams standard input.
pub fn read_stream(tasks: &Tasks) -> Pieces {
    let (sender, receiver) = producer_channel(QUEUE_CAPACITY);
    tasks.spawn_blocking("read standard input", OnError::Log, move || {
        let mut offset = 0;
        loop {
            let mut buffer = Vec::with_capacity(READ_SIZE);
            let read = StandardInput.take(READ_SIZE as u64).read_to_end(&mut buffer);
            let piece = match read {
                Ok(0) => break,
                Ok(_) => Ok(Piece { offset, bytes: buffer.into() }),
                Err(error) => Err(CliError::local("read", Path::new("standard input"), error)),
            };
            offset += piece.as_ref().map_or(0, |piece| piece.bytes.len() as u64);
            let failed = piece.is_err();
            if send_blocking(&sender, piece).is_err() || failed {
                break;
            }
        }
    });
    receiver
}

fn new_inode(path: &Path, kind: FileKind, metadata: &Metadata) -> Result<NewInode> {
    let target = (kind == FileKind::Symlink).then(|| with_short_path(path, Path::read_link)).transpose();
    let target = target.map_err(|error| CliError::local("read the link", path, error))?.unwrap_or_default();
    let number = metadata.rdev();
    let device = Device { major: rustix::fs::major(number), minor: rustix::fs::minor(number) };
    Ok(NewInode {
        kind,
        mode: metadata.mode() & 0o7777,
        uid: metadata.uid(),
        gid: metadata.gid(),
        atime: Some(time(metadata.atime(), metadata.atime_nsec())),
        mtime: Some(time(metadata.mtime(), metadata.mtime_nsec())),
        target: Bytes::copy_from_slice(target.as_os_str().as_bytes()),
        xattrs: xattrs(path)?,
        content: if kind.is_device() { Content::Device(device) } else { Content::Empty },
        size: if kind == FileKind::File { metadata.len() } else { 0 },
    })
}

/// Converts a `stat` time, whose nanoseconds are always in 0..10⁹.
fn time(seconds: i64, nanoseconds: i64) -> Timestamp {
    Timestamp { seconds, nanoseconds: u32::try_from(nanoseconds).unwrap_or(0) }
}

/// Reads extended attributes without following symbolic links. Skips those removed concurrently, and returns none if
/// the file system does not support them.
fn xattrs(path: &Path) -> Result<Vec<(Bytes, Bytes)>> {
    let failed = |error| CliError::local("read the extended attributes of", path, error);
    let names = match with_short_path(path, |path| xattr::list(path)) {
        Err(error) if error.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => return Ok(Vec::new()),
        names => names.map_err(failed)?,
    };
    let mut xattrs = Vec::new();
    for name in names {
        if let Some(value) = with_short_path(path, |path| xattr::get(path, &name)).map_err(failed)? {
            xattrs.push((Bytes::copy_from_slice(name.as_bytes()), value.into()));
        }
    }
    xattrs.sort_unstable();
    Ok(xattrs)
}

/// A regular file that is open for reading.
struct LocalFile {
    path: PathBuf,
    handle: File,
}

impl LocalFile {
    fn open(path: &Path) -> Result<Self> {
        // The file may have been replaced by a symlink or FIFO since `lstat`: do not follow or block.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
        let handle = with_short_path(path, |path| Ok(rustix::fs::open(path, flags, Mode::empty())?))
            .map_err(|error| CliError::local("open", path, error))?;
        Ok(Self { path: path.to_owned(), handle: handle.into() })
    }

    /// Calls `emit` with the data in the first `size` bytes, skipping holes.
    fn pieces(&self, size: u64, mut emit: impl FnMut(Piece) -> Result<()>) -> Result<()> {
        let mut position = 0;
        while let Some((begin, end)) = self.next_data(position, size)? {
            position = begin;
            while position < end {
                let wanted = usize::try_from(end - position).unwrap_or(READ_SIZE).min(READ_SIZE);
                let bytes = self.read_at(position, wanted)?;
                if bytes.is_empty() {
                    // The file was truncated concurrently.
                    return Ok(());
                }
                let offset = position;
                position += bytes.len() as u64;
                emit(Piece { offset, bytes })?;
            }
        }
        Ok(())
    }

    /// Returns the next data range, using `SEEK_DATA` and `SEEK_HOLE`.
    fn next_data(&self, position: u64, size: u64) -> Result<Option<(u64, u64)>> {
        if position >= size {
            return Ok(None);
        }
        let begin = match rustix::fs::seek(&self.handle, SeekFrom::Data(position)) {
            Ok(begin) if begin < size => begin,
            Ok(_) | Err(Errno::NXIO) => return Ok(None),
            // The file system does not report holes.
            Err(Errno::INVAL | Errno::OPNOTSUPP) => return Ok(Some((position, size))),
            Err(error) => return Err(CliError::local("seek in", &self.path, error)),
        };
        let end = rustix::fs::seek(&self.handle, SeekFrom::Hole(begin)).unwrap_or(size).min(size);
        Ok(Some((begin, end)))
    }

    fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        let mut buffer = vec![0; length];
        let read = runtime::read_up_to(&self.handle, offset, &mut buffer);
        buffer.truncate(read.map_err(|error| CliError::local("read", &self.path, error))?);
        Ok(buffer.into())
    }
}

/// Calls `access` with a path to the same file that is short enough for the kernel.
///
/// Leading directories are opened and replaced by `/proc/self/fd/N`. Unlike `openat` and its relatives, that also works
/// for the extended attribute calls.
pub fn with_short_path<T>(path: &Path, access: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if path.as_os_str().len() < PATH_MAX {
        return access(path);
    }
    let mut short = PathBuf::new();
    let mut anchor = None;
    for name in path {
        if short.as_os_str().len() + 1 + name.len() >= PATH_MAX {
            let directory =
                rustix::fs::open(&short, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
            short = format!("/proc/self/fd/{}", anchor.insert(directory).as_raw_fd()).into();
        }
        short.push(name);
    }
    access(&short)
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, Write};

    use super::*;

    fn pieces(inode: &LocalInode) -> &[Piece] {
        match &inode.body {
            Body::Buffered(pieces) => pieces,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn read_skips_holes() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = tempfile::NamedTempFile::new_in(dir.path()).unwrap();
        file.seek(io::SeekFrom::Start(300_000)).unwrap();
        file.write_all(&[7; 100_000]).unwrap();
        file.as_file().set_len(900_000).unwrap();
        let mut inode = inspect(file.path()).unwrap();
        read(file.path(), &mut inode).unwrap();
        assert_eq!(inode.inode.size, 900_000);
        let mut contents = vec![0; 900_000];
        for piece in pieces(&inode) {
            contents[piece.offset as usize..][..piece.bytes.len()].copy_from_slice(&piece.bytes);
        }
        assert!(contents[..300_000].iter().chain(&contents[400_000..]).all(|&byte| byte == 0));
        assert!(contents[300_000..400_000].iter().all(|&byte| byte == 7));
        let data: usize = pieces(&inode).iter().map(|piece| piece.bytes.len()).sum();
        assert!(data < 200_000, "the holes were read: {data}");
    }

    #[test]
    fn inspect_handles_symlinks_and_special_files() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("nowhere/at all", &link).unwrap();
        let inode = inspect(&link).unwrap();
        assert_eq!((inode.inode.kind, &inode.inode.target[..]), (FileKind::Symlink, &b"nowhere/at all"[..]));
        let socket = dir.path().join("socket");
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let inode = inspect(&socket).unwrap().inode;
        assert_eq!((inode.kind, inode.content, inode.size), (FileKind::Socket, Content::Empty, 0));
        let null = inspect(Path::new("/dev/null")).unwrap().inode;
        let device = Content::Device(Device { major: 1, minor: 3 });
        assert_eq!((null.kind, null.content), (FileKind::CharDevice, device));
    }

    #[test]
    fn hard_links_share_an_id() {
        let dir = tempfile::tempdir().unwrap();
        let first = dir.path().join("a");
        let second = dir.path().join("b");
        runtime::Files::real().write_atomic(&first, b"x", 0o600).unwrap();
        assert_eq!(inspect(&first).unwrap().link_id, None);
        std::fs::hard_link(&first, &second).unwrap();
        let ids = [&first, &second].map(|path| inspect(path).unwrap().link_id);
        assert!(ids[0].is_some() && ids[0] == ids[1]);
    }

    #[test]
    fn concurrent_modification_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = tempfile::NamedTempFile::new_in(dir.path()).unwrap();
        file.write_all(b"as it was").unwrap();
        let mut inode = inspect(file.path()).unwrap();
        read(file.path(), &mut inode).unwrap();
        assert!(!inode.has_changed);
        file.as_file().set_len(3).unwrap();
        read(file.path(), &mut inode).unwrap();
        assert!(inode.has_changed);
        let path = file.path().to_owned();
        file.close().unwrap();
        assert!(has_changed(&path, inode.stamp), "removing the file does not hide the change");
    }

    #[test]
    fn file_at_the_size_limit_is_streamed() {
        let dir = tempfile::tempdir().unwrap();
        let file = tempfile::NamedTempFile::new_in(dir.path()).unwrap();
        file.as_file().set_len(SMALL_FILE_LENGTH_MAX).unwrap();
        let mut inode = inspect(file.path()).unwrap();
        read(file.path(), &mut inode).unwrap();
        assert!(matches!(inode.body, Body::Large));
    }
}
