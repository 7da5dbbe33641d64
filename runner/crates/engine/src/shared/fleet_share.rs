//! Keeps this runner's part of the fleet's work below its share (`--share`).
//!
//! Runs across the fleet earn this runner credit for claims: at 10 %, one job for every ten that
//! have run. Each kind has its own credit. The limit applies only while a live, unlimited runner
//! serves the kind too: running jobs matters more than keeping shares.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving_runners;
use hourhand_store::{ClaimedJob, KindMinuteCounts, RunnerInfo, SessionId, SessionSnapshot};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;

use super::runner_state::SharedRunnerState;
use crate::liveness::heartbeat_listener::{AnsweredHeartbeat, HeartbeatListener};

/// How often the runs of the fleet are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CREDIT_PER_JOB: u64 = 100;
/// Cap on a kind's saved credit, in jobs: after a pause, this runner must not take everything at once.
const SAVED_JOBS_MAX: u64 = 100;

pub(crate) struct FleetShareLimiter {
    /// In percent; 100 is no limit.
    percent: u64,
    /// The credit of each kind that others serve too; `None` for the kinds that only this runner serves.
    credits: Mutex<BTreeMap<Name, Option<u64>>>,
}

impl FleetShareLimiter {
    pub(crate) fn new(percent: u8) -> Self {
        Self {
            percent: percent.into(),
            credits: Mutex::default(),
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.percent < 100
    }

    /// How many jobs of a kind this runner may claim now. `None` if there is no limit. 0 until a
    /// heartbeat has reported the kind and shown which other runners serve it.
    pub(crate) fn max_jobs(&self, kind: &Name) -> Option<u32> {
        if !self.is_limited() {
            return None;
        }

        match self.credits.lock().get(kind) {
            Some(credit) => credit.map(|credit| (credit / CREDIT_PER_JOB) as u32),
            None => Some(0),
        }
    }

    pub(crate) fn spend_credit(&self, jobs: &[ClaimedJob]) {
        if !self.is_limited() {
            return;
        }

        let mut credits = self.credits.lock();
        for job in jobs {
            if let Some(Some(credit)) = credits.get_mut(&job.job.kind) {
                *credit = credit.saturating_sub(CREDIT_PER_JOB);
            }
        }
    }

    /// Updates from a heartbeat's reply which kinds unlimited runners serve too. `sessions` have
    /// only the kinds that they can run now.
    fn update_shared_kinds(
        &self,
        own_session: &SessionId,
        own_info: &RunnerInfo,
        sessions: &[SessionSnapshot],
        now_ms: u64,
    ) {
        if !self.is_limited() {
            return;
        }

        let peers: Vec<SessionSnapshot> = sessions
            .iter()
            .filter(|peer| peer.session != *own_session)
            .cloned()
            .collect();
        let unlimited: Vec<&RunnerInfo> = serving_runners(&peers, now_ms)
            .filter(|info| info.share.is_none())
            .collect();

        let mut credits = self.credits.lock();
        let old_credits = std::mem::take(&mut *credits);
        for kind in &own_info.kinds {
            let credit = old_credits.get(kind).copied().flatten().unwrap_or(0);
            let is_shared = serve_in_every_queue(&unlimited, kind, &own_info.queues);
            credits.insert(kind.clone(), is_shared.then_some(credit));
        }
    }

    /// Adds the credit for `jobs` runs of a kind in the fleet.
    fn earn_credit(&self, kind: &str, jobs: u64) {
        let mut credits = self.credits.lock();
        let entry = credits.iter_mut().find(|(name, _)| name.as_str() == kind);
        let Some((_, Some(credit))) = entry else {
            return;
        };

        let earned = jobs * self.percent;
        let max_credit = SAVED_JOBS_MAX.max(earned / CREDIT_PER_JOB) * CREDIT_PER_JOB;
        *credit = (*credit + earned).min(max_credit);
    }

    /// Adds the credit for the runs between two readings of the fleet's counts.
    fn credit_new_runs(&self, old_counts: &FleetAttemptsByMinute, counts: &FleetAttemptsByMinute) {
        for (key, runs) in counts {
            let old_runs = old_counts.get(key).copied().unwrap_or(0);
            self.earn_credit(&key.kind, runs.saturating_sub(old_runs));
        }
    }
}

impl HeartbeatListener for FleetShareLimiter {
    fn on_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        self.update_shared_kinds(
            heartbeat.session,
            heartbeat.info,
            heartbeat.fleet,
            heartbeat.now_ms,
        );
    }
}

