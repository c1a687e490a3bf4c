//! Guards the rows that `import --replace` deletes: rejects an empty input, and warns before a SQLite file.
//!
//! A SQLite file replaces the whole database, and not only the tables and columns of the file. Say that a service
//! has gained the table `keys` and the column `customers.tier` since its first import. A second import of the old
//! application's file then deletes the keys and the tiers. So the warning names every table with rows, whatever the
//! file has.

use anyhow::{bail, ensure};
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

/// What an input holds. A failed export often leaves a file without rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Nothing,
    /// The header of a CSV file, or the tables of a database, but no row.
    OnlySchema,
    Rows,
}

impl Content {
    pub(super) const fn of(has_schema: bool, has_rows: bool) -> Self {
        match (has_schema, has_rows) {
            (_, true) => Self::Rows,
            (true, false) => Self::OnlySchema,
            (false, false) => Self::Nothing,
        }
    }

    /// Fails unless an input with this content may replace the rows of `tables`.
    fn check(self, writer: &TableWriter<'_>, tables: &str) -> anyhow::Result<()> {
        let advice = match self {
            Self::Rows => return Ok(()),
            Self::OnlySchema if writer.args.yes => return Ok(()),
            Self::OnlySchema => "If you mean that, give --yes",
            Self::Nothing => "If you mean that, delete them with `replicator sql --write`",
        };
        bail!("it has no rows, so --replace would only delete those of {tables}. {advice}")
    }
}

/// Fails if `rows` are empty, and would replace a `table` that isn't.
pub(super) async fn check_rows(writer: &mut TableWriter<'_>, table: &str, rows: &Rows) -> anyhow::Result<()> {
    if rows.lines.is_empty() && may_have_rows(&mut writer.tables, table).await? {
        Content::of(!rows.columns.is_empty(), false).check(writer, table)?;
    }
    Ok(())
}

/// Names the cluster's tables that have rows, and fails if the file's `content` is too little, or the operator
/// declines the loss. With `--yes`, with `-o json` or without a terminal, the function asks nothing.
pub(super) async fn confirm(writer: &mut TableWriter<'_>, content: Content) -> anyhow::Result<()> {
    let filled = find_filled(&mut writer.tables).await?;
    if !filled.is_empty() {
        content.check(writer, &filled.join(", "))?;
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
