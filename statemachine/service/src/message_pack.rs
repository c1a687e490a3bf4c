//! Decodes MessagePack as `rmp_serde` encodes it.
//!
//! `rmp_serde`'s own deserializer is generic over the input source and the human-readable flag, so each of a service's
//! types would be monomorphised several times. This decoder has a single type, so modules are about half as large, and
//! are built faster.

use std::borrow::Cow;

use serde::{
    Deserializer,
    de::{
        DeserializeSeed, EnumAccess, Error as _, Expected, MapAccess, SeqAccess, Unexpected, VariantAccess, Visitor,
        value::Error,
    },
    forward_to_deserialize_any,
};

use crate::Saved;

/// Maximum depth of nested values.
const DEPTH_MAX: u16 = 1_024;

/// A non-generic serde deserializer for a sequence of MessagePack values.
pub(crate) struct Decoder<'de> {
    source: Source<'de>,
    /// Serde's `is_human_readable`: whether types such as IP addresses are encoded as strings.
    has_text: bool,
    /// One token of lookahead.
    peeked: Option<Token<'de>>,
    depth: u16,
}

enum Source<'de> {
    Slice(&'de [u8]),
    Saved(&'de mut Saved),
}

/// A scalar value, or the header of an array or map.
enum Token<'de> {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(Cow<'de, str>),
    Bytes(Cow<'de, [u8]>),
    /// An array with this many elements.
    Array(usize),
    /// A map with this many entries.
    Map(usize),
}

impl<'de> Decoder<'de> {
    /// Decodes `slice`. With `has_text`, types such as IP addresses are expected as text.
    pub(crate) fn new(slice: &'de [u8], has_text: bool) -> Self {
        Self { source: Source::Slice(slice), has_text, peeked: None, depth: 0 }
    }

    /// Decodes a saved state, and frees its records as soon as they are read.
    pub(crate) fn of_saved(saved: &'de mut Saved, has_text: bool) -> Self {
        Self { source: Source::Saved(saved), has_text, peeked: None, depth: 0 }
    }

    /// Whether a whole slice was read.
    #[cfg(test)]
    fn is_at_end(&self) -> bool {
        matches!(self.source, Source::Slice([]))
    }

    /// Returns the saved state if it is the source and no token is peeked. Fast paths then read from it directly.
    #[inline(always)]
    fn saved(&mut self) -> Option<&mut Saved> {
        match (&mut self.source, &self.peeked) {
            (Source::Saved(saved), None) => Some(saved),
            _ => None,
        }
    }

