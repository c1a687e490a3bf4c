//! The template tag `sql`, and the statement objects that it creates.

use std::cell::Cell;

use service::sql::{
    self,
    rusqlite::{Row, types::Value as SqlValue},
};

use crate::{
    binding::{Arguments, Class, add_functions},
    call::{self, Phase},
    encode, faults,
    js::{Kind, Result, Thrown, Value, safe_integer},
    quickjs::engine_is_template,
    rows::{RowReader, untyped},
    runtime,
    types::Type,
    workflows::hash,
};

/// A statement or a fragment: text with a `?` for each parameter.
#[derive(Default)]
struct Statement {
    text: String,
    parameters: Vec<SqlValue>,
    /// Whether some of the text comes from `sql.unsafe`, and so has placeholders of its own.
    has_unsafe_text: bool,
    /// Whether this is a write statement that has been neither executed nor embedded in another statement.
    is_forgotten: Cell<bool>,
}

thread_local! {
    static CLASS: Class<Statement> = const { Class::new() };
    /// Texts of the write statements that the current call has built, but not yet executed or embedded.
    static FORGOTTEN: Cell<Vec<String>> = const { Cell::new(Vec::new()) };
}

pub(crate) fn install(native: &Value) {
    add_functions(native, &[(c"sql", template), (c"sqlList", list), (c"sqlJson", json), (c"sqlUnsafe", from_text)]);
    add_functions(native, &[(c"describeSql", describe)]);
    let prototype = CLASS.with(|class| class.register(c"Sql"));
    add_functions(&prototype, &[(c"run", run), (c"all", all), (c"one", one), (c"first", first), (c"arrays", arrays)]);
    add_functions(&prototype, &[(c"json", rows_as_json)]);
}

/// Returns the text of a write statement that the current call has built but never executed, and clears the list.
pub(crate) fn take_forgotten() -> Option<String> {
    FORGOTTEN.take().pop()
}

impl Statement {
    /// Appends a parameter, or the text and the parameters of a fragment.
    fn push(&mut self, value: &Value) -> Result<()> {
        if let Some(fragment) = CLASS.with(|class| class.content(value)) {
            let is_numbered = |pair: &[u8]| pair[0] == b'?' && pair[1].is_ascii_digit();
            let is_shifted = fragment.has_unsafe_text && !fragment.parameters.is_empty() && !self.parameters.is_empty();
            if is_shifted && fragment.text.as_bytes().windows(2).any(is_numbered) {
                return Err(Thrown::type_error(
                    "after other parameters, ?1 in sql.unsafe would mean one of those: write ?",
                ));
            }
            fragment.mark_used();
            self.text += &fragment.text;
            // The fragment may end in a `--` comment, which would swallow the text after it.
            self.text += if fragment.text.contains("--") { "\n" } else { "" };
            self.parameters.extend_from_slice(&fragment.parameters);
            self.has_unsafe_text |= fragment.has_unsafe_text;
        } else {
            self.text.push('?');
            self.parameters.push(parameter(value)?);
        }
        Ok(())
    }

    /// If this is a write statement, adds it to `FORGOTTEN` until it is executed or embedded.
    fn expect_use(&self) {
        if call::has_tables() && changes_rows(&self.text) {
            self.is_forgotten.set(true);
            let mut texts = FORGOTTEN.take();
            texts.push(self.text.clone());
            FORGOTTEN.set(texts);
        }
    }

    fn mark_used(&self) {
        if self.is_forgotten.replace(false) {
            let mut texts = FORGOTTEN.take();
            texts.iter().rposition(|text| *text == self.text).map(|at| texts.swap_remove(at));
            FORGOTTEN.set(texts);
        }
    }

    /// Checks that the placeholders of the prepared text fit the parameters.
    fn check_placeholders(&self, prepared: &sql::rusqlite::Statement<'_>) -> std::result::Result<(), String> {
        let (expected, given) = (prepared.parameter_count(), self.parameters.len());
        // SQLite numbers named parameters in order of first use, so `$2, $1` would bind the wrong values.
        let mut names = (1..=expected).filter_map(|number| prepared.parameter_name(number));
        if self.has_unsafe_text
            && let Some(name) = names.find(|name| !name.starts_with('?'))
        {
            return Err(format!("sql.unsafe takes its parameters by position: write ? or ?1, and not {name}"));
        }
        match self.has_unsafe_text {
            _ if expected == given => Ok(()),
            true => Err(format!("wrong number of parameters: the SQL has {expected}, but gets {given}")),
            false => Err("write each parameter as ${…}, without quotes around it, and not as ?".to_owned()),
        }
    }

    fn into_value(self) -> Result<Value> {
        CLASS.with(|class| class.wrap(self))
    }
}

