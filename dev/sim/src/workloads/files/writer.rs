//! The process of one mount.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError, Options};
use futures::future::select;
use runtime::{Clock, Seed, Tasks};
use types::{FileKind, FileOwner, LeaseMode, Lin, Removal, RenameMode};
use vfs::{FileHandle, FrontEnd, NewFile, Node, OpenMode, Vfs, WriteMode};

use super::revocation::Revocation;
use super::shared::SharedWrite;
use super::{Journal, tree};
use crate::checkers::durable::STREAM_WRITE_BYTES;
use crate::run::pick;
use crate::workloads::name;
use crate::{Machine, Run};

/// Outlasts every outage of a run.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A visit denies a directory its exclusive lease for a minute, so the mount keeps moving to new ones.
const OPERATIONS_PER_DIRECTORY: usize = 30;
const NAMES: u64 = 6;
const NEW: &str = "new";
/// Upper bounds of a write, for content in the namespace, in blocks, and in blocks that can be erasure-coded.
const WRITE_BYTES: [u64; 4] = [100, 4000, 20_000, 200_000];
/// One file in this many gets a stream, whose writes fill the buffer and so start the chunker.
const STREAM_ONE_IN: u64 = 200;
const STREAM_WRITES: usize = 9;
/// Operations that follow within 20 ms share a request of the change log.
const PAUSES_MS: [u64; 4] = [1, 5, 100, 500];
const VISIT_MS_MAX: u64 = 12_000;
/// A mount that has completed no operation for this long is probably paused or cut off.
const SILENCE: Duration = Duration::from_secs(4);
pub(super) const ROOT_USER: FileOwner = FileOwner { uid: 0, gid: 0 };

pub(super) struct Mount {
    pub(super) run: Run,
    pub(super) journal: Rc<Journal>,
    pub(super) all: Rc<RefCell<Vec<Rc<Journal>>>>,
    pub(super) machine: Machine,
    pub(super) revocation: Rc<Revocation>,
}

/// Changes the files of one directory.
struct Writer<'a> {
    run: &'a Run,
    vfs: &'a Arc<Vfs>,
    journal: &'a Journal,
    seed: &'a Seed,
    directory: Node,
}

impl Mount {
    pub(super) async fn serve(self) {
        let clock = Clock::real();
        let seed = self.run.world.seed(&self.journal.root);
        // A mount without exclusive leases takes the path of a gateway, and of `--sync`.
        let lease = pick(&seed, &[LeaseMode::Exclusive, LeaseMode::Exclusive, LeaseMode::Exclusive, LeaseMode::Shared]);
        let vfs = loop {
            if let Ok(Ok(vfs)) = clock.timeout(CONNECT_TIMEOUT, Box::pin(self.attach(lease))).await {
                break vfs;
            }
            clock.sleep(Duration::from_secs(1)).await;
        };
        let write = async {
            let written = Box::pin(self.write(&vfs, &seed)).await;
            self.note_error(written);
            Box::pin(self.unmount(&vfs)).await;
        };
        select(Box::pin(write), Box::pin(self.visit_others(&vfs, &seed))).await;
    }

    async fn attach(&self, lease: LeaseMode) -> Result<Arc<Vfs>, ClientError> {
        let tasks = Tasks::new("mount");
        let options = Options::new(self.run.endpoints(0..self.run.nodes.count()), tasks.clone());
        let client = Box::pin(Client::connect(Options { retry_timeout: RETRY_TIMEOUT, ..options })).await?;
        let vfs =
            Box::pin(Vfs::new(client, self.journal.root.clone(), FrontEnd::Mount(lease), Clock::real(), tasks)).await?;
        vfs.stop_after_loss(self.journal.root.clone(), self.journal.rescue_directory.clone());
        Ok(vfs)
    }

    async fn write(&self, vfs: &Arc<Vfs>, seed: &Seed) -> vfs::Result<()> {
        let journal = &*self.journal;
        let root = create_directory(vfs, Node::head(Lin::ROOT), &journal.root).await?;
        while !journal.should_unmount.get() {
            let number = journal.directory.get() + 1;
            let directory = create_directory(vfs, root, &number.to_string()).await?;
            journal.directory.set(number);
            let writer = Writer { run: &self.run, vfs, journal, seed, directory };
            for _ in (0..OPERATIONS_PER_DIRECTORY).take_while(|_| !journal.should_unmount.get()) {
                let done = Box::pin(self.operate(&writer)).await?;
                journal.active_at.set(self.run.world.now());
                self.run.world.record(format_args!("{}/{number}: {done}", journal.root));
                self.run.think(Duration::from_millis(pick(seed, &PAUSES_MS))).await;
            }
        }
        // The end of a mount does not report conflicts.
        Box::pin(vfs.sync_directory(root)).await
    }