    fn next(&mut self) -> Result<Token<'de>, Error> {
        if let Some(token) = self.peeked.take() {
            return Ok(token);
        }
        let marker = self.byte()?;
        Ok(match marker {
            0x00..=0x7f => Token::Unsigned(marker.into()),
            0x80..=0x8f => Token::Map((marker & 0x0f).into()),
            0x90..=0x9f => Token::Array((marker & 0x0f).into()),
            0xa0..=0xbf => self.text((marker & 0x1f).into())?,
            0xc0 => Token::Null,
            0xc2 | 0xc3 => Token::Bool(marker == 0xc3),
            0xc4..=0xc6 => {
                let length = self.length(1 << (marker - 0xc4))?;
                Token::Bytes(self.bytes(length)?)
            }
            0xca => Token::Float(f32::from_bits(self.number(4)? as u32).into()),
            0xcb => Token::Float(f64::from_bits(self.number(8)?)),
            0xcc..=0xcf => Token::Unsigned(self.number(1 << (marker - 0xcc))?),
            0xd0..=0xd3 => {
                let bytes = 1 << (marker - 0xd0);
                let unused_bits = 64 - 8 * bytes;
                Token::Signed((self.number(bytes)? << unused_bits) as i64 >> unused_bits)
            }
            0xd9..=0xdb => {
                let length = self.length(1 << (marker - 0xd9))?;
                self.text(length)?
            }
            0xdc | 0xdd => Token::Array(self.length(2 << (marker - 0xdc))?),
            0xde | 0xdf => Token::Map(self.length(2 << (marker - 0xde))?),
            0xe0..=0xff => Token::Signed((marker as i8).into()),
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => {
                return Err(Error::custom("extensions of MessagePack aren't supported"));
            }
        })
    }

    #[inline(always)]
    fn byte(&mut self) -> Result<u8, Error> {
        let byte = match &mut self.source {
            Source::Slice(rest) => rest.split_off_first().copied(),
            Source::Saved(saved) => saved.next_byte(),
        };
        byte.ok_or_else(incomplete)
    }

    /// Reads a big-endian number.
    fn number(&mut self, bytes: u32) -> Result<u64, Error> {
        (0..bytes).try_fold(0, |number, _| Ok(number << 8 | u64::from(self.byte()?)))
    }

    fn length(&mut self, bytes: u32) -> Result<usize, Error> {
        Ok(self.number(bytes)? as usize)
    }

    fn bytes(&mut self, length: usize) -> Result<Cow<'de, [u8]>, Error> {
        let bytes = match &mut self.source {
            Source::Slice(rest) => rest.split_off(..length).map(Cow::Borrowed),
            Source::Saved(saved) => saved.next_bytes(length).map(Cow::Owned),
        };
        bytes.ok_or_else(incomplete)
    }

    /// Reads a string of `length` bytes. Invalid UTF-8 yields `Token::Bytes`.
    fn text(&mut self, length: usize) -> Result<Token<'de>, Error> {
        Ok(match self.bytes(length)? {
            Cow::Borrowed(bytes) => match str::from_utf8(bytes) {
                Ok(text) => Token::Text(Cow::Borrowed(text)),
                Err(_) => Token::Bytes(Cow::Borrowed(bytes)),
            },
            Cow::Owned(bytes) => match String::from_utf8(bytes) {
                Ok(text) => Token::Text(Cow::Owned(text)),
                Err(error) => Token::Bytes(Cow::Owned(error.into_bytes())),
            },
        })
    }

    fn begin_nested(&mut self) -> Result<(), Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(Error::custom("the values are nested too deeply")) } else { Ok(()) }
    }

    /// Ends an array or map. Fails if the visitor has `left` elements unread.
    fn end_nested(&mut self, left: usize) -> Result<(), Error> {
        self.depth -= 1;
        if left == 0 { Ok(()) } else { Err(Error::custom(format_args!("there are {left} values too many"))) }
    }

    fn array<V: Visitor<'de>>(
        &mut self,
        length: usize,
        bytes: Option<Cow<'de, [u8]>>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.begin_nested()?;
        let mut elements = Elements { left: length, bytes, decoder: self };
        let value = visitor.visit_seq(&mut elements)?;
        let left = elements.left;
        self.end_nested(left)?;
        Ok(value)
    }

    fn map<V: Visitor<'de>>(&mut self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.begin_nested()?;
        let mut entries = Elements { left: length, bytes: None, decoder: self };
        let value = visitor.visit_map(&mut entries)?;
        let left = entries.left;
        self.end_nested(left)?;
        Ok(value)
    }
}

fn incomplete() -> Error {
    Error::custom("the value is incomplete")
}

/// Returns the error for a token of an unexpected type. Not generic, to limit code size: every deserialised type calls
/// it.
fn invalid(token: &Token<'_>, expected: &dyn Expected) -> Error {
    let found = match token {
        Token::Null => Unexpected::Unit,
        Token::Bool(value) => Unexpected::Bool(*value),
        Token::Unsigned(value) => Unexpected::Unsigned(*value),
        Token::Signed(value) => Unexpected::Signed(*value),
        Token::Float(value) => Unexpected::Float(*value),
        Token::Text(text) => Unexpected::Str(text),
        Token::Bytes(bytes) => Unexpected::Bytes(bytes),
        Token::Array(_) => Unexpected::Seq,
        Token::Map(_) => Unexpected::Map,
    };
    Error::invalid_type(found, expected)
}

