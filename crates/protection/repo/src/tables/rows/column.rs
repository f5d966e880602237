//! Conversion between rows and Parquet columns.

use bytes::Bytes;
use parquet::data_type::{ByteArray, FixedLenByteArray};

use super::GROUP_LENGTH_MAX;

/// The values of one required column in a row group.
#[derive(Clone, Debug)]
pub enum Column {
    /// Parquet `BOOLEAN`.
    Bool(Vec<bool>),
    /// Parquet `INT32`.
    Int32(Vec<i32>),
    /// Parquet `INT64`.
    Int64(Vec<i64>),
    /// Parquet `BYTE_ARRAY`.
    Bytes(Vec<ByteArray>),
    /// Parquet `FIXED_LEN_BYTE_ARRAY`.
    Fixed(Vec<FixedLenByteArray>),
}

impl Column {
    /// Stores unsigned values bit for bit; the schema marks the column as unsigned.
    pub(crate) fn u32s(values: impl Iterator<Item = u32>) -> Self {
        Self::Int32(values.map(u32::cast_signed).collect())
    }

    pub(crate) fn u64s(values: impl Iterator<Item = u64>) -> Self {
        Self::Int64(values.map(u64::cast_signed).collect())
    }

    pub(crate) fn i64s(values: impl Iterator<Item = i64>) -> Self {
        Self::Int64(values.collect())
    }

    pub(crate) fn bytes(values: impl Iterator<Item = Bytes>) -> Self {
        Self::Bytes(values.map(ByteArray::from).collect())
    }

    pub(crate) fn fixed<const N: usize>(values: impl Iterator<Item = [u8; N]>) -> Self {
        Self::Fixed(values.map(|value| FixedLenByteArray::from(value.to_vec())).collect())
    }

    /// Returns the total size of a `BYTE_ARRAY` column's values, or zero for fixed-width types.
    pub(crate) fn variable_length(&self) -> usize {
        if let Self::Bytes(values) = self { values.iter().map(ByteArray::len).sum() } else { 0 }
    }
}

/// Yields the values of one row in schema order.
#[derive(Debug)]
pub struct Fields<'a> {
    columns: std::slice::Iter<'a, Column>,
    row: usize,
    /// The bytes of memory that the row group's extended attributes may still take.
    pub(super) budget: &'a mut usize,
}

impl<'a> Fields<'a> {
    pub(super) fn bool(&mut self) -> Option<bool> {
        if let Column::Bool(values) = self.columns.next()? { values.get(self.row).copied() } else { None }
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        let Column::Int32(values) = self.columns.next()? else { return None };
        Some(values.get(self.row)?.cast_unsigned())
    }

    pub(super) fn i64(&mut self) -> Option<i64> {
        if let Column::Int64(values) = self.columns.next()? { values.get(self.row).copied() } else { None }
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.i64().map(i64::cast_unsigned)
    }

    /// Returns a plain slice, which the row must copy: a shared one would keep its entire page in memory.
    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        if let Column::Bytes(values) = self.columns.next()? { Some(values.get(self.row)?.data()) } else { None }
    }

    pub(super) fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let Column::Fixed(values) = self.columns.next()? else { return None };
        values.get(self.row)?.data().try_into().ok()
    }
}

/// A row that can be converted to and from Parquet columns.
pub trait ColumnRow: Sized {
    /// The Parquet schema, as a message type.
    const SCHEMA: &'static str;

    /// Converts rows to columns, in schema order.
    #[doc(hidden)]
    fn to_columns(rows: &[Self]) -> Vec<Column>;

    /// Reads a row. Returns `None` if a value is invalid.
    #[doc(hidden)]
    fn from_fields(fields: &mut Fields<'_>) -> Option<Self>;

    /// Converts a row group's columns to rows.
    #[doc(hidden)]
    fn from_columns(columns: &[Column], rows: usize) -> Option<Vec<Self>> {
        let mut budget = GROUP_LENGTH_MAX;
        let read = |row| Self::from_fields(&mut Fields { columns: columns.iter(), row, budget: &mut budget });
        (0..rows).map(read).collect()
    }
}
