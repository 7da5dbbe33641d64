//! The calls of `queue` that enqueue, claim and settle jobs.

use super::*;

structs! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Enqueued { id: JobId, disposition: Disposition, state: State, due_ms: u64 }
    #[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
    struct Lane { queue: Name, kind: Name }
    #[derive(Debug, Clone, PartialEq)]
    struct LaneClaim {
        lane: Lane, max_attempts: u32, weight: u32, kind_max: Option<u32>, attempts_cap: Option<u32>,
        fleet: Option<FleetLimits>,
    }
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    struct FleetLimits { kind: Limits, key: Limits, dead_keeps_key: bool }
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    struct Limits { concurrency: Option<u32>, rate: Option<Rate> }
    #[derive(Debug, Clone, PartialEq)]
    struct GetsKey { job: ClaimedJob, rate: Option<Rate> }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct Rate { interval_us: u64, burst: u32 }
    #[derive(Debug, Clone, PartialEq)]
    struct ClaimRequest {
        session: SessionId, lanes: Vec<LaneClaim>, due_max: usize, ahead_max: usize, look_ahead_ms: u64,
        suspect: bool, first_token: u64, beat: u64,
    }
    #[derive(Debug, Clone, PartialEq)]
    struct Claimed {
        jobs: Vec<ClaimedJob>, now_us: u64, answered_us: u64, next_due_ms: Option<u64>, heads: Vec<LaneHead>,
        damaged: u64, beat: u64,
    }
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    struct LaneHead { due_ms: Option<u64>, suspect_ms: Option<u64> }
    #[derive(Debug, Clone, PartialEq)]
    struct ClaimedJob {
        job: Job, lane: Lane, lease: Lease, attempt: u32, max_attempts: u32, crashes: u32, due_ms: u64,
        receipt: Bytes,
    }
    #[derive(Debug, Clone, PartialEq, Eq, Hash)]
    struct Lease { record: u64, session: SessionId, token: u64 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct LogWrite { lease: Lease, attempt: u32, text: String, progress: Option<Progress> }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct AttemptLog { attempt: u32, text: String, life: u32 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct LeaseSeen { lease: Lease, lane: Lane, claimed_ms: u64 }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct Reclaimed { ready: u64, dead: u64, cancelled: u64, stale: u64 }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct Retention { age_ms: Option<u64>, count: Option<u64>, bytes: Option<u64> }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct IdMemory { age_ms: u64, bytes: u64 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct KeptId { queue: Name, state: State, due_ms: u64, until_ms: u64, has_record: bool }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct Pruned {
        jobs: u64, ids: u64, more: bool, again_ms: Option<u64>, dead_dropped: Vec<(Name, u64)>, round: bool,
    }
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, DeserializeOwned)]
    struct RunnerInfo {
        name: String, host: String, pid: u32, version: String, started_ms: u64, concurrency: u32,
        running: u32, held: u32, kinds: Vec<Name>, stopping: bool, queues: Vec<Name>,
        broken: Vec<BrokenModule>, candidates: Vec<CandidateSeen>, reports: Option<bool>, share: Option<u8>,
        loading: bool,
    }
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, DeserializeOwned)]
    struct CandidateSeen { kind: Name, stable: String, candidate: String }
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, DeserializeOwned)]
    struct BrokenModule { kind: String, error: String }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct SessionSeen {
        session: SessionId, beat: u64, beat_ms: u64, info: Option<RunnerInfo>, lease_ms: u64,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Pulse {
        now_us: u64, beat: u64, beat_before: Option<u64>, mark: u64, identity: String,
        sessions: Vec<SessionSeen>, recalls: Vec<Recall>, next_due_ms: Option<u64>, leased: bool, lanes: u64,
        schedules_ms: Option<u64>, away: Option<Away>, canaries: u64,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Recall { record: u64, token: u64, action: RecallAction }
    #[derive(Debug, Clone, PartialEq)]
    struct Settlement {
        lease: Lease, lane: Lane, outcome: Outcome, run: Option<RunFacts>, retention: Retention,
        id_memory: IdMemory, effects: Option<Box<Effects>>, receipt: Bytes,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct RunFacts {
        started_us: u64, duration_us: u64, lateness_us: u64, runner: String, handler: String,
        note: Option<String>,
    }
    #[derive(Debug, Clone, Default, PartialEq)]
    struct Effects { children: Vec<NewJob>, state: Option<StateEffects> }
    #[derive(Debug, Clone, PartialEq)]
    struct StateEffects {
        bucket: Name, entries_max: u64, bytes_max: u64, reads: Vec<(String, u64)>,
        changes: Vec<(String, StateChange)>,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Progress { percent: u8, message: String }
}

enums! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Disposition { Created, Kept, Replaced, Rescheduled, Conflict }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Offered { Kept { record: u64 }, Restored { record: u64 }, Taken }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum RecallAction { Cancel, Release }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Settled { Done, Stale, Conflict }
    #[derive(Debug, Clone, PartialEq, Eq)]
    enum Wake { Due { lane: Lane, due_ms: u64 }, Heads(Vec<(Lane, Option<u64>)>), Recall(SessionId), Missed }
    #[derive(Debug, Clone, PartialEq, Eq)]
    enum StateChange { Set(Bytes), Delete, Add(i64) }
}

functions! {
    Lane::is_for_keys(&Lane) -> bool;
    Lane::served_kind(&Lane) -> Cow<Name>;
    Lane::served(Lane) -> Lane;
    LaneClaim::new(Lane, u32) -> LaneClaim;
    SessionSeen::lease(&SessionSeen) -> Option<Duration>;
    EnqueueJobs::enqueue(&dyn Store, &[NewJob]).await -> Result<Vec<Enqueued>, StoreError>;
    ClaimJobs::lanes(&dyn Store).await -> Result<Vec<Lane>, StoreError>;
    ClaimJobs::claim(&dyn Store, &ClaimRequest).await -> Result<Claimed, StoreError>;
    ClaimJobs::give_keys(&dyn Store, &[GetsKey]).await -> Result<u64, StoreError>;
    SettleJobs::settle(&dyn Store, &[Settlement]).await -> Result<Vec<Settled>, StoreError>;
    JobLogs::write_logs(&dyn Store, &[LogWrite]).await -> Result<Vec<Settled>, StoreError>;
    JobLogs::logs(&dyn Store, &JobRef).await -> Result<Vec<AttemptLog>, StoreError>;
    JobLogs::marked_logs(&dyn Store, &JobRef).await -> Result<Vec<AttemptLog>, StoreError>;
    RunnerSessions::heartbeat(&dyn Store, &SessionId, &RunnerInfo, u64, &[Lane]).await
        -> Result<Pulse, StoreError>;
    RunnerSessions::end_session(&dyn Store, &SessionId).await -> Result<(), StoreError>;
    RunnerSessions::sessions(&dyn Store).await -> Result<Vec<SessionSeen>, StoreError>;
    ReclaimJobs::leases(&dyn Store, Option<String>).await -> Result<Page<LeaseSeen>, StoreError>;
    ReclaimJobs::reclaim(&dyn Store, &[LeaseSeen], Retention).await -> Result<Reclaimed, StoreError>;
    ReclaimJobs::reclaim_silent(&dyn Store, &[LeaseSeen], Option<u64>, Retention).await
        -> Result<Reclaimed, StoreError>;
    RestoreJobs::offer(&dyn Store, &[ClaimedJob]).await -> Result<Vec<Offered>, StoreError>;
    PruneJobs::prune(&dyn Store).await -> Result<Pruned, StoreError>;
    WakeSignals::wakes(&dyn Store) -> Receiver<Wake>;
    WakeSignals::tell_heads(&dyn Store, bool) -> ();
    WakeSignals::tells_heads_of(&dyn Store, &Lane) -> bool;
}

const _: &[usize] = &[BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, CLAIM_LANES_MAX];
const _: &[Retention] = &[Retention::FINISHED, Retention::DEAD];

const _: fn(SessionId) -> SessionId = |SessionId(text)| SessionId(text as Arc<str>);

implement!(Debug, Display, Clone, Ord, Hash: SessionId);
implement!(Default: IdMemory);
implement!(From<&'static NewJob>, From<&'static Job>: Lane);
