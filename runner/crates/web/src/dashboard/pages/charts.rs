//! Charts: what ran in the last hour, day or week, for all kinds, one kind, or the kinds of a
//! queue.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::run_history::RunHistory;
use hourhand_store::records::minutes::OTHERS;
use hourhand_store::store_view::Seen;
use hourhand_store::{Counted, Store, quantile_us};
use hourhand_util::units::{instant_ms, rfc3339};
use maud::{Markup, html};
use tokio::sync::Mutex;

use self::sums::{AMONG_OTHERS, NO_DATA, Sums, Window};
use crate::api::Problem;
use crate::api::call::Answer;
use crate::dashboard::parts::charts::{of_range, within};
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::marks::Marks;
use crate::dashboard::parts::text::{full_time, link, number};
use crate::dashboard::visit::Visit;

mod sums;

pub(crate) const QUERY: &[&str] = &["kind", "queue", "range", "until"];

/// How long the history is cached. The last hour comes from the store's minutes, and is fresh.
const READ_EVERY: Duration = Duration::from_secs(60);
/// Queues in the filter, and in the note about kinds in several queues.
const QUEUES_MAX: usize = 1_000;
const QUEUES_NAMED: usize = 5;

/// A length of time that the page shows.
struct Range {
    name: &'static str,
    words: &'static str,
    minutes: u64,
    bar_minutes: u64,
    /// The duration of a bar, in words.
    bar_label: &'static str,
    /// The parts of the time axis.
    ticks: usize,
}

const HOUR: Range = Range {
    name: "1h",
    words: "Last hour",
    minutes: 60,
    bar_minutes: 1,
    bar_label: "minute",
    ticks: 6,
};
const CLOSE: Range = Range {
    name: "6h",
    words: "6 hours",
    minutes: 360,
    bar_minutes: 10,
    bar_label: "10 minutes",
    ticks: 6,
};
const DAY: Range = Range {
    name: "24h",
    words: "24 hours",
    minutes: 1_440,
    bar_minutes: 30,
    bar_label: "half hour",
    ticks: 6,
};
const WEEK: Range = Range {
    name: "7d",
    words: "7 days",
    minutes: 10_080,
    bar_minutes: 120,
    bar_label: "2 hours",
    ticks: 7,
};
const RANGES: [&Range; 4] = [&HOUR, &CLOSE, &DAY, &WEEK];

/// The history for all viewers. Its lock also lets only one page at a time sum the history.
#[derive(Default)]
pub(crate) struct Reading(Arc<Mutex<CachedRunHistory>>);

#[derive(Default)]
struct CachedRunHistory {
    /// `None` before the first read.
    expires_at: Option<Monotonic>,
    history: RunHistory,
}

/// The parsed parameters of the page.
struct Asked<'a> {
    kind: &'a str,
    queue: &'a str,
    range: &'static Range,
    window: Window,
    /// The store's current minute.
    now: u64,
}

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    visit.check_unbound()?;
    let opened = visit.store()?;
    let (verdict, snapshot) = opened.verdicts.read().await?;
    let hour = opened.view.last_hour().await?;
    let request = Asked::new(&visit, hour.minute)?;
    let kinds = selected_kinds(&visit, &*opened.store).await?;

    let mut cache = Arc::clone(&visit.dashboard.history.0).lock_owned().await;
    let needs_history = request.range.name != HOUR.name;
    if needs_history && cache.expires_at.is_none_or(|at| at <= monotonic()) {
        *cache = CachedRunHistory {
            expires_at: Some(monotonic() + READ_EVERY),
            history: RunHistory::read(&*opened.store).await?,
        };
    }

    let window = request.window;
    // A full week takes long enough to delay other requests of this thread.
    let summing = tokio::task::spawn_blocking(move || {
        Sums::new(window, &hour, &cache.history, kinds.as_ref())
    });
    let sums = summing
        .await
        .map_err(|_| Problem::unavailable("cannot sum the counts of runs"))?;

    let marks = Marks::new(&verdict.events, window.from..window.until);
    let content = request.page(sums, &snapshot, &marks);
    Ok(Frame::new("Charts", "/charts").around(&visit, &content))
}

/// The kinds that match the parameters `kind` and `queue`; `None` for all.
async fn selected_kinds(
    visit: &Visit,
    store: &dyn Store,
) -> Result<Option<BTreeSet<String>>, Problem> {
    let named_kind = visit.query.parsed::<Name>("kind")?;
    let Some(queue) = visit.query.parsed::<Name>("queue")? else {
        return Ok(named_kind.map(|kind| BTreeSet::from([kind.to_string()])));
    };

    let queues = store.counts_of(Counted::One(&queue)).await?.queues;
    let kinds = queues
        .iter()
        .flat_map(|queue| &queue.kinds)
        .filter(|kind| named_kind.as_ref().is_none_or(|named| named == *kind))
        .map(Name::to_string)
        .collect();
    Ok(Some(kinds))
}

impl<'a> Asked<'a> {
    fn new(visit: &'a Visit, now: u64) -> Result<Self, Problem> {
        let name = visit.query.text("range").unwrap_or(DAY.name);
        let range = RANGES.into_iter().find(|range| range.name == name);
        let range = range.ok_or_else(|| {
            Problem::wrong(format!("range: expected 1h, 6h, 24h or 7d, got {name:?}"))
        })?;

        let until = match visit.query.text("until") {
            None => u64::MAX,
            Some(_) if range.name == HOUR.name => {
                return Err(Problem::wrong(
                    "until: only the last hour has counts by minute: use range=6h",
                ));
            }
            Some(text) => instant_ms(text)
                .map_err(|error| Problem::wrong(format!("until: {error}")))?
                .div_ceil(60_000),
        };
        let until = until
            .min(now + 1)
            .max(range.minutes)
            .next_multiple_of(range.bar_minutes);
        let window = Window {
            from: until - range.minutes,
            until,
            bar: range.bar_minutes,
        };

        let text = |name| visit.query.text(name).unwrap_or_default();
        Ok(Self {
            kind: text("kind"),
            queue: text("queue"),
            range,
            window,
            now,
        })
    }

