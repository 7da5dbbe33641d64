//! The markers of the fleet's events in charts, and their legend.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use hourhand_fleet::events::{FleetEventRecord, FleetEventType};
use hourhand_util::phrases::abbreviated_list;
use maud::{Html, html};

use super::text::{link, time};

const MARKERS_MAX: usize = 50;
const LEGEND_ENTRIES_MAX: usize = 3;

/// The events in the time of a chart.
pub(crate) struct ChartEventMarkers<'a> {
    range_ms: Range<u64>,
    /// With their times, the latest first. Operators' actions come last, because there can be many.
    events: Vec<(u64, &'a FleetEventRecord)>,
}

impl<'a> ChartEventMarkers<'a> {
    /// `minutes` count from 1970. Alerts get no mark, because they follow from what a chart shows.
    pub(crate) fn new(all: &'a [FleetEventRecord], minutes: Range<u64>) -> Self {
        let range_ms = minutes.start * 60_000..minutes.end * 60_000;
        let mut events = Vec::new();
        for event in all
            .iter()
            .filter(|event| event.sort != FleetEventType::Alert)
        {
            let mut times = BTreeSet::from([event.last_ms]);
            // The repeats of a hot reload are the same change on further runners.
            if event.sort != FleetEventType::Reload {
                times.insert(event.first_ms);
            }
            events.extend(times.range(range_ms.clone()).map(|at_ms| (*at_ms, event)));
        }

        events
            .sort_by_key(|(at_ms, event)| (event.sort == FleetEventType::Action, Reverse(*at_ms)));
        events.truncate(MARKERS_MAX);
        Self { range_ms, events }
    }

    /// The markers, for an SVG whose width spans the time range.
    pub(crate) fn to_svg(&self) -> Html {
        let Range { start, end } = self.range_ms;
        html! {
            @for (at_ms, event) in self.events.iter().rev() {
                @let x = format!("{:.2}%", (at_ms - start) as f64 * 100.0 / (end - start) as f64);
                g.event.(event.sort.as_str()) {
                    @if event.sort != FleetEventType::Action { line x1=(x) x2=(x) y1="0" y2="100%" {} }
                    circle cx=(x) cy="-4" r="4" { title { (event.text) } }
                }
            }
        }
    }

    /// The first marks in words, because a phone shows no tooltips.
    pub(crate) fn legend(&self, now_ms: u64) -> Html {
        let mut seen_ids = BTreeSet::new();
        let distinct = self
            .events
            .iter()
            .filter(|(_, event)| seen_ids.insert(&event.id));
        let mut listed = Vec::from_iter(distinct.take(LEGEND_ENTRIES_MAX));
        listed.sort_by_key(|(at_ms, _)| Reverse(*at_ms));
        html! {
            ul #marks aria-label="Events in the charts" {
                @for (at_ms, event) in listed {
                    li.cut.event.(event.sort.as_str()) { (time(*at_ms, now_ms)) " " (legend_text(event)) }
                }
                @if !self.events.is_empty() {
                    li { a href=(link("/events", &[])) { "All events" } }
                }
            }
        }
    }
}

/// The text of a hot reload has two long hashes, and names only one of its runners.
fn legend_text(event: &FleetEventRecord) -> String {
    match event.sort {
        FleetEventType::Reload => format!("Hot reload of {}", abbreviated_list(&event.kinds)),
        _ => event.text.clone(),
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::name;

    use super::*;

    #[test]
    fn a_hot_reload_on_two_runners_is_listed_once_without_hashes() {
        let events = [FleetEventRecord {
            kinds: vec![name("pay")],
            first_ms: 1_000,
            last_ms: 2_000,
            ..FleetEventRecord::new(FleetEventType::Reload, "", "3f1c replaces 9b41 on r1")
        }];
        let markers = ChartEventMarkers::new(&events, 0..1);

        let legend = markers.legend(60_000).into_string();
        assert_eq!(legend.matches("Hot reload of pay").count(), 1, "{legend}");
        assert!(!legend.contains("3f1c"), "{legend}");
        assert_eq!(markers.to_svg().into_string().matches("<circle").count(), 1);
    }
}
