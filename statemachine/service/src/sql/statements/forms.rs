//! Finds statements that mix forms of times, or that order decimals as text, for `replicator module check`.
//!
//! SQLite compares any two values without an error: each number is less than each text, and texts compare by their
//! bytes. A value's [`Form`] says how it represents a time or a decimal. The search has three steps:
//!
//! 1. After the first operator call `$forms`, the module records the form of each parameter that it binds. A parameter
//!    has a form only if all its values agree, so a free text that once looks like a time has none.
//! 2. The next `$forms` gives each column the form of what the statements, or its default, write to it.
//! 3. It reports the columns that get two forms, and the comparisons of two forms.
//!
//! An expression that [`uses`] doesn't understand has no form, and is never reported.

mod form;
mod uses;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use rusqlite::{Connection, types::Value};
use serde::Serialize;

use self::{
    form::Form,
    uses::{ColumnId, Operand, Use},
};
use super::rules::Author;
use crate::sql::{
    Result, StatementText, call,
    schema::{self, Table},
};

/// Maximum number of different statements whose parameters are recorded.
const STATEMENTS_MAX: usize = 2_000;

/// For each executed statement, the form of each parameter. `None` for a parameter that has always been null.
type Recording = BTreeMap<String, Vec<Option<Form>>>;

thread_local! {
    /// `None` until the first `$forms`. A cluster never gets that call.
    static RECORDING: RefCell<Option<Recording>> = const { RefCell::new(None) };
}

/// A statement that gives wrong results, with the remedy.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Mistake {
    /// `FILE:LINE`, unless the statement's text is made at run time.
    at: Option<String>,
    sql: String,
    error: String,
}

/// Records the forms of a statement's parameters during a check. `times` has the indexes of the parameters that were
/// bound as a [`Time`](crate::Time).
pub fn record_forms(sql: &str, parameters: &[Value], times: &[usize]) {
    RECORDING.with_borrow_mut(|recording| {
        let Some(recording) = recording.as_mut().filter(|it| it.len() < STATEMENTS_MAX || it.contains_key(sql)) else {
            return;
        };
        let forms = recording.entry(sql.to_owned()).or_insert_with(|| vec![None; parameters.len()]);
        for (index, (known, value)) in forms.iter_mut().zip(parameters).enumerate() {
            if let Some(form) = Form::of_value(value, times.contains(&index)) {
                *known = Some(known.map_or(form, |known| known.merge(form)));
            }
        }
    });
}

/// Starts the recording, unless it runs already, and returns the mistakes in the `known` and the recorded statements.
pub(crate) fn find_mistakes(connection: &Connection, known: &[StatementText]) -> Result<BTreeSet<Mistake>> {
    let recording = RECORDING.with_borrow_mut(|recording| recording.get_or_insert_default().clone());
    let tables = schema::tables(connection)?;
    let texts: BTreeSet<&String> = known.iter().map(|it| &it.sql).chain(recording.keys()).collect();
    // Only a statement that SQLite accepts has a limited depth, which bounds the recursion in `uses`.
    let is_valid = |sql: &&String| call::written_by(Author::Inspection, || connection.prepare(sql).is_ok());
    let statements = Vec::from_iter(texts.into_iter().filter(is_valid).map(|sql| Statement {
        sql,
        parameters: recording.get(sql).map_or(&[], Vec::as_slice),
        uses: uses::find(sql, &tables),
    }));
    let columns = Columns::new(&tables, &statements);
    let mut mistakes = BTreeSet::new();
    for statement in &statements {
        let at = known.iter().find(|it| it.sql == statement.sql).map(|it| it.at.clone());
        let errors = statement.uses.iter().filter_map(|used| columns.judge(statement, used));
        mistakes.extend(errors.map(|error| Mistake { at: at.clone(), sql: statement.sql.to_owned(), error }));
    }
    Ok(mistakes)
}

struct Statement<'a> {
    sql: &'a str,
    /// Empty if the statement hasn't run.
    parameters: &'a [Option<Form>],
    uses: Vec<Use>,
}

impl Statement<'_> {
    /// Returns the form of an operand other than a column.
    fn form(&self, operand: &Operand) -> Option<Form> {
        match operand {
            Operand::Parameter(index) => *self.parameters.get(*index)?,
            Operand::Computed(form) => Some(*form),
            Operand::Column(_) | Operand::Unknown => None,
        }
    }
}

/// The forms of all columns.
struct Columns<'a> {
    tables: &'a [Table],
    /// For each column that is written: the forms of its values, with `None` for values of an unknown form.
    written: BTreeMap<ColumnId, BTreeSet<Option<Form>>>,
}

