//! Finds the account and the address that an `smbd` process serves. Each connection has a process of its own.
//!
//! A terminal server logs several users in on one connection. Each must connect to a share before using it, and Samba appends the user
//! of each such *tree connect* to a file before it replies. What is known of a connection's user holds only while that file's size stays.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, Files};
use rustix::process::{Pid, Signal};
use tokio::time::Instant;
use types::{Credentials, Lin, Protocol};
use wire::Relay;

use crate::affinity::Affinity;
use crate::audit::AuditLog;
use crate::sandbox::{run, samba};
use crate::settings::CONFIGURATION;
use crate::{Problem, connections};

/// Twice Samba's limit of processes. At this number, those that have ended are forgotten.
const PEERS_MAX: usize = 2048;
/// How long the process of a thread is cached. That is too short for its ID to be reused.
const THREAD_TTL: Duration = Duration::from_millis(100);
const LIST_SESSIONS: [&str; 2] = ["--processes", "--numeric"];
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A login, and the process that serves its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    pub process: u32,
    pub uid: u32,
}

/// Parses the table that `smbstatus` prints. A login in progress has no UID, and is left out.
fn parse_sessions(table: &str) -> Vec<Session> {
    let parse = |line: &str| {
        let mut columns = line.split_whitespace().map(|column| column.parse::<u32>().ok());
        Some(Session { process: columns.next()??, uid: columns.next()?.filter(|uid| *uid != u32::MAX)? })
    };
    table.lines().filter_map(parse).collect()
}

pub async fn sessions() -> Result<Vec<Session>, Problem> {
    let mut command = samba("smbstatus", &LIST_SESSIONS);
    Ok(parse_sessions(&run("list the sessions", command.kill_on_drop(true)).await?))
}

/// Ends the connections that have a selected session, and returns whether there were any. Waits briefly until their processes
/// have closed their files.
pub async fn end_sessions(is_selected: impl Fn(&Session) -> bool) -> Result<bool, Problem> {
    let sessions = sessions().await?;
    let selected = sessions.iter().filter(|session| is_selected(session));
    let processes: Vec<_> = selected.filter_map(|session| ProcessId::of(session.process)).collect();
    for pid in processes.iter().filter_map(|process| Pid::from_raw(process.pid.cast_signed())) {
        // It may have ended by itself.
        let _ = rustix::process::kill_process(pid, Signal::TERM);
    }
    let clock = Clock::real();
    let deadline = clock.now() + EXIT_TIMEOUT;
    while processes.iter().any(ProcessId::exists) && clock.now() < deadline {
        clock.sleep(EXIT_CHECK_INTERVAL).await;
    }
    Ok(!processes.is_empty())
}

/// Returns the UID that is logged in on a connection, unless several are. An anonymous login cannot use any share.
pub fn sole_account(sessions: &[Session], process: u32) -> Option<u32> {
    let own = sessions.iter().filter(|session| session.process == process && session.uid != Credentials::NOBODY.uid);
    let mut uids: BTreeSet<_> = own.map(|session| session.uid).collect();
    uids.pop_first().filter(|_| uids.is_empty())
}

/// Tells a process from a later one with the same PID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ProcessId {
    pid: u32,
    /// In clock ticks since the boot.
    started: u64,
}

impl ProcessId {
    fn of(pid: u32) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // Field 22 of proc_pid_stat(5). The second field, the name, may contain blanks.
        Some(Self { pid, started: status.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()? })
    }

    fn of_thread(thread: u32) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{thread}/status")).ok()?;
        Self::of(status.lines().find_map(|line| line.strip_prefix("Tgid:"))?.trim().parse().ok()?)
    }

    fn exists(&self) -> bool {
        Self::of(self.pid) == Some(*self)
    }
}

/// What is known of a connection. It outlasts the socket, because Samba removes files that are marked for deletion after closing that.
#[derive(Default)]
struct Peer {
    address: Option<IpAddr>,
    /// The user of the latest request.
    latest_uid: Option<u32>,
    /// The result of [`sole_account`], once `smbstatus` has listed the process.
    account: Option<Account>,
    /// The size of the file of tree connects when it was last found to name only one user.
    sole_user_at: Option<u64>,
    /// Whether that file has named several.
    is_shared: bool,
}

#[derive(Clone, Copy)]
struct Account {
    uid: Option<u32>,
    /// The size of the file of tree connects before the listing.
    connects: u64,
}

