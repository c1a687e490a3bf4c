//! Reads MessagePack in place. A tree of decoded values would take many times as much memory as the state.

use std::{borrow::Cow, cell::Cell, collections::HashMap, mem::discriminant};

use serde::{
    Serialize, Serializer,
    ser::{SerializeMap as _, SerializeSeq as _},
};
use serde_json::Value;

/// Maximum depth of nested values, as in the decoder of services.
const DEPTH_MAX: usize = 1_024;
/// A map with more entries than this is assumed to be a collection, not a struct.
pub(super) const FIELDS_MAX: usize = 128;

/// A borrowed, valid MessagePack value. Serialises in human-readable form: binary data as hex, and all map keys as
/// strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Packed<'a>(&'a [u8]);

/// A key of a map, and its value.
pub(super) type Field<'a> = (Packed<'a>, Packed<'a>);

/// A MessagePack scalar, or the header of an array or map with its length.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Token<'a> {
    Null,
    Bool(bool),
    Integer(i128),
    Single(f32),
    Double(f64),
    Text(&'a [u8]),
    Bytes(&'a [u8]),
    Array(usize),
    Map(usize),
}

impl<'a> Token<'a> {
    /// Consumes the first token of `rest`. Returns `None` if the token is truncated, reserved or an extension type.
    #[inline]
    fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let number = |rest: &mut &[u8], bytes: usize| {
            Some(rest.split_off(..bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
        };
        let bytes = |rest: &mut &'a [u8], width: usize| {
            let length = number(rest, width)?;
            rest.split_off(..length as usize)
        };
        let marker = *rest.split_off_first()?;
        Some(match marker {
            0x00..=0x7f | 0xe0..=0xff => Self::Integer((marker as i8).into()),
            0x80..=0x8f => Self::Map((marker & 0x0f).into()),
            0x90..=0x9f => Self::Array((marker & 0x0f).into()),
            0xa0..=0xbf => Self::Text(rest.split_off(..usize::from(marker & 0x1f))?),
            0xc0 => Self::Null,
            0xc2 | 0xc3 => Self::Bool(marker == 0xc3),
            0xc4..=0xc6 => Self::Bytes(bytes(rest, 1 << (marker - 0xc4))?),
            0xca => Self::Single(f32::from_bits(number(rest, 4)? as u32)),
            0xcb => Self::Double(f64::from_bits(number(rest, 8)?)),
            0xcc..=0xcf => Self::Integer(number(rest, 1 << (marker - 0xcc))?.into()),
            0xd0..=0xd3 => {
                let width = 1 << (marker - 0xd0);
                let unused_bits = 64 - 8 * width;
                Self::Integer(((number(rest, width)? << unused_bits) as i64 >> unused_bits).into())
            }
            0xd9..=0xdb => Self::Text(bytes(rest, 1 << (marker - 0xd9))?),
            0xdc | 0xdd => Self::Array(number(rest, 2 << (marker - 0xdc))? as usize),
            0xde | 0xdf => Self::Map(number(rest, 2 << (marker - 0xde))? as usize),
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => return None,
        })
    }

    /// Returns the number of directly nested values that follow this token. A map entry counts as two.
    const fn children(self) -> usize {
        match self {
            Self::Array(items) => items,
            Self::Map(entries) => 2 * entries,
            _ => 0,
        }
    }
}

impl<'a> Packed<'a> {
    /// Reads the first value of `rest`. None if it is invalid, or nested too deeply.
    pub(super) fn validate(rest: &mut &'a [u8]) -> Option<Self> {
        // `left` counts the unread values of the current container, and `outer` stacks the counts of its ancestors.
        let (whole, mut left, mut outer) = (*rest, 1, Vec::new());
        while left > 0 {
            left -= 1;
            let children = Token::read(rest)?.children();
            if children > 0 {
                outer.push(left);
                left = (outer.len() <= DEPTH_MAX).then_some(children)?;
            }
            while left == 0
                && let Some(siblings) = outer.pop()
            {
                left = siblings;
            }
        }
        Some(Self(&whole[..whole.len() - rest.len()]))
    }

    /// Wraps bytes that are known to be exactly one valid value.
    pub(super) const fn of_valid(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) const fn encoded(self) -> &'a [u8] {
        self.0
    }

    pub(super) fn token(self) -> Token<'a> {
        Token::read(&mut { self.0 }).expect("the value is valid")
    }

    /// Returns the number of items of an array, or of entries of a map. None for other values.
    pub(super) fn count(self) -> Option<usize> {
        if let Token::Array(count) | Token::Map(count) = self.token() { Some(count) } else { None }
    }

    /// Returns true for nil, and for an empty string, binary, array or map.
    pub(super) fn is_blank(self) -> bool {
        matches!(self.token(), Token::Null | Token::Text([]) | Token::Bytes([]) | Token::Array(0) | Token::Map(0))
    }

    /// Returns true for the field of a service whose accounts are in tables. It has a mark, and at most a copy of them
    /// (`statemachine/service/src/sql/accounts/field.rs`).
    pub(super) fn is_copy_of_tables(self) -> bool {
        self.has_first_key(b"is_copy_of_tables")
    }

    /// Returns true for a service's accounts in a field (`statemachine/service/src/accounts/maps.rs`).
    pub(super) fn is_field_of_accounts(self) -> bool {
        self.has_first_key(b"accounts")
    }

    fn has_first_key(self, key: &[u8]) -> bool {
        let mut rest = self.0;
        matches!(Token::read(&mut rest), Some(Token::Map(1..))) && Token::read(&mut rest) == Some(Token::Text(key))
    }

    /// Returns the bytes of all strings in the value, at any depth, including the keys of maps.
    pub(super) fn texts(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.0;
        let tokens = std::iter::from_fn(move || Token::read(&mut rest));
        tokens.filter_map(|token| if let Token::Text(text) = token { Some(text) } else { None })
    }

    /// Returns the items of an array, or the keys and values of a map in turn.
    fn children(self) -> impl Iterator<Item = Self> {
        let mut rest = self.0;
        let children = Token::read(&mut rest).map_or(0, Token::children);
        (1..=children).map(move |number| {
            if number == children {
                return Self(rest);
            }
            let (whole, mut left) = (rest, 1);
            while left > 0 {
                left = left - 1 + Token::read(&mut rest).expect("the value is valid").children();
            }
            Self(&whole[..whole.len() - rest.len()])
        })
    }

    /// Returns the items of an array, or the values of a map, each with its key if it has one.
    pub(super) fn items(self) -> impl Iterator<Item = (Option<Self>, Self)> {
        let (has_keys, mut children) = (matches!(self.token(), Token::Map(_)), self.children());
        std::iter::from_fn(move || Some((if has_keys { children.next() } else { None }, children.next()?)))
    }

    /// Returns the items of an array, or the values of a map.
    pub(super) fn values(self) -> impl Iterator<Item = Self> {
        self.items().map(|(_, value)| value)
    }

    /// Returns the entries of a map. Other values have none.
    pub(super) fn fields(self) -> impl Iterator<Item = Field<'a>> {
        self.items().map_while(|(key, value)| Some((key?, value)))
    }

    /// Returns the value as a string if it looks like a struct field name.
    pub(super) fn name(self) -> Option<&'a str> {
        let Token::Text(text @ [first, ..]) = self.token() else { return None };
        let name = str::from_utf8(text).ok().filter(|name| name.len() <= 64 && !first.is_ascii_digit())?;
        name.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '-').then_some(name)
    }

    /// Returns true if the value is a map of 1 to `FIELDS_MAX` entries whose keys all look like field names.
    pub(super) fn has_names(self) -> bool {
        matches!(self.token(), Token::Map(1..=FIELDS_MAX)) && self.fields().all(|(key, _)| key.name().is_some())
    }

    /// Guesses whether a MessagePack map encodes a struct rather than a map collection. A collection's values have one
    /// type, and its keys are usually sorted.
    pub(super) fn is_struct(self) -> bool {
        if !self.has_names() {
            return false;
        }
        let values: Vec<Self> = self.values().filter(|value| value.token() != Token::Null).collect();
        let are_variants = values.iter().all(|value| matches!(value.token(), Token::Text(_) | Token::Map(1)));
        let have_one_type = values.windows(2).all(|two| discriminant(&two[0].token()) == discriminant(&two[1].token()));
        let keys = |value: Self| value.fields().map(|(key, _)| key);
        let are_equal_structs = || values.windows(2).all(|two| two[0].has_names() && keys(two[0]).eq(keys(two[1])));
        let is_sorted = self.fields().map(|(key, _)| key.name()).is_sorted();
        !((are_variants || have_one_type) && (is_sorted || values.len() > 1 && are_equal_structs()))
    }

    /// Returns a string unquoted, binary data as hex, and any other value as JSON.
    #[must_use]
    pub fn to_text(self) -> Cow<'a, str> {
        match self.token() {
            Token::Text(text) => String::from_utf8_lossy(text),
            Token::Bytes(bytes) => base16ct::lower::encode_string(bytes).into(),
            _ => serde_json::to_string(&self).expect("all keys are text").into(),
        }
    }

    #[must_use]
    pub fn to_json(self) -> Value {
        serde_json::to_value(self).expect("all keys are text")
    }

    /// Like [`Self::to_json`], but returns an array or map as a string containing its JSON, for a table cell.
    #[must_use]
    pub fn to_cell(self) -> Value {
        if self.count().is_some() { self.to_text().into() } else { self.to_json() }
    }
}

