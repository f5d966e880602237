//! Generates random requests on a few files with thousands of extents each.

use types::{
    Append, AttributeChanges, BLOCK_LENGTH_MAX, CLONE_ALIGNMENT, Change, Clearing, CloneRange, Content, Create,
    FileKind, Lin, Name, NewExtent, NewInode, Operation, Removal, Request, RequestKey, Rewrite, SessionId, SnapshotId,
    TAIL_LENGTH_MAX,
};

use super::{EXPENSIVE_REQUESTS, History, SENT_MAX};
use crate::fixture::{extent, name, new_inode, part};

/// Maximum start offset of a change. Longer files get no appends.
const OFFSET_MAX: u64 = 1 << 16;
/// Maximum file size after a clone.
const CLONED_MAX: u64 = 2 * OFFSET_MAX;
/// Enough extents that deleting the file leaves deferred work.
const LARGE_FILE_EXTENTS: u64 = 10_000;
/// Maximum bytes per rewritten block.
const REWRITTEN_MAX: usize = 1 << 15;
/// Maximum live snapshots.
const SNAPSHOTS_MAX: u64 = 4;

/// A series of one-byte extents.
struct Fragments {
    start: u64,
    count: u64,
    /// Distance between extents.
    stride: u64,
    /// Extents per block.
    per_block: u64,
}

impl History {
    /// Creates the initial files, then deletes a large one in an entry that exhausts its budget.
    pub fn make_files(&mut self) {
        self.run(Operation::Change(Change::Create(Create::new(Lin::ROOT, name("log"), new_inode(FileKind::File)))));
        self.log = Lin(self.model.revision.0);
        let content = Content::Inline(vec![b'l'; TAIL_LENGTH_MAX].into());
        self.run(Operation::Change(Change::Append(Append { lin: self.log, content, mtime: None })));
        for _ in 0..3 {
            let create = Change::Create(self.create(0));
            let request = self.with_key(create);
            self.apply(vec![request]);
        }
        let content = Content::Extents(self.fragments(&Fragments {
            start: 0,
            count: LARGE_FILE_EXTENTS,
            stride: 1,
            per_block: LARGE_FILE_EXTENTS,
        }));
        let inode = NewInode { content, size: LARGE_FILE_EXTENTS, ..new_inode(FileKind::File) };
        let parent = Lin::ROOT;
        let name = name("long");
        self.run(Operation::Change(Change::Create(Create::new(parent, name.clone(), inode))));
        let removal = without_key(Operation::Change(Change::Remove { parent, name, expect: Removal::NotDirectory }));
        self.apply([self.expensive_requests(), self.expensive_requests(), vec![removal]].concat());
    }

    /// Returns rewrites that use up most or all of an entry's budget. Each scans the full tail and is then rejected.
    pub fn expensive_requests(&self) -> Vec<Request> {
        let length = TAIL_LENGTH_MAX as u64 + 1;
        let extents = vec![extent(self.session, self.block, 0, u32::try_from(length).unwrap())];
        let rewrite = Rewrite { lin: self.log, offset: 0, length, as_of: self.model.revision, extents };
        vec![without_key(Operation::Change(Change::Rewrite(rewrite))); (EXPENSIVE_REQUESTS + self.below(8)) as usize]
    }

    /// Rewrites a full tail, or a random contiguous range, into one block.
    pub fn rewrite(&mut self) {
        let (lin, offset) = self.full_tail.take().unwrap_or_else(|| (self.file(), self.below(OFFSET_MAX)));
        let Some(inode) = self.model.head.0.get(&lin) else { return };
        let bytes = inode.bytes.iter().skip(offset as usize).take(REWRITTEN_MAX);
        let length = bytes.take_while(|byte| byte.is_some()).count() as u64;
        if length > 0 {
            let as_of = self.model.revision;
            let extents = vec![self.whole_block(offset, length)];
            self.run(Operation::Change(Change::Rewrite(Rewrite { lin, offset, length, as_of, extents })));
        }
    }

