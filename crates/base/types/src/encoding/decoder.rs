//! The deserializer. Postcard reads the scalars, lengths and tags; this module interprets the field masks.

use std::fmt::Display;

use postcard::de_flavors::Slice;
use serde::de::value::U32Deserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, Visitor};

use super::DecodeError;

type Result<T> = std::result::Result<T, DecodeError>;

impl de::Error for DecodeError {
    fn custom<T: Display>(reason: T) -> Self {
        Self::Malformed(reason.to_string())
    }
}

fn malformed(error: postcard::Error) -> DecodeError {
    DecodeError::Malformed(error.to_string())
}

pub(super) struct Decoder<'de> {
    input: postcard::Deserializer<'de, Slice<'de>>,
    /// The bytes of memory that further elements of sequences and maps may take.
    pub(super) allowance: usize,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8], allowance: usize) -> Self {
        Self { input: postcard::Deserializer::from_bytes(bytes), allowance }
    }

    /// Returns the bytes that have not been read.
    pub(super) fn finish(self) -> Result<&'de [u8]> {
        self.input.finalize().map_err(malformed)
    }

    fn scalar<T: Deserialize<'de>>(&mut self) -> Result<T> {
        T::deserialize(&mut self.input).map_err(malformed)
    }
}

macro_rules! scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            (&mut self.input).$method(visitor).map_err(malformed)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    scalars! {
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_f32 deserialize_f64 deserialize_bool deserialize_char deserialize_unit
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_any deserialize_identifier deserialize_ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.scalar::<bool>()? { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let left = self.scalar()?;
        visitor.visit_seq(Elements { decoder: self, left, is_allocated: true })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let left = self.scalar()?;
        visitor.visit_map(Elements { decoder: self, left, is_allocated: true })
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Elements { decoder: self, left: length, is_allocated: false })
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, length: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        type_name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let present: u64 = self.scalar()?;
        if (u64::BITS - present.leading_zeros()) as usize > fields.len() {
            return Err(DecodeError::Newer { type_name });
        }
        visitor.visit_seq(Fields { decoder: self, present })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        type_name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let tag: u32 = self.scalar()?;
        if tag as usize >= variants.len() {
            return Err(DecodeError::Newer { type_name });
        }
        visitor.visit_enum(Variant { decoder: self, type_name, tag })
    }
}

/// Reads a sequence, tuple or map.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
    /// False for a tuple, whose elements are part of the value that contains it.
    is_allocated: bool,
}

impl<'de> Elements<'_, 'de> {
    fn read<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        if self.is_allocated {
            let left = self.decoder.allowance.checked_sub(size_of::<S::Value>());
            self.decoder.allowance =
                left.ok_or_else(|| DecodeError::Malformed("its lists take too much memory".to_owned()))?;
        }
        seed.deserialize(&mut *self.decoder)
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        self.read(seed).map(Some)
    }

    /// The length is untrusted, but serde reserves at most 1 MiB on a hint.
    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.read(seed)
    }
}

/// Reads a struct. A derived `Deserialize` asks for every field in turn, and uses the default of one that is absent.
struct Fields<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    /// Bit 0 stands for the next field.
    present: u64,
}

impl<'de> de::SeqAccess<'de> for Fields<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let is_present = self.present & 1 == 1;
        self.present >>= 1;
        if is_present { seed.deserialize(&mut *self.decoder).map(Some) } else { Ok(None) }
    }
}

/// Reads an enum whose tag is known.
struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    type_name: &'static str,
    tag: u32,
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(U32Deserializer::<DecodeError>::new(self.tag))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        self.decoder.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value> {
        self.decoder.deserialize_struct(self.type_name, fields, visitor)
    }
}
