//! Determines which of a module's migrations were already applied to an imported database file.
//!
//! The migrations are replayed on an empty database. A *point* is a count of migrations, and it *fits* if the schema
//! after these migrations equals the file's schema. If `3_cents.sql` only multiplies prices, the points 2 and 3 both
//! fit. Then the file's [history table](super::bookkeeping) decides, or else the operator.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::bookkeeping::{self, Bookkeeping};
use crate::sql::{
    Error, Migration, Result,
    migrations::{
        self,
        migration_text::MigrationText,
        schema_facts::{FactReader, SchemaFacts, differences},
    },
};

/// Maximum number of schema differences listed in an error.
const NAMED_MAX: usize = 3;

/// The operator's `--applied` argument: the number or name prefix of the last migration applied to the file.
#[derive(Deserialize)]
#[serde(untagged)]
pub(crate) enum MigrationName {
    Number(u64),
    Beginning(String),
}

impl MigrationName {
    pub(crate) fn point(&self, migrations: &[Migration]) -> Result<usize> {
        let last = match self {
            Self::Number(last) => bookkeeping::find(migrations, &last.to_string())
                .or_else(|| migrations.iter().rposition(|migration| migration.number <= *last)),
            Self::Beginning(last) if last == "none" => None,
            Self::Beginning(last) => {
                let is_named = |rest: &str| !rest.starts_with(char::is_alphanumeric);
                let found = migrations.iter().position(|it| it.name.strip_prefix(last).is_some_and(is_named));
                Some(found.ok_or_else(|| Error::new(format!("the module has no migration {last}")))?)
            }
        };
        Ok(last.map_or(0, |last| last + 1))
    }
}

/// The migration history of an imported file. Sent as the response to the import.
#[derive(Serialize)]
pub(crate) struct FileHistory {
    /// The names of the migrations already applied to the file.
    applied: Vec<String>,
    /// The table of the file that lists these migrations.
    listed_in: Option<&'static str>,
    /// The objects of the file that no migration creates.
    extra: Vec<String>,
    /// Number of leading migrations that count as applied and must not run, although `rsm_migrations` may lack them.
    #[serde(skip)]
    pub(crate) assumed: usize,
}

/// Determines the migration history of `file`. `schemas[n]` is the schema after `n` migrations, and `chosen` is the
/// number of applied migrations according to the operator.
pub(crate) fn find(
    file: &Connection,
    migrations: &[Migration],
    schemas: &[SchemaFacts],
    chosen: Option<usize>,
) -> Result<FileHistory> {
    // Trust the `rsm_migrations` of an exported file: it has checksums, and operators may have changed the schema
    // since.
    let own = migrations::applied(file, migrations).unwrap_or_default();
    if !own.is_empty() && (0..chosen.unwrap_or(0)).all(|place| own.iter().any(|it| it.place == Some(place))) {
        let applied = own.into_iter().map(|applied| applied.name).collect();
        return Ok(FileHistory { applied, listed_in: Some("rsm_migrations"), extra: Vec::new(), assumed: 0 });
    }
    let is_known = |(object, _): &(String, _)| schemas.iter().any(|schema| schema.contains_key(object));
    let (schema, mut extra): (SchemaFacts, _) = FactReader::default().read(file)?.into_iter().partition(is_known);
    let fitting = Vec::from_iter((0..schemas.len()).filter(|point| schemas[*point] == schema));
    let book = bookkeeping::read(file, migrations).into_iter().max_by_key(|book| book.count.clone().ok());
    let listed = book.as_ref().and_then(|book| book.count.clone().ok());
    if fitting.is_empty() {
        let nearest = || (1..schemas.len()).min_by_key(|point| differences(&schema, &schemas[*point]).len());
        let point = chosen.or(listed).filter(|point| *point > 0).or_else(nearest).unwrap_or_default();
        let all = differences(&schema, &schemas[point]);
        let more = if all.len() > NAMED_MAX { format!("; and {} more", all.len() - NAMED_MAX) } else { String::new() };
        return Err(Error::new(format!(
            "the file fits no point of the module's migrations, so change it, or import its tables as CSV. \
             Compared with the schema after {}, {}{more}",
            last_name(migrations, point),
            all[..all.len().min(NAMED_MAX)].join("; ")
        )));
    }
    let point = choose(migrations, &fitting, chosen, book.as_ref())?;
    book.iter().for_each(|book| _ = extra.remove(&format!("table {}", book.table)));
    Ok(FileHistory {
        applied: migrations[..point].iter().map(|migration| migration.name.clone()).collect(),
        listed_in: book.filter(|_| listed == Some(point)).map(|book| book.table),
        assumed: point,
        extra: extra.into_keys().collect(),
    })
}

/// Chooses the number of applied migrations from the non-empty candidates `fitting`, using the file's history table
/// `book` and the operator's choice.
fn choose(
    migrations: &[Migration],
    fitting: &[usize],
    chosen: Option<usize>,
    book: Option<&Bookkeeping>,
) -> Result<usize> {
    let (first, last, name) = (fitting[0], fitting[fitting.len() - 1], |point| last_name(migrations, point));
    let ask = |why: String| {
        let choices = Vec::from_iter(fitting.iter().map(|point| format!("--applied {}", name(*point)))).join(" or ");
        Err(Error::new(format!("{why}. Name the last migration that the file has had: {choices}")))
    };
    match (chosen, book) {
        (_, Some(Bookkeeping { table, count: Ok(point) })) if fitting.contains(point) => {
            if chosen.is_some_and(|chosen| chosen != *point) {
                let advice = "leave --applied out, or correct that table";
                return Err(Error::new(format!("the file's table {table} ends with {}: {advice}", name(*point))));
            }
            Ok(*point)
        }
        (Some(point), _) if fitting.contains(&point) => Ok(point),
        (Some(point), _) => ask(format!("the file lacks the schema after {}", name(point))),
        (None, Some(Bookkeeping { table, count })) => {
            let why = count.clone().map(|point| format!("ends with {}, but its schema doesn't", name(point)));
            ask(format!("the file's table {table} {}", why.unwrap_or_else(|why| why)))
        }
        (None, None) => match migrations[first..last].iter().find(|it| MigrationText::of(it).may_change_rows()) {
            Some(open) => ask(format!("the schema doesn't show whether {} has changed the rows", open.name)),
            None => Ok(first),
        },
    }
}

fn last_name(migrations: &[Migration], point: usize) -> &str {
    migrations[..point].last().map_or("none", |last| &last.name)
}
