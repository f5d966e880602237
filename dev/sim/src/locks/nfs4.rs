//! An NFSv4.1 client without caches (RFC 8881).
//!
//! Like Linux, it reclaims its opens and locks in a new session, repeats its call there, and repeats unstable writes if the verifier
//! has changed. Unlike Linux, it fails a call rather than repeat it without its lock. It also fails a `mkdir`, which might find its own
//! directory and wait for it for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf as _, Bytes};
use runtime::Clock;
use rustix::io::Errno;
use types::{Lock, LockRange, Removal};
use vfs::{OpenMode, Result};

use super::file_system::{Descriptor, FileSystem, Inode, READ_BYTES};
use crate::workloads::nfs::client::Client;

/// The program, version and procedure.
const COMPOUND: [u32; 3] = [nfs3_types::nfs3::PROGRAM, 4, 1];
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The length of a state ID, and of a session ID.
const ID_BYTES: usize = 16;
/// The length of the code and the status that precede an operation's results.
const HEADER_BYTES: usize = 8;
const WRITE_LT: u32 = 2;
const OPEN4_NOCREATE: u32 = 0;

/// `nfs_opnum4`.
#[derive(Clone, Copy)]
enum Operation {
    Close = 4,
    Commit = 5,
    Create = 6,
    GetHandle = 10,
    Lock = 12,
    Unlock = 14,
    Lookup = 15,
    Open = 18,
    PutHandle = 22,
    PutRootHandle = 24,
    Read = 25,
    ReadDirectory = 26,
    Remove = 28,
    Rename = 29,
    SaveHandle = 32,
    SetAttributes = 34,
    Write = 38,
    ExchangeId = 42,
    CreateSession = 43,
    Sequence = 53,
    ReclaimComplete = 58,
}

/// `nfsstat4`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Status(u32);

impl Status {
    const OK: Self = Self(0);
    const NOENT: Self = Self(2);
    const EXIST: Self = Self(17);
    const DELAY: Self = Self(10_008);
    const DENIED: Self = Self(10_010);
    const BADSESSION: Self = Self(10_052);
}

impl From<Status> for vfs::Error {
    fn from(status: Status) -> Self {
        Self(match status {
            Status::NOENT => Errno::NOENT,
            Status::EXIST => Errno::EXIST,
            Status::DENIED => Errno::AGAIN,
            _ => {
                tracing::warn!(?status, "an NFS call has failed");
                Errno::IO
            }
        })
    }
}

/// Encoded operations.
#[derive(Clone, Default)]
struct Request {
    operations: u32,
    bytes: Vec<u8>,
}

impl Request {
    fn new(operation: Operation) -> Self {
        Self::default().then(operation)
    }

    fn on(inode: &Inode, operation: Operation) -> Self {
        Self::new(Operation::PutHandle).opaque(&inode.0).then(operation)
    }

    /// Begins an `OPEN`, up to its owner. Each descriptor has an owner of its own.
    fn open(inode: &Inode, file: Descriptor, mode: OpenMode) -> Self {
        let access = if mode == OpenMode::Read { 1 } else { 3 };
        Self::on(inode, Operation::Open).words(&[0, access, 0]).owner(file)
    }

    fn then(mut self, operation: Operation) -> Self {
        self.operations += 1;
        self.words(&[operation as u32])
    }

    fn raw(mut self, bytes: &[u8]) -> Self {
        self.bytes.extend_from_slice(bytes);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        self
    }

    fn words(self, words: &[u32]) -> Self {
        words.iter().fold(self, |request, word| request.raw(&word.to_be_bytes()))
    }

