//! The apply budget: a limit on the rows that one log entry may touch.
//!
//! Entries are applied serially, so a slow entry stalls the cluster. Each operation is bounded, but an entry can carry
//! 2048 of them and a small request can touch many rows. Once the budget is spent, the entry stops before the next
//! operation that is not [quick](is_quick). The remaining operations have no effect, and the leader proposes them again
//! ahead of later non-quick work. Rejecting them instead would penalize clients for each other's load, and the
//! rejection would be cached.
//!
//! Each entry ends with a share of deferred work (dropping orphan extents, block GC): as many rows as its operations
//! touched, plus a fixed amount. The backlog therefore shrinks at least as fast as it grows.
//!
//! Costs depend only on the state and the log, never on caches or write batch boundaries, so every node stops an entry
//! at the same operation.

use types::{Append, AttributeChanges, Change, Content, Create, FileKind, NewInode, Operation};

/// Row budget of one entry: four times the extents that one write may replace. Also the size at which a write batch is
/// closed.
pub const ROWS_MAX: usize = 1 << 18;
/// Extra rows of deferred work per operation in the entry.
const SHARE: usize = 256;
/// Maximum number of operations that earn [`SHARE`].
const SHARES_MAX: usize = 16;

/// A row limit and the rows spent against it.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    limit: usize,
    spent: usize,
    operations: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { limit: ROWS_MAX, spent: 0, operations: 0 }
    }
}

impl Budget {
    pub const fn begin(&mut self) {
        self.operations += 1;
    }

    /// Accounts for rows read or created.
    pub const fn charge(&mut self, rows: usize) {
        self.spent = self.spent.saturating_add(rows);
    }

    pub const fn spent(&self) -> usize {
        self.spent
    }

    /// Returns the unspent rows. An operation that has started runs to completion even at zero.
    pub const fn remaining(&self) -> usize {
        self.limit.saturating_sub(self.spent)
    }

    /// Returns the budget for the deferred work at the end of the entry.
    pub fn deferred_share(&self) -> Self {
        let limit = self.spent.saturating_add(SHARE * self.operations.min(SHARES_MAX));
        Self { limit, spent: 0, operations: 0 }
    }
}

/// Returns whether an operation is [quick](is_quick) or a write without blocks, for whomever it is made. Such a write replaces no more
/// rows than it has bytes, and usually one.
pub fn is_bounded_by_size(operation: &Operation) -> bool {
    let change = match operation {
        Operation::Change(change) | Operation::ChangeAs { change, .. } => change,
        Operation::Logged(logged) => &logged.change,
        _ => return is_quick(operation),
    };
    matches!(change, Change::Patch { .. } | Change::WriteInline { .. }) || is_quick_change(change)
}

/// Returns whether an operation touches few rows regardless of the state. Anything that replaces or truncates data is
/// not quick (it drops extents), nor is creating or moving a directory (it walks all ancestors).
///
/// This decides where an entry stops, so all members must agree on it. Session renewals are quick so that ticks, which
/// expire sessions, cannot overtake them.
pub fn is_quick(operation: &Operation) -> bool {
    match operation {
        Operation::Change(change) => is_quick_change(change),
        operation => matches!(operation, Operation::Tick { .. } | Operation::RaiseBlockMark { .. }),
    }
}

fn is_quick_change(change: &Change) -> bool {
    match change {
        Change::Create(Create { inode: NewInode { kind: FileKind::Directory, .. }, .. }) => false,
        change => matches!(
            change,
            Change::Create(Create { replace: false, .. })
                | Change::Link { .. }
                | Change::SetAttributes { changes: AttributeChanges { size: None, .. }, .. }
                | Change::SetXattr { .. }
                | Change::RemoveXattr { .. }
                | Change::Append(Append { content: Content::Empty, .. })
        ),
    }
}
