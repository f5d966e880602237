//! The commit hint: the last known committed position, which lets a restarted node replay its log without a leader.
//!
//! It is overwritten in place, alternating between two slots, and synced only on request. If it is lost, the node
//! waits for a leader before applying those entries again.

use std::path::Path;

use runtime::{File, Files};

use super::LogError;
use super::fields::{is_sealed, seal, take_u32, take_u64};
use crate::raft::Position;

const MAGIC: [u8; 4] = *b"HFLC";
pub(super) const SLOT_LENGTH: usize = 64;

#[derive(Debug)]
pub(super) struct CommittedFile {
    file: File,
    written: u64,
}

impl CommittedFile {
    /// Opens or creates the file, and returns the position in the newest valid slot.
    pub fn open(files: &Files, path: &Path) -> Result<(Self, Option<Position>), LogError> {
        let file = files.open_write(path)?;
        let mut bytes = vec![0; 2 * SLOT_LENGTH];
        let read = file.read_at(0, &mut bytes)?;
        bytes.truncate(read);
        let newest = bytes.chunks(SLOT_LENGTH).filter_map(decode).max_by_key(|(written, _)| *written);
        let written = newest.map_or(0, |(written, _)| written);
        Ok((Self { file, written }, newest.map(|(_, position)| position)))
    }

    /// Records a position. It survives a process crash but not necessarily a power loss.
    pub fn write(&mut self, position: Position) -> Result<(), LogError> {
        self.written += 1;
        Ok(self.file.write_all_at((self.written % 2) * SLOT_LENGTH as u64, &encode(self.written, position))?)
    }
}

/// Encodes a slot; `written` is the sequence number of the write.
pub(super) fn encode(written: u64, position: Position) -> Vec<u8> {
    let fields = [written, position.index, position.term, position.leader];
    seal(&[MAGIC, 1_u32.to_le_bytes()].concat(), &fields, SLOT_LENGTH)
}

pub(super) fn decode(slot: &[u8]) -> Option<(u64, Position)> {
    if !slot.starts_with(&MAGIC) || take_u32(slot, 4)? != 1 || !is_sealed(slot, SLOT_LENGTH) {
        return None;
    }
    let position = Position { index: take_u64(slot, 16)?, term: take_u64(slot, 24)?, leader: take_u64(slot, 32)? };
    Some((take_u64(slot, 8)?, position))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_valid_slot_wins() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::real();
        let path = dir.path().join("committed");
        let position = |index| Position { term: 1, leader: 1, index };
        let (mut file, found) = CommittedFile::open(&files, &path).unwrap();
        assert_eq!(found, None);
        for index in 1..=3 {
            file.write(position(index)).unwrap();
        }
        assert_eq!(CommittedFile::open(&files, &path).unwrap().1, Some(position(3)));

        files.open_write(&path).unwrap().write_all_at(SLOT_LENGTH as u64 + 20, &[0xff]).unwrap();
        assert_eq!(CommittedFile::open(&files, &path).unwrap().1, Some(position(2)));
    }
}