    fn long(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    fn opaque(self, bytes: &[u8]) -> Self {
        self.words(&[bytes.len() as u32]).raw(bytes)
    }

    fn name(self, name: &str) -> Self {
        self.opaque(name.as_bytes())
    }

    fn owner(self, file: Descriptor) -> Self {
        self.long(0).opaque(&file.0.to_be_bytes())
    }

    fn range(self, range: LockRange) -> Self {
        self.long(range.start).long(range.end - range.start)
    }

    /// Appends attributes that consist of the mode, whose number is 33.
    fn mode(self, mode: u32) -> Self {
        self.words(&[2, 0, 1 << 1]).opaque(&mode.to_be_bytes())
    }
}

fn take_opaque(results: &mut Bytes) -> Vec<u8> {
    let length = results.get_u32() as usize;
    results.split_to(length.next_multiple_of(4)).slice(..length).into()
}

struct Reply {
    status: Status,
    /// How many operations the server has begun.
    operations: u32,
    /// From the results of the first operation on.
    results: Bytes,
}

#[derive(Clone)]
struct OpenFile {
    inode: Inode,
    mode: OpenMode,
    state: Bytes,
    lock: Option<HeldLock>,
    unstable: Vec<UnstableWrite>,
}

#[derive(Clone)]
struct HeldLock {
    range: LockRange,
    state: Bytes,
}

#[derive(Clone)]
struct UnstableWrite {
    offset: u64,
    data: Bytes,
    verifier: u64,
}

impl OpenFile {
    /// Begins an operation that reads or changes the file's data.
    fn access(&self, operation: Operation) -> Request {
        Request::on(&self.inode, operation).raw(self.lock.as_ref().map_or(&self.state, |lock| &lock.state))
    }

    fn lock_request(&self, file: Descriptor, range: LockRange, is_reclaim: bool) -> Request {
        let request = Request::on(&self.inode, Operation::Lock).words(&[WRITE_LT, is_reclaim.into()]).range(range);
        match self.lock.as_ref().filter(|_| !is_reclaim) {
            Some(held) => request.words(&[0]).raw(&held.state).words(&[0]),
            None => request.words(&[1, 0]).raw(&self.state).words(&[0]).owner(file),
        }
    }
}

/// A client with one session, of which it uses one slot.
pub(super) struct Nfs4 {
    rpc: Client,
    owner: String,
    boot: u64,
    session: Bytes,
    /// That of the next request.
    sequence: u32,
    files: BTreeMap<Descriptor, OpenFile>,
    last: Descriptor,
}

impl Nfs4 {
    /// Creates a client, whose first call opens the session. `boot` differs for each start of the machine `owner`.
    pub(super) fn new(server: String, owner: &str, boot: u32) -> Self {
        Self {
            rpc: Client::new(server, boot << 16),
            owner: owner.to_owned(),
            boot: boot.into(),
            session: vec![0; ID_BYTES].into(),
            sequence: 1,
            files: BTreeMap::new(),
            last: Descriptor::default(),
        }
    }

    async fn exchange(&mut self, request: Request) -> Reply {
        let arguments = Request::default().name("").words(&[1, request.operations]).raw(&request.bytes);
        let mut results = Bytes::from(self.rpc.call_encoded(COMPOUND, &arguments.bytes).await);
        let status = Status(results.get_u32());
        let _tag = take_opaque(&mut results);
        Reply { status, operations: results.get_u32(), results: results.slice(HEADER_BYTES..) }
    }

    /// Sends a request in the session. Returns the results of its second operation and the rest; the first must have none.
    async fn send(&mut self, request: &Request) -> Result<Bytes, Status> {
        const SEQUENCE_RESULT_BYTES: usize = 36;
        loop {
            let sequence = Request::new(Operation::Sequence).raw(&self.session).words(&[self.sequence, 0, 0, 0]);
            let whole = Request { operations: 1 + request.operations, ..sequence.raw(&request.bytes) };
            let Reply { status, operations, results } = self.exchange(whole).await;
            self.sequence += u32::from(operations > 1);
            match status {
                Status::OK => return Ok(results.slice(results.len().min(SEQUENCE_RESULT_BYTES + 2 * HEADER_BYTES)..)),
                Status::DELAY => Clock::real().sleep(RETRY_DELAY).await,
                _ => return Err(status),
            }
        }
    }

    /// Like [`Self::send`], and again in a new session if necessary. State IDs change with the session.
    async fn call(&mut self, build: impl Fn(&Self) -> Request) -> Result<Bytes> {
        loop {
            match self.send(&build(self)).await {
                Err(Status::BADSESSION) => self.recover().await?,
                result => return Ok(result?),
            }
        }
    }

    /// Opens a new session. Fails if an open file or a lock is lost.
    async fn recover(&mut self) -> Result<()> {
        loop {
            while self.create_session().await.is_none() {
                Clock::real().sleep(RETRY_DELAY).await;
            }
            let reclaimed = self.reclaim().await;
            if self.send(&Request::new(Operation::ReclaimComplete).words(&[0])).await != Err(Status::BADSESSION) {
                return Ok(reclaimed?);
            }
        }
    }

