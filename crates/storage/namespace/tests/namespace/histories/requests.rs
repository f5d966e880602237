//! Generates random requests. Few names and LINs are used, so that requests collide.

use bytes::Bytes;
use types::{
    Append, AttributeChanges, Author, BlockId, CLONE_ALIGNMENT, Change, Clearing, CloneRange, Content, Create, Device,
    Extent, FileKind, Lin, Name, NewExtent, NewInode, NodeId, Operation, PgId, PgVersion, Principal, Removal, Rename,
    RenameMode, ReplicaOperation, ReplicaSet, Request, RequestKey, Revision, Rewrite, SessionId, SnapshotId, Timestamp,
    XattrMode,
};

use super::{FILE_BYTES_MAX, History};
use crate::fixture::name;
use crate::model::Inode;

/// Requests kept for retries.
const SENT_MAX: usize = 24;

impl History {
    /// Returns a new request, or occasionally a retry or a snapshot drop step.
    pub fn request(&mut self) -> Request {
        if self.below(12) == 0 && !self.sent.is_empty() {
            let index = self.below(self.sent.len() as u64) as usize;
            return self.sent[index].clone();
        }
        let dying: Vec<SnapshotId> = self.model.dying().collect();
        if self.below(6) == 0 && !dying.is_empty() {
            return self.drop_step(&dying);
        }
        if self.has_leases && self.below(3) == 0 {
            return self.lease_request();
        }
        let request = self.new_request();
        if request.key.is_some() {
            self.sent.truncate(SENT_MAX - 1);
            self.sent.push_front(request.clone());
        }
        request
    }

    /// Returns a drop step for one of these snapshots, or occasionally for a live one.
    pub fn drop_step(&self, dying: &[SnapshotId]) -> Request {
        let snapshot = match self.below(10) {
            0 => self.snapshot(),
            _ => dying[self.below(dying.len() as u64) as usize],
        };
        let rows_max = if self.below(4) == 0 { u32::MAX } else { u32::try_from(self.below(20)).unwrap() };
        Request { key: None, author: None, operation: Operation::Change(Change::DropStep { snapshot, rows_max }) }
    }

    fn new_request(&mut self) -> Request {
        if self.below(8) == 0
            && let Some(rewrite) = self.rewrite()
        {
            return Request { key: None, author: None, operation: Operation::Change(Change::Rewrite(rewrite)) };
        }
        if self.below(16) == 0 {
            return Request { key: None, author: None, operation: Operation::Change(self.directory_snapshot()) };
        }
        let operation = self.operation();
        let key = match self.below(4) {
            // No session.
            0 => return Request { key: None, author: self.author(), operation },
            // Reuse a sequence number with a different operation.
            1 if self.below(3) == 0 => {
                RequestKey { session: self.session, sequence: self.below(self.sequence + 2), low_water: 0 }
            }
            _ => {
                self.sequence += 1;
                let low_water = self.sequence.saturating_sub(self.below(8));
                RequestKey { session: self.session, sequence: self.sequence, low_water }
            }
        };
        Request { key: Some(key), author: None, operation }
    }

    /// Returns a snapshot of a random path, which is usually that of a directory.
    fn directory_snapshot(&self) -> Change {
        let mut directory = types::RelativePath::root();
        let mut inode = &self.model.head.0[&Lin::ROOT];
        while directory.is_root() || self.below(2) == 0 {
            let is_wanted = |lin: &Lin| self.model.head.0[lin].kind == FileKind::Directory || self.below(20) == 0;
            let entries: Vec<_> = inode.entries.iter().filter(|(_, lin)| is_wanted(lin)).collect();
            let Some((name, lin)) = entries.get(self.below(entries.len().max(1) as u64) as usize) else { break };
            directory = directory.join(name);
            inode = &self.model.head.0[*lin];
        }
        Change::CreateSnapshot { name: format!("s{}", self.below(10)), directory }
    }

    /// Returns no author or one of two. Request ids are few, so they repeat, sometimes for other actions.
    fn author(&self) -> Option<Author> {
        let principal = Principal::User(u32::try_from(self.below(2)).unwrap());
        let request = (self.below(4) > 0).then(|| format!("r{}", self.below(6)));
        (self.below(4) > 0).then_some(Author { principal, node: NodeId(1), request_id: request, origin: None })
    }

