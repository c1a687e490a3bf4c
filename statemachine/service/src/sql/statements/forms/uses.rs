//! Finds what a statement writes, compares and sorts.
//!
//! This is no parser of SQL. It splits each level of parentheses at commas, keywords and comparison operators, and
//! recognises the parts that are a column, a parameter or a date function. Any other part is [`Operand::Unknown`].

use std::iter::Peekable;

use super::Form;
use crate::sql::{
    schema::{Column, Table, unquoted},
    statements::script,
};

const ORDERINGS: [&str; 5] = ["<", "<=", ">", ">=", "between"];
const EQUALITIES: [&str; 4] = ["=", "==", "!=", "<>"];
/// Keywords that begin a clause.
const CLAUSES: [&str; 14] = [
    "select",
    "from",
    "join",
    "on",
    "where",
    "group",
    "having",
    "order",
    "limit",
    "set",
    "values",
    "returning",
    "union",
    "do",
];
/// Other tokens that end an operand.
const SEPARATORS: [&str; 19] = [
    ",", ";", "and", "or", "by", "as", "asc", "desc", "nulls", "case", "when", "then", "else", "end", "is", "in",
    "left", "inner", "cross",
];
/// The functions whose first argument is a time, each with the form of its result.
const DATE_FUNCTIONS: [(&str, Option<Form>); 5] = [
    ("datetime", Some(Form::SqliteText)),
    ("date", Some(Form::DateText)),
    ("unixepoch", Some(Form::Seconds)),
    ("julianday", None),
    ("time", None),
];

/// The indexes of a table in the schema, and of one of its columns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ColumnId(usize, usize);

impl ColumnId {
    pub(super) fn column(self, tables: &[Table]) -> &Column {
        &tables[self.0].columns[self.1]
    }
}

#[derive(Clone, Copy)]
pub(super) enum Operand {
    Column(ColumnId),
    /// The index of a parameter, from 0.
    Parameter(usize),
    /// A literal, or an expression whose form doesn't depend on its arguments.
    Computed(Form),
    Unknown,
}

pub(super) enum Use {
    /// An insert or an update gives a column this value, which may be the column's default.
    Write(ColumnId, Operand),
    Compare {
        operands: [Operand; 2],
        is_ordering: bool,
    },
    /// An operand of `order by`, `min` or `max`.
    Sort(Operand),
    /// The first argument of a date function.
    ReadAsDate(Operand),
}

/// Returns the uses of values in a valid statement.
pub(super) fn find(sql: &str, tables: &[Table]) -> Vec<Use> {
    let nodes = parse(sql);
    let mut finder = Finder { tables, named: Vec::new(), aliases: Vec::new(), uses: Vec::new() };
    finder.find_names(&nodes);
    finder.find_inserted(&nodes);
    finder.visit(&nodes);
    finder.uses
}

/// Returns the form of an expression without columns and parameters, such as a column's default.
pub(super) fn form_of_expression(sql: &str) -> Option<Form> {
    computed(&parse(sql))
}

enum Node {
    /// A token. Unless it is a string literal, it is in lower case.
    Word(String),
    Parameter(usize),
    /// The nodes between two parentheses.
    Group(Vec<Node>),
}

impl Node {
    fn word(&self) -> &str {
        if let Self::Word(word) = self { word } else { "" }
    }
}

fn parse(sql: &str) -> Vec<Node> {
    parse_group(&mut script::tokens(sql).peekable(), &mut Vec::new())
}

/// Parses up to the next unmatched `)`. `parameters` has the name of each parameter so far, or an empty text.
fn parse_group<'a>(
    tokens: &mut Peekable<impl Iterator<Item = (usize, &'a str)>>,
    parameters: &mut Vec<String>,
) -> Vec<Node> {
    let mut nodes = Vec::new();
    while let Some((start, first)) = tokens.next_if(|(_, token)| *token != ")") {
        // Join the tokens of one operator or parameter, such as `<=`, `->>`, `?1` and `:name`.
        let mut token = first.to_owned();
        while let Some((_, next)) = tokens.next_if(|&(at, next)| at == start + token.len() && continues(&token, next)) {
            token += next;
        }
        nodes.push(match token.as_bytes()[0] {
            b'(' => Node::Group(parse_group(tokens, parameters)),
            b'?' | b':' | b'@' | b'$' => Node::Parameter(number_parameter(token, parameters)),
            b'\'' => Node::Word(token),
            // A negation changes no form.
            _ if token.eq_ignore_ascii_case("not") => continue,
            _ => Node::Word(token.to_ascii_lowercase()),
        });
    }
    tokens.next();
    nodes
}

fn continues(token: &str, next: &str) -> bool {
    match token {
        "?" => next.parse::<u16>().is_ok(),
        ":" | "@" => true,
        _ => ["<=", ">=", "==", "!=", "<>", "<<", ">>", "->", "->>"].contains(&&*[token, next].concat()),
    }
}

