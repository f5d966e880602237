//! Conversions between the kernel's types and ours.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use fuser::{FileAttr, FileType, INodeNo, LockOwner, Owner, RenameFlags, TimeOrNow};
use rustix::fs::{FallocateFlags, XattrFlags};
use rustix::io::Errno;
use types::{
    Attributes, Clearing, Device, FileKind, FileOwner, Lock, LockKind, LockMode, LockRange, Name, RenameMode, Seek,
    Timestamp, XattrMode,
};
use vfs::{Fallocate, NewFile, Result};

/// `st_blksize`: the I/O size that programs should prefer, in bytes.
const PREFERRED_IO_BYTES: u32 = 1 << 20;
/// The inclusive end of a lock that extends to the end of the file (`OFFSET_MAX`).
const LOCK_END_MAX: u64 = i64::MAX.unsigned_abs();

// Lock types of `fcntl(2)`.
const F_RDLCK: i32 = 0;
const F_WRLCK: i32 = 1;
pub const F_UNLCK: i32 = 2;

/// Inode number 0 tells the kernel to cache that a name does not exist.
pub const NEGATIVE_ENTRY: FileAttr = FileAttr {
    ino: INodeNo(0),
    size: 0,
    blocks: 0,
    atime: UNIX_EPOCH,
    mtime: UNIX_EPOCH,
    ctime: UNIX_EPOCH,
    crtime: UNIX_EPOCH,
    kind: FileType::RegularFile,
    perm: 0,
    nlink: 0,
    uid: 0,
    gid: 0,
    rdev: 0,
    blksize: 0,
    flags: 0,
};

pub fn bytes(text: &OsStr) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn name(name: &OsStr) -> Result<Name> {
    Ok(Name::new(bytes(name))?)
}

pub fn errno(error: vfs::Error) -> fuser::Errno {
    fuser::Errno::from_i32(error.0.raw_os_error())
}

/// Rejects the namespaces that Linux does not define, as ext4 does (`xattr(7)`).
pub fn xattr_name(name: &OsStr) -> Result<Bytes> {
    const NAMESPACES: [&[u8]; 4] = [b"user.", b"trusted.", b"security.", b"system.posix_acl_"];
    let is_known = NAMESPACES.iter().any(|prefix| name.as_bytes().starts_with(prefix));
    if is_known { Ok(bytes(name)) } else { Err(Errno::OPNOTSUPP.into()) }
}

pub fn new_file(owner: Owner, kind: FileKind, mode: u32, umask: u32) -> NewFile {
    NewFile { umask, ..NewFile::new(kind, mode & 0o7777, FileOwner { uid: owner.uid, gid: owner.gid }) }
}

/// Interprets the arguments of `mknod(2)`.
pub fn new_special_file(owner: Owner, mode: u32, umask: u32, rdev: u32) -> Result<NewFile> {
    use rustix::fs::FileType as Type;
    let kind = match Type::from_raw_mode(mode) {
        Type::RegularFile => FileKind::File,
        Type::Fifo => FileKind::Pipe,
        Type::Socket => FileKind::Socket,
        Type::CharacterDevice => FileKind::CharDevice,
        Type::BlockDevice => FileKind::BlockDevice,
        _ => return Err(Errno::INVAL.into()),
    };
    let device = Device { major: rustix::fs::major(rdev.into()), minor: rustix::fs::minor(rdev.into()) };
    Ok(NewFile { device: kind.is_device().then_some(device), ..new_file(owner, kind, mode, umask) })
}

pub const fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::File => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Pipe => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

pub fn file_attr(ino: INodeNo, attributes: &Attributes, device: Option<Device>) -> FileAttr {
    FileAttr {
        ino,
        size: attributes.size,
        blocks: attributes.allocated.div_ceil(512),
        atime: system_time(attributes.atime),
        mtime: system_time(attributes.mtime),
        ctime: system_time(attributes.ctime),
        crtime: UNIX_EPOCH,
        kind: file_type(attributes.kind),
        perm: (attributes.mode & 0o7777) as u16,
        nlink: attributes.nlink,
        uid: attributes.uid,
        gid: attributes.gid,
        rdev: device.map_or(0, |device| rustix::fs::makedev(device.major, device.minor) as u32),
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    }
}

