//! The timeline of a job's attempts, drawn to scale from when the job was due.

use hourhand_core::job::JobView;
use maud::{Html, html};

use super::attempts::{self, JobAttempt};
use super::text::format_micros;

/// Where a wait for the due time ends, in percent. It is not to scale: most are much longer than
/// the rest.
const WAIT_WIDTH: f64 = 20.0;
/// A shorter wait is not drawn.
const WAITED_MIN_US: u64 = 50_000;
/// The narrowest bar, in percent.
const BAR_WIDTH_MIN: f64 = 0.4;
/// The shortest distance of two labels, in percent.
const LABEL_GAP_MIN: f64 = 18.0;
/// The shortest distance of two attempt numbers, in percent.
const NUMBER_GAP_MIN: f64 = 2.5;
/// Beyond this percentage, an attempt's number is aligned with the right edge.
const RIGHT_EDGE: f64 = 98.0;
const TICKS_MAX: u64 = 4;
/// Limits the attempts in the text for screen readers.
const SPOKEN_ATTEMPTS_MAX: usize = 10;

/// A bar: an attempt from its start to its end, in microseconds since 1970.
struct TimelineAttemptBar {
    attempt: u32,
    from_us: u64,
    to_us: u64,
    class: &'static str,
    /// The outcome, with the duration if that is known.
    text: String,
}

/// The timeline as an SVG. It is empty for a job without attempts.
pub(crate) fn render(view: &JobView, now_ms: u64) -> Html {
    let bars = attempt_bars(view, now_ms * 1_000);
    let enqueued_us = view.job.enqueued_ms * 1_000;
    let Some(first) = bars.first() else {
        return html! {};
    };
    let last_us = match view.ended_us {
        Some(ended_us) if view.state.is_finished() => ended_us,
        _ => now_ms * 1_000,
    };

    // Of several attempts, only the last one's start delay is known.
    let (label, start_delay_us) = if bars.len() == 1 {
        ("due", view.lateness_us.unwrap_or(0))
    } else {
        ("started", 0)
    };
    let due_us = first
        .from_us
        .saturating_sub(start_delay_us)
        .max(enqueued_us);
    let waited_us = due_us - enqueued_us;
    let has_waited = waited_us >= WAITED_MIN_US;

    let due_x = if has_waited { WAIT_WIDTH } else { 0.0 };
    let last_bar_us = bars.iter().map(|bar| bar.to_us).max().unwrap_or(last_us);
    let end_us = last_bar_us.max(last_us).max(due_us + 1);
    let scale = (100.0 - due_x) / (end_us - due_us) as f64;
    let x = |at_us: u64| due_x + at_us.saturating_sub(due_us) as f64 * scale;
    let percent = |x: f64| format!("{x:.1}%");

    let ticks: Vec<(f64, String)> = tick_offsets_us(end_us - due_us)
        .into_iter()
        .map(|us| (x(due_us + us), format!("+{}", format_tick(us))))
        .filter(|(x, _)| *x > due_x + LABEL_GAP_MIN && *x < 100.0 - LABEL_GAP_MIN)
        .collect();
    let end_label = if view.state.is_finished() {
        "ended"
    } else {
        "now"
    };
    let start_label = if has_waited {
        "enqueued".to_owned()
    } else {
        format!("enqueued, {label}")
    };

    html! {
        section #life {
            h2 { "Timeline" }
            div.life {
                svg role="img" aria-label=(screen_reader_text(waited_us, &bars)) width="100%" height="64" {
                    line.grid x1="0%" x2="0%" y1="18" y2="48" {}
                    text x="0%" y="60" { (start_label) }
                    @if has_waited {
                        line.grid x1=(percent(WAIT_WIDTH)) x2=(percent(WAIT_WIDTH)) y1="18" y2="48" {}
                        text x=(percent(WAIT_WIDTH)) y="60" { (label) }
                    }
                    @for (x, label) in &ticks {
                        line.grid x1=(percent(*x)) x2=(percent(*x)) y1="18" y2="48" {}
                        text.mark x=(percent(*x)) y="60" text-anchor="middle" { (label) }
                    }
                    line.grid x1="100%" x2="100%" y1="18" y2="48" {}
                    text x="100%" y="60" text-anchor="end" { (end_label) }
                    line.wait x1="0%" x2="100%" y1="32" y2="32" {}
                    @if has_waited {
                        text x=(percent(WAIT_WIDTH / 2.0)) y="26" text-anchor="middle" {
                            (format_micros(waited_us))
                        }
                    }
                    @for bar in &bars {
                        @let from = x(bar.from_us).min(100.0 - BAR_WIDTH_MIN);
                        @let width = (x(bar.to_us) - from).max(BAR_WIDTH_MIN);
                        rect.attempt.(bar.class) x=(percent(from)) y="22" width=(percent(width))
                            height="20" {
                            title { "Attempt " (bar.attempt) ": " (bar.text) }
                        }
                    }
                    @for (bar, x) in number_positions(&bars, x) {
                        text.number x=(percent(x)) y="14"
                            text-anchor=[(x > RIGHT_EDGE).then_some("end")] {
                            (bar.attempt)
                        }
                    }
                }
            }
        }
    }
}

