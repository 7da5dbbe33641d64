//! Detects live runners of a store by watching their heartbeats.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::clock::monotonic;
use hourhand_store::{
    JobLifecycleStore, LEASE_DEFAULT, ListedLease, Page, ReclaimJobs, RunnerSessionStore,
    SessionId, SessionSnapshot,
};

use crate::print::output::print_note;

/// How long the source is watched for heartbeats. There is one per second.
const WATCH_DURATION: Duration = Duration::from_millis(2_500);
/// If runners hold jobs, the source is watched for their lease plus this time.
const LEASE_MARGIN: Duration = Duration::from_secs(1);
/// The pause between two reads while watching.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Watches a store for live runners. A runner is live if its heartbeat changes.
pub(super) struct LiveRunnerDetector {
    initial_heartbeats: HashMap<SessionId, u64>,
    /// How long to watch.
    watch_duration: Duration,
}

impl LiveRunnerDetector {
    pub(super) async fn start(store: &dyn JobLifecycleStore) -> Result<Self, ActionError> {
        let sessions = store.sessions().await?;
        let holders: HashSet<SessionId> = all_leases(store)
            .await?
            .into_iter()
            .map(|listed| listed.lease.session)
            .collect();

        // An unregistered runner does not report its lease: assume the longest one in the store.
        let are_all_registered = holders
            .iter()
            .all(|holder| sessions.iter().any(|runner| runner.session == *holder));
        let relevant = sessions
            .iter()
            .filter(|runner| !are_all_registered || holders.contains(&runner.session));
        let longest_lease = relevant
            .filter_map(SessionSnapshot::lease)
            .fold(LEASE_DEFAULT, Duration::max);

        let initial_heartbeats: HashMap<SessionId, u64> = sessions
            .into_iter()
            .map(|runner| (runner.session, runner.beat))
            .collect();
        let watch_duration = if !holders.is_empty() {
            longest_lease + LEASE_MARGIN
        } else if !initial_heartbeats.is_empty() {
            WATCH_DURATION
        } else {
            Duration::ZERO
        };
        Ok(Self {
            initial_heartbeats,
            watch_duration,
        })
    }

    /// Watches until it is certain that no runner is live.
    pub(super) async fn confirm_none_live(
        self,
        store: &dyn RunnerSessionStore,
    ) -> Result<Self, ActionError> {
        if !self.watch_duration.is_zero() {
            let seconds = self.watch_duration.as_secs_f64().ceil();
            print_note(&format!(
                "checking for {seconds} s that no runner works on the source"
            ));
        }

        let started = monotonic();
        while started.elapsed() < self.watch_duration {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(runner) = self.find_live_runner(store).await? {
                return Err(ActionError::conflict(format!(
                    "{runner} works on the source: stop it (SIGTERM), wait until it has ended, and copy again"
                )));
            }
        }
        Ok(self)
    }

    /// Checks once more that no runner has started meanwhile.
    pub(super) async fn check_again(
        &self,
        store: &dyn RunnerSessionStore,
    ) -> Result<(), ActionError> {
        match self.find_live_runner(store).await? {
            None => Ok(()),
            Some(runner) => Err(ActionError::conflict(format!(
                "{runner} has started on the source during the copy, and its jobs may run in both stores: stop it, and copy again"
            ))),
        }
    }

    /// A runner whose heartbeat has changed since the start.
    async fn find_live_runner(
        &self,
        store: &dyn RunnerSessionStore,
    ) -> Result<Option<String>, ActionError> {
        let sessions = store.sessions().await?;
        let live = sessions
            .iter()
            .find(|runner| self.initial_heartbeats.get(&runner.session) != Some(&runner.beat));
        Ok(live.map(runner_name))
    }
}

/// Whether a runner works on the store.
pub(super) async fn has_live_runner(store: &dyn JobLifecycleStore) -> Result<bool, ActionError> {
    let detector = LiveRunnerDetector::start(store).await?;
    if !detector.initial_heartbeats.is_empty() {
        tokio::time::sleep(WATCH_DURATION).await;
    }
    Ok(detector.find_live_runner(store).await?.is_some())
}

fn runner_name(runner: &SessionSnapshot) -> String {
    match &runner.info {
        Some(info) => format!("runner {}", info.name),
        None => format!("a runner (session {})", runner.session),
    }
}

/// The leases of all jobs.
pub(super) async fn all_leases(store: &dyn ReclaimJobs) -> Result<Vec<ListedLease>, ActionError> {
    Ok(Page::all(|cursor| store.leases(cursor)).await?)
}
