//! The results of a benchmark. Loads are compared with the first load, and *figures* (single
//! metrics) with references, such as another system or the raw disk.

use std::{io, time::Duration};

use anstyle::AnsiColor;
use replicator_bench::{host::HostInfo, load::LoadMeasurement, report::head};
use replicator_cli::{
    Failure,
    output::{self, Format},
};
use replicator_cluster::Cluster;
use serde_json::{Value, json};

/// Unit of throughput metrics: requests per second.
pub(super) const RATE: &str = "/s";

/// A load's metrics as `(name, unit, value)`. Every run of a load yields the same names in the same order.
pub(super) type Figures = Vec<(String, &'static str, f64)>;

pub(super) struct Comparison {
    machine: HostInfo,
    /// Describes the experiment.
    pub(super) about: String,
    pub(super) notes: Vec<String>,
    /// The loads in the order of their first run. Each is compared with the first load, round by round.
    loads: Vec<Loads>,
    figures: Vec<Figure>,
    /// How many of `figures` [`Comparison::print_ready`] has printed.
    printed: usize,
}

/// The runs of one load, one per round.
struct Loads {
    what: String,
    runs: Vec<LoadMeasurement>,
}

/// A named metric, with one value per run.
pub(super) struct Figure {
    what: String,
    unit: &'static str,
    values: Vec<f64>,
    references: Vec<Reference>,
}

/// A baseline that a metric is compared with, such as another system or a plain file copy.
struct Reference {
    what: &'static str,
    /// The metric's own value in each run in which the reference was measured. Parallel to `values`.
    figure_values: Vec<f64>,
    /// The reference's value for each run.
    values: Vec<f64>,
}

impl Figure {
    /// Records `value` for the reference `what`, paired with this metric's latest value.
    pub(super) fn add_reference(&mut self, what: &'static str, value: f64) {
        let index = self.references.iter().position(|reference| reference.what == what).unwrap_or_else(|| {
            self.references.push(Reference { what, figure_values: Vec::new(), values: Vec::new() });
            self.references.len() - 1
        });
        self.references[index].figure_values.extend(self.values.last());
        self.references[index].values.push(value);
    }

    /// Returns a table row for each reference, or one row if there is none. Only the first row names the metric.
    fn rows(&self) -> Vec<[String; 6]> {
        let mut rows = vec![<[String; 6]>::default(); self.references.len().max(1)];
        rows[0][0].clone_from(&self.what);
        rows[0][1] = format!("{} {}", short(median(&self.values)), self.unit);
        rows[0][2] = short(greatest(&self.values));
        for (row, reference) in rows.iter_mut().zip(&self.references) {
            reference.what.clone_into(&mut row[3]);
            row[4] = format!("{} {}", short(median(&reference.values)), self.unit);
            row[5] = format!("{:.2}", median(&reference.ratios()));
        }
        rows
    }

    /// Returns an object for each reference, or one object if there is none.
    fn json(&self) -> Vec<Value> {
        let object = |values: &[f64], reference: Option<&Reference>| {
            json!({
                "what": self.what,
                "unit": self.unit,
                "median": median(values),
                "values": values,
                "compared_with": reference.map(|reference| reference.what),
                "compared_values": reference.map(|reference| &reference.values),
                "ratio": reference.map(|reference| median(&reference.ratios())),
            })
        };
        if self.references.is_empty() {
            return vec![object(&self.values, None)];
        }
        self.references.iter().map(|reference| object(&reference.figure_values, Some(reference))).collect()
    }
}

impl Reference {
    /// Returns `metric / reference` for each run.
    fn ratios(&self) -> Vec<f64> {
        self.figure_values.iter().zip(&self.values).map(|(figure, value)| figure / value).collect()
    }
}

impl Loads {
    fn each(&self, of: impl Fn(&LoadMeasurement) -> f64) -> Vec<f64> {
        self.runs.iter().map(of).collect()
    }

    fn quantile(&self, quantile: f64) -> Vec<f64> {
        self.each(|run| run.latency_us.value_at_quantile(quantile) as f64)
    }

    fn errors(&self) -> u64 {
        self.runs.iter().map(|run| run.errors).sum()
    }

    fn first_error(&self) -> Option<&str> {
        self.runs.iter().find_map(|run| run.first_error.as_deref())
    }
}

impl Comparison {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let machine = HostInfo::here(Some(cluster.dir()));
        let notes = machine.warnings();
        Self { machine, about: String::new(), notes, loads: Vec::new(), figures: Vec::new(), printed: 0 }
    }

    /// Records a run of the load named `what`.
    pub(super) fn load(&mut self, what: impl Into<String>, run: LoadMeasurement) {
        let what = what.into();
        match self.loads.iter_mut().find(|loads| loads.what == what) {
            Some(loads) => loads.runs.push(run),
            None => self.loads.push(Loads { what, runs: vec![run] }),
        }
    }

    /// Appends `value` to the metric named `what`, creating the metric if needed.
    pub(super) fn figure(&mut self, what: impl Into<String>, unit: &'static str, value: f64) -> &mut Figure {
        let what = what.into();
        let at = self.figures.iter().position(|figure| figure.what == what).unwrap_or_else(|| {
            self.figures.push(Figure { what, unit, values: Vec::new(), references: Vec::new() });
            self.figures.len() - 1
        });
        let figure = &mut self.figures[at];
        figure.values.push(value);
        figure
    }

    /// Records one round's figures, with those of the `baseline` as their references. `baseline` may be empty.
    pub(super) fn add_round(&mut self, ours: Figures, baseline: &Figures) {
        self.add_round_beside(ours, &[("baseline", baseline.clone())]);
    }

    /// Like [`Comparison::add_round`], with the name and the figures of each of the `others` systems.
    pub(super) fn add_round_beside(&mut self, ours: Figures, others: &[(&'static str, Figures)]) {
        for (index, (what, unit, value)) in ours.into_iter().enumerate() {
            let figure = self.figure(what, unit, value);
            for (name, theirs) in others {
                theirs.get(index).into_iter().for_each(|(.., value)| figure.add_reference(name, *value));
            }
        }
    }

    pub(super) fn print(&self, format: Format) -> Result<(), Failure> {
        output::print(format, self.json(), || self.text())
    }

    /// Prints the metrics added since the last call, which must be complete. In JSON mode they go to stderr, one per
    /// line, because stdout gets a single document at the end.
    pub(super) fn print_ready(&mut self, format: Format) -> io::Result<()> {
        let first = std::mem::replace(&mut self.printed, self.figures.len());
        let ready = &self.figures[first..];
        match format {
            Format::Table if first == 0 => output::print_text(self.head() + &figures_table(ready)),
            Format::Table => output::print_text(format_args!("\n{}", figures_table(ready))),
            Format::Json => {
                ready.iter().flat_map(Figure::json).for_each(|row| output::print_stderr(json!({ "figure": row })));
                Ok(())
            }
        }
    }

    fn head(&self) -> String {
        head(&self.machine, &self.about, &self.notes)
    }

    /// Returns, for each round, the p99 latency of `loads` divided by the first load's p99.
    fn p99_ratios(&self, loads: &Loads) -> Vec<f64> {
        let first = self.loads.first().map(|first| first.quantile(0.99)).unwrap_or_default();
        loads.quantile(0.99).iter().zip(first).map(|(own, first)| own / first).collect()
    }

    fn text(&self) -> String {
        let mut text = self.head();
        if !self.loads.is_empty() {
            let head = ["load", "requests/s", "p50 us", "p99 us", "max us", "errors", "p99, times", "of each round"];
            let mut table = output::table(&head);
            for loads in &self.loads {
                let ratios = self.p99_ratios(loads);
                table.add_row([
                    loads.what.clone(),
                    format!("{:.0}", median(&loads.each(LoadMeasurement::requests_per_sec))),
                    format!("{:.0}", median(&loads.quantile(0.5))),
                    format!("{:.0}", median(&loads.quantile(0.99))),
                    format!("{:.0}", greatest(&loads.quantile(1.0))),
                    loads.errors().to_string(),
                    format!("{:.2}", median(&ratios)),
                    ratios.iter().map(|ratio| format!("{ratio:.2}")).collect::<Vec<_>>().join(" "),
                ]);
            }
            text += &output::table_text(&mut table);
            for loads in &self.loads {
                if let Some(error) = loads.first_error() {
                    let yellow = output::paint(AnsiColor::Yellow);
                    text += &format!("{yellow}errors{yellow:#} of {}; the first: {error}\n", loads.what);
                }
            }
        }
        if !self.figures.is_empty() {
            text += &figures_table(&self.figures);
        }
        text
    }

    pub(super) fn json(&self) -> Value {
        let loads = self.loads.iter().map(|loads| {
            json!({
                "what": loads.what,
                "clients": loads.runs.first().map(|run| run.clients),
                "requests_per_sec": median(&loads.each(LoadMeasurement::requests_per_sec)).round(),
                "p50_us": median(&loads.quantile(0.5)),
                "p99_us": median(&loads.quantile(0.99)),
                "max_us": greatest(&loads.quantile(1.0)),
                "errors": loads.errors(),
                "first_error": loads.first_error(),
                "p99_ratio": median(&self.p99_ratios(loads)),
                "p99_ratios": self.p99_ratios(loads),
            })
        });
        json!({
            "machine": self.machine.json(),
            "machine_text": self.machine.to_string(),
            "about": self.about,
            "notes": self.notes,
            "loads": loads.collect::<Vec<_>>(),
            "figures": self.figures.iter().flat_map(Figure::json).collect::<Vec<_>>(),
        })
    }
}

/// Returns a quantile of some durations, in milliseconds. 0 if there are none.
pub(super) fn quantile_ms(mut times: Vec<Duration>, quantile: f64) -> f64 {
    times.sort_unstable();
    let index = ((times.len() as f64 * quantile).ceil() as usize).saturating_sub(1);
    times.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e3)
}

fn figures_table(figures: &[Figure]) -> String {
    let mut table = output::table(&["figure", "median", "greatest", "compared with", "median", "times"]);
    for row in figures.iter().flat_map(Figure::rows) {
        table.add_row(row);
    }
    output::table_text(&mut table)
}

/// The median, or 0 if there are no values.
pub(super) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => 0.0,
        even if even.is_multiple_of(2) => f64::midpoint(values[middle - 1], values[middle]),
        _ => values[middle],
    }
}

