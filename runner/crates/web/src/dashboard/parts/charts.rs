//! Charts of attempts, drawn as SVG: bars and lines without a script.

use hourhand_store::records::minutes::BUCKETS;
use hourhand_store::store_view::LastHourCounts;
use hourhand_store::{KindMinuteCounts, quantile_us};
use hourhand_util::units::rfc3339;
use maud::{Html, html};

use super::chart_frame::{BAR_WIDTH, ChartFrame, GridLine, bar_grid, round_axis_max};
use super::marks::ChartEventMarkers;
use super::text::{format_count, format_micros};

/// Minutes of a chart of the overview, with the current one.
pub(crate) const MINUTES: u64 = 60;
/// A duration at the bottom of a chart with lines, in microseconds.
const BOTTOM_US: f64 = 100.0;
/// Above this start delay, the overview highlights the 99th percentile.
const LATE_US: u64 = 1_000_000;
/// Labels, with their durations in microseconds.
const DURATION_GRID_LINES: [(&str, f64); 4] = [
    ("1 ms", 1e3),
    ("100 ms", 1e5),
    ("10 s", 1e7),
    ("15 min", 9e8),
];
/// The times that captions are about.
const LAST_MINUTE_CAPTION: &str = "Last full minute: ";
const TOTAL_CAPTION: &str = "Whole range: ";
const NO_RUNS: &str = "no job ran";
const NO_OTHER_RUNS: &str = "no job of another kind ran";

/// The attempts in the time of one bar.
#[derive(Default)]
pub(crate) struct ChartBar {
    /// Its `minute` is the first of the bar.
    pub(crate) counts: KindMinuteCounts,
    /// Why the counts may be too low.
    pub(crate) gap: Option<&'static str>,
    /// The URL that zooms in on this bar.
    pub(crate) link: Option<String>,
}

/// The bars of which all charts of a page are drawn.
pub(crate) struct ChartData {
    bars: Vec<ChartBar>,
    /// The parts of its time axis. Without any, it is the overview's last hour, and times are
    /// relative.
    ticks: usize,
    /// The powers of ten on the logarithmic axis of a line chart.
    decades: f64,
    event_markers: Html,
    /// The caption of a line chart without any run.
    no_runs_text: &'static str,
}

/// One layer of a stacked bar chart.
struct StackedBarLayer {
    class: &'static str,
    label: &'static str,
    count: fn(&KindMinuteCounts) -> u64,
}

const COMPLETED: StackedBarLayer = StackedBarLayer {
    class: "done",
    label: "completed",
    count: |counts| counts.outcomes[0],
};
const STEPS: StackedBarLayer = StackedBarLayer {
    class: "steps",
    label: "steps",
    count: |counts| counts.steps,
};
const EVENTS: StackedBarLayer = StackedBarLayer {
    class: "events",
    label: "events",
    count: |counts| counts.events,
};
const SNOOZED: StackedBarLayer = StackedBarLayer {
    class: "snoozed",
    label: "snoozed",
    count: KindMinuteCounts::snoozed,
};
const FAILED: StackedBarLayer = StackedBarLayer {
    class: "fail",
    label: "failed",
    count: KindMinuteCounts::failed_or_lost,
};

const ALL_OUTCOMES: [StackedBarLayer; 5] = [COMPLETED, STEPS, EVENTS, SNOOZED, FAILED];

/// The texts that identify and summarize a chart.
struct ChartTitleAndCaption<'a> {
    id: &'a str,
    title: &'a str,
    caption: &'a Html,
    /// For screen readers.
    description: &'a str,
}

type HistogramGetterFn = fn(&KindMinuteCounts) -> &[u64; BUCKETS];
const DELAY: HistogramGetterFn = |counts| &counts.start_delay;
const DURATION: HistogramGetterFn = |counts| &counts.run;

/// The overview's charts of the last hour. The start delay leaves out the kinds that wait on purpose: they
/// would hide all others.
pub(crate) fn overview_charts(
    hour: &LastHourCounts,
    throttled_kinds: &[&str],
    markers: &ChartEventMarkers<'_>,
) -> Html {
    let data = ChartData::for_last_hour(hour, &[], markers);
    let unthrottled = ChartData::for_last_hour(hour, throttled_kinds, markers);

    // The captions prefer the last full minute, because the current one has only begun.
    let last_full = data.bars.len() - 2;
    let last = &data.bars[last_full].counts;
    let mut candidates = unthrottled.bars[last_full..]
        .iter()
        .chain(unthrottled.bars.iter().rev())
        .map(|bar| &bar.counts);
    let delay = candidates
        .find(|counts| quantile_us(DELAY(counts), 0.5).is_some())
        .unwrap_or(&unthrottled.bars[last_full].counts);

    let delay_title = if throttled_kinds.is_empty() {
        "Start delay"
    } else {
        "Start delay, without kinds at a limit"
    };
    html! {
        (data.bar_chart(
            "chart-jobs",
            "Attempts per minute",
            &outcomes_caption(LAST_MINUTE_CAPTION, last),
            &ALL_OUTCOMES,
        ))
        (unthrottled.quantile_chart("chart-delay", delay_title, DELAY, delay, LATE_US))
    }
}

