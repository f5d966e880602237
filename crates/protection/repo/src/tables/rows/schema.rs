//! The Parquet schema and column mapping of each table.

use bytes::Bytes;
use types::{Epoch, FileKind, Lin, Name, SetId, Timestamp};

use super::{Column, ColumnRow, Fields};
use crate::format::keys::WrappedKey;
use crate::names;
use crate::tables::rows::{
    BlockRow, EntryRecord, EntryRow, ExtentRecord, ExtentRow, InodeRecord, InodeRow, KeyedDigest, Location,
    MemberCodec, ObjectNumber, ObjectRow, Row, Table, Version,
};

/// Maximum size of a row group in bytes, both as decompressed pages and as decoded values. It guards against
/// decompression bombs forged with the metadata key. Writers stay well below it.
pub(crate) const GROUP_LENGTH_MAX: usize = 256 << 20;

/// Returns the Parquet schema of a table.
pub(crate) const fn schema_of(table: Table) -> &'static str {
    match table {
        Table::Inodes => InodeRow::SCHEMA,
        Table::Entries => EntryRow::SCHEMA,
        Table::Extents => ExtentRow::SCHEMA,
        Table::Blocks => BlockRow::SCHEMA,
        Table::Objects => ObjectRow::SCHEMA,
    }
}

/// Returns the file type bits of `st_mode`, shifted right by 12.
const fn kind_code(kind: FileKind) -> u32 {
    match kind {
        FileKind::Pipe => 1,
        FileKind::CharDevice => 2,
        FileKind::Directory => 4,
        FileKind::BlockDevice => 6,
        FileKind::File => 8,
        FileKind::Symlink => 10,
        FileKind::Socket => 12,
    }
}

fn kind_of(code: u32) -> Option<FileKind> {
    use FileKind::{BlockDevice, CharDevice, Directory, File, Pipe, Socket, Symlink};

    [File, Directory, Symlink, Pipe, Socket, CharDevice, BlockDevice].into_iter().find(|kind| kind_code(*kind) == code)
}

/// Returns the columns of a versioned table up to its values: the set, the rest of the key, and the version.
fn leading_columns<R: Version>(rows: &[R], key: impl IntoIterator<Item = Column>) -> impl Iterator<Item = Column> {
    let set = Column::u64s(rows.iter().map(|row| row.set().0));
    let from = Column::u64s(rows.iter().map(|row| Row::from(row).0));
    let removed = Column::Bool(rows.iter().map(Version::is_removal).collect());
    let seq = Column::u64s(rows.iter().map(Row::version).map(|(_, seq)| seq.0));
    std::iter::once(set).chain(key).chain([from, removed, seq])
}

/// Reads `from`, whether the row is a tombstone, and `seq`.
fn version(fields: &mut Fields<'_>) -> Option<(Epoch, bool, ObjectNumber)> {
    Some((Epoch(fields.u64()?), fields.bool()?, ObjectNumber(fields.u64()?)))
}