pub(super) fn greatest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

/// Formats `value` with two decimals, or with none from 100 up.
pub(super) fn short(value: f64) -> String {
    if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::*;

    fn load(us: u64) -> LoadMeasurement {
        let mut latency_us = Histogram::new(3).unwrap();
        latency_us.record_n(us, 100).unwrap();
        LoadMeasurement {
            clients: 8,
            latency_us,
            seconds: 2.0,
            errors: 0,
            first_error: None,
            server_cpu_seconds: None,
            client_cpu_seconds: None,
            primary_threads: Default::default(),
        }
    }

    #[test]
    fn loads_are_compared_round_by_round() {
        // The machine was three times as slow in the second round, which must not affect the ratios.
        let mut comparison = Comparison {
            machine: HostInfo::here(None),
            about: String::new(),
            notes: Vec::new(),
            loads: Vec::new(),
            figures: Vec::new(),
            printed: 0,
        };
        for (without, with) in [(100, 200), (300, 600), (100, 150)] {
            comparison.load("without", load(without));
            comparison.load("with", load(with));
        }
        for value in [5.0, 9.0] {
            comparison.figure("write", "MB/s", value).add_reference("a plain one", 10.0);
        }
        comparison.figure("write", "MB/s", 12.0).add_reference("another one", 3.0);
        let json = comparison.json();
        assert_eq!((&json["loads"][0]["p99_ratio"], &json["loads"][1]["p99_ratio"]), (&json!(1.0), &json!(2.0)));
        assert_eq!((&json["loads"][1]["p99_us"], &json["loads"][1]["max_us"]), (&json!(200.0), &json!(600.0)));
        assert_eq!(json["loads"][0]["requests_per_sec"], 50.0);
        assert_eq!((&json["figures"][0]["ratio"], &json["figures"][1]["ratio"]), (&json!(0.7), &json!(4.0)));
        let rows = comparison.figures[0].rows();
        assert_eq!(rows[0], ["write", "9.00 MB/s", "12.00", "a plain one", "10.00 MB/s", "0.70"]);
        assert_eq!(rows[1], ["", "", "", "another one", "3.00 MB/s", "4.00"]);
    }

    #[test]
    fn median_of_few_values() {
        assert_eq!((median(&[]), median(&[3.0]), median(&[9.0, 1.0, 2.0]), median(&[1.0, 2.0])), (0.0, 3.0, 2.0, 1.5));
    }
}
