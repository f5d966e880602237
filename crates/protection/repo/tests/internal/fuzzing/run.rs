//! Fuzz targets for runs, and tests against forged runs.

use bytes::Bytes;
use types::{Epoch, FileKind, Lin, Name, SetId, Timestamp};

use crate::format::keys::{Secret, WrappedKey};
use crate::names::Writer;
use crate::tables::rows::{
    BlockRow, EntryRecord, EntryRow, ExtentRecord, ExtentRow, InodeRecord, InodeRow, KeyedDigest, Location,
    MemberCodec, ObjectNumber, ObjectRow, Row, Table,
};
use crate::tables::run::decrypt::{END_LENGTH, Modules, crypto_metadata, footer_length, with_data_length};
use crate::tables::run::reader::{bounds, chunk_range, decode_group, decode_metadata, range_of};
use crate::tables::run::writer::{open_parquet, write_group};

const PAGE_LENGTH: usize = 300;

/// Parses a run forged with the metadata key. The input is a table index (1 byte), then length-prefixed parts: the file
/// metadata and the decrypted pages of each column of the first row group.
pub fn run(bytes: &[u8]) {
    let Some((&table, mut rest)) = bytes.split_first() else { return };
    let Some(metadata) = take_part(&mut rest) else { return };
    let chunks: Vec<&[u8]> = std::iter::from_fn(|| take_part(&mut rest)).collect();
    match Table::ALL.get(usize::from(table)) {
        Some(Table::Inodes) => read::<InodeRow>(metadata, &chunks),
        Some(Table::Entries) => read::<EntryRow>(metadata, &chunks),
        Some(Table::Extents) => read::<ExtentRow>(metadata, &chunks),
        Some(Table::Blocks) => read::<BlockRow>(metadata, &chunks),
        Some(Table::Objects) => read::<ObjectRow>(metadata, &chunks),
        None => {}
    }
}

/// Returns one seed input per table for [`run`].
pub fn run_examples() -> Vec<Vec<u8>> {
    examples::<Parts>()
}

/// A fuzz input encoding for the rows of any table.
pub(super) trait Encoding {
    fn encode<R: Row>(rows: &[R]) -> Vec<u8>;
}

/// Encodes sample rows of each table, prefixed with the table index.
pub(super) fn examples<F: Encoding>() -> Vec<Vec<u8>> {
    let forms = [
        F::encode(&inodes()),
        F::encode(&entries()),
        F::encode(&extents()),
        F::encode(&blocks()),
        F::encode(&objects()),
    ];
    (0..).zip(forms).map(|(table, rows)| [vec![table], rows].concat()).collect()
}

/// Parses the structures that this crate decodes itself: encryption header, page header and file trailer.
pub fn run_part(bytes: &[u8]) {
    if let Some((file, rest)) = crypto_metadata(bytes) {
        assert!(file.len() + rest.len() < bytes.len());
    }
    if let Some(header) = with_data_length(bytes, PAGE_LENGTH) {
        assert_eq!(with_data_length(&header, PAGE_LENGTH), Some(header), "rewriting must be idempotent");
    }
    let _ = footer_length(bytes);
}

/// Returns seed inputs for [`run_part`].
pub fn run_part_examples() -> Vec<Vec<u8>> {
    let page_header = vec![0x15, 0x00, 0x15, 0x80, 0x01, 0x15, 0x90, 0x03, 0x2c, 0x15, 0x08, 0x00, 0x00];
    let crypto_metadata = [&[0x1c, 0x1c, 0x28, 3][..], b"abc", &[0, 0, 0x18, 2], b"kk", &[0], b"rest"].concat();
    vec![page_header, crypto_metadata, [&70_u32.to_le_bytes()[..], b"PARE"].concat()]
}

fn read<R: Row>(metadata: &[u8], chunks: &[&[u8]]) {
    let Ok(metadata) = decode_metadata(R::TABLE, metadata) else { return };
    let Some(group) = metadata.row_groups().first() else { return };
    let _ = range_of(group);
    let _: Vec<_> = group.columns().iter().map(bounds).collect();
    let chunk = |index: usize, _: &_| chunks.get(index).map(|chunk| Bytes::copy_from_slice(chunk)).ok_or("truncated");
    if let Ok(rows) = decode_group(group, R::from_columns, chunk) {
        let again = R::from_columns(&R::to_columns(&rows), rows.len());
        assert_eq!(again, Some(rows), "rows must round-trip");
    }
}

fn take_part<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (part, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    *bytes = rest;
    Some(part)
}