fn system_time(time: Timestamp) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds.unsigned_abs());
    let whole = if time.seconds < 0 { UNIX_EPOCH.checked_sub(seconds) } else { UNIX_EPOCH.checked_add(seconds) };
    whole.and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanoseconds.into()))).unwrap_or(UNIX_EPOCH)
}

pub fn timestamp(time: TimeOrNow, now: Timestamp) -> Timestamp {
    let TimeOrNow::SpecificTime(time) = time else { return now };
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => Timestamp::default().plus(after),
        Err(before) => {
            let before = before.duration();
            let seconds = before.as_secs() + u64::from(before.subsec_nanos() > 0);
            let start = Timestamp { seconds: 0_i64.saturating_sub_unsigned(seconds), nanoseconds: 0 };
            start.plus(Duration::from_secs(seconds).saturating_sub(before))
        }
    }
}

pub fn rename_mode(flags: RenameFlags) -> Result<RenameMode> {
    match flags {
        flags if flags.is_empty() => Ok(RenameMode::Replace),
        RenameFlags::RENAME_NOREPLACE => Ok(RenameMode::NoReplace),
        RenameFlags::RENAME_EXCHANGE => Ok(RenameMode::Exchange),
        _ => Err(Errno::INVAL.into()),
    }
}

pub fn xattr_mode(flags: i32) -> XattrMode {
    match XattrFlags::from_bits_truncate(flags.cast_unsigned()) {
        XattrFlags::CREATE => XattrMode::Create,
        XattrFlags::REPLACE => XattrMode::Replace,
        _ => XattrMode::Any,
    }
}

/// Returns `None` for a pure preallocation, which has no effect.
pub fn fallocate_mode(mode: i32) -> Result<Option<Fallocate>> {
    let flags = FallocateFlags::from_bits_retain(mode.cast_unsigned());
    let keeps_size = flags.contains(FallocateFlags::KEEP_SIZE);
    match flags - FallocateFlags::KEEP_SIZE {
        flags if flags.is_empty() => Ok((!keeps_size).then_some(Fallocate::Extend)),
        FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE => {
            Ok(Some(Fallocate::Clear(if keeps_size { Clearing::KeepLength } else { Clearing::Extend })))
        }
        _ => Err(Errno::OPNOTSUPP.into()),
    }
}

/// Converts a record lock, whose end is inclusive.
pub const fn lock(owner: LockOwner, start: u64, end: u64, lock_type: i32) -> Lock {
    Lock {
        kind: LockKind::Range,
        owner: owner.0,
        range: LockRange { start, end: if end >= LOCK_END_MAX { u64::MAX } else { end + 1 } },
        mode: if lock_type == F_RDLCK { LockMode::Shared } else { LockMode::Exclusive },
    }
}

/// Returns the start, inclusive end and type of a lock.
pub fn lock_reply(lock: Lock) -> (u64, u64, i32) {
    let lock_type = if lock.mode == LockMode::Shared { F_RDLCK } else { F_WRLCK };
    (lock.range.start, lock.range.end.saturating_sub(1).min(LOCK_END_MAX), lock_type)
}

/// Converts the `whence` of `lseek(2)`. The kernel handles the other values itself.
pub fn seek(whence: i32) -> Result<Seek> {
    const SEEK_DATA: i32 = 3;
    const SEEK_HOLE: i32 = 4;
    match whence {
        SEEK_DATA => Ok(Seek::Data),
        SEEK_HOLE => Ok(Seek::Hole),
        _ => Err(Errno::INVAL.into()),
    }
}
