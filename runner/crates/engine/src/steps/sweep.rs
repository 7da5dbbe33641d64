//! Deletes the steps and events of runs whose job is gone, replaced or completed.
//!
//! A copy in progress may have such an entry before its job. So a pass only writes the mark `!KEY`, with the entry's version
//! and the time. A pass an hour later deletes both, also on another runner. A pass that finds the job removes the mark.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::effects::StateEntry;
use hourhand_core::job::{Job, JobState, JobView};
use hourhand_core::names::JobId;
use hourhand_core::steps::stored::{WorkflowRunKey, WorkflowStateEntryHeader, bucket};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::liveness::is_live;
use hourhand_store::checks::is_lasting_name_of;
use hourhand_store::run::find_job;
use hourhand_store::{JobListQuery, Store, StoreError};

use super::hooks::WorkflowHooks;
use crate::liveness::heartbeat_listener::AnsweredHeartbeat;
use crate::liveness::store_handle::StoreHandle;

/// The pause between two passes, and the age from which a mark counts, in milliseconds.
const SWEEP_INTERVAL_MS: u64 = 3_600_000;
/// The pause after a run that stays. Without it, a pass over many parked runs takes a fifth of a core from the jobs.
const OPEN_RUN_PAUSE: Duration = Duration::from_millis(20);
/// The pause after a pass that has failed.
const RETRY_MS: u64 = 60_000;
const LIST_PAGE_SIZE: usize = 100;

/// The stored state of a run that has no job.
struct WorkflowStateWithoutJob {
    head: WorkflowStateEntryHeader,
    /// The keys and versions of its first page and of its events.
    entries: BTreeSet<(String, u64)>,
}

type WorkflowStatesWithoutJob = HashMap<WorkflowRunKey, WorkflowStateWithoutJob>;

/// Records since when an entry has had no job. Stored as the JSON `[version,since_ms]`.
struct WorkflowStateDeletionMark {
    version: u64,
    since_ms: u64,
}

/// By the key of the mark.
type WorkflowStateDeletionMarks = HashMap<String, WorkflowStateDeletionMark>;

/// The sweeper is the live runner with the lowest session id that isn't stopping.
pub(super) fn is_elected_sweeper(heartbeat: &AnsweredHeartbeat<'_>) -> bool {
    let sweeper = heartbeat
        .reply
        .sessions
        .iter()
        .filter(|peer| is_live(peer, heartbeat.now_ms))
        .filter(|peer| peer.info.as_ref().is_some_and(|info| !info.stopping))
        .map(|peer| &peer.session)
        .min();
    sweeper == Some(heartbeat.session)
}

