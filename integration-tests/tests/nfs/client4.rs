//! A minimal NFSv4.2 client. Operations are built word by word, so that it can also send what real clients do not.

use nfs3_types::nfs3;
use nfs3_types::xdr_codec::Void;

use super::client::Client;

/// The status of the operation that failed.
pub type Result<T> = std::result::Result<T, u32>;
pub type Handle = Vec<u8>;

pub const READ: u32 = 1;
pub const WRITE: u32 = 2;
pub const BOTH: u32 = 3;

/// The program, version and procedure.
pub const COMPOUND: [u32; 3] = [nfs3::PROGRAM, 4, 1];
pub const CALLBACK_PROGRAM: u32 = 0x4000_0000;

const AUTH_NONE: u32 = 0;
const OPEN4_NOCREATE: u32 = 0;
const OPEN4_CREATE: u32 = 1;
const UNCHECKED4: u32 = 0;
const CLAIM_NULL: u32 = 0;
const CLAIM_PREVIOUS: u32 = 1;
const OPEN_DELEGATE_NONE: u32 = 0;
const WRITE_LT: u32 = 2;
const WRITEW_LT: u32 = 4;
const UNSTABLE4: u32 = 0;
const FATTR4_MODE: u32 = 33;

/// `nfs_opnum4`. The server's constants are not used, so that a wrong number there fails the tests.
pub mod opcode {
    pub const ACCESS: u32 = 3;
    pub const CLOSE: u32 = 4;
    pub const COMMIT: u32 = 5;
    pub const GETFH: u32 = 10;
    pub const LOCK: u32 = 12;
    pub const LOCKT: u32 = 13;
    pub const LOCKU: u32 = 14;
    pub const LOOKUP: u32 = 15;
    pub const LOOKUPP: u32 = 16;
    pub const OPEN: u32 = 18;
    pub const PUTFH: u32 = 22;
    pub const PUTROOTFH: u32 = 24;
    pub const READ: u32 = 25;
    pub const READDIR: u32 = 26;
    pub const REMOVE: u32 = 28;
    pub const RENAME: u32 = 29;
    pub const SAVEFH: u32 = 32;
    pub const SETATTR: u32 = 34;
    pub const WRITE: u32 = 38;
    pub const BIND_CONN_TO_SESSION: u32 = 41;
    pub const EXCHANGE_ID: u32 = 42;
    pub const CREATE_SESSION: u32 = 43;
    pub const LAYOUTGET: u32 = 50;
    pub const SEQUENCE: u32 = 53;
    pub const TEST_STATEID: u32 = 55;
    pub const RECLAIM_COMPLETE: u32 = 58;
    pub const DEALLOCATE: u32 = 62;
    pub const SEEK: u32 = 69;
    pub const CLONE: u32 = 71;
    pub const GETXATTR: u32 = 72;
    pub const SETXATTR: u32 = 73;
    pub const REMOVEXATTR: u32 = 75;
}

/// An encoded operation.
#[derive(Clone)]
pub struct Op(pub Vec<u8>);

pub fn op(code: u32) -> Op {
    Op(Vec::new()).words(&[code])
}

impl Op {
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn words(self, words: &[u32]) -> Self {
        words.iter().fold(self, |op, word| op.raw(&word.to_be_bytes()))
    }

    pub fn longs(self, longs: &[u64]) -> Self {
        longs.iter().fold(self, |op, long| op.raw(&long.to_be_bytes()))
    }

    pub fn opaque(self, bytes: impl AsRef<[u8]>) -> Self {
        let bytes = bytes.as_ref();
        self.words(&[bytes.len() as u32]).raw(bytes).raw(&[0; 3][..bytes.len().next_multiple_of(4) - bytes.len()])
    }

    /// Appends attributes that consist of the mode: a bitmap of two words, and the value.
    pub fn mode(self, mode: u32) -> Self {
        self.words(&[2, 0, 1 << (FATTR4_MODE - 32)]).opaque(mode.to_be_bytes())
    }
}

pub fn put(handle: &[u8]) -> Op {
    op(opcode::PUTFH).opaque(handle)
}

fn open(name: &str, access: u32, deny: u32) -> Op {
    let open = op(opcode::OPEN).words(&[0, access, deny]).longs(&[0]).opaque("opener");
    open.words(&[OPEN4_CREATE, UNCHECKED4]).mode(0o644).words(&[CLAIM_NULL]).opaque(name)
}

/// Encoded results.
#[derive(Debug, PartialEq)]
pub struct Results(pub Vec<u8>);

impl Results {
    pub fn take(&mut self, bytes: usize) -> Vec<u8> {
        self.0.drain(..bytes).collect()
    }