    fn operation(&mut self) -> Operation {
        match self.below(45) {
            0 => {
                let sessions: Vec<SessionId> = self.model.sessions.keys().copied().collect();
                let closable = sessions.iter().find(|&&session| session != self.session);
                closable.map_or_else(
                    || Operation::OpenSession { label: "second".into() },
                    |&session| Operation::CloseSession { session },
                )
            }
            1 => Operation::RaiseBlockMark { session: self.session, mark: self.below(self.block + 1) },
            2 | 3 => {
                let name = format!("s{}", self.below(6));
                Operation::Change(Change::cluster_snapshot(name))
            }
            4 => self.deletion_of_a_snapshot(|_| true).unwrap_or(Operation::OpenSession { label: "third".into() }),
            5 => Operation::Change(self.acknowledgement()),
            6 => Operation::Replicas(self.copies()),
            7..=11 => self.time_operation(),
            _ => Operation::Change(self.change()),
        }
    }

    /// Returns a time update, or an admin's acceptance of a clock reading up to 20 minutes old (rejected beyond 10).
    fn time_operation(&self) -> Operation {
        let accept = |seconds| Operation::AcceptTime { shown: Timestamp { seconds, nanoseconds: 0 } };
        match self.below(6) {
            0 | 1 => accept(self.clock + (1 << 24)),
            2 => accept(self.clock - i64::try_from(self.below(1200)).unwrap()),
            _ => {
                let length_ms = u32::try_from(self.below(1 << 20)).unwrap();
                Operation::CountTime { after: self.model.time.confirmed(), length_ms }
            }
        }
    }

    /// Returns a snapshot id, usually of a live one.
    fn snapshot(&self) -> SnapshotId {
        let index = self.below(self.model.snapshots.len() as u64 + 1) as usize;
        self.model.live().nth(index).map_or(SnapshotId(self.below(100)), |taken| taken.snapshot.id)
    }

    /// Returns the deletion of a random live snapshot that matches a filter.
    pub fn deletion_of_a_snapshot(&self, some: impl Fn(SnapshotId) -> bool) -> Option<Operation> {
        let live = self.model.live().map(|taken| taken.snapshot.id);
        let live: Vec<SnapshotId> = live.filter(|snapshot| some(*snapshot)).collect();
        let index = self.below(live.len().max(1) as u64) as usize;
        let snapshot = *live.get(index)?;
        Some(Operation::Change(Change::DeleteSnapshot { snapshot }))
    }

    /// Acknowledges some of a node's freed replicas.
    fn acknowledgement(&self) -> Change {
        let view = self.fixture.view();
        let nodes = view.nodes().unwrap();
        let node = nodes[self.below(nodes.len() as u64) as usize].id;
        let freed = view.freed(node, None, usize::MAX).unwrap();
        let copies = freed.into_iter().filter(|_| self.below(2) == 0).collect();
        Change::AcknowledgeFreed { node, replicas: copies }
    }

    /// Reports random blocks, live or not, as repaired or lost.
    fn copies(&self) -> ReplicaOperation {
        let nodes = self.fixture.view().nodes().unwrap();
        let node = nodes[self.below(nodes.len() as u64) as usize].id;
        let blocks = (0..self.below(20)).map(|_| self.below(self.block + 2));
        let blocks = blocks.map(|sequence| BlockId { session: self.session, sequence }).collect();
        match self.below(2) {
            0 => ReplicaOperation::Repaired { node, volume: self.fixture.volume(node).volume, blocks },
            _ => ReplicaOperation::Lost { node, blocks },
        }
    }

