//! Captures the metrics that all managers and transports record on the test's thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, LocalRecorderGuard,
    Metadata, Recorder, SharedString, Unit,
};

use crate::lock;

/// Every value of a series, in order. For a counter, these are the running totals.
#[derive(Debug, Default)]
struct Series(Mutex<Vec<f64>>);

impl Series {
    fn values(&self) -> Vec<f64> {
        lock(&self.0).clone()
    }

    fn push(&self, next: impl FnOnce(f64) -> f64) {
        let mut values = lock(&self.0);
        let last = values.last().copied().unwrap_or_default();
        values.push(next(last));
    }
}

impl CounterFn for Series {
    fn increment(&self, value: u64) {
        self.push(|last| last + value as f64);
    }

    fn absolute(&self, value: u64) {
        self.push(|_| value as f64);
    }
}

impl GaugeFn for Series {
    fn increment(&self, value: f64) {
        self.push(|last| last + value);
    }

    fn decrement(&self, value: f64) {
        self.push(|last| last - value);
    }

    fn set(&self, value: f64) {
        self.push(|_| value);
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        self.push(|_| value);
    }
}

/// A metric name and its label names.
type Labels = (String, Vec<String>);

/// Series by name and labels. Clones share the same data.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    series: Arc<Mutex<BTreeMap<String, Arc<Series>>>>,
    labels: Arc<Mutex<BTreeSet<Labels>>>,
}

impl Recorded {
    /// Starts recording this thread's metrics, and forgets those that were recorded before.
    pub fn restart() -> Self {
        thread_local! {
            static CURRENT: (Recorded, LocalRecorderGuard<'static>) = {
                // The recorder is leaked so that it outlives the test's thread.
                let recorder: &Recorded = Box::leak(Box::default());
                (recorder.clone(), metrics::set_default_local_recorder(recorder))
            };
        }
        let recorded = CURRENT.with(|(recorded, _)| recorded.clone());
        lock(&recorded.series).clear();
        recorded
    }

    /// Returns all values of a series, given as `name{label=value,...}`.
    pub fn values(&self, series: &str) -> Vec<f64> {
        let all = lock(&self.series);
        all.get(series)
            .map_or_else(Vec::new, |series| series.values())
    }

    /// Returns the last value of a series, or 0 if it has none.
    pub fn last(&self, series: &str) -> f64 {
        self.values(series).last().copied().unwrap_or_default()
    }

    /// Returns the series that have the label, given as `label=value`.
    pub fn with_label(&self, label: &str) -> Vec<String> {
        let all = lock(&self.series);
        all.keys()
            .filter(|series| series.split(['{', ',', '}']).any(|part| part == label))
            .cloned()
            .collect()
    }

    /// Returns the metric name and label names of every recorded series.
    pub fn labels(&self) -> BTreeSet<(String, Vec<String>)> {
        lock(&self.labels).clone()
    }

    fn of(&self, key: &Key) -> Arc<Series> {
        let label_names = key.labels().map(|label| label.key().to_owned()).collect();
        lock(&self.labels).insert((key.name().to_owned(), label_names));

        let labels = key
            .labels()
            .map(|label| format!("{}={}", label.key(), label.value()))
            .collect::<Vec<_>>()
            .join(",");
        let name = if labels.is_empty() {
            key.name().to_owned()
        } else {
            format!("{}{{{labels}}}", key.name())
        };
        let mut all = lock(&self.series);
        Arc::clone(all.entry(name).or_default())
    }
}

impl Recorder for Recorded {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.of(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.of(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.of(key))
    }
}
