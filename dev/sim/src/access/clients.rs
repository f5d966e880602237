//! The ways in: NFS, mounts and share links. They know nothing of the model, and an error is a refusal.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Error, Result, ensure};
use client::{Client, Options};
use nfs3_types::nfs3::{nfs_fh3, stable_how};
use runtime::{Clock, Tasks};
use types::{Credentials, LeaseMode, Permissions};
use vfs::{FileHandle, FrontEnd, Node, OpenMode, Vfs, WriteMode};
use wire::{Authority, ClientTls, Endpoint, Identity, Requester};

use super::model::{Level, Name, Visit};
use super::{export_name, uid};
use crate::Machine;
use crate::cluster::{Cluster, Runtime, TcpStream, world};
use crate::workloads::name;
use crate::workloads::nfs::client::Client as NfsClient;

const NFS_PORT: u16 = 2049;
const LINK_PORT: u16 = 7403;
/// Longer than the revocation of a lease takes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// More than any file has.
const READ_BYTES: u32 = 4096;

/// Returns the tables that a node's configuration needs.
pub(super) fn listeners() -> String {
    format!("[nfs]\nlisten = \"0.0.0.0:{NFS_PORT}\"\n[share]\nlisten = \"0.0.0.0:{LINK_PORT}\"\n")
}

/// The users' connections to the last node of a cluster. They stay open from one command to the next.
pub(super) struct Clients {
    machine: Machine,
    pub(super) server: SocketAddr,
    /// The ID of the cluster that has issued the certificates.
    issuer: String,
    runtime: Runtime,
    nfs: NfsClient,
    nfs_roots: BTreeMap<Name, nfs_fh3>,
    /// By export and user.
    mounts: BTreeMap<(Name, Name), Rc<Mount>>,
}

/// What a user's `holdfast mount` runs below FUSE. The kernel checks no permissions for such a mount.
struct Mount {
    vfs: Arc<Vfs>,
    requester: Requester,
    runtime: Runtime,
}

/// A file that is open in a mount, until it is dropped.
pub(super) struct OpenFile {
    mount: Rc<Mount>,
    handle: FileHandle,
}

impl Clients {
    pub(super) fn new(cluster: &Cluster, issuer: String) -> Self {
        let server = cluster.nodes().last().expect("a cluster has nodes").address();
        let machine = world().add_machine(&format!("users-{}", server.port()));
        let nfs = NfsClient::new(format!("{}:{NFS_PORT}", server.ip()), 0);
        let runtime = Runtime::on(&machine);
        Self { machine, server, issuer, runtime, nfs, nfs_roots: BTreeMap::new(), mounts: BTreeMap::new() }
    }

    /// Moves the users to a recovered cluster, with the certificates that they have.
    pub(super) fn move_to(&mut self, cluster: &Cluster) {
        *self = Self::new(cluster, self.issuer.clone());
    }

    /// Unmounts an export, as its clients must after it or its directory was created again.
    pub(super) fn unmount(&mut self, export: Name) {
        self.nfs_roots.remove(export);
        self.mounts.retain(|(mounted, _), mount| {
            if *mounted == export {
                mount.run(mount.vfs.shutdown()).ok();
            }
            *mounted != export
        });
    }

    pub(super) fn nfs_lookup(&mut self, visit: &Visit) -> Result<nfs_fh3> {
        self.nfs.caller = 0;
        let mut file = match self.nfs_roots.get(visit.export) {
            Some(root) => root.clone(),
            None => self.runtime.block_on(self.nfs.mount(visit.export)).map_err(Error::msg)?,
        };
        self.nfs_roots.insert(visit.export, file.clone());
        self.nfs.caller = uid(visit.user);
        for component in components(visit) {
            file = self.runtime.block_on(self.nfs.lookup(&file, component)).map_err(Error::msg)?;
        }
        Ok(file)
    }

    /// Reads or writes a file.
    pub(super) fn nfs_use(&mut self, user: Name, file: &nfs_fh3, level: Level) -> Result<()> {
        self.nfs.caller = uid(user);
        let result = match level {
            Level::Write => self.runtime.block_on(self.nfs.write(file, b"n", stable_how::FILE_SYNC)).map(drop),
            _ => self.runtime.block_on(self.nfs.read(file)).map(drop),
        };
        result.map_err(Error::msg)
    }

