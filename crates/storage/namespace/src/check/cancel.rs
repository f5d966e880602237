//! Makes a check cancellable by failing its reads.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::storage::database::{Direction, Pairs, Rows};

/// Fails every read with [`StoreError::Cancelled`] once `cancelled` is set.
pub struct Cancellable<'a> {
    pub rows: &'a dyn Rows,
    pub cancelled: &'a AtomicBool,
}

impl Cancellable<'_> {
    fn poll(&self) -> Result<(), StoreError> {
        if self.cancelled.load(Ordering::Relaxed) { Err(StoreError::Cancelled) } else { Ok(()) }
    }
}

impl Rows for Cancellable<'_> {
    fn visit(&self, family: Family, key: &[u8], visitor: &mut dyn FnMut(&[u8])) -> Result<(), StoreError> {
        self.poll()?;
        self.rows.visit(family, key, visitor)
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        Box::new(self.rows.walk(family, range, direction).map(|pair| self.poll().and(pair)))
    }
}
