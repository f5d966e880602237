//! Recomputes the rows that other rows imply.
//!
//! Nothing here consumes a revision, so later log entries can still be applied.

use std::collections::BTreeSet;

use types::{Account, BlockId, BlockLocation, GroupUsage, Lin, PgId, Revision, SnapshotId};

use super::affected::{Stores, Unreadable};
use super::clear;
use crate::audit::{Class, length};
use crate::blocks::digests::completed_row;
use crate::blocks::mappings::uses;
use crate::error::Result;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::family::Family;
use crate::schema::keys::{
    ChangedKey, DeadKey, EntryKey, GroupBlockKey, Key as _, KeyRange, LinkKey, MappingKey, Named, UnderReplicatedKey,
};
use crate::schema::rows::{
    AuditCounts, BlockRow, ChangedRow, EntryRow, ExtentRow, Present, ReferenceRow, Stamped, Usage, encode,
};
use crate::schema::tables::{
    AuditClasses, AuditLog, Blocks, Changes, Deadlist, Entries, Extents, GroupBlocks, GroupUsages, Inodes, Links,
    Locations, Names, Pgs, Quotas, References, Scopes, Searches, Snapshots, Table, TailLengths, Tiered,
    UnderReplicated, Usages,
};
use crate::storage::{
    ApplyState, Database, Direction, HISTORIES, Read as _, ReadPoint, Rows as _, Transaction, Version, decode_key,
    decode_row, meta, revision_of, split_history_key, tree, version, versions,
};

/// The prefix of the temporary `meta` rows that hold one mapping of each block, which may be too many for memory.
const FIRST_MAPPING: &[u8] = b"mapping";

/// Completes `dentry` and `link` from each other. One operation writes both rows, so they have the same revision.
pub fn complete_names(stores: &Stores<'_>) -> Result<()> {
    let store = stores.copy;
    for row in versions::<Entries>(store, ReadPoint::Head, KeyRange::all()) {
        let (EntryKey { parent, name }, Stamped { revision, row }) = row?;
        let link = LinkKey { lin: row.lin, parent, name };
        put_missing(store, Family::Link, &link.encode(), &encode(&Stamped { revision, row: Present }))?;
    }
    for row in versions::<Links>(store, ReadPoint::Head, KeyRange::all()) {
        let (LinkKey { lin, parent, name }, Stamped { revision, .. }) = row?;
        stores.recover(Family::Inode, &lin.encode())?;
        if let Some(inode) = version::<Inodes>(store, ReadPoint::Head, &lin)? {
            let entry = Stamped { revision, row: EntryRow { lin, kind: inode.row.kind } };
            put_missing(store, Family::Dentry, &EntryKey { parent, name }.encode(), &encode(&entry))?;
        }
    }
    Ok(())
}

/// Rebuilds the other derived families that have lost rows, and returns what is lost in lines for an administrator.
///
/// A result that may differ from the original counts as a loss, so that no other node continues with the original.
pub fn rebuild(store: &Database, unreadable: &Unreadable) -> Result<Vec<String>> {
    let lacks = |family: Family| unreadable.contains_key(&family);
    let mut losses = Vec::new();
    if lacks(Family::Block) || lacks(Family::GroupBlock) {
        complete_blocks(store)?;
        recount_groups(store)?;
    }
    if lacks(Family::Block) && !complete_digests(store)? {
        losses.push("The index of the digests of blocks. It was rebuilt.".to_owned());
    }
    if lacks(Family::Location) {
        recount_tiered(store)?;
    }
    if lacks(Family::TailLength) {
        recount_tails(store)?;
    }
    if lacks(Family::Reference) {
        complete_references(store)?;
        losses.push("The lists of the files that share blocks. They were rebuilt.".to_owned());
    }
    if lacks(Family::Changed) {
        complete_change_index(store)?;
        rebuild_tombstones(store)?;
        losses.push("The record of who last wrote some files. Their data is intact.".to_owned());
    }
    if lacks(Family::Changed) || lacks(Family::Deadlist) {
        rebuild_deadlists(store)?;
        losses.push("The lists of what each snapshot retains. They were rebuilt.".to_owned());
    }
    if lacks(Family::Scope) {
        rebuild_scopes(store)?;
        losses.push("The assignment of files to directory quotas. It was rebuilt from their paths.".to_owned());
    }
    if lacks(Family::Scope) || lacks(Family::Usage) {
        recount_usage(store)?;
    }
    if let Some(gap) = unreadable.get(&Family::Audit) {
        losses.push(recount_audit_log(store, gap)?);
    }
    Ok(losses)
}