pub(crate) fn parameter(value: &Value) -> Result<SqlValue> {
    let converted = match value.kind() {
        Kind::Undefined => return Err(reject_undefined()),
        Kind::Null => Some(SqlValue::Null),
        Kind::Boolean(value) => Some(SqlValue::Integer(value.into())),
        // SQLite would store NaN as null.
        Kind::Number(number) if number.is_nan() => None,
        Kind::Number(number) => Some(safe_integer(number).map_or(SqlValue::Real(number), SqlValue::Integer)),
        Kind::BigInt => value.as_big_int().and_then(|integer| integer.try_into().ok()).map(SqlValue::Integer),
        Kind::String => Some(SqlValue::Text(value.to_text()?.into_owned())),
        Kind::Object | Kind::Symbol => value.as_bytes().map(SqlValue::Blob),
    };
    converted.ok_or_else(|| {
        let advice = match value.kind() {
            Kind::Object => {
                "use sql.list() for several values, and sql.json() for JSON. For a Date, write \
                 datetime(${date.toISOString()}) if the column has texts like current_timestamp, and ${date.getTime()} if \
                 it has milliseconds"
            }
            _ => "a column holds numbers, integers of 64 bits, strings and bytes",
        };
        Thrown::type_error(format!("{} can't be a parameter of SQL: {advice}", faults::describe_value(value)))
    })
}

/// An omitted or misspelt field is `undefined`. Binding it as null would empty its column.
fn reject_undefined() -> Thrown {
    Thrown::type_error(
        "undefined can't be a parameter of SQL: check the value's name, or write `?? null` if you mean null",
    )
}

fn template(arguments: &Arguments<'_>) -> Result<Value> {
    // SAFETY: the function only reads the value.
    if !unsafe { engine_is_template(arguments.get(0).raw()) } {
        return Err(Thrown::type_error("write sql`…` without parentheses, so that values never become text"));
    }
    let mut statement = Statement { text: String::with_capacity(120), ..Statement::default() };
    for (at, text) in arguments.get(0).elements()?.iter().enumerate() {
        if at > 0 {
            statement.push(arguments.get(at))?;
        }
        if text.kind() != Kind::String {
            return Err(Thrown::type_error("the statement has an invalid escape sequence: write \\\\ for a backslash"));
        }
        statement.text += &text.to_text()?;
    }
    statement.expect_use();
    statement.into_value()
}

/// Implements `sql.unsafe`.
fn from_text(arguments: &Arguments<'_>) -> Result<Value> {
    let (text, values) = (arguments.get(0), arguments.get(1));
    if text.kind() != Kind::String || !(values.is_nullish() || values.is_array()) {
        return Err(Thrown::type_error("sql.unsafe takes a string, and an array with a value for each ? in it"));
    }
    let text = text.to_text()?.into_owned();
    if text.contains('\0') {
        return Err(Thrown::type_error("the statement has a NUL character, after which SQLite would ignore the rest"));
    }
    let values = if values.is_nullish() { Vec::new() } else { values.elements()? };
    let parameters = values.iter().map(parameter).collect::<Result<_>>()?;
    let statement = Statement { text, parameters, has_unsafe_text: true, ..Statement::default() };
    statement.expect_use();
    statement.into_value()
}

fn changes_rows(text: &str) -> bool {
    let verb = text.split_ascii_whitespace().next().unwrap_or_default();
    ["insert", "update", "delete", "replace"].iter().any(|known| verb.eq_ignore_ascii_case(known))
}

fn list(arguments: &Arguments<'_>) -> Result<Value> {
    let separator = arguments.get(1);
    if !arguments.get(0).is_array()
        || !(separator.is_nullish() || CLASS.with(|class| class.content(separator).is_some()))
    {
        return Err(Thrown::type_error("sql.list takes an array, and perhaps a separator such as sql` and `"));
    }
    let mut statement = Statement::default();
    for (at, value) in arguments.get(0).elements()?.iter().enumerate() {
        match at {
            0 => {}
            _ if separator.is_nullish() => statement.text += ", ",
            _ => statement.push(separator)?,
        }
        statement.push(value)?;
    }
    statement.into_value()
}

fn json(arguments: &Arguments<'_>) -> Result<Value> {
    if arguments.get(0).kind() == Kind::Undefined {
        return Err(reject_undefined());
    }
    let parameters = vec![SqlValue::Text(encode::to_json(&Type::Json, arguments.get(0), "value")?)];
    Statement { text: "?".to_owned(), parameters, ..Statement::default() }.into_value()
}

/// Executes the statement `this`, and returns its first `limit` rows. The optional first argument is the row type.
fn read_rows(arguments: &Arguments<'_>, limit: usize) -> Result<Vec<Value>> {
    let kind = if arguments.get(0).is_nullish() { None } else { Some(Type::of(arguments.get(0))?) };
    let mut reader = None;
    execute(arguments.this, limit, |row| {
        let create =
            || RowReader::new(kind.as_ref(), row.as_ref().column_count(), || row.as_ref().column_names().collect());
        reader.get_or_insert_with(create).read(|at| row.get_ref_unwrap(at))
    })
}

