//! The changes that have not been committed yet, in order. This module does no I/O.

use std::collections::{HashMap, VecDeque};

use client::{FileUpdate, Published, StagedUpdate};
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::{AttributeChanges, Change, Content, Create, INLINE_LENGTH_MAX, Lin, Name, NewInode, Timestamp};
use wire::Requester;

use crate::Job;

/// The most records and bytes in one request.
const BATCH_RECORDS_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 3 << 20;
/// The most data that is stored for one request. Its blocks share a sync, while programs fill the other half of the log.
const BATCH_DATA_MAX: usize = BYTES_MAX / 2;
/// Above this many uncommitted records or bytes, new changes wait, however fast the link is.
const RECORDS_MAX: u64 = 4096;
const BYTES_MAX: usize = 16 << 20;
/// About what a record takes in a request, apart from its data.
const RECORD_OVERHEAD_BYTES: usize = 192;
/// About what a write whose blocks are stored takes in a request: its extents or a patch, and more for each range.
const STORED_BYTES: usize = 32 << 10;
const STORED_RANGE_BYTES: usize = 256;

/// The content of a record.
#[derive(Clone, Debug)]
pub enum Body {
    Change(Change),
    /// A write, whose blocks are stored just before it is sent.
    Write(FileUpdate),
}

/// A change in the log.
#[derive(Clone, Debug)]
pub struct Record {
    /// Its position among all records of this client, starting at 1.
    pub sequence: u64,
    pub body: Body,
    pub time: Timestamp,
    pub requester: Option<Requester>,
    /// The inodes that it changes: the one that it concerns, then its directories, and last the one that a rename replaces.
    /// Empty for leases, reservations and handles, whose loss costs no data.
    pub affected: Vec<Lin>,
    /// Whether it is a write with `O_APPEND`, whose offset is right only while no other client has changed the file.
    pub is_append: bool,
    /// The job that has made this `mkdir` or exclusive create, and may be using the name as a lock.
    pub claimant: Option<Job>,
}

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub parent: Lin,
    pub name: Name,
}

impl Record {
    /// Returns a record that has no sequence number yet.
    pub const fn new(body: Body, time: Timestamp, requester: Option<Requester>, affected: Vec<Lin>) -> Self {
        Self { sequence: 0, body, time, requester, affected, is_append: false, claimant: None }
    }

    /// Returns the inode that it concerns, or 0 if it affects none.
    pub fn lin(&self) -> Lin {
        self.affected.first().copied().unwrap_or(Lin(0))
    }

    /// Returns the inode that a rename replaces.
    pub fn replaced(&self) -> Option<Lin> {
        self.affected.get(3).copied()
    }

    pub fn added_link(&self) -> Option<Link> {
        match &self.body {
            Body::Change(Change::Create(Create { parent, name, .. }) | Change::Link { parent, name, .. }) => {
                Some(Link { parent: *parent, name: name.clone() })
            }
            Body::Change(Change::Rename(it)) => Some(Link { parent: it.to_parent, name: it.to_name.clone() }),
            Body::Change(_) | Body::Write(_) => None,
        }
    }

    pub fn removed_link(&self) -> Option<Link> {
        match &self.body {
            Body::Change(Change::Remove { parent, name, .. }) => Some(Link { parent: *parent, name: name.clone() }),
            Body::Change(Change::Rename(it)) => Some(Link { parent: it.from_parent, name: it.from_name.clone() }),
            Body::Change(_) | Body::Write(_) => None,
        }
    }

    /// Returns the UID of the user who made the change, if it is known.
    pub fn user(&self) -> Option<u32> {
        self.requester.as_ref()?.user()
    }

    /// Returns an upper bound on the bytes that vary in size, apart from names.
    pub fn bytes(&self) -> usize {
        match &self.body {
            Body::Write(update) => update.length(),
            Body::Change(Change::Create(Create { inode, .. })) => {
                let xattrs: usize = inode.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
                inode.size as usize + inode.target.len() + xattrs
            }
            Body::Change(Change::SetXattr { name, value, .. }) => name.len() + value.len(),
            Body::Change(_) => 0,
        }
    }

