//! Quota ancestor index keys.

use types::Lin;

use super::{Field, KeyReader, composite_key};

/// Records that a directory has a quota in the subtree of one child. Sorted by depth within the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaAncestorKey {
    pub directory: Lin,
    /// The depth of the deepest such quota, relative to `directory`.
    pub levels: u8,
    /// The child whose subtree, including itself, contains the quota.
    pub child: Lin,
}

composite_key!(QuotaAncestorKey { directory, levels, child });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::keys::Key as _;

    #[test]
    fn keys_sort_by_depth_and_round_trip() {
        let key = |levels, child| QuotaAncestorKey { directory: Lin(3), levels, child: Lin(child) };
        assert!(key(1, u64::MAX).encode() < key(2, 4).encode());
        assert_eq!(QuotaAncestorKey::decode(&key(2, 4).encode()), Some(key(2, 4)));
        assert_eq!(QuotaAncestorKey::decode(&key(2, 4).encode()[1..]), None);
    }
}
