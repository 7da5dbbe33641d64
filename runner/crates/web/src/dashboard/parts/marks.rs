//! The markers of the fleet's events in charts, and their legend.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use hourhand_fleet::events::{FleetEventRecord, FleetEventType};
use maud::{Markup, html};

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
            let times = BTreeSet::from([event.first_ms, event.last_ms]);
            events.extend(times.range(range_ms.clone()).map(|at_ms| (*at_ms, event)));
        }

        events
            .sort_by_key(|(at_ms, event)| (event.sort == FleetEventType::Action, Reverse(*at_ms)));
        events.truncate(MARKERS_MAX);
        Self { range_ms, events }
    }

    /// The markers, for an SVG whose width spans the time range.
    pub(crate) fn to_svg(&self) -> Markup {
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
    pub(crate) fn legend(&self, now_ms: u64) -> Markup {
        let mut listed = Vec::from_iter(self.events.iter().take(LEGEND_ENTRIES_MAX));
        listed.sort_by_key(|(at_ms, _)| Reverse(*at_ms));
        html! {
            ul #marks aria-label="Events in the charts" {
                @for (at_ms, event) in listed {
                    li.cut.event.(event.sort.as_str()) { (time(*at_ms, now_ms)) " " (event.text) }
                }
                @if !self.events.is_empty() {
                    li { a href=(link("/events", &[])) { "All events" } }
                }
            }
        }
    }
}
