//! Creates each file with its first extent through the state machine, and multiplies that extent's rows.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use block::Encoded;
use consensus::BareState;
use rocksdb::{DB, IteratorMode, SstFileWriter};
use runtime::Files;
use types::{
    Batch, BlockId, Change, Content, Create, Extent, FileKind, GroupUsage, Lin, Name, NewExtent, NewInode, Operation,
    Outcome, PgId, ReplicaSet, Request, SessionId, encoding,
};

use super::{BLOCK_BYTES, FILE_EXTENTS, FIRST_SEQUENCE, NewFile, ingest, options};

/// The row of a file's first extent or block.
struct Template<'a> {
    file: &'a NewFile,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Adds so many extents to the state store in `dir`, and returns their files.
pub fn fill(dir: &Path, extents: u64, blocks: &[Encoded]) -> Result<Vec<NewFile>> {
    let files = create_files(&BareState::open(dir)?, extents, &blocks[0])?;
    let store = dir.join(String::from_utf8(Files::real().read(&dir.join("CURRENT"))?)?.trim());
    let mut db = DB::open_cf(&options(), &store, DB::list_cf(&options(), &store)?)?;
    let id = |number| BlockId { session: SessionId(0), sequence: FIRST_SEQUENCE + number };
    let sequences: Vec<[u8; 3]> =
        (0..FILE_EXTENTS).filter_map(|number| encoding::encode(&id(number)).last_chunk().copied()).collect();

    let templates = take_rows(&mut db, "extent", &files)?;
    ingest(&db, "extent", &templates, |table, template| write_extents(table, template, blocks, &sequences))?;
    let templates = take_rows(&mut db, "block", &files)?;
    ingest(&db, "block", &templates, |table, Template { file, value, .. }| {
        let end = end_of(&blocks[0].digest.0, value)?;
        let edit = |value: &mut [u8], number: usize| value[end - 32..end].copy_from_slice(&blocks[number].digest.0);
        file.write_rows(table, &[], &mut value.clone(), edit)
    })?;
    let templates = take_rows(&mut db, "group_block", &files)?;
    ingest(&db, "group_block", &templates, |table, Template { file, key, value }| {
        file.write_rows(table, &key[..4], &mut value.clone(), |_, _| {})
    })?;
    write_usage(&db, &files, templates[0].value[0])?;
    Ok(files)
}

fn create_files(state: &BareState, extents: u64, first_block: &Encoded) -> Result<Vec<NewFile>> {
    let groups = state.store().view()?.placement_groups()?;
    let mut files = Vec::new();
    for first in (0..extents).step_by(FILE_EXTENTS as usize) {
        let Outcome::Session(session) = apply(state, Operation::OpenSession { label: "fill".to_owned() })? else {
            bail!("expected a session");
        };
        let group = &groups[(first * groups.len() as u64 / extents) as usize];
        let count = FILE_EXTENTS.min(extents - first);
        let file = NewFile { session, pg: group.id, extents: count as usize };
        let extent = Extent {
            offset: 0,
            length: BLOCK_BYTES,
            block: file.block(0),
            block_offset: 0,
            block_length: BLOCK_BYTES,
            digest: first_block.digest,
            pg: group.id,
        };
        let acknowledged = ReplicaSet((1 << group.replicas.len()) - 1);
        let content = Content::Extents(vec![NewExtent { extent, pg_version: group.version, acknowledged }]);
        let inode = NewInode { content, size: count * u64::from(BLOCK_BYTES), ..NewInode::new(FileKind::File, 0o644) };
        let create = Create::new(Lin::ROOT, Name::new(format!("synthetic-{first}"))?, inode);
        apply(state, Operation::Change(Change::Create(create)))?;
        apply(state, Operation::CloseSession { session })?;
        files.push(file);
    }
    state.store().flush()?;
    Ok(files)
}

fn apply(state: &BareState, operation: Operation) -> Result<Outcome> {
    let requests = vec![Request { key: None, author: None, operation }];
    let proposed_at = state.store().view()?.state_time();
    Ok(state.apply(Batch { proposed_at, requests })?.pop().context("expected a result")??)
}

/// Empties a column family, so that new tables need no compaction, and returns its row for each file.
fn take_rows<'a>(db: &mut DB, family: &str, files: &'a [NewFile]) -> Result<Vec<Template<'a>>> {
    let handle = db.cf_handle(family).context("find the family")?;
    let rows = db.iterator_cf(handle, IteratorMode::Start).collect::<Result<Vec<_>, _>>()?;
    ensure!(rows.len() == files.len(), "the cluster must be empty");
    db.drop_cf(family)?;
    db.create_cf(family, &options())?;
    Ok(rows
        .into_iter()
        .zip(files)
        .map(|((key, value), file)| Template { file, key: key.into(), value: value.into() })
        .collect())
}

fn write_extents(
    table: &mut SstFileWriter<'_>,
    template: &Template<'_>,
    blocks: &[Encoded],
    sequences: &[[u8; 3]],
) -> Result<()> {
    let key = &mut template.key.clone()[..];
    let value = &mut template.value.clone()[..];
    let id_end = end_of(&encoding::encode(&template.file.block(0)), value)?;
    let digest_end = end_of(&blocks[0].digest.0, value)?;
    for number in 0..template.file.extents {
        [key[20], key[21], key[22], key[23]] = (number as u32 * BLOCK_BYTES).to_be_bytes();
        [value[id_end - 3], value[id_end - 2], value[id_end - 1]] = sequences[number];
        value[digest_end - 32..digest_end].copy_from_slice(&blocks[number].digest.0);
        table.put(&*key, &*value)?;
    }
    Ok(())
}

/// Returns the offset in a row at which a field ends.
fn end_of(field: &[u8], row: &[u8]) -> Result<usize> {
    Ok(row.windows(field.len()).position(|window| window == field).context("the format of a row has changed")?
        + field.len())
}

fn write_usage(db: &DB, files: &[NewFile], row_version: u8) -> Result<()> {
    let mut groups = BTreeMap::<PgId, GroupUsage>::new();
    for file in files {
        let live = &mut groups.entry(file.pg).or_default().live;
        live.blocks += file.extents as u64;
        live.bytes = live.blocks * u64::from(BLOCK_BYTES);
    }
    ingest(db, "group_usage", &Vec::from_iter(groups), |table, (pg, usage)| {
        Ok(table.put(pg.0.to_be_bytes(), encoding::append(usage, vec![row_version]))?)
    })
}
