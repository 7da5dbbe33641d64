//! Which runner reports what is wrong with the store, for all runners.

use hourhand_store::{RunnerInfo, SessionId, SessionSeen};
use parking_lot::Mutex;

use crate::liveness::is_live;

/// What a runner says of itself with its heartbeats, and what it learns from those of others.
#[derive(Debug, Default)]
pub struct Reporter(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// As in [`RunnerInfo::reports`](hourhand_store::RunnerInfo::reports).
    reports: Option<bool>,
    chosen: bool,
    judge: bool,
}

impl Reporter {
    /// This runner watches the store. `calls` says whether it has a webhook.
    pub fn offer(&self, calls: bool) {
        self.0.lock().reports = Some(calls);
    }

    pub fn reports(&self) -> Option<bool> {
        self.0.lock().reports
    }

    /// Whether this runner is to report what is wrong with the store.
    pub fn is_chosen(&self) -> bool {
        self.0.lock().chosen
    }

    /// Whether this runner is to judge canaries.
    pub fn is_judge(&self) -> bool {
        self.0.lock().judge
    }

    /// Chooses among the live runners: one with a webhook if there is any, then the oldest, so that a new runner takes
    /// nothing over. All runners come to the same result.
    pub fn choose(&self, own: &SessionId, sessions: &[SessionSeen], now_ms: u64) {
        // A runner that has just started does not know the store's clock yet.
        let started = |info: &RunnerInfo| {
            if info.started_ms > 0 {
                info.started_ms
            } else {
                u64::MAX
            }
        };
        let live = || sessions.iter().filter(|seen| is_live(seen, now_ms));
        let rank = |seen: &SessionSeen| {
            let info = seen.info.as_ref()?;
            Some((
                info.stopping,
                !info.reports?,
                started(info),
                seen.session.clone(),
            ))
        };
        // Only a runner that has a candidate is sure to know canaries.
        let rank_of_judge = |seen: &SessionSeen| {
            let info = seen
                .info
                .as_ref()
                .filter(|info| !info.candidates.is_empty())?;
            Some((info.stopping, started(info), seen.session.clone()))
        };
        let (first, judge) = (
            live().filter_map(rank).min(),
            live().filter_map(rank_of_judge).min(),
        );
        let mut state = self.0.lock();
        state.chosen = first.is_some_and(|(.., session)| session == *own);
        state.judge = judge.is_some_and(|(.., session)| session == *own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::FRESH_MS;
    use crate::samples::{NOW, session};

    #[test]
    fn the_oldest_live_runner_with_a_webhook_reports() {
        let seen = |name: &str, started_ms: u64, reports: Option<bool>, age_ms: u64| {
            let mut seen = session(&["k"], age_ms);
            seen.session = SessionId(name.into());
            let info = seen.info.as_mut().expect("info");
            (info.started_ms, info.reports) = (started_ms, reports);
            seen
        };
        let chosen = |sessions: &[SessionSeen]| {
            let is_chosen = |seen: &&SessionSeen| {
                let reporter = Reporter::default();
                reporter.choose(&seen.session, sessions, NOW);
                reporter.is_chosen()
            };
            let chosen = sessions.iter().filter(is_chosen);
            chosen
                .map(|seen| seen.session.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let of_old_version = seen("a", 1, None, 0);
        let gone = seen("b", 2, Some(true), FRESH_MS);
        let without = seen("c", 3, Some(false), 0);
        let (older, newer) = (seen("e", 4, Some(true), 0), seen("d", 5, Some(true), 0));
        let new = seen("0", 0, Some(true), 0);
        assert_eq!(
            chosen(&[
                of_old_version.clone(),
                gone,
                without.clone(),
                newer,
                older,
                new
            ]),
            "e"
        );
        assert_eq!(
            chosen(&[of_old_version.clone(), without]),
            "c",
            "it has a log"
        );
        assert_eq!(chosen(&[of_old_version]), "");
    }
}