macro_rules! numbers {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if let Some(value) = self.saved().and_then(Saved::next_unsigned) {
                return visitor.visit_u64(value);
            }
            match self.next()? {
                Token::Unsigned(value) => visitor.visit_u64(value),
                Token::Signed(value) => visitor.visit_i64(value),
                Token::Float(value) => visitor.visit_f64(value),
                other => Err(invalid(&other, &visitor)),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        self.has_text
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Null => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Text(Cow::Borrowed(text)) => visitor.visit_borrowed_str(text),
            Token::Text(Cow::Owned(text)) => visitor.visit_string(text),
            Token::Bytes(Cow::Borrowed(bytes)) => visitor.visit_borrowed_bytes(bytes),
            Token::Bytes(Cow::Owned(bytes)) => visitor.visit_byte_buf(bytes),
            Token::Array(length) => self.array(length, None, visitor),
            Token::Map(length) => self.map(length, visitor),
        }
    }

    numbers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_f32 deserialize_f64
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Bytes(bytes) if bytes.len() == 16 => {
                visitor.visit_i128(bytes.iter().fold(0, |value, byte| value << 8 | i128::from(*byte)))
            }
            other => Err(invalid(&other, &visitor)),
        }
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Bytes(bytes) if bytes.len() == 16 => {
                visitor.visit_u128(bytes.iter().fold(0, |value, byte| value << 8 | u128::from(*byte)))
            }
            other => Err(invalid(&other, &visitor)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Null => visitor.visit_none(),
            other => {
                self.peeked = Some(other);
                visitor.visit_some(self)
            }
        }
    }

    /// Unit structs are encoded as empty arrays.
    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Null | Token::Array(0) => visitor.visit_unit(),
            other => Err(invalid(&other, &visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Array(length) => self.array(length, None, visitor),
            Token::Bytes(bytes) => self.array(bytes.len(), Some(bytes), visitor),
            other => Err(invalid(&other, &visitor)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Map(length) => self.map(length, visitor),
            other => Err(invalid(&other, &visitor)),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Map(length) => self.map(length, visitor),
            Token::Array(length) => self.array(length, None, visitor),
            other => Err(invalid(&other, &visitor)),
        }
    }

    /// A variant with data is encoded as a single-entry map, and a unit variant as its name.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let has_content = match self.next()? {
            Token::Map(1) => true,
            other @ Token::Map(_) => return Err(invalid(&other, &"a variant")),
            other => {
                self.peeked = Some(other);
                false
            }
        };
        visitor.visit_enum(Variant { decoder: self, has_content })
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(name) = self.saved().and_then(Saved::next_name) {
            return visitor.visit_str(name);
        }
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! { bool char str string bytes byte_buf unit ignored_any }
}

