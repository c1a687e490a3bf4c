//! Converts rows to the application's types.

use std::cell::RefCell;

use rusqlite::{Row, types::ValueRef};
use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, IntoDeserializer, MapAccess, SeqAccess, Visitor,
        value::{SeqDeserializer, StrDeserializer},
    },
    forward_to_deserialize_any,
};

use super::{columns::is_similar, nested_json::NestedJson};
use crate::{
    sql::{Error, Result, RowUse, json_text},
    time::in_sql_form,
};

/// Deserialises a row. If a column fails, retries it with a slower reader that accepts JSONB, and 0 and 1 as booleans
/// in JSON.
pub(crate) fn convert<T: DeserializeOwned>(row: &Row<'_>) -> Result<T> {
    let (count, failed) = (row.as_ref().column_count(), &RefCell::new(Vec::new()));
    loop {
        let known = failed.borrow().len();
        let columns = Columns { row, count, next: 0, guesses_json: true, fields: &[], failed };
        let (converted, _) = in_sql_form(|| T::deserialize(columns));
        if converted.is_ok() || failed.borrow().len() == known {
            return converted;
        }
    }
}

/// The columns of a row.
struct Columns<'r> {
    row: &'r Row<'r>,
    count: usize,
    next: usize,
    /// See [`Field::guesses_json`].
    guesses_json: bool,
    /// The names of the fields, if the row is read as a struct.
    fields: &'static [&'static str],
    /// The columns that an earlier attempt couldn't convert.
    failed: &'r RefCell<Vec<usize>>,
}

impl<'r> Columns<'r> {
    fn name(&self) -> Result<&'r str> {
        Ok(self.row.as_ref().column_name(self.next)?)
    }

    /// Returns the struct field for the next column: the field with the same name, or else a similarly named field that
    /// no column matches exactly.
    fn key(&self) -> Result<&'r str> {
        let name = self.name()?;
        if self.fields.get(self.next) == Some(&name) || self.fields.contains(&name) {
            return Ok(name);
        }
        let is_free = |field: &str| self.row.as_ref().column_names().all(|column| column != field);
        Ok(self.fields.iter().copied().find(|field| is_similar(field, name) && is_free(field)).unwrap_or(name))
    }

    /// Converts the next column by `read`.
    fn read<T>(&mut self, read: impl FnOnce(Field<'r>) -> Result<T>) -> Result<T> {
        let has_failed = self.failed.borrow().contains(&self.next);
        let field = Field { value: self.row.get_ref(self.next)?, guesses_json: self.guesses_json, has_failed };
        let value = read(field).map_err(|error| error.at(format_args!("column {}", self.name().unwrap_or_default())));
        if value.is_err() && !has_failed {
            self.failed.borrow_mut().push(self.next);
        }
        self.next += 1;
        value
    }

    fn read_single<T>(mut self, read: impl FnOnce(Field<'r>) -> Result<T>) -> Result<T> {
        self.expect_count(1)?;
        self.read(read)
    }

    fn expect_count(&self, expected: usize) -> Result<()> {
        match self.count {
            count if count == expected => Ok(()),
            count => Err(Error::new(format!("the row has {count} columns, but its type takes {expected}"))),
        }
    }

    /// Whether the row is a single column that contains a JSON object.
    fn is_json_object(&self) -> bool {
        self.count == 1 && self.row.get_ref(0).ok().and_then(json_text).is_some_and(|text| text.starts_with(b"{"))
    }
}

macro_rules! from_only_column {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
            self.read_single(|field| field.$method(visitor))
        }
    )*};
}

impl<'r> Deserializer<'r> for Columns<'r> {
    type Error = Error;

    from_only_column! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_u8
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32 deserialize_f64
        deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf deserialize_identifier
    }

    fn deserialize_any<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        if self.count == 1 {
            self.read_single(|field| field.deserialize_any(visitor))
        } else {
            self.deserialize_map(visitor)
        }
    }

    fn deserialize_option<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        let is_null = (0..self.count).all(|index| self.row.get_ref(index) == Ok(ValueRef::Null));
        if is_null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'r>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_ignored_any<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'r>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        if self.count == 1 { self.read_single(|field| field.deserialize_seq(visitor)) } else { visitor.visit_seq(self) }
    }

    fn deserialize_tuple<V: Visitor<'r>>(self, len: usize, visitor: V) -> Result<V::Value> {
        if self.count == 1 && len > 1 && matches!(self.row.get_ref(0)?, ValueRef::Blob(_) | ValueRef::Text([b'[', ..]))
        {
            return self.deserialize_seq(visitor);
        }
        self.expect_count(len)?;
        visitor.visit_seq(self)
    }

    fn deserialize_tuple_struct<V: Visitor<'r>>(self, _: &str, len: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        if self.is_json_object() {
            return self.read_single(|field| field.deserialize_map(visitor));
        }
        RowUse::AllColumns.check(&Vec::from_iter(self.row.as_ref().column_names()))?;
        visitor.visit_map(Self { guesses_json: false, ..self })
    }

    fn deserialize_struct<V: Visitor<'r>>(
        mut self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.fields = fields;
        if self.count == 1 && !fields.contains(&self.key()?) && self.is_json_object() {
            return self.deserialize_map(visitor);
        }
        visitor.visit_map(self)
    }

    fn deserialize_enum<V: Visitor<'r>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.read_single(|field| field.deserialize_enum(name, variants, visitor))
    }
}

