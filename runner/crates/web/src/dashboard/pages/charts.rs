//! Charts: what ran in the last hour, day or week, for all kinds, one kind, or the kinds of a
//! queue.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::run_history::WeekOfAttemptCounts;
use hourhand_store::records::minutes::OTHERS;
use hourhand_store::store_view::StoreStatsSnapshot;
use hourhand_store::{QueueSelection, Store, quantile_us};
use hourhand_util::units::{parse_timestamp_ms, rfc3339};
use maud::{Html, html};
use tokio::sync::Mutex;

use self::sums::{AMONG_OTHERS, AttemptTotalsByBarAndKind, ChartTimeWindow, NO_DATA};
use crate::api::{ApiError, RouteResult};
use crate::dashboard::parts::charts::{format_quantile, range_charts};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::marks::ChartEventMarkers;
use crate::dashboard::parts::markup::{hidden, tab};
use crate::dashboard::parts::text::{format_count, full_time, link};
use crate::dashboard::request::DashboardRequest;

mod sums;

pub(crate) const PARAMS: &[&str] = &["kind", "queue", "range", "until"];

/// How long the history is cached. The last hour comes from the store's minutes, and is fresh.
const HISTORY_CACHE_TTL: Duration = Duration::from_secs(60);
/// Queues in the filter, and in the note about kinds in several queues.
const QUEUES_MAX: usize = 1_000;
const QUEUES_NAMED: usize = 5;

/// A length of time that the page shows.
struct ChartRangePreset {
    name: &'static str,
    label: &'static str,
    minutes: u64,
    bar_minutes: u64,
    /// The duration of a bar, in words.
    bar_label: &'static str,
    /// The parts of the time axis.
    ticks: usize,
}

const HOUR: ChartRangePreset = ChartRangePreset {
    name: "1h",
    label: "Last hour",
    minutes: 60,
    bar_minutes: 1,
    bar_label: "minute",
    ticks: 6,
};
const SIX_HOURS: ChartRangePreset = ChartRangePreset {
    name: "6h",
    label: "6 hours",
    minutes: 360,
    bar_minutes: 10,
    bar_label: "10 minutes",
    ticks: 6,
};
const DAY: ChartRangePreset = ChartRangePreset {
    name: "24h",
    label: "24 hours",
    minutes: 1_440,
    bar_minutes: 30,
    bar_label: "half hour",
    ticks: 6,
};
const WEEK: ChartRangePreset = ChartRangePreset {
    name: "7d",
    label: "7 days",
    minutes: 10_080,
    bar_minutes: 120,
    bar_label: "2 hours",
    ticks: 7,
};
const RANGES: [&ChartRangePreset; 4] = [&HOUR, &SIX_HOURS, &DAY, &WEEK];

/// The history for all viewers. Its lock also lets only one page at a time sum the history.
#[derive(Default)]
pub(crate) struct AttemptCountHistoryCache(Arc<Mutex<CachedAttemptCountHistory>>);

#[derive(Default)]
struct CachedAttemptCountHistory {
    /// `None` before the first read.
    expires_at: Option<Monotonic>,
    history: WeekOfAttemptCounts,
}

/// The parsed parameters of the page.
struct ChartsPageParams<'a> {
    kind: &'a str,
    queue: &'a str,
    range: &'static ChartRangePreset,
    window: ChartTimeWindow,
    /// The store's current minute.
    now_minute: u64,
}

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    request.check_unbound()?;
    let backend = request.store()?;
    let (verdict, snapshot) = backend.health_cache.read().await?;
    let hour = backend.stats_cache.last_hour().await?;
    let params = ChartsPageParams::new(&request, hour.minute)?;
    let kinds = selected_kinds(&request, &*backend.store).await?;

    let mut cache = Arc::clone(&request.dashboard.history_cache.0)
        .lock_owned()
        .await;
    let needs_history = params.range.name != HOUR.name;
    if needs_history && cache.expires_at.is_none_or(|at| at <= monotonic()) {
        *cache = CachedAttemptCountHistory {
            expires_at: Some(monotonic() + HISTORY_CACHE_TTL),
            history: WeekOfAttemptCounts::read(&*backend.store).await?,
        };
    }

    let window = params.window;
    // A full week takes long enough to delay other requests of this thread.
    let summing = tokio::task::spawn_blocking(move || {
        AttemptTotalsByBarAndKind::new(window, &hour, &cache.history, kinds.as_ref())
    });
    let sums = summing
        .await
        .map_err(|_| ApiError::unavailable("cannot sum the counts of attempts"))?;

    let markers = ChartEventMarkers::new(&verdict.events, window.from_minute..window.until_minute);
    let content = params.render(sums, &snapshot, &markers);
    Ok(PageLayout::new("Charts", "/charts").render(&request, &content))
}

