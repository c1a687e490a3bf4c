//! Records the rows of typed SQL reads in a workflow's journal, and decodes them on replay.
//!
//! A record is a list of column names, followed by a list of SQL values for each row. Each replay decodes the record
//! with the row type of the current code. So a new version gets the values that it would have read itself, or an error.

use base64ct::{Base64, Encoding as _};
use service::{
    __private::PathStep,
    sql::{
        is_similar, json_text,
        rusqlite::types::{Value as SqlValue, ValueRef},
    },
};

use crate::{
    binding::{Arguments, add_functions},
    dropped_values::DroppedFields,
    js::{Kind, Result, Thrown, Value, safe_integer},
    rows::{RowReader, typed, untyped},
    statement::{execute, no_row, parameter},
    types::{Path, Type},
};

pub(crate) fn install(native: &Value) {
    add_functions(native, &[(c"recordRows", record), (c"readRows", read), (c"droppedColumns", list_dropped)]);
}

/// Implements `recordRows(statement, rowType, method)`: executes the statement like `all`, `one` or `first`, and returns
/// its record for the journal. The record leaves out the columns for which the row type has no field.
fn record(arguments: &Arguments<'_>) -> Result<Value> {
    let (kind, method) = (Type::of(arguments.get(1))?, arguments.text(2)?);
    let (mut names, mut plan) = (Vec::new(), None);
    let mut rows = execute(arguments.get(0), if method == "all" { usize::MAX } else { 1 }, |row| {
        let (reader, columns) = plan.get_or_insert_with(|| {
            let all_names = Vec::from_iter(row.as_ref().column_names());
            let reader = RowReader::new(Some(&kind), all_names.len(), || all_names.clone());
            let columns = Vec::from_iter((0..all_names.len()).filter(|at| reader.reads_column(*at)));
            names.extend(columns.iter().map(|at| Value::from(all_names[*at])));
            (reader, columns)
        });
        reader.read(|at| row.get_ref_unwrap(at))?;
        Ok(Value::array(columns.iter().map(|at| encode(row.get_ref_unwrap(*at))).collect()))
    })?;
    if method == "one" && rows.is_empty() {
        return Err(no_row());
    }
    rows.insert(0, Value::array(names));
    Ok(Value::array(rows))
}

/// Implements `readRows(record, rowType)`. Fails if an optional field lacks a column while a recorded column is unused.
fn read(arguments: &Arguments<'_>) -> Result<Value> {
    let (record, kind) = (arguments.get(0).elements()?, Type::of(arguments.get(1))?);
    let names = record[0].elements()?;
    let names = names.iter().map(Value::to_text).collect::<Result<Vec<_>>>()?;
    let reader = RowReader::new(Some(&kind), names.len(), || names.iter().map(AsRef::as_ref).collect());
    if let Some(field) = reader.field_without_column()
        && let Some(unread) = (0..names.len()).find(|at| !reader.reads_column(*at))
    {
        return Err(Thrown::type_error(format!("the row has no column {field}, but {}", names[unread])));
    }
    let read_row = |row: &Value| {
        let values = row.elements()?.iter().map(decode).collect::<Result<Vec<_>>>()?;
        reader.read(|at| ValueRef::from(&values[at])).map_err(Thrown::type_error)
    };
    record[1..].iter().map(read_row).collect::<Result<_>>().map(Value::array)
}

/// Implements `droppedColumns(record, rowType)`: returns the [`DroppedFields`] of the row type. A dropped value is
/// a column without a field, unless the value is null, an integer that is rounded, or a field within a column's JSON.
fn list_dropped(arguments: &Arguments<'_>) -> Result<Value> {
    let (record, kind) = (arguments.get(0).elements()?, Type::of(arguments.get(1))?);
    let names = record[0].elements()?;
    let names = names.iter().map(Value::to_text).collect::<Result<Vec<_>>>()?;
    let reader = RowReader::new(Some(&kind), names.len(), || names.iter().map(AsRef::as_ref).collect());
    let mut dropped = DroppedFields::default();
    for (at, name) in names.iter().enumerate() {
        let column_kind = match (&reader, &*kind) {
            (RowReader::Fields(_, columns), Type::Object(object)) => {
                columns.iter().position(|column| *column == Some(at)).map(|field| &*object.fields[field].kind)
            }
            _ => Some(&*kind),
        };
        let may_lose_values = |kind: &Type| {
            matches!(
                kind.required(),
                Type::Number(_) | Type::List(..) | Type::Record(_) | Type::Object(_) | Type::Union(_)
            )
        };
        if !column_kind.is_none_or(may_lose_values) {
            continue;
        }
        for (index, row) in record[1..].iter().enumerate() {
            let value = decode(&row.elements()?[at])?;
            let path = [PathStep::Index(index), PathStep::Field(name)];
            match column_kind {
                Some(kind) => add_dropped_in_column(&mut dropped, &path, ValueRef::from(&value), kind)?,
                None if value != SqlValue::Null => dropped.add(&path, &[], None),
                None => {}
            }
        }
    }
    Ok(dropped.into_value())
}

/// Adds the values that are lost when a replay reads `column`, which is at `path`, as `kind`.
fn add_dropped_in_column(
    dropped: &mut DroppedFields,
    path: &[PathStep<'_>],
    column: ValueRef<'_>,
    kind: &Type,
) -> Result<()> {
    // A column that can't be read fails the replay. Text and bytes are read whole.
    let read = typed(kind, column, Path::Root("row")).ok();
    let Some(read) = read.filter(|read| read.kind() != Kind::String && read.as_bytes().is_none()) else {
        return Ok(());
    };
    let json = match column {
        ValueRef::Integer(integer) => Some(integer.to_string()),
        _ => json_text(column).map(|json| String::from_utf8_lossy(&json).into_owned()),
    };
    json.map_or(Ok(()), |json| dropped.add_missing(path, &json, (kind, &read), is_similar))
}

/// Encodes an SQL value for the journal. Values that wouldn't survive a JSON round trip become `[tag, text]`.
fn encode(column: ValueRef<'_>) -> Value {
    let (tag, text) = match column {
        ValueRef::Integer(integer) if safe_integer(integer as f64).is_none() => ("integer", integer.to_string()),
        ValueRef::Real(number) if number.trunc() == number => ("real", format!("{number:?}")),
        ValueRef::Blob(bytes) => ("blob", Base64::encode_string(bytes)),
        _ => return untyped(column),
    };
    Value::array(vec![tag.into(), text.as_str().into()])
}

fn decode(value: &Value) -> Result<SqlValue> {
    if !value.is_array() {
        return parameter(value);
    }
    let parts = value.elements()?;
    let text = parts[1].to_text()?;
    let column = match &*parts[0].to_text()? {
        "integer" => text.parse().ok().map(SqlValue::Integer),
        "real" => text.parse().ok().map(SqlValue::Real),
        _ => Base64::decode_vec(&text).ok().map(SqlValue::Blob),
    };
    column.ok_or_else(|| Thrown::type_error("the journal is damaged"))
}