/// Joins the maps `old` and `new` by key, and calls `both(key, old_value, new_value)` for each common key. Returns the
/// unmatched entries, as `(only in old, only in new)`.
pub(super) fn join_by_key<'a>(
    old: Packed<'a>,
    new: Packed<'a>,
    mut both: impl FnMut(Packed<'a>, Packed<'a>, Packed<'a>),
) -> (Vec<Field<'a>>, Vec<Field<'a>>) {
    let (mut old, mut new) = (old.fields().peekable(), new.fields().peekable());
    // Fast path: walk the common prefix of keys without hashing.
    while let Some((&(key, before), &(other_key, after))) = old.peek().zip(new.peek())
        && key == other_key
    {
        both(key, before, after);
        old.next();
        new.next();
    }
    let mut only_new: Vec<Field<'a>> = new.collect();
    let mut unmatched: HashMap<Packed<'a>, Packed<'a>> = only_new.iter().copied().collect();
    let only_old = old.filter(|&(key, before)| unmatched.remove(&key).map(|after| both(key, before, after)).is_none());
    let only_old = only_old.collect();
    only_new.retain(|(key, _)| unmatched.contains_key(key));
    (only_old, only_new)
}

impl Serialize for Packed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Cursor(Cell::new(self.0)).serialize(serializer)
    }
}

