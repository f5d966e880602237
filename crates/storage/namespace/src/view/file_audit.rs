//! Queries of the file audit, and the open handles.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use types::{
    Actor, FileAuditGap, FileEvent, FileEventFilter, Lin, Name, Revision, SessionId, Timestamp, path_components,
};

use super::View;
use crate::error::{Failure, Result};
use crate::file_audit::{self, block, shares, summary};
use crate::schema::keys::{KeyRange, OpenKey, Stream, SummaryKey};
use crate::schema::rows::{FileAuditRow, SummaryRow};
use crate::schema::tables::{EventSummaries, Opens, SessionHandle};
use crate::storage::{Direction, Read as _};

/// The most blocks of each stream that are unpacked for one page.
const BLOCKS_PER_PAGE_MAX: usize = 1000;

/// The size of the file audit, and how far back it is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileAuditStatus {
    /// The size of its events.
    pub bytes: u64,
    /// Its size limit; 0 if it is off.
    pub bytes_max: u64,
    /// Every change after this revision is recorded.
    pub complete_after: Revision,
    /// The state time from which every change is recorded; `None` if no change is missing.
    pub complete_since: Option<Timestamp>,
    /// Whether the size limit has pushed out changes, and has not been raised since.
    pub is_pruned: bool,
}

/// A page of file events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileEventPage {
    /// The events, newest first. There may be none although more follow.
    pub events: Vec<FileEvent>,
    /// The revision before which the next page starts; `None` at the end.
    pub next: Option<Revision>,
}

/// An inode that a session has open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenHandle {
    /// The inode.
    pub lin: Lin,
    /// The session, which may have ended.
    pub session: SessionId,
    /// Who last opened it in that session, if that is known.
    pub actor: Option<Actor>,
}

/// Selects the events of one query.
struct Selector<'a> {
    view: &'a View,
    filter: &'a FileEventFilter,
    before: Revision,
    /// Caches the results of [`Self::is_linked_at`], which may read all links of a file.
    linked: BTreeMap<Lin, bool>,
}

impl Selector<'_> {
    /// An event that lacks some names of its file also matches by those that the file has now. Otherwise a user could hide
    /// a change behind a few more links.
    fn select(&mut self, events: Vec<FileEvent>) -> Result<Vec<FileEvent>> {
        let Self { filter, before, .. } = *self;
        let anywhere = FileEventFilter { path: None, ..filter.clone() };
        let mut selected = Vec::new();
        for event in events.into_iter().filter(|event| event.revision < before) {
            let may_match = event.links.has_more && anywhere.matches(&event);
            if filter.matches(&event) || (may_match && self.is_linked_at(event.lin)?) {
                selected.push(event);
            }
        }
        Ok(selected)
    }

    /// Returns whether a file now has a name at or beneath the path of the filter.
    fn is_linked_at(&mut self, lin: Lin) -> Result<bool> {
        if let Some(known) = self.linked.get(&lin) {
            return Ok(*known);
        }
        let path = self.filter.path.as_deref().unwrap_or_default();
        let Ok(names) = path_components(path).map(|name| Name::new(name.to_vec())).collect::<Result<Vec<_>, _>>()
        else {
            return Ok(false);
        };
        let root =
            names.iter().try_fold(Lin::ROOT, |parent, name| self.view.lookup(parent, name).map(|entry| entry.lin));
        let is_linked = match root.and_then(|root| self.view.is_beneath(lin, root)) {
            Ok(is_linked) => is_linked,
            Err(Failure::Rejected(_)) => false,
            Err(Failure::Store(error)) => return Err(error),
        };
        self.linked.insert(lin, is_linked);
        Ok(is_linked)
    }
}

/// The file audit. Always read at the head.
impl View {
    /// Returns the status of the file audit.
    pub fn file_audit(&self) -> Result<FileAuditStatus> {
        let FileAuditRow { bytes_max, complete_after, complete_since, is_pruned, changes, accesses, .. } =
            file_audit::current(&self.progress).with_widest_gap();
        let bytes = changes.bytes() + accesses.bytes();
        Ok(FileAuditStatus { bytes, bytes_max, complete_after, complete_since, is_pruned })
    }

    /// Returns which changes after a revision are missing, the newest gap first.
    pub fn file_audit_gaps(&self, after: Revision) -> Result<Vec<FileAuditGap>> {
        let FileAuditRow { complete_after, complete_since, share_gap, .. } = file_audit::current(&self.progress);
        let time = complete_since.unwrap_or_default();
        let mut gaps = vec![FileAuditGap { until: complete_after, time, path: "/".into(), actor: None }];
        if share_gap.is_some_and(|end| end.revision > after) {
            gaps.extend(shares::read(&*self.rows, Stream::Changes)?.into_values().filter_map(|share| share.gap));
        }
        gaps.retain(|gap| gap.until > after);
        gaps.sort_by_key(|gap| Reverse(gap.until));
        Ok(gaps)
    }

