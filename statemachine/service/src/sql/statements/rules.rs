//! SQLite's authorizer callback. It denies statements that control transactions, which the framework manages, or that
//! create connection state, which a swap would lose. It also records each statement's table accesses.

use std::{cell::Cell, collections::BTreeSet};

use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use statemachine::parts::depends_on_everything;

use crate::sql::call::CALL;

/// The source of a statement, which determines what the authorizer allows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    /// The service, or an operator's query.
    Application,
    /// A service statement that is only prepared, not run. Pragmas that set values are ignored, as they take effect
    /// when prepared.
    Inspection,
    /// A migration or an operator's request. It may create connection state, after which the connection is replaced.
    Script,
    Framework,
}

/// The table accesses that the authorizer has reported, including through views, triggers and foreign key actions.
/// Names are in lower case.
#[derive(Default)]
pub(crate) struct Seen {
    /// The tables and views that are read. SQLite omits a table whose columns are read only by a `using` or `natural`
    /// join.
    pub(crate) read: BTreeSet<String>,
    pub(crate) inserted: BTreeSet<String>,
    /// The updated `(table, column)` pairs.
    pub(crate) updated: BTreeSet<(String, String)>,
    /// The `(trigger, table, column)` of each update by a trigger. Trigger names keep their case.
    pub(crate) updated_by_triggers: BTreeSet<(String, String, String)>,
    /// The tables that lose rows or are dropped.
    pub(crate) deleted: BTreeSet<String>,
    /// The tables that are created or altered.
    defined: BTreeSet<String>,
    /// The tables on which a trigger is created or dropped.
    pub(crate) with_changed_triggers: BTreeSet<String>,
    /// The table whose rows the statement changes itself, and not by triggers or foreign keys.
    pub(crate) target: Option<String>,
    /// The tables that triggers write, and those besides `target` that foreign keys write.
    pub(crate) written_indirectly: BTreeSet<String>,
    /// Whether a trigger or a view is involved.
    pub(crate) has_trigger: bool,
    pub(crate) changes_schema: bool,
}

impl Seen {
    /// Runs `prepare`, and returns its result with the table accesses of the statements that it prepared.
    pub(crate) fn during<T>(prepare: impl FnOnce() -> T) -> (T, Self) {
        CALL.with(|call| call.seen.replace(Some(Self::default())));
        let result = prepare();
        (result, CALL.with(|call| call.seen.take()).unwrap_or_default())
    }

    /// Whether the rowid of `table` is updated, or a column of its `primary` key.
    pub(crate) fn updates_key(&self, table: &str, primary: &[String]) -> bool {
        self.updated.iter().any(|(updated, column)| updated == table && (primary.contains(column) || column == "rowid"))
    }

    pub(crate) fn written(&self) -> BTreeSet<&str> {
        let updated = self.updated.iter().map(|(table, _)| table);
        self.inserted.iter().chain(updated).chain(&self.deleted).map(String::as_str).collect()
    }

    /// Returns the application's tables and views whose rows or definitions change.
    pub(crate) fn touched(&self) -> impl Iterator<Item = &str> {
        let all = self.written().into_iter().chain(self.defined.iter().map(String::as_str));
        all.filter(|table| !table.starts_with("sqlite_"))
    }

    fn note(&mut self, AuthContext { action, accessor, .. }: AuthContext<'_>) {
        self.has_trigger |= accessor.is_some();
        let lower = str::to_ascii_lowercase;
        self.changes_schema |= changes_schema(action);
        match action {
            AuthAction::Read { table_name, .. } => _ = self.read.insert(lower(table_name)),
            AuthAction::Insert { table_name } => _ = self.inserted.insert(lower(table_name)),
            AuthAction::Update { table_name, column_name } => {
                self.updated_by_triggers
                    .extend(accessor.map(|trigger| (trigger.to_owned(), lower(table_name), lower(column_name))));
                self.updated.insert((lower(table_name), lower(column_name)));
            }
            AuthAction::Delete { table_name } => _ = self.deleted.insert(lower(table_name)),
            AuthAction::CreateTrigger { table_name, .. } | AuthAction::DropTrigger { table_name, .. } => {
                self.with_changed_triggers.insert(lower(table_name));
            }
            AuthAction::CreateTable { table_name } | AuthAction::AlterTable { table_name, .. } => {
                self.defined.insert(lower(table_name));
            }
            _ => {}
        }
        // The triggers of accounts are idempotent, so an import may also fill the tables that they write.
        if let Some(table) = written_table(action).map(lower).filter(|table| !table.starts_with("sqlite_"))
            && !accessor.is_some_and(|trigger| trigger.starts_with("rsm_"))
            && (*self.target.get_or_insert_with(|| table.clone()) != table || accessor.is_some())
        {
            self.written_indirectly.insert(table);
        }
    }
}