    /// The end of a window in an address. It is empty for a window that ends now, and so moves on
    /// with the time.
    fn until(&self, minute: u64) -> String {
        if minute > self.now {
            String::new()
        } else {
            rfc3339(minute * 60_000).replace(".000", "")
        }
    }

    fn link(&self, kind: &str, range: &Range, until: u64) -> String {
        let until = self.until(until);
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

    fn page(&self, mut sums: Sums, snapshot: &Seen, marks: &Marks<'_>) -> Markup {
        let Window { from, until, .. } = self.window;
        let range = self.range;

        let can_zoom_in = range.bar_minutes > CLOSE.bar_minutes;
        if can_zoom_in {
            for bar in &mut sums.bars {
                let middle = bar.counts.minute + range.bar_minutes / 2;
                let until = (middle + CLOSE.minutes / 2).next_multiple_of(60);
                bar.link = Some(self.link(self.kind, &CLOSE, until));
            }
        }

        let has_gap = |gap| sums.bars.iter().any(|bar| bar.gap == Some(gap));
        let has_no_data = has_gap(NO_DATA);
        let is_among_others = has_gap(AMONG_OTHERS);
        let oldest_minute = self.now.saturating_sub(WEEK.minutes - WEEK.bar_minutes);
        let has_earlier = range.name != HOUR.name && from > oldest_minute;

        html! {
            h1 { "Charts" }
            (self.filter(&sums.kinds, snapshot))
            div.head {
                nav.tabs aria-label="Range" {
                    @for other in RANGES {
                        a href=(self.link(self.kind, other, u64::MAX))
                            aria-current=[(other.name == range.name).then_some("true")] {
                                (other.words)
                            }
                    }
                }
                p.row {
                    span.dim {
                        (full_time(from * 60_000)) " to "
                        @if until > self.now { "now" } @else { (full_time(until * 60_000)) }
                    }
                    @if has_earlier { a href=(self.link(self.kind, range, from)) { "Earlier" } }
                    @if until <= self.now {
                        a href=(self.link(self.kind, range, until + range.minutes)) { "Later" }
                    }
                }
            }
            @if !self.queue.is_empty() { (self.about_queue(&sums, snapshot)) }
            section.charts.pairs aria-label=(range.words) {
                (of_range(std::mem::take(&mut sums.bars), range.ticks, range.bar_label, marks))
            }
            (marks.legend(snapshot.counts.now_ms))
            p.dim.more {
                @if can_zoom_in { "Click a bar for the six hours around it. " }
                @if has_no_data { "Shaded at the left: no data. " }
                @if is_among_others {
                    "Shaded: too many kinds ran to keep each one, so these counts may be too low."
                }
            }
            (self.table(&sums))
        }
    }

    fn filter(&self, kinds: &BTreeSet<String>, snapshot: &Seen) -> Markup {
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
                input type="hidden" name="range" value=(self.range.name);
                input type="hidden" name="until" value=(self.until(self.window.until));
                button { "Show" }
            }
        }
    }

    fn about_queue(&self, sums: &Sums, snapshot: &Seen) -> Markup {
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

    fn table(&self, sums: &Sums) -> Markup {
        const TIMES: [&str; 4] = [
            "Median duration",
            "p99 duration",
            "Median start delay",
            "p99 start delay",
        ];
        let mut rows: Vec<_> = sums.by_kind.iter().collect();
        rows.sort_by_key(|(kind, counts)| (*kind == OTHERS, Reverse(counts.runs())));

        html! {
            section #kinds {
                h2 { "By kind" }
                @if rows.is_empty() {
                    p.dim { "No runs were counted in this time." }
                } @else {
                    table.cards {
                        thead {
                            tr {
                                th scope="col" { "Kind" }
                                @for head in ["Runs", "Failed"].iter().chain(&TIMES) {
                                    th.n scope="col" { (head) }
                                }
                            }
                        }
                        tbody {
                            @for (kind, counts) in rows {
                                @let runs = counts.runs();
                                @let failed = counts.failed();
                                @let times = [&counts.run, &counts.start_delay].map(|buckets| [(buckets, 0.5), (buckets, 0.99)]);
                                tr {
                                    th scope="row" {
                                        @if kind == OTHERS {
                                            "Not counted by kind"
                                        } @else {
                                            a href=(self.link(kind, self.range, self.window.until)) {
                                                (kind)
                                            }
                                        }
                                    }
                                    td.n data-label=(if runs == 1 { "run" } else { "runs" }) {
                                        (number(runs))
                                    }
                                    td.n.zero[failed == 0].bad[failed * 2 > runs]
                                        data-label="failed" {
                                        (number(failed))
                                        @if failed > 0 { " (" (share(failed, runs)) ")" }
                                    }
                                    @for (head, (buckets, quantile)) in TIMES.iter().zip(times.into_iter().flatten()) {
                                        td.n data-label=(head.to_lowercase()) {
                                            (within(quantile_us(buckets, quantile)))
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
fn share(failed: u64, runs: u64) -> String {
    match failed.saturating_mul(1_000) / runs.max(failed) {
        0 => "< 0.1 %".to_owned(),
        tenths @ 1..100 => format!("{}.{} %", tenths / 10, tenths % 10),
        tenths => format!("{} %", tenths / 10),
    }
}
