//! On-disk formats of segments, records and a volume's metadata files. `FORMAT.md` has the byte layouts.

pub(crate) mod envelope;
pub(crate) mod fields;
pub(crate) mod identity;
pub(crate) mod owner;
pub(crate) mod record;
pub(crate) mod retired;
pub(crate) mod revision;
pub(crate) mod segment;
