//! Kinds that wait on all their runners: for a database, a webhook's server, or an outbox table.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_util::phrases::human_duration;

use crate::delay::ProblemCause;
use crate::report::LiveRunner;

/// Why a kind waits for a database, with a text that follows the words "waits for". `runners` are those that take its
/// jobs. `None` if one of them can start a job. If one has only run out of connections, that is the reason.
pub(super) fn waits_for_database(
    kind: &Name,
    runners: &[&LiveRunner],
) -> Option<(ProblemCause, String)> {
    // `Unavailable` sorts before `Busy`. Each runner's worst wait counts, and of these the mildest.
    let mut waits = Vec::new();
    for runner in runners {
        let waits_of_kind = runner
            .database_waits()
            .filter(|wait| wait.kinds.contains(kind));
        let worst = waits_of_kind.min_by_key(|wait| wait.state)?;
        waits.push((&runner.info.name, worst));
    }
    let (runner, wait) = waits.into_iter().max_by_key(|(_, wait)| wait.state)?;

    let text = format!(
        "database {}, which is {} on {runner}: {}",
        wait.database,
        wait.state.as_str(),
        wait.message
    );
    Some((wait.state.delay_cause(), text))
}

/// Why a kind waits for its server, with a text that follows the words "waits for". `runners` are those that take its
/// jobs. `None` if one of them can start a job.
pub(super) fn waits_for_origin(
    kind: &Name,
    runners: &[&LiveRunner],
) -> Option<(ProblemCause, String)> {
    let mut waits = Vec::new();
    for runner in runners {
        let wait = runner
            .origin_waits()
            .find(|wait| wait.kinds.contains(kind))?;
        waits.push((&runner.info.name, wait));
    }
    // The mildest wait counts: `Busy` sorts last.
    let (runner, wait) = waits.into_iter().max_by_key(|(_, wait)| wait.state)?;

    let delay = if wait.is_unavailable() {
        ProblemCause::UnavailableOrigin
    } else {
        ProblemCause::BusyOrigin
    };
    let text = format!(
        "{}, which is {} on {runner}: {}",
        wait.origin,
        wait.state.as_str(),
        wait.message
    );
    Some((delay, text))
}

/// If all these runners hold back a kind: a text that follows the words "waits for".
pub(super) fn waits_for_outbox(kind: &Name, runners: &[&LiveRunner]) -> Option<String> {
    let mut last_hold = None;
    for runner in runners {
        let holds = &runner.report.as_ref()?.holds;
        let active = holds
            .iter()
            .find(|(_, hold)| hold.is_behind && hold.covers(kind))?;
        last_hold = Some(active);
    }

    let (database, hold) = last_hold?;
    if hold.is_unlimited {
        return Some(format!(
            "the outbox table of {database}, which may have cancels, until a runner can read it"
        ));
    }

    let left = human_duration(Duration::from_millis(hold.max_ms - hold.used_ms));
    Some(format!(
        "the outbox table of {database}, which may have cancels, for at most {left} more"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database_wait::DependencyDownOrBusy;
    use crate::report::RunnerReport;
    use crate::samples::{database_wait, name, runner};

    #[test]
    fn a_kind_waits_if_no_runner_can_start_it() {
        use DependencyDownOrBusy::{Busy, Unavailable};
        let runner_with = |databases| {
            runner(
                &["a", "b", "c"],
                RunnerReport {
                    databases,
                    ..RunnerReport::default()
                },
            )
        };
        let down = runner_with(vec![
            database_wait("reports", Busy, &["a"]),
            database_wait("shop", Unavailable, &["a", "b"]),
        ]);
        let busy = runner_with(vec![database_wait("shop", Busy, &["a", "b"])]);
        let healthy = runner_with(Vec::new());

        let reason = |kind, runners: &[&LiveRunner]| waits_for_database(&name(kind), runners);
        let text = "database shop, which is unavailable on host:7: why".to_owned();
        assert_eq!(
            reason("a", &[&down, &down]),
            Some((ProblemCause::UnavailableDatabase, text))
        );
        assert_eq!(
            reason("b", &[&busy, &down]).map(|wait| wait.0),
            Some(ProblemCause::BusyDatabase)
        );
        assert_eq!(
            [
                reason("c", &[&down]),
                reason("a", &[&down, &healthy]),
                reason("a", &[])
            ],
            [None, None, None]
        );
    }
}
