//! Takes reads and denials from Samba's log. The mounts see neither: Samba and the kernel refuse first, and the page cache serves reads.
//!
//! The module `full_audit` names the client and the file, but its error is an `errno` that an earlier call may have left. So a denial is
//! a failure in `full_audit`, followed by a reply with `NT_STATUS_ACCESS_DENIED` from the same process.
//!
//! The log does not name the source of a copy on the server, so the mounts report those. They also report who opens a file with
//! several hard links, because the name in the log may belong to another file by the time it is looked up.
//!
//! A client cannot forge a line with a line break in a name, because Samba indents every line that has no header.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::IpAddr;
use std::sync::Arc;

use cluster::ClusterError;
use namespace::{Failure, View};
use parking_lot::Mutex;
use runtime::{OnError, Tasks};
use rustix::fs::{CWD, FileType, Mode, OFlags};
use serde::{Deserialize, Serialize};
use types::{Actor, Directory, Export, FileAccess, Lin, Name, Protocol, path_components};
use wire::Relay;

use crate::{names, settings};

const FIFO: &str = "/run/samba/private/audit";
/// Of each kind, between two of the daemon's checks.
const ACCESSES_MAX: usize = 20_000;
/// Between two of the daemon's checks.
const ERRORS_MAX: usize = 100;
/// Four times Samba's limit of processes.
const PROCESSES_MAX: usize = 4096;

/// Returns the arguments that make `smbd` log with headers: the audit to the FIFO, and all else to this process's standard error.
/// `--debug-stdout` would omit the headers, and ignore the FIFO.
pub fn smbd_arguments() -> [String; 6] {
    [
        format!("log file=/proc/{}/fd/2", std::process::id()),
        format!("log level=0 auth_json_audit:2 full_audit:1@{FIFO} smb2:3@{FIFO}"),
        "max log size=0".to_owned(),
        "debug prefix timestamp=yes".to_owned(),
        "debug pid=yes".to_owned(),
        "debug uid=yes".to_owned(),
    ]
    .map(|option| format!("--option={option}"))
}

/// A line of `smbd`'s log that has a header.
pub struct Line<'a> {
    level: u32,
    process: u32,
    effective_uid: u32,
    pub message: &'a str,
}

impl<'a> Line<'a> {
    /// Parses `[TIME, LEVEL, pid=PID, effective(UID, GID), real(UID, GID)] MESSAGE`.
    pub fn parse(line: &'a str) -> Option<Self> {
        let (header, message) = line.strip_prefix('[')?.split_once(']')?;
        let mut fields = header.split(',').skip(1).map(str::trim);
        Some(Self {
            level: fields.next()?.parse().ok()?,
            process: fields.next()?.strip_prefix("pid=")?.parse().ok()?,
            effective_uid: fields.next()?.strip_prefix("effective(")?.parse().ok()?,
            message: message.trim_start(),
        })
    }
}

/// A client, and the file that it has asked for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Access {
    user: String,
    /// 0 for a file admin.
    effective_uid: u32,
    address: IpAddr,
    /// The share's directory.
    root: Lin,
    path: String,
}

impl Access {
    fn into_file_access(self, is_denied: bool, directory: &Directory) -> FileAccess {
        // Samba replaces some characters in the name, such as an apostrophe.
        let uid = directory.uid(&self.user).or(Some(self.effective_uid).filter(|uid| *uid != 0));
        let origin = Relay { protocol: Protocol::Smb, uid, address: Some(self.address), is_confined: true }.origin();
        FileAccess { actor: Actor { principal: None, origin }, is_denied, lin: self.root, below: self.path.into() }
    }
}

/// The accesses that the daemon has not fetched yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Accesses {
    denials: Vec<Access>,
    reads: BTreeSet<Access>,
    /// The sources of copies on the server.
    copies: Vec<FileAccess>,
    /// The files with several hard links that were opened for reading, in any share.
    linked: Vec<FileAccess>,
}