/// Returns the index that SQLite gives a parameter.
fn number_parameter(name: String, parameters: &mut Vec<String>) -> usize {
    if let Some(number) = name.strip_prefix('?').and_then(|digits| digits.parse::<usize>().ok()) {
        parameters.resize(number.max(parameters.len()), String::new());
        return number.saturating_sub(1);
    }
    parameters.iter().position(|known| *known == name && name != "?").unwrap_or_else(|| {
        parameters.push(name);
        parameters.len() - 1
    })
}

fn split_at_commas(nodes: &[Node]) -> impl Iterator<Item = &[Node]> {
    nodes.split(|node| node.word() == ",")
}

/// Returns the form of a literal, or of an expression whose form doesn't depend on its arguments.
fn computed(nodes: &[Node]) -> Option<Form> {
    let is_integer = |node: &Node| node.word().parse::<u64>().is_ok();
    match nodes {
        [Node::Group(inner)] => computed(inner),
        [Node::Word(word)] if word == "current_timestamp" => Some(Form::SqliteText),
        [Node::Word(word)] if word == "current_date" => Some(Form::DateText),
        [Node::Word(word)] if word.starts_with('\'') => {
            Some(Form::of_text(word.trim_matches('\''))).filter(|form| *form != Form::Other)
        }
        [Node::Word(name), Node::Group(arguments)] => match &**name {
            "sum" | "total" | "avg" | "count" => Some(Form::Number),
            "strftime" => match arguments.first()?.word() {
                format if format.starts_with("'%Y-%m-%dT%H") || format.starts_with("'%FT%") => Some(Form::IsoText),
                format if format.starts_with("'%Y-%m-%d %H") || format.starts_with("'%F %") => Some(Form::SqliteText),
                _ => None,
            },
            _ => DATE_FUNCTIONS.iter().find(|(known, _)| known == name)?.1,
        },
        [seconds @ .., times, thousand] if seconds.len() <= 2 && (times.word(), thousand.word()) == ("*", "1000") => {
            (computed(seconds)? == Form::Seconds).then_some(Form::Milliseconds)
        }
        // An offset, as in `unixepoch() - 24 * 3600`, keeps the unit.
        _ => {
            let sign = nodes.iter().rposition(|node| ["+", "-"].contains(&node.word()))?;
            let is_constant = nodes[sign + 1..].iter().all(|node| is_integer(node) || node.word() == "*");
            computed(&nodes[..sign]).filter(|form| is_constant && matches!(form, Form::Seconds | Form::Milliseconds))
        }
    }
}

struct Finder<'a> {
    tables: &'a [Table],
    /// The tables that the statement names, each by its name and by its alias.
    named: Vec<(String, usize)>,
    /// The names after `as`, and the columns of common table expressions. Each may hide a column of a table.
    aliases: Vec<String>,
    uses: Vec<Use>,
}

