//! Shows on stderr what a deploy is doing. A terminal gets one line that changes. A log gets a line for each phase, and
//! one more every few seconds.

use std::time::Duration;

use hourhand_commands::print::output::{escape_line, print_note};
use hourhand_core::clock::{Monotonic, monotonic};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// The time between two lines of one phase in a log.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct DeployProgressDisplay {
    spinner: ProgressBar,
    /// The current phase, with its details.
    activity: String,
    /// The phase of the last line in the log, and its time.
    last_logged: Option<(&'static str, Monotonic)>,
}

impl DeployProgressDisplay {
    pub(super) fn new() -> Self {
        let style = ProgressStyle::with_template("{spinner} {wide_msg}")
            .unwrap_or_else(|_| ProgressStyle::default_spinner());
        let spinner = ProgressBar::new_spinner()
            .with_finish(ProgressFinish::AndClear)
            .with_style(style);

        Self {
            spinner,
            activity: "beginning".to_owned(),
            last_logged: None,
        }
    }

    pub(super) fn show(&mut self, phase: &'static str, details: &str) {
        self.activity = escape_line(&format!("{phase} {details}"));
        let now = monotonic();

        if !self.spinner.is_hidden() {
            self.spinner.set_message(self.activity.clone());
            self.spinner.tick();
            return;
        }

        let is_line_due = self.last_logged.is_none_or(|(last_phase, logged_at)| {
            last_phase != phase || now.duration_since(logged_at) >= LOG_REPEAT_INTERVAL
        });
        if is_line_due {
            self.last_logged = Some((phase, now));
            print_note(&self.activity);
        }
    }

    /// Removes the spinner, so that a prompt can use the terminal.
    pub(super) fn clear_for_prompt(&mut self) {
        *self = Self {
            activity: "waiting for your answer".to_owned(),
            ..Self::new()
        };
    }

    /// The last text of [`show`](Self::show).
    pub(super) fn activity(&self) -> &str {
        &self.activity
    }

    /// Runs `print`, whose lines stay above the changing one.
    pub(super) fn print_above<T>(&self, print: impl FnOnce() -> T) -> T {
        self.spinner.suspend(print)
    }
}