/// The attempts since the job was last retried by hand. Of one whose runner was lost, only the end
/// is known.
fn attempt_bars(view: &JobView, now_us: u64) -> Vec<TimelineAttemptBar> {
    let current = attempts::from_history(view)
        .into_iter()
        .filter(|attempt| attempt.is_current);
    let bar = |attempt: JobAttempt<'_>| {
        let to_us = attempt.ended_us.unwrap_or(now_us);
        let from_us = attempt.started_us.unwrap_or(to_us).min(to_us);

        let (state_class, word) = attempt.class_and_label();
        let class = match state_class {
            "completed" => "done",
            "dead" => "fail",
            _ => "run",
        };
        let text = match attempt.started_us {
            Some(_) => format!("{word} after {}", format_micros(to_us - from_us)),
            None => "lost with its runner".to_owned(),
        };

        TimelineAttemptBar {
            attempt: attempt.number,
            from_us,
            to_us,
            class,
            text,
        }
    };
    current.map(bar).collect()
}

/// The bars that have room for their attempt's number, each with the number's position.
fn number_positions(
    bars: &[TimelineAttemptBar],
    x: impl Fn(u64) -> f64,
) -> Vec<(&TimelineAttemptBar, f64)> {
    let mut numbers: Vec<(&TimelineAttemptBar, f64)> = Vec::new();
    for bar in bars {
        let start = x(bar.from_us);
        let at = if start > RIGHT_EDGE { 100.0 } else { start };
        let has_room = numbers
            .last()
            .is_none_or(|(_, last)| at - last > NUMBER_GAP_MIN);
        if has_room {
            numbers.push((bar, at));
        }
    }
    numbers
}

/// A duration without decimals that are zero.
fn format_tick(us: u64) -> String {
    format_micros(us).replace(".00 ", " ").replace(".0 ", " ")
}

/// Evenly spaced round durations within `total_us`.
fn tick_offsets_us(total_us: u64) -> Vec<u64> {
    let mut unit = 1;
    loop {
        for step in [1, 2, 5].map(|step| step * unit) {
            if total_us / step <= TICKS_MAX {
                return (1..=total_us / step).map(|tick| tick * step).collect();
            }
        }
        unit *= 10;
    }
}

fn screen_reader_text(waited_us: u64, bars: &[TimelineAttemptBar]) -> String {
    let waited = if waited_us < WAITED_MIN_US {
        "due at once".to_owned()
    } else {
        format!("due after {}", format_micros(waited_us))
    };
    let attempts = bars
        .iter()
        .take(SPOKEN_ATTEMPTS_MAX)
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
    fn ticks_are_round_and_at_most_four() {
        for total_us in [1, 9, 1_147, 52_000_000, 3_600_000_000, 86_400_000_000 * 365] {
            let marks = tick_offsets_us(total_us);
            assert!(
                marks.len() <= 4 && marks.iter().all(|mark| *mark <= total_us),
                "{total_us}: {marks:?}"
            );
        }
        assert_eq!(tick_offsets_us(52_000_000), [20_000_000, 40_000_000]);
    }
}
