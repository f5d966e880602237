//! The fake cluster's state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use types::{
    Account, Append, Attributes, BlockId, CLONE_ALIGNMENT, Change, CloneFault, CloneRange, Content, Create, ErrorKind,
    FileKind, Lin, NewExtent, OperationError, Outcome, PgId, PgVersion, Resource, SessionId, Timestamp,
};
use wire::{ErrorCode, Failure, v1};

/// A file in the root directory.
#[derive(Clone, Debug, PartialEq)]
pub struct File {
    pub lin: Lin,
    pub inline: Bytes,
    pub extents: BTreeMap<u64, NewExtent>,
    pub size: u64,
    /// The number of changes so far.
    pub changed: u64,
}

/// A version of a placement group.
pub type Place = (PgId, PgVersion);

#[derive(Debug)]
pub struct State {
    pub groups: BTreeMap<PgId, PgVersion>,
    /// Every block ever stored.
    pub replicas: BTreeMap<(BlockId, Place), v1::StoredBlock>,
    pub files: BTreeMap<Bytes, File>,
    pub sessions: BTreeMap<SessionId, Blocks>,
    /// The number of upcoming writes that store their blocks but report no quorum.
    pub puts_without_quorum: usize,
    /// The number of upcoming publications before which every group changes its version.
    pub version_bumps: usize,
    /// The number of upcoming publications to reject for a lost replica.
    pub losses: usize,
    /// The maximum number of gaps per session.
    pub gaps_max: usize,
    /// Whether reports of block marks fail until a session has been full.
    pub refuses_early_marks: bool,
    /// The file size above which a resize exceeds the quota.
    pub length_max: u64,
    /// The number of extents cloned per operation.
    pub extents_per_clone: usize,
    /// The number of clone operations so far.
    pub clones: usize,
    /// The clone operations before which the contents of these two files are swapped.
    pub exchanges: Option<(Range<usize>, [Lin; 2])>,
    /// Rejection counts by error code.
    pub rejections: BTreeMap<String, usize>,
    /// The size of the largest `Execute` request, in bytes.
    pub longest_request: usize,
    pub most_blocks_of_a_put: usize,
    next: u64,
}

/// The block state of a session.
#[derive(Debug, Default)]
pub struct Blocks {
    pub mark: u64,
    /// Published sequence numbers above the mark.
    pub published: BTreeSet<u64>,
    results: BTreeMap<u64, Result<Outcome, OperationError>>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            groups: (1..=4).map(|pg| (PgId(pg), PgVersion(1))).collect(),
            replicas: BTreeMap::new(),
            files: BTreeMap::new(),
            sessions: BTreeMap::new(),
            puts_without_quorum: 0,
            version_bumps: 0,
            losses: 0,
            gaps_max: 4096,
            refuses_early_marks: false,
            length_max: u64::MAX,
            extents_per_clone: 4096,
            clones: 0,
            exchanges: None,
            rejections: BTreeMap::new(),
            longest_request: 0,
            most_blocks_of_a_put: 0,
            next: 1,
        }
    }
}

impl Blocks {
    fn claim(&mut self, block: BlockId, gaps_max: usize, session: SessionId) -> Result<(), OperationError> {
        let sequence = block.sequence;
        if sequence < self.mark || self.published.contains(&sequence) {
            return Err(OperationError::StaleBlock { block });
        }
        let before = self.published.clone();
        self.published.insert(sequence);
        self.raise(self.mark);
        if self.gaps() > gaps_max {
            self.published = before;
            return Err(OperationError::SessionFull { session, gaps: gaps_max as u64 });
        }
        Ok(())
    }

    /// Counts the ranges of published blocks above the mark.
    fn gaps(&self) -> usize {
        self.published.iter().filter(|&&sequence| !self.published.contains(&(sequence - 1))).count()
    }

    fn raise(&mut self, mark: u64) {
        self.mark = self.mark.max(mark);
        while self.published.remove(&self.mark) {
            self.mark += 1;
        }
        self.published.retain(|&sequence| sequence > self.mark);
    }
}

impl State {
    pub fn open_session(&mut self) -> SessionId {
        let id = SessionId(self.number());
        self.sessions.insert(id, Blocks { mark: 1, ..Blocks::default() });
        id
    }

    pub fn raise_block_mark(&mut self, session: SessionId, mark: u64) {
        self.sessions.get_mut(&session).unwrap().raise(mark);
    }

