//! Kinds that wait on all their runners: for a database, a webhook's server, or an outbox table.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_util::phrases::span;

use crate::database_wait::DatabaseWait;
use crate::delay::Delay;
use crate::report::LiveRunner;

/// Why a kind waits for a database, with a text that follows the words "waits for". `runners` are those that take its
/// jobs. `None` if one of them can start a job. If one has only run out of connections, that is the reason.
pub(super) fn waits_for_database<'a>(
    kind: &Name,
    runners: &[&'a LiveRunner],
) -> Option<(Delay, String)> {
    let wait_of = |runner: &&'a LiveRunner| {
        let waits = runner
            .database_waits()
            .filter(|wait| wait.kinds.contains(kind));
        Some((&runner.info, waits.min_by_key(|wait| wait.state)?))
    };
    let waits: Option<Vec<_>> = runners.iter().map(wait_of).collect();
    let (info, wait) = waits?.into_iter().max_by_key(|(_, wait)| wait.state)?;
    let DatabaseWait {
        database,
        state,
        message,
        ..
    } = wait;
    Some((
        state.delay(),
        format!(
            "database {database}, which is {} on {}: {message}",
            state.as_str(),
            info.name
        ),
    ))
}

/// Why a kind waits for its server, with a text that follows the words "waits for". `runners` are those that take its
/// jobs. `None` if one of them can start a job.
pub(super) fn waits_for_origin<'a>(
    kind: &Name,
    runners: &[&'a LiveRunner],
) -> Option<(Delay, String)> {
    let wait_of = |runner: &&'a LiveRunner| {
        Some((
            &runner.info.name,
            runner
                .origin_waits()
                .find(|wait| wait.kinds.contains(kind))?,
        ))
    };
    let waits: Option<Vec<_>> = runners.iter().map(wait_of).collect();
    let (runner, wait) = waits?.into_iter().max_by_key(|(_, wait)| wait.state)?;
    let delay = if wait.is_unavailable() {
        Delay::UnavailableOrigin
    } else {
        Delay::BusyOrigin
    };
    Some((
        delay,
        format!(
            "{}, which is {} on {runner}: {}",
            wait.origin,
            wait.state.as_str(),
            wait.message
        ),
    ))
}

/// If all these runners hold back a kind: a text that follows the words "waits for".
pub(super) fn waits_for_outbox<'a>(kind: &Name, runners: &[&'a LiveRunner]) -> Option<String> {
    let hold_of = |runner: &&'a LiveRunner| {
        runner
            .report
            .as_ref()?
            .holds
            .iter()
            .find(|(_, hold)| hold.is_behind && hold.covers(kind))
    };
    let (database, hold) = runners
        .iter()
        .map(hold_of)
        .collect::<Option<Vec<_>>>()?
        .pop()?;
    let left = span(Duration::from_millis(hold.max_ms - hold.used_ms));
    Some(format!(
        "the outbox table of {database}, which may have cancels, for at most {left} more"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database_wait::DatabaseState;
    use crate::report::Report;
    use crate::samples::{name, runner, wait};

    #[test]
    fn a_kind_waits_if_no_runner_can_start_it() {
        use DatabaseState::{Busy, Unavailable};
        let with = |databases| {
            runner(
                &["a", "b", "c"],
                Report {
                    databases,
                    ..Report::default()
                },
            )
        };
        let down = with(vec![
            wait("reports", Busy, &["a"]),
            wait("shop", Unavailable, &["a", "b"]),
        ]);
        let (busy, well) = (
            with(vec![wait("shop", Busy, &["a", "b"])]),
            with(Vec::new()),
        );
        let of = |kind, runners: &[&LiveRunner]| waits_for_database(&name(kind), runners);
        let text = "database shop, which is unavailable on host:7: why".to_owned();
        assert_eq!(
            of("a", &[&down, &down]),
            Some((Delay::UnavailableDatabase, text))
        );
        assert_eq!(
            of("b", &[&busy, &down]).map(|wait| wait.0),
            Some(Delay::BusyDatabase)
        );
        assert_eq!(
            [of("c", &[&down]), of("a", &[&down, &well]), of("a", &[])],
            [None, None, None]
        );
    }
}
