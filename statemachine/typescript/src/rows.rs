//! Converts SQL rows to JavaScript values, or to JSON.

use std::rc::Rc;

use serde::de::{Visitor as _, value::Error};
use service::sql::{self, RowUse, rusqlite::types::ValueRef};

use crate::{
    decode::Decoder,
    encode::Typed,
    js::{Key, Kind, SAFE_INTEGER_MAX, Value, safe_integer},
    types::{Path, Type, has_allowed_length},
};

/// Reads the rows of one execution of a statement.
pub(crate) enum RowReader {
    /// Makes an object with a property for each column.
    Untyped(Vec<Key>),
    /// Builds an object of the given type. The list has each field's column index, or `None` if no column matches.
    Fields(Rc<Type>, Vec<Option<usize>>),
    /// Reads the only column.
    Column(Rc<Type>),
    /// The columns don't match the row type. Reading a row fails with this message.
    Unfit(String),
}

impl RowReader {
    /// Creates a reader for rows with `count` columns and the row type `kind`. Calls `names` only if column names are
    /// needed.
    pub(crate) fn new<'a>(kind: Option<&Rc<Type>>, count: usize, names: impl FnOnce() -> Vec<&'a str>) -> Self {
        Self::fitting(kind, count, names).unwrap_or_else(|why| Self::Unfit(why.into()))
    }

    fn fitting<'a>(kind: Option<&Rc<Type>>, count: usize, names: impl FnOnce() -> Vec<&'a str>) -> sql::Result<Self> {
        let Some(kind) = kind else {
            let names = names();
            RowUse::AllColumns.check(&names)?;
            return Ok(Self::Untyped(names.into_iter().map(Key::new).collect()));
        };
        let Type::Object(object) = &**kind else {
            return match count {
                1 => Ok(Self::Column(kind.clone())),
                count => Err(sql::Error::new(format!("the row has {count} columns, so its type must be an object"))),
            };
        };
        let names = names();
        let mut columns = Vec::with_capacity(object.fields.len());
        for field in &object.fields {
            columns.push(sql::find_column(&names, &field.name, !matches!(*field.kind, Type::Optional(_)))?);
        }
        Ok(Self::Fields(kind.clone(), columns))
    }

    pub(crate) fn reads_column(&self, at: usize) -> bool {
        !matches!(self, Self::Fields(_, columns) if !columns.contains(&Some(at)))
    }

    /// Returns the name of an optional field of the row type for which the result has no column.
    pub(crate) fn field_without_column(&self) -> Option<&str> {
        let Self::Fields(kind, columns) = self else { return None };
        let Type::Object(object) = &**kind else { return None };
        Some(&object.fields[columns.iter().position(Option::is_none)?].name)
    }

    /// Converts one row to a JavaScript value. `row(i)` returns the SQL value of column `i`.
    pub(crate) fn read<'a>(&self, row: impl Fn(usize) -> ValueRef<'a>) -> Result<Value, String> {
        let root = Path::Root("row");
        match self {
            Self::Untyped(keys) => {
                let object = Value::object();
                keys.iter().enumerate().for_each(|(at, key)| object.set_key(key, untyped(row(at))));
                Ok(object)
            }
            Self::Fields(kind, columns) => {
                let Type::Object(object) = &**kind else { unreachable!("`new` has checked the type") };
                let mut values = Vec::with_capacity(columns.len());
                for (field, column) in object.fields.iter().zip(columns) {
                    values.push(match column {
                        Some(at) => typed(&field.kind, row(*at), Path::Field(&root, &field.name))?,
                        None => Value::UNDEFINED,
                    });
                }
                Ok(object.make(values))
            }
            Self::Column(kind) => typed(kind, row(0), Path::Root("the column")),
            Self::Unfit(why) => Err(why.clone()),
        }
    }

    /// Appends the JSON of what [`Self::read`] would return, without making an object. The reader must have a row type.
    pub(crate) fn write_json<'a>(&self, row: impl Fn(usize) -> ValueRef<'a>, json: &mut Vec<u8>) -> Result<(), String> {
        let (object, columns) = match self {
            Self::Fields(kind, columns) if let Type::Object(object) = &**kind => (object, columns),
            Self::Column(kind) => return JsonCell::new(kind, row(0), Path::Root("the column"))?.write(json),
            Self::Unfit(why) => return Err(why.clone()),
            Self::Fields(..) | Self::Untyped(_) => unreachable!("the reader has a row type"),
        };
        json.push(b'{');
        let (root, start) = (Path::Root("row"), json.len());
        for (field, column) in object.fields.iter().zip(columns) {
            let Some(at) = column else { continue };
            let cell = JsonCell::new(&field.kind, row(*at), Path::Field(&root, &field.name))?;
            if !cell.is_undefined() {
                json.extend((json.len() > start).then_some(b','));
                JsonCell::Text(&field.name).write(json)?;
                json.push(b':');
                cell.write(json)?;
            }
        }
        json.push(b'}');
        Ok(())
    }
}