    /// Returns up to `limit` matching events before a revision, newest first. A `limit` of 0 counts as 1.
    pub fn file_events(
        &self,
        filter: &FileEventFilter,
        before: Option<Revision>,
        limit: usize,
    ) -> Result<FileEventPage> {
        let limit = limit.max(1);
        let mut events = Vec::new();
        let mut next = None;
        for stream in Stream::ALL {
            let page = self.search_stream(stream, filter, before.unwrap_or(Revision(u64::MAX)), limit)?;
            events.extend(page.events);
            next = next.max(page.next);
        }
        // One stream has not been searched beyond `next`.
        events.retain(|event| Some(event.revision) >= next);
        events.sort_unstable_by_key(|event| Reverse(event.revision));
        if events.len() > limit {
            events.truncate(limit);
            next = events.last().map(|event| event.revision);
        }
        Ok(FileEventPage { events, next })
    }

    /// Returns all of a stream's matches from the page's `next` up to `before`, in any order. They may exceed `limit`.
    fn search_stream(
        &self,
        stream: Stream,
        filter: &FileEventFilter,
        before: Revision,
        limit: usize,
    ) -> Result<FileEventPage> {
        let counts = file_audit::current(&self.progress).counts(stream);
        let mut selector = Selector { view: self, filter, before, linked: BTreeMap::new() };
        let mut events = selector.select(block::read_open(&*self.rows, stream, counts)?)?;
        let mut unpacked = 0;
        for row in self.summaries_before(stream, counts.pruned, before) {
            let (SummaryKey { last, .. }, summary) = row?;
            if summary.first >= before || !summary::may_match(&summary, filter) {
                continue;
            }
            if events.len() >= limit || unpacked == BLOCKS_PER_PAGE_MAX {
                return Ok(FileEventPage { events, next: Some(last.next()) });
            }
            unpacked += 1;
            events.extend(selector.select(block::read_sealed(&*self.rows, stream, last)?.events)?);
        }
        Ok(FileEventPage { events, next: None })
    }

    /// Iterates over a stream's summaries, newest first, from the first block that ends at or after `before`.
    fn summaries_before(
        &self,
        stream: Stream,
        pruned: Revision,
        before: Revision,
    ) -> impl Iterator<Item = Result<(SummaryKey, SummaryRow)>> {
        let all = SummaryKey::after(stream, pruned);
        let boundary = SummaryKey { stream, last: before };
        let across = self.rows.rows::<EventSummaries>(all.clone().from(&boundary)).take(1);
        let older = Some(all.until(&boundary)).filter(|range| !range.is_empty());
        let older = older.map(|range| self.rows.walk_rows::<EventSummaries>(range, Direction::Reverse));
        across.chain(older.into_iter().flatten())
    }

    /// Returns up to `limit` changes, reads and denials after a revision, oldest first. It is empty at the end.
    pub fn file_events_after(&self, after: Revision, limit: usize) -> Result<Vec<FileEvent>> {
        let mut events = self.stream_after(Stream::Changes, after, limit)?;
        events.extend(self.stream_after(Stream::Accesses, after, limit)?);
        events.sort_by_key(|event| event.revision);
        events.truncate(limit);
        Ok(events)
    }

    /// Returns a stream's first events after a revision: at least `limit`, or else all.
    fn stream_after(&self, stream: Stream, after: Revision, limit: usize) -> Result<Vec<FileEvent>> {
        let counts = file_audit::current(&self.progress).counts(stream);
        let is_later = |event: &FileEvent| event.revision > after;
        let mut events = Vec::new();
        if counts.newest <= after {
            return Ok(events);
        }
        for row in self.rows.rows::<EventSummaries>(SummaryKey::after(stream, after.max(counts.pruned))) {
            events.extend(block::read_sealed(&*self.rows, stream, row?.0.last)?.events.into_iter().filter(is_later));
            if events.len() >= limit {
                return Ok(events);
            }
        }
        events.extend(block::read_open(&*self.rows, stream, counts)?.into_iter().filter(is_later));
        Ok(events)
    }

    /// Returns up to `limit` open handles after the given one, ordered by inode and session.
    pub fn open_handles(&self, after: Option<(Lin, SessionId)>, limit: usize) -> Result<Vec<OpenHandle>> {
        let range = KeyRange::all().after_cursor(after.map(|(lin, session)| OpenKey { lin, session }));
        let handles = self.rows.rows::<Opens>(range).take(limit).map(|row| {
            let (open, _) = row?;
            let actor = self.rows.row::<SessionHandle>(&open.reversed())?.and_then(|handle| handle.opener);
            Ok(OpenHandle { lin: open.lin, session: open.session, actor })
        });
        handles.collect()
    }
}