    pub fn change(&mut self) -> Change {
        let parent = self.directory();
        let name = self.name();
        match self.below(31) {
            0..=3 => {
                let replace = self.below(3) == 0;
                let open = self.below(4) == 0;
                Change::Create(Create { replace, open, ..Create::new(parent, name, self.inode()) })
            }
            4 => Change::Link { lin: self.lin(), parent, name },
            5 | 6 => self.removal(),
            7..=9 => {
                let (from_parent, from_name) = self.place();
                let (to_parent, to_name) = if self.below(2) == 0 { self.place() } else { (parent, name) };
                let modes = [RenameMode::Replace, RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange];
                let mode = modes[self.below(4) as usize];
                Change::Rename(Rename { from_parent, from_name, to_parent, to_name, mode })
            }
            10 => Change::SetAttributes { lin: self.lin(), changes: self.attributes() },
            11 => {
                let modes = [XattrMode::Any, XattrMode::Create, XattrMode::Replace];
                let (name, value) = self.xattr();
                Change::SetXattr { lin: self.lin(), name, value, mode: modes[self.below(3) as usize] }
            }
            12 => Change::RemoveXattr { lin: self.lin(), name: self.xattr().0 },
            13 | 14 => {
                let lin = if self.below(10) == 0 { self.lin() } else { self.file() };
                let offset = self.below(FILE_BYTES_MAX);
                let length = self.below(FILE_BYTES_MAX);
                let clearing = [Clearing::KeepLength, Clearing::Extend][self.below(2) as usize];
                let mtime = (self.below(2) == 0).then(|| self.time());
                Change::ClearRange { lin, offset, length, clearing, mtime }
            }
            15..=17 => Change::Clone(self.clone_range()),
            18 | 19 => {
                let lin = match self.below(4) {
                    0 => self.lin(),
                    1 => self.directory(),
                    _ => self.file(),
                };
                Change::OpenHandle { lin }
            }
            20 => Change::CloseHandle { lin: self.held() },
            21..=24 => Change::Append(self.append()),
            25 => self.patch(),
            26 => Change::PinSnapshot { snapshot: self.snapshot(), label: "reader".into() },
            27 => Change::UnpinSnapshot { snapshot: self.snapshot() },
            _ => {
                let mtime = (self.below(2) == 0).then(|| self.time());
                let content = if self.below(30) == 0 { self.device() } else { self.content() };
                Change::Write { lin: self.file(), content, mtime }
            }
        }
    }

    /// Removes a random entry, or an empty directory that is open.
    fn removal(&self) -> Change {
        if self.below(3) == 0
            && let Some((parent, name)) = self.held_directory()
        {
            return Change::Remove { parent, name, expect: Removal::Directory };
        }
        let expect = if self.below(2) == 0 { Removal::Directory } else { Removal::NotDirectory };
        let (parent, name) = self.place();
        Change::Remove { parent, name, expect }
    }

    /// Returns an append, usually small but sometimes spanning several tail rows.
    fn append(&mut self) -> Append {
        let lin = if self.below(20) == 0 { self.lin() } else { self.file() };
        let content = match self.below(10) {
            0 => Content::Extents(self.extents()),
            1 => self.content(),
            2 => self.letters(5000),
            _ => self.letters(30),
        };
        Append { lin, content, mtime: (self.below(2) == 0).then(|| self.time()) }
    }

    /// Returns a patch of one to three pieces, which sometimes span several tail rows.
    fn patch(&mut self) -> Change {
        let lin = if self.below(20) == 0 { self.lin() } else { self.file() };
        let mut offset = self.below(FILE_BYTES_MAX) * self.below(2);
        let mut pieces = Vec::new();
        for letter in b'A'..=b'A' + u8::try_from(self.below(3)).unwrap() {
            let length = 1 + self.below(if self.below(8) == 0 { 5000 } else { 30 });
            pieces.push(types::Tail { offset, bytes: vec![letter; length as usize].into() });
            offset += length + self.below(3);
        }
        Change::Patch { lin, pieces, mtime: (self.below(2) == 0).then(|| self.time()) }
    }

    fn letters(&self, most: u64) -> Content {
        let letter = b'a' + u8::try_from(self.below(26)).unwrap();
        Content::Inline(vec![letter; self.below(most) as usize].into())
    }

