//! Little-endian integer fields, and the checksum that seals them.

/// Returns `head` and `fields`, padded with zeros and followed by their CRC-32, as `length` bytes in all.
pub(super) fn seal(head: &[u8], fields: &[u64], length: usize) -> Vec<u8> {
    let mut out = head.to_vec();
    out.extend(fields.iter().flat_map(|field| field.to_le_bytes()));
    out.resize(length - 4, 0);
    out.extend(crc32fast::hash(&out).to_le_bytes());
    out
}

/// Returns whether the first `length` bytes end with the CRC-32 that [`seal`] appends.
pub(super) fn is_sealed(bytes: &[u8], length: usize) -> bool {
    let sealed = bytes.get(..length).and_then(<[u8]>::split_last_chunk::<4>);
    sealed.is_some_and(|(checked, crc)| crc32fast::hash(checked) == u32::from_le_bytes(*crc))
}

pub(super) fn take_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(offset..offset.checked_add(4)?)?.try_into().ok()?))
}

pub(super) fn take_u64(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(offset..offset.checked_add(8)?)?.try_into().ok()?))
}