impl ColumnRow for InodeRow {
    const SCHEMA: &'static str = "message inodes {
        required int64 backup_set (INTEGER(64,false));
        required int64 lin (INTEGER(64,false));
        required int64 from_epoch (INTEGER(64,false));
        required boolean removed;
        required int64 seq (INTEGER(64,false));
        required int32 kind (INTEGER(32,false));
        required int32 mode (INTEGER(32,false));
        required int32 uid (INTEGER(32,false));
        required int32 gid (INTEGER(32,false));
        required int32 nlink (INTEGER(32,false));
        required int64 size (INTEGER(64,false));
        required int64 atime_s;
        required int32 atime_ns (INTEGER(32,false));
        required int64 mtime_s;
        required int32 mtime_ns (INTEGER(32,false));
        required int64 ctime_s;
        required int32 ctime_ns (INTEGER(32,false));
        required binary target;
        required binary xattrs;
    }";

    fn to_columns(rows: &[Self]) -> Vec<Column> {
        let inodes: Vec<_> = rows.iter().map(|row| row.inode.clone().unwrap_or_else(absent_inode)).collect();
        let inodes = || inodes.iter();
        let lin = Column::u64s(rows.iter().map(|row| row.lin.0));
        let values = [
            Column::u32s(inodes().map(|inode| kind_code(inode.kind))),
            Column::u32s(inodes().map(|inode| inode.mode)),
            Column::u32s(inodes().map(|inode| inode.uid)),
            Column::u32s(inodes().map(|inode| inode.gid)),
            Column::u32s(inodes().map(|inode| inode.nlink)),
            Column::u64s(inodes().map(|inode| inode.size)),
            Column::i64s(inodes().map(|inode| inode.atime.seconds)),
            Column::u32s(inodes().map(|inode| inode.atime.nanoseconds)),
            Column::i64s(inodes().map(|inode| inode.mtime.seconds)),
            Column::u32s(inodes().map(|inode| inode.mtime.nanoseconds)),
            Column::i64s(inodes().map(|inode| inode.ctime.seconds)),
            Column::u32s(inodes().map(|inode| inode.ctime.nanoseconds)),
            Column::bytes(inodes().map(|inode| inode.target.clone())),
            Column::bytes(inodes().map(|inode| encode_xattrs(&inode.xattrs))),
        ];
        leading_columns(rows, [lin]).chain(values).collect()
    }

    fn from_fields(fields: &mut Fields<'_>) -> Option<Self> {
        let set = SetId(fields.u64()?);
        let lin = Lin(fields.u64()?);
        let (from, is_removed, seq) = version(fields)?;
        let inode = InodeRecord {
            kind: kind_of(fields.u32()?)?,
            mode: fields.u32()?,
            uid: fields.u32()?,
            gid: fields.u32()?,
            nlink: fields.u32()?,
            size: fields.u64()?,
            atime: time(fields)?,
            mtime: time(fields)?,
            ctime: time(fields)?,
            target: Bytes::copy_from_slice(fields.bytes()?),
            xattrs: decode_xattrs(fields.bytes()?, fields.budget)?,
        };
        Some(Self { set, lin, from, seq, inode: (!is_removed).then_some(inode) })
    }
}

fn time(fields: &mut Fields<'_>) -> Option<Timestamp> {
    Some(Timestamp { seconds: fields.i64()?, nanoseconds: fields.u32()? })
}

/// Returns placeholder column values for a tombstone.
fn absent_inode() -> InodeRecord {
    InodeRecord {
        kind: FileKind::File,
        mode: 0,
        uid: 0,
        gid: 0,
        nlink: 0,
        size: 0,
        atime: Timestamp::default(),
        mtime: Timestamp::default(),
        ctime: Timestamp::default(),
        target: Bytes::new(),
        xattrs: Vec::new(),
    }
}

