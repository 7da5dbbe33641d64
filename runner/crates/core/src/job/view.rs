//! A job as a store shows it: with its state, its last attempt and its history.

use bytes::Bytes;

use super::{Job, JobMarks, JobState, Mark};
use crate::cpu_usage::CpuUsage;
use crate::names::JobId;
use crate::outcome::{AttemptFailure, HistoryEvent};

/// A job with its state, last attempt and history, as `job show` prints it.
#[derive(Debug, Clone, PartialEq)]
pub struct JobView {
    /// The job as it was enqueued.
    pub job: Job,
    /// The job's current state.
    pub state: JobState,
    /// The attempt that runs or ran last; 0 before the first.
    pub attempt: u32,
    /// Attempts it may use: the job's own limit, else the handler's at the last claim, else the
    /// default.
    pub max_attempts: u32,
    /// How many runners in a row were lost while running it.
    pub crashes: u32,
    /// Its due time, in milliseconds since 1970.
    pub due_ms: u64,
    /// When the last attempt started, in microseconds since 1970.
    pub started_us: Option<u64>,
    /// When the last attempt ended, in microseconds since 1970.
    pub ended_us: Option<u64>,
    /// When retention removes a finished job, in milliseconds since 1970; `None` without a limit on
    /// its age. A limit in number or bytes may remove it sooner.
    pub kept_until_ms: Option<u64>,
    /// How long after its due time the last attempt started, in microseconds.
    pub lateness_us: Option<u64>,
    /// The CPU usage of the last attempt, if its runner has measured it.
    pub cpu: Option<CpuUsage>,
    /// The runner of the current or last attempt.
    pub runner: Option<String>,
    /// First 12 hex digits of the sha256 of the module that ran it last.
    pub handler: Option<String>,
    /// Why the last attempt failed, if it did.
    pub error: Option<AttemptFailure>,
    /// What the handler returned, if it is kept.
    pub result: Option<Bytes>,
    /// Of a completed workflow: the summary of its steps, as JSON.
    pub steps_summary: Option<String>,
    /// The progress of the current or last attempt, if it reported any.
    pub progress: Option<StoredProgress>,
    /// What rules go by. A running attempt has not changed them yet.
    pub marks: JobMarks,
    /// The first 10 and the last 40 events of its life.
    pub history: Vec<HistoryEvent>,
    /// Set if the job is due but its key keeps it from starting. Names a job that holds the key, or
    /// one of the key's places.
    pub blocked: Option<BlockedByKey>,
}

impl JobView {
    /// Whether an attempt has begun since its enqueue or its last requeue.
    pub fn has_attempt_since_requeue(&self) -> bool {
        let is_later = |mark| self.marks.get(mark) > self.marks.get(Mark::RequeuedAt);
        self.state == JobState::Running
            || is_later(Mark::AttemptEndedAt)
            || is_later(Mark::CompletedAt)
    }

    /// When its running attempt started, or else the last one that ended without a completion.
    pub fn last_start_us(&self) -> Option<u64> {
        if self.state == JobState::Running {
            return self.started_us;
        }
        Some(self.marks.get(Mark::AttemptStartedAt)).filter(|at_us| *at_us > 0)
    }

    /// The word for its state. `blocked` jobs are [`JobState::Ready`].
    pub fn state_word(&self) -> &'static str {
        if self.blocked.is_some() {
            BLOCKED
        } else {
            self.state.as_str()
        }
    }
}

/// The word for the state of jobs that wait for their key.
pub const BLOCKED: &str = "blocked";

/// Why a job is blocked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlockedByKey {
    /// A job that must run first. `None` if the key's rate limit blocks the job.
    pub by: Option<JobId>,
}

/// The last progress that a job reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredProgress {
    /// 0 to 100.
    pub percent: u8,
    /// What the job was doing.
    pub message: String,
    /// The attempt that reported it.
    pub attempt: u32,
    /// When the store received it, in microseconds since 1970.
    pub at_us: u64,
}
