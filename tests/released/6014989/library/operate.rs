//! The calls of `queue` that find, count and change jobs.

use super::*;

structs! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct QueueCounts {
        queue: Name, kinds: Vec<Name>, scheduled: u64, ready: u64, blocked: u64, overdue: u64, running: u64,
        dead: u64, completed: u64, cancelled: u64, oldest_due_ms: Option<u64>, paused: bool,
        enqueued_total: u64, completed_total: u64, failed_total: u64, dead_dropped_total: u64,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Counts {
        queues: Vec<QueueCounts>, now_ms: u64, stale_total: u64, orphans: u64, quarantined: u64,
        left_out: bool,
    }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct ListQuery {
        queue: Option<Name>, kind: Option<Name>, states: Vec<State>, blocked: Option<bool>,
        error: Option<String>, since_ms: Option<u64>, limit: usize, cursor: Option<String>,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Page<JobRef> { items: Vec<JobRef>, cursor: Option<String> }
    #[derive(Debug, Clone, PartialEq, Eq, Hash)]
    struct JobRef { queue: Name, id: JobId }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct Purged { jobs: u64, more: bool, mark: u64 }
}

enums! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Change { Cancel(Retention), Reschedule(Due), Requeue, RequeueDead(u64), Delete, DeleteDead(u64) }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Counted<'static> { All, Busy, One(&'static Name), None }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Verdict { Done, Asked, NotFound, Conflict(State) }
}

functions! {
    ListQuery::in_states(ListQuery, Vec<&str>) -> Result<ListQuery, String>;
    FindJobs::find(&dyn Store, Option<&Name>, &JobId).await -> Result<Vec<JobView>, StoreError>;
    FindJobs::list(&dyn Store, &ListQuery).await -> Result<Page<JobView>, StoreError>;
    JobIds::kept_ids(&dyn Store, Option<&Name>, &JobId).await -> Result<Vec<KeptId>, StoreError>;
    JobIds::free_ids(&dyn Store, &[JobRef]).await -> Result<Vec<bool>, StoreError>;
    ChangeJobs::change(&dyn Store, &[JobRef], Change, &str).await -> Result<Vec<Verdict>, StoreError>;
    ChangeJobs::cancel(&dyn Store, &[JobRef], Retention).await -> Result<Vec<Verdict>, StoreError>;
    ChangeJobs::reschedule(&dyn Store, &JobRef, Due).await -> Result<Verdict, StoreError>;
    ChangeJobs::requeue(&dyn Store, &[JobRef]).await -> Result<Vec<Verdict>, StoreError>;
    ChangeJobs::requeue_dead(&dyn Store, &[JobRef], u64).await -> Result<Vec<Verdict>, StoreError>;
    ChangeJobs::delete(&dyn Store, &[JobRef]).await -> Result<Vec<Verdict>, StoreError>;
    ChangeJobs::delete_dead(&dyn Store, &[JobRef], u64).await -> Result<Vec<Verdict>, StoreError>;
    ManageQueues::pause(&dyn Store, &Name).await -> Result<(), StoreError>;
    ManageQueues::resume(&dyn Store, &Name).await -> Result<(), StoreError>;
    ManageQueues::purge(&dyn Store, &Name).await -> Result<(u64, bool), StoreError>;
    ManageQueues::purge_step(&dyn Store, &Name, Option<u64>).await -> Result<Purged, StoreError>;
    CountJobs::counts(&dyn Store).await -> Result<Counts, StoreError>;
    CountJobs::counts_of(&dyn Store, Counted).await -> Result<Counts, StoreError>;
}

const _: &[u64] = &[LISTED_MAX];
