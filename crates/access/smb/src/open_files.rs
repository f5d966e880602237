//! Lists the files that SMB clients have open, and ends their connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cluster::ClusterError;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use types::problem::Remedy;
use types::{Credentials, ErrorKind, Export, Name, Permissions, Protocol};
use vfs::{Node, Relay, Requester, Vfs};
use wire::{ErrorCode, Failure};

use crate::logins::parse_address;
use crate::peers::{self, Session};
use crate::process::{Order, Reply, UNEXPECTED};
use crate::sandbox::{run, samba};
use crate::settings::{self, Settings};
use crate::{Problem, Result, Smb, cannot, names};

/// More than the API returns, which first selects by path.
const FILES_MAX: usize = 100_000;
const QUEUE_LENGTH: usize = 16;
/// How long the child waits for `smbstatus`. The daemon would restart a server that does not answer.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a request waits for a server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A file or directory that an SMB client has open.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SmbOpenFile {
    /// The PID that identifies the connection at its server.
    pub process: u32,
    /// The name of the export.
    pub share: String,
    /// Relative to the export; empty for its root.
    pub path: Vec<u8>,
    /// The UID of the account. It is 0 for a file admin who shares the connection with another user.
    pub uid: u32,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// Whether it is open for writing.
    pub is_writing: bool,
    /// Whether the client has a byte-range lock, or keeps others from writing.
    pub is_locked: bool,
    /// The `smb_address` of the server's shares.
    pub server: IpAddr,
}

/// An order from an admin, for the task that supervises a server.
pub struct Request {
    pub order: Order,
    pub reply: oneshot::Sender<Reply>,
}

/// The SMB servers of one node, which [`crate::Servers`] registers and [`Smb`] sends requests to.
#[derive(Clone, Default)]
pub struct RunningServers(watch::Sender<BTreeMap<IpAddr, mpsc::Sender<Request>>>);

impl RunningServers {
    /// The server counts as running until the result is dropped.
    pub(crate) fn register(&self, ip: IpAddr) -> mpsc::Receiver<Request> {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        self.0.send_modify(|servers| {
            servers.retain(|_, server| !server.is_closed());
            servers.insert(ip, sender);
        });
        receiver
    }
}

impl Smb {
    /// Lists the files that the clients of this node's servers have open.
    ///
    /// # Errors
    /// `Unavailable` if a server does not answer.
    pub async fn open_files(&self) -> Result<Vec<SmbOpenFile>> {
        let servers: Vec<_> = self.running.0.borrow().keys().copied().collect();
        let mut files = Vec::new();
        for server in servers {
            match self.ask_server(server, Order::ListOpenFiles).await? {
                Some(Reply::OpenFiles(found)) => files.extend(found.map_err(|problem| unavailable(server, &problem))?),
                Some(_) => return Err(unavailable(server, UNEXPECTED)),
                None => {}
            }
        }
        Ok(files)
    }

    /// Ends a connection to one of this node's servers, which closes its files. Returns whether it existed.
    ///
    /// # Errors
    /// `Unavailable` if the server does not answer.
    pub async fn disconnect(&self, server: IpAddr, process: u32) -> Result<bool> {
        match self.ask_server(server, Order::EndProcess(process)).await? {
            Some(Reply::Ended(existed)) => existed.map_err(|problem| unavailable(server, &problem)),
            Some(_) => Err(unavailable(server, UNEXPECTED)),
            None => Ok(false),
        }
    }

    /// Returns `None` if the server is not running.
    async fn ask_server(&self, server: IpAddr, order: Order) -> Result<Option<Reply>> {
        let requests = self.running.0.borrow().get(&server).cloned();
        let asking = async move {
            let (reply, replied) = oneshot::channel();
            requests?.send(Request { order, reply }).await.ok()?;
            replied.await.ok()
        };
        let reply = self.clock.timeout(REQUEST_TIMEOUT, Box::pin(asking)).await;
        reply.map_err(|_| unavailable(server, "it does not respond"))
    }
}

fn unavailable(server: IpAddr, problem: &str) -> ClusterError {
    let message = format!("the SMB server at {server} has failed the request: {problem}");
    Failure::new(ErrorKind::Unavailable, ErrorCode::SmbNotApplied, message).remedy(Remedy::list_exports()).into()
}

/// Runs [`Order::ListOpenFiles`] in the child.
pub async fn list(settings: &Settings) -> Result<Vec<SmbOpenFile>, Problem> {
    let mut command = samba("smbstatus", &["--json", "--numeric", "--byterange"]);
    parse(&in_time(run("list the open files", command.kill_on_drop(true))).await?, settings)
}