    /// Returns a file's extents in order.
    pub fn extents(&self, name: &str) -> Vec<NewExtent> {
        self.files.get(name.as_bytes()).unwrap().extents.values().cloned().collect()
    }

    /// Returns how many changes were rejected with `code`.
    pub fn rejected(&self, code: ErrorCode) -> usize {
        self.rejections.get(code.as_str()).copied().unwrap_or_default()
    }

    /// Applies a change, or returns its cached result.
    pub fn execute(&mut self, session: SessionId, sequence: u64, change: &Change) -> Result<Outcome, OperationError> {
        let Some(blocks) = self.sessions.get(&session) else { return Err(OperationError::NoSession { session }) };
        if let Some(first) = blocks.results.get(&sequence) {
            return first.clone();
        }
        let result = self.apply(session, change);
        if let Err(rejected) = &result {
            *self.rejections.entry(Failure::from(rejected).code.to_string()).or_default() += 1;
        }
        self.sessions.get_mut(&session).unwrap().results.insert(sequence, result.clone());
        result
    }

    fn apply(&mut self, session: SessionId, change: &Change) -> Result<Outcome, OperationError> {
        match change {
            Change::Create(Create { name, inode, .. }) => {
                let (inline, extents) = self.content(session, &inode.content)?;
                let lin = Lin(self.number());
                let file = File { lin, inline, extents, size: inode.size, changed: 0 };
                self.files.insert(name.to_bytes(), file.clone());
                Ok(Outcome::Inode(attributes(&file)))
            }
            Change::Write { lin, content, .. } => {
                let (_, extents) = self.content(session, content)?;
                let file = self.changed(*lin);
                file.extents.extend(extents);
                Ok(Outcome::Inode(attributes(file)))
            }
            Change::Append(Append { lin, content, .. }) => {
                let end = self.file(*lin).size;
                if matches!(content, Content::Inline(_)) {
                    return Err(OperationError::TailFull { lin: *lin, from: end });
                }
                let (_, extents) = self.content(session, content)?;
                if extents.is_empty() {
                    return Ok(Outcome::Inode(attributes(self.file(*lin))));
                }
                let file = self.changed(*lin);
                for mut new in extents.into_values() {
                    new.extent.offset += end;
                    file.size = new.extent.offset + u64::from(new.extent.length);
                    file.extents.insert(new.extent.offset, new);
                }
                Ok(Outcome::Inode(attributes(file)))
            }
            Change::SetAttributes { lin, changes } => self.set_size(*lin, changes.size),
            Change::Clone(clone) => self.clone_range(clone),
            Change::Rename(rename) => {
                let file = self.files.remove(rename.from_name.as_bytes()).unwrap();
                self.files.insert(rename.to_name.to_bytes(), file);
                Ok(Outcome::Done)
            }
            Change::Remove { name, .. } => {
                self.files.remove(name.as_bytes());
                Ok(Outcome::Done)
            }
            other => panic!("unsupported change {other:?}"),
        }
    }

    fn set_size(&mut self, lin: Lin, size: Option<u64>) -> Result<Outcome, OperationError> {
        if let Some(needed) = size.filter(|size| *size > self.length_max) {
            let account = Account::User(0);
            let resource = Resource::Bytes;
            let limit = self.length_max;
            return Err(OperationError::OverQuota { account, resource, used: 0, needed, limit });
        }
        let file = self.changed(lin);
        file.size = size.unwrap_or(file.size);
        Ok(Outcome::Inode(attributes(file)))
    }

    /// Supports only equal source and destination offsets.
    fn clone_range(&mut self, clone: &CloneRange) -> Result<Outcome, OperationError> {
        let number = self.clones;
        self.clones += 1;
        if let Some((_, files)) = self.exchanges.clone().filter(|(numbers, _)| numbers.contains(&number)) {
            self.exchange(files);
        }
        assert_eq!(clone.from_offset, clone.to_offset);
        let start = clone.from_offset;
        let end = clone.from_offset + clone.length;
        let source = self.file(clone.from).clone();
        if end > source.size || (end < source.size && !clone.length.is_multiple_of(CLONE_ALIGNMENT)) {
            return Err(OperationError::NotCloneable { lin: clone.from, reason: CloneFault::Unaligned });
        }
        let mut ahead = source.extents.range(start..end);
        let shared: Vec<_> = ahead.by_ref().take(self.extents_per_clone).collect();
        let reached = ahead.next().map_or(end, |(offset, _)| *offset);
        let target = self.changed(clone.to);
        target.extents.extend(shared.into_iter().map(|(offset, new)| (*offset, new.clone())));
        target.size = target.size.max(reached);
        Ok(Outcome::Remaining(end - reached))
    }