impl Finder<'_> {
    fn table(&self, name: &Node) -> Option<usize> {
        self.tables.iter().position(|table| table.name.eq_ignore_ascii_case(&unquoted(name.word())))
    }

    fn column_of(&self, table: usize, name: &str) -> Option<ColumnId> {
        let index = self.tables[table].columns.iter().position(|it| it.name.eq_ignore_ascii_case(&unquoted(name)))?;
        Some(ColumnId(table, index))
    }

    fn find_names(&mut self, nodes: &[Node]) {
        for (at, node) in nodes.iter().enumerate() {
            let word = |offset: usize| unquoted(nodes.get(at + offset).map_or("", Node::word));
            match (node, self.table(node)) {
                // The column list in `with NAME (COLUMNS) as (…)`.
                (Node::Group(names), _) if word(1) == "as" && matches!(nodes.get(at + 2), Some(Node::Group(_))) => {
                    self.aliases.extend(names.iter().map(|name| unquoted(name.word())));
                }
                (Node::Group(inner), _) => self.find_names(inner),
                (_, Some(table)) => {
                    self.named.extend([word(0), word(if word(1) == "as" { 2 } else { 1 })].map(|name| (name, table)));
                }
                _ if node.word() == "as" => self.aliases.push(word(1)),
                _ => {}
            }
        }
    }

    /// Returns the column `name`, if only one table of the statement can be meant.
    fn column(&self, qualifier: Option<&str>, name: &str) -> Option<ColumnId> {
        let fits = |known: &str| match qualifier {
            Some("excluded") => true,
            Some(qualifier) => known == unquoted(qualifier),
            None => !self.aliases.iter().any(|alias| *alias == unquoted(name)),
        };
        let tables = self.named.iter().filter(|(known, _)| fits(known));
        let mut columns = tables.filter_map(|(_, table)| self.column_of(*table, name));
        let first = columns.next()?;
        columns.all(|other| other == first).then_some(first)
    }

    fn operand(&self, nodes: &[Node]) -> Operand {
        let column = match nodes {
            [Node::Parameter(index)] => return Operand::Parameter(*index),
            [Node::Group(inner)] => return self.operand(inner),
            [Node::Word(number), ..] if nodes.iter().all(|it| it.word() == "." || it.word().parse::<u64>().is_ok()) => {
                // A small number may be a year, which SQLite compares with a text column as a text.
                return Operand::Computed(if number.len() < 10 { Form::Digits } else { Form::Number });
            }
            [Node::Word(name)] if !name.starts_with('\'') => self.column(None, name),
            [Node::Word(table), dot, Node::Word(name)] if dot.word() == "." => self.column(Some(table), name),
            _ => None,
        };
        column.map(Operand::Column).or_else(|| computed(nodes).map(Operand::Computed)).unwrap_or(Operand::Unknown)
    }

    /// Adds the writes of `insert into TABLE [as ALIAS] [(COLUMNS)] …`.
    fn find_inserted(&mut self, nodes: &[Node]) -> Option<()> {
        let rest = &nodes[nodes.iter().position(|node| node.word() == "into")? + 1..];
        let table = self.table(rest.first()?)?;
        let rest = rest.get(if rest.get(1)?.word() == "as" { 3 } else { 1 }..)?;
        let columns = &self.tables[table].columns;
        let all = (0..columns.len()).filter(|at| !columns[*at].is_generated).map(|at| ColumnId(table, at));
        let (listed, rest): (Vec<_>, _) = match rest {
            [Node::Group(names), rest @ ..] => {
                let ids = split_at_commas(names).map(|name| self.column_of(table, name.first()?.word()));
                (ids.collect::<Option<_>>()?, rest)
            }
            _ if rest.first()?.word() == "default" => (Vec::new(), rest),
            _ => (all.clone().collect(), rest),
        };
        for omitted in all.filter(|id| !listed.contains(id)) {
            let default = omitted.column(self.tables).default.as_deref().and_then(form_of_expression);
            self.uses.push(Use::Write(omitted, default.map_or(Operand::Unknown, Operand::Computed)));
        }
        // The values of `insert … select` stay unknown.
        self.uses.extend(listed.iter().map(|id| Use::Write(*id, Operand::Unknown)));
        let (_, rows) = rest.split_first().filter(|(first, _)| first.word() == "values")?;
        for row in rows.iter().take_while(|node| matches!(node, Node::Group(_)) || node.word() == ",") {
            let Node::Group(values) = row else { continue };
            for (id, value) in listed.iter().zip(split_at_commas(values)) {
                self.uses.push(Use::Write(*id, self.operand(value)));
            }
        }
        Some(())
    }

    /// Adds the uses in one level of parentheses, and in the levels within it.
    fn visit(&mut self, nodes: &[Node]) {
        let is_comparison = |word: &str| ORDERINGS.contains(&word) || EQUALITIES.contains(&word);
        let ends_operand = |word: &str| is_comparison(word) || CLAUSES.contains(&word) || SEPARATORS.contains(&word);
        // `operands[i]` stands between the separators `before(i)` and `before(i + 1)`.
        let separators = Vec::from_iter(nodes.iter().map(Node::word).filter(|word| ends_operand(word)));
        let before = |at: usize| at.checked_sub(1).and_then(|at| separators.get(at).copied()).unwrap_or("");
        let operands = Vec::from_iter(nodes.split(|node| ends_operand(node.word())).map(|it| self.operand(it)));
        let mut clause = "";
        for (at, &operand) in operands.iter().enumerate() {
            let (previous, next) = (before(at), before(at + 1));
            clause = if CLAUSES.contains(&previous) { previous } else { clause };
            // In `a = b < c`, the operand of `=` is the result of `<`.
            let is_chained = |at: usize| is_comparison(before(at + 1)) || ["is", "in"].contains(&before(at + 1));
            let right = |at: usize| if is_chained(at) { Operand::Unknown } else { operands[at] };
            match (clause, previous, next, operand) {
                ("set", "set" | ",", "=", Operand::Column(id)) => self.uses.push(Use::Write(id, right(at + 1))),
                (_, _, "between", _) if before(at + 2) == "and" => {
                    let compare = |at| Use::Compare { operands: [operand, right(at)], is_ordering: true };
                    self.uses.extend([at + 1, at + 2].map(compare));
                }
                _ if ORDERINGS.contains(&next) || EQUALITIES.contains(&next) && !is_comparison(previous) => {
                    let is_ordering = ORDERINGS.contains(&next);
                    self.uses.push(Use::Compare { operands: [operand, right(at + 1)], is_ordering });
                }
                ("order", "by" | ",", _, _) if !is_chained(at) => self.uses.push(Use::Sort(operand)),
                _ => {}
            }
        }
        for (at, node) in nodes.iter().enumerate() {
            if let Node::Group(inner) = node {
                self.visit_call(at.checked_sub(1).map_or("", |at| nodes[at].word()), inner);
                self.visit(inner);
            }
        }
    }

    fn visit_call(&mut self, function: &str, arguments: &[Node]) {
        let argument = |at| split_at_commas(arguments).nth(at).map_or(Operand::Unknown, |it| self.operand(it));
        let used = match function {
            "min" | "max" => Use::Sort(argument(0)),
            "strftime" => Use::ReadAsDate(argument(1)),
            _ if DATE_FUNCTIONS.iter().any(|(name, _)| *name == function) => Use::ReadAsDate(argument(0)),
            _ => return,
        };
        self.uses.push(used);
    }
}
