//! Findings for due jobs that nothing will start. They repeat problems of the verdict, because
//! programs rely on them in the doctor's JSON.

use std::collections::BTreeSet;

use hourhand_fleet::delay::ProblemCause;
use hourhand_monitor::verdict::FleetProblem;
use hourhand_store::{DoctorFinding, FindingSeverity};
use hourhand_util::phrases::{abbreviated_list, job_count};

/// The check's name. `--strict` ignores its warnings: they are not about the store itself, and `doctor --strict` is also run
/// before the first runner starts.
pub(super) const CHECK: &str = "unserved";

pub(super) fn findings(problems: &[FleetProblem]) -> Vec<DoctorFinding> {
    [
        ProblemCause::NoRunner,
        ProblemCause::PausedQueue,
        ProblemCause::NoHandler,
    ]
    .into_iter()
    .filter_map(|cause| finding_for_cause(problems, cause))
    .collect()
}

/// One warning that sums up all problems of overdue jobs with this cause.
fn finding_for_cause(problems: &[FleetProblem], cause: ProblemCause) -> Option<DoctorFinding> {
    let matching: Vec<&FleetProblem> = problems
        .iter()
        .filter(|problem| problem.cause == cause && problem.is_overdue())
        .collect();
    let first = matching.first()?;

    let total_jobs = matching.iter().map(|problem| problem.size).sum();
    let verb = if total_jobs == 1 { "is" } else { "are" };
    let due = format!("{} {verb} due", job_count(total_jobs));
    let warning = |place: &str, message: String, fix: &str| {
        DoctorFinding::around(CHECK, FindingSeverity::Warning, place, message, fix)
    };

    Some(match cause {
        ProblemCause::NoRunner => warning(
            "runners",
            format!("none is live, and {due}"),
            "hourhand run",
        ),
        ProblemCause::PausedQueue => {
            let names = abbreviated_list(matching.iter().flat_map(|problem| &problem.queue));
            let message = format!("{due} in paused queues: {names}");
            warning("queues", message, &first.next_step)
        }
        _ => {
            let kinds: BTreeSet<_> = matching.iter().flat_map(|problem| &problem.kinds).collect();
            let summary =
                "jobs are due, and no live runner has a handler for them, or takes their queue";
            let fix = "`hourhand handler list` shows why a module is not loaded";
            warning(
                "kinds",
                format!("{summary}: {}", abbreviated_list(kinds)),
                fix,
            )
        }
    })
}
