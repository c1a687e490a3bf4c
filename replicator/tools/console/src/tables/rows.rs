//! Filters and sorts the rows of a JSON Lines file. Only the rows' offsets and lengths stay in memory.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    os::unix::fs::FileExt as _,
};

use anyhow::ensure;
use replicator_cli::output::utc;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::sort_key::SortKey;

/// Approximate size at which a cell's value is truncated for display. Downloads aren't truncated.
const CELL_BYTES_MAX: usize = 4 << 10;
/// How much of the file is read per call.
const READ_BYTES: usize = 256 << 10;

/// Which rows are shown, and in which order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Selection {
    /// Words that must all occur in the values of a row, in upper or lower case.
    filter: String,
    /// The only column in which the filter searches.
    column: Option<String>,
    /// The column to sort by. Ties, or all rows if this is `None`, are in file order, which `descending` reverses too.
    sort: Option<String>,
    descending: bool,
}

/// The selected rows of a file.
#[derive(Debug)]
pub(super) struct Rows {
    file: File,
    /// The offset and the length of each row's line, with its line end.
    lines: Vec<(u64, usize)>,
}

impl Rows {
    /// Reads the whole file. Fails as soon as `is_abandoned` returns true.
    pub(super) fn select(file: File, selection: &Selection, is_abandoned: impl Fn() -> bool) -> anyhow::Result<Self> {
        let words: Vec<String> = selection.filter.split_whitespace().map(str::to_lowercase).collect();
        let mut reader = BufReader::with_capacity(READ_BYTES, &file);
        let (mut line, mut offset, mut lines, mut keyed) = (String::new(), 0, Vec::new(), Vec::new());
        while reader.read_line(&mut line)? > 0 {
            ensure!(!is_abandoned(), "nobody waits for these rows");
            if words.is_empty() || has_words(&line, &words, selection.column.as_deref())? {
                match &selection.sort {
                    Some(column) => keyed.push((SortKey::of(&read_column(&line, column)?), (offset, line.len()))),
                    None => lines.push((offset, line.len())),
                }
            }
            offset += line.len() as u64;
            line.clear();
        }
        keyed.sort_unstable();
        lines.extend(keyed.into_iter().map(|(_, line)| line));
        if selection.descending {
            lines.reverse();
        }
        Ok(Self { file, lines })
    }

    pub(super) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Reads the selected rows' lines, skipping the first `skip` rows.
    pub(super) fn read(&self, skip: usize) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        self.lines.iter().skip(skip).map(|&(offset, bytes)| {
            let mut line = vec![0; bytes];
            self.file.read_exact_at(&mut line, offset).map(|()| line)
        })
    }
}

/// Whether each of the `words`, which are in lower case, occurs in the values of a row, or in one `column`.
fn has_words(line: &str, words: &[String], column: Option<&str>) -> serde_json::Result<bool> {
    // Most rows can be ruled out without parsing them. Escapes and times would hide a word from this search.
    if !["\\", "_us\"", "_ms\""].iter().any(|part| line.contains(part)) {
        let line = line.to_lowercase();
        if !words.iter().all(|word| line.contains(word)) {
            return Ok(false);
        }
    }
    let mut text = String::new();
    match column {
        Some(column) => append_text(column, &read_column(line, column)?, &mut text),
        None => {
            let row: Map<_, _> = serde_json::from_str(line)?;
            row.iter().for_each(|(column, value)| append_text(column, value, &mut text));
        }
    }
    let text = text.to_lowercase();
    Ok(words.iter().all(|word| text.contains(word)))
}

/// Appends the searchable text of `value`, whose field is called `name`. Keys of nested objects are included, because
/// they may be a map's keys.
fn append_text(name: &str, value: &Value, text: &mut String) {
    match value {
        Value::Null => {}
        Value::String(string) => text.push_str(string),
        Value::Array(items) => items.iter().for_each(|item| append_text("", item, text)),
        Value::Object(fields) => {
            for (key, field) in fields {
                text.extend([key, " "]);
                append_text(key, field, text);
            }
        }
        Value::Bool(_) | Value::Number(_) => text.push_str(&value.to_string()),
    }
    text.push(' ');
    text.extend(value.as_i64().and_then(|number| shown_time(name, number)).map(|time| time + " "));
}

/// Returns the time that the page shows for a `number` in the field `name`, by the rule in `web/src/view/words.ts`.
fn shown_time(name: &str, number: i64) -> Option<String> {
    let us = match name.rsplit_once('_')?.1 {
        "us" => number,
        "ms" => number.checked_mul(1_000)?,
        _ => return None,
    };
    (1_000_000_000_000_000..=4_100_000_000_000_000).contains(&us).then(|| utc(us))
}