/// Makes a pass when this runner becomes the sweeper, and then hourly. Without runs, a pass is one
/// read.
pub(crate) async fn sweep_orphaned_runs(
    store_handle: Arc<StoreHandle>,
    workflows: Arc<WorkflowHooks>,
) {
    let mut is_sweeper = workflows.is_sweeper.subscribe();
    while is_sweeper.wait_for(|is_sweeper| *is_sweeper).await.is_ok() {
        let pause_ms = match sweep_once(&store_handle).await {
            Ok(()) => SWEEP_INTERVAL_MS,
            Err(error) => {
                if !error.is_passing() {
                    RunnerProblemKind::StoreCalls
                        .recur("deleting the steps of ended workflows", error);
                }
                RETRY_MS
            }
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

async fn sweep_once(store_handle: &StoreHandle) -> Result<(), StoreError> {
    let store = &*store_handle.store;
    let (mut orphans, mut marks) = find_orphans_and_marks(store).await?;
    exclude_renamed_runs(store, &mut orphans).await?;

    for (run, orphan) in &orphans {
        mark_or_delete_entries(store_handle, run, orphan, &mut marks).await?;
    }

    // The remaining marks belong to no orphan.
    for mark_key in marks.keys() {
        store.delete_state(&bucket(), mark_key).await?;
    }
    Ok(())
}

/// Scans the whole bucket of runs.
async fn find_orphans_and_marks(
    store: &dyn Store,
) -> Result<(WorkflowStatesWithoutJob, WorkflowStateDeletionMarks), StoreError> {
    let bucket = bucket();
    let mut orphans = WorkflowStatesWithoutJob::new();
    let mut marks = WorkflowStateDeletionMarks::new();
    let mut cursor = None;

    loop {
        let page = paced(store.state_page(&bucket, cursor)).await?;
        for StateEntry { key, found } in page.items {
            if key.starts_with('!') {
                let (version, since_ms) = serde_json::from_slice(&found.value).unwrap_or_default();
                marks.insert(key, WorkflowStateDeletionMark { version, since_ms });
                continue;
            }

            let run = WorkflowRunKey(key.split(['/', '@']).next().unwrap_or_default().to_owned());
            if let Some((head, _)) = WorkflowStateEntryHeader::split(&found.value)
                && !has_uncompleted_job(store, &run, &head).await?
            {
                let orphan = orphans.entry(run).or_insert(WorkflowStateWithoutJob {
                    head,
                    entries: BTreeSet::new(),
                });
                orphan.entries.insert((key, found.version));
            }
        }

        cursor = page.cursor;
        if cursor.is_none() {
            return Ok((orphans, marks));
        }
    }
}

/// Marks each entry of an orphan, or deletes the entry if its mark is old enough. Takes the
/// entries' marks out of `marks`.
async fn mark_or_delete_entries(
    store_handle: &StoreHandle,
    run: &WorkflowRunKey,
    orphan: &WorkflowStateWithoutJob,
    marks: &mut WorkflowStateDeletionMarks,
) -> Result<(), StoreError> {
    let store = &*store_handle.store;
    let bucket = bucket();

    for (key, version) in &orphan.entries {
        let Some(now_ms) = store_handle.now_ms() else {
            continue;
        };
        let mark_key = format!("!{key}");
        let mark = marks
            .remove(&mark_key)
            .filter(|mark| mark.version == *version);

        // The scan may have taken minutes, so check the job and the entry again.
        let is_job_back = has_uncompleted_job(store, run, &orphan.head).await?;
        let is_event = key.contains('@');
        let keys = if is_event {
            vec![key.clone()]
        } else {
            run.pages()
        };
        let values = store.read_state(&bucket, &keys).await?.values;
        if is_job_back || values[0].as_ref().map(|entry| entry.version) != Some(*version) {
            store.delete_state(&bucket, &mark_key).await?;
            continue;
        }

        let Some(mark) = mark else {
            // A full store refuses marks, and must still get the deletions.
            let json = format!("[{version},{now_ms}]");
            drop(store.set_state(&bucket, &mark_key, json.as_bytes()).await);
            continue;
        };

        if now_ms.saturating_sub(mark.since_ms) >= SWEEP_INTERVAL_MS {
            // The first page goes last, because only it names the job.
            let stored_count = values.iter().flatten().count();
            for key in keys[..stored_count].iter().rev() {
                store.delete_state(&bucket, key).await?;
            }
            store.delete_state(&bucket, &mark_key).await?;
        }
    }
    Ok(())
}

async fn has_uncompleted_job(
    store: &dyn Store,
    run: &WorkflowRunKey,
    head: &WorkflowStateEntryHeader,
) -> Result<bool, StoreError> {
    let view = paced(find_job(store, run, head)).await?;
    let has_job = view.is_some_and(|view| view.state != JobState::Completed);
    if has_job {
        tokio::time::sleep(OPEN_RUN_PAUSE).await;
    }
    Ok(has_job)
}

/// Removes the runs from `orphans` whose job has lost its id to a newer one, and has got another
/// record in a copy. Only a list finds such a job.
async fn exclude_renamed_runs(
    store: &dyn Store,
    orphans: &mut WorkflowStatesWithoutJob,
) -> Result<(), StoreError> {
    let mut ids = BTreeMap::new();
    let mut lanes = BTreeSet::new();
    for WorkflowStateWithoutJob { head, .. } in orphans.values() {
        ids.insert(head.id.to_string(), head.id.clone());
        lanes.insert((head.queue.clone(), head.kind.clone()));
    }

    let mut states = JobState::ALL.to_vec();
    states.retain(|state| *state != JobState::Completed);

    for (queue, kind) in lanes {
        let mut query = JobListQuery {
            queue: Some(queue),
            kind: Some(kind),
            states: states.clone(),
            limit: LIST_PAGE_SIZE,
            cursor: None,
            ..JobListQuery::default()
        };
        loop {
            let page = paced(store.list(&query)).await?;
            for JobView { job, .. } in page.items {
                exclude_runs_of_job(&job, &ids, orphans);
            }

            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
        }
    }
    Ok(())
}

/// If `job` was renamed from one of `ids`, removes its run and its inbox from `orphans`.
fn exclude_runs_of_job(
    job: &Job,
    ids: &BTreeMap<String, JobId>,
    orphans: &mut WorkflowStatesWithoutJob,
) {
    // A lasting name may have only the start of a long id.
    let Some((prefix, _)) = job.id.as_str().rsplit_once('~') else {
        return;
    };

    let with_prefix = ids
        .range(prefix.to_owned()..)
        .take_while(|(id, _)| id.starts_with(prefix));
    for (_, id) in with_prefix {
        if is_lasting_name_of(&job.id, id) {
            let original = Job {
                id: id.clone(),
                ..job.clone()
            };
            orphans.remove(&WorkflowRunKey::of(&original));
            orphans.remove(&WorkflowRunKey::for_inbox(&original));
        }
    }
}

/// Makes a call, and then pauses for as long as it took. The timer rounds that up to a millisecond.
async fn paced<T>(call: impl Future<Output = T>) -> T {
    let began = monotonic();
    let answer = call.await;
    tokio::time::sleep(began.elapsed()).await;
    answer
}
