//! Converts parameters to SQL values.

use std::{any::type_name, fmt};

use rusqlite::types::Value;
use serde::{
    Serialize, Serializer,
    ser::{self, Impossible},
};

use crate::sql::{Error, Result};

pub(crate) fn convert<T: Serialize + ?Sized>(value: &T) -> Result<Value> {
    match value.serialize(Scalar::of::<T>()) {
        Ok(value) => Ok(value),
        Err(NoScalar::Invalid(why)) => Err(Error::new(why)),
        Err(NoScalar::Nested) => {
            serde_json::to_string(value).map(Value::Text).map_err(|error| Error::new(error.to_string()))
        }
    }
}

/// A serializer for values that map directly to a SQL type.
struct Scalar {
    /// Name of the Rust type. Serde passes `Vec<u8>` like any other sequence, so only the name distinguishes an empty
    /// blob from an empty list.
    type_name: &'static str,
}

#[derive(Debug)]
enum NoScalar {
    /// The value is composite, and must be stored as JSON text.
    Nested,
    Invalid(String),
}

type Outcome<T = Value> = Result<T, NoScalar>;
type Never = Impossible<Value, NoScalar>;

impl Scalar {
    fn of<T: ?Sized>() -> Self {
        Self { type_name: type_name::<T>() }
    }
}

macro_rules! integers {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Outcome {
            integer(value)
        }
    )*};
}

fn integer<T: TryInto<i64> + fmt::Display + Copy>(value: T) -> Outcome {
    let too_large = |_| NoScalar::Invalid(format!("{value} doesn't fit SQL's integers, which have 64 bits and a sign"));
    value.try_into().map(Value::Integer).map_err(too_large)
}

impl Serializer for Scalar {
    type Ok = Value;
    type Error = NoScalar;
    type SerializeSeq = Bytes;
    type SerializeTuple = Bytes;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    integers!(serialize_bool: bool, serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);
    integers!(serialize_i128: i128, serialize_u128: u128);

    fn serialize_f32(self, value: f32) -> Outcome {
        Ok(Value::Real(value.into()))
    }

    fn serialize_f64(self, value: f64) -> Outcome {
        Ok(Value::Real(value))
    }

    fn serialize_char(self, value: char) -> Outcome {
        Ok(Value::Text(value.into()))
    }

    fn serialize_str(self, value: &str) -> Outcome {
        Ok(Value::Text(value.into()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Outcome {
        Ok(Value::Blob(value.into()))
    }

    fn serialize_none(self) -> Outcome {
        Ok(Value::Null)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outcome {
        value.serialize(Self::of::<T>())
    }

    fn serialize_unit(self) -> Outcome {
        Ok(Value::Null)
    }

    fn serialize_unit_struct(self, _: &str) -> Outcome {
        Ok(Value::Null)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Outcome {
        Ok(Value::Text(variant.into()))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Outcome {
        value.serialize(Self::of::<T>())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Outcome {
        Err(NoScalar::Nested)
    }

    fn serialize_seq(self, len: Option<usize>) -> Outcome<Bytes> {
        let name = self.type_name.trim_start_matches('&').trim_start_matches("mut ");
        let is_bytes = name.starts_with("[u8") || name == type_name::<Vec<u8>>() || name == type_name::<Box<[u8]>>();
        if is_bytes { Ok(Bytes(Vec::with_capacity(len.unwrap_or(0)))) } else { Err(NoScalar::Nested) }
    }

    fn serialize_tuple(self, len: usize) -> Outcome<Bytes> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Outcome<Never> {
        Err(NoScalar::Nested)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, _: &str, _: usize) -> Outcome<Never> {
        Err(NoScalar::Nested)
    }

    fn serialize_map(self, _: Option<usize>) -> Outcome<Never> {
        Err(NoScalar::Nested)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Outcome<Never> {
        Err(NoScalar::Nested)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, _: &str, _: usize) -> Outcome<Never> {
        Err(NoScalar::Nested)
    }
}

/// Collects a list of `u8`.
struct Bytes(Vec<u8>);

impl ser::SerializeSeq for Bytes {
    type Ok = Value;
    type Error = NoScalar;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome<()> {
        let Value::Integer(byte) = value.serialize(Scalar::of::<T>())? else { return Err(NoScalar::Nested) };
        self.0.push(byte as u8);
        Ok(())
    }

    fn end(self) -> Outcome {
        Ok(Value::Blob(self.0))
    }
}

impl ser::SerializeTuple for Bytes {
    type Ok = Value;
    type Error = NoScalar;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome<()> {
        ser::SerializeSeq::serialize_element(self, value)
    }

    fn end(self) -> Outcome {
        ser::SerializeSeq::end(self)
    }
}

impl fmt::Display for NoScalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for NoScalar {}

impl ser::Error for NoScalar {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::Invalid(message.to_string())
    }
}