/// The kinds that match the parameters `kind` and `queue`; `None` for all.
async fn selected_kinds(
    request: &DashboardRequest,
    store: &dyn Store,
) -> Result<Option<BTreeSet<String>>, ApiError> {
    let named_kind = request.query.parsed::<Name>("kind")?;
    let Some(queue) = request.query.parsed::<Name>("queue")? else {
        return Ok(named_kind.map(|kind| BTreeSet::from([kind.to_string()])));
    };

    let queues = store.counts_of(QueueSelection::One(&queue)).await?.queues;
    let kinds = queues
        .iter()
        .flat_map(|queue| &queue.kinds)
        .filter(|kind| named_kind.as_ref().is_none_or(|named| named == *kind))
        .map(Name::to_string)
        .collect();
    Ok(Some(kinds))
}

impl<'a> ChartsPageParams<'a> {
    fn new(request: &'a DashboardRequest, now_minute: u64) -> Result<Self, ApiError> {
        let name = request.query.text("range").unwrap_or(DAY.name);
        let range = RANGES.into_iter().find(|range| range.name == name);
        let range = range.ok_or_else(|| {
            ApiError::bad_request(format!("range: expected 1h, 6h, 24h or 7d, got {name:?}"))
        })?;

        let until = match request.query.text("until") {
            None => u64::MAX,
            Some(_) if range.name == HOUR.name => {
                return Err(ApiError::bad_request(
                    "until: only the last hour has counts by minute: use range=6h",
                ));
            }
            Some(text) => parse_timestamp_ms(text)
                .map_err(|error| ApiError::in_param("until", error))?
                .div_ceil(60_000),
        };
        let until = until
            .min(now_minute + 1)
            .max(range.minutes)
            .next_multiple_of(range.bar_minutes);
        let window = ChartTimeWindow {
            from_minute: until - range.minutes,
            until_minute: until,
            bar_minutes: range.bar_minutes,
        };

        let text = |name| request.query.text(name).unwrap_or_default();
        Ok(Self {
            kind: text("kind"),
            queue: text("queue"),
            range,
            window,
            now_minute,
        })
    }

    /// The end of a window in an address. It is empty for a window that ends now, and so moves on
    /// with the time.
    fn until_param(&self, minute: u64) -> String {
        if minute > self.now_minute {
            String::new()
        } else {
            rfc3339(minute * 60_000).replace(".000", "")
        }
    }

    fn url(&self, kind: &str, range: &ChartRangePreset, until: u64) -> String {
        let until = self.until_param(until);
        link(
            "/charts",
            &[
                ("kind", kind),
                ("queue", self.queue),
                ("range", range.name),
                ("until", &until),
            ],
        )
    }

    fn render(
        &self,
        mut sums: AttemptTotalsByBarAndKind,
        snapshot: &StoreStatsSnapshot,
        markers: &ChartEventMarkers<'_>,
    ) -> Html {
        let ChartTimeWindow {
            from_minute: from,
            until_minute: until,
            ..
        } = self.window;
        let range = self.range;

        let can_zoom_in = range.bar_minutes > SIX_HOURS.bar_minutes;
        if can_zoom_in {
            for bar in &mut sums.bars {
                let middle = bar.counts.minute + range.bar_minutes / 2;
                let until = (middle + SIX_HOURS.minutes / 2).next_multiple_of(60);
                bar.link = Some(self.url(self.kind, &SIX_HOURS, until));
            }
        }

        let has_gap = |gap| sums.bars.iter().any(|bar| bar.gap == Some(gap));
        let has_no_data = has_gap(NO_DATA);
        let is_among_others = has_gap(AMONG_OTHERS);
        let oldest_minute = self
            .now_minute
            .saturating_sub(WEEK.minutes - WEEK.bar_minutes);
        let has_earlier = range.name != HOUR.name && from > oldest_minute;

        html! {
            h1 { "Charts" }
            (self.filter_form(&sums.kinds, snapshot))
            div.head {
                nav.tabs aria-label="Range" {
                    @for other in RANGES {
                        (tab(&self.url(self.kind, other, u64::MAX), other.name == range.name, html! { (other.label) }))
                    }
                }
                p.row {
                    span.dim {
                        (full_time(from * 60_000)) " to "
                        @if until > self.now_minute { "now" } @else { (full_time(until * 60_000)) }
                    }
                    @if has_earlier { a href=(self.url(self.kind, range, from)) { "Earlier" } }
                    @if until <= self.now_minute {
                        a href=(self.url(self.kind, range, until + range.minutes)) { "Later" }
                    }
                }
            }
            @if !self.queue.is_empty() { (self.shared_kinds_note(&sums, snapshot)) }
            section.charts.pairs aria-label=(range.label) {
                (range_charts(std::mem::take(&mut sums.bars), range.ticks, range.bar_label, markers))
            }
            (markers.legend(snapshot.counts.now_ms))
            p.dim.more {
                @if can_zoom_in { "Click a bar for the six hours around it. " }
                @if has_no_data { "Shaded at the left: no data. " }
                @if is_among_others {
                    "Shaded: too many kinds ran to keep each one, so these counts may be too low."
                }
            }
            (self.kinds_table(&sums))
        }
    }