/// The charts of a longer time, with its sums in the captions. `per` is the time of a bar in words.
pub(crate) fn range_charts(
    bars: Vec<ChartBar>,
    ticks: usize,
    per: &str,
    markers: &ChartEventMarkers<'_>,
) -> Html {
    let mut sum = KindMinuteCounts::default();
    for bar in &bars {
        sum.add(&bar.counts);
    }
    let data = ChartData {
        bars,
        ticks,
        decades: 7.5,
        event_markers: markers.to_svg(),
        no_runs_text: NO_RUNS,
    };

    let failures = html! { (TOTAL_CAPTION) b { (format_count(sum.failed_or_lost())) } };
    html! {
        (data.bar_chart(
            "chart-jobs",
            &format!("Attempts per {per}"),
            &outcomes_caption(TOTAL_CAPTION, &sum),
            &ALL_OUTCOMES,
        ))
        (data.bar_chart("chart-failed", &format!("Failed attempts per {per}"), &failures, &[FAILED]))
        (data.quantile_chart("chart-delay", "Start delay", DELAY, &sum, u64::MAX))
        (data.quantile_chart("chart-duration", "Duration", DURATION, &sum, u64::MAX))
    }
}

fn outcomes_caption(when: &str, counts: &KindMinuteCounts) -> Html {
    let layers = labelled_counts(&[COMPLETED, STEPS, EVENTS, SNOOZED], counts);
    html! {
        (when)
        @for (word, count) in layers { b { (format_count(count)) } " " (word) ", " }
        b { (format_count(counts.failed_or_lost())) }
        " failed"
    }
}

/// The words and numbers of layers. Only completed and failed attempts are named even if there are none.
fn labelled_counts(
    layers: &[StackedBarLayer],
    counts: &KindMinuteCounts,
) -> impl Iterator<Item = (&'static str, u64)> {
    layers
        .iter()
        .map(|layer| (layer.label, (layer.count)(counts)))
        .filter(|(label, count)| *count > 0 || [COMPLETED.label, FAILED.label].contains(label))
}

/// The upper limit of a quantile.
pub(crate) fn format_quantile(us: Option<u64>) -> String {
    match us {
        None => "–".to_owned(),
        Some(u64::MAX) => "more than 30 min".to_owned(),
        Some(us @ ..10_000) => format!("{} ms", us as f64 / 1e3),
        Some(us) => format_micros(us),
    }
}

impl ChartData {
    fn for_last_hour(
        hour: &LastHourCounts,
        excluded_kinds: &[&str],
        markers: &ChartEventMarkers<'_>,
    ) -> Self {
        let mut bars: Vec<ChartBar> = (0..MINUTES).map(|_| ChartBar::default()).collect();
        for counts in &hour.counts {
            if excluded_kinds.contains(&counts.kind.as_str()) {
                continue;
            }
            let index = (counts.minute + MINUTES - 1).checked_sub(hour.minute);
            if let Some(bar) = index.and_then(|index| bars.get_mut(index as usize)) {
                bar.counts.add(counts);
            }
        }

        Self {
            bars,
            ticks: 0,
            decades: 6.0,
            event_markers: markers.to_svg(),
            no_runs_text: if excluded_kinds.is_empty() {
                NO_RUNS
            } else {
                NO_OTHER_RUNS
            },
        }
    }

    /// Whether times are shown as minutes ago, as on the overview.
    fn has_relative_times(&self) -> bool {
        self.ticks == 0
    }