/// The elements of an array, or the entries of a map.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
    /// The content of an array that was encoded as bytes.
    bytes: Option<Cow<'de, [u8]>>,
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        if let Some(bytes) = &self.bytes {
            self.decoder.peeked = Some(Token::Unsigned(bytes[bytes.len() - self.left].into()));
        }
        self.left -= 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl Variant<'_, '_> {
    fn check_content(&self, expected: &str) -> Result<(), Error> {
        if self.has_content { Ok(()) } else { Err(Error::invalid_type(Unexpected::UnitVariant, &expected)) }
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if !self.has_content {
            return Ok(());
        }
        match self.decoder.next()? {
            Token::Null => Ok(()),
            other => Err(invalid(&other, &"a variant without content")),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        self.check_content("a variant with a value")?;
        seed.deserialize(self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.check_content("a variant with values")?;
        self.decoder.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.check_content("a variant with fields")?;
        self.decoder.deserialize_struct("", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fmt::Debug, net::IpAddr};

    use serde::{Deserialize, Serialize, de::DeserializeOwned};
    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Unit,
        Newtype(Option<u8>),
        Tuple(i64, String),
        Struct { name: String, at: IpAddr },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Marker;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Id(u32);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Host { at: IpAddr, port: u16 },
    }

    /// Encodes a value in each way in which `rmp_serde` can, and decodes it.
    fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(value: &T) {
        for has_text in [false, true] {
            for has_names in [false, true] {
                let mut encoded = Vec::new();
                let encoder = rmp_serde::Serializer::new(&mut encoded);
                match (has_text, has_names) {
                    (false, false) => value.serialize(&mut { encoder }),
                    (false, true) => value.serialize(&mut encoder.with_struct_map()),
                    (true, false) => value.serialize(&mut encoder.with_human_readable()),
                    (true, true) => value.serialize(&mut encoder.with_struct_map().with_human_readable()),
                }
                .unwrap();
                let mut decoder = Decoder::new(&encoded, has_text);
                assert_eq!(T::deserialize(&mut decoder).as_ref(), Ok(value), "{encoded:x?}");
                assert!(decoder.is_at_end());
                for end in 0..encoded.len().min(300) {
                    assert!(T::deserialize(&mut Decoder::new(&encoded[..end], has_text)).is_err(), "{value:?} {end}");
                }
            }
        }
    }

    #[test]
    fn values_are_decoded_as_they_were_encoded() {
        for number in [0, 1, 127, 128, 255, 256, 65_535, 65_536, 1 << 32, i64::MAX] {
            check(&[number, -number, number - 1, !number]);
            check(&(number as u64, number as f64 / 3.0, number as f32));
        }
        check(&(u64::MAX, i64::MIN, u128::MAX, i128::MIN, 5_u128, -5_i128));
        for length in [0, 15, 16, 31, 32, 255, 256, 65_536] {
            check(&"é".repeat(length));
            check(&vec![7_u8; length]);
            check(&(0..length).map(|key| (key, key.to_string())).collect::<BTreeMap<_, _>>());
        }
        check(&(true, 'x', Some("a".to_owned()), None::<u8>, (), Marker, Id(9), [(1_u8, "b".to_owned())]));
    }

    #[test]
    fn enums_and_addresses_are_decoded_in_both_forms() {
        let at = [IpAddr::from([10, 0, 0, 1]), IpAddr::from([7_u16; 8])];
        check(&vec![Kind::Unit, Kind::Newtype(None), Kind::Newtype(Some(3)), Kind::Tuple(-1, "a".to_owned())]);
        check(&at.map(|at| Kind::Struct { name: "n1".to_owned(), at }));
        // `rmp_serde` has to write names and text for tagged enums.
        let mut encoded = Vec::new();
        let value = Tagged::Host { at: at[0], port: 80 };
        value.serialize(&mut rmp_serde::Serializer::new(&mut encoded).with_struct_map().with_human_readable()).unwrap();
        assert_eq!(Tagged::deserialize(&mut Decoder::new(&encoded, true)), Ok(value));
    }

    #[test]
    fn any_value_becomes_json() {
        let value = json!({"a": [1, -2, 2.5, null, true, "b"], "c": {"d": []}});
        let encoded = rmp_serde::to_vec(&value).unwrap();
        assert_eq!(Value::deserialize(&mut Decoder::new(&encoded, true)), Ok(value));
    }

    #[test]
    fn positive_numbers_may_be_encoded_as_signed_ones() {
        let five = [0xd3, 0, 0, 0, 0, 0, 0, 0, 5];
        assert_eq!(u64::deserialize(&mut Decoder::new(&five, true)), Ok(5));
        assert_eq!(u128::deserialize(&mut Decoder::new(&five, true)), Ok(5));
    }

    #[test]
    fn bytes_are_also_lists_of_numbers() {
        assert_eq!(Vec::<u8>::deserialize(&mut Decoder::new(&[0xc4, 2, 8, 9], true)), Ok(vec![8, 9]));
    }

    #[test]
    fn wrong_values_are_refused_with_the_reason() {
        let refused = |bytes: &[u8]| <(u8, u8)>::deserialize(&mut Decoder::new(bytes, true)).unwrap_err().to_string();
        assert_eq!(refused(&[0xa1, b'x']), "invalid type: string \"x\", expected a tuple of size 2");
        assert_eq!(refused(&[0x93, 1, 2, 3]), "there are 1 values too many");
        assert_eq!(refused(&[0x91, 1]), "invalid length 1, expected a tuple of size 2");
        assert_eq!(refused(&[0xd4, 1, 1]), "extensions of MessagePack aren't supported");
        let nested = [0x91; 2_000];
        let error = Value::deserialize(&mut Decoder::new(&nested, true)).unwrap_err();
        assert_eq!(error.to_string(), "the values are nested too deeply");
    }
}