    async fn create_session(&mut self) -> Option<()> {
        /// The limits of requests, replies, cached replies, operations and slots, between two unused fields.
        const CHANNEL: [u32; 7] = [0, 1 << 20, 1 << 20, 2048, 16, 1, 0];
        const CLIENT_AND_SEQUENCE_BYTES: usize = 12;
        let start = |reply: Reply, bytes: usize| (reply.status == Status::OK).then(|| reply.results.slice(..bytes));
        let register = Request::new(Operation::ExchangeId).long(self.boot).name(&self.owner).words(&[0, 0, 0]);
        let client = start(self.exchange(register).await, CLIENT_AND_SEQUENCE_BYTES)?;
        let create = Request::new(Operation::CreateSession).raw(&client).words(&[0]).words(&CHANNEL).words(&CHANNEL);
        self.session = start(self.exchange(create.words(&[0, 0])).await, ID_BYTES)?;
        self.sequence = 1;
        Some(())
    }

    async fn reclaim(&mut self) -> Result<(), Status> {
        const CLAIM_PREVIOUS: u32 = 1;
        for (file, old) in self.files.clone() {
            let open = Request::open(&old.inode, file, old.mode).words(&[OPEN4_NOCREATE, CLAIM_PREVIOUS, 0]);
            let state = self.send(&open).await?.slice(..ID_BYTES);
            self.file_mut(file).state = state;
            if let Some(HeldLock { range, .. }) = old.lock {
                let state = self.send(&self.file(file).lock_request(file, range, true)).await?;
                self.file_mut(file).lock = Some(HeldLock { range, state });
            }
        }
        Ok(())
    }

    fn add(&mut self, file: Descriptor, inode: Inode, mode: OpenMode, results: &Bytes) -> Descriptor {
        let state = results.slice(..ID_BYTES);
        self.files.insert(file, OpenFile { inode, mode, state, lock: None, unstable: Vec::new() });
        file
    }

    fn file(&self, file: Descriptor) -> &OpenFile {
        self.files.get(&file).expect("the file is open")
    }

    fn file_mut(&mut self, file: Descriptor) -> &mut OpenFile {
        self.files.get_mut(&file).expect("the file is open")
    }

    async fn unlock(&mut self, file: Descriptor) -> Result<()> {
        let Some(HeldLock { range, state }) = self.file_mut(file).lock.take() else { return Ok(()) };
        let request = Request::on(&self.file(file).inode, Operation::Unlock).words(&[WRITE_LT, 0]);
        self.give_up(&request.raw(&state).range(range)).await
    }

    /// Releases state that the client has forgotten already. A new session does that by not reclaiming it.
    async fn give_up(&mut self, request: &Request) -> Result<()> {
        match self.send(request).await {
            Err(Status::BADSESSION) => self.recover().await,
            result => Ok(result.map(drop)?),
        }
    }
}

#[async_trait(?Send)]
impl FileSystem for Nfs4 {
    async fn root(&mut self) -> Result<Inode> {
        let mut results = self.call(|_| Request::new(Operation::PutRootHandle).then(Operation::GetHandle)).await?;
        Ok(Inode(take_opaque(&mut results)))
    }

    async fn lookup(&mut self, parent: &Inode, entry: &str) -> Result<Inode> {
        let results =
            self.call(|_| Request::on(parent, Operation::Lookup).name(entry).then(Operation::GetHandle)).await?;
        Ok(Inode(take_opaque(&mut results.slice(HEADER_BYTES..))))
    }

    async fn list(&mut self, directory: &Inode) -> Result<Vec<String>> {
        let request =
            Request::on(directory, Operation::ReadDirectory).long(0).long(0).words(&[READ_BYTES, READ_BYTES, 0]);
        let mut results = self.call(|_| request.clone()).await?;
        let _verifier = results.get_u64();
        let mut names = Vec::new();
        while results.get_u32() == 1 {
            let _cookie = results.get_u64();
            names.push(String::from_utf8_lossy(&take_opaque(&mut results)).into_owned());
            let _no_attributes = results.get_u64();
        }
        Ok(names)
    }

    async fn make_directory(&mut self, parent: &Inode, entry: &str) -> Result<()> {
        const NF4DIR: u32 = 2;
        self.send(&Request::on(parent, Operation::Create).words(&[NF4DIR]).name(entry).mode(0o755)).await?;
        Ok(())
    }