    fn bar_chart(&self, id: &str, title: &str, caption: &Html, layers: &[StackedBarLayer]) -> Html {
        let sum = |bar: &ChartBar| {
            layers
                .iter()
                .map(|layer| (layer.count)(&bar.counts))
                .sum::<u64>()
        };
        let highest = self.bars.iter().map(sum).max().unwrap_or_default();
        let top = round_axis_max(highest);
        let description = match self.bars.iter().position(|bar| sum(bar) == highest) {
            Some(busiest) if highest > 0 => {
                let total = format_count(self.bars.iter().map(sum).sum());
                format!(
                    "{total} in all, most with {} {}",
                    format_count(highest),
                    self.bar_time_label(busiest)
                )
            }
            _ => "none".to_owned(),
        };

        let shapes = html! {
            @for (index, bar) in self.bars.iter().enumerate() {
                @let mut y = 100.0;
                @for StackedBarLayer { class, count, .. } in layers.iter().filter(|layer| (layer.count)(&bar.counts) > 0) {
                    // The smallest bar still shows, but a few failures put no red cap on a large
                    // one.
                    @let height = (count(&bar.counts) as f64 * 100.0 / top as f64).max(y - 99.0);
                    @let () = y -= height;
                    rect class=(class) x=(index * BAR_WIDTH + 1) y=(format!("{y:.1}")) width=(BAR_WIDTH - 2)
                        height=(format!("{height:.1}")) {}
                }
            }
        };

        let tooltip = |counts: &KindMinuteCounts| {
            let layers = labelled_counts(layers, counts)
                .map(|(word, count)| format!("{} {word}", format_count(count)));
            layers.collect::<Vec<_>>().join(", ")
        };
        let grid = bar_grid(top);
        let labels = ChartTitleAndCaption {
            id,
            title,
            caption,
            description: &description,
        };
        self.figure(labels, &grid, &shapes, tooltip)
    }

    /// Lines for the median and the 99th percentile. The caption has those of `summary`, and
    /// highlights a 99th percentile above `late_us`.
    fn quantile_chart(
        &self,
        id: &str,
        title: &str,
        histogram: HistogramGetterFn,
        summary: &KindMinuteCounts,
        late_us: u64,
    ) -> Html {
        let quantiles = |counts: &KindMinuteCounts| {
            [0.5, 0.99].map(|share| quantile_us(histogram(counts), share))
        };
        let [median, p99] = quantiles(summary);
        let worst_p99 = self
            .bars
            .iter()
            .filter_map(|bar| quantiles(&bar.counts)[1])
            .max();
        let description = match worst_p99 {
            None => self.no_runs_text.to_owned(),
            worst => format!(
                "99 % within {}, and within {} at the worst time",
                format_quantile(p99),
                format_quantile(worst)
            ),
        };

        let class = if p99.is_some_and(|us| us > late_us) {
            "late"
        } else {
            ""
        };
        let preposition = |us| {
            if us == Some(u64::MAX) {
                "after "
            } else {
                "within "
            }
        };
        let caption = html! {
            @if p99.is_some() {
                span.p50 { "half " (preposition(median)) b { (format_quantile(median)) } "," } " "
                span.p99 { "99 % " (preposition(p99)) b.(class) { (format_quantile(p99)) } }
            } @else {
                (self.no_runs_text)
            }
        };

        let shapes = html! {
            path.p50 d=(self.svg_path(|counts| quantiles(counts)[0])) {}
            path.p99 d=(self.svg_path(|counts| quantiles(counts)[1])) {}
        };
        let tooltip = |counts: &KindMinuteCounts| match quantiles(counts) {
            [None, _] => self.no_runs_text.to_owned(),
            [median, p99] => format!(
                "half within {}, 99 % within {}",
                format_quantile(median),
                format_quantile(p99)
            ),
        };
        let grid = DURATION_GRID_LINES.map(|(mark, us)| (mark.to_owned(), self.y_percent(us)));
        let grid: Vec<_> = grid.into_iter().filter(|(_, depth)| *depth > 0.0).collect();
        let labels = ChartTitleAndCaption {
            id,
            title,
            caption: &caption,
            description: &description,
        };
        self.figure(labels, &grid, &shapes, tooltip)
    }

    /// Adds the caption, axes and tooltips to a chart's shapes.
    fn figure(
        &self,
        labels: ChartTitleAndCaption<'_>,
        grid: &[GridLine],
        shapes: &Html,
        tooltip: impl Fn(&KindMinuteCounts) -> String,
    ) -> Html {
        let ChartTitleAndCaption {
            id,
            title,
            caption,
            description,
        } = labels;
        let hover_area = |index: usize, bar: &ChartBar| {
            html! {
                rect.spot.gap[bar.gap.is_some()] x=(index * BAR_WIDTH) y="0" width=(BAR_WIDTH) height="100" {
                    title {
                        @if self.has_relative_times() {
                            (self.bar_time_label(index))
                        } @else {
                            "From " (short_time(bar.counts.minute))
                        }
                        ": "
                        @match bar.gap {
                            Some(gap) if bar.counts.attempts() == 0 => (gap),
                            Some(gap) => { (tooltip(&bar.counts)) "; partly " (gap) }
                            None => (tooltip(&bar.counts)),
                        }
                    }
                }
            }
        };
        let shapes = html! {
            (shapes)
            @for (index, bar) in self.bars.iter().enumerate() {
                @match &bar.link {
                    // A keyboard uses the links above the charts.
                    Some(link) => a href=(link) tabindex="-1" { (hover_area(index, bar)) },
                    None => (hover_area(index, bar)),
                }
            }
        };

        let (role, time) = if self.has_relative_times() {
            ("img", " in the last 60 minutes")
        } else {
            ("group", "")
        };
        let frame = ChartFrame {
            id,
            title,
            caption,
            role,
            description: &format!("{title}{time}: {description}"),
            grid,
            event_markers: &self.event_markers,
            bar_count: self.bars.len(),
            time_axis: &self.time_axis(),
        };
        frame.around(&shapes)
    }

