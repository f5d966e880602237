//! Divides a full file audit among exports and their users, so that a flood costs the flooder's events first.
//!
//! A *share* is the sealed events of one user in one export. Pruning takes the largest export, and its largest share. It
//! rewrites that share's oldest block without the share's events, and records the gap in the share's row. Old blocks are
//! deleted whole before that, or else idle users would keep their events for ever at the expense of busy ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use serde::Deserialize;
use types::{Actor, ActorIdentity, Export, FileAuditGap, FileEvent, Record as _, Revision, Timestamp, path_components};

use super::block::{self, Sealed};
use super::summary::hash;
use crate::error::Result;
use crate::schema::keys::{RecordKey, ShareKey, Stream, SummaryKey};
use crate::schema::rows::{FileAuditRow, GapEnd, ShareRow, SummaryRow, encode};
use crate::schema::tables::{EventShares, EventSummaries, Records};
use crate::storage::{Read as _, Rows, Transaction};

/// The age up to which an event gives way only if its share is the largest.
const PROTECTED_SECONDS: u64 = 30 * 86_400;
/// Blocks rewritten or deleted per stream and entry. An entry seals at most eight.
const STEPS_MAX: usize = 128;
/// Summaries that one step searches for a block of the largest share.
const SEARCHED_PER_STEP_MAX: usize = 64;

type Shares = BTreeMap<ShareKey, ShareRow>;

/// Returns the path of each event's innermost export, once each. `/` stands for no export.
pub fn exports_of(rows: &dyn Rows, events: &[FileEvent]) -> Result<Vec<Bytes>> {
    /// The part of an export that every release reads alike.
    #[derive(Deserialize)]
    struct Exported {
        path: String,
    }
    let mut all = vec![Bytes::from_static(b"/")];
    for row in rows.rows::<Records>(RecordKey::range(Export::KIND, "")) {
        let export = serde_json::from_slice::<Exported>(&row?.1.value).ok();
        all.extend(export.map(|export| Bytes::from(export.path)));
    }
    let used: BTreeSet<_> = events.iter().filter_map(|event| innermost(&all, event)).collect();
    Ok(used.into_iter().cloned().collect())
}

fn innermost<'a>(exports: &'a [Bytes], event: &FileEvent) -> Option<&'a Bytes> {
    exports.iter().filter(|path| event.place.is_within(path)).max_by_key(|path| path.len())
}

/// Hosts are told apart by the last byte of their address, because an NFS client may have any number of addresses.
fn user_of(actor: &Actor) -> u64 {
    let host = |last: u8| ActorIdentity::Host(Some(Ipv4Addr::new(0, 0, 0, last).into()));
    hash(&encode(&match actor.identity() {
        ActorIdentity::Host(Some(IpAddr::V4(address))) => host(address.to_bits() as u8),
        ActorIdentity::Host(Some(IpAddr::V6(address))) => host(address.to_bits() as u8),
        identity => identity,
    }))
}

/// Returns `None` for an event in a block without exports, as clusters sealed them below format level 3.
fn share_of(stream: Stream, exports: &[Bytes], event: &FileEvent) -> Option<ShareKey> {
    Some(ShareKey { stream, export: hash(innermost(exports, event)?), user: user_of(&event.actor) })
}

/// Adds the sizes of a block's events to those of their shares.
pub fn add_sizes(sizes: &mut BTreeMap<ShareKey, u64>, stream: Stream, block: &Sealed) {
    for event in &block.events {
        if let Some(key) = share_of(stream, &block.exports, event) {
            *sizes.entry(key).or_default() += block::estimated_bytes(event);
        }
    }
}

fn sizes(stream: Stream, block: &Sealed) -> BTreeMap<ShareKey, u64> {
    let mut sizes = BTreeMap::new();
    add_sizes(&mut sizes, stream, block);
    sizes
}

