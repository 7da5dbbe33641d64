//! Charts of the last hour, drawn as SVG: bars and lines without a script.

use hourhand_store::records::minutes::BUCKETS;
use hourhand_store::store_view::LastHour;
use hourhand_store::{KindMinute, quantile_us};
use maud::{Markup, html};

use super::text::{duration_us, number};

/// Minutes of a chart, with the current one.
const MINUTES: usize = 60;
/// Width of a minute, in the units of a chart.
const WIDTH: usize = 10;
/// The lowest top of a chart with bars: a single failure is no tower.
const TOP_MIN: u64 = 10;
/// A start delay at the bottom, in microseconds, and how many times ten lead to the top.
const DELAY_MIN_US: f64 = 100.0;
const DELAY_DECADES: f64 = 6.0;
/// Marks of start delays.
const DELAY_MARKS: [(&str, f64); 3] = [("1 ms", 1e3), ("100 ms", 1e5), ("10 s", 1e7)];

/// All kinds in one minute.
struct Minute {
    completed: u64,
    failed: u64,
    half_us: Option<u64>,
    most_us: Option<u64>,
}

pub(crate) fn all(hour: &LastHour) -> Markup {
    let minutes: Vec<Minute> = (0..MINUTES as u64).rev().map(|ago| Minute::new(hour, ago)).collect();
    // The current one has only begun.
    let last = &minutes[MINUTES - 2];
    let completed = |minute: &Minute| minute.completed;
    let failed = |minute: &Minute| minute.failed;
    let jobs = html! { b { (number(last.completed)) } " completed, " b { (number(last.failed)) } " failed" };
    let failures = html! { b { (number(last.failed)) } " in the last minute" };
    html! {
        (bars("chart-jobs", "Jobs per minute", &jobs, &minutes, &[("done", &completed), ("fail", &failed)]))
        (delays(&minutes))
        (bars("chart-failed", "Failed attempts per minute", &failures, &minutes, &[("fail", &failed)]))
    }
}

impl Minute {
    fn new(hour: &LastHour, ago: u64) -> Self {
        let own = || hour.counts.iter().filter(|counts| counts.minute + ago == hour.minute);
        let mut delays = [0; BUCKETS];
        for counts in own() {
            delays.iter_mut().zip(counts.start_delay).for_each(|(sum, count)| *sum += count);
        }
        Self {
            completed: own().map(|counts| counts.outcomes[0]).sum(),
            failed: own().map(KindMinute::failed).sum(),
            half_us: quantile_us(&delays, 0.5),
            most_us: quantile_us(&delays, 0.99),
        }
    }
}

fn minutes_ago(place: usize) -> String {
    match MINUTES - 1 - place {
        0 => "This minute".to_owned(),
        ago => format!("{ago} min ago"),
    }
}

/// One layer of bars: its class, and its number in a minute.
type Layer<'a> = (&'static str, &'a dyn Fn(&Minute) -> u64);

