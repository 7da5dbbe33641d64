//! The calls of `queue` that examine, repair and copy a store.

use super::*;

structs! {
    #[derive(Debug, Clone, Default, PartialEq)]
    struct Examination { facts: Facts, findings: Vec<Finding> }
    #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
    struct Finding {
        check: &'static str, severity: Severity, place: String, message: String, fix: Option<String>,
        repaired: Option<String>,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct SetAside { at_ms: u64, place: String, entry: String, job: Option<JobRef>, why: &'static str }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Source { name: String, last: u64, backup: bool, back: Option<Line> }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Origin { name: Option<String>, last: u64, marks: Vec<String> }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct ExportedState { bucket: Name, entry: StateEntry }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct JobEnd { state: State, at_ms: u64, expires_ms: Option<u64>, forget_ms: u64 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct RememberedId { queue: Name, id: JobId, state: State, due_ms: u64, forget_ms: u64 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct ExportedQueue { queue: Name, kinds: Vec<Name>, paused: bool, totals: [u64; 4] }
}

enums! {
    #[derive(Debug, Clone, PartialEq, Serialize)]
    enum Value { Text(String), Number(u64), Decimal(f64) }
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
    enum Severity { Warning, Error }
    #[derive(Debug, Clone, PartialEq)]
    enum Exported { Job(Box<ExportedJob>), Id(RememberedId), Queue(ExportedQueue), State(ExportedState) }
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    enum Imported { Copied, There, Before, Renewed, Doubtful }
}

functions! {
    Examination::explain(&mut Examination, StoreError, &str, &str) -> Result<(), StoreError>;
    Facts::get(&Facts, &str) -> Option<&Value>;
    Finding::new(&str, String, String, Option<String>) -> Option<Finding>;
    Finding::stranger(String, String) -> Finding;
    Finding::around(&'static str, Severity, String, String, String) -> Finding;
    Finding::is_open_error(&Finding) -> bool;
    Exported::bytes(&Exported) -> usize;
    ExportedJob::reference(&ExportedJob) -> JobRef;
    ExportedJob::doubt(&mut ExportedJob, u64) -> ();
    begin(&dyn Store, &dyn Store).await -> Result<Option<(Source, Line)>, StoreError>;
    tokens(&dyn Store, &dyn Store, &Source, &Line).await -> Result<(u64, Vec<Name>), StoreError>;
    Line::record_in_source(&Line, u64) -> Option<u64>;
    Line::record_in_target(&Line, u64) -> Option<u64>;
    Line::has_brought(&Line) -> bool;
    ExamineStore::warnings(&dyn Store).await -> Result<Vec<String>, StoreError>;
    ExamineStore::examine(&dyn Store).await -> Result<Examination, StoreError>;
    RepairStore::doctor(&dyn Store, bool).await -> Result<Vec<Finding>, StoreError>;
    RepairStore::set_aside(&dyn Store, usize).await -> Result<Vec<SetAside>, StoreError>;
    ExportJobs::export_source(&dyn Store).await -> Result<Origin, StoreError>;
    ExportJobs::export_begin(&dyn Store, &str).await -> Result<(), StoreError>;
    ExportJobs::export(&dyn Store, Option<String>).await -> Result<Page<Exported>, StoreError>;
    ImportJobs::import_begin(&dyn Store, &str, &[String]).await -> Result<Line, StoreError>;
    ImportJobs::import_line(&dyn Store, &[String]).await -> Result<Option<Line>, StoreError>;
    ImportJobs::import(&dyn Store, &Source, &[Exported]).await -> Result<Vec<Imported>, StoreError>;
    ImportJobs::import_done(&dyn Store, &Source).await -> Result<(), StoreError>;
}

const _: &[&[&str]] = &[&CHECKS];
const _: &[&[&str]] = &[&SERVER_CHECKS];
const _: &[&str] = &[REPAIR, DAMAGED_FILE];
const _: &[usize] = &[IMPORT_BYTES_MAX];

const _: fn(Facts) -> Facts = |Facts(facts)| Facts(facts as Vec<(&'static str, Value)>);

// These two had private fields, so programs match them with `..`.
const _: fn(Line) -> String = |Line { name, .. }| name;
const _: fn(ExportedJob) = |exported| {
    let ExportedJob {
        record,
        place,
        job,
        attempt,
        max_attempts,
        crashes,
        due_ms,
        end,
        result,
        ..
    } = exported;
    let _: ([u64; 3], [u32; 3]) = ([record, place, due_ms], [attempt, max_attempts, crashes]);
    let _: (Job, Option<JobEnd>, Bytes) = (job, end, result);
    let ExportedJob {
        events,
        history,
        logs,
        progress,
        taken_back,
        has_id,
        holds_key,
        ..
    } = exported;
    let _: (u32, Bytes, Vec<AttemptLog>, Option<ProgressSeen>) = (events, history, logs, progress);
    let _: [bool; 3] = [taken_back, has_id, holds_key];
};

implement!(Debug, Clone, PartialEq: Facts, Line, ExportedJob);
implement!(Default, Serialize: Facts);