    /// Adds the effect of the next record, if one change can express both. Returns whether it did.
    fn absorb(&mut self, next: &Record) -> bool {
        let Body::Change(earlier) = &mut self.body else { return false };
        match (earlier, &next.body) {
            _ if self.requester != next.requester => return false,
            (Change::Create(Create { lin, inode, .. }), Body::Write(update)) if *lin == Some(update.lin) => {
                let [piece] = update.ranges.as_slice() else { return false };
                if inode.size > 0 || piece.offset > 0 || piece.bytes.len() > INLINE_LENGTH_MAX {
                    return false;
                }
                inode.content = Content::Inline(piece.bytes.clone());
                inode.size = piece.bytes.len() as u64;
                inode.mtime = Some(update.mtime);
            }
            (Change::Create(create), Body::Change(Change::SetAttributes { lin, changes }))
                if create.lin == Some(*lin) && changes.size.is_none() =>
            {
                set_attributes(&mut create.inode, changes);
            }
            (
                Change::SetAttributes { lin, changes },
                Body::Change(Change::SetAttributes { lin: same, changes: later }),
            ) if lin == same && changes.size.is_none() && later.size.is_none() => {
                *changes = combine(changes, later);
            }
            _ => return false,
        }
        self.time = next.time;
        true
    }
}

fn set_attributes(inode: &mut NewInode, changes: &AttributeChanges) {
    inode.mode = changes.mode.unwrap_or(inode.mode);
    inode.uid = changes.uid.unwrap_or(inode.uid);
    inode.gid = changes.gid.unwrap_or(inode.gid);
    inode.atime = changes.atime.or(inode.atime);
    inode.mtime = changes.mtime.or(inode.mtime);
}

/// Returns the change that has the effect of two consecutive ones, neither of which sets the size.
pub fn combine(earlier: &AttributeChanges, later: &AttributeChanges) -> AttributeChanges {
    AttributeChanges {
        mode: later.mode.or(earlier.mode),
        uid: later.uid.or(earlier.uid),
        gid: later.gid.or(earlier.gid),
        size: None,
        atime: later.atime.or(earlier.atime),
        mtime: later.mtime.or(earlier.mtime),
    }
}

/// The blocks of a write that were stored before it was logged.
#[derive(Debug)]
pub struct Stored {
    pub staged: StagedUpdate,
    /// Receives the result, unless the write is replayed or sent twice.
    pub report: oneshot::Sender<Published>,
}

/// When the unsent records were added.
#[derive(Clone, Copy, Debug)]
pub struct Age {
    pub first: Instant,
    pub last: Instant,
}

#[derive(Debug, Default)]
pub struct Queue {
    unsent: VecDeque<Record>,
    age: Option<Age>,
    /// The sequence number of the newest record.
    appended: u64,
    /// All records up to this one have been committed or rescued.
    completed: u64,
    /// Somebody waits for the records up to this one.
    awaited: u64,
    /// The bytes of all uncommitted records, except those in `stored`.
    bytes: usize,
    /// The uncommitted writes whose data needs no upload, by sequence number. `None` once the blocks have been taken.
    stored: HashMap<u64, Option<Stored>>,
    /// How many bytes can be sent well within the deadline of a recall, once that is known.
    window: Option<usize>,
    /// The newest uncommitted record that affects each inode.
    pending: HashMap<Lin, u64>,
}

impl Queue {
    pub const fn appended(&self) -> u64 {
        self.appended
    }

    pub const fn completed(&self) -> u64 {
        self.completed
    }

    /// Returns the sequence number of the newest uncommitted record that affects an inode.
    pub fn pending(&self, lin: Lin) -> Option<u64> {
        self.pending.get(&lin).copied()
    }