    /// Swaps the contents of two files.
    fn exchange(&mut self, files: [Lin; 2]) {
        let [one, other] = files.map(|lin| self.file(lin).clone());
        for (lin, held) in [(one.lin, other.clone()), (other.lin, one)] {
            let file = self.changed(lin);
            (file.extents, file.size) = (held.extents, held.size);
        }
    }

    fn file(&self, lin: Lin) -> &File {
        self.files.values().find(|file| file.lin == lin).unwrap()
    }

    /// Returns a file for modification, and counts the change.
    fn changed(&mut self, lin: Lin) -> &mut File {
        let file = self.files.values_mut().find(|file| file.lin == lin).unwrap();
        file.changed += 1;
        file
    }

    fn content(
        &mut self,
        session: SessionId,
        content: &Content,
    ) -> Result<(Bytes, BTreeMap<u64, NewExtent>), OperationError> {
        let extents = match content {
            Content::Empty => return Ok((Bytes::new(), BTreeMap::new())),
            Content::Inline(bytes) => return Ok((bytes.clone(), BTreeMap::new())),
            Content::Extents(extents) => extents,
            Content::Device(_) => panic!("devices are not supported"),
        };
        if self.version_bumps > 0 {
            self.version_bumps -= 1;
            self.groups.values_mut().for_each(|version| version.0 += 1);
        }
        assert!(extents.is_sorted_by_key(|new| new.extent.offset), "extents are sorted: {extents:?}");
        for new in extents {
            self.check_replicas(new)?;
        }
        if self.losses > 0 {
            self.losses -= 1;
            let block = extents.first().unwrap().extent.block;
            return Err(OperationError::TooFewReplicas { block, acknowledged: 1, needed: 2 });
        }
        let gaps_max = self.gaps_max;
        let blocks = self.sessions.get_mut(&session).unwrap();
        let mark = blocks.mark;
        let published = blocks.published.clone();
        for new in extents {
            if let Err(rejected) = blocks.claim(new.extent.block, gaps_max, session) {
                (blocks.mark, blocks.published) = (mark, published);
                return Err(rejected);
            }
        }
        Ok((Bytes::new(), extents.iter().map(|new| (new.extent.offset, new.clone())).collect()))
    }

    fn check_replicas(&self, new: &NewExtent) -> Result<(), OperationError> {
        let pg = new.extent.pg;
        let given = new.pg_version;
        let current = *self.groups.get(&pg).unwrap();
        if given != current {
            return Err(OperationError::StalePlacement { pg, given, current });
        }
        let replica = self.replicas.get(&(new.extent.block, (pg, given)));
        assert!(replica.is_some(), "block {} was published but never stored in {pg}", new.extent.block);
        Ok(())
    }

    /// Stores blocks in a version of a placement group.
    pub fn put(&mut self, place: Place, blocks: Vec<v1::StoredBlock>) -> Result<(), Failure> {
        let (pg, given) = place;
        let current = *self.groups.get(&pg).unwrap();
        if given != current {
            return Err(OperationError::StalePlacement { pg, given, current }.into());
        }
        self.most_blocks_of_a_put = self.most_blocks_of_a_put.max(blocks.len());
        for block in blocks {
            self.replicas.insert((block.id.unwrap().into(), place), block);
        }
        if self.puts_without_quorum > 0 {
            self.puts_without_quorum -= 1;
            return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::TooFewReplicas, "injected failure"));
        }
        Ok(())
    }

    /// Returns a block from any version of a placement group.
    pub fn replica(&self, block: BlockId, pg: PgId) -> Option<v1::StoredBlock> {
        let mut replicas = self.replicas.iter();
        replicas.find(|((id, (group, _)), _)| *id == block && *group == pg).map(|(_, replica)| replica.clone())
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

pub fn attributes(file: &File) -> Attributes {
    let time = Timestamp::default();
    Attributes {
        lin: file.lin,
        kind: FileKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        nlink: 1,
        size: file.size,
        allocated: file.size,
        atime: time,
        mtime: time,
        ctime: time,
        revision: types::Revision(file.changed),
        xattrs: 0,
    }
}