impl Peer {
    /// Returns the user of a request by `uid`. Without one, Samba continues its work for the share's only user, if there is one.
    fn user(
        &mut self,
        uid: Option<u32>,
        connects: impl FnOnce() -> u64,
        read: impl FnOnce() -> Vec<u8>,
    ) -> Option<u32> {
        self.latest_uid = uid.or(self.latest_uid);
        self.latest_uid.filter(|_| uid.is_some() || self.has_sole_user(connects(), read))
    }

    fn has_sole_user(&mut self, connects: u64, read: impl FnOnce() -> Vec<u8>) -> bool {
        if !self.is_shared && self.sole_user_at != Some(connects) {
            let users = BTreeSet::from_iter(read().split_inclusive(|byte| *byte == b'\n')).len();
            self.sole_user_at = (users == 1).then_some(connects);
            self.is_shared = users > 1;
        }
        self.sole_user_at.is_some()
    }

    /// Returns the only account that is logged in. Lists the sessions again after each tree connect, or if those are not counted.
    fn account(&mut self, process: u32, connects: u64, list: impl FnOnce() -> Option<Vec<Session>>) -> Option<u32> {
        let cached = self.account.filter(|account| connects > 0 && account.connects == connects);
        self.account = cached.or_else(|| Some(Account { uid: sole_account(&list()?, process), connects }));
        self.account?.uid
    }
}

/// The connections that use one mount.
pub struct Peers {
    server: IpAddr,
    mount_point: String,
    known: Mutex<HashMap<ProcessId, Peer>>,
    /// The processes of the latest threads, each with the time at which it was looked up.
    threads: Mutex<HashMap<u32, (Instant, ProcessId)>>,
    affinity: Option<Affinity>,
    audit: AuditLog,
}

impl Peers {
    pub fn new(server: IpAddr, mount_point: String, affinity: Option<Affinity>, audit: AuditLog) -> Self {
        Self { server, mount_point, known: Mutex::default(), threads: Mutex::default(), affinity, audit }
    }

    /// Returns the file that the share's `root preexec` extends.
    fn counter_of(&self, process: u32) -> String {
        format!("{}.{process}", self.mount_point)
    }

    /// Returns that file's size. It includes the tree connects of earlier processes with the same PID.
    fn tree_connects(&self, process: u32) -> u64 {
        fs::metadata(self.counter_of(process)).map_or(0, |counter| counter.len())
    }

    fn forget_ended(&self, known: &mut HashMap<ProcessId, Peer>) {
        for id in known.keys().filter(|id| ProcessId::of(id.pid).is_none()) {
            // The process may have ended before its first tree connect.
            let _ = rustix::fs::unlink(self.counter_of(id.pid));
        }
        known.retain(|id, _| id.exists());
    }

    fn process_of(&self, thread: u32) -> Option<ProcessId> {
        let now = Clock::real().now();
        let mut threads = self.threads.lock();
        if let Some((_, id)) = threads.get(&thread).filter(|(read, _)| now < *read + THREAD_TTL) {
            return Some(*id);
        }
        threads.retain(|_, (read, _)| now < *read + THREAD_TTL);
        let id = ProcessId::of_thread(thread)?;
        threads.insert(thread, (now, id));
        Some(id)
    }

    /// Calls a function with the PID and the peer of a thread, unless the thread has ended.
    fn with_peer<T>(&self, thread: u32, work: impl FnOnce(u32, &mut Peer) -> T) -> Option<T> {
        let mut known = self.known.lock();
        let id = self.process_of(thread)?;
        if known.len() >= PEERS_MAX {
            self.forget_ended(&mut known);
        }
        Some(work(id.pid, known.entry(id).or_default()))
    }

    fn address_of(&self, process: u32) -> Option<IpAddr> {
        let sockets: BTreeSet<_> = connections::sockets_of(process).collect();
        let own = connections::list(self.server).into_iter().find(|connection| sockets.contains(&connection.socket));
        own.map(|connection| connection.client.ip())
    }
}

impl fuse::ServerClients for Peers {
    fn relay(&self, thread: u32, uid: Option<u32>) -> Relay {
        self.affinity.iter().for_each(|affinity| affinity.note_request(thread));
        let relay = Relay { protocol: Protocol::Smb, uid, address: None, is_confined: true };
        let complete = |process, peer: &mut Peer| {
            peer.address = peer.address.or_else(|| self.address_of(process));
            let read = || Files::real().read(self.counter_of(process).as_ref()).unwrap_or_default();
            Relay { uid: peer.user(uid, || self.tree_connects(process), read), address: peer.address, ..relay }
        };
        self.with_peer(thread, complete).unwrap_or(relay)
    }

