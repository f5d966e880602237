//! Aborts a mount's connection if its process is killed.
//!
//! A thread that invalidates pages waits in the kernel, uninterruptibly, for requests that its own process must answer. After
//! `SIGKILL` nobody does, and the thread keeps the connection open, so neither it nor the programs on the mount could ever go on.
//! Only another process can end that, by the control file system (`Documentation/filesystems/fuse.rst` in Linux).

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use types::Device;

/// Its output is the connection's `abort` file. A service manager sends `SIGTERM` to it too, while the mount still has work to do.
const SCRIPT: &str = "trap '' TERM; trap 'echo 1; exit' USR1; read -r line";

/// A shell that aborts a connection when the thread that has started it dies. It ends when it is dropped.
pub struct Watchdog(Child);

impl Watchdog {
    /// Watches the mount that has this device number.
    ///
    /// # Errors
    /// The control file system is not mounted and the caller may not mount it, or `setpriv` is missing.
    pub fn start(device: Device) -> io::Result<Self> {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig=USR1", "sh", "-c", SCRIPT, "holdfast-watchdog"]);
        command.env_clear().env("PATH", "/usr/bin:/bin").current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(open_abort_file(device)?).stderr(Stdio::null());
        command.spawn().map(Self)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}

/// Unlike its path, the open file never refers to a later mount.
fn open_abort_file(device: Device) -> rustix::io::Result<OwnedFd> {
    let name = format!("{}/abort", device.minor);
    let flags = OFlags::WRONLY | OFlags::CLOEXEC;
    open(format!("/sys/fs/fuse/connections/{name}"), flags, Mode::empty()).or_else(|_| {
        // Containers lack that mount. This one is not attached anywhere.
        let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let root = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        openat(&root, name.as_str(), flags, Mode::empty())
    })
}
