//! The death of blocks, found in bounded steps (rules P8 and P9).
//!
//! A place of a block that lost a row may have others. They lie within the block's length, among the rows of whatever was
//! written over it, and mostly one look tells. Where those are many, a search to the end would hold up everything behind it
//! in the log: it goes as far as one operation may, is noted with how far it is, and later operations take it on.
//!
//! Places may overlap. A write over thousands of short extents leaves as many, which may all reach over the same 4 MiB of a
//! file, and there is nothing there but rows that are deleted. These cannot be counted, because a node may have applied
//! their deletion long before or in the same batch. So an operation passes them once, and not for each place.
//!
//! No use comes to lie behind a search. What is left of a row that is cut begins where the row did, or further on. A row that
//! a snapshot keeps goes to the history, which is searched last. Only a clone brings a use back, and that ends the search.

use std::collections::{BTreeMap, BTreeSet};

use types::{BlockId, FreedCopy, PgId};

use crate::database::Rows;
use crate::error::StoreError;
use crate::family::Family;
use crate::keys::{FreedKey, Key as _, KeyRange, next_key};
use crate::places::{PlaceKey, decoded};
use crate::read::Read as _;
use crate::rows::{ExtentRow, FreedRow, SearchRow, Searched};
use crate::tables::{Blocks, Extents, Freed, Pgs, References, Searches, Table as _, Versioned as _};
use crate::transaction::Transaction;

/// Rows of extents that one operation looks at for all places that lost one, or one step for searches that were noted.
const SEARCHED_AT_ONCE_MAX: usize = 4096;
/// Places that one operation searches of those that lost a row in it: as many as it may clone or clear extents.
const PLACES_AT_ONCE_MAX: usize = 4096;
/// Searches that one step takes on: each may free a block, which takes some look-ups.
const SEARCHES_AT_ONCE_MAX: usize = 256;

/// A place where uses of a block are searched, and how far that is.
type Search = (PlaceKey, SearchRow);

/// What a search has come to.
enum Found {
    /// The block is used there.
    Use,
    /// It is not.
    Nothing,
    /// There are more rows than may be looked at: the key to go on with.
    TooMany(Vec<u8>),
}

/// Rows of extents that are read once for all places. These come in the order in which their rows begin.
struct Passage<'a, R> {
    rows: &'a R,
    family: Family,
    /// The rows that were read, with the places that they are uses of.
    read: BTreeMap<Vec<u8>, Option<PlaceKey>>,
    /// Up to where they are all that there are, from where the last place begins.
    reached: Vec<u8>,
}

impl<R: Rows> Passage<'_, R> {
    /// Searches for a use of a block in a place, among rows of which so many may be looked at.
    fn find(&mut self, place: PlaceKey, among: &KeyRange, left: &mut usize) -> Result<Found, StoreError> {
        let known = self.read.range(among.start.clone()..);
        for (key, used) in known.take_while(|(key, _)| among.end.as_ref().is_none_or(|end| *key < end)) {
            if let Some(found) = look(place, key, *used, left) {
                return Ok(found);
            }
        }
        let ahead = KeyRange { start: among.start.clone().max(self.reached.clone()), end: among.end.clone() };
        if ahead.is_empty() {
            return Ok(Found::Nothing);
        }
        for pair in self.rows.scan(self.family, ahead) {
            let pair = pair?;
            let key = pair.0.clone();
            let used = decoded(self.family, Ok(pair))?.map(|found| found.place);
            self.read.insert(key.clone(), used);
            self.reached = next_key(&key);
            if let Some(found) = look(place, &key, used, left) {
                return Ok(found);
            }
        }
        if let Some(end) = &among.end {
            self.reached.clone_from(end);
        }
        Ok(Found::Nothing)
    }
}

/// Looks at a row, if one more may be looked at; tells whether that ends the search.
fn look(place: PlaceKey, key: &[u8], used: Option<PlaceKey>, left: &mut usize) -> Option<Found> {
    let Some(rest) = left.checked_sub(1) else { return Some(Found::TooMany(key.to_vec())) };
    *left = rest;
    (used == Some(place)).then_some(Found::Use)
}

/// The keys of the rows that a search has still to look at.
fn rows_left(place: &PlaceKey, search: &SearchRow) -> KeyRange {
    let mut rows = place.range(search.block_length);
    if rows.start < search.from {
        rows.start.clone_from(&search.from);
    }
    rows
}

