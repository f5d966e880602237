//! A client that writes large files through `vfs`, and reads them back.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{Client, Options};
use runtime::{Clock, Seed, Tasks};
use rustix::io::Errno;
use types::{Credentials, FileKind, FileOwner, LeaseMode};
use vfs::{FileHandle, FrontEnd, NewFile, Node, Vfs, WriteMode};
use wire::{Endpoint, Requester};

use super::{EXPORT, Promises, read};
use crate::Run;
use crate::run::pick;
use crate::workloads::name;

/// Outlasts every outage of a run.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3600);
const OWNER: FileOwner = FileOwner { uid: 0, gid: 0 };
const WRITE_BYTES: usize = 256 << 10;
/// The lengths of a file, in writes. The longest has more than one batch, and is read from two nodes.
const FILE_WRITES: [usize; 4] = [2, 8, 16, 38];
/// A writer starts no further file after this many bytes, which bounds the CPU time of a run.
const TOTAL_BYTES: usize = 5 << 20;
const PAUSES_MS: [u64; 3] = [1, 20, 100];

pub(super) struct Writer {
    run: Run,
    promises: Rc<Promises>,
    /// The name of its directory.
    label: &'static str,
    seed: Seed,
}

impl Writer {
    pub(super) fn new(run: &Run, promises: &Rc<Promises>, label: &'static str) -> Self {
        Self { run: run.clone(), promises: Rc::clone(promises), label, seed: run.world.seed(label) }
    }

    /// Writes as a mount of the export, whose context lists all nodes from `first_node` on.
    pub(super) async fn mount(self, first_node: usize) -> Result<()> {
        let nodes = (first_node..self.run.nodes.count()).chain(0..first_node);
        let tasks = Tasks::new("mount");
        let client = Box::pin(connect(self.run.endpoints(nodes), &tasks)).await;
        let requester =
            Requester { export: EXPORT.to_owned(), credentials: Credentials::ROOT, relay: None, caller: None };
        Box::pin(client.attach(requester)).await?;
        Box::pin(self.write_files(client, FrontEnd::Mount(LeaseMode::Exclusive), tasks)).await
    }

    /// Writes as a file server that knows only the socket of its own node.
    pub(super) async fn serve(self, node: usize) -> Result<()> {
        let tasks = Tasks::new("server");
        let client = Box::pin(connect(vec![Endpoint::Unix(self.run.nodes.socket(node))], &tasks)).await;
        Box::pin(self.write_files(client, FrontEnd::NfsServer, tasks)).await
    }

    async fn write_files(&self, client: Client, front_end: FrontEnd, tasks: Tasks) -> Result<()> {
        let is_mount = client.attachment().is_some();
        let vfs = Box::pin(Vfs::new(client.clone(), self.label.to_owned(), front_end, Clock::real(), tasks)).await?;
        let new = NewFile::new(FileKind::Directory, 0o755, OWNER);
        let directory = Box::pin(vfs.create(Node::head(vfs.root()), name(self.label), new)).await?.node;
        let mut total = 0;
        while total < TOTAL_BYTES && (total == 0 || !self.promises.should_stop.get()) {
            let file = total.to_string();
            let new = NewFile::new(FileKind::File, 0o644, OWNER);
            let handle = match Box::pin(vfs.create_and_open(directory, name(&file), new)).await {
                Err(error) if is_mount && self.is_refusal(error) => break,
                created => created.context("create")?.1,
            };
            self.promises.is_mount_writing.set(self.promises.is_mount_writing.get() || is_mount);
            let content = Box::pin(self.write_file(&vfs, &handle, is_mount)).await?;
            let path = format!("{}/{file}", self.label);
            let read_back = Box::pin(read(&client, &path)).await?;
            ensure!(read_back.as_ref() == Some(&content), "{path} differs from what was synced");
            self.run.world.count("streamed-file");
            total += content.len().max(1);
            let from_root = if is_mount { format!("{EXPORT}/{path}") } else { path };
            self.promises.files.borrow_mut().insert(from_root, content.into());
        }
        Ok(Box::pin(vfs.shutdown()).await?)
    }

    /// Writes, syncs and closes a file. Returns the bytes that were accepted, which must all become durable.
    async fn write_file(&self, vfs: &Arc<Vfs>, handle: &FileHandle, is_mount: bool) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        let pause = Duration::from_millis(pick(&self.seed, &PAUSES_MS));
        for _ in 0..pick(&self.seed, &FILE_WRITES) {
            let mut bytes = vec![0; WRITE_BYTES];
            self.seed.fill(&mut bytes);
            match Box::pin(vfs.write(handle, WriteMode::At(content.len() as u64), &bytes)).await {
                Err(error) if is_mount && self.is_refusal(error) => {
                    self.run.world.count("refused-stream");
                    break;
                }
                written => written.context("write")?,
            }
            content.extend(bytes);
            Clock::real().sleep(pause).await;
        }
        Box::pin(vfs.sync(handle)).await.context("sync")?;
        Box::pin(vfs.release(handle)).await;
        Ok(content)
    }

    /// Returns whether an error is explained by the change of the export.
    fn is_refusal(&self, error: vfs::Error) -> bool {
        error.0 == Errno::ROFS && self.promises.may_be_read_only.get()
    }
}

async fn connect(endpoints: Vec<Endpoint>, tasks: &Tasks) -> Client {
    let options = Options { retry_timeout: RETRY_TIMEOUT, ..Options::new(endpoints, tasks.clone()) };
    loop {
        if let Ok(client) = Box::pin(Client::connect(options.clone())).await {
            return client;
        }
        Clock::real().sleep(Duration::from_secs(1)).await;
    }
}