    /// Performs one operation, and describes it.
    async fn operate(&self, writer: &Writer<'_>) -> vfs::Result<String> {
        let Writer { vfs, seed, .. } = *writer;
        if let Some(holder) = self.revocation.holder_for(&self.journal) {
            let write = SharedWrite { vfs, seed, journal: &self.journal };
            let done = Box::pin(write.run(&holder.journal, holder.directory)).await;
            holder.is_visited.set(true);
            return done;
        }
        // A replay meets a conflict only if it has a write of the shared file.
        let one_in = if self.revocation.is_wanted() { 2 } else { 6 };
        let done = match seed.below(one_in) {
            0 => Box::pin(self.write_shared(vfs, seed)).await?,
            _ => Box::pin(writer.step()).await?,
        };
        // All files are closed, so these bytes are in the change log, under an exclusive lease.
        if self.revocation.is_wanted() && vfs.backlog().bytes > 0 {
            self.revocation.cut_off(&self.run, &self.machine, &self.journal);
        }
        Ok(done)
    }

    /// Such a write ends the exclusive lease of the directory's mount. So it goes to the other mount's directory mostly while
    /// that is silent, and may have changes to replay.
    async fn write_shared(&self, vfs: &Arc<Vfs>, seed: &Seed) -> vfs::Result<String> {
        let now = self.run.world.now();
        let other = self.other().filter(|other| now >= other.active_at.get() + SILENCE || seed.below(8) == 0);
        let write = SharedWrite { vfs, seed, journal: &self.journal };
        let owner = other.as_ref().unwrap_or(&self.journal);
        write.run(owner, owner.directory.get()).await
    }

    /// Returns the latest mount on another machine.
    fn other(&self) -> Option<Rc<Journal>> {
        self.all.borrow().iter().rfind(|other| other.machine != self.journal.machine).cloned()
    }

    /// Commits or rescues all accepted changes, also after an error.
    async fn unmount(&self, vfs: &Arc<Vfs>) {
        Box::pin(vfs.commit_all()).await;
        let closed = Box::pin(vfs.shutdown()).await;
        self.note_error(closed);
        if self.journal.error.get().is_none() {
            self.journal.note_sync(self.run.world.now());
        }
        self.journal.versions.borrow_mut().settle(&self.journal.root);
        self.journal.is_unmounted.set(true);
    }

    fn note_error(&self, result: vfs::Result<()>) {
        if let Err(error) = result {
            self.run.world.record(format_args!("{} fails: {error}", self.journal.root));
            self.journal.error.set(self.journal.error.get().or(Some(error)));
        }
    }

    /// Recalls the leases of other mounts, or revokes them if those do not answer. Never returns.
    async fn visit_others(&self, vfs: &Arc<Vfs>, seed: &Seed) {
        loop {
            Clock::real().sleep(Duration::from_millis(1 + seed.below(VISIT_MS_MAX))).await;
            if let Some(other) = self.other() {
                // The other mount may remove a file meanwhile.
                let _outcome = Box::pin(visit(vfs, &other)).await;
            }
        }
    }
}

async fn visit(vfs: &Arc<Vfs>, other: &Journal) -> vfs::Result<()> {
    let root = Box::pin(vfs.lookup(Node::head(Lin::ROOT), &name(&other.root))).await?;
    let directory = Box::pin(vfs.lookup(root.node, &name(&other.directory.get().to_string()))).await?;
    if let Some(entry) = tree::list(vfs, directory.node).await?.first() {
        tree::read(vfs, entry.node).await?;
    }
    Ok(())
}

async fn create_directory(vfs: &Arc<Vfs>, parent: Node, text: &str) -> vfs::Result<Node> {
    Ok(Box::pin(vfs.create(parent, name(text), NewFile::new(FileKind::Directory, 0o755, ROOT_USER))).await?.node)
}

