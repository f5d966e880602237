//! Access to local paths longer than `PATH_MAX`.

use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// The longest path that Linux accepts in one call, including the terminating NUL.
const PATH_MAX: usize = 4096;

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