pub fn put_row<T: Table>(store: &Database, key: &T::Key, row: &T::Row) -> Result<()> {
    store.put(T::FAMILY, &key.encode(), &encode(row))
}

fn put_missing(store: &Database, family: Family, key: &[u8], value: &[u8]) -> Result<()> {
    if store.get(family, key)?.is_some() { Ok(()) } else { store.put(family, key, value) }
}

/// Registers every block that a row names. One that no row names belonged to files that have lost their extents.
fn complete_blocks(store: &Database) -> Result<()> {
    for found in uses(store, KeyRange::all()) {
        let row = found?.row;
        register_block(store, row.block, row.pg, row.block_length)?;
    }
    for row in store.all::<Searches>() {
        let (mapping, search) = row?;
        register_block(store, mapping.block, search.pg, search.block_length)?;
    }
    let register = |block: BlockId, pg| {
        put_missing(store, Family::Block, &block.encode(), &encode(&BlockRow { pg, digest: None }))
    };
    store.all::<GroupBlocks>().try_for_each(|row| row.and_then(|(key, _)| register(key.block, key.pg)))?;
    store.all::<UnderReplicated>().try_for_each(|row| row.and_then(|(key, _)| register(key.block, key.pg)))
}

/// Gives each block the digest in its extents, and returns whether its row is then certain to be as it was.
fn complete_digests(store: &Database) -> Result<bool> {
    for found in uses(store, KeyRange::all()) {
        if let Some((id, row)) = completed_row(store, &found?.row)? {
            put_row::<Blocks>(store, &id, &row)?;
        }
    }
    Ok(meta::progress(store)?.searches == 0)
}

/// Adds what the volumes have of a block that was published in `pg` to `group_block`.
fn register_block(store: &Database, block: BlockId, pg: PgId, length: u32) -> Result<()> {
    let key = match store.row::<Locations>(&block)? {
        None => GroupBlockKey { pg, block },
        Some(BlockLocation::Replicas { pg, id }) => GroupBlockKey { pg, block: id },
        Some(BlockLocation::Cloud(_) | BlockLocation::Lost) => return Ok(()),
    };
    let scheme = store.row::<Pgs>(&key.pg)?.and_then(|group| group.scheme);
    let share = length.div_ceil(scheme.map_or(1, |scheme| u32::from(scheme.data)));
    put_missing(store, Family::GroupBlock, &key.encode(), &encode(&share))
}

fn recount_groups(store: &Database) -> Result<()> {
    for row in store.all::<GroupUsages>() {
        let (pg, recorded) = row?;
        let mut usage = GroupUsage { backfills: recorded.backfills, ..GroupUsage::default() };
        for row in store.rows_of::<GroupBlocks>(pg) {
            usage.live.insert(row?.1);
        }
        for row in store.rows_of::<UnderReplicated>(pg) {
            let (UnderReplicatedKey { block, node, .. }, _) = row?;
            let length = store.row::<GroupBlocks>(&GroupBlockKey { pg, block })?.unwrap_or_default();
            usage.missing.entry(node).or_default().insert(length);
        }
        if usage == GroupUsage::default() {
            store.delete(Family::GroupUsage, &pg.encode())?;
        } else {
            put_row::<GroupUsages>(store, &pg, &usage)?;
        }
    }
    Ok(())
}

fn recount_tiered(store: &Database) -> Result<()> {
    clear(store, Family::Tiered, KeyRange::all())?;
    for row in store.all::<Locations>() {
        if let BlockLocation::Cloud(copy) = row?.1 {
            let mut usage = store.row::<Tiered>(&copy.site)?.unwrap_or_default();
            usage.blocks += 1;
            usage.bytes += u64::from(copy.length);
            put_row::<Tiered>(store, &copy.site, &usage)?;
        }
    }
    Ok(())
}