impl<'r> SeqAccess<'r> for Columns<'r> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'r>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        (self.next < self.count).then(|| self.read(|field| seed.deserialize(field))).transpose()
    }
}

impl<'r> MapAccess<'r> for Columns<'r> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'r>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        (self.next < self.count).then(|| seed.deserialize(StrDeserializer::new(self.key()?))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'r>>(&mut self, seed: V) -> Result<V::Value> {
        self.read(|field| seed.deserialize(field))
    }
}

/// The value of a column.
struct Field<'r> {
    value: ValueRef<'r>,
    /// Whether `deserialize_any` (for `serde_json::Value` or a tagged enum) parses text as JSON if it is an array or
    /// object. False in maps, where the target may be a string field of a flattened struct.
    guesses_json: bool,
    has_failed: bool,
}

/// A byte of a blob. Deserialises only as `u8`, so that a JSONB list isn't mistaken for the list of its bytes.
struct Byte(u8);

impl IntoDeserializer<'_, Error> for Byte {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Byte {
    type Error = Error;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(Error::new("a blob is a list of `u8`"))
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u8(self.0)
    }
}

type JsonParser<'r> = serde_json::Deserializer<serde_json::de::SliceRead<'r>>;

impl<'r> Field<'r> {
    /// Returns the column parsed as JSON for the slow path. None unless an earlier attempt at this column has failed.
    fn nested(&self) -> Option<NestedJson> {
        serde_json::from_slice(&self.has_failed.then(|| json_text(self.value))??).ok().map(NestedJson)
    }

    fn visit<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        match self.value {
            ValueRef::Null => visitor.visit_unit(),
            ValueRef::Integer(integer) => visitor.visit_i64(integer),
            ValueRef::Real(real) => visitor.visit_f64(real),
            ValueRef::Text(text) => visitor.visit_str(utf8(text)?),
            ValueRef::Blob(bytes) => visitor.visit_bytes(bytes),
        }
    }
}

fn utf8(text: &[u8]) -> Result<&str> {
    str::from_utf8(text).map_err(|_| Error::new("the text isn't UTF-8"))
}

fn parse<'r, T>(text: &'r [u8], read: impl FnOnce(&mut JsonParser<'r>) -> serde_json::Result<T>) -> Result<T> {
    let mut parser = JsonParser::from_slice(text);
    read(&mut parser).and_then(|value| parser.end().map(|()| value)).map_err(|error| Error::new(error.to_string()))
}

macro_rules! scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
            self.visit(visitor)
        }
    )*};
}

impl<'r> Deserializer<'r> for Field<'r> {
    type Error = Error;

    scalars! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_u8 deserialize_u16
        deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32 deserialize_f64 deserialize_char
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf deserialize_identifier
        deserialize_unit
    }

    forward_to_deserialize_any!(<V: Visitor<'r>> unit_struct);

    fn deserialize_any<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        if let Some(nested) = self.nested().filter(|_| self.guesses_json) {
            return nested.deserialize_any(visitor).map_err(serde::de::Error::custom);
        }
        let is_json = |text| serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok();
        match self.value {
            ValueRef::Text(text @ [b'{' | b'[', ..]) if self.guesses_json && is_json(text) => {
                parse(text, |parser| parser.deserialize_any(visitor))
            }
            _ => self.visit(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        match self.value {
            ValueRef::Integer(integer) => visitor.visit_bool(integer != 0),
            _ => self.visit(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        if self.value == ValueRef::Null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_ignored_any<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'r>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        if let Some(nested) = self.nested() {
            return nested.deserialize_any(visitor).map_err(serde::de::Error::custom);
        }
        match self.value {
            ValueRef::Blob(bytes) if !self.has_failed => {
                SeqDeserializer::new(bytes.iter().copied().map(Byte)).deserialize_any(visitor)
            }
            ValueRef::Blob(bytes) => SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor),
            ValueRef::Text(text) => parse(text, |parser| parser.deserialize_seq(visitor)),
            _ => self.visit(visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'r>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'r>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'r>>(self, visitor: V) -> Result<V::Value> {
        if let Some(nested) = self.nested() {
            return nested.deserialize_any(visitor).map_err(serde::de::Error::custom);
        }
        match self.value {
            ValueRef::Text(text) => parse(text, |parser| parser.deserialize_any(visitor)),
            _ => self.visit(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'r>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'r>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        match self.value {
            ValueRef::Text(text @ [b'{', ..]) => parse(text, |parser| parser.deserialize_enum(name, variants, visitor)),
            ValueRef::Text(text) => visitor.visit_enum(StrDeserializer::new(utf8(text)?)),
            _ => self.visit(visitor),
        }
    }
}
