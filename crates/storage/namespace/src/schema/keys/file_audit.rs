//! Keys of the file audit. Its rows share the family `audit_class`, where they follow the counters of the classes.

use types::Revision;

use super::{Key, KeyRange, KeyReader};

/// The first byte of the keys of open blocks. No key of the file audit starts with a lower one.
pub const FILE_AUDIT_START: u8 = 0xF0;

/// A sequence of file events. Each is bounded on its own, so that reads and denials cannot push out changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Stream {
    Changes = b'c',
    /// Reads and denials.
    Accesses = b'r',
}

impl Stream {
    pub const ALL: [Self; 2] = [Self::Changes, Self::Accesses];
}

/// A part of a stream's open block, named by the position of its first event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotKey {
    pub stream: Stream,
    pub slot: u8,
}

impl Key for SlotKey {
    fn encode(&self) -> Vec<u8> {
        vec![FILE_AUDIT_START, self.stream as u8, self.slot]
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let stream = read_stream(&mut reader, FILE_AUDIT_START)?;
        let [slot] = reader.bytes::<1>()?;
        reader.end(Self { stream, slot })
    }
}

/// A sealed block, named by the revision of its last event. `TAG` selects the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealedKey<const TAG: u8> {
    pub stream: Stream,
    pub last: Revision,
}

pub type SummaryKey = SealedKey<0xF1>;
pub type EventBlockKey = SealedKey<0xF2>;

impl<const TAG: u8> SealedKey<TAG> {
    /// Returns the keys of a stream's blocks that have events after a revision.
    pub fn after(stream: Stream, last: Revision) -> KeyRange {
        KeyRange::prefix([TAG, stream as u8]).after(&Self { stream, last })
    }
}

impl<const TAG: u8> Key for SealedKey<TAG> {
    fn encode(&self) -> Vec<u8> {
        [TAG, self.stream as u8].into_iter().chain(self.last.0.to_be_bytes()).collect()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let stream = read_stream(&mut reader, TAG)?;
        let last = Revision(reader.number()?);
        reader.end(Self { stream, last })
    }
}

/// A share of a stream: the events of one user in one export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey {
    pub stream: Stream,
    /// A hash of the export's path.
    pub export: u64,
    /// A hash of the actor's identity.
    pub user: u64,
}

impl ShareKey {
    const TAG: u8 = 0xF3;

    pub fn all(stream: Stream) -> KeyRange {
        KeyRange::prefix([Self::TAG, stream as u8])
    }
}

impl Key for ShareKey {
    fn encode(&self) -> Vec<u8> {
        [&[Self::TAG, self.stream as u8][..], &self.export.to_be_bytes(), &self.user.to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let stream = read_stream(&mut reader, Self::TAG)?;
        let export = reader.number()?;
        let user = reader.number()?;
        reader.end(Self { stream, export, user })
    }
}

fn read_stream(reader: &mut KeyReader<'_>, tag: u8) -> Option<Stream> {
    let start = reader.bytes::<2>()?;
    Stream::ALL.into_iter().find(|stream| start == [tag, *stream as u8])
}
