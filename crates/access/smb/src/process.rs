//! The child process as the daemon sees it: what it needs, how it starts, and the lines of JSON on its standard streams.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use runtime::Files;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Split};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use types::{SessionId, SmbDomain};

use crate::audit::{Accesses, Line};
use crate::changes::Changes;
use crate::domain::Accounts;
use crate::logins::FailedLogin;
use crate::open_files::SmbOpenFile;
use crate::settings::Settings;
use crate::{Problem, cannot};

/// The subcommand of the daemon's program that must call [`crate::run_server`].
pub const SERVER_COMMAND: &str = "smb-server";
pub const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns whether a program is in [`PATH`].
pub fn has_program(name: &str) -> bool {
    PATH.split(':').any(|directory| Path::new(directory).join(name).is_file())
}
/// Process 1 of the child's namespace. It reaps the helpers that Samba leaves behind, until the server exits or SIGTERM arrives.
///
/// A server's thread that invalidates the kernel's cache waits uninterruptibly for requests that only the server can answer. If the
/// server dies then, that thread keeps the FUSE connection open, and neither it nor Samba can ever exit. A forced unmount aborts the
/// connection. Samba is killed first, so that no client reaches the directory beneath a mount.
const INIT_SCRIPT: &str = r#"
trap : TERM
exec 3<&0
"$@" <&3 3<&- &
wait $!
exec 2>/dev/null
kill -KILL -1
umount --force --no-canonicalize --no-mtab /run/samba/shares/*
"#;
/// More than Samba can refuse while an order is pending, except in a flood.
const FAILURES_MAX: usize = 10_000;
/// With their numbers from capabilities(7).
const CAPABILITIES: [(&str, u32); 10] = [
    ("CAP_CHOWN", 0),
    ("CAP_DAC_OVERRIDE", 1),
    ("CAP_FOWNER", 3),
    ("CAP_FSETID", 4),
    ("CAP_KILL", 5),
    ("CAP_SETGID", 6),
    ("CAP_SETUID", 7),
    ("CAP_NET_BIND_SERVICE", 10),
    ("CAP_SYS_ADMIN", 21),
    ("CAP_SYS_PTRACE", 19),
];

/// A message to the child, which answers each with one [`Reply`].
#[derive(Serialize, Deserialize)]
pub enum Order {
    /// Opens the session, through the node's admin socket. See [`client::Options::buffer_bytes`].
    Open { socket: PathBuf, label: String, buffer_bytes: usize },
    /// Starts Samba, or updates it. The address and the domain must stay the same.
    Apply(Box<Settings>),
    /// Closes the connections whose sockets have these inodes.
    Disconnect(BTreeSet<u64>),
    /// Closes the connection that the process with this PID serves.
    EndProcess(u32),
    /// Lists the files that clients have open.
    ListOpenFiles,
    /// Fetches the reads and denials since the last such order.
    TakeAccesses,
    /// Breaks the leases on changed files, and notifies the clients that watch them.
    Announce(Changes),
    /// Waits briefly for the clients whose leases have been broken, and commits all writes.
    Flush,
    /// Creates a computer account. The domain's workgroup and SID are not known yet.
    Join { domain: Box<SmbDomain>, user: String, password: String },
    /// Lists the domain's accounts. `secrets` is the dump of `secrets.tdb`.
    Search { domain: Box<SmbDomain>, secrets: String },
}

/// A message from the child.
#[derive(Serialize, Deserialize)]
pub enum Reply {
    Opened(SessionId),
    Applied,
    /// Whether the process existed. The server survives a failure.
    Ended(Result<bool, Problem>),
    /// The server survives a failure.
    OpenFiles(Result<Vec<SmbOpenFile>, Problem>),
    Accesses(Accesses),
    /// With the dump of `secrets.tdb`.
    Joined(Box<SmbDomain>, String),
    Found(Accounts),
    /// The last message, at any time.
    Failed(Problem),
}

/// Returns whether a file exists in the system's directories of libraries. Blocks.
pub fn has_library(name: &str) -> bool {
    let libraries = [&format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH), "/usr/lib64", "/usr/lib"];
    libraries.iter().any(|directory| Path::new(directory).join(name).is_file())
}

/// Returns what this node lacks to run a server, as a member of a domain if `is_member`. Blocks.
pub fn check_prerequisites(is_member: bool) -> Result<(), Problem> {
    if !["smbd", "net", "tdbdump", "tdbtool", "setpriv", "unshare", "umount"].into_iter().all(has_program)
        || !has_library("samba/vfs/fruit.so")
    {
        return Err("Samba is missing: install the package holdfast-smb, or samba and samba-vfs-modules".to_owned());
    }
    if is_member && !(has_program("winbindd") && has_library("libnss_winbind.so.2")) {
        return Err("winbind is missing: install the packages winbind and libnss-winbind".to_owned());
    }
    for (name, number) in CAPABILITIES {
        if !has_capability(number)? {
            return Err(format!("holdfastd lacks {name}: install the package holdfast-smb, and restart holdfastd"));
        }
    }
    let device = rustix::fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
    device.map(drop).map_err(|errno| {
        format!("cannot open /dev/fuse: {errno}: install the package holdfast-smb and restart holdfastd, or give its container the device")
    })
}

/// Returns whether this process has the capability with a number from capabilities(7).
pub fn has_capability(number: u32) -> Result<bool, Problem> {
    let status = Files::real().read(Path::new("/proc/self/status")).map_err(cannot("read the capabilities"))?;
    let status = String::from_utf8_lossy(&status);
    let effective = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    Ok(effective.unwrap_or(0) & (1 << number) != 0)
}

/// Returns the version of the installed Samba, such as `4.17.12-Debian`.
pub async fn samba_version() -> Option<String> {
    let output = Command::new("smbd").arg("--version").env("PATH", PATH).kill_on_drop(true).output().await.ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().strip_prefix("Version ")?.to_owned())
}

/// A running child. Dropping it kills all processes of its PID namespace, which removes its mounts. The child also exits when
/// its input is closed, as by the daemon's death.
pub struct Process {
    _child: Child,
    orders: ChildStdin,
    replies: Split<BufReader<ChildStdout>>,
    log: Option<Split<BufReader<ChildStderr>>>,
    last_line: String,
    /// The failed logins in the log, until the owner takes them.
    pub failures: Vec<FailedLogin>,
}

impl Process {
    pub fn spawn() -> Result<Self, Problem> {
        let program = std::env::current_exe().map_err(cannot("find holdfastd"))?;
        let program = program.to_string_lossy();
        let mut command = Command::new("setpriv");
        command.args(["--reuid=0", "--regid=0", "--clear-groups"]);
        command.args(["unshare", "--mount", "--pid", "--fork", "--kill-child=TERM", "--mount-proc"]);
        // What the host unmounts must not stay mounted here.
        command.args(["--propagation=slave", "sh", "-c", INIT_SCRIPT, "sh"]);
        // An upgrade may have replaced the file.
        command.args([program.trim_end_matches(" (deleted)"), SERVER_COMMAND]);
        command.env_clear().env("PATH", PATH);
        // Without it, glibc examines that file again for each time that Samba formats.
        command.env("TZ", ":/etc/localtime");
        // Above the largest SMB message and a write buffer, whose pages would otherwise be faulted in for each use; see mallopt(3).
        command.env("MALLOC_MMAP_THRESHOLD_", (16 << 20).to_string());
        command.env("MALLOC_TRIM_THRESHOLD_", (64 << 20).to_string());
        command.envs(std::env::var_os("LD_LIBRARY_PATH").map(|path| ("LD_LIBRARY_PATH", path)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(cannot("run setpriv"))?;
        let (Some(orders), Some(replies), Some(log)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err("the SMB server has no pipes".to_owned());
        };
        Ok(Self {
            _child: child,
            orders,
            replies: BufReader::new(replies).split(b'\n'),
            log: Some(BufReader::new(log).split(b'\n')),
            last_line: String::new(),
            failures: Vec::new(),
        })
    }

    pub async fn call(&mut self, order: &Order) -> Result<Reply, Problem> {
        let mut line = serde_json::to_vec(order).map_err(cannot("encode the settings"))?;
        line.push(b'\n');
        // If the child has exited, its output tells why.
        let _ = self.orders.write_all(&line).await;
        self.receive().await
    }

    /// Copies the child's log to the daemon's until the child replies or fails. Cancel-safe.
    pub async fn receive(&mut self) -> Result<Reply, Problem> {
        let mut has_exited = false;
        let reply = loop {
            let Some(log) = &mut self.log else { break self.replies.next_segment().await.ok().flatten() };
            tokio::select! {
                line = log.next_segment() => match line {
                    Ok(Some(line)) => self.note(&String::from_utf8_lossy(&line)),
                    _ => self.log = None,
                },
                reply = self.replies.next_segment(), if !has_exited => match reply {
                    Ok(Some(reply)) => break Some(reply),
                    _ => has_exited = true,
                },
            }
        };
        let reply = reply.ok_or_else(|| format!("the SMB server has exited: {}", self.last_line))?;
        // The parser's message might quote a secret.
        match serde_json::from_slice(&reply).map_err(|_| UNEXPECTED)? {
            Reply::Failed(problem) => Err(problem),
            reply => Ok(reply),
        }
    }

    /// Failed logins go to the audit log instead of the node's, which has no rate limit.
    fn note(&mut self, line: &str) {
        let failures = FailedLogin::parse_all(line);
        // Samba logs an error for each notification that it withholds.
        if failures.is_empty() && !line.contains("user_can_stat_name_under_fsp: ") {
            let message = Line::parse(line).map_or(line, |line| line.message);
            self.last_line = message.trim().replace(char::is_control, " ");
            tracing::info!("Samba: {}", self.last_line);
        }
        self.failures.extend(failures);
        self.failures.truncate(FAILURES_MAX);
    }
}

/// The problem of a message that does not fit.
pub const UNEXPECTED: &str = "the SMB server is of another version: restart holdfastd";
