//! `hard-disk IMAGE FILE SLOWDOWN`: mounts an image over a file, with the timing of a hard disk, for `losetup --direct-io`.
//!
//! Everything takes SLOWDOWN times as long as on a real drive. Each line of standard input is answered with the drive's counts
//! as JSON, and the end of the input ends the program. `dev/harness/hard_disks.py` runs it.

#![allow(clippy::disallowed_methods, reason = "this program delays real I/O by real time")]

mod drive;

use std::error::Error;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use fuser::{
    Config, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyAttr,
    ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use parking_lot::Mutex;

use self::drive::{Counts, Drive};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [image, file, slowdown] = arguments.as_slice() else {
        return Err("usage: hard-disk IMAGE FILE SLOWDOWN".into());
    };
    let image = File::options().read(true).write(true).open(image)?;
    let drive = Arc::new(Mutex::new(Drive::default()));
    let disk = HardDisk {
        size: image.metadata()?.len(),
        image,
        drive: Arc::clone(&drive),
        started: Instant::now(),
        slowdown: slowdown.parse()?,
    };
    // The default of one thread serves one request at a time, as one head does.
    let _session = fuser::spawn_mount(disk, file, &Config::default())?;
    for _ in io::stdin().lines() {
        let Counts { seeks, flushes, read_bytes, written_bytes } = drive.lock().counts;
        writeln!(
            io::stdout(),
            r#"{{"seeks":{seeks},"flushes":{flushes},"read_bytes":{read_bytes},"written_bytes":{written_bytes}}}"#
        )?;
    }
    // Unmounting would wait for the loop device, which is released only once the requests to it fail.
    std::process::exit(0)
}

struct HardDisk {
    image: File,
    size: u64,
    drive: Arc<Mutex<Drive>>,
    started: Instant,
    slowdown: f64,
}

impl HardDisk {
    /// Does `work`, and returns when the drive has served `request`.
    fn timed<T>(&self, request: impl FnOnce(&mut Drive, Duration) -> Duration, work: impl FnOnce() -> T) -> T {
        let end = request(&mut self.drive.lock(), self.started.elapsed().div_f64(self.slowdown));
        let result = work();
        std::thread::sleep(end.mul_f64(self.slowdown).saturating_sub(self.started.elapsed()));
        result
    }
}

impl Filesystem for HardDisk {
    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let time = SystemTime::UNIX_EPOCH;
        let attributes = FileAttr {
            ino: inode,
            size: self.size,
            blocks: self.size / 512,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::from_hours(1), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let length = self.size.saturating_sub(offset).min(size.into());
        let mut data = vec![0; length as usize];
        match self.timed(|drive, now| drive.read(now, offset, length), || self.image.read_exact_at(&mut data, offset)) {
            Ok(()) => reply.data(&data),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let length = data.len() as u64;
        match self.timed(|drive, now| drive.write(now, offset, length), || self.image.write_all_at(data, offset)) {
            Ok(()) => reply.written(length as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.timed(Drive::flush, || ());
        reply.ok();
    }
}