/// Encodes each attribute as name length (2 bytes, big-endian), name, value length (4), value.
fn encode_xattrs(xattrs: &[(Bytes, Bytes)]) -> Bytes {
    let mut bytes = Vec::new();
    for (name, value) in xattrs {
        bytes.extend_from_slice(&u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes());
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(&u32::try_from(value.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend_from_slice(value);
    }
    bytes.into()
}

/// Decodes attributes and charges their memory to `budget`. An empty one is ten times larger in memory than encoded.
fn decode_xattrs(mut bytes: &[u8], budget: &mut usize) -> Option<Vec<(Bytes, Bytes)>> {
    let mut xattrs = Vec::new();
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        let (length, rest) = rest.split_first_chunk()?;
        let (value, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        *budget = budget.checked_sub(size_of::<(Bytes, Bytes)>() + name.len() + value.len())?;
        xattrs.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
        bytes = rest;
    }
    Some(xattrs)
}

impl ColumnRow for EntryRow {
    const SCHEMA: &'static str = "message entries {
        required int64 backup_set (INTEGER(64,false));
        required int64 parent (INTEGER(64,false));
        required binary name;
        required int64 from_epoch (INTEGER(64,false));
        required boolean removed;
        required int64 seq (INTEGER(64,false));
        required int64 lin (INTEGER(64,false));
        required int32 kind (INTEGER(32,false));
    }";

    fn to_columns(rows: &[Self]) -> Vec<Column> {
        let absent = EntryRecord { lin: Lin(0), kind: FileKind::File };
        let entries = || rows.iter().map(|row| row.entry.unwrap_or(absent));
        let parent = Column::u64s(rows.iter().map(|row| row.parent.0));
        let name = Column::bytes(rows.iter().map(|row| row.name.to_bytes()));
        let lin = Column::u64s(entries().map(|entry| entry.lin.0));
        let kind = Column::u32s(entries().map(|entry| kind_code(entry.kind)));
        leading_columns(rows, [parent, name]).chain([lin, kind]).collect()
    }

    fn from_fields(fields: &mut Fields<'_>) -> Option<Self> {
        let set = SetId(fields.u64()?);
        let parent = Lin(fields.u64()?);
        let name = Name::new(Bytes::copy_from_slice(fields.bytes()?)).ok()?;
        let (from, is_removed, seq) = version(fields)?;
        let entry = EntryRecord { lin: Lin(fields.u64()?), kind: kind_of(fields.u32()?)? };
        Some(Self { set, parent, name, from, seq, entry: (!is_removed).then_some(entry) })
    }
}

impl ColumnRow for ExtentRow {
    const SCHEMA: &'static str = "message extents {
        required int64 backup_set (INTEGER(64,false));
        required int64 lin (INTEGER(64,false));
        required int64 file_offset (INTEGER(64,false));
        required int64 from_epoch (INTEGER(64,false));
        required boolean removed;
        required int64 seq (INTEGER(64,false));
        required int32 length (INTEGER(32,false));
        required fixed_len_byte_array(32) digest;
        required int32 block_offset (INTEGER(32,false));
        required int64 object (INTEGER(64,false));
        required int32 slot (INTEGER(32,false));
        required int64 slot_offset (INTEGER(64,false));
        required int32 slot_length (INTEGER(32,false));
        required int32 member_offset (INTEGER(32,false));
        required int32 stored_length (INTEGER(32,false));
        required int32 plain_length (INTEGER(32,false));
        required int32 codec (INTEGER(32,false));
    }";

    fn to_columns(rows: &[Self]) -> Vec<Column> {
        let extents = || rows.iter().map(|row| row.extent.unwrap_or_default());
        let lin = Column::u64s(rows.iter().map(|row| row.lin.0));
        let offset = Column::u64s(rows.iter().map(|row| row.offset));
        let length = Column::u32s(extents().map(|extent| extent.length));
        let digest = Column::fixed(extents().map(|extent| extent.digest.0));
        let block_offset = Column::u32s(extents().map(|extent| extent.block_offset));
        let location = location_columns(|| extents().map(|extent| extent.location));
        leading_columns(rows, [lin, offset]).chain([length, digest, block_offset]).chain(location).collect()
    }

    fn from_fields(fields: &mut Fields<'_>) -> Option<Self> {
        let set = SetId(fields.u64()?);
        let lin = Lin(fields.u64()?);
        let offset = fields.u64()?;
        let (from, is_removed, seq) = version(fields)?;
        let extent = ExtentRecord {
            length: fields.u32()?,
            digest: KeyedDigest(fields.fixed()?),
            block_offset: fields.u32()?,
            location: location(fields)?,
        };
        Some(Self { set, lin, offset, from, seq, extent: (!is_removed).then_some(extent) })
    }
}

fn location_columns<I: Iterator<Item = Location>>(locations: impl Fn() -> I) -> [Column; 8] {
    [
        Column::u64s(locations().map(|location| location.object.0)),
        Column::u32s(locations().map(|location| location.slot)),
        Column::u64s(locations().map(|location| location.slot_offset)),
        Column::u32s(locations().map(|location| location.slot_length)),
        Column::u32s(locations().map(|location| location.offset)),
        Column::u32s(locations().map(|location| location.stored_length)),
        Column::u32s(locations().map(|location| location.plain_length)),
        Column::u32s(locations().map(|location| location.codec as u32)),
    ]
}

