//! The chart of the jobs that fall due in the next hour.

use hourhand_store::operate::counts::{DUE_MINUTES, DueJobsByMinute};
use maud::{Html, html};

use super::chart_frame::{BAR_WIDTH, ChartFrame, bar_grid, round_axis_max};
use super::text::{format_count, format_jobs};

const TITLE: &str = "Due in the next hour";

/// `due` is `None` if the store hasn't counted the jobs.
pub(crate) fn due_chart(due: Option<&DueJobsByMinute>) -> Html {
    let bars = due.map_or(&[][..], |due| due);
    let total: u64 = bars.iter().sum();
    let highest = bars.iter().copied().max().unwrap_or_default();
    let top = round_axis_max(highest);

    let (summary, peak) = match bars.iter().position(|jobs| *jobs == highest) {
        None => (
            "Not counted".to_owned(),
            ": the store is slow, or has too many queues".to_owned(),
        ),
        Some(_) if total == 0 => ("No jobs".to_owned(), String::new()),
        Some(minute) if highest == total => {
            (format_jobs(total), format!(" {}", time_label(minute)))
        }
        Some(_) => (
            format_jobs(total),
            format!(", up to {} per minute", format_count(highest)),
        ),
    };

    let shapes = html! {
        @for (minute, jobs) in bars.iter().enumerate() {
            @if *jobs > 0 {
                // The smallest bar still shows.
                @let height = (*jobs as f64 * 100.0 / top as f64).max(1.0);
                rect.due x=(minute * BAR_WIDTH + 1) y=(format!("{:.1}", 100.0 - height)) width=(BAR_WIDTH - 2)
                    height=(format!("{height:.1}")) {}
            }
            rect.spot x=(minute * BAR_WIDTH) y="0" width=(BAR_WIDTH) height="100" {
                title { (format_jobs(*jobs)) " " (time_label(minute)) }
            }
        }
    };

    let frame = ChartFrame {
        id: "chart-due",
        title: TITLE,
        caption: &html! { b { (summary) } (peak) },
        role: "img",
        description: &format!("{TITLE}: {summary}{peak}"),
        grid: &bar_grid(top),
        event_markers: &html! {},
        bar_count: DUE_MINUTES,
        time_axis: &html! { div.ends aria-hidden="true" { span { "now" } span { "in 60 min" } } },
    };
    frame.around(&shapes)
}

fn time_label(minute: usize) -> String {
    match minute {
        0 => "within a minute".to_owned(),
        _ => format!("in {minute} min"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caption_has_the_total_and_the_peak() {
        let chart = |bars: &[(usize, u64)]| {
            let mut due = [0; DUE_MINUTES];
            for (minute, jobs) in bars {
                due[*minute] = *jobs;
            }
            due_chart(Some(&due)).into_string()
        };

        for (page, caption) in [
            (chart(&[]), "<b>No jobs</b></p>"),
            (chart(&[(29, 1)]), "<b>1 job</b> in 29 min"),
            (
                chart(&[(0, 7), (59, 30)]),
                "<b>37 jobs</b>, up to 30 per minute",
            ),
            (due_chart(None).into_string(), "<b>Not counted</b>"),
        ] {
            assert!(page.contains(caption), "{page}");
        }
        let last_bar = r#"<rect class="due" x="591" y="25.0" width="8" height="75.0">"#;
        assert!(chart(&[(59, 30)]).contains(last_bar));
    }
}