    pub(super) fn nfs_create(&mut self, directory: &Visit, name: &str) -> Result<()> {
        let directory = self.nfs_lookup(directory)?;
        self.runtime.block_on(self.nfs.create(&directory, name)).map(drop).map_err(Error::msg)
    }

    pub(super) fn nfs_remove(&mut self, directory: &Visit, name: &str) -> Result<()> {
        let directory = self.nfs_lookup(directory)?;
        self.runtime.block_on(self.nfs.remove(&directory, name)).map_err(Error::msg)
    }

    /// Opens a file in the user's mount, with the calls that FUSE makes.
    pub(super) fn open(&mut self, visit: &Visit, level: Level) -> Result<OpenFile> {
        let mount = match self.mounts.get(&(visit.export, visit.user)) {
            Some(mount) => Rc::clone(mount),
            None => Rc::new(self.mount(visit).context("mount")?),
        };
        self.mounts.insert((visit.export, visit.user), Rc::clone(&mount));
        let mut node = Node::head(mount.vfs.root());
        for component in components(visit) {
            node = mount.run(mount.vfs.lookup(node, &name(component))).context("lookup")?.node;
        }
        let (wanted, mode) = match level {
            Level::Write => (Permissions::WRITE, OpenMode::Write),
            _ => (Permissions::READ, OpenMode::Read),
        };
        mount.run(mount.vfs.check_open(node, wanted)).context("check")?;
        let (_, handle) = mount.run(mount.vfs.open(node, mode)).context("open")?;
        Ok(OpenFile { mount, handle })
    }

    fn mount(&self, visit: &Visit) -> Result<Mount> {
        let read = |file: &str| fs::read_to_string(world().dir().join(visit.user).join(visit.user).join(file));
        let tls = ClientTls {
            server_name: format!("{}.holdfast", self.issuer),
            authority: Authority(read("authority.pem")?),
            identity: Some(Identity::new(read("user.pem")?, read("user.key")?.into())),
        };
        let endpoint = Endpoint::Tcp { address: self.server.to_string(), tls };
        let credentials = Credentials::new(uid(visit.user), uid(visit.user));
        let requester =
            Requester { export: export_name(visit.export).to_owned(), credentials, relay: None, caller: None };
        let runtime = Runtime::on(&self.machine);
        let vfs = runtime.block_on(async {
            let tasks = Tasks::new("mount");
            let options = Options { retry_timeout: RETRY_TIMEOUT, ..Options::new(vec![endpoint], tasks.clone()) };
            let client = Box::pin(Client::connect(options)).await?;
            Box::pin(client.attach(requester.clone())).await?;
            Vfs::new(client, visit.user.to_owned(), FrontEnd::Mount(LeaseMode::Exclusive), Clock::real(), tasks).await
        })?;
        Ok(Mount { vfs, requester, runtime })
    }

    /// Downloads the file at `path` below a shared directory.
    pub(super) fn download(&self, token: &str, path: &str) -> Result<()> {
        let mut stream = TcpStream::connect_from(&self.machine, (self.server.ip(), LINK_PORT))?;
        let request = format!("GET /s/{token}{path} HTTP/1.1\r\nHost: holdfast\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{response:.12}");
        Ok(())
    }
}

/// Returns the names that lead from the export's root to the file.
fn components(visit: &Visit) -> Vec<&str> {
    let snapshot = visit.snapshot.iter().flat_map(|snapshot| [".snapshot", snapshot.as_str()]);
    snapshot.chain(visit.path.split('/').skip(visit.export.split('/').count())).collect()
}

impl Mount {
    fn run<F: Future>(&self, call: F) -> F::Output {
        self.runtime.block_on(self.requester.clone().scope(call))
    }
}

impl OpenFile {
    /// Reads the file, or writes and syncs it.
    pub(super) fn exercise(&self, level: Level) -> Result<()> {
        let Self { mount, handle } = self;
        if level != Level::Write {
            return self.read().map(drop);
        }
        mount.run(mount.vfs.write(handle, WriteMode::At(0), b"m")).context("write")?;
        mount.run(mount.vfs.sync(handle)).context("sync")
    }

    pub(super) fn read(&self) -> Result<Vec<u8>> {
        Ok(self.mount.run(self.mount.vfs.read(&self.handle, 0, READ_BYTES)).context("read")?.concat())
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.mount.run(self.mount.vfs.release(&self.handle));
        }
    }
}
