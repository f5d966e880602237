//! Repairs the family `audit_class`: the counters of the audit log, and the file audit.

use std::collections::BTreeMap;

use types::Revision;

use super::affected::Stores;
use super::derived::{count_records, put_row};
use crate::audit::Class;
use crate::error::Result;
use crate::file_audit::{block, shares, summary};
use crate::schema::family::Family;
use crate::schema::keys::{EventBlockKey, Key as _, SlotKey, Stream, SummaryKey};
use crate::schema::rows::{AuditCounts, ShareRow, StreamCounts, encode};
use crate::schema::tables::{AuditClasses, EventBlocks, EventShares, EventSummaries};
use crate::storage::meta::{self, PROGRESS_KEY};
use crate::storage::{Database, Read as _};

/// Keeps the events that can be read, and describes the loss. If changes are lost, the gap reaches to the present.
pub fn rebuild(stores: &Stores<'_>) -> Result<String> {
    recover_classes(stores)?;
    let mut progress = meta::progress(stores.copy)?;
    let mut has_lost = false;
    if let Some(audit) = &mut progress.file_audit {
        // The shares are counted anew, without their gaps.
        *audit = audit.with_widest_gap();
        for stream in Stream::ALL {
            let recorded = audit.counts(stream);
            let found = recover_stream(stores, stream, recorded)?;
            *audit.counts_mut(stream) = found;
            has_lost |= found != recorded;
            if found != recorded && stream == Stream::Changes {
                audit.complete_after = progress.last_change;
                audit.complete_since = Some(progress.time.now);
                audit.is_pruned = false;
            }
        }
    }
    stores.copy.put(Family::Meta, PROGRESS_KEY, &encode(&progress))?;
    let loss = match has_lost {
        true => "Some events of the file audit.",
        false => "The counters and summaries of the audit logs. They were rebuilt.",
    };
    Ok(loss.to_owned())
}

fn recover_classes(stores: &Stores<'_>) -> Result<()> {
    for class in Class::ALL {
        if !stores.recover(Family::AuditClass, &class.encode())? {
            let counts = count_records(stores.copy, class, AuditCounts::default())?;
            if counts.records > 0 {
                put_row::<AuditClasses>(stores.copy, &class, &counts)?;
            }
        }
    }
    Ok(())
}

/// Returns the counters of what remains.
fn recover_stream(stores: &Stores<'_>, stream: Stream, recorded: StreamCounts) -> Result<StreamCounts> {
    let store = stores.copy;
    for row in store.rows::<EventSummaries>(SummaryKey::after(stream, Revision::default())) {
        let (key, _) = row?;
        if !stores.recover(Family::AuditClass, &EventBlockKey { stream, last: key.last }.encode())? {
            store.delete(Family::AuditClass, &key.encode())?;
        }
    }
    let mut found = summarize_blocks(store, stream, recorded.pruned)?;
    // Only the length of a row tells the next one from stale ones, so the rows after a lost one are lost too.
    while found.open < recorded.open {
        let key = SlotKey { stream, slot: found.open };
        stores.recover(Family::AuditClass, &key.encode())?;
        let Some(events) = block::read_part(store, key)? else { break };
        block::count_open(&mut found, &events);
    }
    Ok(found)
}

fn summarize_blocks(store: &Database, stream: Stream, pruned: Revision) -> Result<StreamCounts> {
    let mut found = StreamCounts { newest: pruned, pruned, ..StreamCounts::default() };
    let mut sizes = BTreeMap::new();
    for row in store.rows::<EventBlocks>(EventBlockKey::after(stream, pruned)) {
        let (EventBlockKey { last, .. }, packed) = row?;
        let block = block::read_sealed(store, stream, last)?;
        shares::add_sizes(&mut sizes, stream, &block);
        let summary = summary::summarize(&block.events, &packed);
        put_row::<EventSummaries>(store, &SummaryKey { stream, last }, &summary)?;
        found.sealed_bytes += summary::sealed_bytes(&summary);
        found.newest = last;
    }
    for key in shares::read(store, stream)?.keys() {
        store.delete(Family::AuditClass, &key.encode())?;
    }
    for (key, bytes) in sizes {
        put_row::<EventShares>(store, &key, &ShareRow { bytes, ..ShareRow::default() })?;
    }
    Ok(found)
}