fn location(fields: &mut Fields<'_>) -> Option<Location> {
    Some(Location {
        object: ObjectNumber(fields.u64()?),
        slot: fields.u32()?,
        slot_offset: fields.u64()?,
        slot_length: fields.u32()?,
        offset: fields.u32()?,
        stored_length: fields.u32()?,
        plain_length: fields.u32()?,
        codec: match fields.u32()? {
            0 => MemberCodec::Plain,
            1 => MemberCodec::Frames,
            _ => return None,
        },
    })
}

impl ColumnRow for BlockRow {
    const SCHEMA: &'static str = "message blocks {
        required fixed_len_byte_array(32) digest;
        required int64 object (INTEGER(64,false));
        required int32 slot (INTEGER(32,false));
        required int64 slot_offset (INTEGER(64,false));
        required int32 slot_length (INTEGER(32,false));
        required int32 member_offset (INTEGER(32,false));
        required int32 stored_length (INTEGER(32,false));
        required int32 plain_length (INTEGER(32,false));
        required int32 codec (INTEGER(32,false));
    }";

    fn to_columns(rows: &[Self]) -> Vec<Column> {
        let mut columns = vec![Column::fixed(rows.iter().map(|row| row.digest.0))];
        columns.extend(location_columns(|| rows.iter().map(|row| row.location)));
        columns
    }

    fn from_fields(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self { digest: KeyedDigest(fields.fixed()?), location: location(fields)? })
    }
}

impl ColumnRow for ObjectRow {
    const SCHEMA: &'static str = "message objects {
        required int64 object (INTEGER(64,false));
        required binary name (STRING);
        required int64 size (INTEGER(64,false));
        required fixed_len_byte_array(32) hash;
        required fixed_len_byte_array(16) salt;
        required fixed_len_byte_array(80) wrapped_key;
    }";

    fn to_columns(rows: &[Self]) -> Vec<Column> {
        vec![
            Column::u64s(rows.iter().map(|row| row.number.0)),
            Column::bytes(rows.iter().map(|row| row.name().into())),
            Column::u64s(rows.iter().map(|row| row.size)),
            Column::fixed(rows.iter().map(|row| row.hash)),
            Column::fixed(rows.iter().map(|row| row.salt)),
            Column::fixed(rows.iter().map(|row| *row.wrapped_key.as_bytes())),
        ]
    }

    fn from_fields(fields: &mut Fields<'_>) -> Option<Self> {
        let number = ObjectNumber(fields.u64()?);
        let names::Name::Object(writer) = std::str::from_utf8(fields.bytes()?).ok()?.parse().ok()? else { return None };
        Some(Self {
            number,
            writer,
            size: fields.u64()?,
            hash: fields.fixed()?,
            salt: fields.fixed()?,
            wrapped_key: WrappedKey::from_bytes(&fields.fixed::<{ WrappedKey::LENGTH }>()?)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use types::encoding::{DecodeError, decode, encode};

    use super::*;

    /// Decodes an entry with this name from a run and from a footer, as forged with the metadata key.
    fn read(name: &'static str) -> (Option<Vec<EntryRow>>, Result<EntryRow, DecodeError>) {
        let entry = Some(EntryRecord { lin: Lin(2), kind: FileKind::File });
        let set = SetId(1);
        let parent = Lin(1);
        let from = Epoch(1);
        let seq = ObjectNumber(0);
        let row = EntryRow { set, parent, name: Name::new("name").unwrap(), from, seq, entry };
        let mut columns = EntryRow::to_columns(&[row]);
        columns[2] = Column::bytes(std::iter::once(Bytes::from_static(name.as_bytes())));
        let footer = encode(&(0b11_1111_u8, set, parent, Bytes::from_static(name.as_bytes()), from, seq, entry));
        (EntryRow::from_columns(&columns, 1), decode(&footer))
    }

    #[test]
    fn rejects_entry_names_that_escape_their_directory() {
        let (run, footer) = read("other");
        assert_eq!(run.unwrap(), [footer.unwrap()]);
        for name in ["", ".", "..", "/", "../x", "a/b", "/etc", "a\0b"] {
            let (run, footer) = read(name);
            assert!(run.is_none() && footer.is_err(), "{name:?}");
        }
    }
}
