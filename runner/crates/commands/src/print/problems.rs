//! The list of problems, as `stats` and the doctor show it.

use hourhand_monitor::snapshot::retries::Retrying;
use hourhand_monitor::verdict::{Problem, Verdict};
use serde::Serialize;

use super::output::{Out, plain};

/// The JSON keys that `stats` and `doctor` share.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ProblemsOut {
    pub(crate) problems: Vec<Problem>,
    /// How many problems were left out of the list.
    more_problems: usize,
    pub(crate) retrying: Retrying,
}

impl ProblemsOut {
    pub(crate) fn new(verdict: &Verdict) -> Self {
        let problems = verdict.shown().to_vec();
        Self {
            more_problems: verdict.problems.len() - problems.len(),
            problems,
            retrying: verdict.retries.count(|_| true),
        }
    }

    pub(crate) fn print(&self, out: &mut Out) {
        for problem in &self.problems {
            out.line(&format!(
                "{}: {}",
                problem.state.as_str(),
                plain(&problem.text())
            ));
            if let Some(error) = &problem.commonest_error {
                out.line(&format!("  commonest error: {}", plain(error)));
            }
            out.line(&format!("  next step: {}", plain(&problem.next_step)));
        }

        if self.more_problems > 0 {
            out.line(&format!("and {} more", self.more_problems));
        }
    }
}