    fn filter_form(&self, kinds: &BTreeSet<String>, snapshot: &StoreStatsSnapshot) -> Html {
        let choice = |name: &str, label: &str, chosen: &str, mut names: BTreeSet<String>| {
            names.extend([chosen.to_owned(), String::new()]);
            html! {
                div {
                    label for={ "f-" (name) } { (label) }
                    select id={ "f-" (name) } name=(name) {
                        @for value in &names {
                            option value=(value) selected[value == chosen] {
                                @if value.is_empty() { "All" } (value)
                            }
                        }
                    }
                }
            }
        };
        let queues = snapshot
            .counts
            .queues
            .iter()
            .take(QUEUES_MAX)
            .map(|counts| counts.queue.to_string());

        html! {
            form.filters action=(link("/charts", &[])) {
                (choice("kind", "Kind", self.kind, kinds.clone()))
                (choice("queue", "Kinds of the queue", self.queue, queues.collect()))
                (hidden("range", self.range.name))
                (hidden("until", self.until_param(self.window.until_minute)))
                button { "Show" }
            }
        }
    }

    fn shared_kinds_note(
        &self,
        sums: &AttemptTotalsByBarAndKind,
        snapshot: &StoreStatsSnapshot,
    ) -> Html {
        let others = snapshot
            .counts
            .queues
            .iter()
            .filter(|counts| counts.queue.as_str() != self.queue);
        let sharing = others.filter(|counts| {
            counts
                .kinds
                .iter()
                .any(|kind| sums.by_kind.contains_key(kind.as_str()))
        });
        let names: Vec<&str> = sharing.map(|counts| counts.queue.as_str()).collect();

        html! {
            p #about-queue {
                "Runs are counted by kind. These are all runs of the kinds that have been in "
                b { (self.queue) }
                @if !names.is_empty() {
                    ", also their runs in "
                    b { (names[..names.len().min(QUEUES_NAMED)].join(", ")) }
                    @if names.len() > QUEUES_NAMED { " and other queues" }
                }
                "."
            }
        }
    }

    fn kinds_table(&self, sums: &AttemptTotalsByBarAndKind) -> Html {
        const TIMES: [&str; 4] = [
            "Median duration",
            "p99 duration",
            "Median start delay",
            "p99 start delay",
        ];
        let mut rows: Vec<_> = sums.by_kind.iter().collect();
        rows.sort_by_key(|(kind, counts)| (*kind == OTHERS, Reverse(counts.attempts())));

        html! {
            section #kinds {
                h2 { "By kind" }
                @if rows.is_empty() {
                    p.dim { "No runs were counted in this time." }
                } @else {
                    table.cards {
                        thead {
                            tr {
                                th { "Kind" }
                                @for head in ["Runs", "Failed"].iter().chain(&TIMES) {
                                    th.n { (head) }
                                }
                            }
                        }
                        tbody {
                            @for (kind, counts) in rows {
                                @let runs = counts.attempts();
                                @let failed = counts.failed_or_lost();
                                @let times = [&counts.run, &counts.start_delay].map(|buckets| [(buckets, 0.5), (buckets, 0.99)]);
                                tr {
                                    th scope="row" {
                                        @if kind == OTHERS {
                                            "Not counted by kind"
                                        } @else {
                                            a href=(self.url(kind, self.range, self.window.until_minute)) {
                                                (kind)
                                            }
                                        }
                                    }
                                    td.n data-label=(if runs == 1 { "run" } else { "runs" }) {
                                        (format_count(runs))
                                    }
                                    td.n.zero[failed == 0].bad[failed * 2 > runs]
                                        data-label="failed" {
                                        (format_count(failed))
                                        @if failed > 0 { " (" (failure_percentage(failed, runs)) ")" }
                                    }
                                    @for (head, (buckets, quantile)) in TIMES.iter().zip(times.into_iter().flatten()) {
                                        td.n data-label=(head.to_lowercase()) {
                                            (format_quantile(quantile_us(buckets, quantile)))
                                        }
                                    }
                                }
                            }
                        }
                    }
                    p.dim.more {
                        "Times are rounded up to the next limit of a histogram: 1, 2.5, 5, 10 ms and so on."
                    }
                }
            }
        }
    }
}

/// The share of failed attempts. A job can also fail without a run.
fn failure_percentage(failed: u64, runs: u64) -> String {
    match failed.saturating_mul(1_000) / runs.max(failed) {
        0 => "< 0.1 %".to_owned(),
        tenths @ 1..100 => format!("{}.{} %", tenths / 10, tenths % 10),
        tenths => format!("{} %", tenths / 10),
    }
}