impl Accesses {
    pub fn is_empty(&self) -> bool {
        self.denials.is_empty() && self.reads.is_empty() && self.copies.is_empty() && self.linked.is_empty()
    }

    /// Returns what the file audit should record. A share that only contains an export which audits reads reports all of
    /// its own, so this leaves out the others. Performs blocking I/O.
    pub fn into_audited(mut self, view: &View, directory: &Directory) -> Result<Vec<FileAccess>, ClusterError> {
        for read in std::mem::take(&mut self.reads) {
            if is_audited(view, read.root, read.path.as_bytes())? {
                self.reads.insert(read);
            }
        }
        for open in std::mem::take(&mut self.linked) {
            if view.audits_reads_of(open.lin)? {
                self.linked.push(open);
            }
        }
        Ok(self.into_file_accesses(directory))
    }

    fn into_file_accesses(self, directory: &Directory) -> Vec<FileAccess> {
        let denials = self.denials.into_iter().map(|access| access.into_file_access(true, directory));
        let reads = self.reads.into_iter().map(|access| access.into_file_access(false, directory));
        denials.chain(reads).chain(self.copies).chain(self.linked).collect()
    }
}

/// Returns whether the reads of a path below `root` are audited. A file in a snapshot counts as the live file with its path.
/// One that is gone is audited, because it may have been in an export that audits reads.
fn is_audited(view: &View, root: Lin, path: &[u8]) -> Result<bool, Failure> {
    let mut lin = root;
    let mut names = path_components(path);
    while let Some(name) = names.next() {
        if name == vfs::SNAPSHOT_DIRECTORY {
            names.next();
            continue;
        }
        match Name::new(name.to_vec()).map(|name| view.lookup(lin, &name)) {
            Ok(Ok(entry)) => lin = entry.lin,
            Ok(Err(Failure::Rejected(_))) | Err(_) => return Ok(true),
            Ok(Err(error)) => return Err(error),
        }
    }
    Ok(view.audits_reads_of(lin)? || view.audits_reads_of(root)?)
}

/// A line of `full_audit`: `ADDRESS|USER|OPERATION|RESULT|ARGUMENTS`. The last argument is the path.
struct Record<'a> {
    operation: &'a str,
    result: &'a str,
    /// Whether it concerns a named stream, which Samba also reads for itself.
    is_stream: bool,
    access: Access,
}

impl<'a> Record<'a> {
    fn parse(line: &Line<'a>) -> Option<Self> {
        let [address, user, operation, result, arguments] = line.message.splitn(5, '|').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (root, name) = settings::split_mount_point(arguments.get(arguments.find('/')?..)?)?;
        let file = name.split(':').next()?;
        let access = Access {
            user: user.to_owned(),
            effective_uid: line.effective_uid,
            address: address.split('%').next()?.parse().ok()?,
            root,
            path: names::stored_path(file),
        };
        Some(Self { operation, result, is_stream: file != name, access })
    }
}

/// Follows the log.
#[derive(Default)]
struct Parser {
    /// By PID, the file at which the current request has failed.
    failed: HashMap<u32, Access>,
    /// By PID, the file that was opened last.
    opened: HashMap<u32, Access>,
    found: Accesses,
    /// The mount points of the shares that audit reads.
    audited: BTreeSet<String>,
    /// Samba's own errors. Logging them here would stop every client while the daemon does not read this process's log.
    errors: Vec<String>,
}

impl Parser {
    fn note(&mut self, line: &str) {
        let Some(line) = Line::parse(line) else { return };
        if line.level == 0 {
            self.errors.push(line.message.to_owned());
            self.errors.truncate(ERRORS_MAX);
        } else if line.message.starts_with("smbd_smb2_request_error_ex:") {
            self.note_error_reply(&line);
        } else if line.level == 1
            && let Some(record) = Record::parse(&line)
        {
            self.note_record(line.process, record);
        }
    }

