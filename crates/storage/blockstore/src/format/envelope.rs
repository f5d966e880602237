//! The envelope shared by a volume's small metadata files.
//!
//! Layout: magic (4 bytes), version (1), flags (3), volume ID (16), body, CRC-32 of all preceding bytes (4).

use types::VolumeId;
use uuid::Uuid;

use crate::format::Fields;

/// A type of metadata file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileType {
    pub(crate) magic: [u8; 4],
    pub(crate) version: u8,
}

/// The contents of a validated file.
pub(crate) struct Envelope<'a> {
    pub(crate) flags: [u8; 3],
    pub(crate) volume: VolumeId,
    pub(crate) body: Fields<'a>,
}

impl FileType {
    pub(crate) fn encode(self, flags: [u8; 3], volume: VolumeId, body: &[u8]) -> Vec<u8> {
        let mut bytes = [&self.magic[..], &[self.version], &flags, volume.0.as_bytes(), body].concat();
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Validates the envelope and returns its contents, or the reason why it is invalid.
    pub(crate) fn decode(self, bytes: &[u8]) -> Result<Envelope<'_>, &'static str> {
        const TOO_SHORT: &str = "file is too short";
        let (covered, checksum) = bytes.split_last_chunk::<4>().ok_or(TOO_SHORT)?;
        let mut body = Fields(covered);
        if body.take() != Some(self.magic) {
            return Err("bad magic number");
        }
        let [version, flags @ ..] = body.take::<4>().ok_or(TOO_SHORT)?;
        if version != self.version {
            return Err("unsupported version");
        }
        if crc32fast::hash(covered) != u32::from_le_bytes(*checksum) {
            return Err("checksum mismatch");
        }
        let volume = VolumeId(Uuid::from_bytes(body.take().ok_or(TOO_SHORT)?));
        Ok(Envelope { flags, volume, body })
    }

    /// Like [`FileType::decode`], but also requires the file to belong to `volume`.
    pub(crate) fn decode_for(self, bytes: &[u8], volume: VolumeId) -> Option<Envelope<'_>> {
        self.decode(bytes).ok().filter(|opened| opened.volume == volume)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    /// Asserts that `parse` accepts `bytes` and rejects every truncation, extension and bit flip.
    pub(crate) fn assert_detects_corruption<T: std::fmt::Debug>(bytes: &[u8], parse: impl Fn(&[u8]) -> Option<T>) {
        assert!(parse(bytes).is_some());
        assert!((0..bytes.len()).all(|length| parse(&bytes[..length]).is_none()));
        assert!(parse(&[bytes, &[0]].concat()).is_none());
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&bad).is_none(), "bit {bit}");
        }
    }
}
