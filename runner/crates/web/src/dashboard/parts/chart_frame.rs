//! What all charts share: the caption, the grid and the axes around their shapes.

use maud::{Html, html};

use super::text::format_count;

/// Width of a bar, in the units of a chart.
pub(super) const BAR_WIDTH: usize = 10;
/// The lowest maximum of a bar chart's axis, so that a single job doesn't fill the chart.
const TOP_MIN: u64 = 10;

/// A label, and its distance from the top in percent.
pub(super) type GridLine = (String, f64);

pub(super) struct ChartFrame<'a> {
    pub(super) id: &'a str,
    pub(super) title: &'a str,
    pub(super) caption: &'a Html,
    /// For screen readers.
    pub(super) role: &'a str,
    pub(super) description: &'a str,
    pub(super) grid: &'a [GridLine],
    pub(super) event_markers: &'a Html,
    pub(super) bar_count: usize,
    pub(super) time_axis: &'a Html,
}

impl ChartFrame<'_> {
    /// The shapes have [`BAR_WIDTH`] units for each bar, and a height of 100.
    pub(super) fn around(&self, shapes: &Html) -> Html {
        html! {
            figure.chart id=(self.id) {
                figcaption { h2 { (self.title) } p { (self.caption) } }
                svg role=(self.role) aria-label=(self.description) width="100%" height="96" {
                    @for depth in self.grid.iter().map(|(_, depth)| *depth).chain([100.0]) {
                        @let y = format!("{depth:.1}%");
                        line.grid x1="0" x2="100%" y1=(y) y2=(y) {}
                    }
                    (self.event_markers)
                    svg viewBox=(format!("0 0 {} 100", self.bar_count * BAR_WIDTH))
                        preserveAspectRatio="none"
                        width="100%" height="100%" aria-hidden="true" {
                        (shapes)
                    }
                    // Over the lines, which would cross them out.
                    @for (mark, depth) in self.grid.iter().filter(|(mark, _)| !mark.is_empty()) {
                        text x="0" y=(format!("{depth:.1}%")) dy="-4" { (mark) }
                    }
                }
                (self.time_axis)
            }
        }
    }
}

/// The grid of a bar chart whose axis ends at `top`.
pub(super) fn bar_grid(top: u64) -> [GridLine; 2] {
    [(format_count(top), 0.0), (String::new(), 50.0)]
}

/// The next number above the highest bar that is easy to read.
pub(super) fn round_axis_max(highest: u64) -> u64 {
    let mut unit = TOP_MIN;
    loop {
        for step in [1, 2, 4, 5, 8] {
            let candidate = u64::saturating_mul(step, unit);
            if candidate >= highest {
                return candidate;
            }
        }
        unit = u64::saturating_mul(unit, 10);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_ends_at_a_round_number() {
        let tops = [0, 9, 11, 30, 60, 412, 1_390, 100_000].map(round_axis_max);
        assert_eq!(tops, [10, 10, 20, 40, 80, 500, 2_000, 100_000]);
        assert_eq!(round_axis_max(u64::MAX), u64::MAX);
    }
}
