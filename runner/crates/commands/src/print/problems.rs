//! The list of problems, as `stats` and the doctor show it.

use hourhand_monitor::snapshot::retries::RetryingJobCount;
use hourhand_monitor::verdict::{FleetHealthVerdict, FleetProblem};
use serde::Serialize;

use super::output::{StdoutPrinter, escape_line};

/// The JSON keys that `stats` and `doctor` share.
#[derive(Debug, Default, Serialize)]
pub(crate) struct FleetProblemsOut {
    pub(crate) problems: Vec<FleetProblem>,
    /// How many problems were left out of the list.
    more_problems: usize,
    pub(crate) retrying: RetryingJobCount,
}

impl FleetProblemsOut {
    pub(crate) fn new(verdict: &FleetHealthVerdict) -> Self {
        let problems = verdict.worst_problems().to_vec();
        Self {
            more_problems: verdict.problems.len() - problems.len(),
            problems,
            retrying: verdict.retries.count(|_| true),
        }
    }

    pub(crate) fn print(&self, out: &mut StdoutPrinter) {
        for problem in &self.problems {
            out.line(&format!(
                "{}: {}",
                problem.state.as_str(),
                escape_line(&problem.text())
            ));
            if let Some(error) = &problem.commonest_error {
                out.line(&format!("  commonest error: {}", escape_line(error)));
            }
            out.line(&format!("  next step: {}", escape_line(&problem.next_step)));
        }

        if self.more_problems > 0 {
            out.line(&format!("and {} more", self.more_problems));
        }
    }
}
