//! A node's disk: real files, with injected errors and a model of what a crash leaves of them.

mod device;
mod mirror;
#[cfg(test)]
mod tests;

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{FileChange, FileHook, FileOperation, Seed, Space};
use rustix::fs::{CWD, RenameFlags, renameat_with};

pub use self::device::{Device, DeviceCounts, Timing};
use self::mirror::Mirror;
use crate::{Machine, Trace, World};

/// The data directory, within a machine's directory.
pub(crate) const DATA: &str = "data";
/// The volume, within a machine's directory.
pub(crate) const VOLUME: &str = "volume";
/// The segments of the Raft log, within a machine's directory.
pub(crate) const RAFT_LOG: &str = "data/raft/log";

const FULL: Space = Space { free: 0, total: 64 << 30 };
const ACCESSIBLE: &str = "the machine's directory is accessible";

/// What is wrong with a disk. Directories are relative to that of the machine.
#[derive(Clone, Copy, Debug)]
pub enum Trouble {
    /// Reads, writes and syncs fail with `EIO`.
    Errors {
        /// The directory concerned.
        dir: &'static str,
        /// One operation in this many fails, on average.
        one_in: u64,
    },
    /// Writes fail with `ENOSPC`.
    Full {
        /// The directory concerned.
        dir: &'static str,
    },
    /// The machine is about to lose power.
    PowerCut {
        /// How many more changes and syncs succeed.
        changes: u64,
    },
}

/// The file hook of a node's machine.
pub struct Drive {
    machine: Machine,
    trace: Trace,
    seed: Seed,
    state: Mutex<State>,
}

struct State {
    mirror: Mirror,
    trouble: Option<Trouble>,
    /// When an operation has last failed with `EIO`.
    failed_at: Option<Duration>,
    /// When a process has last found no space.
    full_at: Option<Duration>,
    ignores_log_syncs: bool,
}

/// The files of a drive at an earlier time.
pub struct Image(Mirror);

impl Drive {
    /// Becomes the file hook of `machine`, whose present files count as durable.
    pub fn attach(world: &World, machine: &Machine) -> Arc<Self> {
        let mirror = Mirror::load(machine.dir()).expect(ACCESSIBLE);
        let drive = Arc::new(Self {
            machine: machine.clone(),
            trace: world.trace().clone(),
            seed: world.seed(&format!("drive of {}", machine.name())),
            state: Mutex::new(State {
                mirror,
                trouble: None,
                failed_at: None,
                full_at: None,
                ignores_log_syncs: false,
            }),
        });
        machine.set_file_hook(Arc::<Self>::clone(&drive));
        drive
    }

    /// Begins or ends trouble.
    pub fn set_trouble(&self, trouble: Option<Trouble>) {
        self.trace.record(format_args!("the disk of {:?} has trouble: {trouble:?}", self.machine));
        self.state.lock().trouble = trouble;
    }

    /// Returns whether the drive has failed an operation or run out of space, at the virtual `time` or later.
    pub fn has_failed_since(&self, time: Duration) -> bool {
        self.was_full_since(time) || self.state.lock().failed_at >= Some(time)
    }

    /// Returns whether the drive has run out of space, at the virtual `time` or later.
    pub fn was_full_since(&self, time: Duration) -> bool {
        self.state.lock().full_at >= Some(time)
    }

    /// Plants a bug: syncs of the Raft log have no effect.
    pub(crate) fn ignore_log_syncs(&self) {
        self.state.lock().ignores_log_syncs = true;
    }

    /// Cuts the machine's power, unless it is off. The real files change in the next [`Drive::crash`].
    pub fn cut_power(&self) {
        if self.machine.is_powered() {
            let mut state = self.state.lock();
            state.trouble = None;
            state.mirror.adopt(Path::new("")).expect(ACCESSIBLE);
            state.mirror.lose_power(&self.seed);
            self.machine.set_powered(false);
            self.trace.count("power-loss");
        }
    }

    /// Calls `kill`, and then undoes whatever the dying process has written, because closing RocksDB flushes it.
    pub fn crash(&self, kill: impl FnOnce()) {
        if self.machine.is_powered() {
            self.state.lock().mirror.adopt(Path::new("")).expect(ACCESSIBLE);
        }
        kill();
        let state = self.state.lock();
        for dir in [DATA, VOLUME] {
            state.mirror.write_out(self.machine.dir(), Path::new(dir)).expect(ACCESSIBLE);
        }
    }

    /// Copies the files, as a kill would leave them now. The machine must have power.
    pub fn image(&self) -> Image {
        let mut mirror = self.state.lock().mirror.clone();
        mirror.adopt(Path::new("")).expect(ACCESSIBLE);
        Image(mirror)
    }

