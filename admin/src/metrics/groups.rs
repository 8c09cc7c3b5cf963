//! Records the series of Quicraft's groups, and drops those of groups that no longer exist.
//!
//! Neither the `metrics` facade nor the exporter can delete a series, so a node that keeps creating and
//! deleting groups would grow without bound. A group holds the handles of its series for as long as it
//! runs, so a series without a handle can go.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::atomics::AtomicU64;
use metrics::{
    Counter, Gauge, GaugeFn as _, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use metrics_exporter_prometheus::PrometheusRecorder;
use metrics_exporter_prometheus::formatting::{
    sanitize_label_value, write_help_line, write_type_line,
};
use quicraft_transport::internal::lock;
use tokio::time::Instant;

use super::BUCKETS;

/// How long a series outlasts its last handle, so that a scrape sees its final value.
const LINGER: Duration = Duration::from_secs(60);

/// The number of unused series that may linger. Without a limit, a node that deletes many groups in a
/// short time would need more memory for their series than for its running groups.
pub(super) const LINGERING_MAX: usize = 1_000;

/// Passes the series of groups to [`GroupSeries`], and all others to the exporter.
pub(super) struct SplitRecorder {
    pub(super) groups: Arc<GroupSeries>,
    pub(super) others: PrometheusRecorder,
}

/// Quicraft's series that have the label `group`.
#[derive(Default)]
pub(super) struct GroupSeries {
    series: Mutex<BTreeMap<Name, Series>>,
    help_texts: Mutex<HashMap<String, SharedString>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    metric: String,
    /// The labels as they are exported, without the braces.
    labels: String,
}

struct Series {
    value: Value,
    unused_since: Option<Instant>,
}

/// The value of a series, which its handles share.
#[derive(Clone)]
enum Value {
    Counter(Arc<AtomicU64>),
    /// The bits of an `f64`.
    Gauge(Arc<AtomicU64>),
    Histogram(Arc<Buckets>),
}

#[derive(Default)]
struct Buckets {
    /// The number of samples in each of [`BUCKETS`] but in no earlier one, and then of all larger samples.
    counts: [AtomicU64; BUCKETS.len() + 1],
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        let bucket = BUCKETS.partition_point(|&bound| bound < value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.increment(value);
    }
}

fn float(bits: &AtomicU64) -> f64 {
    f64::from_bits(bits.load(Ordering::Relaxed))
}

impl Value {
    fn is_in_use(&self) -> bool {
        match self {
            Self::Counter(count) => Arc::strong_count(count) > 1,
            // A gauge that reports something stays until it is reset to 0 or NaN.
            Self::Gauge(bits) => Arc::strong_count(bits) > 1 || float(bits).is_normal(),
            Self::Histogram(buckets) => Arc::strong_count(buckets) > 1,
        }
    }

    const fn kind(&self) -> &'static str {
        match self {
            Self::Counter(_) => "counter",
            Self::Gauge(_) => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }

    fn render(&self, Name { metric, labels }: &Name, text: &mut String) {
        let mut line = |suffix: &str, bound: &str, value: &dyn Display| {
            *text += &format!("{metric}{suffix}{{{labels}{bound}}} {value}\n");
        };
        match self {
            Self::Counter(count) => line("", "", &count.load(Ordering::Relaxed)),
            Self::Gauge(bits) => line("", "", &float(bits)),
            Self::Histogram(buckets) => {
                let mut total = 0;
                for (bucket, count) in buckets.counts.iter().enumerate() {
                    total += count.load(Ordering::Relaxed);
                    let bound: &dyn Display = match BUCKETS.get(bucket) {
                        Some(bound) => bound,
                        None => &"+Inf",
                    };
                    line("_bucket", &format!(",le=\"{bound}\""), &total);
                }
                line("_sum", "", &float(&buckets.sum));
                line("_count", "", &total);
            }
        }
    }
}

impl GroupSeries {
    /// Returns the value of the series `key`, which `new` creates if necessary. Returns `None` if the
    /// series is not about a group.
    fn register(&self, key: &Key, new: fn() -> Value) -> Option<Value> {
        if !key.name().starts_with("quicraft_") || key.labels().all(|label| label.key() != "group")
        {
            return None;
        }
        let labels: Vec<_> = key
            .labels()
            .map(|label| {
                format!(
                    "{}=\"{}\"",
                    label.key(),
                    sanitize_label_value(label.value())
                )
            })
            .collect();
        let name = Name {
            metric: key.name().to_owned(),
            labels: labels.join(","),
        };

        let mut all = lock(&self.series);
        let series = all.entry(name).or_insert_with(|| Series {
            value: new(),
            unused_since: None,
        });
        series.unused_since = None;
        Some(series.value.clone())
    }

    fn describe(&self, metric: &KeyName, text: &SharedString) {
        lock(&self.help_texts).insert(metric.as_str().to_owned(), text.clone());
    }

    /// Drops the series that have been unused for [`LINGER`], as far as earlier calls have seen, and
    /// the unused series beyond [`LINGERING_MAX`].
    pub(super) fn remove_unused(&self, now: Instant) {
        let mut lingering = 0;
        lock(&self.series).retain(|_, series| {
            if series.value.is_in_use() {
                series.unused_since = None;
                return true;
            }
            let is_recent = now - *series.unused_since.get_or_insert(now) < LINGER;
            lingering += usize::from(is_recent);
            is_recent && lingering <= LINGERING_MAX
        });
    }

    /// Appends all series to `text`, in the Prometheus text format.
    pub(super) fn render(&self, text: &mut String) {
        // Formatting many series takes a while, during which new groups must be able to register theirs.
        let all: Vec<_> = lock(&self.series)
            .iter()
            .map(|(name, series)| (name.clone(), series.value.clone()))
            .collect();
        for family in all.chunk_by(|(one, _), (other, _)| one.metric == other.metric) {
            let (Name { metric, .. }, first) = &family[0];
            if let Some(help) = lock(&self.help_texts).get(metric) {
                write_help_line(text, metric, None, None, help);
            }
            write_type_line(text, metric, None, None, first.kind());
            for (name, value) in family {
                value.render(name, text);
            }
            text.push('\n');
        }
    }
}

impl Recorder for SplitRecorder {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        self.groups.describe(&key, &text);
        self.others.describe_counter(key, unit, text);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        self.groups.describe(&key, &text);
        self.others.describe_gauge(key, unit, text);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        self.groups.describe(&key, &text);
        self.others.describe_histogram(key, unit, text);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        match self.groups.register(key, || Value::Counter(Arc::default())) {
            Some(Value::Counter(count)) => Counter::from_arc(count),
            _ => self.others.register_counter(key, metadata),
        }
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        match self.groups.register(key, || Value::Gauge(Arc::default())) {
            Some(Value::Gauge(bits)) => Gauge::from_arc(bits),
            _ => self.others.register_gauge(key, metadata),
        }
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        match self
            .groups
            .register(key, || Value::Histogram(Arc::default()))
        {
            Some(Value::Histogram(buckets)) => Histogram::from_arc(buckets),
            _ => self.others.register_histogram(key, metadata),
        }
    }
}
