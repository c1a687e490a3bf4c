//! Reads the JSON lines that `export` writes: an object for each row, with the same columns in each.

use std::{borrow::Cow, collections::BTreeMap};

use anyhow::{Context as _, ensure};
use replicator_offline::quoted;
use serde_json::{Value, json, value::RawValue};

use super::{
    csv::{FieldType, blob, dates, find_name},
    rows::Rows,
    surrogates::replace_halves,
};
use crate::{export::COLLECTION, sql::protocol::Table};

/// Reads the rows for `table`, without the `skipped` columns, and without the lines that name another collection.
pub(crate) fn read(text: &str, table: &Table, skipped: &[String]) -> anyhow::Result<Rows> {
    let names = Vec::from_iter(table.columns.iter().map(|column| column.name.as_str()));
    let skipped = Vec::from_iter(skipped.iter().map(String::as_str));
    let (mut rows, mut columns, mut foreign) = (Rows { header_line: 1, ..Rows::default() }, Vec::new(), 0);
    let mut halved = None;
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
        let text = replace_halves(text.as_bytes());
        halved = halved.or(matches!(text, Cow::Owned(_)).then_some(line));
        let mut object: BTreeMap<String, &RawValue> =
            serde_json::from_slice(&text).with_context(|| format!("line {line} is no JSON object"))?;
        if object.remove(COLLECTION).is_some_and(|collection| !parse(collection).is_ok_and(|name| name == table.name)) {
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
        let is_alike = object.len() == columns.len() && columns.iter().all(|(key, ..)| object.contains_key(key));
        ensure!(is_alike, "line {line} has other columns than the first one: write null for a missing value");
        let values = columns.iter().map(|(key, _, field_type)| {
            convert(object[key], *field_type).with_context(|| format!("line {line}: column {key}"))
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
    rows.remarks.extend(halved.map(|line| format!("half an emoji, as in line {line}, becomes U+FFFD")));
    let listed = Vec::from_iter(columns.iter().map(|(_, at, _)| quoted(names[*at]))).join(", ");
    rows.insert = match vec!["?"; columns.len()].join(", ") {
        values if values.is_empty() => format!("insert into {} default values", quoted(&table.name)),
        values => format!("insert into {} ({listed}) values ({values})", quoted(&table.name)),
    };
    Ok(rows)
}

fn parse(raw: &RawValue) -> serde_json::Result<Value> {
    serde_json::from_str(raw.get())
}

/// Converts a value for its column. Nested JSON keeps its text, and so the order of its keys and all digits.
fn convert(raw: &RawValue, field_type: FieldType) -> anyhow::Result<Value> {
    let value = parse(raw)?;
    let is_integer = value.is_number() && !raw.get().contains(['.', 'e', 'E']);
    ensure!(!is_integer || raw.get().parse::<i64>().is_ok(), "it has an integer of more than 64 bits");
    Ok(match (value, field_type) {
        (Value::String(digits), FieldType::Blob) => blob(&digits)?,
        (Value::String(text), FieldType::Real | FieldType::Numeric) if text == "inf" || text == "-inf" => {
            json!({ "real": text })
        }
        (Value::Object(nested), _) if nested.len() == 1 => {
            match ["$text", "$blob", "$real"].map(|tag| nested.get(tag)?.as_str()) {
                [Some(text), ..] => text.into(),
                [_, Some(digits), _] => blob(digits)?,
                [.., Some(infinity)] => json!({ "real": infinity }),
                _ => raw.get().into(),
            }
        }
        (Value::Object(_) | Value::Array(_), _) => raw.get().into(),
        (other, _) => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_an_emoji_is_replaced_and_named() {
        let columns = json!([{ "name": "a", "type": "text", "not_null": false, "default": null }]);
        let table = serde_json::from_value(json!({ "name": "t", "sql": "", "indexes": [], "columns": columns }));
        let rows = read("{\"a\": \"\\ud83d\\ude00\"}\n{\"a\": \"x\\ud83d\"}", &table.unwrap(), &[]).unwrap();
        assert_eq!(str::from_utf8(&rows.values), Ok("[\"😀\"]\n[\"x\u{fffd}\"]\n"));
        assert_eq!(rows.remarks, ["half an emoji, as in line 2, becomes U+FFFD"]);
    }

    #[test]
    fn nested_values_keep_their_text_and_no_integer_is_rounded() {
        let read = |text| convert(serde_json::from_str(text).unwrap(), FieldType::Text).ok();
        for nested in [r#"{"$text":"hi","lang":"en"}"#, r#"{"z":1.10,"a":[123456789012345678901234]}"#] {
            assert_eq!(read(nested), Some(nested.into()));
        }
        assert_eq!(
            [r#"{"$text":"hi"}"#, "1e30", "9223372036854775808"].map(read),
            [Some(json!("hi")), Some(json!(1e30)), None]
        );
    }
}
