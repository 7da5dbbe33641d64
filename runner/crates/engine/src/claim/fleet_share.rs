//! Keeps this runner's part of the fleet's work below its share (`--share`).
//!
//! Runs across the fleet earn this runner credit for claims: at 10 %, one job for every ten that have run. Each kind has its
//! own credit. The limit applies only while a live, unlimited runner serves the kind too: running jobs matters more than
//! keeping shares.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving;
use hourhand_store::{ClaimedJob, KindMinute, RunnerInfo, SessionId, SessionSeen};
use hourhand_util::loop_monitor::MonitoredLoop;
use parking_lot::Mutex;

use crate::liveness::store_link::StoreLink;
use crate::shared::shutdown::Shutdown;

/// How often the runs of the fleet are read.
const READ_EVERY: Duration = Duration::from_secs(1);
/// The credit that one job costs.
const JOB: u64 = 100;
/// Cap on a kind's saved credit, in jobs: after a pause, this runner must not take everything at once.
const SAVED_MAX: u64 = 100;

pub(crate) struct FleetShare {
    /// In percent; 100 is no limit.
    percent: u64,
    /// The credit of each kind that others serve too; `None` for the kinds that only this runner serves.
    credits: Mutex<BTreeMap<Name, Option<u64>>>,
}

impl FleetShare {
    pub(crate) fn new(percent: u8) -> Self {
        Self {
            percent: percent.into(),
            credits: Mutex::default(),
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.percent < 100
    }

    /// How many jobs of a kind this runner may claim now. `None` if there is no limit. 0 until a heartbeat has reported the
    /// kind and shown which other runners serve it.
    pub(crate) fn room(&self, kind: &Name) -> Option<u32> {
        if !self.is_limited() {
            return None;
        }
        let credit = self.credits.lock().get(kind).copied().unwrap_or(Some(0))?;
        Some((credit / JOB) as u32)
    }

    pub(crate) fn claimed(&self, jobs: &[ClaimedJob]) {
        if self.is_limited() {
            let mut credits = self.credits.lock();
            for job in jobs {
                if let Some(Some(credit)) = credits.get_mut(&job.job.kind) {
                    *credit = credit.saturating_sub(JOB);
                }
            }
        }
    }

    /// Updates from a heartbeat's reply which kinds unlimited runners serve too. `about` is this runner's own report.
    /// `sessions` have only the kinds that they can run now.
    pub(crate) fn look_around(
        &self,
        (own, about): (&SessionId, &RunnerInfo),
        sessions: &[SessionSeen],
        now_ms: u64,
    ) {
        if self.is_limited() {
            let others: Vec<SessionSeen> = sessions
                .iter()
                .filter(|seen| seen.session != *own)
                .cloned()
                .collect();
            let free: Vec<&RunnerInfo> = serving(&others, now_ms)
                .filter(|info| info.share.is_none())
                .collect();
            // Shared means that unlimited runners serve the kind in every queue that this runner serves.
            let is_shared = |kind: &Name| {
                let of_kind = || free.iter().filter(|info| info.kinds.contains(kind));
                let is_served = |queue| of_kind().any(|info| info.queues.contains(queue));
                of_kind().any(|info| info.queues.is_empty())
                    || !about.queues.is_empty() && about.queues.iter().all(is_served)
            };
            let mut credits = self.credits.lock();
            let before = std::mem::take(&mut *credits);
            let credit = |kind: &Name| {
                let known = before.get(kind).copied().flatten().unwrap_or(0);
                (kind.clone(), is_shared(kind).then_some(known))
            };
            *credits = about.kinds.iter().map(credit).collect();
        }
    }

    /// Adds the credit for `jobs` runs of a kind in the fleet.
    fn ran(&self, kind: &str, jobs: u64) {
        let mut credits = self.credits.lock();
        if let Some((_, Some(credit))) =
            credits.iter_mut().find(|(known, _)| known.as_str() == kind)
        {
            *credit =
                (*credit + jobs * self.percent).min(SAVED_MAX.max(jobs * self.percent / JOB) * JOB);
        }
    }
}

/// Reads the runs of the fleet, if this runner's share is limited.
pub(crate) async fn follow_fleet(
    link: Arc<StoreLink>,
    share: Arc<FleetShare>,
    shutdown: Arc<Shutdown>,
    monitored: MonitoredLoop,
) {
    if !share.is_limited() {
        let _idle = monitored.idle();
        return std::future::pending().await;
    }
    let mut seen: Option<HashMap<(u64, String, String), u64>> = None;
    while !shutdown.is_over() {
        if let Some(now_ms) = link.now_ms() {
            let blocked = monitored.blocked_on_os();
            // Runners report their runs some seconds later.
            let runs = link
                .store
                .runs_since((now_ms / 60_000).saturating_sub(1))
                .await;
            drop(blocked);
            match runs {
                Ok(runs) => {
                    link.health.succeeded("runs");
                    let known = |counts: &KindMinute| {
                        let place = (counts.minute, counts.kind.clone(), counts.handler.clone());
                        (place, counts.runs())
                    };
                    let now: HashMap<_, _> = runs
                        .iter()
                        .filter(|counts| !counts.is_of_canary())
                        .map(known)
                        .collect();
                    // Runs from before this runner started earn no credit.
                    if let Some(seen) = &seen {
                        for (place, runs) in &now {
                            let before = seen.get(place).copied().unwrap_or(0);
                            share.ran(&place.1, runs.saturating_sub(before));
                        }
                    }
                    seen = Some(now);
                }
                Err(error) => link.health.failed("runs", &error),
            }
        }
        let _idle = monitored.idle();
        tokio::time::sleep(READ_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{NOW, name, session};

    use super::*;

    #[test]
    fn a_limit_holds_for_kinds_that_an_unlimited_runner_serves_and_grows_with_the_runs_of_all() {
        let share = FleetShare::new(10);
        let own = session(&["a", "b"], 0);
        let about = own.info.clone().expect("info");
        let look = |other: &SessionSeen| {
            let other = SessionSeen {
                session: SessionId("other".into()),
                ..other.clone()
            };
            share.look_around((&own.session, &about), &[own.clone(), other], NOW);
            (share.room(&name("a")), share.room(&name("b")))
        };
        assert_eq!(share.room(&name("a")), Some(0), "nothing is known yet");
        let mut other = session(&["a"], 0);
        assert_eq!(look(&other), (Some(0), None), "nobody else serves b");
        share.ran("a", 29);
        share.ran("b", 1_000);
        assert_eq!(look(&other), (Some(2), None));
        share.ran("a", 1);
        assert_eq!(look(&other), (Some(3), None), "the rest is not lost");
        share.ran("a", 100_000);
        assert_eq!(look(&other), (Some(10_000), None));
        share.ran("a", 10);
        assert_eq!(look(&other), (Some(100), None), "little of it is saved");
        other.info.as_mut().expect("info").queues = vec![name("vip")];
        assert_eq!(look(&other), (None, None), "it leaves other queues alone");
        other.info.as_mut().expect("info").queues = Vec::new();
        other.info.as_mut().expect("info").share = Some(50);
        assert_eq!(look(&other), (None, None), "it is limited too");
        assert_eq!(FleetShare::new(100).room(&name("a")), None);
    }
}
