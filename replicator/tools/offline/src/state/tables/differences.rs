//! Finds the rows in which two databases differ.

use rusqlite::{Result, Row, types::ValueRef};
use serde_json::Value;

use super::{Databases, NEW, OLD, SqlTable, quoted};
use crate::{StateDifference, state::differences::Search};

/// The alias of SQLite's rowid that is least likely to be shadowed by a column.
const ROWID: &str = "_rowid_";

impl Databases<'_> {
    /// Adds the differences of each table to `search`, as a group. Returns the names of the tables that differ.
    pub(in crate::state) fn compare(&self, search: &mut Search) -> Result<Vec<String>> {
        let (old_tables, new_tables, mut names) = (self.tables(OLD)?, self.tables(NEW)?, Vec::new());
        let created = new_tables.iter().filter(|new| new.find_in(&old_tables).is_none());
        let pairs = old_tables.iter().map(|old| (&old.name, Some(old), old.find_in(&new_tables)));
        for (name, old, new) in pairs.chain(created.map(|new| (&new.name, None, Some(new)))) {
            let total = search.total;
            search.begin_group();
            match old.zip(new).filter(|(old, new)| old.key == new.key) {
                Some((old, new)) if self.is_untouched(old, new)? => {}
                Some((old, new)) => self.compare_rows(old, new, search)?,
                None => {
                    let shown = |table| self.count_rows(table).map(|rows| format!("(a table of {rows} rows)").into());
                    let (before, after) = (old.map(shown).transpose()?, new.map(shown).transpose()?);
                    search.add(|| StateDifference { path: name.clone(), before, after });
                }
            }
            names.extend((search.total > total).then(|| name.clone()));
        }
        Ok(names)
    }

    /// Compares two tables with the same primary key.
    fn compare_rows(&self, old: &SqlTable, new: &SqlTable, search: &mut Search) -> Result<()> {
        for column in old.columns.iter().chain(&new.columns) {
            let [before, after] = [old, new].map(|table| table.has_column(column).then(|| "(a column)".into()));
            if before != after {
                search.add(|| StateDifference { path: format!("{}.{column}", old.name), before, after });
            }
        }
        let rowid = [ROWID.to_owned()];
        let key = if old.key.is_empty() { &rowid[..] } else { &old.key };
        let columns: Vec<String> = old.columns.iter().filter(|column| new.has_column(column)).cloned().collect();
        let is_same_row = list(key, "a.# is b.#", " and ");
        // Each statement selects the key, and then the columns of one table or of both.
        let path = |row: &Row<'_>| {
            let parts: Vec<_> = (0..key.len()).map(|place| json(row.get_ref_unwrap(place)).to_string()).collect();
            format!("{}[{}]", old.name, parts.join(", "))
        };
        let whole = |row: &Row<'_>| {
            let values = (key.len()..).map(|place| json(row.get_ref_unwrap(place)));
            Some(Value::Object(columns.iter().cloned().zip(values).collect()))
        };
        let selected = [key, &columns].concat();

        // In a table with a rowid, the primary key may be null.
        let is_gone = format!("b.{} is null", quoted(if new.has_rowid { ROWID } else { &key[0] }));
        let fields = [list(&selected, "a.#", ", "), list(&columns, "b.#", ", "), is_gone.clone()];
        let conditions = [is_gone, list(&columns, "a.# is not b.# collate binary", " or ")];
        let mut select = self.connection.prepare(&format!(
            "select {} from {} a left join {} b on {is_same_row} where {}",
            join_filled(&fields, ", "),
            old.source,
            new.source,
            join_filled(&conditions, " or "),
        ))?;
        let (mut rows, mut removed) = (select.query([])?, 0);
        while let Some(row) = rows.next()? {
            if row.get(selected.len() + columns.len())? {
                removed += 1;
                search.add(|| StateDifference { path: path(row), before: whole(row), after: None });
                continue;
            }
            for (place, column) in (key.len()..).zip(&columns) {
                let (before, after) = (row.get_ref(place)?, row.get_ref(place + columns.len())?);
                if before != after {
                    search.add(|| StateDifference {
                        path: format!("{}.{column}", path(row)),
                        before: Some(json(before)),
                        after: Some(json(after)),
                    });
                }
            }
        }
        // Skip the search for inserted rows if the row counts show that there are none.
        if self.count_rows(new)? + removed == self.count_rows(old)? {
            return Ok(());
        }
        let mut select = self.connection.prepare(&format!(
            "select {} from {} b where not exists (select 1 from {} a where {is_same_row})",
            list(&selected, "b.#", ", "),
            new.source,
            old.source,
        ))?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            search.add(|| StateDifference { path: path(row), before: None, after: whole(row) });
        }
        Ok(())
    }
}