impl Transaction<'_> {
    /// Frees the blocks that lost their last use in this operation, as far as it can tell.
    pub fn free_unused_blocks(&mut self) -> Result<(), StoreError> {
        let mut searches = Vec::new();
        for (place, ExtentRow { pg, block_length, .. }) in std::mem::take(&mut self.lost) {
            if self.is_searched(&place)? {
                continue;
            }
            let search = SearchRow { pg, block_length, searched: Searched::Head, from: Vec::new() };
            if searches.len() < PLACES_AT_ONCE_MAX {
                searches.push((place, search));
            } else {
                self.note_search(&place, &search);
            }
        }
        self.search(searches)
    }

    /// Takes searches on that were noted, if there are any.
    pub fn search_on(&mut self) -> Result<(), StoreError> {
        if self.progress.searches == 0 {
            return Ok(());
        }
        let noted = self.rows::<Searches>(KeyRange::all()).take(SEARCHES_AT_ONCE_MAX).collect::<Result<Vec<_>, _>>()?;
        self.allowance.take(noted.len());
        for (place, _) in &noted {
            self.end_search(place)?;
        }
        self.search(noted)
    }

    /// Ends the search for uses of a block in a place, if there is one.
    pub fn end_search(&mut self, place: &PlaceKey) -> Result<(), StoreError> {
        if self.is_searched(place)? {
            self.delete::<Searches>(place);
            self.progress.searches = self.progress.searches.saturating_sub(1);
        }
        Ok(())
    }

    fn is_searched(&self, place: &PlaceKey) -> Result<bool, StoreError> {
        Ok(self.progress.searches > 0 && self.row::<Searches>(place)?.is_some())
    }

    /// Leaves a search to later operations.
    fn note_search(&mut self, place: &PlaceKey, search: &SearchRow) {
        self.put::<Searches>(place, search);
        self.progress.searches += 1;
    }

    /// Searches for uses of blocks in places, as far as one operation may, and frees those blocks that lost their last one.
    fn search(&mut self, searches: Vec<Search>) -> Result<(), StoreError> {
        let mut left = SEARCHED_AT_ONCE_MAX;
        let in_head = |(_, search): &Search| search.searched == Searched::Head;
        let (head, mut history): (Vec<_>, Vec<_>) = searches.into_iter().partition(in_head);
        for (place, search) in self.look_through(Extents::FAMILY, head, &mut left)? {
            history.push((place, SearchRow { searched: Searched::History, from: Vec::new(), ..search }));
        }
        for (place, search) in self.look_through(Extents::HISTORY, history, &mut left)? {
            if !self.has_other_places(place)? {
                self.free_block(place.block, search.pg)?;
            }
        }
        self.allowance.take(SEARCHED_AT_ONCE_MAX - left);
        Ok(())
    }

    /// Gives those places of which no row of a family uses the block. Where there are more rows than may be looked at, it
    /// notes where to go on.
    fn look_through(
        &mut self,
        family: Family,
        mut searches: Vec<Search>,
        left: &mut usize,
    ) -> Result<Vec<Search>, StoreError> {
        searches.sort_by_cached_key(|(place, search)| rows_left(place, search).start);
        let (mut unused, mut unfinished) = (Vec::new(), Vec::new());
        let mut passage = Passage { rows: &*self, family, read: BTreeMap::new(), reached: Vec::new() };
        for (place, search) in searches {
            match passage.find(place, &rows_left(&place, &search), left)? {
                Found::Use => {}
                Found::Nothing => unused.push((place, search)),
                Found::TooMany(from) => unfinished.push((place, SearchRow { from, ..search })),
            }
        }
        for (place, search) in &unfinished {
            self.note_search(place, search);
        }
        Ok(unused)
    }

    /// Gives up a place of a block; whether the block has others.
    fn has_other_places(&mut self, place: PlaceKey) -> Result<bool, StoreError> {
        let named = self.rows::<References>(KeyRange::prefix(place.block.encode())).take(2);
        let named: Vec<_> = named.map(|row| row.map(|(named, _)| named)).collect::<Result<_, _>>()?;
        if named.is_empty() {
            return Ok(false);
        }
        self.delete::<References>(&place);
        Ok(named.iter().any(|other| *other != place))
    }

    /// Tells each holder of a block to delete it, and forgets which of them lacked it.
    fn free_block(&mut self, block: BlockId, pg: PgId) -> Result<(), StoreError> {
        self.delete::<Blocks>(&block);
        // A block is published only to a group that is there, and none ever goes.
        let Some(group) = self.row::<Pgs>(&pg)? else { return Ok(()) };
        self.set_lacking(&group, block, &BTreeSet::new())?;
        let copy = FreedCopy { since: self.progress.ticks, block };
        for replica in &group.replicas {
            self.put::<Freed>(&FreedKey { holder: replica.node, copy }, &FreedRow { pg, revision: self.revision() });
        }
        Ok(())
    }
}