    fn note_record(&mut self, process: u32, Record { operation, result, is_stream, access }: Record<'_>) {
        match (operation, result) {
            ("create_file", "ok") => {
                self.failed.remove(&process);
                remember(&mut self.opened, process, access);
            }
            // Samba gives up before `create_file` if it cannot search a directory.
            ("create_file" | "unlinkat", _) | ("openat", "fail (Permission denied)") => {
                remember(&mut self.failed, process, access);
            }
            ("pread" | "pread_recv", "ok") if !is_stream && self.found.reads.len() < ACCESSES_MAX => {
                self.found.reads.insert(access);
            }
            _ => {}
        }
    }

    fn note_error_reply(&mut self, line: &Line<'_>) {
        let failed = self.failed.remove(&line.process);
        if line.message.contains("[NT_STATUS_ACCESS_DENIED]") && self.found.denials.len() < ACCESSES_MAX {
            // Samba refuses a rename or a change of attributes without naming the file. Clients open it just before.
            let is_change = line.message.contains("smb2_setinfo.c");
            self.found.denials.extend(if is_change { self.opened.get(&line.process).cloned() } else { failed });
        }
    }
}

fn remember(files: &mut HashMap<u32, Access>, process: u32, access: Access) {
    if files.len() >= PROCESSES_MAX {
        files.clear();
    }
    files.insert(process, access);
}

fn add_read(reads: &mut Vec<FileAccess>, client: Relay, lin: Lin) {
    let actor = Actor { principal: None, origin: client.origin() };
    let access = FileAccess { actor, is_denied: false, lin, below: Vec::new().into() };
    if reads.len() < ACCESSES_MAX && reads.last() != Some(&access) {
        reads.push(access);
    }
}

/// The reader of the FIFO.
#[derive(Clone, Default)]
pub struct AuditLog(Arc<Mutex<Parser>>);