impl Writer<'_> {
    /// Performs a random operation, and describes it.
    async fn step(&self) -> vfs::Result<String> {
        let chosen = format!("f{}", self.seed.below(NAMES));
        let existing = self.journal.history.borrow().names().get(&self.path(&chosen)).copied();
        let done = match (self.seed.below(12), existing) {
            (0, _) => return self.sync().await.map(|()| "synced".to_owned()),
            (1..=3, _) => self.replace(&chosen).await.map(|()| "replaced"),
            (_, None) => self.create(&chosen).await.map(|()| "created"),
            (4..=7, Some(file)) => self.extend(&chosen, file).await.map(|()| "extended"),
            (8..=9, Some(file)) => self.read_back(&chosen, file).await.map(|()| "read"),
            (_, Some(_)) => self.remove(&chosen).await.map(|()| "removed"),
        };
        Ok(format!("{} {chosen}", done?))
    }

    async fn sync(&self) -> vfs::Result<()> {
        let began = self.run.world.now();
        Box::pin(self.vfs.sync_directory(self.directory)).await?;
        self.journal.note_sync(began);
        Ok(())
    }

    async fn create(&self, text: &str) -> vfs::Result<()> {
        let file = self.journal.history.borrow_mut().create(&self.path(text));
        let new = NewFile::new(FileKind::File, 0o644, ROOT_USER);
        let (_, handle) = Box::pin(self.vfs.create_and_open(self.directory, name(text), new)).await?;
        self.write_and_close(&handle, file).await
    }

    async fn replace(&self, text: &str) -> vfs::Result<()> {
        self.create(NEW).await?;
        self.journal.history.borrow_mut().rename(&self.path(NEW), &self.path(text));
        Box::pin(self.vfs.rename((self.directory, name(NEW)), (self.directory, name(text)), RenameMode::Replace))
            .await?;
        Ok(())
    }

    async fn extend(&self, text: &str, file: usize) -> vfs::Result<()> {
        let node = self.lookup(text).await?;
        let (stat, handle) = Box::pin(self.vfs.open(node, OpenMode::Write)).await?;
        if stat.attributes.size != self.journal.history.borrow().content(file).len() as u64 {
            // A replay has saved the last writes under a conflict name, which this must report.
            self.sync().await?;
        }
        // These files have no holes.
        if stat.attributes.allocated < stat.attributes.size {
            self.journal.misread.replace(Some(self.path(text)));
        }
        self.write_and_close(&handle, file).await
    }

    async fn write_and_close(&self, handle: &FileHandle, file: usize) -> vfs::Result<()> {
        if self.seed.below(STREAM_ONE_IN) == 0 {
            self.run.world.trace().tally("stream".to_owned());
            // A stream that is one write shorter is flushed while the chunker is still at work.
            for _ in self.seed.below(2) as usize..STREAM_WRITES {
                self.write(handle, file, STREAM_WRITE_BYTES, WriteMode::At).await?;
            }
        } else {
            let length = 1 + self.seed.below(pick(self.seed, &WRITE_BYTES)) as usize;
            let mode = |offset| pick(self.seed, &[WriteMode::At(offset), WriteMode::Append]);
            self.write(handle, file, length, mode).await?;
        }
        if self.seed.below(10) == 0 {
            let began = self.run.world.now();
            Box::pin(self.vfs.sync(handle)).await?;
            self.journal.note_sync(began);
        }
        Box::pin(self.vfs.flush(handle)).await?;
        Box::pin(self.vfs.release(handle)).await;
        Ok(())
    }

    /// Adds random bytes to the end of a file. `mode` gets their offset.
    async fn write(
        &self,
        handle: &FileHandle,
        file: usize,
        length: usize,
        mode: impl FnOnce(u64) -> WriteMode,
    ) -> vfs::Result<()> {
        let mut bytes = vec![0; length];
        self.seed.fill(&mut bytes);
        let offset = self.journal.history.borrow_mut().append(file, &bytes);
        Box::pin(self.vfs.write(handle, mode(offset), &bytes)).await?;
        self.journal.history.borrow_mut().accept();
        Ok(())
    }

    async fn read_back(&self, text: &str, file: usize) -> vfs::Result<()> {
        // A read fails while no replica is reachable.
        if let Ok(bytes) = tree::read(self.vfs, self.lookup(text).await?).await
            && bytes != self.journal.history.borrow().content(file)
        {
            // Only a conflict can explain that, and it fails the sync.
            self.sync().await?;
            self.journal.misread.replace(Some(self.path(text)));
        }
        Ok(())
    }

    async fn remove(&self, text: &str) -> vfs::Result<()> {
        self.journal.history.borrow_mut().remove(&self.path(text));
        Box::pin(self.vfs.remove(self.directory, name(text), Removal::NotDirectory)).await
    }

    async fn lookup(&self, text: &str) -> vfs::Result<Node> {
        Ok(Box::pin(self.vfs.lookup(self.directory, &name(text))).await?.node)
    }

    fn path(&self, text: &str) -> String {
        format!("{}/{text}", self.journal.directory.get())
    }
}
