//! How far each kind of writer may fill a volume (docs/protocols/storage-data.md#room).

/// The part of a volume that background work leaves to clients: 5 %, up to this many bytes.
const RESERVE_BYTES_MAX: u64 = 8 << 30;
/// Holds a shard of the longest block.
const OVERDRAFT_BYTES: u64 = 3 << 20;

/// The claim of a write on the free space of a volume, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritePriority {
    /// Work that can wait. It leaves the whole reserve.
    Background,
    /// Work that restores data or redundancy, or that frees more space than it takes. It leaves a quarter of the reserve.
    Repair,
    /// A client's write, which may use all the space.
    Client,
    /// A shard that replaces a larger replica on the same volume. It may briefly exceed the space of a full volume.
    Replacement,
}

impl WritePriority {
    /// Returns the bytes that such a write leaves free on a volume of `capacity_bytes`.
    pub fn reserve_bytes(self, capacity_bytes: u64) -> u64 {
        let reserve = (capacity_bytes / 20).min(RESERVE_BYTES_MAX);
        match self {
            Self::Background => reserve,
            Self::Repair => reserve / 4,
            Self::Client | Self::Replacement => 0,
        }
    }

    /// Returns the bytes that such a write may use beyond what is available to clients.
    pub const fn overdraft_bytes(self) -> u64 {
        if matches!(self, Self::Replacement) { OVERDRAFT_BYTES } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_grows_with_the_volume_up_to_a_limit() {
        let priorities = [WritePriority::Background, WritePriority::Repair, WritePriority::Client];
        assert_eq!(priorities.map(|priority| priority.reserve_bytes(8000)), [400, 100, 0]);
        assert_eq!(priorities.map(|priority| priority.reserve_bytes(16 << 40)), [8 << 30, 2 << 30, 0]);
    }
}
