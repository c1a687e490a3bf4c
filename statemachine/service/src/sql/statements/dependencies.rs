//! The [part of the state](statemachine::parts) that stands for all tables. Each query that runs SQL depends on it, and
//! a request changes it if single keys (`keys.rs`) can't describe the change.

use statemachine::parts::{also_depends_on, changed, depends_on, depends_on_everything};

const ALL_TABLES: &str = "$tables";

/// Declares that the current query reads only SQL tables, so that a live query is re-evaluated only when they change.
pub fn follow_tables() {
    depends_on(ALL_TABLES);
}

/// Declares that the current query runs a statement, whose result depends at least on the schema.
pub(crate) fn announce_read() {
    also_depends_on(ALL_TABLES);
}

/// Declares that the current call may read or write any table.
pub(crate) fn announce_anything() {
    depends_on_everything();
    changed(ALL_TABLES);
}