    /// Returns whether no change to any inode is uncommitted.
    pub fn is_clean(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the bytes of data that the uncommitted records have yet to upload.
    pub const fn uncommitted_bytes(&self) -> usize {
        self.bytes
    }

    /// Bounds the log by the time to drain it; see [`client::Client::upload_window`].
    pub const fn set_window(&mut self, bytes: usize) {
        self.window = Some(bytes);
    }

    pub fn is_full(&self) -> bool {
        let records = self.appended - self.completed;
        let to_send = self.bytes + records as usize * RECORD_OVERHEAD_BYTES;
        records >= RECORDS_MAX || self.bytes >= BYTES_MAX || self.window.is_some_and(|window| to_send >= window)
    }

    /// Returns whether a request should be sent without waiting for more records.
    pub fn is_urgent(&self) -> bool {
        self.awaited > self.completed || self.unsent.len() >= BATCH_RECORDS_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    pub const fn age(&self) -> Option<Age> {
        self.age
    }

    pub fn expedite(&mut self, sequence: u64) {
        self.awaited = self.awaited.max(sequence);
    }

    /// Appends a record, ignoring its sequence number. Returns the record that now ends the log: only the newest record ever
    /// absorbs another, so every prefix of the log remains a state that programs have seen.
    pub fn push(&mut self, record: Record, now: Instant) -> Option<&Record> {
        self.note_arrival(now);
        if let Some(last) = self.unsent.back_mut() {
            let before = last.bytes();
            if last.absorb(&record) {
                self.bytes += last.bytes() - before;
                return self.unsent.back();
            }
        }
        self.bytes += record.bytes();
        self.enqueue(record);
        self.unsent.back()
    }

    /// Appends a write whose blocks are stored. Its data adds nothing to the time to drain the log.
    pub fn push_stored(&mut self, record: Record, stored: Stored, now: Instant) {
        self.note_arrival(now);
        self.enqueue(record);
        self.stored.insert(self.appended, Some(stored));
    }

    fn note_arrival(&mut self, now: Instant) {
        self.age = Some(Age { first: self.age.map_or(now, |age| age.first), last: now });
    }

    fn enqueue(&mut self, mut record: Record) {
        self.appended += 1;
        record.sequence = self.appended;
        self.pending.extend(record.affected.iter().map(|lin| (*lin, record.sequence)));
        self.unsent.push_back(record);
    }

    /// Takes the blocks that a record was appended with, if any.
    pub fn take_stored(&mut self, record: &Record) -> Option<Stored> {
        self.stored.get_mut(&record.sequence)?.take()
    }

    /// Removes the records for the next request, which all have the same requester.
    pub fn take_batch(&mut self) -> VecDeque<Record> {
        self.take_while(|first, next| first.requester == next.requester)
    }

    /// Like [`Self::take_batch`], with any requesters.
    pub fn take_mixed_batch(&mut self) -> VecDeque<Record> {
        self.take_while(|_, _| true)
    }

    fn take_while(&mut self, may_follow: fn(&Record, &Record) -> bool) -> VecDeque<Record> {
        let mut batch = VecDeque::<Record>::new();
        let mut bytes = 0;
        let mut data = 0;
        while batch.len() < BATCH_RECORDS_MAX
            && bytes < BATCH_BYTES_MAX
            && data < BATCH_DATA_MAX
            && let Some(next) =
                self.unsent.pop_front_if(|next| batch.front().is_none_or(|first| may_follow(first, next)))
        {
            let is_stored = self.stored.contains_key(&next.sequence);
            data += if is_stored { 0 } else { next.bytes() };
            bytes += match &next.body {
                Body::Write(update) if is_stored || next.bytes() > STORED_BYTES => {
                    STORED_BYTES + update.ranges.len() * STORED_RANGE_BYTES
                }
                Body::Change(_) | Body::Write(_) => next.bytes(),
            };
            batch.push_back(next);
        }
        self.age = self.age.filter(|_| !self.unsent.is_empty());
        batch
    }

    /// Records that the oldest uncommitted record has been committed.
    pub fn complete(&mut self, record: &Record) {
        self.completed = record.sequence;
        if self.stored.remove(&record.sequence).is_none() {
            self.bytes -= record.bytes();
        }
        for lin in &record.affected {
            if self.pending(*lin) == Some(record.sequence) {
                self.pending.remove(lin);
            }
        }
    }

    /// Removes all unsent records. They count as uncommitted until they are [completed](Self::complete).
    pub fn take_unsent(&mut self) -> VecDeque<Record> {
        self.age = None;
        std::mem::take(&mut self.unsent)
    }
}