/// Subtracts the sizes of a block's events from those of their shares.
fn discharge(shares: &mut Shares, stream: Stream, block: &Sealed) {
    for (key, bytes) in sizes(stream, block) {
        shares.entry(key).and_modify(|share| share.bytes = share.bytes.saturating_sub(bytes));
    }
}

/// Reads all shares of a stream.
pub fn read(rows: &dyn Rows, stream: Stream) -> Result<Shares> {
    rows.rows::<EventShares>(ShareKey::all(stream)).collect()
}

/// Returns the largest share of the largest export.
fn largest(shares: &mut Shares) -> Option<(&ShareKey, &mut ShareRow)> {
    let mut exports = BTreeMap::<u64, u64>::new();
    for (key, share) in &*shares {
        *exports.entry(key.export).or_default() += share.bytes;
    }
    shares.iter_mut().max_by_key(|(key, share)| (exports.get(&key.export).copied(), share.bytes))
}

/// Returns the gap that includes a later event too.
fn widen(gap: Option<FileAuditGap>, event: FileEvent) -> FileAuditGap {
    let mut path = gap.map_or_else(|| event.place.path.clone(), |gap| gap.path);
    let anywhere = event.links.has_more.then_some(b"/".as_slice());
    for other in event.all_places().map(|place| &place.path[..]).chain(anywhere) {
        let pairs = path_components(&path).zip(path_components(other));
        let shared: Vec<_> = pairs.take_while(|(one, other)| one == other).map(|(name, _)| name).collect();
        path = [b"/".to_vec(), shared.join(&b'/')].concat().into();
    }
    FileAuditGap { until: event.revision, time: event.at, path, actor: Some(event.actor) }
}

