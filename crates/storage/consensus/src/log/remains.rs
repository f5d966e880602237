//! Reads a closed log that may be damaged, and copies its intact entries.
//!
//! Unlike [`Journal::open`], this continues after a damaged record and changes no segment. It holds one segment in memory.

use std::path::PathBuf;

use bytes::Bytes;
use runtime::Files;
use types::NodeId;

use super::committed_file::CommittedFile;
use super::entry::from_record;
use super::journal::{Journal, numbers_in};
use super::record::{Header, Kind, Location, Record};
use super::segment::{Beginning, Origin, SEGMENT_HEADER_LENGTH, decode_header, path_of, record_at, was_durable};
use super::vote_file::{VoteFile, VoteRecord};
use super::{LogDir, LogError};
use crate::raft::{Entry, MembershipRecord, Position, position};

/// What is left of a log. All methods block.
pub(crate) struct Remains {
    segments: Segments,
    pub entries: Entries,
    /// The commit hint.
    committed: Option<Position>,
    /// The term of the vote; `None` if both copies are damaged.
    pub term: Option<u64>,
}

struct Segments {
    files: Files,
    dir: LogDir,
    /// The directory of the segments that are read.
    source: PathBuf,
    node: NodeId,
    numbers: Vec<u64>,
}

/// What the segments show since the last reset.
#[derive(Default)]
pub(crate) struct Entries {
    /// Describes the first damage.
    pub damage: Option<String>,
    /// The entry before the first, if the log has been purged.
    pub purged: Option<Position>,
    /// The highest position that any header names.
    pub last: Option<Position>,
    /// The last intact membership, with its position.
    pub membership: Option<MembershipRecord>,
    /// Whether the newest segment shows where the log ended.
    has_end: bool,
    /// The first segment that is not a leftover of a purge.
    first_segment: Option<u64>,
    runs: Vec<Run>,
}

/// Consecutive intact entries.
struct Run {
    first: u64,
    last: Position,
}

/// The contents of one segment.
struct Contents {
    /// The previous entry and the origin, if the header is intact.
    header: Option<Beginning>,
    records: Vec<Record>,
    /// The last position in a record's header, even if its body is damaged.
    last: Option<Position>,
    /// The byte offset of the first damage.
    damaged_at: Option<u64>,
}

impl Remains {
    /// Reads the log in `dir`, but takes the segments from `source`.
    pub fn read(files: &Files, source: PathBuf, dir: LogDir, node: NodeId) -> Result<Self, LogError> {
        let Self { segments, entries, .. } = Self::of_segments(files, source, dir, node)?;
        let vote = segments.vote();
        vote.heal(entries.last)?;
        let term = match vote.read() {
            Err(error) if error.is_damage() => None,
            other => Some(other?.map_or(0, |vote| vote.term)),
        };
        let (_, committed) = CommittedFile::open(files, &segments.dir.committed)?;
        Ok(Self { segments, entries, committed, term })
    }

    /// Reads the log of a copy, which has neither a vote nor a commit hint.
    pub fn of_copy(files: &Files, source: PathBuf, node: NodeId) -> Result<Self, LogError> {
        let dir = LogDir::new(&source);
        Self::of_segments(files, source, dir, node)
    }

    fn of_segments(files: &Files, source: PathBuf, dir: LogDir, node: NodeId) -> Result<Self, LogError> {
        let numbers = if files.exists(&source)? { numbers_in(files, &source)?.into() } else { Vec::new() };
        let segments = Segments { files: files.clone(), dir, source, node, numbers };
        let mut entries = Entries::default();
        for &number in &segments.numbers {
            entries.add(&segments, number)?;
        }
        Ok(Self { segments, entries, committed: None, term: None })
    }

    /// Returns whether both logs have an intact entry at `index`, and the two differ.
    pub fn contradicts(&self, other: &Self, index: u64) -> Result<bool, LogError> {
        Ok(self.record(index)?.zip(other.record(index)?).is_some_and(|(own, other)| own != other))
    }

    fn record(&self, index: u64) -> Result<Option<Record>, LogError> {
        for number in self.numbers().rev() {
            let mut records = self.segments.read(number)?.records.into_iter();
            if let Some(record) = records.rfind(|record| record.position.index <= index) {
                return Ok(Some(record).filter(|record| record.position.index == index));
            }
        }
        Ok(None)
    }

    /// Returns the last entry that a state at `base` reaches through intact entries.
    pub fn reach(&self, base: Option<Position>) -> Option<Position> {
        let run = self.entries.runs.iter().find(|run| (run.first..=run.last.index).contains(&after(base)));
        run.map(|run| run.last).max(base)
    }

    /// Treats all entries as lost, so that a state reaches none beyond its own position.
    pub fn give_up_entries(&mut self) {
        self.entries.runs.clear();
    }

    /// Returns where the log ended before the damage, if that is known. `applied` is the position of the state.
    pub fn former_end(&self, applied: Option<Position>) -> Option<Position> {
        self.entries.last.max(applied).filter(|_| self.is_end_known(applied))
    }

    fn is_end_known(&self, applied: Option<Position>) -> bool {
        self.entries.has_end && after(self.committed) <= after(self.entries.last).max(after(applied))
    }

    /// Returns whether a state at `base` and the intact entries after it include everything that the log had.
    pub fn completes(&self, base: Option<Position>) -> bool {
        self.is_end_known(base) && after(self.reach(base)) >= after(self.entries.last)
    }

    /// Passes the payload of each intact batch after `position` to `visit`.
    pub fn visit_batches(&self, position: Option<Position>, mut visit: impl FnMut(&[u8])) -> Result<(), LogError> {
        for number in self.numbers() {
            let records = self.segments.read(number)?.records;
            let later = records.iter().filter(|record| record.position.index >= after(position));
            later.filter(|record| record.kind == Kind::Batch).for_each(|record| visit(&record.body));
        }
        Ok(())
    }

