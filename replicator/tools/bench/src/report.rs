//! The report of a throughput measurement.

use anstyle::AnsiColor;
use replicator_cli::{
    Failure,
    output::{self, Format},
};
use serde_json::{Value, json};

use crate::{host::HostInfo, load::LoadMeasurement};

pub(crate) struct Report {
    pub(crate) machine: HostInfo,
    /// Human-readable description of the benchmark's settings.
    pub(crate) about: String,
    pub(crate) settings: Value,
    pub(crate) notes: Vec<String>,
    pub(crate) runs: Vec<LoadMeasurement>,
}

impl Report {
    pub(crate) fn print(&self, format: Format) -> Result<(), Failure> {
        output::print(format, self.json(), || self.text())
    }

    fn text(&self) -> String {
        let columns = [
            "clients",
            "seconds",
            "requests/s",
            "p50 us",
            "p99 us",
            "max us",
            "server cpu s",
            "client cpu s",
            "errors",
        ];
        let mut table = output::table(&columns);
        let cpu = |seconds: Option<f64>| seconds.map_or_else(|| "-".to_owned(), |seconds| format!("{seconds:.2}"));
        for run in &self.runs {
            table.add_row([
                run.clients.to_string(),
                run.seconds.to_string(),
                format!("{:.0}", run.requests_per_sec()),
                run.latency_us.value_at_quantile(0.5).to_string(),
                run.latency_us.value_at_quantile(0.99).to_string(),
                run.latency_us.max().to_string(),
                cpu(run.server_cpu_seconds),
                cpu(run.client_cpu_seconds),
                run.errors.to_string(),
            ]);
        }
        let mut text = head(&self.machine, &self.about, &self.notes) + &output::table_text(&mut table);
        text.extend(self.runs.iter().filter_map(describe_threads));
        for run in self.runs.iter().filter(|run| run.errors > 0) {
            let colour = output::paint(if run.latency_us.is_empty() { AnsiColor::Red } else { AnsiColor::Yellow });
            let what = output::count(usize::try_from(run.errors).unwrap_or(usize::MAX), "error");
            let first = run.first_error.as_deref().unwrap_or_default();
            text += &format!("{colour}{what}{colour:#} with {} clients; the first: {first}\n", run.clients);
        }
        text
    }

    /// Returns the report as JSON. If there is only one load, its fields are also on the top level.
    fn json(&self) -> Value {
        let runs: Vec<Value> = self.runs.iter().map(|run| self.run_json(run)).collect();
        let mut value = match runs.as_slice() {
            [single] => single.clone(),
            _ => self.settings.clone(),
        };
        value["machine"] = self.machine.json();
        value["notes"] = json!(self.notes);
        value["runs"] = json!(runs);
        value
    }

    fn run_json(&self, run: &LoadMeasurement) -> Value {
        let mut value = self.settings.clone();
        value["clients"] = json!(run.clients);
        value["seconds"] = json!(run.seconds);
        value["requests"] = json!(run.latency_us.len());
        value["requests_per_sec"] = json!(run.requests_per_sec().round());
        value["p50_us"] = json!(run.latency_us.value_at_quantile(0.5));
        value["p99_us"] = json!(run.latency_us.value_at_quantile(0.99));
        value["max_us"] = json!(run.latency_us.max());
        value["server_cpu_seconds"] = json!(hundredths(run.server_cpu_seconds));
        value["client_cpu_seconds"] = json!(hundredths(run.client_cpu_seconds));
        value["primary_cpu_us"] = json!(run.primary_threads.us_each(run.latency_us.len()));
        value["busiest_thread_requests_per_sec"] =
            json!(run.primary_threads.rate_max(run.latency_us.len()).map(f64::round));
        value["errors"] = json!(run.errors);
        value["first_error"] = json!(run.first_error);
        value
    }
}

/// Formats a report's header: the host, the experiment's description, and notes.
pub fn head(machine: &HostInfo, about: &str, notes: &[String]) -> String {
    let notes = output::remarks(notes.iter().map(|note| ("note", note)));
    format!("{machine}\n{about}\n{notes}")
}

/// Formats the per-request CPU time of the primary's threads, if it was measured.
fn describe_threads(run: &LoadMeasurement) -> Option<String> {
    let (threads, requests) = (&run.primary_threads, run.latency_us.len());
    let (rate, clients) = (threads.rate_max(requests)?, output::count(run.clients, "client"));
    let times = Vec::from_iter(threads.us_each(requests).iter().map(|(name, us)| format!("{name} {us:.1}"))).join(", ");
    Some(format!("{clients}: the primary's threads take {times} us for a request; the busiest allows {rate:.0}/s\n"))
}

/// Rounds CPU seconds to hundredths, the resolution at which the kernel counts them.
fn hundredths(seconds: Option<f64>) -> Option<f64> {
    seconds.map(|seconds| (seconds * 100.0).round() / 100.0)
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::*;

    fn measured(clients: usize) -> LoadMeasurement {
        let mut latency_us = Histogram::new(3).unwrap();
        for us in 1..=1000 {
            latency_us.record(us).unwrap();
        }
        LoadMeasurement {
            clients,
            latency_us,
            seconds: 2.0,
            errors: 0,
            first_error: None,
            server_cpu_seconds: Some(1.5),
            client_cpu_seconds: None,
            primary_threads: Default::default(),
        }
    }

    fn report(runs: Vec<LoadMeasurement>) -> Value {
        let report = Report {
            machine: HostInfo::here(None),
            about: String::new(),
            settings: json!({ "transport": "ExecuteStream", "client_threads": 1 }),
            notes: Vec::new(),
            runs,
        };
        report.json()
    }

    #[test]
    fn single_load_is_on_the_top_level_too() {
        let value = report(vec![measured(8)]);
        assert_eq!(value["requests_per_sec"], 500.0);
        assert_eq!((&value["p50_us"], &value["p99_us"], &value["max_us"]), (&json!(500), &json!(990), &json!(1000)));
        assert_eq!((&value["server_cpu_seconds"], &value["client_cpu_seconds"]), (&json!(1.5), &Value::Null));
        assert_eq!((&value["runs"][0]["clients"], &value["client_threads"]), (&json!(8), &json!(1)));
    }

    #[test]
    fn several_loads_are_only_in_runs() {
        let value = report(vec![measured(1), measured(64)]);
        assert_eq!(value["runs"][1]["clients"], 64);
        assert_eq!(value["clients"], Value::Null);
        assert_eq!(value["transport"], "ExecuteStream");
    }
}
