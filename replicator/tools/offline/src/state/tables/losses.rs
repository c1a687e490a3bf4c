//! Finds the tables, columns and rows that migrations drop.

use rusqlite::{Result, types::ValueRef};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Databases, NEW, OLD, SqlTable, quoted};
use crate::{Loss, LossKind};

/// The data that a module swap drops from a database, and the rows that it adds.
#[derive(Debug, Default)]
pub(in crate::state) struct TableLosses {
    pub(in crate::state) list: Vec<Loss>,
    /// The number of rows that each new or modified table has gained, possibly 0.
    pub(in crate::state) grown: Vec<(String, u64)>,
}

impl TableLosses {
    fn add(&mut self, what: String, kind: LossKind, count: u64) {
        if count > 0 {
            self.list.push(Loss { what, kind, count, moved_to: None });
        }
    }
}

impl Databases<'_> {
    /// Finds the tables, columns and rows that the new database lacks. Renamed tables and columns don't count as lost.
    pub(in crate::state) fn losses(&self) -> Result<TableLosses> {
        let (old_tables, new_tables, mut losses) = (self.tables(OLD)?, self.tables(NEW)?, TableLosses::default());
        let mut created: Vec<_> = new_tables.iter().filter(|new| new.find_in(&old_tables).is_none()).collect();
        for old in &old_tables {
            let successor = match old.find_in(&new_tables) {
                None => self.find_renamed(old, &created)?.map(|place| created.remove(place)),
                same => same,
            };
            match successor {
                Some(new) if self.is_untouched(old, new)? => {}
                Some(new) => self.compare_columns(old, new, &mut losses)?,
                None => losses.add(old.name.clone(), LossKind::Table, self.count_rows(old)?),
            }
        }
        let indexes = self.contentless_indexes(NEW)?;
        for index in self.contentless_indexes(OLD)?.into_iter().filter(|index| !indexes.contains(index)) {
            // A full-text index with `columnsize=0` can't count its rows, so it is reported even with a count of 0.
            let count =
                self.connection
                    .query_row(&format!("select count(*) from {OLD}.{}", quoted(&index)), [], |row| row.get(0));
            match count {
                Ok(count) => losses.add(index, LossKind::Table, i64::cast_unsigned(count)),
                Err(_) => losses.list.push(Loss { what: index, kind: LossKind::Table, count: 0, moved_to: None }),
            }
        }
        for new in created {
            losses.grown.push((new.name.clone(), self.count_rows(new)?));
        }
        Ok(losses)
    }

    /// Detects a rename of table `old`. Returns the index of the best match in `created`: a table with the same row
    /// count, and the same values in more than half of the columns. Empty tables are matched by column names.
    fn find_renamed(&self, old: &SqlTable, created: &[&SqlTable]) -> Result<Option<usize>> {
        let (rows, mut best) = (self.count_rows(old)?, (old.columns.len() / 2, None));
        for (place, new) in created.iter().enumerate() {
            if self.count_rows(new)? != rows {
                continue;
            }
            let kept = if rows == 0 {
                old.columns.iter().filter(|column| new.has_column(column)).count()
            } else {
                let hashes = self.hash_columns(new, &new.columns)?;
                self.hash_columns(old, &old.columns)?.iter().filter(|hash| hashes.contains(hash)).count()
            };
            if kept > best.0 {
                best = (kept, Some(place));
            }
        }
        Ok(best.1)
    }

    fn compare_columns(&self, old: &SqlTable, new: &SqlTable, losses: &mut TableLosses) -> Result<()> {
        let (old_rows, new_rows) = (self.count_rows(old)?, self.count_rows(new)?);
        let deleted = old_rows.saturating_sub(new_rows);
        losses.add(old.name.clone(), LossKind::Rows, deleted);
        losses.grown.push((new.name.clone(), new_rows.saturating_sub(old_rows)));
        let path = |column: &str| format!("{}.{column}", old.name);

        let (kept, missing): (Vec<_>, Vec<_>) = old.columns.iter().cloned().partition(|column| new.has_column(column));
        let counts = self.count_values(old, &kept)?.into_iter().zip(self.count_values(new, &kept)?);
        for (column, (before, after)) in kept.iter().zip(counts) {
            losses.add(path(column), LossKind::Values, before.saturating_sub(after + deleted));
        }
        if missing.is_empty() {
            return Ok(());
        }
        let added: Vec<_> = new.columns.iter().filter(|column| !old.has_column(column)).cloned().collect();
        let added = self.hash_columns(new, &added)?;
        let found = self.hash_columns(old, &missing)?.into_iter().zip(self.count_values(old, &missing)?);
        for (column, (hash, values)) in missing.iter().zip(found) {
            if !added.contains(&hash) {
                losses.add(path(column), LossKind::Column, values);
            }
        }
        Ok(())
    }

    /// Counts the values that aren't null in each of the `columns`.
    fn count_values(&self, table: &SqlTable, columns: &[String]) -> Result<Vec<u64>> {
        if columns.is_empty() {
            return Ok(Vec::new());
        }
        let counts: Vec<_> = columns.iter().map(|column| format!("count({})", quoted(column))).collect();
        self.connection.query_row(&format!("select {} from {}", counts.join(", "), table.source), [], |row| {
            (0..columns.len()).map(|place| row.get(place).map(i64::cast_unsigned)).collect()
        })
    }

    /// Hashes the values in each of the `columns`. The order of the rows doesn't matter.
    fn hash_columns(&self, table: &SqlTable, columns: &[String]) -> Result<Vec<u64>> {
        let mut hashes = vec![0_u64; columns.len()];
        if columns.is_empty() {
            return Ok(hashes);
        }
        let names: Vec<_> = columns.iter().map(|column| quoted(column)).collect();
        let mut select = self.connection.prepare(&format!("select {} from {}", names.join(", "), table.source))?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            for (place, hash) in hashes.iter_mut().enumerate() {
                *hash = hash.wrapping_add(match row.get_ref(place)? {
                    ValueRef::Null => 0,
                    ValueRef::Integer(number) => xxh3_64_with_seed(&number.to_le_bytes(), 1),
                    ValueRef::Real(number) => xxh3_64_with_seed(&number.to_le_bytes(), 2),
                    ValueRef::Text(bytes) | ValueRef::Blob(bytes) => xxh3_64_with_seed(bytes, 3),
                });
            }
        }
        Ok(hashes)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::files, *};

    const SHOP: &str = r#"
        create table orders (id integer primary key, cents integer, "a ""note""" text);
        insert into orders values (1, 50, 'x'), (2, 60, null), (3, 70, 'y');
        create trigger orders after insert on orders begin select 1; end;
        create table unused (id);
        create virtual table notes using fts5(content, tokenize = porter);
        insert into notes values ('tea');
        create virtual table amounts using fts5(cents, content = orders);"#;

    fn lost(migration: &str) -> String {
        let [old, new] = files(SHOP, migration);
        let losses = Databases::open(Some(&old), Some(&new)).unwrap().unwrap().losses().unwrap();
        losses.list.iter().map(Loss::to_string).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn dropped_tables_columns_and_rows_are_named() {
        for (migration, expected) in [
            ("drop table orders", "orders: 3 rows of this table, which is dropped"),
            ("drop table notes", "notes: 1 row of this table, which is dropped"),
            (
                r#"alter table orders drop "a ""note""""#,
                r#"orders.a "note": 2 values of this column, which is dropped"#,
            ),
            (
                "alter table orders drop cents; alter table orders add euros default 0",
                "orders.cents: 3 values of this column, which is dropped",
            ),
            (
                "alter table orders drop cents; alter table orders add cents",
                "orders.cents: 3 values, which are replaced",
            ),
            ("delete from orders where id > 1", "orders: 2 rows"),
            (
                "create table ids as select id from orders; drop table orders",
                "orders: 3 rows of this table, which is dropped",
            ),
            (
                "alter table orders rename to sales; alter table sales drop cents",
                "orders.cents: 3 values of this column, which is dropped",
            ),
        ] {
            assert_eq!(lost(migration), expected, "{migration}");
        }
    }

    #[test]
    fn data_that_is_kept_under_another_name_is_no_loss() {
        for migration in [
            "alter table orders rename to sales; alter table unused rename to spare",
            "alter table orders rename cents to price",
            "alter table orders rename cents to CENTS",
            "create table copy as select * from orders order by id desc; drop table orders",
            "alter table orders add paid; create index by_cents on orders (cents); update orders set cents = 100 * cents",
            "drop table amounts",
        ] {
            assert_eq!(lost(migration), "", "{migration}");
        }
    }

    #[test]
    fn empty_table_or_column_is_no_loss() {
        assert_eq!(lost("drop table unused; create table other (a)"), "");
        let [old, new] = files("create table t (a, b); insert into t values (1, null)", "alter table t drop b");
        assert_eq!(Databases::open(Some(&old), Some(&new)).unwrap().unwrap().losses().unwrap().list, []);
    }

    #[test]
    fn service_without_tables_has_an_empty_database() {
        let [file, _] = files(SHOP, "");
        let gained = Databases::open(None, Some(&file)).unwrap().unwrap().losses().unwrap();
        assert_eq!((gained.list.len(), &gained.grown[1]), (0, &("orders".to_owned(), 3)));
        assert_eq!(Databases::open(Some(&file), None).unwrap().unwrap().losses().unwrap().list.len(), 2);
    }
}