fn put_part(bytes: &mut Vec<u8>, part: &[u8]) {
    bytes.extend_from_slice(&u16::try_from(part.len()).expect("examples are small").to_be_bytes());
    bytes.extend_from_slice(part);
}

/// The input encoding of [`run`].
struct Parts;

impl Encoding for Parts {
    fn encode<R: Row>(rows: &[R]) -> Vec<u8> {
        let key = Secret::new([5; 32]);
        let mut parquet = open_parquet(R::TABLE, key.expose().to_vec(), [6; 16]).expect("valid schema");
        write_group(&mut parquet, R::to_columns(rows)).expect("rows match the schema");
        let file = parquet.into_inner().expect("in-memory write");
        let footer_end = file.len() - END_LENGTH;
        let footer_start = footer_end - footer_length(&file).expect("valid Parquet file");
        let opened = Modules::open_footer(&key, file.get(footer_start..footer_end).unwrap_or_default());
        let (modules, metadata) = opened.expect("valid Parquet file");
        let mut bytes = Vec::new();
        put_part(&mut bytes, &metadata);
        let metadata = decode_metadata(R::TABLE, &metadata).expect("valid Parquet file");
        for (index, chunk) in metadata.row_group(0).columns().iter().enumerate() {
            let range = chunk_range(chunk).expect("valid Parquet file");
            let sealed = file.get(range.start as usize..range.end as usize).unwrap_or_default();
            let plain = modules.open_chunk(0, index, chunk.dictionary_page_offset().is_some(), sealed);
            put_part(&mut bytes, &plain.expect("valid Parquet file"));
        }
        bytes
    }
}

fn inodes() -> Vec<InodeRow> {
    let time = Timestamp { seconds: 1_700_000_000, nanoseconds: 5 };
    let xattrs = vec![("user.a".into(), "b".into())];
    let inode = InodeRecord {
        kind: FileKind::Symlink,
        mode: 0o777,
        uid: 7,
        gid: 8,
        nlink: 1,
        size: 6,
        atime: time,
        mtime: time,
        ctime: time,
        target: "target".into(),
        xattrs,
    };
    let row = |lin, inode| InodeRow { set: SetId(1), lin: Lin(lin), from: Epoch(1), seq: ObjectNumber(0), inode };
    vec![row(2, Some(inode)), row(3, None)]
}

fn entries() -> Vec<EntryRow> {
    let row = |name: &'static str, entry| {
        let parent = Lin(1);
        let name = Name::new(name).expect("valid name");
        EntryRow { set: SetId(1), parent, name, from: Epoch(1), seq: ObjectNumber(0), entry }
    };
    vec![row("a", Some(EntryRecord { lin: Lin(2), kind: FileKind::Symlink })), row("b", None)]
}

fn location() -> Location {
    Location {
        object: ObjectNumber(1 << 32),
        slot: 0,
        slot_offset: 100,
        slot_length: 7000,
        offset: 16,
        stored_length: 500,
        plain_length: 5000,
        codec: MemberCodec::Plain,
    }
}

fn extents() -> Vec<ExtentRow> {
    let digest = KeyedDigest([8; 32]);
    let location = location();
    let extent = ExtentRecord { length: 5000, digest, block_offset: 0, location };
    let row = |offset, extent| {
        let set = SetId(1);
        let lin = Lin(2);
        let from = Epoch(1);
        let seq = ObjectNumber(0);
        ExtentRow { set, lin, offset, from, seq, extent }
    };
    vec![row(0, Some(extent)), row(5000, None)]
}

fn blocks() -> Vec<BlockRow> {
    vec![BlockRow { digest: KeyedDigest([8; 32]), location: location() }]
}

