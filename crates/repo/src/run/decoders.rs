//! What is read from runs, as functions of bytes: for the fuzzer.

use bytes::Bytes;
use types::{Epoch, FileKind, Lin, Name, SetId, Timestamp};

use super::Columns;
use super::decrypt::{END_LENGTH, Modules, crypto_metadata, footer_length, with_data_length};
use super::reader::{bounds, chunk_range, decode_group, decode_metadata, range_of};
use super::writer::{open_parquet, write_group};
use crate::keys::{Secret, WrappedKey};
use crate::names::Writer;
use crate::rows::{
    BlockRow, EntryRecord, EntryRow, ExtentRecord, ExtentRow, InodeRecord, InodeRow, KeyedDigest, Location,
    MemberCodec, ObjectNumber, ObjectRow, Row, Table,
};

const PAGE_LENGTH: usize = 300;

/// A run as whoever has the metadata key can write it: its table, its metadata, and the opened pages of each column of its
/// first row group. Before each part but the first is its length.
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

/// A run of each table.
#[must_use]
pub fn run_examples() -> Vec<Vec<u8>> {
    examples::<Parts>()
}

/// A form that the rows of any table can have.
pub(crate) trait Form {
    /// Some rows in that form.
    fn of<R: Row>(rows: &[R]) -> Vec<u8>;
}

/// Rows of each table in a form, behind the number of the table.
pub(crate) fn examples<F: Form>() -> Vec<Vec<u8>> {
    let forms = [F::of(&inodes()), F::of(&entries()), F::of(&extents()), F::of(&blocks()), F::of(&objects())];
    (0..).zip(forms).map(|(table, rows)| [vec![table], rows].concat()).collect()
}

/// Parts of a run that are read without the crate `parquet`: the encryption header, the header of a page, the end.
pub fn run_part(bytes: &[u8]) {
    if let Some((file, rest)) = crypto_metadata(bytes) {
        assert!(file.len() + rest.len() < bytes.len());
    }
    if let Some(header) = with_data_length(bytes, PAGE_LENGTH) {
        assert_eq!(with_data_length(&header, PAGE_LENGTH), Some(header), "it comes back as it was");
    }
    let _ = footer_length(bytes);
}