/// Runs [`Order::EndProcess`] in the child. Only a process that serves a client can be ended.
pub async fn end_process(process: u32) -> Result<bool, Problem> {
    in_time(async {
        if !peers::sessions().await?.iter().any(|session| session.process == process) {
            return Ok(false);
        }
        // Durable handles would outlast the process, but not a tree disconnect. A process that does not answer is ended anyway.
        for message in [&["close-share", "*"][..], &["ping"]] {
            let _ =
                run("close the files", samba("smbcontrol", &["--timeout=2", &process.to_string()]).args(message)).await;
        }
        peers::end_sessions(|session| session.process == process).await.map(|_| true)
    })
    .await
}

pub async fn in_time<T>(work: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
    Clock::real().timeout(COMMAND_TIMEOUT, Box::pin(work)).await.map_err(|_| "smbstatus does not respond")?
}

/// The output of `smbstatus --json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    sessions: BTreeMap<String, Login>,
    open_files: BTreeMap<String, File>,
    byte_range_locks: BTreeMap<String, LockedFile>,
}

#[derive(Deserialize)]
pub struct ServerId {
    pub pid: String,
}

#[derive(Deserialize)]
struct Login {
    server_id: ServerId,
    /// -1 or `u32::MAX` while the login is in progress.
    uid: i64,
    #[serde(default)]
    hostname: String,
}

#[derive(Deserialize)]
struct File {
    service_path: String,
    filename: String,
    #[serde(default)]
    opens: BTreeMap<String, Open>,
}

#[derive(Deserialize)]
struct Open {
    server_id: ServerId,
    uid: u32,
    access_mask: Flags,
    sharemode: Flags,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "SCREAMING_SNAKE_CASE")]
pub struct Flags {
    read_data: bool,
    write_data: bool,
    append_data: bool,
    /// In a share mode: others may write. In a lease: the client may cache writes.
    pub write: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LockedFile {
    share_path: String,
    file_name: String,
    locks: Vec<Lock>,
}

#[derive(Deserialize)]
struct Lock {
    server_id: ServerId,
}

impl Status {
    fn logins(&self) -> Vec<Session> {
        let session = |login: &Login| {
            let uid = u32::try_from(login.uid).ok().filter(|uid| *uid != u32::MAX)?;
            Some(Session { process: login.server_id.pid.parse().ok()?, uid })
        };
        self.sessions.values().filter_map(session).collect()
    }

    fn has_range_lock(&self, file: &File, open: &Open) -> bool {
        let is_file =
            |locked: &&LockedFile| locked.share_path == file.service_path && locked.file_name == file.filename;
        let mut locks = self.byte_range_locks.values().filter(is_file).flat_map(|locked| &locked.locks);
        locks.any(|lock| lock.server_id.pid == open.server_id.pid)
    }

