//! The life of a job, drawn to scale from when it was due.

use hourhand_core::job::JobView;
use maud::{Markup, html};

use super::attempts::{self, Attempt};
use super::text::duration_us;

/// Where a wait for the due time ends, in percent. It is not to scale: most are much longer than the rest.
const WAIT: f64 = 20.0;
/// A shorter wait is not drawn.
const WAITED_MIN_US: u64 = 50_000;
/// The narrowest bar, in percent.
const BAR_MIN: f64 = 0.4;
/// The shortest distance of two labels, in percent.
const LABELS_APART: f64 = 18.0;

/// A bar: an attempt from its start to its end, in microseconds since 1970.
struct Bar {
    attempt: u32,
    from_us: u64,
    to_us: u64,
    class: &'static str,
    /// What became of it, and after how long if that is known.
    text: String,
}

/// Nothing for a job that has not been due yet.
pub(crate) fn show(view: &JobView, now_ms: u64) -> Markup {
    let bars = bars(view, now_ms * 1_000);
    let enqueued_us = view.job.enqueued_ms * 1_000;
    let Some(first) = bars.first() else {
        return html! {};
    };
    let last = view
        .ended_us
        .filter(|_| view.state.is_finished())
        .unwrap_or(now_ms * 1_000);
    // Of several attempts, only the last one's start delay is known.
    let (label, late_us) = if bars.len() == 1 {
        ("due", view.lateness_us.unwrap_or(0))
    } else {
        ("started", 0)
    };
    let due_us = first.from_us.saturating_sub(late_us).max(enqueued_us);
    let waited_us = due_us - enqueued_us;
    let has_waited = waited_us >= WAITED_MIN_US;
    let begin = if has_waited { WAIT } else { 0.0 };
    let end_us = bars
        .iter()
        .map(|bar| bar.to_us)
        .max()
        .unwrap_or(last)
        .max(last)
        .max(due_us + 1);
    let scale = (100.0 - begin) / (end_us - due_us) as f64;
    let x = |at_us: u64| begin + at_us.saturating_sub(due_us) as f64 * scale;
    let percent = |x: f64| format!("{x:.1}%");
    let marks = marks(end_us - due_us)
        .into_iter()
        .map(|us| (x(due_us + us), format!("+{}", round(us))));
    let marks: Vec<(f64, String)> = marks
        .filter(|(x, _)| *x > begin + LABELS_APART && *x < 100.0 - LABELS_APART)
        .collect();
    let ends = if view.state.is_finished() {
        "ended"
    } else {
        "now"
    };
    let beginning = if has_waited {
        "enqueued".to_owned()
    } else {
        format!("enqueued, {label}")
    };
    html! {
        section #life {
            h2 { "Timeline" }
            div.life {
                svg role="img" aria-label=(spoken(waited_us, &bars)) width="100%" height="64" {
                    line.grid x1="0%" x2="0%" y1="18" y2="48" {}
                    text x="0%" y="60" { (beginning) }
                    @if has_waited {
                        line.grid x1=(percent(WAIT)) x2=(percent(WAIT)) y1="18" y2="48" {}
                        text x=(percent(WAIT)) y="60" { (label) }
                    }
                    @for (x, label) in &marks {
                        line.grid x1=(percent(*x)) x2=(percent(*x)) y1="18" y2="48" {}
                        text.mark x=(percent(*x)) y="60" text-anchor="middle" { (label) }
                    }
                    line.grid x1="100%" x2="100%" y1="18" y2="48" {}
                    text x="100%" y="60" text-anchor="end" { (ends) }
                    line.wait x1="0%" x2="100%" y1="32" y2="32" {}
                    @if has_waited { text x=(percent(WAIT / 2.0)) y="26" text-anchor="middle" { (duration_us(waited_us)) } }
                    @for bar in &bars {
                        @let from = x(bar.from_us).min(100.0 - BAR_MIN);
                        @let width = (x(bar.to_us) - from).max(BAR_MIN);
                        rect.attempt.(bar.class) x=(percent(from)) y="22" width=(percent(width)) height="20" {
                            title { "Attempt " (bar.attempt) ": " (bar.text) }
                        }
                    }
                    @for (bar, x) in numbers(&bars, x) { text.number x=(percent(x)) y="14" text-anchor=[(x > 98.0).then_some("end")] { (bar.attempt) } }
                }
            }
        }
    }
}

/// The attempts since the job was last retried by hand. Of one whose runner was lost, only the end is known.
fn bars(view: &JobView, now_us: u64) -> Vec<Bar> {
    let current = attempts::of(view)
        .into_iter()
        .filter(|attempt| attempt.is_current);
    let bar = |attempt: Attempt<'_>| {
        let to_us = attempt.ended_us.unwrap_or(now_us);
        let from_us = attempt.started_us.unwrap_or(to_us).min(to_us);
        let class = match attempt.shown().0 {
            "completed" => "done",
            "dead" => "fail",
            _ => "run",
        };
        let word = attempt.shown().1;
        let text = match attempt.started_us {
            Some(_) => format!("{word} after {}", duration_us(to_us - from_us)),
            None => "lost with its runner".to_owned(),
        };
        Bar {
            attempt: attempt.number,
            from_us,
            to_us,
            class,
            text,
        }
    };
    current.map(bar).collect()
}

/// The bars whose numbers have room, with the places of those.
fn numbers(bars: &[Bar], x: impl Fn(u64) -> f64) -> Vec<(&Bar, f64)> {
    let mut numbers: Vec<(&Bar, f64)> = Vec::new();
    for bar in bars {
        let at = if x(bar.from_us) > 98.0 {
            100.0
        } else {
            x(bar.from_us)
        };
        if numbers.last().is_none_or(|(_, last)| at - last > 2.5) {
            numbers.push((bar, at));
        }
    }
    numbers
}

/// A duration without decimals that are zero.
fn round(us: u64) -> String {
    duration_us(us).replace(".00 ", " ").replace(".0 ", " ")
}

/// Round durations within this one: at most four.
fn marks(all_us: u64) -> Vec<u64> {
    let mut unit = 1;
    loop {
        for step in [1, 2, 5].map(|step| step * unit) {
            if all_us / step <= 4 {
                return (1..=all_us / step).map(|place| place * step).collect();
            }
        }
        unit *= 10;
    }
}

fn spoken(waited_us: u64, bars: &[Bar]) -> String {
    let waited = if waited_us < WAITED_MIN_US {
        "due at once".to_owned()
    } else {
        format!("due after {}", duration_us(waited_us))
    };
    let attempts = bars
        .iter()
        .take(10)
        .map(|bar| format!("attempt {} {}", bar.attempt, bar.text));
    format!(
        "Enqueued, {waited}; {}",
        attempts.collect::<Vec<_>>().join("; ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_round_and_few() {
        for all_us in [1, 9, 1_147, 52_000_000, 3_600_000_000, 86_400_000_000 * 365] {
            let marks = marks(all_us);
            assert!(
                marks.len() <= 4 && marks.iter().all(|mark| *mark <= all_us),
                "{all_us}: {marks:?}"
            );
        }
        assert_eq!(marks(52_000_000), [20_000_000, 40_000_000]);
    }
}
