//! Reads JSON or MessagePack into values of JavaScript, and checks them by their declared type.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor},
};
use serde_json::value::RawValue;
use service::sql::is_similar;

use crate::{
    js::{SAFE_INTEGER_MAX, Value, safe_integer},
    types::{Object, Path, Type, has_allowed_length},
};

/// Reads one value.
#[derive(Clone, Copy)]
pub(crate) struct Decoder<'a> {
    kind: &'a Type,
    path: Path<'a>,
    /// Whether the value is the arguments of a method. They may be a list, and unknown ones are errors.
    is_arguments: bool,
    /// Whether the JSON may be a row that SQLite has made, whose names fit fields as those of columns do.
    is_column: bool,
    /// Whether 0 and 1 are booleans, as in the JSON that SQLite makes.
    has_numeric_booleans: bool,
}

pub(crate) fn from_json(kind: &Type, json: &str, path: Path<'_>) -> Result<Value, String> {
    Decoder::new(kind, path).read_json(json)
}

/// The name of a field, which is copied only if it contains escape sequences.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Decoder<'a> {
    pub(crate) fn new(kind: &'a Type, path: Path<'a>) -> Self {
        Self { kind, path, is_arguments: false, is_column: false, has_numeric_booleans: false }
    }

    pub(crate) fn of_column(kind: &'a Type, path: Path<'a>) -> Self {
        Self { is_column: true, has_numeric_booleans: true, ..Self::new(kind, path) }
    }

    /// Returns the decoder for a part of this one's value.
    fn part<'p>(&self, kind: &'p Type, path: Path<'p>) -> Decoder<'p> {
        Decoder { kind, path, is_arguments: false, ..*self }
    }

    pub(crate) fn read_json(self, json: &str) -> Result<Value, String> {
        let mut json = serde_json::Deserializer::from_str(json);
        self.deserialize(&mut json).and_then(|value| json.end().map(|()| value)).map_err(|error| error.to_string())
    }

    pub(crate) fn of_arguments(kind: &'a Type, method: &'a str) -> Self {
        Self { is_arguments: true, ..Self::new(kind, Path::Root(method)) }
    }

    fn mismatch<E: Error>(&self, found: Unexpected<'_>) -> E {
        E::custom(format_args!("{} must be {}, but is {found}", self.path, self.kind))
    }

    fn visit_integer<E: Error>(self, integer: i128, found: Unexpected<'_>) -> Result<Value, E> {
        let number = integer as f64;
        let value = match self.kind.required() {
            Type::Int(limits) if limits.contains(&number) && integer.abs() <= SAFE_INTEGER_MAX.into() => {
                Some(number.into())
            }
            Type::Number(limits) if limits.contains(&number) => Some(number.into()),
            Type::BigInt(limits) if limits.contains(&number) => i64::try_from(integer).ok().map(Value::big_int),
            Type::Json => Some(Value::integer(integer)),
            Type::Boolean if self.has_numeric_booleans && matches!(integer, 0 | 1) => Some((integer == 1).into()),
            _ => None,
        };
        value.ok_or_else(|| self.mismatch(found))
    }

    /// Makes an object of the fields that were read, and of the values for those that were left out.
    fn complete<E: Error>(&self, object: &Object, values: Vec<Option<Value>>) -> Result<Value, E> {
        let complete = values.into_iter().zip(&object.fields).map(|(value, field)| {
            let missing = || E::custom(format_args!("{} is missing", Path::Field(&self.path, &field.name)));
            value.or_else(|| field.kind.absent()).ok_or_else(missing)
        });
        Ok(object.make(complete.collect::<Result<_, E>>()?))
    }

    fn visit_fields<'de, A: MapAccess<'de>>(self, object: &Object, mut map: A) -> Result<Value, A::Error> {
        let (mut values, mut similar) = (vec![None; object.fields.len()], Vec::new());
        while let Some(Name(name)) = map.next_key()? {
            let path = Path::Field(&self.path, &name);
            match object.fields.iter().position(|field| field.name == name) {
                Some(at) if values[at].is_some() => return Err(Error::custom(format_args!("{path} is given twice"))),
                Some(at) => values[at] = Some(map.next_value_seed(self.part(&object.fields[at].kind, path))?),
                None if self.is_arguments => {
                    return Err(Error::custom(format_args!("{path} is unknown: expected {}", self.kind)));
                }
                None if self.is_column && object.fields.iter().any(|field| is_similar(&field.name, &name)) => {
                    similar.push((name, map.next_value::<Box<RawValue>>()?));
                }
                None => map.next_value::<IgnoredAny>().map(drop)?,
            }
        }
        // A similar name counts only for a field whose own name is missing.
        for (field, value) in object.fields.iter().zip(&mut values).filter(|(_, value)| value.is_none()) {
            let path = Path::Field(&self.path, &field.name);
            let mut fitting = similar.iter().filter(|(name, _)| is_similar(&field.name, name));
            if let Some((_, json)) = fitting.next() {
                *value = Some(self.part(&field.kind, path).read_json(json.get()).map_err(Error::custom)?);
            }
            if fitting.next().is_some() {
                return Err(Error::custom(format_args!("{path} is given twice")));
            }
        }
        self.complete(object, values)
    }

    fn visit_elements<'de, A: SeqAccess<'de>>(&self, kind: &Type, mut list: A) -> Result<Vec<Value>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(self.part(kind, Path::Element(&self.path, values.len())))? {
            values.push(value);
        }
        Ok(values)
    }
}