    pub fn word(&mut self) -> u32 {
        u32::from_be_bytes(self.take(4).try_into().unwrap())
    }

    pub fn opaque(&mut self) -> Vec<u8> {
        let length = self.word() as usize;
        self.take(length.next_multiple_of(4))[..length].to_vec()
    }

    /// Skips the codes and statuses of operations.
    fn skip(mut self, operations: usize) -> Self {
        self.take(8 * operations);
        self
    }
}

fn compound_record(rpc: &Client, minor_version: u32, operations: &[Op]) -> Vec<u8> {
    let mut record = rpc.record(COMPOUND, &Void);
    record.extend(Op(Vec::new()).opaque("").words(&[minor_version, operations.len() as u32]).0);
    record.extend(operations.iter().flat_map(|operation| &operation.0));
    record
}

/// Sends a `COMPOUND`, and returns the results from the first operation's code on.
pub fn compound(rpc: &Client, minor_version: u32, operations: &[Op]) -> Result<Results> {
    let mut results = Results(rpc.exchange(&compound_record(rpc, minor_version, operations)).unwrap().1);
    let status = results.word();
    results.take(8);
    if status == 0 { Ok(results) } else { Err(status) }
}

/// An open file.
#[derive(Clone, Debug, PartialEq)]
pub struct File {
    pub handle: Handle,
    pub state: Vec<u8>,
}

/// A client with a session, of which it uses one slot.
pub struct Session {
    pub rpc: Client,
    pub scope: Vec<u8>,
    pub id: Vec<u8>,
    /// That of the last request.
    pub sequence: u32,
}

impl Session {
    /// Registers a client that has been running since `boot`, and may reclaim its state.
    pub fn register(rpc: Client, owner: &str, boot: u64) -> Result<Self> {
        let mut results =
            compound(&rpc, 2, &[op(opcode::EXCHANGE_ID).longs(&[boot]).opaque(owner).words(&[0, 0, 0])])?.skip(1);
        let client_and_sequence = results.take(12);
        results.take(16);
        let _server_owner = results.opaque();
        let scope = results.opaque();
        let channel = [0, 1 << 20, 1 << 20, 4096, 16, 32, 0];
        let create = op(opcode::CREATE_SESSION)
            .raw(&client_and_sequence)
            .words(&[0])
            .words(&channel)
            .words(&channel)
            .words(&[CALLBACK_PROGRAM, 1, AUTH_NONE]);
        let id = compound(&rpc, 2, &[create])?.skip(1).take(16);
        Ok(Self { rpc, scope, id, sequence: 0 })
    }

    pub fn new(rpc: Client, owner: &str) -> Self {
        let mut session = Self::register(rpc, owner, 1).unwrap();
        session.reclaim_complete();
        session
    }

    /// Renews the lease.
    pub fn renew(&mut self) {
        self.call(&[]).unwrap();
    }

    pub fn reclaim_complete(&mut self) {
        self.call(&[op(opcode::RECLAIM_COMPLETE).words(&[0])]).unwrap();
    }

    /// Sends operations, of which only the last may have results, and returns those.
    pub fn call(&mut self, operations: &[Op]) -> Result<Results> {
        Ok(self.call_all(operations)?.skip(operations.len()))
    }

    fn call_all(&mut self, operations: &[Op]) -> Result<Results> {
        self.sequence += 1;
        let sequence = op(opcode::SEQUENCE).raw(&self.id).words(&[self.sequence, 0, 0, 0]);
        let mut results = compound(&self.rpc, 2, &[&[sequence], operations].concat())?.skip(1);
        results.take(36);
        Ok(results)
    }

    /// Looks up a path from the root.
    pub fn lookup(&mut self, path: &str) -> Result<Handle> {
        let lookups = path.split_terminator('/').map(|name| op(opcode::LOOKUP).opaque(name));
        let operations: Vec<_> =
            [op(opcode::PUTROOTFH)].into_iter().chain(lookups).chain([op(opcode::GETFH)]).collect();
        Ok(self.call(&operations)?.opaque())
    }

    pub fn list(&mut self, directory: &[u8]) -> Vec<String> {
        let mut results =
            self.call(&[put(directory), op(opcode::READDIR).longs(&[0, 0]).words(&[4096, 4096, 0])]).unwrap();
        results.take(8);
        let mut names = Vec::new();
        while results.word() == 1 {
            results.take(8);
            names.push(String::from_utf8(results.opaque()).unwrap());
            results.take(8);
        }
        names
    }