/// A column's value that fits its type. The most frequent values bypass JavaScript.
enum JsonCell<'a> {
    Integer(i64),
    Text(&'a str),
    Other(&'a Type, Value),
}

impl<'a> JsonCell<'a> {
    fn new(kind: &'a Type, column: ValueRef<'a>, path: Path<'_>) -> Result<Self, String> {
        Ok(match (kind.required(), column) {
            (Type::Int(limits), ValueRef::Integer(integer))
                if safe_integer(integer as f64).is_some() && limits.contains(&(integer as f64)) =>
            {
                Self::Integer(integer)
            }
            (Type::String(limits), ValueRef::Text(bytes))
                if let Ok(text) = str::from_utf8(bytes)
                    && has_allowed_length(text, limits) =>
            {
                Self::Text(text)
            }
            _ => Self::Other(kind, typed(kind, column, path)?),
        })
    }

    fn is_undefined(&self) -> bool {
        matches!(self, Self::Other(_, value) if value.kind() == Kind::Undefined)
    }

    fn write(&self, json: &mut Vec<u8>) -> Result<(), String> {
        let written = match self {
            Self::Integer(integer) => serde_json::to_writer(json, integer),
            Self::Text(text) => serde_json::to_writer(json, text),
            Self::Other(kind, value) => serde_json::to_writer(json, &Typed::new(kind, value, "the column")),
        };
        written.map_err(|error| error.to_string())
    }
}

pub(crate) fn untyped(column: ValueRef<'_>) -> Value {
    match column {
        ValueRef::Null => Value::NULL,
        ValueRef::Integer(integer) => Value::integer(integer.into()),
        ValueRef::Real(number) => number.into(),
        ValueRef::Text(text) => (&*String::from_utf8_lossy(text)).into(),
        ValueRef::Blob(bytes) => bytes.into(),
    }
}

pub(crate) fn typed(kind: &Type, column: ValueRef<'_>, path: Path<'_>) -> Result<Value, String> {
    let decoder = Decoder::new(kind, path);
    let value: Result<Value, Error> = match (kind.required(), column) {
        (_, ValueRef::Null) => decoder.visit_unit(),
        (Type::Union(variants), _) => {
            let fitting = variants.iter().find_map(|variant| typed(variant, column, path).ok());
            return fitting.ok_or_else(|| format!("{path} must be {kind}"));
        }
        (Type::Boolean, ValueRef::Integer(integer @ (0 | 1))) => decoder.visit_bool(integer == 1),
        (Type::Int(_), ValueRef::Integer(integer)) if integer.unsigned_abs() > SAFE_INTEGER_MAX as u64 => {
            return Err(format!("{path} is {integer}, which a number would round: use t.bigint"));
        }
        (_, ValueRef::Integer(integer)) => decoder.visit_i64(integer),
        (_, ValueRef::Real(number)) => decoder.visit_f64(number),
        (Type::List(..) | Type::Record(_) | Type::Object(_) | Type::Json, _) => {
            let json =
                sql::json_text(column).ok_or_else(|| format!("{path} must be {kind}, but is a blob without JSONB"))?;
            let value = Decoder::of_column(kind, path).read_json(&String::from_utf8_lossy(&json));
            return value.map_err(|why| format!("can't read the JSON in {path}: {why}"));
        }
        (_, ValueRef::Blob(bytes)) => decoder.visit_bytes(bytes),
        (_, ValueRef::Text(text)) => decoder.visit_str(&String::from_utf8_lossy(text)),
    };
    value.map_err(|error| error.to_string())
}