    fn describe(&self, file: &File, open: &Open, settings: &Settings) -> Option<SmbOpenFile> {
        let (root, home) = settings::split_mount_point(&file.service_path)?;
        let path = names::stored_path(&file.filename);
        let process = open.server_id.pid.parse().ok()?;
        let login = self.sessions.values().find(|login| login.server_id.pid == open.server_id.pid);
        let is_writing = open.access_mask.write_data || open.access_mask.append_data;
        // A share mode has no effect on a handle that only reads attributes.
        let denies_writes = !open.sharemode.write && (is_writing || open.access_mask.read_data);
        Some(SmbOpenFile {
            process,
            share: settings.shares.iter().find(|share| share.root == root)?.name.clone(),
            path: format!("{home}/{path}").trim_matches('/').into(),
            uid: if open.uid == 0 { peers::sole_account(&self.logins(), process).unwrap_or(0) } else { open.uid },
            address: login.and_then(|login| parse_address(&login.hostname)).map(|client| client.ip()),
            is_writing,
            is_locked: denies_writes || self.has_range_lock(file, open),
            server: settings.address,
        })
    }
}

fn parse(json: &str, settings: &Settings) -> Result<Vec<SmbOpenFile>, Problem> {
    let status: Status = serde_json::from_str(json).map_err(cannot("read the output of smbstatus"))?;
    let opens = status.open_files.values().flat_map(|file| file.opens.values().map(move |open| (file, open)));
    let files: BTreeSet<_> = opens.filter_map(|(file, open)| status.describe(file, open, settings)).collect();
    Ok(files.into_iter().take(FILES_MAX).collect())
}

/// Disconnects the clients that have a file open which an access list no longer lets them use. An open file would keep its access,
/// whereas every new request is checked. Runs in the child, once `vfs` has the new lists.
pub async fn disconnect_withdrawn(vfs: &Vfs, settings: &Settings) -> Result<(), Problem> {
    let mut processes = BTreeSet::new();
    for file in list(settings).await? {
        let Some(share) = settings.shares.iter().find(|share| share.name == file.share) else { continue };
        let is_refused = async || opener(&file).scope(Box::pin(check_access(vfs, share, &file))).await.is_err();
        if !processes.contains(&file.process) && is_refused().await {
            processes.insert(file.process);
        }
    }
    if !processes.is_empty() {
        // A client must open a durable handle again, which is checked.
        peers::end_sessions(|session| processes.contains(&session.process)).await?;
    }
    Ok(())
}

/// The cluster adds the account's groups.
fn opener(file: &SmbOpenFile) -> Requester {
    let relay = Relay { protocol: Protocol::Smb, uid: Some(file.uid), address: file.address, is_confined: true };
    let credentials = Credentials::new(file.uid, Credentials::NOBODY.gid);
    Requester { export: file.share.clone(), credentials, relay: Some(relay), caller: None }
}

/// Checks the lists as far down the file's path as it can be followed. It may have been renamed, or be a stream.
async fn check_access(vfs: &Vfs, share: &Export, file: &SmbOpenFile) -> vfs::Result<()> {
    let wanted = if file.is_writing { Permissions::WRITE } else { Permissions::READ };
    if vfs.is_listed(&opener(file).credentials, wanted).await {
        return Ok(());
    }
    let mut node = Node::head(share.root);
    for name in types::path_components(&file.path).map_while(|name| Name::new(name.to_vec()).ok()) {
        let Ok(found) = Requester::scope_of(None, vfs.lookup(node, &name)).await else { break };
        node = found.node;
    }
    vfs.check_limit(node, wanted).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_gives_the_account_the_host_and_the_locks_of_each_handle() {
        let settings = settings::tests::example();
        let share = settings::mount_point(&settings.shares[0]);
        let login =
            |pid: &str, uid: i64, hostname: &str| json!({"server_id": {"pid": pid}, "uid": uid, "hostname": hostname});
        let open = |pid: &str, uid: u32, writes: bool, shares: bool| {
            let mask = json!({"hex": "0x00000001", "READ_DATA": true, "WRITE_DATA": writes});
            json!({"server_id": {"pid": pid}, "uid": uid, "access_mask": mask, "sharemode": {"WRITE": shares}})
        };
        let name = "a/11\u{f022}05.jpg";
        let opens = json!({"41/1": open("41", 7, true, false), "42/1": open("42", 0, false, true), "42/2": open("42", 0, false, true)});
        let status = json!({
            "sessions": {
                "1": login("41", 7, "ipv4:192.0.2.7:46538"),
                "2": login("42", 70_000, "ipv6:2001:db8::8:50000"),
                "3": login("42", -1, "ipv6:2001:db8::8:50000"),
            },
            "open_files": {
                "photo": {"service_path": share, "filename": name, "opens": opens},
                "base": {"service_path": share, "filename": "base", "opens": {"42/3": open("42", 0, true, true)}},
                "former": {"service_path": "/run/samba/shares/0000000000000001-9", "filename": ".", "opens": {"41/2": open("41", 7, false, true)}},
            },
            "byte_range_locks": {"base": {"share_path": share, "file_name": "base", "locks": [{"server_id": {"pid": "42"}}]}},
        });
        let describe = |SmbOpenFile { process, path, uid, address, is_writing, is_locked, .. }: SmbOpenFile| {
            format!(
                "{process} {} {uid} {} {is_writing} {is_locked}",
                String::from_utf8(path).unwrap(),
                address.unwrap()
            )
        };
        let files: Vec<_> = parse(&status.to_string(), &settings).unwrap().into_iter().map(describe).collect();
        let expected = [
            "41 a/11:05.jpg 7 192.0.2.7 true true",
            "42 a/11:05.jpg 70000 2001:db8::8 false false",
            "42 base 70000 2001:db8::8 true true",
        ];
        assert_eq!(files, expected);
        assert_eq!(parse("{}", &settings), Ok(Vec::new()));
    }
}