fn objects() -> Vec<ObjectRow> {
    let wrapped_key = WrappedKey::from_bytes(&[9; WrappedKey::LENGTH]).expect("correct length");
    let writer = Writer {
        generation: types::Generation(1),
        epoch: Epoch(1),
        fence: types::Fence(1),
        node: types::NodeId(1),
        incarnation: types::Incarnation(1),
        sequence: 1,
    };
    let number = ObjectNumber(1 << 32);
    let salt = [2; 16];
    let hash = [3; 32];
    vec![ObjectRow { number, writer, size: 70_000, hash, salt, wrapped_key }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::ColumnRow;
    use crate::tables::run::reader::TOO_LARGE;
    use crate::tables::run::thrift::take_page;

    #[test]
    fn bit_flips_never_panic() {
        let example = run_examples().remove(1);
        for bit in 0..example.len() * 8 {
            let mut bad = example.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            run(&bad);
        }
    }

    /// `parquet` would allocate for the declared column count before validating it.
    #[test]
    fn ignores_schema_declared_by_run() {
        const COLUMNS_OF_THE_TABLE: &[u8] = b"\x06inodes\x15";
        let example = run_examples().remove(0);
        let mut metadata = take_part(&mut &example[1..]).unwrap().to_vec();
        let expected = decode_metadata(Table::Inodes, &metadata).unwrap();
        let length = COLUMNS_OF_THE_TABLE.len();
        let place = metadata.windows(length).position(|bytes| bytes == COLUMNS_OF_THE_TABLE).unwrap() + length;
        // Zigzag of 2^31 - 1.
        metadata.splice(place..=place, [0xfe, 0xff, 0xff, 0xff, 0x0f]);
        assert_eq!(decode_metadata(Table::Inodes, &metadata).unwrap(), expected);
    }

    const MALFORMED: Result<Vec<InodeRow>, &str> = Err("malformed column");
    const END_OF_A_DICTIONARY: &[u8] = &[0x12, 0, 0];
    /// An unknown field that declares a list of 2^21 booleans.
    const LIST: [u8; 6] = [0xf9, 0xf1, 0x80, 0x80, 0x80, 0x01];

    fn metadata_of_inodes() -> Vec<u8> {
        take_part(&mut &run_examples()[0][1..]).unwrap().to_vec()
    }

    /// Decodes the sample inodes after modifying one column's pages.
    fn inodes_with(column: &str, change: impl Fn(&[u8]) -> Vec<u8>) -> Result<Vec<InodeRow>, &'static str> {
        read_with(&inodes(), column, change)
    }

    fn read_with(
        rows: &[InodeRow],
        column: &str,
        change: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<Vec<InodeRow>, &'static str> {
        let example = Parts::encode(rows);
        let mut parts = &example[..];
        let metadata = decode_metadata(Table::Inodes, take_part(&mut parts).unwrap()).unwrap();
        let chunks: Vec<_> = std::iter::from_fn(|| take_part(&mut parts)).collect();
        decode_group(metadata.row_group(0), InodeRow::from_columns, |index, chunk| {
            let pages = chunks[index];
            Ok(Bytes::from(if chunk.column_descr().name() == column { change(pages) } else { pages.to_vec() }))
        })
    }

    fn replaced(bytes: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
        let place = bytes.windows(old.len()).position(|bytes| bytes == old).unwrap();
        [&bytes[..place], new, &bytes[place + old.len()..]].concat()
    }

    /// Decodes the sample inodes with extra fields appended to the first page header.
    fn inodes_with_fields(fields: &[u8]) -> Result<Vec<InodeRow>, &'static str> {
        inodes_with("uid", |pages| replaced(pages, END_OF_A_DICTIONARY, &[&[0x12, 0], fields, &[0]].concat()))
    }

    /// `parquet` would allocate for the declared dictionary size before validating it.
    #[test]
    fn rejects_dictionary_larger_than_row_group() {
        let with_values = |zigzag: &[u8]| {
            inodes_with("target", |pages| replaced(pages, &[0x4c, 0x15, 4], &[&[0x4c, 0x15], zigzag].concat()))
        };
        assert_eq!(with_values(&[4]), Ok(inodes()));
        assert_eq!(with_values(&[0xfe, 0xff, 0xff, 0xff, 0x0f]), MALFORMED);
    }

    /// Later `parquet` releases may write additional fields.
    #[test]
    fn skips_unknown_fields() {
        assert_eq!(inodes_with_fields(&[0xf9, 0x25, 1, 2]), Ok(inodes()));
    }

    /// `parquet` would skip the elements one by one, and seven bytes can declare two billion.
    #[test]
    fn rejects_list_longer_than_input() {
        let metadata = metadata_of_inodes();
        let metadata = [&metadata[..metadata.len() - 1], &LIST, &[0]].concat();
        assert!(decode_metadata(Table::Inodes, &metadata).is_err());
        assert_eq!(inodes_with_fields(&LIST), MALFORMED);
    }

    /// The dictionary's encoding field claims to be a 4-byte binary. `parquet` would read an integer, then a list.
    #[test]
    fn rejects_list_hidden_in_page_header() {
        let hidden = [0x18, 4, 0xf9, 0xf1, 0xff, 0x7f, 0, 0];
        assert_eq!(inodes_with("uid", |pages| replaced(pages, &[0x15, 0, 0x12, 0, 0], &hidden)), MALFORMED);
    }

    /// The version field claims to be a binary, which contains a list and a second version field.
    #[test]
    fn rejects_list_hidden_in_metadata() {
        let hidden = [&[0x18, 9], &LIST[..], &[0x05, 2, 2]].concat();
        assert!(decode_metadata(Table::Inodes, &replaced(&metadata_of_inodes(), &[0x15, 2], &hidden)).is_err());
    }

    /// Otherwise the first length would be validated and the last one used.
    #[test]
    fn rejects_duplicate_page_length() {
        assert_eq!(inodes_with_fields(&[0x05, 4, 32]), MALFORMED);
    }

    /// `parquet` would allocate for all declared lengths and abort the process.
    #[test]
    fn rejects_unsupported_page_encoding() {
        const DELTA_LENGTH_BYTE_ARRAY: u8 = 6;
        // Delta header: blocks of 128, 4 miniblocks, 2^49 values, first value 0.
        let data = [0x80, 0x01, 4, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x01, 0];
        let stored = zstd::bulk::compress(&data, 1).unwrap();
        let [plain_length, stored_length] = [data.len(), stored.len()].map(|length| u8::try_from(2 * length).unwrap());
        let header = [0x15, 0, 0x15, plain_length, 0x15, stored_length];
        let of_data = [0x2c, 0x15, 4, 0x15, 2 * DELTA_LENGTH_BYTE_ARRAY, 0x15, 6, 0x15, 6, 0, 0];
        assert_eq!(inodes_with("target", |_| [&header[..], &of_data, &stored].concat()), MALFORMED);
    }

    #[test]
    fn rejects_oversized_pages_before_decompression() {
        /// An index page, which readers skip. It has no data but declares 64 MiB uncompressed.
        const PAGE: [u8; 10] = [0x15, 2, 0x15, 0x80, 0x80, 0x80, 0x40, 0x15, 0, 0];
        let with_pages = |count| inodes_with("lin", |pages| [pages, &PAGE.repeat(count)].concat());
        assert_eq!((with_pages(3), with_pages(4)), (Ok(inodes()), Err(TOO_LARGE)));
    }

    /// Decodes a row group that repeats one dictionary-encoded inode `count` times.
    fn repeated(count: usize, change: impl Fn(&mut InodeRecord)) -> Result<usize, &'static str> {
        let mut row = inodes().remove(0);
        change(row.inode.as_mut().unwrap());
        let example = Parts::encode(&[row]);
        let mut parts = &example[..];
        let metadata = decode_metadata(Table::Inodes, take_part(&mut parts).unwrap()).unwrap();
        let group = metadata.row_group(0).clone().into_builder().set_num_rows(count.try_into().unwrap());
        let chunks: Vec<_> = std::iter::from_fn(|| take_part(&mut parts)).collect();
        let rows = decode_group(&group.build().unwrap(), InodeRow::from_columns, |index, chunk| {
            let start = chunk.dictionary_page_offset().map_or(0, |_| dictionary_length(chunks[index]));
            let (dictionary, data) = chunks[index].split_at(start);
            Ok([dictionary, &data.repeat(count)].concat().into())
        });
        rows.map(|rows| rows.len())
    }

    fn dictionary_length(pages: &[u8]) -> usize {
        pages.len() - take_page(pages).unwrap().1.len()
    }

    #[test]
    fn bounds_dictionary_expansion() {
        let long = |inode: &mut InodeRecord| inode.target = vec![0; 1 << 19].into();
        assert_eq!((repeated(3, long), repeated(513, long)), (Ok(3), Err(TOO_LARGE)));
    }

    /// An empty attribute is ten times larger in memory than encoded.
    #[test]
    fn bounds_in_memory_size_of_xattrs() {
        let many = |inode: &mut InodeRecord| inode.xattrs = vec![Default::default(); 1 << 16];
        assert_eq!((repeated(3, many).ok(), repeated(65, many).ok()), (Some(3), None));
    }

    #[test]
    fn reads_column_after_dictionary_fallback() {
        let row = |number| {
            let mut row = inodes().remove(0);
            row.inode.as_mut().unwrap().target = format!("{number:1000}").into();
            row
        };
        let rows: Vec<_> = (0..4000).map(row).collect();
        let read = read_with(&rows, "target", |pages| {
            assert!(take_page(pages).unwrap().0 < 3000 * 1000, "the dictionary should have overflowed");
            pages.to_vec()
        });
        assert!(read == Ok(rows));
    }
}