/// What a statement does besides reading and writing rows. Cheaper to collect than [`Seen`].
#[derive(Clone, Copy)]
pub(crate) struct Effects {
    pub(crate) changes_schema: bool,
    pub(crate) has_pragma: bool,
}

impl Effects {
    pub(crate) const NONE: Self = Self { changes_schema: false, has_pragma: false };

    /// Runs `prepare`, and returns its result with the effects of the statements that it prepared.
    pub(crate) fn during<T>(prepare: impl FnOnce() -> T) -> (T, Self) {
        CALL.with(|call| call.effects.set(Self::NONE));
        (prepare(), CALL.with(|call| call.effects.get()))
    }
}

/// Pragmas that only read, even with an argument.
const READING_PRAGMAS: [&str; 10] = [
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];
/// Pragmas that set something in the file, or only for the current transaction.
const SETTING_PRAGMAS: [&str; 3] = ["application_id", "defer_foreign_keys", "user_version"];
/// Pragmas with which a script may change its connection.
const CONNECTION_PRAGMAS: [&str; 4] =
    ["analysis_limit", "case_sensitive_like", "legacy_alter_table", "recursive_triggers"];
/// Pragmas that are common in scripts for other programs, and are ignored: they affect no results here, or the
/// framework implements them.
const IGNORED_PRAGMAS: [&str; 16] = [
    "auto_vacuum",
    "busy_timeout",
    "cache_size",
    "encoding",
    "foreign_keys",
    "incremental_vacuum",
    "journal_mode",
    "journal_size_limit",
    "locking_mode",
    "mmap_size",
    "page_size",
    "secure_delete",
    "synchronous",
    "temp_store",
    "wal_autocheckpoint",
    "wal_checkpoint",
];

thread_local! {
    static ARE_WORKFLOW_TABLES_LOCKED: Cell<bool> = const { Cell::new(false) };
}

/// Makes the workflow tables read-only, or writable again. A module without workflows never locks them, so that an
/// operator can delete rows left by an earlier version.
pub fn lock_workflow_tables(is_locked: bool) {
    ARE_WORKFLOW_TABLES_LOCKED.set(is_locked);
}

pub(crate) fn are_workflow_tables_locked() -> bool {
    ARE_WORKFLOW_TABLES_LOCKED.get()
}

pub(crate) fn authorize(context: AuthContext<'_>) -> Authorization {
    CALL.with(|call| {
        let (action, author) = (context.action, call.author.get());
        if author == Author::Framework {
            return Authorization::Allow;
        }
        if let Some(seen) = &mut *call.seen.borrow_mut() {
            seen.note(context);
        }
        let mut effects = call.effects.get();
        // A pragma can read what no key describes, such as the number of pages. FTS5 reads `data_version`, which only
        // another connection could change.
        if matches!(action, AuthAction::Pragma { pragma_name, .. } if pragma_name != "data_version") {
            effects.has_pragma = true;
            depends_on_everything();
        }
        let changes_schema = changes_schema(action);
        effects.changes_schema |= changes_schema;
        call.effects.set(effects);
        if author != Author::Inspection && changes_schema || author == Author::Script && changes_connection(context) {
            call.has_changed_schema.set(true);
        }
        verdict(context, author).unwrap_or_else(|reason| {
            call.denial.set(Some(reason));
            Authorization::Deny
        })
    })
}

