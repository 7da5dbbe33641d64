//! Writes metrics in the format of Prometheus.

use std::fmt;

use hourhand_telemetry::metrics::histogram::Histogram;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;

/// Writes metrics with their samples, each with `N` labels.
pub(super) struct Writer<'a>(pub(super) DescriptorEncoder<'a>);

type Labels<'l, const N: usize> = [(&'static str, &'l str); N];

impl Writer<'_> {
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
        samples: impl IntoIterator<Item = (Labels<'l, N>, V)>,
    ) -> fmt::Result {
        self.all(
            name,
            help,
            MetricType::Gauge,
            samples,
            |mut sample, value| sample.encode_gauge(&value),
        )
    }

    /// `_total` is added to the name.
    pub(super) fn counters<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels<'l, N>, u64)>,
    ) -> fmt::Result {
        self.all(
            name,
            help,
            MetricType::Counter,
            samples,
            |mut sample, value| counted(&mut sample, &value),
        )
    }

    pub(super) fn histograms<'l, 'h, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels<'l, N>, &'h Histogram)>,
    ) -> fmt::Result {
        self.all(
            name,
            help,
            MetricType::Histogram,
            samples,
            |mut sample, histogram| {
                let sum = histogram.sum();
                let count = histogram.count();
                sample.encode_histogram::<NoLabelSet>(sum, count, &histogram.buckets(), None)
            },
        )
    }

    fn all<'l, const N: usize, V>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        samples: impl IntoIterator<Item = (Labels<'l, N>, V)>,
        write: impl Fn(MetricEncoder<'_>, V) -> fmt::Result,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, value) in samples {
            write(metric.encode_family(&labels)?, value)?;
        }
        Ok(())
    }
}

fn counted(sample: &mut MetricEncoder<'_>, value: &impl EncodeCounterValue) -> fmt::Result {
    sample.encode_counter(value, None::<&Exemplar<NoLabelSet, f64>>)
}
