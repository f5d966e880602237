//! Sends the audit log and the file audit to syslog (RFC 5424), over a Unix datagram socket, UDP (RFC 5426) or TCP (RFC
//! 6587).
//!
//! Each node reads its own replica, and after each batch stores its *position*, the revision of the last record sent,
//! in a local file. After a crash or a broken connection that batch is sent again. A receiver that was down gets what
//! it has missed, except over UDP, where the node may not notice.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::ReplicatedState;
use control::{Task, TaskRunner};
use namespace::{StoreError, View};
use runtime::metrics::{Counter, Gauge};
use runtime::{Clock, Files, Metrics, blocking, error_chain, net};
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{UdpSocket, UnixDatagram};
use types::{Directory, FileAction, FileEvent, Revision, Timestamp};
use wire::v1;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many records are sent in one batch. It is small enough to fit in a receiver's default UDP buffer.
const BATCH_RECORDS: usize = 64;
/// How many file events are sent in one batch over TCP or a Unix socket, which have flow control. Each batch ends with
/// an fsync of the position, so small batches could not keep up with the changes of files.
const BATCH_FILE_EVENTS: usize = 1024;
/// The pause after a full batch, when more records are probably waiting.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The syslog priority of an allowed action: facility 13 (log audit), severity informational.
const PRIORITY_ALLOWED: u8 = 13 * 8 + 6;
/// The syslog priority of a rejected action or a gap: facility 13 (log audit), severity warning.
const PRIORITY_REJECTED: u8 = 13 * 8 + 4;

/// A syslog receiver: `unix:///path`, `udp://host:port` or `tcp://host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum SyslogTarget {
    /// The path of a Unix datagram socket, such as `/dev/log`.
    Unix(PathBuf),
    /// The `host:port` of a UDP receiver.
    Udp(String),
    /// The `host:port` of a TCP receiver.
    Tcp(String),
}

impl TryFrom<String> for SyslogTarget {
    type Error = &'static str;

    fn try_from(url: String) -> Result<Self, Self::Error> {
        let has_port = |address: &str| {
            address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
        };
        match url.split_once("://") {
            Some(("unix", path)) if path.starts_with('/') => Ok(Self::Unix(path.into())),
            Some(("udp", address)) if has_port(address) => Ok(Self::Udp(address.to_owned())),
            Some(("tcp", address)) if has_port(address) => Ok(Self::Tcp(address.to_owned())),
            _ => Err("expected unix:///path, udp://host:port or tcp://host:port"),
        }
    }
}

enum Socket {
    Unix(UnixDatagram),
    Udp(UdpSocket),
    Tcp(net::TcpStream),
}

impl Socket {
    async fn connect(target: &SyslogTarget) -> Result<Self, net::NetError> {
        Ok(match target {
            SyslogTarget::Unix(path) => Self::Unix(net::connect_unix_datagram(path)?),
            SyslogTarget::Udp(address) => Self::Udp(net::connect_udp(address).await?),
            SyslogTarget::Tcp(address) => Self::Tcp(net::connect(address).await?),
        })
    }

    /// Returns whether the socket can still be used. It checks TCP by reading, because the first write to a connection
    /// that the receiver has closed appears to succeed, and its message would be lost.
    fn is_open(&self) -> bool {
        let Self::Tcp(stream) = self else { return true };
        stream.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    async fn send(&mut self, message: &str) -> io::Result<()> {
        match self {
            Self::Unix(socket) => socket.send(message.as_bytes()).await.map(drop),
            Self::Udp(socket) => socket.send(message.as_bytes()).await.map(drop),
            Self::Tcp(stream) => stream.write_all(format!("{} {message}", message.len()).as_bytes()).await,
        }
    }
}

/// The settings and handles with which a node forwards the audits to syslog.
#[derive(Clone)]
pub struct Syslog {
    /// Where the messages go.
    pub target: SyslogTarget,
    /// The replicated state, whose local replica is read.
    pub state: ReplicatedState,
    /// The node's name, for the `HOSTNAME` field of each message.
    pub host: String,
    /// The local file system, for the position files.
    pub files: Files,
    /// The file that stores the revision of the last record of the audit log that was sent.
    pub position_file: PathBuf,
    /// The file that stores the revision of the last file event that was sent, or `None` to send no file events.
    pub file_position_file: Option<PathBuf>,
}

impl Syslog {
    /// Starts a task that forwards the audit log and, if configured, one for the file audit. Registers their metrics.
    pub fn spawn(&self, runner: &TaskRunner, metrics: &Metrics) {
        runner.spawn("syslog", Forwarder::new(Log::Admin, self, self.position_file.clone(), metrics));
        if let Some(position_file) = self.file_position_file.clone() {
            runner.spawn("syslog files", Forwarder::new(Log::Files, self, position_file, metrics));
        }
    }
}

/// Which of the two audits a [`Forwarder`] sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Log {
    /// The audit log of administrative actions.
    Admin,
    /// The file audit.
    Files,
}

