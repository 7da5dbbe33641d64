//! Looks up jobs by id, and builds their `JobView`.

use hourhand_core::job::{Blocked, Job, JobView, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::lasting_name;
use hourhand_store::history::{
    History, LeaseFacts, Owner, StoredJob, finished_state, netstring, read_event, view,
};
use hourhand_store::{JobRef, Lane, StoreError};

use super::ids::{Lead, lead};
use crate::file::tx::Tx;
use crate::tables::rows::{JOB_COLUMNS, LeaseRow, PastRow, read_job};
use crate::work::heartbeat::runner_of;
use crate::work::logs::progress;

/// Whether a newer job has taken over the id of a job, in a query of `jobs` and `lanes`.
const HAS_LOST_ID: &str = "iif(given, (SELECT ids.record FROM ids WHERE ids.queue = lanes.queue AND ids.id = jobs.id) \
     IS NOT jobs.record, EXISTS (SELECT 1 FROM ids WHERE ids.queue = lanes.queue AND ids.id = jobs.id))";

/// This queue, or all queues.
pub(crate) fn queues(tx: &Tx<'_>, queue: Option<&Name>) -> Result<Vec<Name>, StoreError> {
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

/// The record of a job.
pub(crate) fn locate(tx: &Tx<'_>, job: &JobRef) -> Result<Option<u64>, StoreError> {
    let Some(queue) = tx.find_queue(&job.queue)? else {
        return Ok(None);
    };
    Ok(match lead(tx, queue, &job.id)? {
        Some(Lead::Record { record, .. }) => Some(record),
        _ => None,
    })
}

/// Loads a job and its first due time. `None` if it does not exist or is damaged. If a newer job has taken over its id,
/// the job is returned under its lasting name, `<id>~<record>`.
fn load_job(tx: &Tx<'_>, record: u64) -> Result<Option<(Job, u64)>, StoreError> {
    Ok(load_own(tx, record)?.map(|(mut job, due_ms, has_id)| {
        if !has_id {
            job.id = lasting_name(&job.id, record);
        }
        (job, due_ms)
    }))
}

/// Like `load_job`, but keeps the original id, and also returns whether the job still owns that id.
pub(crate) fn load_own(tx: &Tx<'_>, record: u64) -> Result<Option<(Job, u64, bool)>, StoreError> {
    let sql = format!(
        "SELECT {JOB_COLUMNS}, name, kind, {HAS_LOST_ID} \
         FROM jobs JOIN lanes USING (lane) JOIN queues USING (queue) WHERE record = ?1 AND ns = ?2"
    );
    let read = |row: &rusqlite::Row<'_>| {
        let (queue, kind) = (row.get::<_, String>(10)?, row.get::<_, String>(11)?);
        let (Ok(queue), Ok(kind)) = (Name::new(&queue), Name::new(&kind)) else {
            return Ok(None);
        };
        let (read, has_lost_id) = (read_job(row, Lane { queue, kind }), row.get::<_, bool>(12)?);
        Ok(read.map(|(job, due_ms)| (job, due_ms, !has_lost_id)))
    };
    Ok(tx.row(&sql, (record, tx.ns), read)?.flatten())
}

/// Everything about a job, if it exists.
pub(crate) fn view_job(tx: &Tx<'_>, record: u64) -> Result<Option<JobView>, StoreError> {
    let Some((job, due_ms)) = load_job(tx, record)? else {
        return Ok(None);
    };
    let past = PastRow::load(tx, record)?.map(|past| {
        let mut rest = &past.history[..];
        let events = std::iter::from_fn(|| netstring(&mut rest))
            .filter_map(read_event)
            .collect();
        History {
            state: finished_state(&past.state),
            attempt: past.attempt,
            max_attempts: past.max_attempts,
            crashes: past.crashes,
            due_ms: past.due_ms,
            settled: past
                .settled
                .map(|(session, token)| Owner { session, token }),
            result: past.result.unwrap_or_default().into(),
            events,
        }
    });
    let lease = LeaseRow::load(tx, record)?;
    let runner = match &lease {
        Some(lease) => runner_of(tx, &lease.session)?,
        None => String::new(),
    };
    let lease = lease.map(|lease| LeaseFacts {
        owner: Owner {
            session: lease.session,
            token: lease.token,
        },
        attempt: lease.attempt,
        max_attempts: lease.max_attempts,
        crashes: lease.crashes,
        claimed_ms: lease.claimed_ms,
        for_key: lease.for_key,
        due_ms: lease.due_ms,
    });
    let reported = progress(tx, record)?;
    let mut view = view(
        StoredJob {
            job,
            due_ms,
            past,
            lease,
            runner: &runner,
            reported,
        },
        tx.now_ms,
    );
    if view.state == State::Ready && view.job.key().is_some() {
        view.blocked = blocked(tx, record)?;
    }
    Ok(Some(view))
}

/// Whether a due job is blocked by its key, and by which job.
fn blocked(tx: &Tx<'_>, record: u64) -> Result<Option<Blocked>, StoreError> {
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
    let by = match first {
        Some((first, at_ms)) if first == record && at_ms <= tx.now_ms => return Ok(None),
        Some((first, _)) if first == record => None,
        Some((first, _)) => Some(first),
        None => tx.row(
            "SELECT record FROM places WHERE gate = ?1 UNION ALL SELECT record FROM members WHERE gate = ?1 LIMIT 1",
            [&gate],
            |row| row.get(0),
        )?,
    };
    Ok(Some(Blocked {
        by: by.map(|by| name_of(tx, by)).transpose()?.flatten(),
    }))
}

/// The name that leads to a job.
fn name_of(tx: &Tx<'_>, record: u64) -> Result<Option<JobId>, StoreError> {
    let sql =
        format!("SELECT id, {HAS_LOST_ID} FROM jobs JOIN lanes USING (lane) WHERE record = ?1");
    let Some((id, has_lost_id)) = tx.row(&sql, [record], |row| {
        Ok((row.get::<_, String>(0)?, row.get(1)?))
    })?
    else {
        return Ok(None);
    };
    Ok(JobId::new(&id).ok().map(|id| {
        if has_lost_id {
            lasting_name(&id, record)
        } else {
            id
        }
    }))
}
