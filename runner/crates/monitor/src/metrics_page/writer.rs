//! Writes metrics in the format of Prometheus.

use std::fmt;

use hourhand_telemetry::metrics::histogram::DurationHistogram;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;

/// Writes metrics with their samples, each with `N` labels.
pub(super) struct PrometheusWriter<'a>(pub(super) DescriptorEncoder<'a>);

type MetricLabels<'l, const N: usize> = [(&'static str, &'l str); N];

impl PrometheusWriter<'_> {
    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        self.gauges(name, help, [([], value)])
    }

    pub(super) fn gauges<'l, const N: usize, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (MetricLabels<'l, N>, V)>,
    ) -> fmt::Result {
        self.write_family(
            name,
            help,
            MetricType::Gauge,
            samples,
            |mut sample, value| sample.encode_gauge(&value),
        )
    }

    /// `_total` is added to the name.
    pub(super) fn counters<'l, const N: usize, V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (MetricLabels<'l, N>, V)>,
    ) -> fmt::Result {
        self.write_family(
            name,
            help,
            MetricType::Counter,
            samples,
            |mut sample, value| sample.encode_counter(&value, None::<&Exemplar<NoLabelSet, f64>>),
        )
    }

    pub(super) fn histograms<'l, 'h, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (MetricLabels<'l, N>, &'h DurationHistogram)>,
    ) -> fmt::Result {
        self.write_family(
            name,
            help,
            MetricType::Histogram,
            samples,
            |mut sample, histogram| {
                let sum = histogram.sum_seconds();
                let count = histogram.count();
                sample.encode_histogram::<NoLabelSet>(sum, count, &histogram.buckets(), None)
            },
        )
    }

    fn write_family<'l, const N: usize, V>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        samples: impl IntoIterator<Item = (MetricLabels<'l, N>, V)>,
        write: impl Fn(MetricEncoder<'_>, V) -> fmt::Result,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, value) in samples {
            write(metric.encode_family(&labels)?, value)?;
        }
        Ok(())
    }
}