/// Whether `runners` together serve a kind in each of `queues`. An empty list means all queues.
fn serve_in_every_queue(runners: &[&RunnerInfo], kind: &Name, queues: &[Name]) -> bool {
    let with_kind = || runners.iter().filter(|info| info.kinds.contains(kind));
    if with_kind().any(|info| info.queues.is_empty()) {
        return true;
    }

    let is_served = |queue| with_kind().any(|info| info.queues.contains(queue));
    !queues.is_empty() && queues.iter().all(is_served)
}

type FleetAttemptsByMinute = HashMap<MinuteKindHandlerKey, u64>;

#[derive(PartialEq, Eq, Hash)]
struct MinuteKindHandlerKey {
    minute: u64,
    kind: String,
    handler: String,
}

/// Indexes the store's run counts, without the separate counts for canaries.
fn index_run_counts(minutes: &[KindMinuteCounts]) -> FleetAttemptsByMinute {
    let mut by_key = HashMap::new();
    for counts in minutes.iter().filter(|counts| !counts.is_of_canary()) {
        let key = MinuteKindHandlerKey {
            minute: counts.minute,
            kind: counts.kind.clone(),
            handler: counts.handler.clone(),
        };
        by_key.insert(key, counts.runs());
    }
    by_key
}

/// Turns the runs of the fleet into credit, if this runner's share is limited.
pub(crate) async fn poll_fleet_runs(
    runner: SharedRunnerState,
    share: Arc<FleetShareLimiter>,
    monitored: LoopProgressReporter,
) {
    let store_handle = runner.store_handle;
    let shutdown = runner.shutdown;

    if !share.is_limited() {
        let _idle = monitored.idle();
        return std::future::pending().await;
    }

    let mut last_counts: Option<FleetAttemptsByMinute> = None;
    while !shutdown.is_finished() {
        if let Some(now_ms) = store_handle.now_ms() {
            // Runners report their runs some seconds late.
            let previous_minute = (now_ms / 60_000).saturating_sub(1);
            let blocked = monitored.blocked_on_os();
            let runs = store_handle
                .store
                .minute_counts_since(previous_minute)
                .await;
            drop(blocked);

            match runs {
                Ok(runs) => {
                    store_handle.health.record_success("runs");
                    let counts = index_run_counts(&runs);
                    // Runs from before this runner started earn no credit.
                    if let Some(old_counts) = &last_counts {
                        share.credit_new_runs(old_counts, &counts);
                    }
                    last_counts = Some(counts);
                }
                Err(error) => store_handle.health.record_failure("runs", &error),
            }
        }

        let _idle = monitored.idle();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{NOW, name, session};

    use super::*;

    #[test]
    fn a_limit_holds_for_kinds_that_an_unlimited_runner_serves_and_grows_with_the_runs_of_all() {
        let share = FleetShareLimiter::new(10);
        let own = session(&["a", "b"], 0);
        let own_info = own.info.clone().expect("info");
        let limits_beside = |other: &SessionSnapshot| {
            let other = SessionSnapshot {
                session: SessionId("other".into()),
                ..other.clone()
            };
            share.update_shared_kinds(&own.session, &own_info, &[own.clone(), other], NOW);
            (share.max_jobs(&name("a")), share.max_jobs(&name("b")))
        };

        assert_eq!(share.max_jobs(&name("a")), Some(0), "nothing is known yet");
        let mut other = session(&["a"], 0);
        assert_eq!(
            limits_beside(&other),
            (Some(0), None),
            "nobody else serves b"
        );

        share.earn_credit("a", 29);
        share.earn_credit("b", 1_000);
        assert_eq!(limits_beside(&other), (Some(2), None));
        share.earn_credit("a", 1);
        assert_eq!(
            limits_beside(&other),
            (Some(3), None),
            "the rest is not lost"
        );
        share.earn_credit("a", 100_000);
        assert_eq!(limits_beside(&other), (Some(10_000), None));
        share.earn_credit("a", 10);
        assert_eq!(
            limits_beside(&other),
            (Some(100), None),
            "little of it is saved"
        );

        other.info.as_mut().expect("info").queues = vec![name("vip")];
        assert_eq!(
            limits_beside(&other),
            (None, None),
            "it leaves other queues alone"
        );
        other.info.as_mut().expect("info").queues = Vec::new();
        other.info.as_mut().expect("info").share = Some(50);
        assert_eq!(limits_beside(&other), (None, None), "it is limited too");
        assert_eq!(FleetShareLimiter::new(100).max_jobs(&name("a")), None);
    }
}