    /// Passes the entries that a state at `base` reaches to `visit`, until that fails.
    pub fn visit_reachable<E: From<LogError>>(
        &self,
        base: Option<Position>,
        mut visit: impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let reachable = after(base)..after(self.reach(base));
        for number in self.numbers() {
            let records = self.segments.read(number)?.records;
            for record in records.into_iter().filter(|record| reachable.contains(&record.position.index)) {
                let Some(entry) = from_record(record) else { return Ok(()) };
                visit(entry)?;
            }
        }
        Ok(())
    }

    /// Durably writes the entries that a state at `base` reaches to [`LogDir::replacement`]. Removes the commit hint if
    /// entries are lost.
    pub fn prepare_replacement(&self, base: Option<Position>, segment_bytes: u64) -> Result<(), LogError> {
        let Segments { files, dir, node, .. } = &self.segments;
        files.remove_dir_all(&dir.replacement())?;
        let mut journal = Journal::create(files, &dir.replacement(), *node, segment_bytes)?;
        if let Some(base) = base {
            for segment in journal.detach(base)? {
                journal.remove(&segment)?;
            }
        }
        let kept = after(base)..after(self.reach(base));
        for number in self.numbers() {
            let mut records = self.segments.read(number)?.records;
            records.retain(|record| kept.contains(&record.position.index));
            journal.append(&records)?;
        }
        journal.sync()?;
        if !self.completes(base) {
            files.remove_if_exists(&dir.committed)?;
        }
        Ok(())
    }

    /// Records that this node leads in `term`.
    pub fn write_vote(&self, term: u64) -> Result<(), LogError> {
        self.segments.vote().write(Some(VoteRecord { term, leader: self.segments.node.get(), elected: true }))
    }

    /// Raises the vote to the leader that created the entry at `position`, which a member must have accepted to have that entry.
    pub fn follow(&self, position: Position) -> Result<(), LogError> {
        let file = self.segments.vote();
        if file.read()?.is_some_and(|vote| (vote.term, vote.leader) >= (position.term, position.leader)) {
            return Ok(());
        }
        file.write(Some(VoteRecord { term: position.term, leader: position.leader, elected: true }))
    }

    fn numbers(&self) -> impl DoubleEndedIterator<Item = u64> {
        let first = self.entries.first_segment;
        self.segments.numbers.iter().copied().filter(move |number| Some(*number) >= first)
    }
}

impl Entries {
    /// Adds the next segment.
    fn add(&mut self, segments: &Segments, number: u64) -> Result<(), LogError> {
        let Contents { header, records, last, damaged_at } = segments.read(number)?;
        if matches!(header, Some((_, Origin::Reset))) {
            *self = Self::default();
        }
        let path = path_of(&segments.source, number);
        if let Some(offset) = damaged_at {
            self.damage.get_or_insert_with(|| LogError::Damaged { path, offset }.to_string());
        } else if self.first_segment.is_some() && header.is_some_and(|(previous, _)| previous != self.last) {
            let expected = self.last.map_or(0, |last| last.index);
            self.damage.get_or_insert_with(|| LogError::Gap { path, expected }.to_string());
        }
        if self.first_segment.is_none() {
            self.first_segment = Some(number);
            self.purged = header.and_then(|(previous, _)| previous);
        }
        self.has_end = header.is_some() || !records.is_empty();
        self.last = self.last.max(header.and_then(|(previous, _)| previous)).max(last);
        records.iter().for_each(|record| self.add_record(record));
        Ok(())
    }

    fn add_record(&mut self, record: &Record) {
        let at = record.position;
        match self.runs.last_mut().filter(|run| run.last.index + 1 == at.index) {
            Some(run) => run.last = at,
            None => self.runs.push(Run { first: at.index, last: at }),
        }
        if record.kind == Kind::Membership
            && let Some(membership) = position::decode::<MembershipRecord>(&record.body)
        {
            self.membership = Some(MembershipRecord { at: Some(at), ..membership });
        }
    }
}

impl Segments {
    fn vote(&self) -> VoteFile {
        VoteFile::new(&self.files, self.dir.vote.clone(), self.node)
    }

    fn read(&self, number: u64) -> Result<Contents, LogError> {
        let bytes = match self.files.read_from_disk(&path_of(&self.source, number)) {
            Err(error) if error.is_eio() => Vec::new(),
            other => other?,
        };
        let start = Location { node: self.node, segment: number, offset: 0 };
        Ok(parse(&Bytes::from(bytes), start, self.numbers.last() == Some(&number)))
    }
}

/// Finds the intact records of a segment. The newest one may end in a torn write, which is not damage.
fn parse(bytes: &Bytes, start: Location, is_newest: bool) -> Contents {
    let header = decode_header(bytes, start.node);
    let mut contents = Contents { header, records: Vec::new(), last: None, damaged_at: header.is_none().then_some(0) };
    let mut offset = SEGMENT_HEADER_LENGTH;
    while let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) {
        let here = start.advanced_by(offset);
        if let Some((_, record)) = record_at(bytes, start, here.offset) {
            offset += record.length();
            contents.last = Some(record.position);
            contents.records.push(record);
        } else if is_newest && contents.damaged_at.is_none() && !was_durable(rest, here) {
            break;
        } else {
            contents.damaged_at = contents.damaged_at.or(Some(here.offset));
            contents.last = contents.last.max(Header::decode(rest, here).map(|header| header.position));
            offset += 1;
        }
    }
    contents
}

/// Returns the index that follows a position.
fn after(position: Option<Position>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}
