//! A writer for the Prometheus text format.

use std::fmt::Write as _;

use replicator_node::{LATENCY_BOUNDS_US, LatencyHistogram};

/// A page of metrics being written. Names get the prefix `replicator_`, unless they begin with `process_`.
#[derive(Default)]
pub(super) struct MetricsText(pub(super) String);

/// Prefix of the metrics that Prometheus's own clients export for every process.
const PROCESS: &str = "process_";

fn prefixed(name: &str) -> String {
    if name.starts_with(PROCESS) { name.to_owned() } else { format!("replicator_{name}") }
}

impl MetricsText {
    /// Writes a metric's `# HELP` and `# TYPE` lines. Its samples must follow directly.
    pub(super) fn head(&mut self, name: &str, kind: &str, help: &str) {
        let name = prefixed(name);
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        let escaped = |text: &str| text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
        let labels: Vec<String> = labels.iter().map(|(key, text)| format!("{key}=\"{}\"", escaped(text))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let _ = writeln!(self.0, "{}{labels} {value}", prefixed(name));
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.optional_gauge(name, help, Some(value));
    }

    /// Writes a gauge's header, and its sample if there is a `value`.
    pub(super) fn optional_gauge(&mut self, name: &str, help: &str, value: Option<f64>) {
        self.head(name, "gauge", help);
        if let Some(value) = value {
            self.sample(name, &[], value);
        }
    }

    /// Writes a gauge with the value 0 or 1.
    pub(super) fn flag(&mut self, name: &str, help: &str, is_set: bool) {
        self.gauge(name, help, f64::from(u8::from(is_set)));
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, "counter", help);
        self.sample(name, &[], value as f64);
    }

    /// Writes a metric with one sample for each value of `label`.
    pub(super) fn by_label<'a>(
        &mut self,
        (name, kind): (&str, &str),
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, f64)>,
    ) {
        self.head(name, kind, help);
        for (text, value) in values {
            self.sample(name, &[(label, text)], value);
        }
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, parts: &[(&str, LatencyHistogram)]) {
        self.head(name, "histogram", help);
        for &(part, latency) in parts {
            let mut count = 0;
            for (n, bound) in latency.counts.iter().zip(LATENCY_BOUNDS_US.map(Some).into_iter().chain([None])) {
                count += n;
                let bound = bound.map_or_else(|| "+Inf".to_owned(), |us| (us as f64 / 1e6).to_string());
                self.sample(&format!("{name}_bucket"), &[("part", part), ("le", &bound)], count as f64);
            }
            self.sample(&format!("{name}_sum"), &[("part", part)], latency.sum.as_secs_f64());
            self.sample(&format!("{name}_count"), &[("part", part)], count as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn metrics_have_the_prometheus_text_format() {
        let mut page = MetricsText::default();
        page.head("info", "gauge", "Who.");
        page.sample("info", &[("node", "a\"b\\c\nd"), ("mode", "chain")], 1.0);
        page.counter("traps_total", "Traps.", 3);
        page.gauge("process_start_time_seconds", "Start.", 1_800_000_000.5);
        let mut latency = LatencyHistogram::default();
        latency.counts[1] = 2;
        latency.sum = Duration::from_micros(900);
        page.histogram("took_seconds", "Took.", &[("a", latency), ("b", LatencyHistogram::default())]);
        let expected = "# HELP replicator_info Who.\n# TYPE replicator_info gauge\nreplicator_info{node=\"a\\\"b\\\\c\\nd\",mode=\"chain\"} 1\n\
                        # HELP replicator_traps_total Traps.\n# TYPE replicator_traps_total counter\nreplicator_traps_total 3\n\
                        # HELP process_start_time_seconds Start.\n# TYPE process_start_time_seconds gauge\nprocess_start_time_seconds 1800000000.5\n";
        assert!(page.0.starts_with(expected), "{}", page.0);
        for line in [
            "replicator_took_seconds_bucket{part=\"a\",le=\"0.00025\"} 0",
            "replicator_took_seconds_bucket{part=\"a\",le=\"0.0005\"} 2",
            "replicator_took_seconds_bucket{part=\"a\",le=\"+Inf\"} 2",
            "replicator_took_seconds_sum{part=\"a\"} 0.0009",
            "replicator_took_seconds_count{part=\"b\"} 0",
        ] {
            assert!(page.0.lines().any(|told| told == line), "{line} is not in {}", page.0);
        }
    }
}