    /// Rewrites a range without holes. Earlier requests in the entry may change it first.
    fn rewrite(&mut self) -> Option<Rewrite> {
        let lin = self.file();
        let bytes = self.model.head.0.get(&lin).map(|inode| inode.bytes.clone()).filter(|bytes| !bytes.is_empty())?;
        let from = self.below(bytes.len() as u64) as usize;
        let length = bytes[from..].iter().take_while(|byte| byte.is_some()).count().min(1 + self.below(9000) as usize);
        let length = u32::try_from(length).ok().filter(|length| *length > 0)?;
        self.block += 1;
        let block = BlockId { session: self.session, sequence: self.block };
        let pg = PgId(1 + u32::try_from(self.block % 4).unwrap());
        let digest = types::Digest([u8::try_from(self.block % 256).unwrap(); 32]);
        let offset = from as u64;
        let extent = Extent { offset, length, block, block_offset: 0, block_length: length, digest, pg };
        let replicas = if self.below(20) == 0 { 0b001 } else { 0b011 };
        let extents = vec![NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(replicas) }];
        let as_of = Revision(self.model.revision.0 - self.below(3) * self.below(2));
        self.rewritten.insert(block, bytes[from..from + length as usize].to_vec());
        Some(Rewrite { lin, offset, length: length.into(), as_of, extents })
    }

    pub fn inode(&mut self) -> NewInode {
        let common = [FileKind::File, FileKind::File, FileKind::Directory, FileKind::Symlink][self.below(4) as usize];
        let special =
            [FileKind::Pipe, FileKind::Socket, FileKind::CharDevice, FileKind::BlockDevice][self.below(4) as usize];
        let kind = if self.below(5) == 0 { special } else { common };
        let file = kind == FileKind::File;
        let content = match kind {
            FileKind::File => self.content(),
            kind if kind.is_device() => self.device(),
            _ => Content::Empty,
        };
        let least = match &content {
            Content::Empty | Content::Device(_) => 0,
            Content::Inline(bytes) => bytes.len() as u64,
            Content::Extents(extents) => extents.last().map_or(0, |new| end_of(&new.extent)),
        };
        NewInode {
            kind,
            mode: u32::try_from(self.below(0o10000)).unwrap(),
            uid: 7,
            gid: 8,
            atime: (self.below(2) == 0).then(|| self.time()),
            mtime: None,
            target: if kind == FileKind::Symlink { Bytes::from_static(b"../to") } else { Bytes::new() },
            xattrs: if self.below(4) == 0 { vec![self.xattr()] } else { Vec::new() },
            content,
            size: if file { least + self.below(10) } else { 0 },
        }
    }

    fn content(&mut self) -> Content {
        match self.below(8) {
            0 => Content::Empty,
            1 => Content::Inline(Bytes::from(vec![b'x'; self.below(20) as usize])),
            _ => Content::Extents(self.extents()),
        }
    }

    /// Returns a clone within or between files, usually to the end of the source and sometimes from a snapshot.
    fn clone_range(&mut self) -> CloneRange {
        let from = if self.below(20) == 0 { self.lin() } else { self.file() };
        let to = if self.below(4) == 0 { from } else { self.file() };
        let taken = self.model.live().nth(self.below(6) as usize);
        let tree = taken.map_or(&self.model.head, |taken| &taken.tree);
        let size = tree.0.get(&from).map_or(0, |inode| inode.bytes.len()) as u64;
        let unit = |wanted| if wanted { CLONE_ALIGNMENT } else { 0 };
        let from_offset = unit(size > CLONE_ALIGNMENT && self.below(2) == 0);
        let length = match self.below(10) {
            0 => self.below(FILE_BYTES_MAX),
            1 => CLONE_ALIGNMENT,
            _ => size.saturating_sub(from_offset),
        };
        let to_offset = unit(length <= 2 * CLONE_ALIGNMENT && self.below(3) == 0);
        let mtime = (self.below(2) == 0).then(|| self.time());
        CloneRange { from, snapshot: taken.map(|taken| taken.snapshot.id), from_offset, to, to_offset, length, mtime }
    }

    fn device(&mut self) -> Content {
        Content::Device(Device { major: u32::MAX, minor: u32::try_from(self.below(3)).unwrap() })
    }

    /// Returns one to four extents with gaps; occasionally with a reused block or too few replicas.
    fn extents(&mut self) -> Vec<NewExtent> {
        let mut offset = if self.below(3) == 0 { 0 } else { self.below(FILE_BYTES_MAX) };
        let mut extents = Vec::new();
        for _ in 0..=self.below(3) {
            self.block += 1;
            let sequence = if self.below(20) == 0 { self.below(self.block) } else { self.block };
            let whole = u32::try_from(1 + self.below(20)).unwrap();
            let block_offset = u32::try_from(self.below(whole.into())).unwrap();
            let length = 1 + u32::try_from(self.below((whole - block_offset).into())).unwrap();
            let block = BlockId { session: self.session, sequence };
            let pg = PgId(1 + u32::try_from(sequence % 4).unwrap());
            let digest = types::Digest([u8::try_from(sequence % 256).unwrap(); 32]);
            let extent = Extent { offset, length, block, block_offset, block_length: whole, digest, pg };
            let replicas =
                if self.below(20) == 0 { 0b001 } else { [0b111, 0b111, 0b011, 0b110][self.below(4) as usize] };
            offset += u64::from(length) + [0, 0, 1, 5][self.below(4) as usize];
            extents.push(NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(replicas) });
        }
        let twice = extents.windows(2).any(|pair| pair[0].extent.block == pair[1].extent.block);
        if twice {
            return self.extents();
        }
        if let Some(last) = extents.last().filter(|_| self.below(3) == 0) {
            // A packed block, which has a second mapping.
            let extent = Extent { offset, length: 1, block_offset: 0, ..last.extent };
            extents.push(NewExtent { extent, ..*last });
        }
        extents
    }

    fn attributes(&mut self) -> AttributeChanges {
        AttributeChanges {
            mode: (self.below(2) == 0).then_some(0o600),
            uid: (self.below(3) == 0).then_some(9),
            gid: (self.below(3) == 0).then_some(10),
            size: (self.below(2) == 0).then(|| self.below(FILE_BYTES_MAX)),
            atime: (self.below(3) == 0).then(|| self.time()),
            mtime: (self.below(3) == 0).then(|| self.time()),
        }
    }

    fn xattr(&mut self) -> (Bytes, Bytes) {
        let name = ["user.0", "user.1", "security.capability"][self.below(3) as usize];
        (Bytes::from(name), Bytes::from(vec![b'v'; self.below(5) as usize]))
    }

    fn time(&self) -> Timestamp {
        Timestamp { seconds: i64::try_from(self.below(1000)).unwrap() - 500, nanoseconds: 999_999_999 }
    }

    pub fn name(&self) -> Name {
        name(["a", "b", "c", "dd", "d"][self.below(5) as usize])
    }

    /// Returns an existing LIN that matches, or occasionally an arbitrary one.
    fn some(&self, kind: impl Fn(&Inode) -> bool) -> Lin {
        if self.below(30) == 0 {
            return Lin(self.below(self.model.revision.0 + 2));
        }
        let lins: Vec<Lin> = self.model.head.0.iter().filter(|(_, inode)| kind(inode)).map(|(lin, _)| *lin).collect();
        let index = self.below(lins.len().max(1) as u64) as usize;
        lins.get(index).copied().unwrap_or(Lin::ROOT)
    }

    pub fn directory(&self) -> Lin {
        self.some(|inode| inode.kind == FileKind::Directory)
    }

    fn file(&self) -> Lin {
        self.some(|inode| inode.kind == FileKind::File)
    }

    /// Returns a LIN, usually one with an open handle.
    fn held(&self) -> Lin {
        let index = self.below(self.model.handles.len() as u64 + 1) as usize;
        self.model.handles.iter().nth(index).map_or_else(|| self.file(), |(_, lin)| *lin)
    }

    /// Returns the entry of an empty, open directory, if any.
    fn held_directory(&self) -> Option<(Lin, Name)> {
        let head = &self.model.head;
        let is_empty = |lin: &Lin| {
            head.0.get(lin).is_some_and(|inode| inode.kind == FileKind::Directory && inode.entries.is_empty())
        };
        let empty = self.model.handles.iter().map(|(_, lin)| *lin).filter(is_empty);
        let names: Vec<(Lin, Name)> = empty.flat_map(|lin| head.links(lin)).collect();
        names.get(self.below(names.len().max(1) as u64) as usize).cloned()
    }

    fn lin(&self) -> Lin {
        self.some(|_| true)
    }

    /// Returns a parent and name, usually of an existing entry.
    fn place(&self) -> (Lin, Name) {
        let parent = self.some(|inode| !inode.entries.is_empty());
        let names: Vec<Name> =
            self.model.head.0.get(&parent).map_or_else(Vec::new, |inode| inode.entries.keys().cloned().collect());
        let index = self.below(names.len() as u64 + 1) as usize;
        (parent, names.get(index).cloned().unwrap_or_else(|| self.name()))
    }
}

const fn end_of(extent: &Extent) -> u64 {
    extent.offset + extent.length as u64
}
