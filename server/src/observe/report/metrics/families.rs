//! Builds metrics in the types of Prometheus ([`Families`]).

use std::fmt::Display;
use std::time::Duration;

use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

/// The metrics that were collected so far. A family is one metric with its values for all labels.
pub(super) struct Families(pub(super) Vec<MetricFamily>);

impl Families {
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.gauges(name, help, [(Vec::new(), value)]);
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, count: u64) {
        self.counters(name, help, [(Vec::new(), count)]);
    }

    pub(super) fn gauges(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Vec<LabelPair>, f64)>) {
        let metrics = values.into_iter().map(|(labels, value)| {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            let mut metric = Metric::from_label(labels);
            metric.set_gauge(gauge);
            metric
        });
        self.add(name, help, MetricType::GAUGE, metrics.collect());
    }

    pub(super) fn counters(&mut self, name: &str, help: &str, counts: impl IntoIterator<Item = (Vec<LabelPair>, u64)>) {
        self.add_counters(name, help, counts.into_iter().map(|(labels, count)| (labels, count as f64)));
    }

    /// Adds a counter of seconds.
    pub(super) fn time_counter(&mut self, name: &str, help: &str, time: Duration) {
        self.add_counters(name, help, [(Vec::new(), time.as_secs_f64())]);
    }

    fn add_counters(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Vec<LabelPair>, f64)>) {
        let metrics = values.into_iter().map(|(labels, value)| {
            let mut counter = Counter::default();
            counter.set_value(value);
            let mut metric = Metric::from_label(labels);
            metric.set_counter(counter);
            metric
        });
        self.add(name, help, MetricType::COUNTER, metrics.collect());
    }

    pub(super) fn histograms(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Vec<LabelPair>, Histogram)>,
    ) {
        let metrics = values.into_iter().map(|(labels, histogram)| {
            let mut metric = Metric::from_label(labels);
            metric.set_histogram(histogram);
            metric
        });
        self.add(name, help, MetricType::HISTOGRAM, metrics.collect());
    }

    /// Adds a family. A family without values is left out, because the encoder would refuse it.
    fn add(&mut self, name: impl Display, help: impl Display, kind: MetricType, metrics: Vec<Metric>) {
        if metrics.is_empty() {
            return;
        }
        let mut family = MetricFamily::default();
        family.set_name(name.to_string());
        family.set_help(help.to_string());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.0.push(family);
    }
}

/// Creates a histogram with one bucket for each of `bounds`. If there are more `counts` than
/// `bounds`, the last counts are included only in the total. Prometheus shows the total as the
/// bucket without an upper bound.
pub(super) fn histogram(bounds: impl Iterator<Item = f64>, counts: &[u64], sum: f64) -> Histogram {
    let mut histogram = Histogram::default();
    let mut cumulative = 0;
    let buckets = bounds.zip(counts).map(|(bound, count)| {
        cumulative += count;
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(bound);
        bucket.set_cumulative_count(cumulative);
        bucket
    });
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(counts.iter().sum());
    histogram.set_sample_sum(sum);
    histogram
}

pub(super) fn labels_of(labels: &[(&str, &str)]) -> Vec<LabelPair> {
    let label = |(name, value): &(&str, &str)| {
        let mut label = LabelPair::default();
        label.set_name((*name).to_owned());
        label.set_value((*value).to_owned());
        label
    };
    labels.iter().map(label).collect()
}

#[cfg(test)]
mod tests {
    use prometheus::{Encoder, TextEncoder};

    use super::*;

    #[test]
    fn buckets_are_cumulative_and_the_last_has_no_bound() {
        let histogram = histogram([1.0, 2.0].into_iter(), &[3, 4, 5], 20.0);
        let buckets: Vec<_> =
            histogram.get_bucket().iter().map(|bucket| (bucket.upper_bound(), bucket.cumulative_count())).collect();
        assert_eq!(buckets, [(1.0, 3), (2.0, 7)]);
        assert_eq!(histogram.get_sample_count(), 12);
    }

    #[test]
    fn a_family_has_the_format_of_prometheus() {
        let mut families = Families(Vec::new());
        families.counters("forebay_requests_total", "Help.", [(labels_of(&[("command", "a\"b")]), 7)]);
        families.gauges("forebay_nothing", "Left out.", []);
        let mut text = Vec::new();
        TextEncoder::new().encode(&families.0, &mut text).expect("encoded");
        let expected = "# HELP forebay_requests_total Help.\n# TYPE forebay_requests_total counter\n\
                        forebay_requests_total{command=\"a\\\"b\"} 7\n";
        assert_eq!(String::from_utf8_lossy(&text), expected);
    }
}
