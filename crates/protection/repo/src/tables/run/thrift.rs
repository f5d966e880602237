//! Validates Thrift structures before the `parquet` crate parses them.
//!
//! That crate skips an unknown list element by element even when no input is left, so seven bytes can keep it busy for
//! seconds. Here every element must consume at least one byte. It also reads known fields as their defined type,
//! ignoring the type on the wire. Here the two must agree, so that both parsers see the same structure.
//!
//! Sources: <https://github.com/apache/thrift/blob/master/doc/specs/thrift-compact-protocol.md> and
//! <https://github.com/apache/parquet-format/blob/master/src/main/thrift/parquet.thrift>.

use Type::{Binary, Bool, Double, Int, List, Struct, Unknown};

const STOP: u8 = 0;
const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I32: u8 = 5;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;

/// Header of an `i32` field whose ID follows the previous field's.
pub(crate) const NUMBER_NEXT: u8 = 1 << 4 | I32;
/// Nesting limit; several times the depth of any Parquet structure.
const DEPTH_MAX: u8 = 32;

/// The type of a value according to `parquet.thrift`.
#[derive(Clone, Copy)]
enum Type {
    /// `parquet` skips the value according to its wire type.
    Unknown,
    Bool,
    /// An integer of any width, or an enum. All are varints.
    Int,
    Double,
    Binary,
    List(&'static Self),
    /// A struct or union, with fields listed by ID from 1. Higher IDs are unknown.
    Struct(&'static [Self]),
}

const EMPTY: Type = Struct(&[]);
const STATISTICS: Type = Struct(&[Binary, Binary, Int, Int, Binary, Binary, Bool, Bool, Int]);

const PAGE_HEADER: Type = Struct(&[Int, Int, Int, Int, DATA_PAGE, EMPTY, DICTIONARY_PAGE, DATA_PAGE_V2]);
const DATA_PAGE: Type = Struct(&[Int, Int, Int, Int, STATISTICS]);
const DICTIONARY_PAGE: Type = Struct(&[Int, Int, Bool]);
const DATA_PAGE_V2: Type = Struct(&[Int, Int, Int, Int, Int, Int, Bool, STATISTICS]);

const FILE_METADATA: Type = Struct(&[
    Int,                        // version
    Unknown,                    // schema (the reader supplies its own)
    Int,                        // num_rows
    List(&ROW_GROUP),           // row_groups
    List(&KEY_VALUE),           // key_value_metadata
    Binary,                     // created_by
    List(&Struct(&[EMPTY; 3])), // column_orders
    Struct(&[AES_GCM; 2]),      // encryption_algorithm
    Binary,                     // footer_signing_key_metadata
]);
const KEY_VALUE: Type = Struct(&[Binary, Binary]);
const AES_GCM: Type = Struct(&[Binary, Binary, Bool]);
const ROW_GROUP: Type = Struct(&[List(&COLUMN_CHUNK), Int, Int, List(&SORTING_COLUMN), Int, Int, Int]);
const SORTING_COLUMN: Type = Struct(&[Int, Bool, Bool]);
const COLUMN_CHUNK: Type = Struct(&[Binary, Int, COLUMN_METADATA, Int, Int, Int, Int, COLUMN_CRYPTO, Binary]);
const COLUMN_CRYPTO: Type = Struct(&[EMPTY, Struct(&[List(&Binary), Binary])]);
const COLUMN_METADATA: Type = Struct(&[
    Int,                                         // type
    List(&Int),                                  // encodings
    List(&Binary),                               // path_in_schema
    Int,                                         // codec
    Int,                                         // num_values
    Int,                                         // total_uncompressed_size
    Int,                                         // total_compressed_size
    List(&KEY_VALUE),                            // key_value_metadata
    Int,                                         // data_page_offset
    Int,                                         // index_page_offset
    Int,                                         // dictionary_page_offset
    STATISTICS,                                  // statistics
    List(&Struct(&[Int; 3])),                    // encoding_stats
    Int,                                         // bloom_filter_offset
    Int,                                         // bloom_filter_length
    Struct(&[Int, List(&Int), List(&Int)]),      // size_statistics
    Struct(&[Struct(&[Double; 8]), List(&Int)]), // geospatial_statistics
]);

/// Skips a `FileMetaData`. Returns `None` if it is malformed.
pub(crate) fn skip_metadata(bytes: &[u8]) -> Option<&[u8]> {
    skip(STRUCT, FILE_METADATA, bytes, DEPTH_MAX)
}

/// Skips a page. Returns its declared uncompressed size and the remaining input, or `None` if the header is malformed.
pub(crate) fn take_page(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (_kind, rest) = take_next_number(bytes)?;
    let (plain_length, rest) = take_next_number(rest)?;
    let (stored_length, _) = take_next_number(rest)?;
    Some((plain_length, skip(STRUCT, PAGE_HEADER, bytes, DEPTH_MAX)?.get(stored_length..)?))
}

/// Parses the next field as a non-negative `i32`.
fn take_next_number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (zigzag, rest) = take_varint(bytes.strip_prefix(&[NUMBER_NEXT])?).filter(|(zigzag, _)| zigzag % 2 == 0)?;
    Some((usize::try_from(zigzag / 2).ok()?, rest))
}

/// Parses a varint of at most five bytes.
pub(crate) fn take_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let length = bytes.iter().position(|byte| *byte < 0x80).filter(|length| *length < 5)?;
    let (digits, rest) = bytes.split_at_checked(length + 1)?;
    let number = digits.iter().rev().fold(0, |number, digit| number << 7 | u64::from(digit & 0x7f));
    Some((number, rest))
}

