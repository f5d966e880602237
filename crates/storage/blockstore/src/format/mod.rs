//! On-disk formats of segments, records and a volume's metadata files. `FORMAT.md` has the byte layouts.

pub(crate) mod envelope;
pub(crate) mod identity;
pub(crate) mod owner;
pub(crate) mod record;
pub(crate) mod retired;
pub(crate) mod revision;
pub(crate) mod segment;

/// A cursor over fixed-width little-endian fields: the bytes not yet consumed.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl Fields<'_> {
    pub(crate) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.take().map(|[byte]| byte)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    pub(crate) fn i64(&mut self) -> Option<i64> {
        self.take().map(i64::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }
}
