//! An NFSv3 client that behaves like a hard mount: it repeats each call until the server answers it.

use std::io;
use std::time::Duration;

use nfs3_types::mount::{self, MOUNT_PROGRAM, dirpath, mountres3};
use nfs3_types::nfs3::{self, NFS_PROGRAM, Nfs3Option, Nfs3Result, nfs_fh3, nfsstat3, sattr3, stable_how};
use nfs3_types::rpc::{accept_stat_data, auth_unix, call_body, msg_body, opaque_auth, reply_body, rpc_msg};
use nfs3_types::xdr_codec::{Opaque, Pack, Unpack};
use runtime::Clock;
use runtime::net::{self, TcpStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Linux's default.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const LAST_FRAGMENT: u32 = 1 << 31;
const READ_BYTES_MAX: u32 = 64 << 10;

/// Changes when the server may have lost unstable writes.
pub(crate) type Verifier = [u8; 8];

/// A client that makes one call at a time.
pub(crate) struct Client {
    server: String,
    stream: Option<TcpStream>,
    last_xid: u32,
    /// The UID and the GID of the next calls. It is root at first.
    pub(crate) caller: u32,
}

impl Client {
    /// The clients of one machine need transaction IDs that are far apart.
    pub(crate) const fn new(server: String, last_xid: u32) -> Self {
        Self { server, stream: None, last_xid, caller: 0 }
    }

    /// Closes the connection. The next call opens another.
    pub(crate) fn disconnect(&mut self) {
        self.stream = None;
    }

    pub(crate) async fn mount(&mut self, path: &str) -> Result<nfs_fh3, String> {
        let procedure = [mount::PROGRAM, mount::VERSION, MOUNT_PROGRAM::MOUNTPROC3_MNT as u32];
        let results = self.call(procedure, &dirpath(Opaque::borrowed(path.as_bytes()))).await;
        match decode::<mountres3<'static>>(&results) {
            mountres3::Ok(mounted) => Ok(nfs_fh3 { data: mounted.fhandle.0 }),
            mountres3::Err(status) => Err(status.to_string()),
        }
    }

    pub(crate) async fn create(&mut self, directory: &nfs_fh3, name: &str) -> Result<nfs_fh3, nfsstat3> {
        let where_ = nfs3::diropargs3 { dir: directory.clone(), name: name.as_bytes().into() };
        let how = nfs3::createhow3::UNCHECKED(sattr3 { mode: Nfs3Option::Some(0o644), ..sattr3::default() });
        let results = self.nfs(NFS_PROGRAM::NFSPROC3_CREATE, &nfs3::CREATE3args { where_, how }).await;
        match status(decode::<nfs3::CREATE3res>(&results))?.obj {
            Nfs3Option::Some(file) => Ok(file),
            Nfs3Option::None => Err(nfsstat3::NFS3ERR_SERVERFAULT),
        }
    }

    pub(crate) async fn lookup(&mut self, directory: &nfs_fh3, name: &str) -> Result<nfs_fh3, nfsstat3> {
        let what = nfs3::diropargs3 { dir: directory.clone(), name: name.as_bytes().into() };
        let results = self.nfs(NFS_PROGRAM::NFSPROC3_LOOKUP, &nfs3::LOOKUP3args { what }).await;
        Ok(status(decode::<nfs3::LOOKUP3res>(&results))?.object)
    }

    pub(crate) async fn remove(&mut self, directory: &nfs_fh3, name: &str) -> Result<(), nfsstat3> {
        let object = nfs3::diropargs3 { dir: directory.clone(), name: name.as_bytes().into() };
        let results = self.nfs(NFS_PROGRAM::NFSPROC3_REMOVE, &nfs3::REMOVE3args { object }).await;
        status(decode::<nfs3::REMOVE3res>(&results)).map(drop)
    }

    /// Reads the start of a file.
    pub(crate) async fn read(&mut self, file: &nfs_fh3) -> Result<Vec<u8>, nfsstat3> {
        let arguments = nfs3::READ3args { file: file.clone(), offset: 0, count: READ_BYTES_MAX };
        let results = self.nfs(NFS_PROGRAM::NFSPROC3_READ, &arguments).await;
        Ok(status(decode::<nfs3::READ3res<'static>>(&results))?.data.to_vec())
    }

    /// Writes at the start of a file.
    pub(crate) async fn write(
        &mut self,
        file: &nfs_fh3,
        data: &[u8],
        stable: stable_how,
    ) -> Result<Verifier, nfsstat3> {
        let count = data.len() as u32;
        let arguments = nfs3::WRITE3args { file: file.clone(), offset: 0, count, stable, data: data.into() };
        let results = self.nfs(NFS_PROGRAM::NFSPROC3_WRITE, &arguments).await;
        Ok(status(decode::<nfs3::WRITE3res>(&results))?.verf.0)
    }

    pub(crate) async fn commit(&mut self, file: &nfs_fh3) -> Result<Verifier, nfsstat3> {
        let arguments = nfs3::COMMIT3args { file: file.clone(), offset: 0, count: 0 };
        let results = self.nfs(NFS_PROGRAM::NFSPROC3_COMMIT, &arguments).await;
        Ok(status(decode::<nfs3::COMMIT3res>(&results))?.verf.0)
    }

    /// Calls an NFS procedure, and again while the server asks to try later.
    async fn nfs(&mut self, procedure: NFS_PROGRAM, arguments: &impl Pack) -> Vec<u8> {
        let procedure = [nfs3::PROGRAM, nfs3::VERSION, procedure as u32];
        loop {
            let results = self.call(procedure, arguments).await;
            if !results.starts_with(&(nfsstat3::NFS3ERR_JUKEBOX as u32).to_be_bytes()) {
                return results;
            }
            Clock::real().sleep(RETRY_DELAY).await;
        }
    }

    async fn call(&mut self, procedure: [u32; 3], arguments: &impl Pack) -> Vec<u8> {
        let mut encoded = Vec::new();
        arguments.pack(&mut encoded).expect("writing to memory succeeds");
        self.call_encoded(procedure, &encoded).await
    }

    /// Returns the encoded results. A retransmission has the same transaction ID, and a new connection.
    pub(crate) async fn call_encoded(&mut self, procedure: [u32; 3], arguments: &[u8]) -> Vec<u8> {
        self.last_xid = self.last_xid.wrapping_add(1);
        let record = encode(self.last_xid, self.caller, procedure, arguments);
        let clock = Clock::real();
        loop {
            if let Ok(Ok(reply)) = clock.timeout(CALL_TIMEOUT, self.exchange(&record)).await {
                return results_of(reply);
            }
            clock.sleep(RETRY_DELAY).await;
        }
    }

    /// Keeps the connection only if it succeeds.
    async fn exchange(&mut self, record: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await.ok_or(io::ErrorKind::NotConnected)?,
        };
        let mark = record.len() as u32 | LAST_FRAGMENT;
        stream.write_all(&[mark.to_be_bytes().as_slice(), record].concat()).await?;
        let length = stream.read_u32().await? & !LAST_FRAGMENT;
        let mut reply = vec![0; length as usize];
        stream.read_exact(&mut reply).await?;
        self.stream = Some(stream);
        Ok(reply)
    }

    async fn connect(&self) -> Option<TcpStream> {
        Clock::real().timeout(CONNECT_TIMEOUT, net::connect(&self.server)).await.ok()?.ok()
    }
}

fn encode(xid: u32, caller: u32, [prog, vers, proc]: [u32; 3], arguments: &[u8]) -> Vec<u8> {
    let cred = opaque_auth::auth_unix(&auth_unix { uid: caller, gid: caller, ..auth_unix::default() });
    let body = msg_body::CALL(call_body { rpcvers: 2, prog, vers, proc, cred, verf: opaque_auth::default() });
    let mut record = Vec::new();
    rpc_msg { xid, body }.pack(&mut record).expect("writing to memory succeeds");
    record.extend_from_slice(arguments);
    record
}

fn results_of(mut reply: Vec<u8>) -> Vec<u8> {
    let (message, length) = rpc_msg::unpack(&mut reply.as_slice()).expect("the reply is well-formed");
    let is_success = matches!(
        &message.body,
        msg_body::REPLY(reply_body::MSG_ACCEPTED(accepted)) if matches!(accepted.reply_data, accept_stat_data::SUCCESS)
    );
    assert!(is_success, "the server has rejected a call");
    reply.split_off(length)
}

fn decode<R: Unpack>(mut results: &[u8]) -> R {
    R::unpack(&mut results).expect("the results are well-formed").0
}

fn status<T, E>(result: Nfs3Result<T, E>) -> Result<T, nfsstat3> {
    match result {
        Nfs3Result::Ok(results) => Ok(results),
        Nfs3Result::Err((status, _)) => Err(status),
    }
}