fn bars(id: &str, title: &str, now: &Markup, minutes: &[Minute], layers: &[Layer<'_>]) -> Markup {
    let sum = |minute: &Minute| layers.iter().map(|(_, count)| count(minute)).sum::<u64>();
    let most = minutes.iter().map(sum).max().unwrap_or_default();
    let top = top_of(most.max(TOP_MIN));
    let (total, busiest) =
        (minutes.iter().map(sum).sum(), minutes.iter().position(|minute| sum(minute) == most));
    let spoken = match busiest {
        Some(busiest) if most > 0 => format!(
            "{title} in the last 60 minutes: {} in all, most with {} {}",
            number(total),
            number(most),
            minutes_ago(busiest).to_lowercase()
        ),
        _ => format!("{title} in the last 60 minutes: none"),
    };
    let height = |count: u64| count as f64 * 100.0 / top as f64;
    let rows = minutes.iter().enumerate().map(|(place, minute)| {
        let mut y = 100.0;
        html! {
            g {
                @for (class, count) in layers {
                    @let height = height(count(minute));
                    @if height > 0.0 {
                        @let () = y -= height;
                        rect class=(class) x=(place * WIDTH + 1) y=(format!("{y:.1}")) width=(WIDTH - 2)
                            height=(format!("{height:.1}")) {}
                    }
                }
                rect.spot x=(place * WIDTH) y="0" width=(WIDTH) height="100" {
                    title {
                        (minutes_ago(place)) ": "
                        @if layers.len() > 1 { (number(minute.completed)) " completed, " }
                        (number(minute.failed)) " failed"
                    }
                }
            }
        }
    });
    html! {
        figure.chart id=(id) {
            figcaption { h2 { (title) } p { (now) } }
            svg role="img" aria-label=(spoken) width="100%" height="96" {
                @for y in ["0", "50%", "100%"] { line.grid x1="0" x2="100%" y1=(y) y2=(y) {} }
                svg viewBox=(format!("0 0 {} 100", MINUTES * WIDTH)) preserveAspectRatio="none" width="100%" height="100%" {
                    @for row in rows { (row) }
                }
                text x="0" y="0" dy="-4" { (number(top)) }
            }
            (ends())
        }
    }
}

/// The next number above the highest bar that is easy to read.
fn top_of(most: u64) -> u64 {
    let mut unit = 1;
    loop {
        for step in [1, 2, 4, 5, 8] {
            if u64::saturating_mul(step, unit) >= most {
                return u64::saturating_mul(step, unit);
            }
        }
        unit = u64::saturating_mul(unit, 10);
    }
}

fn ends() -> Markup {
    html! { div.ends aria-hidden="true" { span { "60 min ago" } span { "now" } } }
}

/// How far down a start delay is, in percent.
fn depth(us: f64) -> f64 {
    100.0 - ((us / DELAY_MIN_US).log10() / DELAY_DECADES * 100.0).clamp(0.0, 100.0)
}

fn within(us: Option<u64>) -> String {
    match us {
        None => "–".to_owned(),
        Some(u64::MAX) => "more than 30 min".to_owned(),
        Some(us @ 1_000..10_000) if us % 1_000 == 0 => format!("{} ms", us / 1_000),
        Some(us) => duration_us(us),
    }
}

fn delays(minutes: &[Minute]) -> Markup {
    // The current one has only begun: it comes second.
    let mut latest = minutes[MINUTES - 2..].iter().chain(minutes.iter().rev());
    let last = latest.find(|minute| minute.most_us.is_some());
    let (half, most) = last.map_or((None, None), |minute| (minute.half_us, minute.most_us));
    let worst = minutes.iter().filter_map(|minute| minute.most_us).max();
    let spoken = match worst {
        Some(_) => format!(
            "Start delay in the last 60 minutes: 99 % within {} now, and within {} in the worst minute",
            within(most),
            within(worst)
        ),
        None => "Start delay in the last 60 minutes: no job ran".to_owned(),
    };
    let class = if most.is_some_and(|us| us > 1_000_000) { "late" } else { "" };
    html! {
        figure.chart #chart-delay {
            figcaption {
                h2 { "Start delay" }
                @if last.is_some() {
                    p {
                        span.p50 { "half within " b { (within(half)) } "," } " "
                        span.p99 { "99 % within " b.(class) { (within(most)) } }
                    }
                } @else {
                    p { "no job ran" }
                }
            }
            svg role="img" aria-label=(spoken) width="100%" height="96" {
                @for (_, us) in DELAY_MARKS {
                    @let y = format!("{:.1}%", depth(us));
                    line.grid x1="0" x2="100%" y1=(y) y2=(y) {}
                }
                line.grid x1="0" x2="100%" y1="100%" y2="100%" {}
                svg viewBox=(format!("0 0 {} 100", MINUTES * WIDTH)) preserveAspectRatio="none" width="100%" height="100%" {
                    path.p50 d=(path(minutes, |minute| minute.half_us)) {}
                    path.p99 d=(path(minutes, |minute| minute.most_us)) {}
                    @for (place, minute) in minutes.iter().enumerate() {
                        rect.spot x=(place * WIDTH) y="0" width=(WIDTH) height="100" {
                            title {
                                (minutes_ago(place)) ": "
                                @if minute.most_us.is_some() {
                                    "half within " (within(minute.half_us)) ", 99 % within " (within(minute.most_us))
                                } @else {
                                    "no job ran"
                                }
                            }
                        }
                    }
                }
                // Over the lines, which would cross them out.
                @for (mark, us) in DELAY_MARKS { text x="0" y=(format!("{:.1}%", depth(us))) dy="-4" { (mark) } }
            }
            (ends())
        }
    }
}

/// A line through the minutes that have a value. A single one gets the width of its minute.
fn path(minutes: &[Minute], value: impl Fn(&Minute) -> Option<u64>) -> String {
    let mut path = String::new();
    let (mut before, mut last) = (false, None);
    for (place, minute) in minutes.iter().enumerate() {
        let x = place * WIDTH + WIDTH / 2;
        let y = value(minute).map(|us| format!("{:.1}", depth(us as f64)));
        if let Some(y) = &y {
            path += &if before { format!("L{x} {y}") } else { format!("M{} {y}H{x}", x - WIDTH / 2) };
        } else if before {
            path += &format!("H{}", place * WIDTH);
        }
        before = y.is_some();
        last = y;
    }
    if last.is_some() {
        path += &format!("H{}", MINUTES * WIDTH);
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_ends_at_a_round_number() {
        let tops = [0, 1, 3, 6, 9, 11, 412, 1_390, 100_000].map(top_of);
        assert_eq!(tops, [1, 1, 4, 8, 10, 20, 500, 2_000, 100_000]);
        assert_eq!(top_of(u64::MAX), u64::MAX);
    }

    #[test]
    fn minutes_have_their_place_and_gaps_stay_gaps() {
        let mut counts = KindMinute::new(1_000, "mail", "0123456789ab");
        counts.outcomes[0] = 7;
        counts.start_delay[1] = 7;
        let older = KindMinute { minute: 941, ..counts.clone() };
        let hour = LastHour { minute: 1_000, counts: vec![older, counts] };
        let minutes: Vec<Minute> = (0..60).rev().map(|ago| Minute::new(&hour, ago)).collect();
        assert_eq!((minutes[0].completed, minutes[1].completed, minutes[59].completed), (7, 0, 7));
        assert_eq!(path(&minutes, |minute| minute.most_us), "M0 76.7H5H10M590 76.7H595H600");
        let page = all(&hour).0;
        assert!(page.contains("14 in all, most with 7 59 min ago"), "{page}");
    }
}