impl<'de> DeserializeSeed<'de> for Decoder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        let Type::Union(variants) = self.kind.required() else { return deserializer.deserialize_any(self) };
        let json = serde_json::Value::deserialize(deserializer)?;
        if json.is_null() {
            return self.visit_unit();
        }
        let mut errors = Vec::new();
        for variant in variants {
            match (Decoder { has_numeric_booleans: false, ..self.part(variant, self.path) }).deserialize(&json) {
                Ok(value) => return Ok(value),
                Err(error) => errors.push(error.to_string()),
            }
        }
        // A number becomes a boolean only if no variant takes it as it is.
        let mut lenient = variants.iter().filter(|_| self.has_numeric_booleans);
        if let Some(value) = lenient.find_map(|variant| self.part(variant, self.path).deserialize(&json).ok()) {
            return Ok(value);
        }
        Err(Error::custom(format_args!("{} fits no variant: {}", self.path, errors.join("; "))))
    }
}

impl<'de> Visitor<'de> for Decoder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} for {}", self.kind, self.path)
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        self.kind.null().ok_or_else(|| self.mismatch(Unexpected::Other("null")))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        match self.kind.required() {
            Type::Boolean | Type::Json => Ok(value.into()),
            _ => Err(self.mismatch(Unexpected::Bool(value))),
        }
    }

    fn visit_i64<E: Error>(self, integer: i64) -> Result<Value, E> {
        self.visit_integer(integer.into(), Unexpected::Signed(integer))
    }

    fn visit_u64<E: Error>(self, integer: u64) -> Result<Value, E> {
        self.visit_integer(integer.into(), Unexpected::Unsigned(integer))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Value, E> {
        match (self.kind.required(), safe_integer(number)) {
            (Type::Number(limits), _) if number.is_finite() && limits.contains(&number) => Ok(number.into()),
            (Type::Json, _) if number.is_finite() => Ok(number.into()),
            (_, Some(integer)) => self.visit_integer(integer.into(), Unexpected::Float(number)),
            _ => Err(self.mismatch(Unexpected::Float(number))),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        match self.kind.required() {
            Type::String(limits) if has_allowed_length(text, limits) => Ok(text.into()),
            Type::Enum(words) if words.iter().any(|word| word == text) => Ok(text.into()),
            Type::Json => Ok(text.into()),
            _ if text.len() > 40 => {
                Err(self.mismatch(Unexpected::Other(&format!("a string of {} characters", text.chars().count()))))
            }
            _ => Err(self.mismatch(Unexpected::Str(text))),
        }
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Value, E> {
        match self.kind.required() {
            Type::Bytes(limits) if limits.contains(&(bytes.len() as f64)) => Ok(bytes.into()),
            _ => Err(self.mismatch(Unexpected::Other(&format!("{} bytes", bytes.len())))),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        match self.kind.required() {
            Type::List(element, limits) => match self.visit_elements(element, list)? {
                values if limits.contains(&(values.len() as f64)) => Ok(Value::array(values)),
                values => Err(self.mismatch(Unexpected::Other(&format!("a list of {}", values.len())))),
            },
            Type::Json => self.visit_elements(&Type::Json, list).map(Value::array),
            Type::Bytes(_) => {
                let bytes = std::iter::from_fn(|| list.next_element().transpose());
                self.visit_bytes(&bytes.collect::<Result<Vec<u8>, _>>()?)
            }
            Type::Object(object) if self.is_arguments => {
                let mut values = vec![None; object.fields.len()];
                for (field, value) in object.fields.iter().zip(&mut values) {
                    *value = list.next_element_seed(self.part(&field.kind, Path::Field(&self.path, &field.name)))?;
                    if value.is_none() {
                        return self.complete(object, values);
                    }
                }
                match list.next_element::<IgnoredAny>()? {
                    None => self.complete(object, values),
                    Some(_) => Err(self.mismatch(Unexpected::Other("a list with more arguments"))),
                }
            }
            _ => Err(self.mismatch(Unexpected::Other("a list"))),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let kind: &Type = match self.kind.required() {
            Type::Object(object) => return self.visit_fields(object, map),
            Type::Record(kind) => kind,
            json @ Type::Json => json,
            _ => return Err(self.mismatch(Unexpected::Other("an object"))),
        };
        let object = Value::object();
        while let Some(Name(name)) = map.next_key()? {
            object.set(&name, map.next_value_seed(self.part(kind, Path::Field(&self.path, &name)))?);
        }
        Ok(object)
    }
}