/// Serialises the next value of valid MessagePack, and moves past it. So nested values are read only once.
struct Cursor<'a>(Cell<&'a [u8]>);

impl Serialize for Cursor<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (whole, mut rest) = (self.0.get(), self.0.get());
        let token = Token::read(&mut rest).expect("the value is valid");
        self.0.set(rest);
        match token {
            Token::Null => serializer.serialize_unit(),
            Token::Bool(value) => serializer.serialize_bool(value),
            Token::Integer(value @ ..0) => serializer.serialize_i64(value as i64),
            Token::Integer(value) => serializer.serialize_u64(value as u64),
            Token::Single(value) => serializer.serialize_f32(value),
            Token::Double(value) => serializer.serialize_f64(value),
            Token::Text(_) | Token::Bytes(_) => serializer.serialize_str(&Packed(whole).to_text()),
            Token::Array(items) => {
                let mut array = serializer.serialize_seq(Some(items))?;
                (0..items).try_for_each(|_| array.serialize_element(self))?;
                array.end()
            }
            Token::Map(entries) => {
                let mut map = serializer.serialize_map(Some(entries))?;
                for _ in 0..entries {
                    let mut rest = self.0.get();
                    let key = Packed::validate(&mut rest).expect("the value is valid");
                    self.0.set(rest);
                    map.serialize_entry(&key.to_text(), self)?;
                }
                map.end()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;
    use crate::state::encode;

    #[test]
    fn values_are_read_as_they_were_written() {
        let numbers = json!([0, 127, 128, -1, -33, -40_000, i64::MIN, u64::MAX, 0.1]);
        let value = json!({ "numbers": numbers, "text": ["é".repeat(20), "x".repeat(70_000)], "many": vec![true; 17] });
        let state = encode(&value);
        assert_eq!(Packed::validate(&mut &state.0[..]).map(Packed::to_json), Some(value));
        assert_eq!(encode(&BTreeMap::from([((1, "a"), 0.1_f32)])).value().to_text(), r#"{"[1,\"a\"]":0.1}"#);
    }

    #[test]
    fn incomplete_and_too_deep_values_are_refused() {
        let deep = |levels| [vec![0x91; levels], vec![0]].concat();
        assert!(Packed::validate(&mut &deep(DEPTH_MAX)[..]).is_some());
        for invalid in [&b""[..], b"\x92\x01", b"\xa3ab", b"\xdf\xff\xff\xff\xff", b"\xc1", &deep(DEPTH_MAX + 1)] {
            assert_eq!(Packed::validate(&mut { invalid }), None);
        }
    }
}
