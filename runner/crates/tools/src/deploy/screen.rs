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
    /// What is being done, with its details.
    doing: String,
    /// The phase of the last line in the log, and its time.
    logged: Option<(&'static str, Monotonic)>,
}

impl Screen {
    pub(super) fn new() -> Self {
        let style = ProgressStyle::with_template("{spinner} {wide_msg}");
        let line = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        let line = line.with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        Self {
            line,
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
        } else if self
            .logged
            .is_none_or(|(last, at)| last != phase || now.duration_since(at) >= REPEAT_AFTER)
        {
            self.logged = Some((phase, now));
            note(&self.doing);
        }
    }

    /// Leaves the terminal to a question.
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
