//! Loads jobs, and builds their `JobView`.

use hourhand_core::job::{BlockedByKey, Job, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::StoreError;
use hourhand_store::checks::lasting_name;
use hourhand_store::history::{
    JobHistory, LeaseDetails, LeaseSessionAndToken, StoredJob, finished_state, read_event, view,
};

use crate::file::tx::Tx;
use crate::tables::lanes::parse_lane;
use crate::tables::rows::{JOB_COLUMNS, JobHistoryRow, LeaseRow, read_job};
use crate::work::heartbeat::runner_name;
use crate::work::logs::load_progress;

/// Whether a newer job has taken over the id of a job, in a query of `jobs` and `lanes`.
const HAS_LOST_ID: &str = "iif(given, (SELECT ids.record FROM ids WHERE ids.queue = lanes.queue AND ids.id = jobs.id) \
     IS NOT jobs.record, EXISTS (SELECT 1 FROM ids WHERE ids.queue = lanes.queue AND ids.id = jobs.id))";

/// This queue, or all queues.
pub(crate) fn selected_queues(tx: &Tx<'_>, queue: Option<&Name>) -> Result<Vec<Name>, StoreError> {
    if let Some(queue) = queue {
        return Ok(vec![queue.clone()]);
    }

    let names = tx.rows(
        "SELECT name FROM queues WHERE ns = ?1 ORDER BY name",
        [tx.ns],
        |row| row.get::<_, String>(0),
    )?;
    Ok(names
        .iter()
        .filter_map(|name| Name::new(name).ok())
        .collect())
}

/// A job with its payload, under its original id.
pub(crate) struct JobWithPayload {
    pub(crate) job: Job,
    pub(crate) first_due_ms: u64,
    /// False if a newer job has taken over the id.
    pub(crate) owns_id: bool,
    record: u64,
}

impl JobWithPayload {
    /// The job under an id that resolves to it: its own, or else its lasting name, `<id>~<record>`.
    pub(crate) fn into_addressable_job(mut self) -> Job {
        if !self.owns_id {
            self.job.id = lasting_name(&self.job.id, self.record);
        }
        self.job
    }
}

/// Loads a job. `None` if it does not exist or is damaged.
pub(crate) fn load_job(tx: &Tx<'_>, record: u64) -> Result<Option<JobWithPayload>, StoreError> {
    let sql = format!(
        "SELECT {JOB_COLUMNS}, name, kind, {HAS_LOST_ID} \
         FROM jobs JOIN lanes USING (lane) JOIN queues USING (queue) WHERE record = ?1 AND ns = ?2"
    );
    let read = |row: &rusqlite::Row<'_>| {
        let queue: String = row.get(10)?;
        let kind: String = row.get(11)?;
        let Some(lane) = parse_lane(&queue, &kind) else {
            return Ok(None);
        };

        let has_lost_id: bool = row.get(12)?;
        Ok(
            read_job(row, lane).map(|(job, first_due_ms)| JobWithPayload {
                job,
                first_due_ms,
                owns_id: !has_lost_id,
                record,
            }),
        )
    };
    Ok(tx.row(&sql, (record, tx.ns), read)?.flatten())
}

/// Everything about a job, if it exists.
pub(crate) fn view_job(tx: &Tx<'_>, record: u64) -> Result<Option<JobView>, StoreError> {
    let Some(loaded) = load_job(tx, record)? else {
        return Ok(None);
    };
    let past = JobHistoryRow::load(tx, record)?;
    let lease = LeaseRow::load(tx, record)?;
    let runner = match &lease {
        Some(lease) => runner_name(tx, &lease.session)?,
        None => String::new(),
    };
    let stored = StoredJob {
        due_ms: loaded.first_due_ms,
        job: loaded.into_addressable_job(),
        past: past.map(to_history),
        lease: lease.map(to_lease_details),
        runner: &runner,
        reported: load_progress(tx, record)?,
    };

    let mut view = view(stored, tx.now_ms);
    if view.state == JobState::Ready && view.job.key().is_some() {
        view.blocked = find_blocker(tx, record)?;
    }
    Ok(Some(view))
}

fn to_history(past: JobHistoryRow) -> JobHistory {
    let events = past.raw_events().filter_map(read_event).collect();

    JobHistory {
        state: finished_state(&past.state),
        attempt: past.attempt,
        max_attempts: past.max_attempts,
        crashes: past.crashes,
        due_ms: past.due_ms,
        kept_until_ms: past.end.and_then(|end| end.expire_ms),
        settled: past
            .last_settled_lease
            .map(|(session, token)| LeaseSessionAndToken { session, token }),
        result: past.result.unwrap_or_default().into(),
        marks: past.marks,
        events,
    }
}

fn to_lease_details(lease: LeaseRow) -> LeaseDetails {
    LeaseDetails {
        owner: LeaseSessionAndToken {
            session: lease.session,
            token: lease.token,
        },
        attempt: lease.attempt,
        max_attempts: lease.max_attempts,
        crashes: lease.crashes,
        claimed_ms: lease.claimed_ms,
        for_key: lease.for_key,
        due_ms: lease.due_ms,
    }
}

/// Whether a due job is blocked by its key, and by which job.
fn find_blocker(tx: &Tx<'_>, record: u64) -> Result<Option<BlockedByKey>, StoreError> {
    let gate = tx.row(
        "SELECT gate FROM keyed WHERE record = ?1",
        [record],
        |row| row.get::<_, String>(0),
    )?;
    let Some(gate) = gate else { return Ok(None) };

    // The gate of a batch lets several jobs through.
    let opening =
        "SELECT record, at_ms FROM openings WHERE gate = ?1 ORDER BY record <> ?2 LIMIT 1";
    let first = tx.row(opening, (&gate, record), |row| {
        Ok((row.get::<_, u64>(0)?, row.get::<_, u64>(1)?))
    })?;
    let blocking_record = match first {
        Some((first, at_ms)) if first == record && at_ms <= tx.now_ms => return Ok(None),
        // Only the key's rate limit delays the job.
        Some((first, _)) if first == record => None,
        Some((first, _)) => Some(first),
        None => tx.row(
            "SELECT record FROM places WHERE gate = ?1 UNION ALL SELECT record FROM members WHERE gate = ?1 LIMIT 1",
            [&gate],
            |row| row.get(0),
        )?,
    };

    let by = match blocking_record {
        Some(record) => addressable_id(tx, record)?,
        None => None,
    };
    Ok(Some(BlockedByKey { by }))
}

/// The id that resolves to a job: its own, or else its lasting name.
fn addressable_id(tx: &Tx<'_>, record: u64) -> Result<Option<JobId>, StoreError> {
    let sql =
        format!("SELECT id, {HAS_LOST_ID} FROM jobs JOIN lanes USING (lane) WHERE record = ?1");
    let stored = tx.row(&sql, [record], |row| {
        Ok((row.get::<_, String>(0)?, row.get(1)?))
    })?;
    let Some((id, has_lost_id)) = stored else {
        return Ok(None);
    };

    Ok(match JobId::new(&id) {
        Ok(id) if has_lost_id => Some(lasting_name(&id, record)),
        Ok(id) => Some(id),
        Err(_) => None,
    })
}
