//! The named figures of each round: their median, minimum and maximum, and their formatting.

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::bench::args::BenchmarkPart;

/// The figures of one round of a part. A name ends in its unit (`_per_second`, `_seconds`, `_ms`, `_bytes`), if it has one.
pub(super) type BenchmarkRoundFigures = Vec<(&'static str, f64)>;

/// The figures of a part, summarised over all rounds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BenchmarkPartSummary {
    pub(super) part: BenchmarkPart,
    /// The number of samples of each figure.
    pub(super) samples: usize,
    /// In the order of the first round.
    pub(super) figures: Vec<BenchmarkFigureStats>,
}

/// One figure over all rounds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct BenchmarkFigureStats {
    pub(super) name: &'static str,
    pub(super) median: f64,
    pub(super) min: f64,
    pub(super) max: f64,
}

impl BenchmarkFigureStats {
    /// Summarises the figure `name`, which at least one round must have.
    fn from_rounds(name: &'static str, rounds: &[BenchmarkRoundFigures]) -> Self {
        let mut values: Vec<f64> = rounds
            .iter()
            .flatten()
            .filter(|(figure, _)| *figure == name)
            .map(|(_, value)| *value)
            .collect();
        values.sort_by(f64::total_cmp);

        let last = values.len() - 1;
        // For an even number of rounds, the mean of the two middle values.
        let median = f64::midpoint(values[last / 2], values[values.len() / 2]);
        Self {
            name,
            median,
            min: values[0],
            max: values[last],
        }
    }
}

impl BenchmarkPartSummary {
    /// Summarises the rounds, which must all have the same figure names.
    pub(super) fn new(part: BenchmarkPart, rounds: &[BenchmarkRoundFigures]) -> Self {
        let first_round = rounds.first().into_iter().flatten();
        let figures = first_round.map(|(name, _)| BenchmarkFigureStats::from_rounds(name, rounds));

        Self {
            part,
            samples: rounds.len(),
            figures: figures.collect(),
        }
    }

    fn figure(&self, name: &str) -> Option<&BenchmarkFigureStats> {
        self.figures.iter().find(|figure| figure.name == name)
    }

    /// The median of a figure.
    pub(crate) fn median(&self, name: &str) -> Option<f64> {
        self.figure(name).map(|figure| figure.median)
    }

    /// The maximum of a figure.
    pub(super) fn max(&self, name: &str) -> Option<f64> {
        self.figure(name).map(|figure| figure.max)
    }
}

/// The quantile `share` (0 to 1) of `sorted`, which is in ascending order. 0 if it is empty.
pub(super) fn quantile(sorted: &[f64], share: f64) -> f64 {
    let last = sorted.len().saturating_sub(1);
    let index = (last as f64 * share).round() as usize;
    sorted.get(index).copied().unwrap_or(0.0)
}

/// A JSON number, rounded to three decimals. Whole numbers are written as integers.
pub(crate) fn rounded_json_number(value: f64) -> Value {
    let rounded = (value * 1_000.0).round() / 1_000.0;
    if rounded.fract() == 0.0 {
        json!(rounded as i64)
    } else {
        json!(rounded)
    }
}

/// Serialises a value as a [`rounded_json_number`].
pub(crate) fn serialize_rounded<S: Serializer>(
    value: &f64,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    rounded_json_number(*value).serialize(serializer)
}

/// Formats a value as an integer with thousands separators.
pub(crate) fn format_integer(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        let starts_group = index > 0 && (digits.len() - index).is_multiple_of(3);
        if starts_group {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a figure with its unit.
pub(crate) fn format_figure(name: &str, value: f64) -> String {
    const UNITS: [(&str, f64); 3] = [
        ("TiB", 1_099_511_627_776.0),
        ("GiB", 1_073_741_824.0),
        ("MiB", 1_048_576.0),
    ];

    if name.ends_with("_per_second") && value < 10.0 {
        format!("{value:.2}/s")
    } else if name.ends_with("_per_second") {
        format!("{}/s", format_integer(value))
    } else if name.ends_with("_seconds") {
        format!("{value:.2} s")
    } else if name.ends_with("_ms") {
        format!("{value:.2} ms")
    } else if name.ends_with("_bytes") {
        match UNITS.iter().find(|(_, bytes)| value >= *bytes) {
            Some((unit, bytes)) => format!("{:.1} {unit}", value / bytes),
            None => format!("{} B", format_integer(value)),
        }
    } else if name.ends_with("_cores") {
        format!("{value:.2}")
    } else if name == "ratio" {
        format!("{value:.3}")
    } else {
        format_integer(value)
    }
}

/// The label of a figure: its name without the unit, with spaces for underscores.
pub(crate) fn figure_label(name: &str) -> String {
    let without_unit = ["_per_second", "_seconds", "_ms", "_bytes"]
        .into_iter()
        .find_map(|unit| name.strip_suffix(unit));
    without_unit.unwrap_or(name).replace('_', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_summarised_as_median_min_and_max() {
        let rounds = |values: &[f64]| {
            values
                .iter()
                .map(|value| vec![("a_ms", *value)])
                .collect::<Vec<_>>()
        };
        let row = |values: &[f64]| {
            BenchmarkPartSummary::new(BenchmarkPart::Reload, &rounds(values)).figures[0]
        };
        assert_eq!(
            row(&[3.0, 1.0, 2.0]),
            BenchmarkFigureStats {
                name: "a_ms",
                median: 2.0,
                min: 1.0,
                max: 3.0
            }
        );
        assert_eq!(row(&[4.0, 1.0]).median, 2.5);
        assert_eq!(row(&[4.0]).median, 4.0);
    }

    #[test]
    fn a_quantile_is_the_nearest_value_or_zero_without_values() {
        let all: Vec<f64> = (0..=100).map(f64::from).collect();
        assert_eq!(
            (
                quantile(&all, 0.5),
                quantile(&all, 0.99),
                quantile(&all, 1.0),
                quantile(&[], 0.5)
            ),
            (50.0, 99.0, 100.0, 0.0)
        );
    }

    #[test]
    fn figures_are_written_with_their_units() {
        for (name, value, text) in [
            ("jobs_per_second", 45_678.4, "45,678/s"),
            ("jobs", 1_000_000.0, "1,000,000"),
            ("idle_p99_ms", 1.236, "1.24 ms"),
            ("scheduled_job_bytes", 398.2, "398 B"),
            ("runner_idle_bytes", 31_457_280.0, "30.0 MiB"),
            ("ratio", 0.9876, "0.988"),
            ("ran_seconds", 60.0, "60.00 s"),
        ] {
            assert_eq!(format_figure(name, value), text);
        }
        assert_eq!(figure_label("enqueue_bulk_per_second"), "enqueue bulk");
    }
}
