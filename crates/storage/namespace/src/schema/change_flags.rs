//! The flags stored in the change index.

use std::fmt;
use std::ops::BitOr;

/// The aspects of a LIN that changed since some revision. Conservative: a set flag may reflect an earlier change, but a
/// clear flag guarantees that there was none.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct ChangeFlags(u8);

impl ChangeFlags {
    /// Mode, owner, times, size, link count or entry count.
    pub const ATTRIBUTES: Self = Self(1);
    /// File data.
    pub const CONTENT: Self = Self(1 << 1);
    /// A link to this LIN was added, removed or renamed.
    pub const LINKS: Self = Self(1 << 2);
    /// Extended attributes.
    pub const XATTRS: Self = Self(1 << 3);
    /// The LIN was created.
    pub const CREATED: Self = Self(1 << 4);
    /// The LIN was removed.
    pub const REMOVED: Self = Self(1 << 5);
    /// All flags: anything may have changed.
    pub const ALL: Self = Self((1 << 6) - 1);

    const NAMES: [(Self, &'static str); 6] = [
        (Self::ATTRIBUTES, "attributes"),
        (Self::CONTENT, "content"),
        (Self::LINKS, "links"),
        (Self::XATTRS, "xattrs"),
        (Self::CREATED, "created"),
        (Self::REMOVED, "removed"),
    ];

    /// Returns whether all flags in `other` are set.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns these flags with those in `other` cleared.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) const fn bits(self) -> u8 {
        self.0
    }

    /// Ignores unknown bits.
    pub(crate) const fn from_bits(bits: u8) -> Self {
        Self(bits & Self::ALL.0)
    }
}

impl BitOr for ChangeFlags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Debug for ChangeFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Self::NAMES.iter().filter(|(flag, _)| self.contains(*flag)).map(|(_, name)| name);
        f.debug_set().entries(names).finish()
    }
}