    fn time_axis(&self) -> Html {
        html! {
            div.ends.ticks[!self.has_relative_times()] aria-hidden="true" {
                @match self.bars.len().checked_div(self.ticks) {
                    Some(bars_per_tick) => {
                        @for bar in self.bars.iter().step_by(bars_per_tick) {
                            (short_time(bar.counts.minute))
                        }
                    }
                    None => { span { "60 min ago" } span { "now" } }
                }
            }
        }
    }

    /// The time of a bar in words.
    fn bar_time_label(&self, index: usize) -> String {
        if !self.has_relative_times() {
            return format!("from {}", day_and_clock(self.bars[index].counts.minute));
        }

        match self.bars.len() - 1 - index {
            0 => "this minute".to_owned(),
            ago => format!("{ago} min ago"),
        }
    }

    /// How far down a duration is, in percent.
    fn y_percent(&self, us: f64) -> f64 {
        100.0 - ((us / BOTTOM_US).log10() / self.decades * 100.0).clamp(0.0, 100.0)
    }

    /// A line through the bars that have a value. A single one gets the width of its bar.
    fn svg_path(&self, value: impl Fn(&KindMinuteCounts) -> Option<u64>) -> String {
        let mut path = String::new();
        let mut is_drawing = false;
        for (index, bar) in self.bars.iter().enumerate() {
            let x = index * BAR_WIDTH + BAR_WIDTH / 2;
            let y = value(&bar.counts).map(|us| format!("{:.1}", self.y_percent(us as f64)));
            match &y {
                Some(y) if is_drawing => path += &format!("L{x} {y}"),
                Some(y) => path += &format!("M{} {y}H{x}", x - BAR_WIDTH / 2),
                None if is_drawing => path += &format!("H{}", index * BAR_WIDTH),
                None => {}
            }
            is_drawing = y.is_some();
        }

        if is_drawing {
            path += &format!("H{}", self.bars.len() * BAR_WIDTH);
        }
        path
    }
}

/// A minute since 1970 by weekday and clock. The script shows it in the viewer's zone; with a
/// title, it keeps this short form.
fn short_time(minute: u64) -> Html {
    let text = day_and_clock(minute);
    html! { time datetime=(rfc3339(minute * 60_000)) title=(text) data-short { (text) } }
}

fn day_and_clock(minute: u64) -> String {
    // 1 January 1970 was a Thursday.
    let weekdays = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
    let day = weekdays[(minute / (24 * 60) % 7) as usize];
    format!("{day} {:02}:{:02} UTC", minute / 60 % 24, minute % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_minute_has_its_bar_and_lines_skip_empty_minutes() {
        let mut counts = KindMinuteCounts::new(1_000, "mail", "0123456789ab");
        counts.outcomes[0] = 7;
        counts.start_delay[1] = 7;
        let older = KindMinuteCounts {
            minute: 941,
            ..counts.clone()
        };
        let hour = LastHourCounts {
            minute: 1_000,
            counts: vec![older, counts],
        };
        let data = ChartData::for_last_hour(&hour, &[], &ChartEventMarkers::new(&[], 0..1));

        assert_eq!(
            [0, 1, 59].map(|place| data.bars[place].counts.outcomes[0]),
            [7, 0, 7]
        );
        let path = data.svg_path(|counts| quantile_us(DELAY(counts), 0.99));
        assert_eq!(path, "M0 76.7H5H10M590 76.7H595H600");
        let page = overview_charts(&hour, &[], &ChartEventMarkers::new(&[], 0..1)).into_string();
        assert!(page.contains("14 in all, most with 7 59 min ago"), "{page}");
    }

    #[test]
    fn a_minute_has_its_weekday() {
        assert_eq!(day_and_clock(1_796_115_600 / 60 + 5), "Tue 09:05 UTC");
    }
}