    /// Switches to a new session and closes the old one, releasing its handles.
    pub fn change_session(&mut self) {
        self.run(Operation::OpenSession { label: "next".into() });
        let before = std::mem::replace(&mut self.session, SessionId(self.model.revision.0));
        self.sequence = 0;
        self.sent.clear();
        self.run(Operation::CloseSession { session: before });
    }

    /// Returns a new request, or occasionally a retry or a snapshot drop step.
    pub fn request(&mut self) -> Request {
        if self.below(8) == 0
            && let Some((sent, _)) = self.sent.get(self.below(SENT_MAX as u64 / 2) as usize)
        {
            return sent.clone();
        }
        if self.below(3) == 0
            && let Some(snapshot) = self.model.dying().next()
        {
            let rows_max = [100, 3000, u32::MAX][self.below(3) as usize];
            return without_key(Operation::Change(Change::DropStep { snapshot, rows_max }));
        }
        let unfinished = if self.below(2) == 0 { self.unfinished.pop() } else { None };
        let change = match unfinished {
            Some(change) => change,
            None if self.below(8) == 0 => self.snapshot(),
            None => self.change(),
        };
        self.with_key(change)
    }

    fn with_key(&mut self, change: Change) -> Request {
        self.sequence += 1;
        let low_water = self.sequence.saturating_sub(2 * SENT_MAX as u64);
        let key = RequestKey { session: self.session, sequence: self.sequence, low_water };
        Request { key: Some(key), ..without_key(Operation::Change(change)) }
    }

    /// Returns the deletion of a remaining entry, snapshot or session.
    pub fn removal(&self) -> Option<Operation> {
        let parent = Lin::ROOT;
        let expect = Removal::NotDirectory;
        let name = self.model.head.0[&parent].entries.keys().next().cloned();
        let live = self.model.live().next().map(|taken| taken.snapshot.id);
        let changes = [
            name.map(|name| Change::Remove { parent, name, expect }),
            live.map(|snapshot| Change::DeleteSnapshot { snapshot }),
            self.model.dying().next().map(|snapshot| Change::DropStep { snapshot, rows_max: 3000 }),
        ];
        let session = self.model.sessions.keys().next().copied();
        let session = session.or_else(|| self.fixture.view().session_pending_cleanup().unwrap());
        let mut removals: Vec<Operation> = changes.into_iter().flatten().map(Operation::Change).collect();
        removals.extend(session.map(|session| Operation::CloseSession { session }));
        let index = self.below(removals.len() as u64) as usize;
        (!removals.is_empty()).then(|| removals.swap_remove(index))
    }

    /// Takes or deletes a snapshot; deletion is likelier the more there are.
    fn snapshot(&self) -> Change {
        let live: Vec<SnapshotId> = self.model.live().map(|taken| taken.snapshot.id).collect();
        match live.get(self.below(SNAPSHOTS_MAX) as usize) {
            Some(&snapshot) => Change::DeleteSnapshot { snapshot },
            None => Change::cluster_snapshot(format!("s{}", self.model.revision)),
        }
    }

    fn change(&mut self) -> Change {
        let lin = self.file();
        let offset = self.below(OFFSET_MAX);
        match self.below(24) {
            0..=5 => Change::Write { lin, content: Content::Extents(self.extents(offset)), mtime: None },
            6..=8 => {
                let clearing = [Clearing::KeepLength, Clearing::Extend][self.below(2) as usize];
                Change::ClearRange { lin, offset, length: self.below(OFFSET_MAX), clearing, mtime: None }
            }
            9..=12 => Change::Clone(self.clone_range(lin)),
            13 => {
                let content = if self.below(2) == 0 { Content::Empty } else { self.letters(1000) };
                Change::Write { lin, content, mtime: None }
            }
            14 => Change::Remove { parent: Lin::ROOT, name: self.name(), expect: Removal::NotDirectory },
            15 | 16 => Change::Create(self.create(offset)),
            17 => Change::OpenHandle { lin },
            18 => Change::CloseHandle { lin: self.model.handles.last().map_or(lin, |(_, held)| *held) },
            19..=21 if self.length(lin) <= OFFSET_MAX => {
                let most = [30, 5000, TAIL_LENGTH_MAX as u64][self.below(3) as usize];
                let content = if self.below(4) == 0 { Content::Extents(self.extents(0)) } else { self.letters(most) };
                Change::Append(Append { lin, content, mtime: None })
            }
            _ => resize(lin, offset),
        }
    }

