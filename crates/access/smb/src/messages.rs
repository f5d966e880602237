//! Sends two of the messages that Samba's processes exchange, for which `smbcontrol` has no command.
//!
//! Samba's own means to learn of other programs' changes, inotify and kernel oplocks, see only those made through the same mount.
//! The formats are those of its `messages_dgm.c`, `messages_util.c` and `messaging.idl`.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use runtime::Clock;

use crate::changes::Notification;
use crate::settings::DIRECTORY;

const MSG_SMB_BREAK_REQUEST: u32 = 0x0306;
const MSG_SMB_NOTIFY_TRIGGER: u32 = 0x031b;
/// In bytes. With its headers, a longer path would exceed Samba's datagrams of 1 KiB.
const PATH_LENGTH_MAX: usize = 936;
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a `server_id` without a task, a cluster node or a unique ID.
fn server_id(process: u32) -> Vec<u8> {
    [&u64::from(process).to_le_bytes()[..], &[0; 4], &[u8::MAX; 12]].concat()
}

/// Debian's Samba has its sockets in the lock directory, and others in the private one.
fn socket_of(process: u32) -> io::Result<PathBuf> {
    let directories = ["lock/msg.sock", "private/msg.sock"].map(|name| Path::new(DIRECTORY).join(name));
    let directory = directories.into_iter().find(|directory| directory.is_dir());
    Ok(directory.ok_or_else(|| io::Error::other("Samba's sockets are missing"))?.join(process.to_string()))
}

/// Blocks. A process that has ended needs no message.
fn send(process: u32, kind: u32, bodies: impl IntoIterator<Item = Vec<u8>>) -> io::Result<()> {
    const UNFRAGMENTED: &[u8] = &[0; 8];
    let header = [UNFRAGMENTED, &server_id(process), &server_id(std::process::id()), &kind.to_le_bytes()].concat();
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    let sent = socket.connect(socket_of(process)?).and_then(|()| {
        bodies.into_iter().try_for_each(|body| socket.send(&[header.as_slice(), &body].concat()).map(drop))
    });
    match sent {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => Ok(()),
        sent => sent,
    }
}

/// Makes a process break the leases or oplocks of some handles. Each is the three parts of a `file_id`, and a `share_file_id`. Blocks.
pub fn break_leases(process: u32, handles: &[[u64; 4]]) -> io::Result<()> {
    // An `oplock_break_message` ends with the caching that the client may keep.
    const NO_CACHING: [u8; 1] = [0];
    let encode = |handle: &[u64; 4]| handle.iter().flat_map(|part| part.to_le_bytes()).chain(NO_CACHING).collect();
    send(process, MSG_SMB_BREAK_REQUEST, handles.iter().map(encode))
}

/// Passes changes to `notifyd`, which knows who watches which directory. Blocks.
pub fn notify(notifications: &[Notification]) -> io::Result<()> {
    if notifications.is_empty() {
        return Ok(());
    }
    let fitting = notifications.iter().filter(|notification| notification.path.len() <= PATH_LENGTH_MAX);
    send(find_notifyd()?, MSG_SMB_NOTIFY_TRIGGER, fitting.map(trigger))
}

/// Returns a `notify_trigger_msg`. Samba orders them by their times.
fn trigger(Notification { action, filter, path }: &Notification) -> Vec<u8> {
    let now = Clock::real().wall();
    let time = [now.seconds, i64::from(now.nanoseconds)].map(i64::to_ne_bytes);
    [time.as_flattened(), &(*action as u32).to_ne_bytes(), &filter.to_ne_bytes(), path.as_bytes(), b"\0"].concat()
}

fn find_notifyd() -> io::Result<u32> {
    let mut processes = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_notifyd =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "smbd-notifyd\n");
    processes.find(is_notifyd).ok_or_else(|| io::Error::other("notifyd is not running"))
}