    /// Replaces a directory with that in an image of any drive. The node must not be running.
    pub fn put_back(&self, image: &Image, dir: &str) {
        image.0.write_out(self.machine.dir(), Path::new(dir)).expect(ACCESSIBLE);
        self.reload();
    }

    /// Lets two directories trade places. The node must not be running.
    pub fn swap(&self, dirs: [&str; 2]) {
        let [first, second] = dirs.map(|dir| self.machine.dir().join(dir));
        renameat_with(CWD, first, CWD, second, RenameFlags::EXCHANGE).expect(ACCESSIBLE);
        self.reload();
    }

    /// Removes a directory. The node must not be running.
    pub fn erase(&self, dir: &str) {
        std::fs::remove_dir_all(self.machine.dir().join(dir)).expect(ACCESSIBLE);
        self.reload();
    }

    fn reload(&self) {
        self.state.lock().mirror = Mirror::load(self.machine.dir()).expect(ACCESSIBLE);
    }

    /// Flips a bit in some file below `dir` that has the `extension`, and returns whether there was one.
    ///
    /// `range` gets the file's length without trailing zeros, and returns how many of its first bytes are eligible.
    pub fn flip_bit(&self, dir: &str, extension: &str, range: impl FnOnce(u64) -> u64) -> bool {
        let mut files = files_below(&self.machine.dir().join(dir));
        files.retain(|path| path.extension().is_some_and(|found| found == extension));
        let Some(path) = files.get(self.seed.below(files.len() as u64) as usize) else { return false };
        let content = std::fs::read(path).expect(ACCESSIBLE);
        let Some(last) = content.iter().rposition(|byte| *byte != 0) else { return false };
        let offset = self.seed.below(range(last as u64 + 1));
        let Some(byte) = content.get(offset as usize) else { return false };
        let bytes = &[byte ^ (1_u8 << self.seed.below(8))];
        let file = std::fs::OpenOptions::new().write(true).open(path).expect(ACCESSIBLE);
        file.write_all_at(bytes, offset).expect(ACCESSIBLE);
        self.trace.record(format_args!("a bit flips in byte {offset} of {}", path.display()));
        self.state.lock().mirror.apply(FileChange::Wrote { path, offset, bytes });
        true
    }

    fn inject(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        use FileOperation::{CreateDir, PunchHole, Read, Remove, Rename, SetLength, Sync, SyncDir, Write};
        let is_change =
            matches!(operation, Write | Sync | SyncDir | SetLength | PunchHole | CreateDir | Rename | Remove);
        let trouble = self.state.lock().trouble;
        match trouble {
            Some(Trouble::PowerCut { changes: 0 }) if is_change => {
                self.cut_power();
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            Some(Trouble::PowerCut { changes }) if is_change => {
                self.state.lock().trouble = Some(Trouble::PowerCut { changes: changes - 1 });
            }
            Some(Trouble::Errors { dir, one_in })
                if path.starts_with(dir) && (is_change || operation == Read) && self.seed.below(one_in) == 0 =>
            {
                if operation == Sync {
                    self.state.lock().mirror.fail_sync(path);
                }
                self.state.lock().failed_at = Some(self.trace.now());
                return Err(self.fail("disk-error", libc::EIO));
            }
            Some(Trouble::Full { dir }) if path.starts_with(dir) && matches!(operation, Write | CreateDir) => {
                self.state.lock().full_at = Some(self.trace.now());
                return Err(self.fail("full-disk", libc::ENOSPC));
            }
            _ => {}
        }
        Ok(())
    }

    fn fail(&self, fault: &'static str, errno: i32) -> io::Error {
        self.trace.count(fault);
        io::Error::from_raw_os_error(errno)
    }
}

impl FileHook for Drive {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let Some(path) = self.state.lock().mirror.relative(path) else { return Ok(()) };
        self.inject(operation, path)?;
        if matches!(operation, FileOperation::Rename | FileOperation::Remove) {
            self.state.lock().mirror.adopt_entry(path).expect(ACCESSIBLE);
        }
        Ok(())
    }

    fn after(&self, change: FileChange<'_>) {
        let mut state = self.state.lock();
        let is_log = |path: &Path| path.starts_with(self.machine.dir().join(RAFT_LOG));
        if !(state.ignores_log_syncs && matches!(change, FileChange::Synced(path) if is_log(path))) {
            state.mirror.apply(change);
        }
    }

    fn space(&self, path: &Path) -> Option<Space> {
        let mut state = self.state.lock();
        let Some(Trouble::Full { dir }) = state.trouble else { return None };
        let is_full = state.mirror.relative(path)?.starts_with(dir);
        if is_full {
            state.full_at = Some(self.trace.now());
        }
        is_full.then_some(FULL)
    }
}

/// Returns the files in a directory and its subdirectories, in order.
pub(crate) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect();
    files.sort();
    files
}
