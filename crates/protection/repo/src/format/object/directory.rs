//! The footer directory: an index of an object's slots, pages and references.

use serde::{Deserialize, Serialize};

use crate::Table;
use crate::names::Writer;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Directory {
    /// Indexed by slot number.
    pub(crate) slots: Vec<SlotPlace>,
    /// Ordered by table (as in [`Table::ALL`]), then by key.
    pub(crate) pages: Vec<PagePlace>,
    /// Other objects that rows reference by the local numbers 1, 2, …
    pub(crate) references: Vec<Writer>,
}

impl Directory {
    /// Hides the rows that describe files, and the references that only they use.
    pub(crate) fn keep_only_blocks(&mut self) {
        // A page's position is its nonce, so the others must stay in place. No cursor reads `objects` from a footer.
        for page in self.pages.iter_mut().filter(|page| page.table != Table::Blocks) {
            page.table = Table::Objects;
        }
        self.references.clear();
    }
}

/// Byte range of a sealed slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotPlace {
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

/// Location and size of a page of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PagePlace {
    pub(crate) table: Table,
    /// Offset in the object.
    pub(crate) offset: u64,
    /// Length of the sealed page.
    pub(crate) sealed_length: u32,
    /// Length after decryption and decompression.
    pub(crate) plain_length: u32,
    pub(crate) rows: u32,
}
