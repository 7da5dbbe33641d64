//! Shows on stderr what a deploy is doing. A terminal gets one line that changes. A log gets a line for each phase, and
//! one more every few seconds.

use std::time::Duration;

use hourhand_commands::print::output::{note, plain};
use hourhand_core::clock::{Monotonic, monotonic};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// The time between two lines of one phase in a log.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Screen {
    line: ProgressBar,
    /// The current phase, with its details.
    doing: String,
    /// The phase of the last line in the log, and its time.
    logged: Option<(&'static str, Monotonic)>,
}

impl Screen {
    pub(super) fn new() -> Self {
        let style = ProgressStyle::with_template("{spinner} {wide_msg}")
            .unwrap_or_else(|_| ProgressStyle::default_spinner());
        let spinner = ProgressBar::new_spinner()
            .with_finish(ProgressFinish::AndClear)
            .with_style(style);

        Self {
            line: spinner,
            doing: "beginning".to_owned(),
            logged: None,
        }
    }

    pub(super) fn show(&mut self, phase: &'static str, details: &str) {
        self.doing = plain(&format!("{phase} {details}"));
        let now = monotonic();

        if !self.line.is_hidden() {
            self.line.set_message(self.doing.clone());
            self.line.tick();
            return;
        }

        let is_line_due = self.logged.is_none_or(|(last_phase, logged_at)| {
            last_phase != phase || now.duration_since(logged_at) >= REPEAT_AFTER
        });
        if is_line_due {
            self.logged = Some((phase, now));
            note(&self.doing);
        }
    }

    /// Removes the spinner, so that a prompt can use the terminal.
    pub(super) fn clear(&mut self) {
        *self = Self {
            doing: "waiting for your answer".to_owned(),
            ..Self::new()
        };
    }

    /// The last text of [`show`](Self::show).
    pub(super) fn doing(&self) -> &str {
        &self.doing
    }

    /// Runs `print`, whose lines stay above the changing one.
    pub(super) fn above<T>(&self, print: impl FnOnce() -> T) -> T {
        self.line.suspend(print)
    }
}
