//! Reads JSON lines: an object for each row. A column whose key is missing gets its default, as in an `insert`.

use std::{borrow::Cow, collections::BTreeMap};

use anyhow::{Context as _, anyhow, ensure};
use replicator_terminal::BadLine;
use serde_json::{Value, json, value::RawValue};
use statemachine_wire::surrogates::replace_halves;

use super::{
    csv::{FieldType, blob, dates, default_of, find_name, insert_into},
    rows::Rows,
};
use crate::{
    export::COLLECTION,
    sql::protocol::{Column, Table},
};

/// Reads the rows for `table`, without the `skipped` columns, and without the lines that name another collection.
pub(crate) fn read(text: &str, table: &Table, skipped: &[String]) -> anyhow::Result<Rows> {
    let skipped = skipped.iter().map(String::as_str).collect();
    let mut layout = Layout { table, skipped, keys: BTreeMap::new(), columns: Vec::new(), defaulted: Vec::new() };
    // The first line usually has all keys. If later lines extend the layout, parse the file again.
    layout.read_lines(text, 1)?;
    let (size, rows) = (layout.size(), layout.read_lines(text, usize::MAX)?);
    if layout.size() == size { Ok(rows) } else { layout.read_lines(text, usize::MAX) }
}

/// The parameters of the `insert`, as inferred from the lines so far: a value for each of `columns`, and then an "is
/// missing" flag for each of `defaulted`.
struct Layout<'a> {
    table: &'a Table,
    skipped: Vec<&'a str>,
    /// The position in `columns` for each key.
    keys: BTreeMap<String, usize>,
    columns: Vec<(&'a Column, FieldType)>,
    /// Positions of the columns that have a default, and that some line lacks.
    defaulted: Vec<usize>,
}

impl Layout<'_> {
    const fn size(&self) -> usize {
        self.columns.len() + self.defaulted.len()
    }

    fn begin_rows(&self) -> Rows {
        let values = self.columns.iter().enumerate().map(|(at, (column, _))| {
            let value = match self.defaulted.iter().position(|it| *it == at).zip(default_of(column)) {
                Some((flag, default)) => format!("iif(?{}, {default}, ?{})", self.columns.len() + flag + 1, at + 1),
                None => format!("?{}", at + 1),
            };
            (*column, value)
        });
        insert_into(self.table, values)
    }

    fn read_lines(&mut self, text: &str, rows_max: usize) -> anyhow::Result<Rows> {
        let (mut rows, mut foreign, mut halved, mut doubts) = (self.begin_rows(), 0, None, BTreeMap::new());
        let table = &self.table.name;
        for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
            let text = replace_halves(text.as_bytes());
            halved = halved.or(matches!(text, Cow::Owned(_)).then_some(line));
            let mut object: BTreeMap<String, &RawValue> =
                serde_json::from_slice(&text).map_err(|error| explain_syntax(line, &text, &error))?;
            if object.remove(COLLECTION).is_some_and(|collection| !parse(collection).is_ok_and(|name| name == *table)) {
                foreign += 1;
                continue;
            }
            object.retain(|key, _| self.skipped.is_empty() || find_name(&self.skipped, key).is_none());
            let values = self.read_row(&object, rows.lines.is_empty()).with_context(|| format!("line {line}"))?;
            for ((Column { name, .. }, field_type), value) in self.columns.iter().copied().zip(&values) {
                if let Some(kind) = value.as_str().and_then(|text| unmet_kind(text, field_type)) {
                    doubts.entry(name).or_insert_with(|| {
                        format!("line {line}: column {name} is kept as it is, but SQLite can't read it as a {kind}")
                    });
                }
            }
            rows.push(line, &values);
            if rows.lines.len() == rows_max {
                break;
            }
        }
        ensure!(foreign == 0 || !rows.lines.is_empty(), "it has only rows of other collections than {table}");
        rows.remarks.extend(doubts.into_values());
        rows.remarks.extend((foreign > 0).then(|| format!("{foreign} lines of other collections are left out")));
        rows.remarks.extend(halved.map(|line| format!("half an emoji, as in line {line}, becomes U+FFFD")));
        Ok(rows)
    }

    fn read_row(&mut self, object: &BTreeMap<String, &RawValue>, is_first: bool) -> anyhow::Result<Vec<Value>> {
        let (known, mut values) = (self.columns.len(), vec![None; self.columns.len()]);
        for (key, raw) in object {
            let at = self.keys.get(key).copied().map_or_else(|| self.add_key(key), Ok)?;
            let value = convert(raw, self.columns[at].1).with_context(|| format!("column {key}"))?;
            values.resize(self.columns.len(), None);
            ensure!(values[at].replace(value).is_none(), "it has the column {key:?} twice");
        }
        for (at, (column, _)) in self.columns.iter().enumerate() {
            let is_ever_missing = values[at].is_none() || at >= known && !is_first;
            if is_ever_missing && column.default.is_some() && !self.defaulted.contains(&at) {
                self.defaulted.push(at);
            }
        }
        let flags = Vec::from_iter(self.defaulted.iter().map(|at| Value::from(values[*at].is_none())));
        Ok(values.into_iter().map(Option::unwrap_or_default).chain(flags).collect())
    }

    /// Finds the column for a new key, and returns its position in `columns`.
    fn add_key(&mut self, key: &str) -> anyhow::Result<usize> {
        let Table { name, columns, .. } = self.table;
        let found = find_name(&Vec::from_iter(columns.iter().map(|column| column.name.as_str())), key);
        let column =
            &columns[found.with_context(|| format!("{name} has no column {key:?}: give --skip-column {key:?}"))?];
        let at = self.columns.iter().position(|(other, _)| other.name == column.name).unwrap_or_else(|| {
            self.columns.push((column, FieldType::of(&column.declared_type)));
            self.columns.len() - 1
        });
        self.keys.insert(key.to_owned(), at);
        Ok(at)
    }
}

