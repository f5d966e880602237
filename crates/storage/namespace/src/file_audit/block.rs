//! Packs, unpacks and reads blocks of events.

use bytes::Bytes;
use types::{EventPlace, FileEvent, OtherLinks, Revision, Timestamp};

use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::{EventBlockKey, Key, SlotKey, Stream};
use crate::schema::rows::{EventBlockRow, PackedEvent, PackedPlace, StreamCounts};
use crate::schema::tables::{EventBlocks, OpenEvents};
use crate::storage::{Read as _, Rows};

/// The typical size of an unpacked event without its paths, in bytes.
const EVENT_BYTES: usize = 64;

/// What an event is packed relative to.
#[derive(Default)]
struct Previous {
    revision: Revision,
    at: Timestamp,
    path: Bytes,
}

/// Packs events, which are ordered by revision.
pub fn pack(events: &[FileEvent]) -> EventBlockRow {
    let mut block = EventBlockRow::default();
    let mut previous = Previous::default();
    for event in events {
        let actor = block.actors.iter().position(|known| *known == event.actor).unwrap_or(block.actors.len());
        if actor == block.actors.len() {
            block.actors.push(event.actor.clone());
        }
        block.events.push(previous.pack(event, actor));
    }
    block
}

/// Returns `None` if the block is malformed.
pub fn unpack(block: &EventBlockRow) -> Option<Vec<FileEvent>> {
    let mut previous = Previous::default();
    block.events.iter().map(|packed| previous.unpack(packed, block)).collect()
}

impl Previous {
    fn pack(&mut self, event: &FileEvent, actor: usize) -> PackedEvent {
        let &FileEvent { revision, at, action, lin, kind, displaced, count, .. } = event;
        let step = revision.0.saturating_sub(self.revision.0);
        let new_time = (at != self.at).then_some(at);
        self.revision = revision;
        self.at = at;
        let place = self.pack_place(&event.place);
        let to = event.to.as_ref().map(|to| self.pack_place(to));
        let links = event.links.places.iter().map(|link| self.pack_place(link)).collect();
        let has_more_links = event.links.has_more;
        PackedEvent { step, at: new_time, actor, action, lin, kind, place, to, displaced, count, links, has_more_links }
    }

    fn pack_place(&mut self, place: &EventPlace) -> PackedPlace {
        let shared = self.path.iter().zip(place.path.iter()).take_while(|(one, other)| one == other).count();
        self.path = place.path.clone();
        PackedPlace { parent: place.parent, shared, rest: place.path.slice(shared..) }
    }

    fn unpack(&mut self, packed: &PackedEvent, block: &EventBlockRow) -> Option<FileEvent> {
        let &PackedEvent { step, at, actor, action, lin, kind, displaced, count, .. } = packed;
        self.revision = Revision(self.revision.0.checked_add(step)?);
        self.at = at.unwrap_or(self.at);
        let actor = block.actors.get(actor)?.clone();
        let place = self.unpack_place(&packed.place)?;
        let to = match &packed.to {
            Some(to) => Some(self.unpack_place(to)?),
            None => None,
        };
        let places = packed.links.iter().map(|link| self.unpack_place(link)).collect::<Option<_>>()?;
        let links = OtherLinks { places, has_more: packed.has_more_links };
        let Self { revision, at, .. } = *self;
        Some(FileEvent { revision, at, actor, action, lin, kind, place, to, displaced, count, links })
    }

    fn unpack_place(&mut self, packed: &PackedPlace) -> Option<EventPlace> {
        let path = [self.path.get(..packed.shared)?, packed.rest.as_ref()].concat();
        self.path = path.into();
        let is_valid = self.path.len() <= EventPlace::PATH_LENGTH_MAX;
        is_valid.then(|| EventPlace { parent: packed.parent, path: self.path.clone() })
    }
}

/// Returns the size of an unpacked event.
pub fn estimated_bytes(event: &FileEvent) -> u64 {
    (EVENT_BYTES + event.all_places().map(|place| place.path.len()).sum::<usize>()) as u64
}

/// Counts further events of the open block.
pub fn count_open(counts: &mut StreamCounts, events: &[FileEvent]) {
    for event in events {
        counts.open = counts.open.saturating_add(1);
        counts.open_bytes += estimated_bytes(event);
        counts.newest = event.revision;
    }
}

/// Reads the events of a stream's open block, oldest first.
pub fn read_open(rows: &dyn Rows, stream: Stream, counts: StreamCounts) -> Result<Vec<FileEvent>> {
    let mut events: Vec<FileEvent> = Vec::new();
    while let Some(slot) = u8::try_from(events.len()).ok().filter(|slot| *slot < counts.open) {
        let key = SlotKey { stream, slot };
        events.extend(read_part(rows, key)?.ok_or_else(|| corrupt(&key, "events are missing or malformed"))?);
    }
    Ok(events)
}

/// Reads one row of an open block, which has at least one event. Returns `None` if it is missing or malformed.
pub fn read_part(rows: &dyn Rows, key: SlotKey) -> Result<Option<Vec<FileEvent>>> {
    Ok(rows.row::<OpenEvents>(&key)?.as_ref().and_then(unpack).filter(|events| !events.is_empty()))
}

/// An unpacked sealed block.
pub struct Sealed {
    /// Oldest first.
    pub events: Vec<FileEvent>,
    /// As in [`EventBlockRow`].
    pub exports: Vec<Bytes>,
}

impl Sealed {
    pub fn pack(&self) -> EventBlockRow {
        EventBlockRow { exports: self.exports.clone(), ..pack(&self.events) }
    }
}

/// Reads the block that was sealed at the revision `last`.
pub fn read_sealed(rows: &dyn Rows, stream: Stream, last: Revision) -> Result<Sealed> {
    let key = EventBlockKey { stream, last };
    let block = rows.row::<EventBlocks>(&key)?.ok_or_else(|| corrupt(&key, "block of events is missing"))?;
    let events = unpack(&block).ok_or_else(|| corrupt(&key, "block of events is malformed"))?;
    Ok(Sealed { events, exports: block.exports })
}

fn corrupt(key: &impl Key, reason: &str) -> StoreError {
    StoreError::corrupt(Family::AuditClass.name(), &key.encode(), reason)
}