    fn account(&self, thread: u32) -> Option<u32> {
        let find = |process, peer: &mut Peer| peer.account(process, self.tree_connects(process), list_sessions);
        self.with_peer(thread, find).flatten()
    }

    fn note_copy(&self, client: Relay, source: Lin) {
        self.audit.note_copy(&self.mount_point, client, source);
    }

    fn note_linked_open(&self, client: Relay, file: Lin) {
        self.audit.note_linked_open(client, file);
    }

    fn note_transfer(&self, bytes: usize) {
        self.affinity.iter().for_each(|affinity| affinity.note_transfer(bytes));
    }
}

/// Blocks for about 0.1 s. Listing the sessions touches no share.
fn list_sessions() -> Option<Vec<Session>> {
    let mut command = Command::new("timeout");
    command.args(["5", "smbstatus", "--configfile", CONFIGURATION]).args(LIST_SESSIONS).stdin(Stdio::null());
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(parse_sessions(&String::from_utf8_lossy(&output.stdout)))
}

#[cfg(test)]
mod tests {
    use fuse::ServerClients as _;

    use super::*;

    #[test]
    fn connection_with_several_users_has_no_sole_account() {
        let sessions = parse_sessions(
            "
Samba version 4.22.6
PID     Username     Group        Machine                                   Protocol Version
--------------------------------------------------------------------------------------------
41      70000        100          192.0.2.7 (ipv4:192.0.2.7:46538)          SMB3_11
41      70000        100          192.0.2.7 (ipv4:192.0.2.7:46538)          SMB3_11
41      65534        65534        192.0.2.7 (ipv4:192.0.2.7:46538)          SMB3_11
41      4294967295   4294967295   192.0.2.7 (ipv4:192.0.2.7:46538)          SMB3_11
42      70000        100          192.0.2.8 (ipv4:192.0.2.8:50000)          SMB3_11
42      70001        100          192.0.2.8 (ipv4:192.0.2.8:50000)          SMB3_11
43      (auth in progress)        192.0.2.9 (ipv4:192.0.2.9:50000)          SMB3_11",
        );
        assert_eq!([41, 42, 43].map(|process| sole_account(&sessions, process)), [Some(70_000), None, None]);
    }

    #[test]
    fn server_acts_for_the_latest_user_unless_another_has_connected() {
        let mut peer = Peer::default();
        let mut user = |uid, connects: &str| peer.user(uid, || connects.len() as u64, || connects.into());
        assert_eq!([None, Some(7), None].map(|uid| user(uid, "ann\n")), [None, Some(7), Some(7)]);
        assert_eq!(user(None, "ann\nann\n"), Some(7));
        assert_eq!([None, Some(8), None].map(|uid| user(uid, "ann\nann\nbob\n")), [None, Some(8), None]);
    }

    #[test]
    fn later_login_is_not_taken_for_the_first() {
        let sessions = [7, 8].map(|uid| Session { process: 41, uid });
        let mut peer = Peer::default();
        assert_eq!(peer.account(41, 1, || Some(sessions[..1].to_vec())), Some(7));
        assert_eq!(peer.account(41, 1, || panic!("the answer is cached")), Some(7));
        assert_eq!(peer.account(41, 2, || None), None, "the listing has failed");
        assert_eq!(peer.account(41, 2, || Some(sessions.to_vec())), None);
        assert_eq!(peer.account(41, 3, || Some(sessions[1..].to_vec())), Some(8));
    }

    #[test]
    fn thread_belongs_to_the_peer_of_its_process() {
        let peers = Peers::new(IpAddr::from([192, 0, 2, 51]), "/nonexistent".to_owned(), None, AuditLog::default());
        let thread = fs::read_link("/proc/thread-self").unwrap();
        let thread = thread.file_name().unwrap().to_str().unwrap().parse().unwrap();
        assert_eq!(peers.with_peer(thread, |process, _| process), Some(std::process::id()));
        // No process has this PID.
        assert_eq!([Some(8), None].map(|uid| peers.relay(0, uid).uid), [Some(8), None]);
    }

    #[test]
    fn reused_pid_is_another_process() {
        let own = ProcessId::of(std::process::id()).unwrap();
        assert!(own.exists() && !ProcessId { started: own.started + 1, ..own }.exists());
    }
}