fn recount_tails(store: &Database) -> Result<()> {
    clear(store, Family::TailLength, KeyRange::all())?;
    for row in versions::<Extents>(store, ReadPoint::Head, KeyRange::all()) {
        let (key, extent) = row?;
        if matches!(extent.row, ExtentRow::Tail(_)) {
            let length = store.row::<TailLengths>(&key.content)?.unwrap_or(0) + extent.row.length();
            put_row::<TailLengths>(store, &key.content, &length)?;
        }
    }
    Ok(())
}

/// Lists the mappings of each block that has several. One with a pending search counts, even if no extent uses it.
fn complete_references(store: &Database) -> Result<()> {
    let used = uses(store, KeyRange::all()).map(|found| found.map(|found| found.mapping));
    let searched = store.all::<Searches>().map(|row| row.map(|(mapping, _)| mapping));
    for mapping in used.chain(searched) {
        let mapping = mapping?;
        let key = [FIRST_MAPPING, mapping.block.encode().as_slice()].concat();
        match store.get(Family::Meta, &key)?.and_then(|first| MappingKey::decode(&first)) {
            None => store.put(Family::Meta, &key, &mapping.encode())?,
            Some(first) if first != mapping => {
                put_row::<References>(store, &first, &ReferenceRow::default())?;
                put_row::<References>(store, &mapping, &ReferenceRow::default())?;
            }
            Some(_) => {}
        }
    }
    clear(store, Family::Meta, KeyRange::prefix(FIRST_MAPPING))
}

/// Gives each inode that has lost its row one that says that anything may have changed.
fn complete_change_index(store: &Database) -> Result<()> {
    let any_change =
        ChangedRow { flags: ChangeFlags::ALL.without(ChangeFlags::REMOVED).bits(), ..ChangedRow::default() };
    for row in versions::<Inodes>(store, ReadPoint::Head, KeyRange::all()) {
        let (lin, inode) = row?;
        let key = ChangedKey { revision: inode.row.changed, lin };
        put_missing(store, Family::Changed, &key.encode(), &encode(&any_change))?;
    }
    Ok(())
}

/// Replaces all tombstones. That of a removed inode follows every snapshot that sees it, as the death of its last version does.
fn rebuild_tombstones(store: &Database) -> Result<()> {
    for row in store.all::<Changes>() {
        let (key, row) = row?;
        if row.is_tombstone() {
            store.delete(Family::Changed, &key.encode())?;
        }
    }
    let tombstone = ChangedRow { flags: ChangeFlags::ALL.bits(), ..ChangedRow::default() };
    let mut previous = None;
    for pair in store.walk(Family::InodeHistory, KeyRange::all(), Direction::Reverse) {
        let (key, value) = pair?;
        let lin: Lin = decode_key(Family::InodeHistory, split_history_key::<Inodes>(&key)?.0)?;
        if previous.replace(lin) != Some(lin) && store.get(Family::Inode, &lin.encode())?.is_none() {
            let last: Version<Inodes> = decode_row(Family::InodeHistory, &key, &value)?;
            put_row::<Changes>(store, &ChangedKey { revision: last.revision, lin }, &tombstone)?;
        }
    }
    Ok(())
}

/// Lists each history row and tombstone under the newest snapshot, live or not, that precedes its death.
fn rebuild_deadlists(store: &Database) -> Result<()> {
    clear(store, Family::Deadlist, KeyRange::all())?;
    let snapshots = store.all::<Snapshots>().map(|row| row.map(|(id, _)| id));
    let snapshots = snapshots.collect::<Result<BTreeSet<_>, _>>()?;
    let list = |family: Family, key: &[u8], birth: Revision, death: Revision| {
        snapshots.range(..SnapshotId(death.0)).next_back().map_or(Ok(()), |&snapshot| {
            put_row::<Deadlist>(store, &DeadKey { snapshot, family, key: key.to_vec(), birth }, &Present)
        })
    };
    for family in HISTORIES {
        for pair in store.scan(family, KeyRange::all()) {
            let (key, value) = pair?;
            // All history keys end in the same way.
            let (head_key, birth) = split_history_key::<Inodes>(&key)?;
            list(family, head_key, birth, revision_of(family, &key, &value)?)?;
        }
    }
    for row in store.all::<Changes>() {
        let (key, row) = row?;
        if row.is_tombstone() {
            list(Family::Changed, &key.encode(), Revision(key.lin.0), key.revision)?;
        }
    }
    Ok(())
}