/// Executes `statement`, and returns its first `limit` rows, each converted by `read`.
pub(crate) fn execute(
    statement: &Value,
    limit: usize,
    mut read: impl FnMut(&Row<'_>) -> std::result::Result<Value, String>,
) -> Result<Vec<Value>> {
    let statement = CLASS.with(|class| class.content(statement));
    let statement = statement.ok_or_else(|| Thrown::type_error("this isn't a statement of sql`…`"))?;
    if !call::has_tables() {
        return Err(Thrown::type_error("only methods, timers and `init` can run SQL; tables are made by migrations"));
    }
    statement.mark_used();
    let executed = sql::with_statement(&statement.text, |prepared| {
        // Check here, because the database layer can't recognise a query that was sent as a request.
        if call::phase() == Phase::Query && !prepared.readonly() {
            return Ok(Err("a query is read-only: only a request can change the database".to_owned()));
        }
        if let Err(why) = statement.check_placeholders(prepared) {
            return Ok(Err(why));
        }
        sql::record_forms(&statement.text, &statement.parameters, &[]);
        for (at, value) in statement.parameters.iter().enumerate() {
            prepared.raw_bind_parameter(at + 1, value)?;
        }
        let (mut rows, mut values) = (prepared.raw_query(), Vec::new());
        while let Some(row) = rows.next()? {
            if values.len() < limit {
                match read(row) {
                    Ok(value) => values.push(value),
                    Err(why) => return Ok(Err(why)),
                }
            }
            // A statement that writes must run to its end, where SQLite checks its foreign keys.
            if values.len() == limit && limit > 0 && row.as_ref().readonly() {
                break;
            }
        }
        Ok(Ok(values))
    });
    match executed {
        Ok(values) => values.map_err(Thrown::type_error),
        Err(error) => {
            use sql::ErrorKind::{Check, ForeignKey, NotNull, Raised, Unique};
            let is_constraint = matches!(error.kind(), Unique | ForeignKey | NotNull | Check | Raised);
            Err(sql_error(&error.to_string(), is_constraint, error.code()))
        }
    }
}

/// Returns `[text, hash of the parameters]` of a statement, for a workflow's journal. Marks the statement as used.
fn describe(arguments: &Arguments<'_>) -> Result<Value> {
    let statement = CLASS.with(|class| class.content(arguments.get(0)));
    let statement = statement.ok_or_else(|| Thrown::type_error("this isn't a statement of sql`…`"))?;
    statement.mark_used();
    let parameters = statement.parameters.iter().fold(0, |before, value| match value {
        SqlValue::Null => hash(before, &[]),
        SqlValue::Integer(integer) => hash(before, &integer.to_le_bytes()),
        SqlValue::Real(number) => hash(before, &number.to_le_bytes()),
        SqlValue::Text(text) => hash(before, text.as_bytes()),
        SqlValue::Blob(bytes) => hash(before, bytes),
    });
    Ok(Value::array(vec![statement.text.as_str().into(), f64::from(parameters).into()]))
}

fn sql_error(message: &str, is_constraint: bool, code: &str) -> Thrown {
    runtime::call_hook("sqlError", &[message.into(), is_constraint.into(), code.into()]).map_or(Thrown, Thrown::new)
}

fn run(arguments: &Arguments<'_>) -> Result<Value> {
    // `changes` keeps its value across statements of other kinds, such as a `select`.
    let total_changes = || if call::has_tables() { sql::total_changes() } else { 0 };
    let before = total_changes();
    read_rows(arguments, 0)?;
    Ok(if total_changes() == before { 0.0 } else { sql::changes() as f64 }.into())
}

fn all(arguments: &Arguments<'_>) -> Result<Value> {
    read_rows(arguments, usize::MAX).map(Value::array)
}

/// Implements `json(rowType)`.
fn rows_as_json(arguments: &Arguments<'_>) -> Result<Value> {
    if arguments.get(0).is_nullish() {
        return Err(Thrown::type_error(".json() needs the type of a row, as in .json(Order)"));
    }
    let (kind, mut reader, mut json) = (Type::of(arguments.get(0))?, None, Vec::from(*b"["));
    execute(arguments.this, usize::MAX, |row| {
        json.extend(reader.is_some().then_some(b','));
        let create =
            || RowReader::new(Some(&kind), row.as_ref().column_count(), || row.as_ref().column_names().collect());
        reader.get_or_insert_with(create).write_json(|at| row.get_ref_unwrap(at), &mut json).map(|()| Value::UNDEFINED)
    })?;
    json.push(b']');
    Ok(str::from_utf8(&json).expect("JSON is UTF-8").into())
}

fn arrays(arguments: &Arguments<'_>) -> Result<Value> {
    let columns = |row: &Row<'_>| (0..row.as_ref().column_count()).map(|at| untyped(row.get_ref_unwrap(at))).collect();
    let limit = if arguments.get(0).is_nullish() { usize::MAX } else { arguments.number(0)? as usize };
    execute(arguments.this, limit, |row| Ok(Value::array(columns(row)))).map(Value::array)
}

fn one(arguments: &Arguments<'_>) -> Result<Value> {
    read_rows(arguments, 1)?.pop().ok_or_else(no_row)
}

pub(crate) fn no_row() -> Thrown {
    sql_error("the statement returned no row; first() allows that", false, "SQLITE_ERROR")
}

fn first(arguments: &Arguments<'_>) -> Result<Value> {
    Ok(read_rows(arguments, 1)?.pop().into())
}