/// Skips a value of wire type `kind`. Rejects sets, maps and boolean lists, which Parquet metadata does not use.
fn skip(kind: u8, defined: Type, bytes: &[u8], depth: u8) -> Option<&[u8]> {
    let depth = depth.checked_sub(1)?;
    match (kind, defined) {
        (BYTE, Unknown) => bytes.get(1..),
        (I16 | I32 | I64, Int | Unknown) => bytes.get(bytes.iter().position(|byte| *byte < 0x80)? + 1..),
        (DOUBLE, Double | Unknown) => bytes.get(8..),
        (BINARY, Binary | Unknown) => {
            take_varint(bytes).and_then(|(length, rest)| rest.get(usize::try_from(length).ok()?..))
        }
        (LIST, List(element)) => skip_list(*element, bytes, depth),
        (LIST, Unknown) => skip_list(Unknown, bytes, depth),
        (STRUCT, Struct(fields)) => skip_fields(fields, bytes, depth),
        (STRUCT, Unknown) => skip_fields(&[], bytes, depth),
        _ => None,
    }
}

fn skip_list(element: Type, bytes: &[u8], depth: u8) -> Option<&[u8]> {
    let (header, rest) = bytes.split_first()?;
    let (count, rest) = match header >> 4 {
        0x0f => take_varint(rest)?,
        count => (count.into(), rest),
    };
    (0..count).try_fold(rest, |rest, _| skip(header & 0x0f, element, rest, depth))
}

fn skip_fields<'a>(fields: &[Type], mut bytes: &'a [u8], depth: u8) -> Option<&'a [u8]> {
    let mut fields = fields.iter().copied();
    loop {
        let (header, rest) = bytes.split_first()?;
        let delta = header >> 4;
        let kind = header & 0x0f;
        if kind == STOP {
            return Some(rest);
        }
        // A zero delta introduces an explicit field ID, which could repeat an earlier field.
        let defined = fields.nth(delta.checked_sub(1)?.into()).unwrap_or(Unknown);
        bytes = match (kind, defined) {
            (TRUE | FALSE, Bool | Unknown) => rest,
            _ => skip(kind, defined, rest, depth)?,
        };
    }
}
