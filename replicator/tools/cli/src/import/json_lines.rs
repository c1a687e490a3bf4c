//! Reads the JSON lines that `export` writes: an object for each row, with the same columns in each.

use anyhow::{Context as _, ensure};
use replicator_offline::quoted;
use serde_json::{Map, Value, json};

use super::{
    csv::{FieldType, blob, dates, find_name},
    rows::Rows,
};
use crate::{export::COLLECTION, sql::protocol::Table};

/// Reads the rows for `table`, without the `skipped` columns, and without the lines that name another collection.
pub(crate) fn read(text: &str, table: &Table, skipped: &[String]) -> anyhow::Result<Rows> {
    let names = Vec::from_iter(table.columns.iter().map(|column| column.name.as_str()));
    let skipped = Vec::from_iter(skipped.iter().map(String::as_str));
    let (mut rows, mut columns, mut foreign) = (Rows { header_line: 1, ..Rows::default() }, Vec::new(), 0);
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
        let mut object: Map<String, Value> =
            serde_json::from_str(text).with_context(|| format!("line {line} is no JSON object"))?;
        if object.remove(COLLECTION).is_some_and(|collection| collection != table.name) {
            foreign += 1;
            continue;
        }
        object.retain(|key, _| skipped.is_empty() || find_name(&skipped, key).is_none());
        for key in object.keys().filter(|_| rows.lines.is_empty()) {
            let unknown = || format!("line {line}: {} has no column {key:?}: give --skip-column {key:?}", table.name);
            let at = find_name(&names, key).with_context(unknown)?;
            ensure!(columns.iter().all(|(_, other, _)| *other != at), "line {line} has the column {key:?} twice");
            rows.columns.push((names[at].to_owned(), None));
            columns.push((key.clone(), at, FieldType::of(&table.columns[at].declared_type)));
        }
        // The parser rounds such an integer. A real number of that size is written with an exponent.
        let has_many_digits =
            || text.split(|c: char| !c.is_ascii_digit() && c != '.').any(|run| run.len() >= 19 && !run.contains('.'));
        ensure!(
            !(object.values().any(is_huge) && has_many_digits()),
            "line {line} has an integer of more than 64 bits"
        );
        let is_alike = object.len() == columns.len() && columns.iter().all(|(key, ..)| object.contains_key(key));
        ensure!(is_alike, "line {line} has other columns than the first one: write null for a missing value");
        let values = columns.iter().map(|(key, _, field_type)| {
            convert(object[key].take(), *field_type).with_context(|| format!("line {line}: column {key}"))
        });
        let values = values.collect::<Result<Vec<_>, _>>()?;
        for ((key, ..), value) in columns.iter().zip(&values).filter(|(column, _)| column.2 == FieldType::Date) {
            if rows.remarks.is_empty()
                && value.as_str().is_some_and(|text| !dates::read(text, &[]).is_ok_and(|read| read == text))
            {
                rows.remarks
                    .push(format!("line {line}: column {key} is kept as it is, but SQLite can't read it as a date"));
            }
        }
        rows.push(line, &values);
    }
    ensure!(foreign == 0 || !rows.lines.is_empty(), "it has only rows of other collections than {}", table.name);
    rows.remarks.extend((foreign > 0).then(|| format!("{foreign} lines of other collections are left out")));
    let listed = Vec::from_iter(columns.iter().map(|(_, at, _)| quoted(names[*at]))).join(", ");
    rows.insert = match vec!["?"; columns.len()].join(", ") {
        values if values.is_empty() => format!("insert into {} default values", quoted(&table.name)),
        values => format!("insert into {} ({listed}) values ({values})", quoted(&table.name)),
    };
    Ok(rows)
}

fn convert(value: Value, field_type: FieldType) -> anyhow::Result<Value> {
    Ok(match (value, field_type) {
        (Value::String(digits), FieldType::Blob) => blob(&digits)?,
        (Value::String(text), FieldType::Real | FieldType::Numeric) if text == "inf" || text == "-inf" => {
            json!({ "real": text })
        }
        (nested @ (Value::Object(_) | Value::Array(_)), _) => {
            match ["$text", "$blob", "$real"].map(|tag| nested[tag].as_str()) {
                [Some(text), ..] => text.into(),
                [_, Some(digits), _] => blob(digits)?,
                [.., Some(infinity)] => json!({ "real": infinity }),
                _ => nested.to_string().into(),
            }
        }
        (other, _) => other,
    })
}

fn is_huge(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(is_huge),
        Value::Object(fields) => fields.values().any(is_huge),
        other => !other.is_i64() && other.as_f64().is_some_and(|number| number.abs() >= i64::MAX as f64),
    }
}