/// Formatted syslog messages that are sent before the position is stored again.
struct Batch {
    messages: Vec<String>,
    /// The revision of the batch's last record, which becomes the new position.
    last: Revision,
}

/// The background task that sends the new records of one audit to syslog.
struct Forwarder {
    log: Log,
    syslog: Syslog,
    position_file: PathBuf,
    /// The revision of the last record that was sent. It is `None` until `position_file` has been read.
    position: Option<Revision>,
    socket: Option<Socket>,
    sent: Counter,
    failing: Gauge,
}

impl Forwarder {
    fn new(log: Log, syslog: &Syslog, position_file: PathBuf, metrics: &Metrics) -> Self {
        let (sent, failing) = match log {
            Log::Admin => (
                metrics.counter("audit_syslog_records", "Audit records sent to syslog"),
                metrics.gauge("audit_syslog_failing", "1 while audit records cannot be sent to syslog"),
            ),
            Log::Files => (
                metrics.counter("file_audit_syslog_records", "File events sent to syslog"),
                metrics.gauge("file_audit_syslog_failing", "1 while file events cannot be sent to syslog"),
            ),
        };
        Self { log, syslog: syslog.clone(), position_file, position: None, socket: None, sent, failing }
    }

    fn batch_size(&self) -> usize {
        let is_udp = matches!(self.syslog.target, SyslogTarget::Udp(_));
        if self.log == Log::Admin || is_udp { BATCH_RECORDS } else { BATCH_FILE_EVENTS }
    }

    /// Returns the revision of the last record that was sent, which the first call reads from the position file. If
    /// that is missing or damaged, sending starts from the beginning, which repeats records but skips none.
    async fn position(&mut self) -> Revision {
        if let Some(position) = self.position {
            return position;
        }
        let files = self.syslog.files.clone();
        let path = self.position_file.clone();
        let stored = blocking(move || read_position(&files, &path)).await;
        *self.position.insert(Revision(stored.unwrap_or(0)))
    }

    async fn store_position(&mut self, position: Revision) -> io::Result<()> {
        self.position = Some(position);
        let files = self.syslog.files.clone();
        let path = self.position_file.clone();
        let write = move || files.write_mirrored(&path, position.0.to_string().as_bytes());
        blocking(write).await.map_err(io::Error::other)
    }

    async fn send(&mut self, messages: Vec<String>) -> io::Result<()> {
        let mut socket = match self.socket.take().filter(Socket::is_open) {
            Some(socket) => socket,
            None => Socket::connect(&self.syslog.target).await.map_err(io::Error::other)?,
        };
        for message in messages {
            socket.send(&message).await?;
            self.sent.inc();
        }
        self.socket = Some(socket);
        Ok(())
    }
}

impl Task for Forwarder {
    type Error = io::Error;

    async fn step(&mut self, clock: &Clock) -> io::Result<Duration> {
        let position = self.position().await;
        let (log, limit) = (self.log, self.batch_size());
        let syslog = self.syslog.clone();
        let read = self.syslog.state.read_local(move |view| match log {
            Log::Admin => admin_batch(&view, &syslog.host, position, limit),
            Log::Files => file_batch(&view, &syslog, position, limit),
        });
        let Some(Batch { messages, last }) = read.await.map_err(io::Error::other)? else { return Ok(POLL_INTERVAL) };
        let is_behind = messages.len() >= limit;
        clock.timeout(SEND_TIMEOUT, self.send(messages)).await.map_err(io::Error::other)??;
        self.store_position(last).await?;
        self.failing.set(0);
        Ok(if is_behind { BATCH_PAUSE } else { POLL_INTERVAL })
    }

