//! An in-memory history of the last hour's metrics, so that `replicator metrics` and the console work without
//! Prometheus.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use replicator_proto::replicator::v1 as pb;

use super::Monitored;

/// Interval between two samples.
const INTERVAL: Duration = Duration::from_secs(10);
/// Number of samples in an hour. All series together take about 1 MB.
const SAMPLES_MAX: usize = 360;

/// The samples of a node's metrics. Clones share them.
#[derive(Clone, Default)]
pub(in super::super) struct MetricsHistory(Arc<Mutex<Samples>>);

#[derive(Default)]
struct Samples {
    /// The sample times, in microseconds since the Unix epoch, oldest first.
    times_us: VecDeque<i64>,
    /// For each series (a metric's name and labels), one value per element of `times_us`. NaN marks a missing value.
    series: BTreeMap<String, VecDeque<f64>>,
}

impl MetricsHistory {
    /// Samples the metrics every [`INTERVAL`]. Never ends.
    pub(in super::super) async fn record(self, monitored: Arc<Monitored>) {
        loop {
            let (now_us, page) = (monitored.node.environment.clock.now_us(), monitored.page());
            self.0.lock().unwrap_or_else(PoisonError::into_inner).add(now_us, &page);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns the samples since `from_us`.
    pub(in super::super) fn since(&self, from_us: i64) -> pb::ListMetricsResponse {
        let Samples { times_us, series } = &*self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = times_us.iter().position(|time_us| *time_us >= from_us).unwrap_or(times_us.len());
        let series = series.iter().map(|(name, values)| {
            assert_eq!(values.len(), times_us.len(), "the series {name} must have one value per sample");
            pb::MetricSeries { name: name.clone(), values: values.range(first..).copied().collect() }
        });
        pb::ListMetricsResponse { times_us: times_us.range(first..).copied().collect(), series: series.collect() }
    }
}

impl Samples {
    /// Parses `page`, in the Prometheus text format, and appends it as a sample. Evicts the oldest sample beyond
    /// `SAMPLES_MAX`, and any series with no value left.
    fn add(&mut self, now_us: i64, page: &str) {
        let earlier = self.times_us.len();
        assert!(earlier <= SAMPLES_MAX, "the history has {earlier} samples, of {SAMPLES_MAX}");
        self.times_us.push_back(now_us);
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((name, Ok(value))) = line.rsplit_once(' ').map(|(name, value)| (name, value.parse::<f64>()))
            else {
                continue;
            };
            match self.series.get_mut(name) {
                Some(values) => values.push_back(value),
                None => {
                    let values = std::iter::repeat_n(f64::NAN, earlier).chain([value]);
                    self.series.insert(name.to_owned(), values.collect());
                }
            }
        }
        let is_full = earlier == SAMPLES_MAX;
        if is_full {
            self.times_us.pop_front();
        }
        self.series.retain(|_, values| {
            values.resize(earlier + 1, f64::NAN);
            if is_full {
                values.pop_front();
            }
            values.iter().any(|value| !value.is_nan())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_that_begin_or_end_have_gaps() {
        let history = MetricsHistory::default();
        let add = |at, page: &str| history.0.lock().unwrap().add(at, page);
        add(10, "# HELP a Apples.\na{node=\"n 1\"} 1\nb 2\n");
        add(20, "a{node=\"n 1\"} 3\nc 0.5\n");
        let told = history.since(0);
        let series: Vec<_> = told.series.iter().map(|series| (&*series.name, format!("{:?}", series.values))).collect();
        let expected = [("a{node=\"n 1\"}", "[1.0, 3.0]"), ("b", "[2.0, NaN]"), ("c", "[NaN, 0.5]")];
        assert_eq!(series, expected.map(|(name, values)| (name, values.to_owned())));
        assert_eq!((history.since(11).times_us, history.since(21).times_us), (vec![20], vec![]));
    }

    #[test]
    fn samples_older_than_an_hour_are_dropped() {
        let mut samples = Samples::default();
        samples.add(0, "old 1\n");
        for at in 1..=SAMPLES_MAX as i64 {
            samples.add(at, "new 1\n");
        }
        assert_eq!((samples.times_us.len(), samples.times_us[0]), (SAMPLES_MAX, 1));
        assert_eq!(
            samples.series.iter().map(|(name, values)| (&**name, values.len())).collect::<Vec<_>>(),
            [("new", 360)]
        );
    }
}
