//! Normalises a schema into a set of *facts* that are independent of its spelling, so that schemas can be compared.
//!
//! For example, `CREATE TABLE "T" (a INT UNIQUE)` and `create table t (a int, constraint one unique (a))` both have the
//! facts `column 1 a int` and `unique (a)`.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use rusqlite::Connection;

use crate::sql::{Result, schema, statements::script};

/// Query for the facts that SQLite's pragmas report about the table `?1`. It fills in a foreign key's implicit parent
/// columns, and normalises `varchar(20)` to `text`, as SQLite ignores the length.
const TABLE_FACTS: &str = r#"
    select format('column %d "%w" %s', cid + 1, name, iif(type like '%char%', 'text', type))
        || iif("notnull", ' not null', '')
        || iif(lower(dflt_value) != 'null', ' default ' || dflt_value, '') from pragma_table_xinfo(?1)
    union all select 'primary key (' || group_concat(name order by pk) || ')' from pragma_table_info(?1)
        where pk having count(*)
    union all select 'unique (' || (select group_concat(name) from pragma_index_info(list.name)) || ')'
        from pragma_index_list(?1) as list where origin = 'u'
    union all select format('foreign key (%s) references "%w" (%s) on delete %s on update %s', group_concat("from"),
        "table", group_concat(ifnull("to", (select name from pragma_table_info("table") where pk = seq + 1))),
        on_delete, on_update) from pragma_foreign_key_list(?1) group by id"#;

/// The normalised properties of each schema object, keyed by type and name, such as `table orders`.
pub(crate) type SchemaFacts = BTreeMap<String, Rc<BTreeSet<String>>>;

/// Reads the schema after each of a series of migrations. Caches each object's facts by its SQL, as most objects don't
/// change.
#[derive(Default)]
pub(crate) struct FactReader(SchemaFacts);

impl FactReader {
    pub(crate) fn read(&mut self, connection: &Connection) -> Result<SchemaFacts> {
        let objects = "select type, lower(name), sql, type = 'table' and rootpage > 0 from sqlite_schema";
        let mut objects =
            connection.prepare(&format!("{objects} where {} and name not glob 'rsm_*'", schema::IS_OWN))?;
        let objects = objects.query_and_then([], |row| {
            let (kind, name, sql, is_table): (String, String, String, bool) = row.try_into()?;
            let facts = match self.0.get(&sql) {
                Some(known) => known.clone(),
                None => {
                    let facts =
                        Rc::new(if is_table { of_table(connection, &name, &sql)? } else { [plain(&sql)].into() });
                    let follows_parent = r#"select 1 from pragma_foreign_key_list(?) where "to" is null"#;
                    if !connection.prepare_cached(follows_parent)?.exists([&name])? {
                        self.0.insert(sql, facts.clone());
                    }
                    facts
                }
            };
            Ok((format!("{kind} {name}"), facts))
        });
        objects?.collect()
    }
}

fn of_table(connection: &Connection, name: &str, sql: &str) -> Result<BTreeSet<String>> {
    let mut facts = BTreeSet::from_iter(schema::texts(connection, TABLE_FACTS, [name])?.iter().map(|fact| plain(fact)));
    // No pragma reports the following clauses, so parse them from the SQL.
    let body = script::tokens(sql).find(|(_, token)| *token == "(").map_or("", |(at, _)| &sql[at + 1..]);
    for part in Vec::from_iter(script::outer_tokens(body)).split(|(_, token)| *token == ",") {
        for (index, &(start, word)) in part.iter().enumerate() {
            // `outer_tokens` reduces a parenthesised group to its `)`, so this slice includes the whole group.
            let with_next = part.get(index + 1).map_or(word, |(at, next)| &body[start..at + next.len()]);
            facts.extend(match &*word.to_ascii_lowercase() {
                "check" => Some(plain(with_next)),
                "collate" | "as" | "conflict" | "initially" => Some(plain(&format!("{} {with_next}", part[0].1))),
                _ => None,
            });
        }
    }
    let options = script::outer_tokens(sql).skip_while(|(_, token)| *token != ")").skip(1);
    facts.extend(options.take(1).map(|(at, _)| plain(&sql[at..])));
    facts.extend(script::has_word(sql, "autoincrement").then(|| "autoincrement".to_owned()));
    Ok(facts)
}

/// Returns SQL without comments, and with its names in lower case and without quotes.
fn plain(sql: &str) -> String {
    let words = script::tokens(sql).map(|(_, token)| match token.starts_with('\'') {
        true => token.to_owned(),
        false => schema::unquoted(token).to_ascii_lowercase(),
    });
    words.filter(|word| word != "asc").fold(String::new(), |text, word| {
        let space = if text.is_empty() || text.ends_with('(') || word == ")" || word == "," { "" } else { " " };
        text + space + &word
    })
}

/// Lists the differences between the schema of an imported `file` and the `expected` schema.
pub(crate) fn differences(file: &SchemaFacts, expected: &SchemaFacts) -> Vec<String> {
    let mut found = Vec::new();
    for (verb, one, other) in [("lacks", expected, file), ("has", file, expected)] {
        for (object, facts) in one {
            match other.get(object) {
                None => found.push(format!("it {verb} the {object}")),
                Some(others) => {
                    found.extend(facts.difference(others).map(|it| format!("its {object} {verb} `{it:.120}`")))
                }
            }
        }
    }
    found
}
