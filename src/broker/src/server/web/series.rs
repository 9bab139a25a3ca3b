//! Collects the series of one scrape and encodes them in the Prometheus text format.

use std::collections::BTreeMap;

use prometheus::TextEncoder;
use prometheus::core::Metric as _;
use prometheus::proto::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType,
};

/// The metric definitions, one per line: name, type and help text.
const NAMES: &str = include_str!("metrics.txt");

pub(super) type Labels<'a> = &'a [(&'static str, &'a str)];

/// The series of one metric, keyed by their labels.
type Family = BTreeMap<Vec<(&'static str, String)>, Value>;

/// The series of one scrape. Values that are added with the same name and labels are summed.
#[derive(Default)]
pub(super) struct Series(BTreeMap<&'static str, Family>);

#[derive(Default)]
struct Value {
    sum: f64,
    /// For a histogram, the number of observations.
    count: u64,
    /// For a histogram, each bucket's upper bound and cumulative count.
    buckets: Vec<(f64, u64)>,
}

impl Series {
    fn value(&mut self, name: &'static str, labels: Labels<'_>) -> &mut Value {
        let labels = labels
            .iter()
            .map(|(name, value)| (*name, value.to_string()));
        self.0
            .entry(name)
            .or_default()
            .entry(labels.collect())
            .or_default()
    }

    pub fn put(&mut self, name: &'static str, labels: Labels<'_>, value: f64) {
        self.value(name, labels).sum += value;
    }

    /// Returns a function that adds whole numbers with the same labels.
    pub fn with(&mut self, labels: Labels<'_>) -> impl FnMut(&'static str, i64) {
        move |name, value| self.put(name, labels, value as f64)
    }

    pub fn put_buckets(
        &mut self,
        name: &'static str,
        labels: Labels<'_>,
        (count, sum): (u64, f64),
        buckets: impl Iterator<Item = (f64, u64)>,
    ) {
        let value = self.value(name, labels);
        let before = value
            .buckets
            .iter()
            .map(|(_, count)| *count)
            .chain(std::iter::repeat(0));
        value.buckets = buckets
            .zip(before)
            .map(|((bound, count), before)| (bound, count + before))
            .collect();
        value.count += count;
        value.sum += sum;
    }

    pub fn put_histogram(
        &mut self,
        name: &'static str,
        labels: Labels<'_>,
        histogram: &prometheus::Histogram,
    ) {
        let metric = histogram.metric();
        let seen = metric.get_histogram();
        let buckets = seen
            .get_bucket()
            .iter()
            .map(|bucket| (bucket.upper_bound(), bucket.cumulative_count()));
        self.put_buckets(
            name,
            labels,
            (seen.get_sample_count(), seen.get_sample_sum()),
            buckets,
        );
    }

    /// Encodes all series. Every series gets the `common` labels. Only `quorumlog_*` metrics get
    /// the `node` label, because RocketMQ's metrics do not have it.
    pub fn text(mut self, common: &BTreeMap<&str, &str>, node: &str) -> String {
        let mut families = Vec::new();
        for line in NAMES.lines() {
            let mut words = line.splitn(3, ' ');
            let [name, kind, help] = [(); 3].map(|()| words.next().unwrap_or_default());
            let Some(series) = self.0.remove(name) else {
                continue;
            };
            let mut family = MetricFamily::default();
            family.set_name(name.into());
            family.set_help(help.into());
            family.set_field_type(match kind {
                "counter" => MetricType::COUNTER,
                "histogram" => MetricType::HISTOGRAM,
                _ => MetricType::GAUGE,
            });
            for (own, value) in &series {
                let mut labels = common.clone();
                labels.extend(name.starts_with("quorumlog_").then_some(("node", node)));
                labels.extend(own.iter().map(|(name, value)| (*name, value.as_str())));
                family.mut_metric().push(metric(labels, value));
            }
            families.push(family);
        }
        debug_assert!(self.0.is_empty(), "not in metrics.txt: {:?}", self.0.keys());
        let text = TextEncoder.encode_to_string(&families);
        with_java_bounds(&text.expect("each family has a name and a series"))
    }
}

/// Builds a metric with gauge, counter and histogram values. The encoder reads only the value that
/// matches the family's type.
fn metric(labels: BTreeMap<&str, &str>, value: &Value) -> Metric {
    let label = |(name, value): (&str, &str)| {
        let mut label = LabelPair::default();
        label.set_name(name.into());
        label.set_value(value.into());
        label
    };
    let bucket = |(bound, count): &(f64, u64)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(*bound);
        bucket.set_cumulative_count(*count);
        bucket
    };
    let (mut gauge, mut counter, mut histogram) = <(Gauge, Counter, Histogram)>::default();
    gauge.set_value(value.sum);
    counter.set_value(value.sum);
    histogram.set_sample_sum(value.sum);
    histogram.set_sample_count(value.count);
    histogram.set_bucket(value.buckets.iter().map(bucket).collect());
    let mut metric = Metric::from_label(labels.into_iter().map(label).collect());
    metric.set_gauge(gauge);
    metric.set_counter(counter);
    metric.set_histogram(histogram);
    metric
}

/// Appends `.0` to whole-number bucket bounds. RocketMQ writes `le="10.0"`, which Prometheus 2
/// treats as a different label value from `le="10"`.
fn with_java_bounds(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + text.len() / 32);
    for part in text.split_inclusive(",le=\"") {
        let (digits, rest) = part.split_at(part.bytes().take_while(u8::is_ascii_digit).count());
        let is_whole = !digits.is_empty() && rest.starts_with('"');
        out.extend([digits, if is_whole { ".0" } else { "" }, rest]);
    }
    out
}