/// Expands `pattern` for each of `columns`, replacing `#` with the quoted column name, and joins the results with
/// `separator`.
fn list(columns: &[String], pattern: &str, separator: &str) -> String {
    columns.iter().map(|column| pattern.replace('#', &quoted(column))).collect::<Vec<_>>().join(separator)
}

/// Joins the `parts` that aren't empty.
fn join_filled(parts: &[String], separator: &str) -> String {
    parts.iter().filter(|part| !part.is_empty()).cloned().collect::<Vec<_>>().join(separator)
}

/// Converts a SQLite value to JSON. Blobs become hex strings, as elsewhere in a state diff.
fn json(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => number.into(),
        ValueRef::Real(number) if number.is_finite() => number.into(),
        ValueRef::Real(number) => number.to_string().into(),
        ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
        ValueRef::Blob(bytes) => base16ct::lower::encode_string(bytes).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::files, *};

    const SHOP: &str = "
        create table orders (id integer primary key, name text collate nocase);
        insert into orders values (1, 'ann'), (2, 'bob');
        create table lines (place, sku, photo, primary key (sku, place)) without rowid;
        insert into lines values (0, 'tea', null);
        create table tags (tag text primary key);
        insert into tags values (null), ('new');
        create table log (text);
        insert into log values ('a');";

    fn differences(change: &str) -> (Vec<String>, Vec<String>) {
        let ([old, new], mut search) = (files(SHOP, change), Search::new());
        let tables = Databases::open(Some(&old), Some(&new)).unwrap().unwrap().compare(&mut search).unwrap();
        let text = |value: &Option<Value>| value.as_ref().map_or_else(|| "-".to_owned(), Value::to_string);
        let line = |one: &StateDifference| format!("{} {} {}", one.path, text(&one.before), text(&one.after));
        (search.finish().first.iter().map(line).collect(), tables)
    }

    #[test]
    fn changes_are_named_by_their_tables_keys_and_columns() {
        for (change, expected) in [
            ("update orders set name = 'Ann' where id = 1", &[r#"orders[1].name "ann" "Ann""#][..]),
            (
                "update orders set id = 3 where id = 2",
                &[r#"orders[2] {"id":2,"name":"bob"} -"#, r#"orders[3] - {"id":3,"name":"bob"}"#],
            ),
            ("update lines set photo = x'00ff'", &[r#"lines["tea", 0].photo null "00ff""#]),
            ("delete from lines", &[r#"lines["tea", 0] {"photo":null,"place":0,"sku":"tea"} -"#]),
            ("insert into tags values ('old')", &[r#"tags["old"] - {"tag":"old"}"#]),
            ("insert into log values ('a')", &[r#"log[2] - {"text":"a"}"#]),
            ("alter table log rename text to line", &[r#"log.text "(a column)" -"#, r#"log.line - "(a column)""#]),
            ("drop table orders", &[r#"orders "(a table of 2 rows)" -"#]),
        ] {
            let (lines, tables) = differences(change);
            assert_eq!(lines, expected, "{change}");
            assert!(tables.len() == 1 && lines[0].starts_with(&tables[0]), "{change}: {tables:?}");
        }
    }

    #[test]
    fn equal_rows_on_other_pages_are_no_difference() {
        let rebuilt = "create table copy (tag text primary key); insert into copy select * from tags order by 1 desc;
                       drop table tags; alter table copy rename to tags";
        assert_eq!(differences(rebuilt), (Vec::new(), Vec::new()));
    }
}