fn verdict(context: AuthContext<'_>, author: Author) -> Result<Authorization, &'static str> {
    let is_script = author == Author::Script;
    match context.action {
        AuthAction::Transaction { operation } if is_script && operation != TransactionOperation::Rollback => {
            Ok(Authorization::Ignore)
        }
        AuthAction::Transaction { .. } if is_script => {
            Err("rollback isn't allowed, so nothing was changed: to undo statements, use `savepoint` and `rollback to`")
        }
        AuthAction::Savepoint { .. } if is_script => Ok(Authorization::Allow),
        AuthAction::Transaction { .. } | AuthAction::Savepoint { .. } => {
            Err("begin, commit, rollback and savepoint aren't allowed: each request is one transaction")
        }
        AuthAction::Attach { .. } | AuthAction::Detach { .. } | AuthAction::Unknown { code: 24 | 25, .. } => {
            Err("attach and vacuum aren't allowed: a service has one database")
        }
        AuthAction::Insert { .. } if context.database_name == Some("temp") && !is_script => {
            Err("temporary tables, views and triggers aren't allowed, as a swap would lose them: use `with`")
        }
        AuthAction::Insert { table_name }
        | AuthAction::Update { table_name, .. }
        | AuthAction::Delete { table_name }
        | AuthAction::AlterTable { table_name, .. }
        | AuthAction::CreateIndex { table_name, .. }
        | AuthAction::DropIndex { table_name, .. }
        | AuthAction::CreateTrigger { table_name, .. } => match table_name {
            "rsm_migrations" => Err("the table rsm_migrations can only be read"),
            "rsm_runs" | "rsm_steps" | "rsm_messages" if are_workflow_tables_locked() => {
                Err("the tables of workflows can only be read: `replicator workflows --end` ends or deletes a run")
            }
            _ => Ok(Authorization::Allow),
        },
        AuthAction::Pragma { pragma_name, pragma_value } => {
            pragma_verdict(&pragma_name.to_ascii_lowercase(), pragma_value.is_some(), author)
        }
        _ => Ok(Authorization::Allow),
    }
}

fn pragma_verdict(name: &str, has_value: bool, author: Author) -> Result<Authorization, &'static str> {
    match name {
        "optimize" if author == Author::Script => Ok(Authorization::Ignore),
        "optimize" => Err("pragma optimize isn't allowed, as it depends on earlier queries: use `analyze`"),
        _ if !has_value || READING_PRAGMAS.contains(&name) => Ok(Authorization::Allow),
        _ if SETTING_PRAGMAS.contains(&name) && author == Author::Inspection => Ok(Authorization::Ignore),
        _ if SETTING_PRAGMAS.contains(&name) => Ok(Authorization::Allow),
        _ if CONNECTION_PRAGMAS.contains(&name) && author == Author::Script => Ok(Authorization::Allow),
        _ if IGNORED_PRAGMAS.contains(&name) && author == Author::Script => Ok(Authorization::Ignore),
        _ => Err("this pragma can't be set: the settings of the connection are fixed"),
    }
}

fn written_table(action: AuthAction<'_>) -> Option<&str> {
    match action {
        AuthAction::Insert { table_name }
        | AuthAction::Update { table_name, .. }
        | AuthAction::Delete { table_name } => Some(table_name),
        _ => None,
    }
}

/// Whether a script's action creates connection state: a connection pragma, or a temporary object.
fn changes_connection(context: AuthContext<'_>) -> bool {
    match context.action {
        AuthAction::Pragma { pragma_name, .. } => {
            CONNECTION_PRAGMAS.iter().any(|name| name.eq_ignore_ascii_case(pragma_name))
        }
        _ => context.database_name == Some("temp"),
    }
}

/// Whether prepared statements may be outdated after this action.
fn changes_schema(action: AuthAction<'_>) -> bool {
    match action {
        AuthAction::Pragma { pragma_name, pragma_value } => {
            pragma_value.is_some() && SETTING_PRAGMAS.iter().any(|name| name.eq_ignore_ascii_case(pragma_name))
        }
        AuthAction::CreateIndex { .. }
        | AuthAction::CreateTable { .. }
        | AuthAction::CreateTrigger { .. }
        | AuthAction::CreateView { .. }
        | AuthAction::CreateVtable { .. }
        | AuthAction::DropIndex { .. }
        | AuthAction::DropTable { .. }
        | AuthAction::DropTrigger { .. }
        | AuthAction::DropView { .. }
        | AuthAction::DropVtable { .. }
        | AuthAction::AlterTable { .. }
        | AuthAction::Analyze { .. } => true,
        _ => written_table(action) == Some("sqlite_stat1"),
    }
}
