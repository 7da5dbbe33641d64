//! Counts of jobs by queue. They measure delays, so here no job counts as due before its enqueue.

use std::collections::BTreeMap;

use hourhand_core::names::Name;

use crate::{Lane, served_kind};

/// With more lanes than this, calls that look for busy lanes leave idle ones out.
pub const LISTED_MAX: u64 = 1_000;

/// How long a job may be due without starting before it is overdue, in milliseconds. Keep in sync
/// with lua/operate/counts.lua.
pub const OVERDUE_MS: u64 = 1_000;

/// How long a dead letter counts as new, in milliseconds. Keep in sync with lua/operate/counts.lua.
pub const NEW_DEAD_MS: u64 = 600_000;

/// The kind and the queue of the doctor's own smoke jobs.
pub const SMOKE_QUEUE: &str = "hourhand_smoke";

/// How many minutes ahead a store counts the jobs that fall due.
pub const DUE_MINUTES: usize = 60;

/// The jobs that fall due in each minute of an hour. A minute includes its end, but not its start.
pub type DueJobsByMinute = [u64; DUE_MINUTES];

/// A number of jobs, and the earliest of their timestamps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobCountWithOldestTime {
    /// The number of jobs.
    pub jobs: u64,
    /// The earliest timestamp, in milliseconds since 1970; `None` without jobs.
    pub since_ms: Option<u64>,
}

impl JobCountWithOldestTime {
    /// Ignores the time if there are no jobs.
    pub fn new(jobs: u64, since_ms: Option<u64>) -> Self {
        Self {
            jobs,
            since_ms: since_ms.filter(|_| jobs > 0),
        }
    }

    /// Adds the other's jobs, and keeps the earlier timestamp.
    pub fn add(&mut self, other: Self) {
        self.jobs += other.jobs;
        self.since_ms = self.since_ms.into_iter().chain(other.since_ms).min();
    }
}

/// The jobs of one queue and kind that may need attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LaneBacklog {
    /// As in [`QueueCounts`], with the oldest due time.
    pub overdue: JobCountWithOldestTime,
    /// As in [`QueueCounts`], with the oldest due time of any waiting job that has a key.
    pub blocked: JobCountWithOldestTime,
    /// Dead letters that ended in the last [`NEW_DEAD_MS`], with the first end.
    pub new_dead: JobCountWithOldestTime,
}

/// The backlogs that are not empty. Each includes the jobs of its lane for keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BacklogsByLane(pub BTreeMap<Lane, LaneBacklog>);

impl BacklogsByLane {
    /// Adds the backlog of a lane, or of its part in one shard.
    pub fn add(&mut self, lane: &Lane, backlog: LaneBacklog) {
        if backlog == LaneBacklog::default() {
            return;
        }

        let sum = self.0.entry(lane.clone().served()).or_default();
        sum.overdue.add(backlog.overdue);
        sum.blocked.add(backlog.blocked);
        sum.new_dead.add(backlog.new_dead);
    }
}

/// The counts of some queues and of their lanes, from one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueAndLaneCounts {
    /// The counts by queue.
    pub counts: NamespaceCounts,
    /// The jobs that may need attention.
    pub backlogs: BacklogsByLane,
    /// All waiting jobs.
    pub waiting: WaitingJobCountsByLane,
}

/// The number of waiting jobs in each lane that has any, whenever they are due. Each includes its
/// lane for keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WaitingJobCountsByLane(pub BTreeMap<Lane, u64>);

impl WaitingJobCountsByLane {
    /// Adds the jobs of a lane, or of its part in one shard.
    pub fn add(&mut self, lane: &Lane, jobs: u64) {
        if jobs > 0 {
            *self.0.entry(lane.clone().served()).or_default() += jobs;
        }
    }
}

/// Counts of one queue. The totals never decrease; the other counts are current values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueCounts {
    /// The queue.
    pub queue: Name,
    /// The kinds that have ever been in it.
    pub kinds: Vec<Name>,
    /// Jobs that are due later.
    pub scheduled: u64,
    /// Jobs that are due now, without blocked ones.
    pub ready: u64,
    /// Jobs that are due and wait for their key.
    pub blocked: u64,
    /// Ready jobs that have been due for a second or longer.
    pub overdue: u64,
    /// Jobs that run.
    pub running: u64,
    /// Dead letters.
    pub dead: u64,
    /// Completed jobs that are still kept.
    pub completed: u64,
    /// Cancelled jobs that are still kept.
    pub cancelled: u64,
    /// The earliest due time among scheduled and ready jobs, in milliseconds since 1970.
    pub oldest_due_ms: Option<u64>,
    /// Whether claims skip the queue.
    pub paused: bool,
    /// Jobs ever enqueued.
    pub enqueued_total: u64,
    /// Jobs ever completed.
    pub completed_total: u64,
    /// Attempts ever failed.
    pub failed_total: u64,
    /// Dead letters that retention has ever removed.
    pub dead_dropped_total: u64,
}

impl QueueCounts {
    /// A queue without jobs.
    pub fn none(queue: Name) -> Self {
        Self {
            queue,
            kinds: Vec::new(),
            scheduled: 0,
            ready: 0,
            blocked: 0,
            overdue: 0,
            running: 0,
            dead: 0,
            completed: 0,
            cancelled: 0,
            oldest_due_ms: None,
            paused: false,
            enqueued_total: 0,
            completed_total: 0,
            failed_total: 0,
            dead_dropped_total: 0,
        }
    }

    /// Adds the kind of a lane, unless another lane has already added it.
    pub fn add_kind(&mut self, kind: &Name) {
        let kind = served_kind(kind);
        if !self.kinds.contains(&kind) {
            self.kinds.push(kind.into_owned());
        }
    }

    /// Adds the counts of the same queue in another shard.
    pub fn add(&mut self, other: &Self) {
        for kind in &other.kinds {
            self.add_kind(kind);
        }
        self.kinds.sort_unstable();

        self.oldest_due_ms = self
            .oldest_due_ms
            .into_iter()
            .chain(other.oldest_due_ms)
            .min();
        self.paused |= other.paused;

        self.scheduled += other.scheduled;
        self.ready += other.ready;
        self.blocked += other.blocked;
        self.overdue += other.overdue;
        self.running += other.running;
        self.dead += other.dead;
        self.completed += other.completed;
        self.cancelled += other.cancelled;

        self.enqueued_total += other.enqueued_total;
        self.completed_total += other.completed_total;
        self.failed_total += other.failed_total;
        self.dead_dropped_total += other.dead_dropped_total;
    }

    /// The totals, in the order of
    /// [`ExportedQueue::totals`](crate::maintain::copy::ExportedQueue::totals).
    pub fn totals(&self) -> [u64; 4] {
        [
            self.enqueued_total,
            self.completed_total,
            self.failed_total,
            self.dead_dropped_total,
        ]
    }
}

/// Which queues to count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueSelection<'a> {
    /// All queues.
    All,
    /// With more than [`LISTED_MAX`] lanes, only paused queues and those with waiting, running or
    /// dead jobs.
    Busy,
    /// This queue, if it exists.
    One(&'a Name),
    /// No queue: only the store's clock, and the counts of the whole namespace.
    None,
}

/// All counts at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceCounts {
    /// The queues, in order of name.
    pub queues: Vec<QueueCounts>,
    /// The store's clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// Settlements ever refused because their lease was no longer held.
    pub stale_total: u64,
    /// Index entries without a record, in quarantine.
    pub orphans: u64,
    /// Index entries with an impossible due time, in quarantine.
    pub quarantined: u64,
    /// Whether queues may have been omitted.
    pub left_out: bool,
}
