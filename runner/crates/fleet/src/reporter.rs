//! Elects one runner to report the store's problems for the whole fleet, and one to judge canaries.

use hourhand_store::{RunnerInfo, SessionId, SessionSnapshot};
use parking_lot::Mutex;

use crate::liveness::is_live;
use crate::peer_reports::PeerReports;

/// This runner's candidacy, which its heartbeats carry, and the result of the latest election.
#[derive(Debug, Default)]
pub struct RunnerRoleElection(Mutex<ElectedRunnerRoles>);

#[derive(Debug, Default)]
struct ElectedRunnerRoles {
    /// As in [`RunnerInfo::reports`](hourhand_store::RunnerInfo::reports).
    has_webhook: Option<bool>,
    is_reporter: bool,
    is_canary_judge: bool,
}

/// The runner with the lowest rank wins. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ElectionRank<'a> {
    is_stopping: bool,
    /// Always false in the election of the judge, which needs no webhook.
    lacks_webhook: bool,
    started_ms: u64,
    session: &'a SessionId,
}

impl<'a> ElectionRank<'a> {
    fn new(session: &'a SessionId, info: &RunnerInfo) -> Self {
        // A runner that has just started reports 0, because it has not read the store's clock yet.
        let started_ms = if info.started_ms > 0 {
            info.started_ms
        } else {
            u64::MAX
        };

        Self {
            is_stopping: info.stopping,
            lacks_webhook: false,
            started_ms,
            session,
        }
    }

    /// `None` for a runner that doesn't watch the store.
    fn for_reporter(snapshot: &'a SessionSnapshot) -> Option<Self> {
        let info = snapshot.info.as_ref()?;
        let has_webhook = info.reports?;
        Some(Self {
            lacks_webhook: !has_webhook,
            ..Self::new(&snapshot.session, info)
        })
    }

    /// `None` for a runner without a candidate.
    fn for_canary_judge(snapshot: &'a SessionSnapshot, peers: &PeerReports) -> Option<Self> {
        let info = snapshot.info.as_ref()?;
        if peers.get(&snapshot.session)?.trials.is_empty() {
            return None;
        }
        Some(Self::new(&snapshot.session, info))
    }
}

impl RunnerRoleElection {
    /// Declares that this runner watches the store, and can be elected to report its problems.
    pub fn enter_election(&self, has_webhook: bool) {
        self.0.lock().has_webhook = Some(has_webhook);
    }

    /// Whether this runner has an alert webhook. `None` until it has entered the election.
    pub fn has_webhook(&self) -> Option<bool> {
        self.0.lock().has_webhook
    }

    /// Whether this runner is to report what is wrong with the store.
    pub fn is_reporter(&self) -> bool {
        self.0.lock().is_reporter
    }

    /// Whether this runner is to judge canaries.
    pub fn is_canary_judge(&self) -> bool {
        self.0.lock().is_canary_judge
    }

    /// Chooses among the live runners: one with a webhook if there is any, then the oldest, so that a new runner takes
    /// nothing over. All runners come to the same result.
    pub fn elect(
        &self,
        own_session: &SessionId,
        sessions: &[SessionSnapshot],
        peers: &PeerReports,
        now_ms: u64,
    ) {
        let live = || sessions.iter().filter(|session| is_live(session, now_ms));
        let reporter = live().filter_map(ElectionRank::for_reporter).min();
        let judge = live()
            .filter_map(|session| ElectionRank::for_canary_judge(session, peers))
            .min();

        let mut roles = self.0.lock();
        roles.is_reporter = reporter.is_some_and(|winner| winner.session == own_session);
        roles.is_canary_judge = judge.is_some_and(|winner| winner.session == own_session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::LIVENESS_TIMEOUT_MS;
    use crate::samples::{NOW, session};

    #[test]
    fn the_oldest_live_runner_with_a_webhook_reports() {
        let runner = |name: &str, started_ms: u64, reports: Option<bool>, age_ms: u64| {
            let mut runner = session(&["k"], age_ms);
            runner.session = SessionId(name.into());
            let info = runner.info.as_mut().expect("info");
            info.started_ms = started_ms;
            info.reports = reports;
            runner
        };
        let chosen = |sessions: &[SessionSnapshot]| {
            let is_chosen = |runner: &&SessionSnapshot| {
                let reporter = RunnerRoleElection::default();
                reporter.elect(&runner.session, sessions, &PeerReports::new(), NOW);
                reporter.is_reporter()
            };
            let chosen = sessions.iter().filter(is_chosen);
            chosen
                .map(|runner| runner.session.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        };

        let not_watching = runner("a", 1, None, 0);
        let gone = runner("b", 2, Some(true), LIVENESS_TIMEOUT_MS);
        let without_webhook = runner("c", 3, Some(false), 0);
        let older = runner("e", 4, Some(true), 0);
        let newer = runner("d", 5, Some(true), 0);
        let new = runner("0", 0, Some(true), 0);

        assert_eq!(
            chosen(&[
                not_watching.clone(),
                gone,
                without_webhook.clone(),
                newer,
                older,
                new
            ]),
            "e"
        );
        assert_eq!(
            chosen(&[not_watching.clone(), without_webhook]),
            "c",
            "it has a log"
        );
        assert_eq!(chosen(&[not_watching]), "");
    }
}