/// Returns the error for a `line` whose `text` doesn't parse.
fn explain_syntax(line: usize, text: &[u8], error: &serde_json::Error) -> anyhow::Error {
    if text.trim_ascii().contains(&b'\r') {
        return anyhow!("line {line}: {}", BadLine::CarriageReturn);
    }
    // serde_json has seen only this line, and calls it line 1.
    anyhow!("line {line} is no JSON object: {}", error.to_string().replace(" at line 1 column", " at column"))
}

/// Returns `date` or `number` if the column expects that kind of value, but SQLite can't read `text` as such.
fn unmet_kind(text: &str, field_type: FieldType) -> Option<&'static str> {
    match field_type {
        FieldType::Date if !dates::read(text, &[]).is_ok_and(|read| read == text) => Some("date"),
        _ if field_type.is_numeric() && !text.trim_ascii().parse().is_ok_and(f64::is_finite) => Some("number"),
        _ => None,
    }
}

fn parse(raw: &RawValue) -> serde_json::Result<Value> {
    serde_json::from_str(raw.get())
}

/// Converts a JSON value for its column. Nested JSON is stored verbatim, which preserves key order and precision.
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
    fn missing_key_gets_the_default_and_text_among_numbers_is_named() {
        let column = |name, default| json!({ "name": name, "type": "int", "not_null": false, "default": default });
        let columns = [column("a", Some("7")), column("b", Some("8")), column("c", None)];
        let table = serde_json::from_value(json!({ "name": "t", "sql": "", "indexes": [], "columns": columns }));
        let lines = [r#"{"a": "1"}"#, r#"{"A": null, "c": "n/a"}"#, r#"{"b": 2}"#];
        let rows = read(&lines.join("\n"), &table.unwrap(), &[]).unwrap();
        assert_eq!(rows.insert, r#"insert into "t" ("a", "c", "b") values (iif(?4, (7), ?1), ?2, iif(?5, (8), ?3))"#);
        let values = [r#"["1",null,null,false,true]"#, r#"[null,"n/a",null,false,true]"#, "[null,null,2,true,false]"];
        assert_eq!(Vec::from_iter(str::from_utf8(&rows.values).unwrap().lines()), values);
        assert_eq!(rows.remarks, ["line 2: column c is kept as it is, but SQLite can't read it as a number"]);
    }

    #[test]
    fn syntax_error_names_its_line_and_cause() {
        let table = serde_json::from_value(json!({ "name": "t", "sql": "", "indexes": [], "columns": [] })).unwrap();
        let error = |text| read(text, &table, &[]).unwrap_err().to_string();
        assert_eq!(error("{}\n{} x"), "line 2 is no JSON object: trailing characters at column 4");
        assert!(error("{}\r{}\r").starts_with("line 1: it has a carriage return"));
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