    /// Opens a file, creating it with mode 644 if necessary.
    pub fn open(&mut self, directory: &[u8], name: &str, access: u32, deny: u32) -> Result<File> {
        let mut results = self.call_all(&[put(directory), open(name, access, deny), op(opcode::GETFH)])?.skip(2);
        let state = results.take(16);
        let handle = results.0.split_off(results.0.len() - 32);
        Ok(File { handle, state })
    }

    /// Opens files for writing all at once, as the first requests of the other slots.
    pub fn open_concurrently(&self, directory: &[u8], names: &[String]) {
        for (slot, name) in (1..).zip(names) {
            let sequence = op(opcode::SEQUENCE).raw(&self.id).words(&[1, slot, slot, 0]);
            let record = compound_record(&self.rpc, 1, &[sequence, put(directory), open(name, WRITE, 0)]);
            self.rpc.send_fragment(&record, true);
        }
        for _ in names {
            assert_eq!(self.receive_status(), 0);
        }
    }

    pub fn reclaim(&mut self, file: &File, access: u32) -> Result<File> {
        let open = op(opcode::OPEN).words(&[0, access, 0]).longs(&[0]).opaque("opener");
        let open = open.words(&[OPEN4_NOCREATE, CLAIM_PREVIOUS, OPEN_DELEGATE_NONE]);
        Ok(File { state: self.call(&[put(&file.handle), open])?.take(16), handle: file.handle.clone() })
    }

    pub fn close(&mut self, file: &File) {
        self.call(&[put(&file.handle), op(opcode::CLOSE).words(&[0]).raw(&file.state)]).unwrap();
    }

    /// Locks ten bytes exclusively, and returns the state ID of the locks. It asks as `F_SETLKW` does, and so is denied at once.
    pub fn lock(&mut self, file: &File, offset: u64, is_reclaim: bool) -> Result<Vec<u8>> {
        self.lock_as([WRITEW_LT, is_reclaim.into()], file, offset)
    }

    /// Like [`Self::lock`], but as `F_SETLK`, which is denied only if the holder is alive.
    pub fn try_lock(&mut self, file: &File, offset: u64) -> Result<Vec<u8>> {
        self.lock_as([WRITE_LT, 0], file, offset)
    }

    /// Asks whether ten bytes could be locked exclusively (`F_GETLK`).
    pub fn test_lock(&mut self, file: &File, offset: u64) -> Result<()> {
        self.send_test_lock(file, offset);
        let status = self.receive_status();
        if status == 0 { Ok(()) } else { Err(status) }
    }

    /// Sends the request of [`Self::test_lock`], without waiting for the reply.
    pub fn send_test_lock(&mut self, file: &File, offset: u64) {
        self.sequence += 1;
        let sequence = op(opcode::SEQUENCE).raw(&self.id).words(&[self.sequence, 0, 0, 0]);
        let test = op(opcode::LOCKT).words(&[WRITE_LT]).longs(&[offset, 10, 0]).opaque("locker");
        self.rpc.send_fragment(&compound_record(&self.rpc, 2, &[sequence, put(&file.handle), test]), true);
    }

    pub fn receive_status(&self) -> u32 {
        Results(self.rpc.receive_reply().unwrap().1).word()
    }

    fn lock_as(&mut self, type_and_reclaim: [u32; 2], file: &File, offset: u64) -> Result<Vec<u8>> {
        let lock = op(opcode::LOCK).words(&type_and_reclaim).longs(&[offset, 10]).words(&[1, 0]).raw(&file.state);
        Ok(self.call(&[put(&file.handle), lock.words(&[0]).longs(&[0]).opaque("locker")])?.take(16))
    }

    pub fn unlock(&mut self, file: &File, locks: &[u8], offset: u64) -> Result<()> {
        self.call(&[put(&file.handle), op(opcode::LOCKU).words(&[WRITE_LT, 0]).raw(locks).longs(&[offset, 10])])
            .map(drop)
    }

    /// Writes without committing, and returns the write verifier.
    pub fn write(&mut self, file: &File, offset: u64, data: &[u8]) -> Result<Vec<u8>> {
        let write = op(opcode::WRITE).raw(&file.state).longs(&[offset]).words(&[UNSTABLE4]).opaque(data);
        Ok(self.call(&[put(&file.handle), write])?.0.split_off(8))
    }

    pub fn commit(&mut self, file: &File) -> Result<()> {
        self.call(&[put(&file.handle), op(opcode::COMMIT).longs(&[0]).words(&[0])]).map(drop)
    }

    pub fn read(&mut self, file: &File) -> Result<Vec<u8>> {
        let mut results =
            self.call(&[put(&file.handle), op(opcode::READ).raw(&file.state).longs(&[0]).words(&[1 << 20])])?;
        assert_eq!(results.word(), 1, "the file must fit in one reply");
        Ok(results.opaque())
    }
}
