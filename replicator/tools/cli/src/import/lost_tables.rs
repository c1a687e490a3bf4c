//! Names the tables for whose rows a SQLite file has no replacement.
//!
//! `import --replace` replaces the whole database, and not only the tables of the file. Say that a service has gained
//! the table `keys` since its first import. A second import of the old application's file then deletes the keys.

use anyhow::ensure;
use replicator_offline::quoted;

use crate::{
    output,
    sql::{
        live::LiveTables,
        protocol::{Call, Refusal, Schema},
        writer::TableWriter,
    },
};

/// Names the cluster's tables that have rows, except for `file_tables`, which have rows in the file too. Fails if the
/// operator declines the loss. A script isn't asked, and goes on.
pub(super) async fn confirm(writer: &mut TableWriter<'_>, file_tables: &[String]) -> anyhow::Result<()> {
    let lost = find_lost(&mut writer.tables, file_tables).await?;
    if !lost.is_empty() {
        let remark =
            format!("the file has no rows for these tables, so their present rows are deleted: {}", lost.join(", "));
        output::print_remark(writer.cluster.format(), &remark);
        let advice = "`replicator export --file before.sqlite` saves all tables as they are now";
        ensure!(writer.ask_to_go_on()?.unwrap_or(true), advice);
    }
    Ok(())
}

async fn find_lost(tables: &mut LiveTables, file_tables: &[String]) -> anyhow::Result<Vec<String>> {
    let schema: Schema = serde_json::from_value(tables.query(Call::Tables {}.encode()).await?.0)?;
    let mut lost = Vec::new();
    // SQLite stores the first two words of each statement in capitals.
    for table in schema.tables.into_iter().filter(|table| !table.sql.starts_with("CREATE VIEW")) {
        let is_in_file = file_tables.iter().any(|name| name.eq_ignore_ascii_case(&table.name));
        if !is_in_file && may_have_rows(tables, &table.name).await? {
            lost.push(table.name);
        }
    }
    Ok(lost)
}

async fn may_have_rows(tables: &mut LiveTables, name: &str) -> anyhow::Result<bool> {
    match tables.texts(&format!("select 'row' from {} limit 1", quoted(name)), &[]).await {
        // A module can't read some virtual tables, such as those of FTS4.
        Err(error) if error.is::<Refusal>() => Ok(true),
        rows => Ok(!rows?.is_empty()),
    }
}