/// Parses one column of a row, and skips the others. Null if the row doesn't have it.
fn read_column(line: &str, column: &str) -> serde_json::Result<Value> {
    use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};

    struct Column<'a>(&'a str);

    impl<'de> Visitor<'de> for Column<'_> {
        type Value = Value;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a row")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut row: A) -> Result<Value, A::Error> {
            let mut found = Value::Null;
            while let Some(key) = row.next_key::<String>()? {
                if key == self.0 {
                    found = row.next_value()?;
                } else {
                    row.next_value::<IgnoredAny>()?;
                }
            }
            Ok(found)
        }
    }

    serde_json::Deserializer::from_str(line).deserialize_map(Column(column))
}

/// Truncates the long values of a row, because a single value may hold most of the state.
pub(super) fn shorten_row(mut row: Map<String, Value>) -> Map<String, Value> {
    for value in row.values_mut() {
        shorten(value, &mut { CELL_BYTES_MAX });
    }
    row
}

/// Truncates `value` to about `budget` bytes, adding a note on how much was omitted. Subtracts the kept size from
/// `budget`.
fn shorten(value: &mut Value, budget: &mut usize) {
    /// The size charged for each value, in addition to its text.
    const ITEM_BYTES: usize = 8;
    *budget = budget.saturating_sub(ITEM_BYTES);
    let mut left_out = 0;
    let mut keep = |key: &str, item: &mut Value| {
        let fits = *budget > key.len();
        *budget = budget.saturating_sub(key.len());
        match fits {
            true => shorten(item, budget),
            false => left_out += 1,
        }
        fits
    };
    match value {
        Value::Array(items) => {
            items.retain_mut(|item| keep("", item));
            items.extend((left_out > 0).then(|| format!("… {left_out} more").into()));
        }
        Value::Object(fields) => {
            fields.retain(|key, field| keep(key, field));
            fields.extend((left_out > 0).then(|| ("…".to_owned(), format!("{left_out} more").into())));
        }
        Value::String(text) => {
            let rest = text.split_off(text.floor_char_boundary(*budget));
            *budget -= text.len();
            if !rest.is_empty() {
                *text += &format!("… {} more characters", rest.chars().count());
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Seek as _, Write as _};

    use serde_json::json;

    use super::*;

    fn file() -> File {
        let rows = [
            json!({ "id": 1, "name": "Émile \"Zola\"", "total": 9_007_199_254_740_993_u64, "lines": [{ "sku": "Tea" }] }),
            json!({ "id": 2, "name": "bob", "total": 9_007_199_254_740_992_u64, "note": "tea for ann" }),
            json!({ "id": 3, "name": "Ann", "total": -2.5 }),
            json!({ "id": 4, "name": "Carl", "total": 10, "paid_ms": 1_600_000_000_000_u64 }),
            json!({ "id": 5, "name": "ann" }),
        ];
        let mut file = tempfile::tempfile().unwrap();
        rows.iter().for_each(|row| writeln!(file, "{row}").unwrap());
        file.rewind().unwrap();
        file
    }

    fn ids(selection: Value) -> Vec<u64> {
        let rows = Rows::select(file(), &serde_json::from_value(selection).unwrap(), || false).unwrap();
        rows.read(0)
            .map(|line| serde_json::from_slice::<Value>(&line.unwrap()).unwrap()["id"].as_u64().unwrap())
            .collect()
    }

    #[test]
    fn filter_finds_all_its_words_in_values_in_any_case() {
        assert_eq!(ids(json!({ "filter": " TEA " })), [1, 2]);
        assert_eq!(ids(json!({ "filter": "ann tea" })), [2]);
        assert_eq!(ids(json!({ "filter": "ann", "column": "name" })), [3, 5]);
        assert_eq!(ids(json!({ "filter": "émile \"zola\"" })), [1]);
        assert_eq!(ids(json!({ "filter": "740993" })), [1]);
        assert_eq!(ids(json!({ "filter": "2020-09-13 12:26:40 UTC" })), [4]);
        assert_eq!(ids(json!({ "filter": "2020-09-13", "column": "paid_ms" })), [4]);
        assert_eq!(ids(json!({ "filter": "total" })), [0; 0], "the name of a column is no value");
    }

    #[test]
    fn numbers_are_sorted_exactly_and_texts_without_regard_to_case() {
        assert_eq!(ids(json!({ "sort": "total" })), [5, 3, 4, 2, 1]);
        assert_eq!(ids(json!({ "sort": "name" })), [3, 5, 2, 4, 1]);
        assert_eq!(ids(json!({ "sort": "total", "descending": true, "filter": "ann" })), [2, 3, 5]);
        assert!(Rows::select(file(), &Selection::default(), || true).is_err());
    }

    #[test]
    fn long_values_are_shortened_and_say_so() {
        let keyed: Map<_, _> = (0..9_000).map(|key| (key.to_string(), json!([key]))).collect();
        let row = json!({ "a": "é".repeat(9_000), "b": vec!["item"; 9_000], "c": keyed, "d": [1, "two"] });
        let row = shorten_row(serde_json::from_value(row).unwrap());
        for column in ["a", "b", "c"] {
            let text = row[column].to_string();
            assert!(text.len() < 2 * CELL_BYTES_MAX && text.contains(" more"), "{text}");
        }
        assert_eq!(row["d"], json!([1, "two"]));
    }
}