impl Transaction<'_> {
    /// Counts a block that is being sealed toward the shares of its events.
    pub(super) fn charge_shares(&mut self, stream: Stream, block: &Sealed) -> Result<()> {
        for (key, bytes) in sizes(stream, block) {
            let mut share = self.row::<EventShares>(&key)?.unwrap_or_default();
            if share.bytes == 0 {
                share.searched = Revision(self.revision().0.saturating_sub(1));
            }
            share.bytes += bytes;
            self.put::<EventShares>(&key, &share);
        }
        Ok(())
    }

    /// Prunes a stream toward `bytes_max`. The open block is in no share, so it does not count.
    pub(super) fn prune_shares(&mut self, audit: &mut FileAuditRow, stream: Stream, bytes_max: u64) -> Result<()> {
        let is_full = |audit: &FileAuditRow| audit.counts(stream).sealed_bytes > bytes_max;
        if !is_full(audit) {
            return Ok(());
        }
        let stored = read(&*self, stream)?;
        let mut shares = stored.clone();
        let mut steps = 0;
        while steps < STEPS_MAX && is_full(audit) && self.prune_unprotected(audit, stream, &mut shares)? {
            steps += 1;
        }
        while steps < STEPS_MAX && is_full(audit) && self.prune_largest(audit, &mut shares)? {
            steps += 1;
        }
        self.store_shares(audit, &stored, shares);
        Ok(())
    }

    /// Deletes some of the sealed blocks whose events are all older than `cutoff`. An audit that is off keeps its events.
    pub fn expire_file_events(&mut self, cutoff: Timestamp) -> Result<()> {
        let Some(mut audit) = self.progress.file_audit.filter(|audit| audit.bytes_max > 0) else { return Ok(()) };
        for stream in Stream::ALL {
            let range = SummaryKey::after(stream, audit.counts(stream).pruned);
            let is_expired =
                |row: &Result<(SummaryKey, SummaryRow)>| !row.as_ref().is_ok_and(|row| row.1.latest >= cutoff);
            let expired = self.rows::<EventSummaries>(range).take_while(is_expired).take(STEPS_MAX);
            let expired = expired.collect::<Result<Vec<_>>>()?;
            if expired.is_empty() {
                continue;
            }
            let stored = read(&*self, stream)?;
            let mut shares = stored.clone();
            for (key, summary) in expired {
                discharge(&mut shares, stream, &block::read_sealed(&*self, stream, key.last)?);
                self.prune_oldest_events(&mut audit, key, &summary);
            }
            self.store_shares(&audit, &stored, shares);
        }
        self.progress.file_audit = Some(audit);
        Ok(())
    }

    /// Writes the shares that differ from the `stored` ones, and deletes those that have neither events nor a gap.
    fn store_shares(&mut self, audit: &FileAuditRow, stored: &Shares, shares: Shares) {
        for (key, mut share) in shares {
            share.gap = share.gap.filter(|gap| gap.until > audit.complete_after);
            if share.bytes == 0 && share.gap.is_none() {
                self.delete::<EventShares>(&key);
            } else if stored.get(&key) != Some(&share) {
                self.put::<EventShares>(&key, &share);
            }
        }
    }

    /// Deletes the oldest block if it is old, or in no share. Returns whether it has.
    fn prune_unprotected(&mut self, audit: &mut FileAuditRow, stream: Stream, shares: &mut Shares) -> Result<bool> {
        let Some((key, summary)) = self.oldest_events(audit, stream)? else { return Ok(false) };
        let block = block::read_sealed(&*self, stream, key.last)?;
        if !block.exports.is_empty() && self.now().seconds_after(summary.latest) < PROTECTED_SECONDS {
            // Later scans skip the tombstones of the blocks that shares have lost.
            let counts = audit.counts_mut(stream);
            counts.pruned = counts.pruned.max(Revision(summary.first.0.saturating_sub(1)));
            return Ok(false);
        }
        discharge(shares, stream, &block);
        self.prune_oldest_events(audit, key, &summary);
        Ok(true)
    }

    /// Takes one step toward dropping the oldest events of the largest share. Returns whether it could.
    fn prune_largest(&mut self, audit: &mut FileAuditRow, shares: &mut Shares) -> Result<bool> {
        let Some((&owner, share)) = largest(shares) else { return Ok(false) };
        let stream = owner.stream;
        let searched = share.searched;
        let Some((key, summary)) = self.next_block_of(audit, owner, share)? else {
            return Ok(share.searched > searched);
        };
        let Sealed { events, exports } = block::read_sealed(&*self, stream, key.last)?;
        let (dropped, events): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|event| share_of(stream, &exports, event) == Some(owner));
        if dropped.is_empty() {
            return Ok(true);
        }
        self.delete_events(audit, key, &summary);
        if !events.is_empty() {
            audit.counts_mut(stream).sealed_bytes += self.put_events(key, &Sealed { events, exports });
        }
        for event in dropped {
            share.bytes = share.bytes.saturating_sub(block::estimated_bytes(&event));
            if stream == Stream::Changes && event.revision > audit.complete_after {
                audit.share_gap = audit.share_gap.max(Some(GapEnd { revision: event.revision, time: event.at }));
                audit.is_pruned = true;
                share.gap = Some(widen(share.gap.take(), event));
            }
        }
        Ok(true)
    }

    /// Advances `share.searched`, up to the next block that has events of the share's user. The block with the stream's
    /// newest event stays, because the counters refer to it.
    fn next_block_of(
        &self,
        audit: &FileAuditRow,
        owner: ShareKey,
        share: &mut ShareRow,
    ) -> Result<Option<(SummaryKey, SummaryRow)>> {
        let counts = audit.counts(owner.stream);
        let range = SummaryKey::after(owner.stream, share.searched.max(counts.pruned));
        for row in self.rows::<EventSummaries>(range).take(SEARCHED_PER_STEP_MAX) {
            let (key, summary) = row?;
            if key.last == counts.newest {
                break;
            }
            share.searched = key.last;
            if summary.actors.iter().any(|actor| user_of(actor) == owner.user) {
                return Ok(Some((key, summary)));
            }
        }
        Ok(None)
    }
}
