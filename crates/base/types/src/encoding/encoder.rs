//! The serializer. Postcard writes the scalars, lengths and tags; this module adds the field masks.

use postcard::ser_flavors::Flavor;
use postcard::{Error, Result};
use serde::ser::{self, Serialize, Serializer};

pub(super) struct Encoder(postcard::Serializer<Output>);

/// Postcard's own output types do not let a mask be rewritten.
struct Output(Vec<u8>);

impl Flavor for Output {
    type Output = Vec<u8>;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<Vec<u8>> {
        Ok(self.0)
    }
}

impl Encoder {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self(postcard::Serializer { output: Output(bytes) })
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.0.output.0
    }

    #[inline]
    fn prefixed(&mut self, number: impl Serialize) -> Result<&mut Self> {
        number.serialize(&mut self.0)?;
        Ok(self)
    }
}

/// Writes the fields of a struct. Its mask comes first, on the assumption that only the last fields are omitted.
pub(super) struct Fields<'a> {
    encoder: &'a mut Encoder,
    mask_at: std::ops::Range<usize>,
    assumed: u64,
    present: u64,
    /// The bit of the next field; 0 after the 64th.
    next: u64,
}

impl<'a> Fields<'a> {
    #[inline]
    fn begin(encoder: &'a mut Encoder, count: usize) -> Result<Self> {
        let assumed = if count < 64 { (1 << count) - 1 } else { u64::MAX };
        let start = encoder.0.output.0.len();
        encoder.prefixed(assumed)?;
        let mask_at = start..encoder.0.output.0.len();
        Ok(Self { encoder, mask_at, assumed, present: 0, next: 1 })
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<()> {
            (&mut self.0).$method(value)
        }
    )*};
}

impl<'a> Serializer for &'a mut Encoder {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Fields<'a>;
    type SerializeStructVariant = Fields<'a>;

    scalars! {
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128,
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_f32: f32, serialize_f64: f64, serialize_bool: bool, serialize_char: char,
        serialize_str: &str, serialize_bytes: &[u8], serialize_unit_struct: &'static str
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_unit(self) -> Result<()> {
        Ok(())
    }

    #[inline]
    fn serialize_none(self) -> Result<()> {
        self.serialize_bool(false)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        value.serialize(self.prefixed(true)?)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self> {
        self.prefixed(length.ok_or(Error::SerializeSeqLengthUnknown)?)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self> {
        self.serialize_seq(length)
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Self> {
        Ok(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<()> {
        value.serialize(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self> {
        Ok(self)
    }

    #[inline]
    fn serialize_struct(self, _: &'static str, count: usize) -> Result<Fields<'a>> {
        Fields::begin(self, count)
    }

    #[inline]
    fn serialize_unit_variant(self, _: &'static str, tag: u32, _: &'static str) -> Result<()> {
        self.serialize_u32(tag)
    }

    fn serialize_newtype_variant<T>(self, _: &'static str, tag: u32, _: &'static str, value: &T) -> Result<()>
    where
        T: Serialize + ?Sized,
    {
        value.serialize(self.prefixed(tag)?)
    }

    fn serialize_tuple_variant(self, _: &'static str, tag: u32, _: &'static str, _: usize) -> Result<Self> {
        self.prefixed(tag)
    }

    fn serialize_struct_variant(self, _: &'static str, tag: u32, _: &'static str, count: usize) -> Result<Fields<'a>> {
        Fields::begin(self.prefixed(tag)?, count)
    }
}

macro_rules! elements {
    ($($trait:ident: $($method:ident)+),*) => {$(
        impl ser::$trait for &mut Encoder {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
                value.serialize(&mut **self)
            })+

            #[inline]
            fn end(self) -> Result<()> {
                Ok(())
            }
        }
    )*};
}

elements! {
    SerializeSeq: serialize_element, SerializeTuple: serialize_element, SerializeTupleStruct: serialize_field,
    SerializeTupleVariant: serialize_field, SerializeMap: serialize_key serialize_value
}

macro_rules! fields {
    ($($trait:ident),*) => {$(
        impl ser::$trait for Fields<'_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, _: &'static str, value: &T) -> Result<()> {
                if self.next == 0 {
                    return Err(Error::WontImplement);
                }
                self.present |= self.next;
                self.next <<= 1;
                value.serialize(&mut *self.encoder)
            }

            fn skip_field(&mut self, _: &'static str) -> Result<()> {
                self.next <<= 1;
                Ok(())
            }

            #[inline]
            fn end(self) -> Result<()> {
                if self.present != self.assumed {
                    self.encoder.0.output.0.splice(self.mask_at, super::encode(&self.present));
                }
                Ok(())
            }
        }
    )*};
}

fields!(SerializeStruct, SerializeStructVariant);
