//! The state of a fleet at one moment, which is the whole input of a verdict.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::dead::{error_group, headline};
use hourhand_core::job::JobView;
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::events::FleetEventRecord;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::schedules::skipping::ScheduleBlockedByOverlap;
use hourhand_store::store_view::{LastHourCounts, StoreStatsSnapshot};
use hourhand_store::{ConcurrencyKeyStatus, DoctorFinding, Lane, QueueCounts, StoreError};
use hourhand_util::problems::truncate_middle;

mod dead_letters;
pub(crate) mod reader;
pub mod retries;
mod retry_search;
pub(crate) mod snoozes;

use retries::RetryingJobs;
use snoozes::SnoozingJobs;

pub(crate) struct FleetSnapshot {
    pub reading: Arc<StoreStatsSnapshot>,
    pub runners: Vec<LiveRunner>,
    pub last_hour: Arc<LastHourCounts>,
    /// The ordering keys that dead letters hold.
    pub held_keys: Vec<ConcurrencyKeyStatus>,
    /// The latest comes first.
    pub events: Vec<FleetEventRecord>,
    pub skipping_schedules: Vec<ScheduleBlockedByOverlap>,
    pub retries: Arc<RetryingJobs>,
    pub snoozes: Arc<Vec<SnoozingJobs>>,
    /// The errors of each kind's newest dead letters.
    pub dead_letter_errors: BTreeMap<Name, Vec<JobErrorSample>>,
    /// The schedules that will fire again. They are read only if a lane has no runner.
    pub schedules: Vec<(Name, Lane)>,
    /// The doctor's quick checks of the store.
    pub findings: Vec<DoctorFinding>,
    /// Why the store would refuse an enqueue.
    pub enqueue_error: Option<StoreError>,
    /// Why the claims of the runner in this process fail. Its heartbeats may fail too, and then can't report that.
    pub own_claim_error: Option<StoreError>,
    /// The parts that are empty because reading them failed.
    pub unreadable: Vec<UnreadableSnapshotPart>,
}

pub(crate) struct UnreadableSnapshotPart {
    pub name: &'static str,
    pub error: StoreError,
    /// The causes that can't be judged without it.
    pub causes: &'static [ProblemCause],
}

/// The last error of one job.
#[derive(Debug, Clone)]
pub(crate) struct JobErrorSample {
    /// The error with ids and numbers as `#`.
    pub group: String,
    pub first_line: String,
}

impl JobErrorSample {
    fn new(view: &JobView) -> Self {
        let message = view.error.as_ref().map_or("", |error| &error.message);
        Self {
            group: error_group(view),
            first_line: truncate_middle(headline(message)),
        }
    }
}

impl FleetSnapshot {
    /// The store's clock, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.reading.counts.now_ms
    }

    /// The time since a timestamp of the store's clock.
    pub(crate) fn age(&self, since_ms: Option<u64>) -> Option<Duration> {
        let age_ms = self.now_ms().saturating_sub(since_ms?);
        Some(Duration::from_millis(age_ms))
    }

    pub(crate) fn queue(&self, name: &Name) -> Option<&QueueCounts> {
        let queues = &self.reading.counts.queues;
        let index = queues
            .binary_search_by_key(&name, |counts| &counts.queue)
            .ok()?;
        queues.get(index)
    }

    pub(crate) fn is_paused(&self, queue: &Name) -> bool {
        self.queue(queue).is_some_and(|counts| counts.paused)
    }

    /// The name of a database or an origin that a kind needs, and that a runner finds unavailable.
    pub(crate) fn unavailable_dependency(&self, kind: &Name) -> Option<String> {
        for report in self.runners.iter().flat_map(|runner| &runner.report) {
            for wait in &report.databases {
                if wait.is_unavailable() && wait.kinds.contains(kind) {
                    return Some(wait.database.to_string());
                }
            }
            for wait in &report.origins {
                if wait.is_unavailable() && wait.kinds.contains(kind) {
                    return Some(wait.origin.clone());
                }
            }
        }
        None
    }

    /// Whether no runner is left. One that is stopping still ends its jobs.
    pub(crate) fn has_no_runner(&self) -> bool {
        let mut sessions = self.reading.sessions.iter();
        self.claim_error().is_none() && !sessions.any(|session| is_live(session, self.now_ms()))
    }

    /// An error that may keep all runners from claiming. Such runners can't send heartbeats either,
    /// and soon seem lost.
    pub(crate) fn claim_error(&self) -> Option<&StoreError> {
        // A full store still lets jobs run.
        let write_error = self
            .enqueue_error
            .as_ref()
            .filter(|error| !matches!(error, StoreError::Full(_)));
        self.own_claim_error.as_ref().or(write_error)
    }
}