/// Gives each linked inode the scope of one of its links. Pending recounts then find nothing to do.
fn rebuild_scopes(store: &Database) -> Result<()> {
    clear(store, Family::Scope, KeyRange::all())?;
    for row in versions::<Links>(store, ReadPoint::Head, KeyRange::all()) {
        let (link, _) = row?;
        let mut above = Some(link.parent);
        while let Some(directory) = above {
            if store.row::<Quotas>(&Account::Directory(directory))?.is_some() {
                put_row::<Scopes>(store, &link.lin, &directory)?;
                break;
            }
            above = tree::parent(store, ReadPoint::Head, directory)?;
        }
    }
    Ok(())
}

/// Charges every inode again.
pub fn recount_usage(store: &Database) -> Result<()> {
    clear(store, Family::Usage, KeyRange::all())?;
    let mut tx = Transaction::new(store, ApplyState::new(meta::progress(store)?));
    let mut usage = Usage::default();
    let mut unlinked = 0;
    for row in versions::<Inodes>(store, ReadPoint::Head, KeyRange::all()) {
        let (lin, inode) = row?;
        let charge = inode.row.charge();
        let above = tx.scope_chain(tx.scope(lin)?)?;
        tx.charge_owner(lin, charge)?;
        tx.charge_directories(&above, charge.used())?;
        usage = Usage { inodes: usage.inodes + 1, bytes: usage.bytes.wrapping_add(charge.bytes) };
        unlinked += u64::from(inode.row.nlink == 0 && !above.is_empty());
    }
    for (account, pending) in std::mem::take(&mut tx.accounts) {
        tx.put::<Usages>(&account, &pending.now);
    }
    tx.progress.usage = usage;
    tx.progress.quotas.unlinked = unlinked;
    tx.commit();
    tx.finish().1.write(store)
}

/// Counts the audit records that were in `gap` as pruned, and describes them.
fn recount_audit_log(store: &Database, gap: &KeyRange) -> Result<String> {
    let after = Revision::decode(&gap.start).unwrap_or_default();
    let next = gap.end.as_deref().and_then(Revision::decode).unwrap_or(meta::progress(store)?.revision.next());
    let until = Revision(next.0.saturating_sub(1));
    let mut lost = 0;
    for row in store.rows::<AuditClasses>(Class::keys()) {
        let (class, recorded) = row?;
        let mut counts = count_records(store, class, recorded)?;
        let missing = recorded.records.saturating_sub(counts.records);
        if missing > 0 {
            counts.forgotten.records += missing;
            counts.forgotten.until = counts.forgotten.until.max(until);
            put_row::<AuditClasses>(store, &class, &counts)?;
        }
        lost += missing;
    }
    for row in store.rows::<Names>(KeyRange::prefix([Named::Request as u8])) {
        let (key, revision) = row?;
        if store.row::<AuditLog>(&Revision(revision))?.is_none() {
            store.delete(Family::Name, &key.encode())?;
        }
    }
    Ok(format!("{lost} records of the audit log, after revision {after} and up to revision {until}."))
}

pub fn count_records(store: &Database, class: Class, recorded: AuditCounts) -> Result<AuditCounts> {
    let mut counts = AuditCounts { records: 0, bytes: 0, ..recorded };
    for row in store.all::<AuditLog>() {
        let (revision, record) = row?;
        if Class::of(&record) == class {
            counts.records += 1;
            counts.bytes += length(revision, &record);
        }
    }
    Ok(counts)
}
