//! Warns before a SQLite file replaces a database that has rows.
//!
//! `import --replace` replaces the whole database, and not only the tables and columns of the file. Say that a service
//! has gained the table `keys` and the column `customers.tier` since its first import. A second import of the old
//! application's file then deletes the keys and the tiers. So the warning names every table with rows, whatever the
//! file has.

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

/// Names the cluster's tables that have rows, and fails if the operator declines their loss. With `--yes`, with
/// `-o json` or without a terminal, the function asks nothing and succeeds.
pub(super) async fn confirm(writer: &mut TableWriter<'_>) -> anyhow::Result<()> {
    let filled = find_filled(&mut writer.tables).await?;
    if !filled.is_empty() {
        let remark = format!(
            "the file replaces the whole database, also tables and columns that it lacks. All present rows are deleted: {}",
            filled.join(", ")
        );
        output::print_remark(writer.cluster.format(), &remark);
        let advice = "`replicator export --file before.sqlite` saves all tables as they are now";
        ensure!(writer.ask_to_go_on()?.unwrap_or(true), advice);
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
