//! The findings that programs have had since 0.2 for due jobs that nothing will start. They repeat problems of the verdict.

use hourhand_fleet::delay::Delay;
use hourhand_monitor::verdict::Problem;
use hourhand_store::{Finding, Severity};
use hourhand_util::phrases::{jobs, listed};

/// The check's name. `--strict` ignores its warnings: they are not about the store itself, and `doctor --strict` is also run
/// before the first runner starts.
pub(super) const CHECK: &str = "unserved";

pub(super) fn findings(problems: &[Problem]) -> Vec<Finding> {
    let finding = |cause| {
        let all: Vec<&Problem> = problems
            .iter()
            .filter(|one| one.cause == cause && one.is_overdue())
            .collect();
        let (first, size) = (all.first()?, all.iter().map(|one| one.size).sum());
        let due = format!(
            "{} {} due",
            jobs(size),
            if size == 1 { "is" } else { "are" }
        );
        let (place, message, fix) = match cause {
            Delay::NoRunner => (
                "runners",
                format!("none is live, and {due}"),
                "hourhand run",
            ),
            Delay::PausedQueue => {
                let names = listed(all.iter().flat_map(|one| &one.queue));
                (
                    "queues",
                    format!("{due} in paused queues: {names}"),
                    &*first.next_step,
                )
            }
            _ => {
                let kinds: std::collections::BTreeSet<_> =
                    all.iter().flat_map(|one| &one.kinds).collect();
                let what =
                    "jobs are due, and no live runner has a handler for them, or takes their queue";
                (
                    "kinds",
                    format!("{what}: {}", listed(kinds)),
                    "`hourhand handler list` shows why a module is not loaded",
                )
            }
        };
        Some(Finding::around(
            CHECK,
            Severity::Warning,
            place,
            message,
            fix,
        ))
    };
    [Delay::NoRunner, Delay::PausedQueue, Delay::NoHandler]
        .into_iter()
        .filter_map(finding)
        .collect()
}
