//! A minimal NFSv3 client that can also send what real clients do not.

use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nfs3_types::mount::{self, MOUNT_PROGRAM, dirpath, mountres3};
use nfs3_types::nfs3::{self, NFS_PROGRAM, Nfs3Option, Nfs3Result, nfs_fh3, nfsstat3, sattr3, stable_how};
use nfs3_types::rpc::{accept_stat_data, auth_unix, call_body, msg_body, opaque_auth, reply_body, rpc_msg};
use nfs3_types::xdr_codec::{Opaque, Pack, Unpack};

use super::TcpStream;

pub type Result<T> = std::result::Result<T, nfsstat3>;

static NEXT_XID: AtomicU32 = AtomicU32::new(1);

pub struct Client {
    pub stream: TcpStream,
    uid: u32,
    groups: Vec<u32>,
}

impl Client {
    /// Connects as a user whose group ID is the same number.
    pub fn connect(port: u16, uid: u32) -> Self {
        Self::over(TcpStream::connect(("127.0.0.1", port)).unwrap(), uid)
    }

    pub fn over(stream: TcpStream, uid: u32) -> Self {
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, uid, groups: Vec::new() }
    }

    pub fn with_groups(self, groups: &[u32]) -> Self {
        Self { groups: groups.to_vec(), ..self }
    }

    /// Encodes a call of a program, version and procedure, without a record mark.
    pub fn record(&self, [prog, vers, proc]: [u32; 3], arguments: &impl Pack) -> Vec<u8> {
        let gids = self.groups.clone();
        let cred = opaque_auth::auth_unix(&auth_unix { uid: self.uid, gid: self.uid, gids, ..auth_unix::default() });
        let body = msg_body::CALL(call_body { rpcvers: 2, prog, vers, proc, cred, verf: opaque_auth::default() });
        let mut record = Vec::new();
        rpc_msg { xid: NEXT_XID.fetch_add(1, Ordering::Relaxed), body }.pack(&mut record).unwrap();
        arguments.pack(&mut record).unwrap();
        record
    }

    pub fn send_fragment(&self, fragment: &[u8], is_last: bool) {
        let mark = u32::try_from(fragment.len()).unwrap() | u32::from(is_last) << 31;
        (&self.stream).write_all(&[&mark.to_be_bytes(), fragment].concat()).unwrap();
    }

    /// Returns the next record, or `None` if the server closes the connection.
    pub fn receive(&self) -> Option<Vec<u8>> {
        let mut mark = [0; 4];
        (&self.stream).read_exact(&mut mark).ok()?;
        let mut record = vec![0; (u32::from_be_bytes(mark) ^ 1 << 31) as usize];
        (&self.stream).read_exact(&mut record).unwrap();
        Some(record)
    }

    /// Sends a record and returns the reply, or `None` if the server closes the connection.
    pub fn exchange(&self, record: &[u8]) -> Option<(reply_body<'static>, Vec<u8>)> {
        self.send_fragment(record, true);
        self.receive_reply()
    }

    pub fn receive_reply(&self) -> Option<(reply_body<'static>, Vec<u8>)> {
        let mut reply = self.receive()?;
        let (rpc_msg { body: msg_body::REPLY(body), .. }, length) = rpc_msg::unpack(&mut &reply[..]).unwrap() else {
            panic!("not a reply")
        };
        Some((body, reply.split_off(length)))
    }

    pub fn call<R: Unpack>(&self, record: &[u8]) -> R {
        let (body, results) = self.exchange(record).unwrap();
        assert!(
            matches!(&body, reply_body::MSG_ACCEPTED(reply) if matches!(reply.reply_data, accept_stat_data::SUCCESS))
        );
        let (decoded, length) = R::unpack(&mut &results[..]).unwrap();
        assert_eq!(length, results.len(), "the reply has trailing bytes");
        decoded
    }

    /// Calls an NFS procedure. `R` is its `res` type, so that failures are decoded in full too.
    pub fn nfs<R: Unpack>(&self, procedure: NFS_PROGRAM, arguments: &impl Pack) -> R {
        self.call(&self.record([nfs3::PROGRAM, nfs3::VERSION, procedure as u32], arguments))
    }

    pub fn mount(&self, path: &str) -> std::result::Result<nfs_fh3, String> {
        let procedure = [mount::PROGRAM, mount::VERSION, MOUNT_PROGRAM::MOUNTPROC3_MNT as u32];
        match self.call(&self.record(procedure, &dirpath(Opaque::borrowed(path.as_bytes())))) {
            mountres3::Ok(mounted) => Ok(nfs_fh3 { data: mounted.fhandle.0 }),
            mountres3::Err(status) => Err(status.to_string()),
        }
    }

    pub fn stat(&self, file: &nfs_fh3) -> Result<nfs3::fattr3> {
        Ok(status(self.nfs::<nfs3::GETATTR3res>(NFS_PROGRAM::NFSPROC3_GETATTR, file))?.obj_attributes)
    }

    pub fn set_attributes(&self, file: &nfs_fh3, new_attributes: sattr3) -> Result<()> {
        let arguments = nfs3::SETATTR3args { object: file.clone(), new_attributes, guard: Nfs3Option::None };
        status(self.nfs::<nfs3::SETATTR3res>(NFS_PROGRAM::NFSPROC3_SETATTR, &arguments)).map(drop)
    }

    pub fn access(&self, file: &nfs_fh3) -> u32 {
        let arguments = nfs3::ACCESS3args { object: file.clone(), access: 0x3f };
        self.nfs::<nfs3::ACCESS3res>(NFS_PROGRAM::NFSPROC3_ACCESS, &arguments).unwrap().access
    }

    pub fn lookup(&self, start: &nfs_fh3, path: &str) -> Result<nfs_fh3> {
        path.split('/').try_fold(start.clone(), |directory, name| {
            Ok(status(self.nfs::<nfs3::LOOKUP3res>(NFS_PROGRAM::NFSPROC3_LOOKUP, &entry(&directory, name)))?.object)
        })
    }

    pub fn create_with(&self, directory: &nfs_fh3, name: &str, how: nfs3::createhow3) -> Result<nfs_fh3> {
        let arguments = nfs3::CREATE3args { where_: entry(directory, name), how };
        Ok(status(self.nfs::<nfs3::CREATE3res>(NFS_PROGRAM::NFSPROC3_CREATE, &arguments))?.obj.unwrap())
    }

    pub fn create(&self, directory: &nfs_fh3, name: &str, permissions: u32) -> Result<nfs_fh3> {
        self.create_with(directory, name, nfs3::createhow3::GUARDED(mode(permissions)))
    }

    pub fn mkdir(&self, directory: &nfs_fh3, name: &str) -> Result<nfs_fh3> {
        let arguments = nfs3::MKDIR3args { where_: entry(directory, name), attributes: mode(0o777) };
        Ok(status(self.nfs::<nfs3::MKDIR3res>(NFS_PROGRAM::NFSPROC3_MKDIR, &arguments))?.obj.unwrap())
    }

    pub fn remove(&self, directory: &nfs_fh3, name: &str) -> Result<()> {
        status(self.nfs::<nfs3::REMOVE3res>(NFS_PROGRAM::NFSPROC3_REMOVE, &entry(directory, name))).map(drop)
    }

    pub fn rename(&self, from: (&nfs_fh3, &str), to: (&nfs_fh3, &str)) -> Result<()> {
        let arguments = nfs3::RENAME3args { from: entry(from.0, from.1), to: entry(to.0, to.1) };
        status(self.nfs::<nfs3::RENAME3res>(NFS_PROGRAM::NFSPROC3_RENAME, &arguments)).map(drop)
    }

    pub fn link(&self, file: &nfs_fh3, directory: &nfs_fh3, name: &str) -> Result<()> {
        let arguments = nfs3::LINK3args { file: file.clone(), link: entry(directory, name) };
        status(self.nfs::<nfs3::LINK3res>(NFS_PROGRAM::NFSPROC3_LINK, &arguments)).map(drop)
    }

    pub fn read(&self, file: &nfs_fh3) -> Result<Vec<u8>> {
        let mut data = Vec::new();
        loop {
            let arguments = nfs3::READ3args { file: file.clone(), offset: data.len() as u64, count: u32::MAX };
            let read = status(self.nfs::<nfs3::READ3res<'static>>(NFS_PROGRAM::NFSPROC3_READ, &arguments))?;
            data.extend_from_slice(&read.data);
            if read.eof {
                return Ok(data);
            }
        }
    }

    /// Returns the write verifier.
    pub fn write(&self, file: &nfs_fh3, offset: u64, data: &[u8], stable: stable_how) -> Result<[u8; 8]> {
        let count = u32::try_from(data.len()).unwrap();
        let arguments = nfs3::WRITE3args { file: file.clone(), offset, count, stable, data: data.into() };
        Ok(status(self.nfs::<nfs3::WRITE3res>(NFS_PROGRAM::NFSPROC3_WRITE, &arguments))?.verf.0)
    }

    /// Returns the write verifier.
    pub fn commit(&self, file: &nfs_fh3) -> Result<[u8; 8]> {
        let arguments = nfs3::COMMIT3args { file: file.clone(), offset: 0, count: 0 };
        Ok(status(self.nfs::<nfs3::COMMIT3res>(NFS_PROGRAM::NFSPROC3_COMMIT, &arguments))?.verf.0)
    }

    /// Returns a small page of names with their cookies, and whether it is the last.
    pub fn read_directory(&self, directory: &nfs_fh3, cookie: u64) -> (Vec<(String, u64)>, bool) {
        let cookieverf = nfs3::cookieverf3::default();
        let arguments = nfs3::READDIR3args { dir: directory.clone(), cookie, cookieverf, count: 512 };
        let page = self.nfs::<nfs3::READDIR3res<'static>>(NFS_PROGRAM::NFSPROC3_READDIR, &arguments).unwrap().reply;
        let entry = |entry: nfs3::entry3<'_>| (String::from_utf8(entry.name.0.to_vec()).unwrap(), entry.cookie);
        (page.entries.0.into_iter().map(entry).collect(), page.eof)
    }
}

pub fn entry<'a>(directory: &nfs_fh3, name: &'a str) -> nfs3::diropargs3<'a> {
    nfs3::diropargs3 { dir: directory.clone(), name: name.as_bytes().into() }
}

pub fn mode(permissions: u32) -> sattr3 {
    sattr3 { mode: Nfs3Option::Some(permissions), ..sattr3::default() }
}

pub fn status<T, E>(result: Nfs3Result<T, E>) -> Result<T> {
    match result {
        Nfs3Result::Ok(results) => Ok(results),
        Nfs3Result::Err((status, _)) => Err(status),
    }
}