/// One of each.
#[must_use]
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
    let chunk = |index: usize, _: &_| chunks.get(index).map(|chunk| Bytes::copy_from_slice(chunk)).ok_or("it is cut");
    if let Ok(rows) = decode_group::<R>(group, chunk) {
        let again = R::from_columns(Columns(R::to_columns(&rows).into_iter()), rows.len());
        assert_eq!(again, Some(rows), "rows come back as they were");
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

/// The parts that [`run`] takes, behind the table.
struct Parts;

impl Form for Parts {
    fn of<R: Row>(rows: &[R]) -> Vec<u8> {
        let key = Secret::new([5; 32]);
        let mut parquet = open_parquet::<R>(key.expose().to_vec(), [6; 16]).expect("a schema of ours");
        write_group(&mut parquet, rows).expect("rows of that schema");
        let file = parquet.into_inner().expect("a file in memory");
        let footer_end = file.len() - END_LENGTH;
        let footer_start = footer_end - footer_length(&file).expect("a file of ours");
        let opened = Modules::open_footer(&key, file.get(footer_start..footer_end).unwrap_or_default());
        let (modules, metadata) = opened.expect("a file of ours");
        let mut bytes = Vec::new();
        put_part(&mut bytes, &metadata);
        let metadata = decode_metadata(R::TABLE, &metadata).expect("a file of ours");
        for (index, chunk) in metadata.row_group(0).columns().iter().enumerate() {
            let range = chunk_range(chunk).expect("a file of ours");
            let sealed = file.get(range.start as usize..range.end as usize).unwrap_or_default();
            let plain = modules.open_chunk(0, index, chunk.dictionary_page_offset().is_some(), sealed);
            put_part(&mut bytes, &plain.expect("a file of ours"));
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
        let (parent, name) = (Lin(1), Name::new(name).expect("a name"));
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
    let (digest, location) = (KeyedDigest([8; 32]), location());
    let extent = ExtentRecord { length: 5000, digest, block_offset: 0, location };
    let row = |offset, extent| {
        let (set, lin, from, seq) = (SetId(1), Lin(2), Epoch(1), ObjectNumber(0));
        ExtentRow { set, lin, offset, from, seq, extent }
    };
    vec![row(0, Some(extent)), row(5000, None)]
}

fn blocks() -> Vec<BlockRow> {
    vec![BlockRow { digest: KeyedDigest([8; 32]), location: location() }]
}

fn objects() -> Vec<ObjectRow> {
    let wrapped_key = WrappedKey::from_bytes(&[9; WrappedKey::LENGTH]).expect("as many bytes as a wrapped key has");
    let writer = Writer {
        generation: types::Generation(1),
        epoch: Epoch(1),
        fence: types::Fence(1),
        node: types::NodeId(1),
        incarnation: types::Incarnation(1),
        sequence: 1,
    };
    let (number, salt, hash) = (ObjectNumber(1 << 32), [2; 16], [3; 32]);
    vec![ObjectRow { number, writer, size: 70_000, hash, salt, wrapped_key }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::reader::TOO_LARGE;
    use crate::run::thrift::take_page;

    #[test]
    fn a_run_with_any_flipped_bit_is_read_or_refused() {
        let example = run_examples().remove(1);
        for bit in 0..example.len() * 8 {
            let mut bad = example.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            run(&bad);
        }
    }

    /// Room would be made for all columns that a schema promises before anybody looks whether it has them.
    #[test]
    fn the_schema_of_a_run_is_that_of_its_table_whatever_it_says() {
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

    const MALFORMED: Result<Vec<InodeRow>, &str> = Err("a column is malformed");
    const END_OF_A_DICTIONARY: &[u8] = &[0x12, 0, 0];
    /// A field that nobody knows, with 2^21 booleans.
    const LIST: [u8; 6] = [0xf9, 0xf1, 0x80, 0x80, 0x80, 0x01];

    fn metadata_of_inodes() -> Vec<u8> {
        take_part(&mut &run_examples()[0][1..]).unwrap().to_vec()
    }

    /// Reads the example of inodes with other pages in one column.
    fn inodes_with(column: &str, change: impl Fn(&[u8]) -> Vec<u8>) -> Result<Vec<InodeRow>, &'static str> {
        read_with(&inodes(), column, change)
    }

    fn read_with(
        rows: &[InodeRow],
        column: &str,
        change: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<Vec<InodeRow>, &'static str> {
        let example = Parts::of(rows);
        let mut parts = &example[..];
        let metadata = decode_metadata(Table::Inodes, take_part(&mut parts).unwrap()).unwrap();
        let chunks: Vec<_> = std::iter::from_fn(|| take_part(&mut parts)).collect();
        decode_group(metadata.row_group(0), |index, chunk| {
            let pages = chunks[index];
            Ok(Bytes::from(if chunk.column_descr().name() == column { change(pages) } else { pages.to_vec() }))
        })
    }

    fn replaced(bytes: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
        let place = bytes.windows(old.len()).position(|bytes| bytes == old).unwrap();
        [&bytes[..place], new, &bytes[place + old.len()..]].concat()
    }

    /// Reads the example of inodes with more fields at the end of the header of its first page.
    fn inodes_with_fields(fields: &[u8]) -> Result<Vec<InodeRow>, &'static str> {
        inodes_with("lin", |pages| replaced(pages, END_OF_A_DICTIONARY, &[&[0x12, 0], fields, &[0]].concat()))
    }

    /// Room would be made for all that a dictionary promises before anybody looks whether it has it.
    #[test]
    fn a_dictionary_with_more_values_than_there_are_rows_is_refused() {
        let with_values = |zigzag: &[u8]| {
            inodes_with("target", |pages| replaced(pages, &[0x4c, 0x15, 4], &[&[0x4c, 0x15], zigzag].concat()))
        };
        assert_eq!(with_values(&[4]), Ok(inodes()));
        assert_eq!(with_values(&[0xfe, 0xff, 0xff, 0xff, 0x0f]), MALFORMED);
    }

    /// A later release of the crate `parquet` may write more than this one.
    #[test]
    fn a_field_that_nobody_knows_is_passed_over() {
        assert_eq!(inodes_with_fields(&[0xf9, 0x25, 1, 2]), Ok(inodes()));
    }

    /// The crate `parquet` would pass over each of them, and seven bytes can promise two billion.
    #[test]
    fn a_list_of_more_values_than_there_are_bytes_is_refused() {
        let metadata = metadata_of_inodes();
        let metadata = [&metadata[..metadata.len() - 1], &LIST, &[0]].concat();
        assert!(decode_metadata(Table::Inodes, &metadata).is_err());
        assert_eq!(inodes_with_fields(&LIST), MALFORMED);
    }

    /// The encoding of a dictionary says that it is four bytes. The crate `parquet` would read a number, and then a list.
    #[test]
    fn a_list_that_hides_in_a_field_of_a_page_is_refused() {
        let hidden = [0x18, 4, 0xf9, 0xf1, 0xff, 0x7f, 0, 0];
        assert_eq!(inodes_with("lin", |pages| replaced(pages, &[0x15, 0, 0x12, 0, 0], &hidden)), MALFORMED);
    }

    /// The version says that it is bytes: a list, and the version once more.
    #[test]
    fn a_list_that_hides_in_a_field_of_the_metadata_is_refused() {
        let hidden = [&[0x18, 9], &LIST[..], &[0x05, 2, 2]].concat();
        assert!(decode_metadata(Table::Inodes, &replaced(&metadata_of_inodes(), &[0x15, 2], &hidden)).is_err());
    }

    /// Lengths would be checked as they are said first, and used as they are said last.
    #[test]
    fn a_page_that_says_its_length_twice_is_refused() {
        assert_eq!(inodes_with_fields(&[0x05, 4, 32]), MALFORMED);
    }

    /// Room would be made for all lengths that the page promises, and the process would end for want of it.
    #[test]
    fn a_page_of_an_encoding_that_runs_do_not_have_is_refused() {
        const DELTA_LENGTH_BYTE_ARRAY: u8 = 6;
        // Blocks of 128 lengths in 4 parts, 2^49 lengths, the first is 0.
        let data = [0x80, 0x01, 4, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x01, 0];
        let stored = zstd::bulk::compress(&data, 1).unwrap();
        let [plain_length, stored_length] = [data.len(), stored.len()].map(|length| u8::try_from(2 * length).unwrap());
        let header = [0x15, 0, 0x15, plain_length, 0x15, stored_length];
        let of_data = [0x2c, 0x15, 4, 0x15, 2 * DELTA_LENGTH_BYTE_ARRAY, 0x15, 6, 0x15, 6, 0, 0];
        assert_eq!(inodes_with("target", |_| [&header[..], &of_data, &stored].concat()), MALFORMED);
    }

    #[test]
    fn pages_that_would_become_longer_than_any_group_are_refused_before_they_are_decompressed() {
        /// A page of an index, which readers pass over: no data, 64 MiB when it is decompressed.
        const PAGE: [u8; 10] = [0x15, 2, 0x15, 0x80, 0x80, 0x80, 0x40, 0x15, 0, 0];
        let with_pages = |count| inodes_with("lin", |pages| [pages, &PAGE.repeat(count)].concat());
        assert_eq!((with_pages(3), with_pages(4)), (Ok(inodes()), Err(TOO_LARGE)));
    }

    /// Reads a row group that has one inode so many times; its dictionaries have each value once.
    fn repeated(count: usize, change: impl Fn(&mut InodeRecord)) -> Result<usize, &'static str> {
        let mut row = inodes().remove(0);
        change(row.inode.as_mut().unwrap());
        let example = Parts::of(&[row]);
        let mut parts = &example[..];
        let metadata = decode_metadata(Table::Inodes, take_part(&mut parts).unwrap()).unwrap();
        let group = metadata.row_group(0).clone().into_builder().set_num_rows(count.try_into().unwrap());
        let chunks: Vec<_> = std::iter::from_fn(|| take_part(&mut parts)).collect();
        let rows = decode_group::<InodeRow>(&group.build().unwrap(), |index, chunk| {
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
    fn a_long_value_of_a_dictionary_is_not_copied_for_any_number_of_rows() {
        let long = |inode: &mut InodeRecord| inode.target = vec![0; 1 << 19].into();
        assert_eq!((repeated(3, long), repeated(513, long)), (Ok(3), Err(TOO_LARGE)));
    }

    /// An empty one takes ten times more in memory than in a page.
    #[test]
    fn extended_attributes_count_as_they_are_in_memory() {
        let many = |inode: &mut InodeRecord| inode.xattrs = vec![Default::default(); 1 << 16];
        assert_eq!((repeated(3, many).ok(), repeated(65, many).ok()), (Some(3), None));
    }

    #[test]
    fn a_column_that_outgrows_its_dictionary_goes_on_in_an_encoding_that_is_read() {
        let row = |number| {
            let mut row = inodes().remove(0);
            row.inode.as_mut().unwrap().target = format!("{number:1000}").into();
            row
        };
        let rows: Vec<_> = (0..4000).map(row).collect();
        let read = read_with(&rows, "target", |pages| {
            assert!(take_page(pages).unwrap().0 < 3000 * 1000, "the dictionary lacks some");
            pages.to_vec()
        });
        assert!(read == Ok(rows));
    }
}