    fn create(&mut self, offset: u64) -> Create {
        let extents = self.extents(offset);
        let size = extents.last().map_or(0, |new| new.extent.offset + u64::from(new.extent.length));
        let inode = NewInode { content: Content::Extents(extents), size, ..new_inode(FileKind::File) };
        let replace = self.below(2) == 0;
        let open = self.below(3) == 0;
        Create { replace, open, ..Create::new(Lin::ROOT, self.name(), inode) }
    }

    /// Returns a clone from a file or the log, at the head or a snapshot.
    fn clone_range(&self, to: Lin) -> CloneRange {
        let from = if self.below(8) == 0 { self.log } else { self.file() };
        let taken = self.model.live().nth(self.below(2 * SNAPSHOTS_MAX) as usize);
        let tree = taken.map_or(&self.model.head, |taken| &taken.tree);
        let size = tree.0.get(&from).map_or(0, |inode| inode.bytes.len() as u64);
        let from_offset = self.below(size / CLONE_ALIGNMENT + 1) * CLONE_ALIGNMENT;
        let to_offset = self.below(4) * CLONE_ALIGNMENT;
        let length = (size - from_offset).min(CLONED_MAX - to_offset);
        CloneRange {
            from,
            snapshot: taken.map(|taken| taken.snapshot.id),
            from_offset,
            to,
            to_offset,
            length,
            mtime: None,
        }
    }

    /// Returns one large extent, or thousands of one-byte extents with or without gaps.
    fn extents(&mut self, start: u64) -> Vec<NewExtent> {
        if self.below(4) == 0 {
            let length = 1 + self.below(OFFSET_MAX / 2);
            return vec![self.whole_block(start, length)];
        }
        let count = 300 + self.below(5000);
        let stride = 1 + self.below(2);
        let per_block = [1, 100, count][self.below(3) as usize];
        self.fragments(&Fragments { start, count, stride, per_block })
    }

    /// Builds one-byte extents over new blocks. Only a block shared by all of them gets the maximum length, because
    /// many such blocks would make GC searches very slow.
    fn fragments(&mut self, fragments: &Fragments) -> Vec<NewExtent> {
        let Fragments { start, count, stride, per_block } = *fragments;
        let session = self.session;
        let first = self.block;
        self.block += count.div_ceil(per_block);
        let length = if per_block < count { u32::try_from(per_block * stride).unwrap() } else { BLOCK_LENGTH_MAX };
        let byte = |index: u64| {
            let block_offset = u32::try_from(index % per_block * stride).unwrap();
            part(session, first + index / per_block, start + index * stride, (block_offset, 1, length))
        };
        (0..count).map(byte).collect()
    }

    /// Returns an extent covering a new block.
    pub fn whole_block(&mut self, offset: u64, length: u64) -> NewExtent {
        self.block += 1;
        extent(self.session, self.block - 1, offset, u32::try_from(length).unwrap())
    }

    fn letters(&self, most: u64) -> Content {
        let letter = b'a' + u8::try_from(self.below(26)).unwrap();
        Content::Inline(vec![letter; 1 + self.below(most) as usize].into())
    }

    fn name(&self) -> Name {
        name(["a", "b", "c", "d"][self.below(4) as usize])
    }

    /// Returns any file except the log, linked or not.
    fn file(&self) -> Lin {
        let lins = self.model.head.0.keys().copied();
        let files: Vec<Lin> = lins.filter(|lin| ![Lin::ROOT, self.log].contains(lin)).collect();
        files.get(self.below(files.len() as u64) as usize).copied().unwrap_or(Lin::ROOT)
    }

    fn length(&self, lin: Lin) -> u64 {
        self.model.head.0.get(&lin).map_or(0, |inode| inode.bytes.len() as u64)
    }
}

/// Returns a request without a session.
pub const fn without_key(operation: Operation) -> Request {
    Request { key: None, author: None, operation }
}

fn resize(lin: Lin, size: u64) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { size: Some(size), ..AttributeChanges::default() } }
}