    async fn remove(&mut self, parent: &Inode, entry: &str, _: Removal) -> Result<()> {
        self.call(|_| Request::on(parent, Operation::Remove).name(entry)).await?;
        Ok(())
    }

    async fn rename(&mut self, parent: &Inode, from: &str, to: &str) -> Result<()> {
        self.call(|_| Request::on(parent, Operation::SaveHandle).then(Operation::Rename).name(from).name(to)).await?;
        Ok(())
    }

    /// Changes of names are durable already, so this only waits until the server can reach the cluster.
    async fn sync_directory(&mut self, directory: &Inode) -> Result<()> {
        self.list(directory).await.map(drop)
    }

    async fn create(&mut self, parent: &Inode, entry: &str) -> Result<Descriptor> {
        const OPEN4_CREATE: u32 = 1;
        const EXCLUSIVE4_1: u32 = 3;
        const CLAIM_NULL: u32 = 0;
        const HANDLE_BYTES: usize = 32;
        let file = self.last.advance();
        let verifier = (self.boot << 32) | file.0;
        let request = Request::open(parent, file, OpenMode::Write).words(&[OPEN4_CREATE, EXCLUSIVE4_1]).long(verifier);
        let request = request.mode(0o644).words(&[CLAIM_NULL]).name(entry).then(Operation::GetHandle);
        let results = self.call(|_| request.clone()).await?;
        let inode = Inode(results.slice(results.len() - HANDLE_BYTES..).into());
        Ok(self.add(file, inode, OpenMode::Write, &results))
    }

    async fn open(&mut self, inode: &Inode, mode: OpenMode) -> Result<Descriptor> {
        const CLAIM_FH: u32 = 4;
        let file = self.last.advance();
        let results = self.call(|_| Request::open(inode, file, mode).words(&[OPEN4_NOCREATE, CLAIM_FH])).await?;
        Ok(self.add(file, inode.clone(), mode, &results))
    }

    async fn lock(&mut self, file: Descriptor, lock: Lock) -> Result<()> {
        let state = self.call(|client| client.file(file).lock_request(file, lock.range, false)).await?;
        self.file_mut(file).lock = Some(HeldLock { range: lock.range, state });
        Ok(())
    }

    async fn read(&mut self, file: Descriptor) -> Result<Vec<u8>> {
        let mut results =
            self.call(|client| client.file(file).access(Operation::Read).long(0).words(&[READ_BYTES])).await?;
        let _is_end = results.get_u32();
        Ok(take_opaque(&mut results))
    }

    async fn write(&mut self, file: Descriptor, offset: u64, data: &[u8]) -> Result<()> {
        const UNSTABLE4: u32 = 0;
        let build =
            |client: &Self| client.file(file).access(Operation::Write).long(offset).words(&[UNSTABLE4]).opaque(data);
        let mut results = self.call(build).await?;
        let _count = results.get_u32();
        if results.get_u32() == UNSTABLE4 {
            let write = UnstableWrite { offset, data: Bytes::copy_from_slice(data), verifier: results.get_u64() };
            self.file_mut(file).unstable.push(write);
        }
        Ok(())
    }

    async fn truncate(&mut self, file: Descriptor) -> Result<()> {
        const ONLY_SIZE: [u32; 2] = [1, 1 << 4];
        let build =
            |client: &Self| client.file(file).access(Operation::SetAttributes).words(&ONLY_SIZE).opaque(&[0; 8]);
        self.call(build).await.map(drop)
    }

    async fn sync(&mut self, file: Descriptor) -> Result<()> {
        let commit = Request::on(&self.file(file).inode, Operation::Commit).long(0).words(&[0]);
        while !self.file(file).unstable.is_empty() {
            let verifier = self.call(|_| commit.clone()).await?.get_u64();
            let writes = std::mem::take(&mut self.file_mut(file).unstable);
            for lost in writes.iter().filter(|write| write.verifier != verifier) {
                self.write(file, lost.offset, &lost.data).await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self, file: Descriptor) -> Result<()> {
        self.sync(file).await
    }

    async fn release(&mut self, file: Descriptor) -> Result<()> {
        let unlocked = self.unlock(file).await;
        let open = self.files.remove(&file).expect("the file is open");
        unlocked.and(self.give_up(&Request::on(&open.inode, Operation::Close).words(&[0]).raw(&open.state)).await)
    }

    async fn unmount(&mut self) {}
}
