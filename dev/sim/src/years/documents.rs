//! The files of one user, on a mount that stays for the whole run. They are a function of the day.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Error, Result, ensure};
use runtime::Seed;
use types::{Credentials, FileKind, FileOwner, Removal};
use vfs::{FileHandle, NewFile, Node, OpenMode, Vfs, WriteMode};
use wire::Requester;

use crate::cluster::Runtime;
use crate::workloads::files::tree;
use crate::workloads::name;
use crate::{Machine, World};

/// Each day adds a letter, and removes the oldest. Most of them are cold enough to be tiered.
const LETTERS: u32 = 60;
/// By the letter's number, in turn: one in the namespace, and two in blocks.
const LETTER_BYTES: [usize; 3] = [2000, 20_000, 50_000];
/// Is overwritten in place each day.
const LEDGER: &str = "ledger";
const LEDGER_BYTES: usize = 30_000;
/// The default of `holdfast mount`.
const TIMEOUT: Duration = Duration::from_mins(2);
/// Lets the mount's cache fill within the first year.
const BUFFER_BYTES: usize = 2 << 20;

/// The content of each file, by its name.
type Contents = BTreeMap<String, Vec<u8>>;

pub(super) struct Documents {
    seed: Seed,
    machine: Machine,
    vfs: Arc<Vfs>,
    runtime: Runtime,
}

impl Documents {
    /// Mounts the export of the context in the file `config`, and writes the files of day 0.
    pub(super) fn mount(world: &World, config: PathBuf) -> Result<Self> {
        let machine = world.add_machine("laptop");
        let runtime = Runtime::on(&machine);
        let vfs = runtime.block_on(cli::mount_without_kernel(config, TIMEOUT, BUFFER_BYTES)).map_err(Error::msg)?;
        let documents = Self { seed: world.seed("documents"), machine, vfs, runtime };
        for (file, content) in documents.contents(0) {
            documents.call(documents.create(&file, &content)).with_context(|| format!("creating {file}"))?;
        }
        documents.call(documents.vfs.sync_directory(documents.root()))?;
        Ok(documents)
    }

    pub(super) const fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Turns the files of the previous day into those of `day`. The user reads the oldest letter before removing it.
    pub(super) fn edit(&self, day: u32) -> Result<()> {
        let (old, old_content) = self.letter(day - 1);
        ensure!(self.call(self.read(&old)).context("read")? == old_content, "{old} has changed");
        self.call(self.vfs.remove(self.root(), name(&old), Removal::NotDirectory)).context("remove")?;
        let (new, new_content) = self.letter(day + LETTERS - 1);
        self.call(self.create(&new, &new_content)).context("create")?;
        self.call(self.overwrite(LEDGER, &self.ledger(day))).context("overwrite")?;
        self.call(self.vfs.sync_directory(self.root())).context("sync")
    }

    /// Checks that the mount lists the files of `day`. It reads none, which would keep them from being tiered.
    pub(super) fn check(&self, day: u32) -> Result<()> {
        let listed = self.call(tree::list(&self.vfs, self.root())).context("list")?;
        let names: Vec<_> = listed.iter().map(|entry| entry.name.to_string()).collect();
        ensure!(names.iter().eq(self.contents(day).keys()), "the mount has {names:?}");
        Ok(())
    }

    /// Checks that a local directory has the files of `day`.
    pub(super) fn check_copy(&self, dir: &Path, day: u32) -> Result<()> {
        let mut found = Contents::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            found.insert(entry.file_name().display().to_string(), fs::read(entry.path())?);
        }
        ensure!(found == self.contents(day), "the copy differs; it has {:?}", found.keys());
        Ok(())
    }

    fn contents(&self, day: u32) -> Contents {
        let letters = (day..day + LETTERS).map(|number| self.letter(number));
        letters.chain([(LEDGER.to_owned(), self.ledger(day))]).collect()
    }

    fn letter(&self, number: u32) -> (String, Vec<u8>) {
        let file = format!("letter-{number:05}");
        let length = LETTER_BYTES.into_iter().cycle().nth(number as usize).expect("the cycle is endless");
        let content = self.random_bytes(&file, length);
        (file, content)
    }

    fn ledger(&self, day: u32) -> Vec<u8> {
        self.random_bytes(&format!("{LEDGER} {day}"), LEDGER_BYTES)
    }

    fn random_bytes(&self, label: &str, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.seed.child(label).fill(&mut bytes);
        bytes
    }

    fn root(&self) -> Node {
        Node::head(self.vfs.root())
    }

    /// Makes a call as root.
    fn call<F: Future>(&self, call: F) -> F::Output {
        let credentials = Credentials::new(0, 0);
        let requester = Requester { export: "data".to_owned(), credentials, relay: None, caller: None };
        self.runtime.block_on(requester.scope(call))
    }

    async fn read(&self, file: &str) -> vfs::Result<Vec<u8>> {
        let node = Box::pin(self.vfs.lookup(self.root(), &name(file))).await?.node;
        tree::read(&self.vfs, node).await
    }

    async fn create(&self, file: &str, content: &[u8]) -> vfs::Result<()> {
        let new = NewFile::new(FileKind::File, 0o644, FileOwner { uid: 0, gid: 0 });
        let (_, handle) = Box::pin(self.vfs.create_and_open(self.root(), name(file), new)).await?;
        self.write_and_close(&handle, content).await
    }

    async fn overwrite(&self, file: &str, content: &[u8]) -> vfs::Result<()> {
        let node = Box::pin(self.vfs.lookup(self.root(), &name(file))).await?.node;
        let (_, handle) = Box::pin(self.vfs.open(node, OpenMode::Write)).await?;
        self.write_and_close(&handle, content).await
    }

    async fn write_and_close(&self, handle: &FileHandle, content: &[u8]) -> vfs::Result<()> {
        Box::pin(self.vfs.write(handle, WriteMode::At(0), content)).await?;
        Box::pin(self.vfs.flush(handle)).await?;
        Box::pin(self.vfs.release(handle)).await;
        Ok(())
    }
}
