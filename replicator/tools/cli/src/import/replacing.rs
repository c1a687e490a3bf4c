//! Guards the rows that `import --replace` deletes: rejects an empty input, and describes the loss for all others.
//! [`TableWriter::confirm_import`] asks the operator about the loss.
//!
//! A SQLite file replaces the whole database, and not only the tables and columns of the file. Say that a service
//! has gained the table `keys` and the column `customers.tier` since its first import. A second import of the old
//! application's file then deletes the keys and the tiers. So the question names every table with rows, whatever the
//! file has.

use anyhow::ensure;
use replicator_offline::quoted;

use super::rows::Rows;
use crate::{
    output,
    sql::{
        live::LiveTables,
        protocol::{Call, Refusal, Schema},
        writer::TableWriter,
    },
};

/// Explains why an input with neither rows nor a schema, as a failed export leaves it, can't replace `tables`.
fn explain_empty_input(tables: &str) -> String {
    format!(
        "it has no rows, so --replace would only delete those of {tables}. If you mean that, use `replicator sql --write`"
    )
}

/// Adds the present rows of `table`, if any, to the unconfirmed losses of `writer`. Fails if they would be replaced by an
/// input with neither `rows` nor a header.
pub(super) async fn guard_table(writer: &mut TableWriter<'_>, table: &str, rows: &Rows) -> anyhow::Result<()> {
    if may_have_rows(&mut writer.tables, table).await? {
        ensure!(!rows.lines.is_empty() || !rows.columns.is_empty(), explain_empty_input(table));
        let count = output::count(rows.lines.len(), "row");
        writer.unconfirmed_losses.push(format!("all present rows of {table} are deleted, and replaced by {count}"));
    }
    Ok(())
}

/// Adds the cluster's tables that have rows to the unconfirmed losses of `writer`. Fails if there are such tables, unless
/// the imported SQLite file `has_tables`.
pub(super) async fn guard_database(writer: &mut TableWriter<'_>, has_tables: bool) -> anyhow::Result<()> {
    let mut filled = find_filled(&mut writer.tables).await?;
    filled.retain(|table| !matches!(table.as_str(), "rsm_logins" | "rsm_names"));
    filled.iter_mut().filter(|table| *table == "rsm_accounts").for_each(|table| *table += " (if the file has it)");
    if !filled.is_empty() {
        ensure!(has_tables, explain_empty_input(&filled.join(", ")));
        writer.unconfirmed_losses.push(format!(
            "the file replaces the whole database, also tables and columns that it lacks. All present rows are deleted: {}\n\
             `replicator export --file before.sqlite` saves all tables as they are now",
            filled.join(", ")
        ));
    }
    Ok(())
}

async fn find_filled(tables: &mut LiveTables) -> anyhow::Result<Vec<String>> {
    let schema: Schema = serde_json::from_value(tables.query(Call::Tables {}.encode()).await?.0)?;
    let mut filled = Vec::new();
    // SQLite stores the first two words of each statement in capitals.
    for table in schema.tables.into_iter().filter(|table| !table.sql.starts_with("CREATE VIEW")) {
        if may_have_rows(tables, &table.name).await? {
            filled.push(table.name);
        }
    }
    Ok(filled)
}

async fn may_have_rows(tables: &mut LiveTables, name: &str) -> anyhow::Result<bool> {
    match tables.texts(&format!("select 'row' from {} limit 1", quoted(name)), &[]).await {
        // A module can't read some virtual tables, such as those of FTS4.
        Err(error) if error.is::<Refusal>() => Ok(true),
        rows => Ok(!rows?.is_empty()),
    }
}