    fn on_error(&self, error: &io::Error) -> Duration {
        if self.failing.set(1) == 0 {
            tracing::warn!(log = ?self.log, error = error_chain(error), "cannot send the audit log to syslog; retrying");
        }
        2 * POLL_INTERVAL
    }
}

/// Reads the position file, after restoring it from its checksummed second copy if they differ. That copy may be older,
/// which only repeats records, whereas a corrupted digit could skip some. Performs blocking I/O.
fn read_position(files: &Files, path: &Path) -> Option<u64> {
    files.heal_mirrored(path, |_, _| true).ok()?;
    String::from_utf8(files.read(path).ok()?).ok()?.parse().ok()
}

fn admin_batch(view: &View, host: &str, position: Revision, limit: usize) -> Result<Option<Batch>, StoreError> {
    let records = view.audit_log_after(position, limit)?;
    let Some(&(last, _)) = records.last() else { return Ok(None) };
    Ok(Some(Batch { messages: records.into_iter().map(|record| message(host, &record.into())).collect(), last }))
}

/// Formats up to `limit` file events after `position`, or returns `None` if there are none. If the file audit has
/// dropped events that were never sent, a `file.gap` message says so. Performs blocking I/O.
fn file_batch(view: &View, syslog: &Syslog, position: Revision, limit: usize) -> Result<Option<Batch>, StoreError> {
    let Syslog { state, host, .. } = syslog;
    let directory = &*state.directory(view)?;
    let events = view.file_events_after(position, limit)?;
    let Some(last) = events.last().map(|event| event.revision) else { return Ok(None) };
    // The gap of a share lies among the events of others, so it may reach beyond this batch.
    let gap = view.file_audit_gaps(position)?.into_iter().find(|gap| gap.until <= last || gap.actor.is_some());
    let gap = gap.map(|gap| {
        let end = gap.until.min(last);
        let header = header(PRIORITY_REJECTED, Some(gap.time), host, "file.gap");
        format!("{header} action=file.gap after_revision={} until_revision={}", position.0, end.0)
    });
    let messages = gap.into_iter().chain(events.iter().map(|event| file_message(host, event, directory))).collect();
    Ok(Some(Batch { messages, last }))
}

fn header(priority: u8, at: Option<Timestamp>, host: &str, action: &str) -> String {
    let time = at.and_then(|at| jiff::Timestamp::new(at.seconds, at.nanoseconds.cast_signed()).ok());
    let time = time.map_or_else(|| "-".to_owned(), |time| format!("{time:.6}"));
    format!("<{priority}>1 {time} {host} holdfast - {action} -")
}

/// Formats an event of the file audit as a syslog message of `name="value"` pairs, escaped as in [`message`].
fn file_message(host: &str, event: &FileEvent, directory: &Directory) -> String {
    let v1::Actor { user, uid, address, protocol, verified, .. } = wire::actor_message(&event.actor, directory);
    let action = format!("file.{}", event.action);
    let priority = if event.action == FileAction::Denied { PRIORITY_REJECTED } else { PRIORITY_ALLOWED };
    let principal = event.actor.principal.as_ref().map(|principal| principal.to_string().replace('"', ""));
    let new_path = event.to.as_ref().map(|to| format!(" new_path=\"{}\"", to.path.escape_ascii()));
    let other_paths = event.links.places.iter().map(|link| format!(" other_path=\"{}\"", link.path.escape_ascii()));
    // The paths come last, because a receiver may cut a long message.
    format!(
        "{} revision={} action={action} user=\"{}\" uid={} verified={verified} principal=\"{}\" address={} protocol={protocol} \
         count={} path=\"{}\"{}",
        header(priority, Some(event.at), host, &action),
        event.revision.0,
        user.as_bytes().escape_ascii(),
        uid.map_or_else(|| "-".to_owned(), |uid| uid.to_string()),
        principal.unwrap_or_default().as_bytes().escape_ascii(),
        if address.is_empty() { "-" } else { address.as_str() },
        event.count,
        event.place.path.escape_ascii(),
        String::from_iter(new_path.into_iter().chain(other_paths)),
    )
}

