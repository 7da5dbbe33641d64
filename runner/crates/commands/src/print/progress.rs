//! Shows on stderr that a long command is still working: as a spinner on a terminal, and otherwise as a line now and then.

use std::cell::Cell;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_util::phrases::human_duration;
use indicatif::{ProgressBar, ProgressFinish};

use super::output::print_note;

/// The time between two lines in a file or a log.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The spinner disappears when this is dropped.
pub(crate) struct ProgressReporter {
    spinner: ProgressBar,
    began: Monotonic,
    next_line: Cell<Monotonic>,
}

impl ProgressReporter {
    pub(crate) fn start() -> Self {
        let began = monotonic();
        Self {
            spinner: ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear),
            began,
            next_line: Cell::new(began + LINE_INTERVAL),
        }
    }

    /// Reports the number of jobs so far, and what happened to them, such as "cancelled".
    pub(crate) fn report(&self, jobs: u64, outcome: &str) {
        let now = monotonic();
        let elapsed = human_duration(now.saturating_duration_since(self.began));
        let text = format!("{jobs} {outcome} so far, after {elapsed}");

        if !self.spinner.is_hidden() {
            self.spinner.set_message(text);
            self.spinner.tick();
        } else if now >= self.next_line.get() {
            print_note(&text);
            self.next_line.set(now + LINE_INTERVAL);
        }
    }
}
