//! The results of `laboratory distance`: a table for each part, with a column for each system.

use std::{io, path::Path, time::Duration};

use replicator_bench::{host::HostInfo, report::head};
use replicator_cli::{
    Failure,
    output::{self, Format},
};
use serde_json::{Value, json};

use crate::bench::comparison::{median, short};

const ABOUT: &str = "three nodes behind a relay; unary calls of 128 bytes at the primary; medians of the rounds";

pub(super) struct Figures {
    machine: HostInfo,
    format: Format,
    notes: Vec<String>,
    figures: Vec<Figure>,
    /// Number of `figures` that `print_part` has already printed.
    printed: usize,
}

/// One cell of a table, with a value for each round.
struct Figure {
    row: Row,
    system: &'static str,
    values: Vec<f64>,
}

#[derive(PartialEq)]
struct Row {
    round_trip: Duration,
    what: String,
    /// The unit, or an empty string for a plain count.
    unit: &'static str,
}

impl Figures {
    pub(super) fn new(data_dir: &Path, format: Format) -> Self {
        Self { machine: HostInfo::here(Some(data_dir)), format, notes: Vec::new(), figures: Vec::new(), printed: 0 }
    }

    pub(super) fn add(
        &mut self,
        system: &'static str,
        round_trip: Duration,
        what: &str,
        unit: &'static str,
        value: f64,
    ) {
        let row = Row { round_trip, what: what.to_owned(), unit };
        match self.figures[self.printed..].iter_mut().find(|figure| figure.row == row && figure.system == system) {
            Some(figure) => figure.values.push(value),
            None => self.figures.push(Figure { row, system, values: vec![value] }),
        }
    }

    pub(super) fn note(&mut self, note: String) {
        output::print_remark(self.format, &note);
        self.notes.push(note);
    }

    /// Prints the metrics added since the last call. In JSON mode they go to stderr, because stdout gets a single
    /// document at the end.
    pub(super) fn print_part(&mut self) -> io::Result<()> {
        let first = std::mem::replace(&mut self.printed, self.figures.len());
        let part = &self.figures[first..];
        if self.format == Format::Json {
            part.iter().for_each(|figure| output::print_stderr(json!({ "figure": figure.json() })));
            return Ok(());
        }
        let before = if first == 0 { head(&self.machine, ABOUT, &self.machine.warnings()) } else { "\n".to_owned() };
        output::print_text(before + &table(part))
    }

    pub(super) fn finish(self) -> Result<(), Failure> {
        if self.format == Format::Table {
            return Ok(());
        }
        let figures: Vec<Value> = self.figures.iter().map(Figure::json).collect();
        let notes = [self.machine.warnings(), self.notes].concat();
        let document = json!({ "machine": self.machine.json(), "about": ABOUT, "notes": notes, "figures": figures });
        output::print(self.format, document, String::new)
    }
}

impl Figure {
    fn text(&self) -> String {
        match (median(&self.values), self.row.unit) {
            (count, "") => count.to_string(),
            (value, unit) => format!("{} {unit}", short(value)),
        }
    }

    fn json(&self) -> Value {
        json!({
            "system": self.system,
            "round_trip_ms": self.row.round_trip.as_millis() as u64,
            "what": self.row.what,
            "unit": self.row.unit,
            "median": median(&self.values),
            "values": self.values,
        })
    }
}

/// Formats metrics as a table with a column per system. Every row must have the same systems in the same order.
fn table(figures: &[Figure]) -> String {
    let Some(first) = figures.first() else { return String::new() };
    let systems = figures.iter().filter(|figure| figure.row == first.row).map(|figure| figure.system);
    let mut table = output::table(&["round trip", "figure"].into_iter().chain(systems).collect::<Vec<_>>());
    for Figure { row, .. } in figures.iter().filter(|figure| figure.system == first.system) {
        let mut cells = vec![format!("{} ms", row.round_trip.as_millis()), row.what.clone()];
        cells.extend(figures.iter().filter(|figure| figure.row == *row).map(Figure::text));
        table.add_row(cells);
    }
    output::table_text(&mut table)
}