/// Formats a record of the audit log as a syslog message of `name="value"` pairs in ASCII. The values are escaped, so
/// that text which a client has chosen cannot forge a field or a line.
fn message(host: &str, record: &v1::AuditRecord) -> String {
    let v1::AuditRecord { revision, node, action, resource, error, count, .. } = record;
    let principal = record.principal_name(|uid| uid.to_string(), |node| node.to_string());
    let (priority, result) = match error {
        None => (PRIORITY_ALLOWED, "ok".to_owned()),
        Some(error) => (PRIORITY_REJECTED, format!("rejected reason=\"{}\"", error.message.as_bytes().escape_ascii())),
    };
    format!(
        "{} revision={revision} node={node} principal=\"{}\" action={action} resource=\"{}\" count={count} result={result}",
        header(priority, record.at.and_then(|at| at.try_into().ok()), host, action),
        principal.as_bytes().escape_ascii(),
        resource.as_bytes().escape_ascii(),
    )
}

#[cfg(test)]
mod tests {
    use types::{Actor, DirectoryRecords, EventPlace, FileKind, Lin, Origin, Principal, Protocol};

    use super::*;

    #[test]
    fn file_name_cannot_forge_a_field_or_a_line() {
        let address = "192.0.2.7".parse().ok();
        let origin = Origin { protocol: Protocol::Native, uid: Some(0), address, is_verified: false };
        let event = FileEvent {
            revision: Revision(9),
            at: Timestamp { seconds: 7, nanoseconds: 0 },
            actor: Actor { principal: Some(Principal::Client("eve".to_owned())), origin },
            action: FileAction::Rename,
            lin: Lin(5),
            kind: FileKind::File,
            place: EventPlace::new(Lin::ROOT, "/a\" user=\"ann\n"),
            to: Some(EventPlace::new(Lin::ROOT, "/\u{e9}")),
            displaced: None,
            count: 1,
            links: types::OtherLinks { places: vec![EventPlace::new(Lin::ROOT, "/b\"")], has_more: false },
        };
        let expected = concat!(
            "<110>1 1970-01-01T00:00:07.000000Z nas holdfast - file.rename - revision=9 action=file.rename ",
            r#"user="root" uid=0 verified=false principal="client eve" address=192.0.2.7 protocol=native count=1 "#,
            r#"path="/a\" user=\"ann\n" new_path="/\xc3\xa9" other_path="/b\"""#
        );
        assert_eq!(file_message("nas", &event, &Directory::new(DirectoryRecords::default())), expected);
    }

    #[test]
    fn flipped_bit_in_the_position_skips_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("syslog.position");
        let files = Files::real();
        assert_eq!(read_position(&files, &path), None);
        files.write_mirrored(&path, b"120").unwrap();
        files.write_atomic(&path, b"920", 0o600).unwrap();
        assert_eq!(read_position(&files, &path), Some(120));
    }

    #[test]
    fn peer_cannot_forge_a_field_or_a_line() {
        let record = v1::AuditRecord {
            revision: 9,
            at: Some(v1::Timestamp { seconds: 7, nanos: 123_456_789 }),
            node: 3,
            action: "access.deny".to_owned(),
            resource: "a\" result=ok\n".to_owned(),
            error: Some(v1::Error { message: "no".to_owned(), ..Default::default() }),
            count: 2,
            ..Default::default()
        };
        let expected = concat!(
            "<108>1 1970-01-01T00:00:07.123456Z nas holdfast - access.deny - revision=9 node=3 principal=\"-\" ",
            r#"action=access.deny resource="a\" result=ok\n" count=2 result=rejected reason="no""#
        );
        assert_eq!(message("nas", &record), expected);
    }
}