impl AuditLog {
    /// Creates the FIFO, and reads it on a thread of its own, because Samba waits while it is full. That thread must wait for
    /// nothing else.
    pub fn start(tasks: &Tasks) -> io::Result<Self> {
        rustix::fs::mknodat(CWD, FIFO, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        // As one of its writers, this process neither waits for Samba to open it nor sees its end.
        let fifo = File::from(rustix::fs::open(FIFO, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?);
        let parser = Arc::new(Mutex::new(Parser::default()));
        let shared = Arc::clone(&parser);
        tasks.spawn_thread("audit", OnError::Log, move || {
            for line in BufReader::new(fifo).split(b'\n').map_while(Result::ok) {
                shared.lock().note(&String::from_utf8_lossy(&line));
            }
        })?;
        Ok(Self(parser))
    }

    /// Takes the present settings of the shares.
    pub fn set_shares(&self, shares: &[Export]) {
        self.0.lock().audited = shares.iter().filter(|share| share.audit_reads).map(settings::mount_point).collect();
    }

    /// Records a copy on the server as a read of its source, if the share audits reads.
    pub fn note_copy(&self, mount_point: &str, client: Relay, lin: Lin) {
        let Parser { audited, found, .. } = &mut *self.0.lock();
        if audited.contains(mount_point) {
            add_read(&mut found.copies, client, lin);
        }
    }

    /// Records the opening of a hard-linked file as a read, if one of its names is in an export that audits reads.
    pub fn note_linked_open(&self, client: Relay, lin: Lin) {
        add_read(&mut self.0.lock().found.linked, client, lin);
    }

    /// Returns the accesses since the last call, and logs the errors since then.
    pub fn take(&self) -> Accesses {
        let errors = std::mem::take(&mut self.0.lock().errors);
        for error in errors {
            tracing::warn!("{error}");
        }
        std::mem::take(&mut self.0.lock().found)
    }
}

#[cfg(test)]
mod tests {
    use types::DirectoryRecords;

    use super::*;

    const SHARE: &str = "/run/samba/shares/0000000000000001-2";
    const STALE_ERROR: &str = "fail (No such file or directory)";

    fn line(level: u32, process: u32, message: &str) -> String {
        format!("[2026/01/02 03:04:05.678901,  {level}, pid={process}, effective(7, 1), real(7, 0)]   {message}")
    }

    fn record(process: u32, operation: &str, path: &str) -> String {
        line(1, process, &format!("192.0.2.{process}|ann|{operation}|{SHARE}/{path}"))
    }

    fn open(process: u32, result: &str, path: &str) -> String {
        record(process, &format!("create_file|{result}|0x120089|file|open"), path)
    }

    fn reply(process: u32, status: &str, request: &str) -> String {
        let function = "smbd_smb2_request_error_ex";
        let place = format!("source3/smbd/smb2_{request}.c:393");
        line(3, process, &format!("{function}: {function}: idx[1] status[NT_STATUS_{status}] || at {place}"))
    }

    /// Returns each access as `denied|read ADDRESS PATH`.
    fn accesses(lines: &[String]) -> Vec<String> {
        let mut parser = Parser::default();
        for line in lines.iter().flat_map(|text| text.lines()) {
            parser.note(line);
        }
        let describe = |FileAccess { actor: Actor { origin, .. }, is_denied, lin, below }: FileAccess| {
            assert_eq!((lin, origin.uid, origin.is_verified), (Lin(2), Some(7), true));
            let action = if is_denied { "denied" } else { "read" };
            format!("{action} {} {}", origin.address.unwrap(), String::from_utf8_lossy(&below))
        };
        let directory = Directory::new(DirectoryRecords::default());
        parser.found.into_file_accesses(&directory).into_iter().map(describe).collect()
    }

    #[test]
    fn only_the_reply_of_the_same_process_makes_a_failure_a_denial() {
        let lines = [
            open(1, STALE_ERROR, "secret"),
            open(2, "fail (Permission denied)", "missing"),
            reply(1, "ACCESS_DENIED", "create"),
            reply(2, "OBJECT_NAME_NOT_FOUND", "create"),
            reply(2, "ACCESS_DENIED", "tcon"),
            record(2, "openat|fail (Permission denied)|r", "private/file"),
            reply(2, "ACCESS_DENIED", "create"),
            open(1, "ok", "11\u{f022}05.jpg"),
            record(1, &format!("openat|{STALE_ERROR}|r"), "new name"),
            reply(1, "ACCESS_DENIED", "setinfo"),
        ];
        let expected = ["denied 192.0.2.1 secret", "denied 192.0.2.2 private/file", "denied 192.0.2.1 11:05.jpg"];
        assert_eq!(accesses(&lines), expected);
    }

    #[test]
    fn file_is_read_once_and_streams_do_not_count() {
        let read = |path| record(1, "pread_recv|ok", path);
        let lines = [open(1, "ok", "opened"), read("a/b"), read("a/b"), read("c:AFP_AfpInfo")];
        assert_eq!(accesses(&lines), ["read 192.0.2.1 a/b"]);
    }

    #[test]
    fn read_of_a_name_that_is_gone_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let store = namespace::Store::open(dir.path().join("state")).unwrap();
        let view = store.view().unwrap();
        assert!(!is_audited(&view, Lin::ROOT, b"").unwrap(), "the nearest directory is not audited");
        assert!(is_audited(&view, Lin::ROOT, b"removed link").unwrap());
    }

    #[test]
    fn name_of_a_stream_cannot_forge_a_line() {
        let forged = format!("file:x\n  {}", reply(2, "ACCESS_DENIED", "setinfo"));
        let lines = [open(2, "ok", "innocent"), open(1, STALE_ERROR, &forged), reply(1, "ACCESS_DENIED", "create")];
        assert_eq!(accesses(&lines), ["denied 192.0.2.1 file"]);
    }
}