impl<'a> Columns<'a> {
    fn new(tables: &'a [Table], statements: &[Statement<'_>]) -> Self {
        let mut written = BTreeMap::<_, BTreeSet<_>>::new();
        for statement in statements {
            for used in &statement.uses {
                if let Use::Write(column, value) = used {
                    written.entry(*column).or_default().insert(statement.form(value));
                }
            }
        }
        Self { tables, written }
    }

    fn form(&self, id: ColumnId) -> Option<Form> {
        let (column, written) = (id.column(self.tables), self.written.get(&id));
        let forms = || written.into_iter().flatten().flatten().copied();
        let declared = column.declared_type.to_ascii_lowercase();
        // The type `any` declares that the rows have different forms, as in a table of keys and values.
        if declared == "any" {
            return None;
        }
        // A column that also gets free values, such as the value of a setting, isn't a column of times or decimals.
        let shared = forms().min().filter(|_| forms().all(|form| form != Form::Other));
        // Rows that no statement writes come from migrations, imports or operators.
        let by_default = || column.default.as_deref().and_then(uses::form_of_expression).filter(|_| written.is_none());
        let form = match shared.or_else(by_default) {
            None if declared.contains("int") => Form::Number,
            form => form?,
        };
        // Unless a column has text affinity, SQLite converts decimals to numbers.
        Some(if form.is_decimal() && !self.keeps_text(id) { Form::Number } else { form })
    }

    /// Whether a column has text affinity, or none, by SQLite's rules.
    fn keeps_text(&self, id: ColumnId) -> bool {
        let declared = id.column(self.tables).declared_type.to_ascii_lowercase();
        self.has_text_affinity(id) || ["", "any", "blob"].contains(&&*declared)
    }

    fn has_text_affinity(&self, id: ColumnId) -> bool {
        let declared = id.column(self.tables).declared_type.to_ascii_lowercase();
        !declared.contains("int") && ["char", "clob", "text"].iter().any(|word| declared.contains(word))
    }

    /// Returns what is wrong with `used`, and the remedy.
    fn judge(&self, statement: &Statement<'_>, used: &Use) -> Option<String> {
        let form = |operand: &Operand| match operand {
            Operand::Column(id) => self.form(*id),
            other => statement.form(other),
        };
        let describe = |operand: &Operand| {
            let name = match operand {
                Operand::Column(id) => format!("the column {}", id.column(self.tables).name),
                Operand::Parameter(index) => format!("parameter {}", index + 1),
                Operand::Computed(_) | Operand::Unknown => "an expression".to_owned(),
            };
            Some(format!("{name} is {}", form(operand)?.describe()))
        };
        let two_forms = |one: &Operand, other: &Operand| {
            let advice = form(one)?.conflict(form(other)?)?;
            Some(format!("two forms of time meet: {}, but {}. {advice}", describe(one)?, describe(other)?))
        };
        let ordered_decimal = |operand: &Operand| {
            let advice = "Store an integer, such as cents, or compare `cast(… as real)`";
            let text = describe(operand).filter(|_| form(operand) == Some(Form::Decimal))?;
            Some(format!("{text}, so it doesn't compare as a number: '120.00' < '30'. {advice}"))
        };
        match used {
            Use::Write(id, value) => two_forms(&Operand::Column(*id), value).or_else(|| {
                let is_time = form(value) == Some(Form::Time) && self.form(*id) == Some(Form::Time);
                let name = &id.column(self.tables).name;
                (is_time && self.has_text_affinity(*id))
                    .then(|| format!("the column {name} turns a `Time` into text. Declare it as `integer`"))
            }),
            Use::Compare { operands: [one, other], is_ordering } => two_forms(one, other).or_else(|| {
                // Only a column or a cast converts a text for a comparison with a number.
                let converts = |operand: &Operand| match operand {
                    Operand::Column(id) => !self.keeps_text(*id),
                    Operand::Unknown => true,
                    Operand::Parameter(_) | Operand::Computed(_) => false,
                };
                let judge = |decimal, other| ordered_decimal(decimal).filter(|_| *is_ordering && !converts(other));
                judge(one, other).or_else(|| judge(other, one))
            }),
            Use::Sort(operand) => ordered_decimal(operand),
            Use::ReadAsDate(operand) => {
                let advice = "which SQLite's date functions can't read. Write `… / 1000, 'unixepoch'`";
                form(operand).filter(|form| form.is_milliseconds())?;
                Some(format!("{}, {advice}", describe(operand)?))
            }
        }
    }
}
