//! Whether a job still holds its id, and which earlier jobs of that id it waits for. lua/includes/holders.lua has the same rules.

use hourhand_core::job::{IdReservation, Job, JobMarks, JobState, Mark, id_until};
use hourhand_core::names::Name;
use hourhand_store::work::repeats::IdHolderSummary;
use hourhand_store::{Lane, StoreError};

use super::rows::{JOB_COLUMNS, JobHistoryRow, JobRow, read_job};
use crate::file::tx::Tx;

/// A job's rows and metadata, which is enough to decide whether it holds its id.
pub(crate) struct JobWithoutPayload {
    pub(crate) row: JobRow,
    /// Its payload is empty.
    pub(crate) job: Job,
}

impl JobWithoutPayload {
    /// `None` if the record is missing or damaged.
    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        let columns = JOB_COLUMNS.replace("payload", "X''");
        let sql = format!(
            "SELECT {columns}, name, kind FROM jobs JOIN lanes USING (lane) JOIN queues USING (queue) WHERE record = ?1"
        );
        let job = tx.row(&sql, [record], |row| {
            let name = |column| Name::new(&row.get::<_, String>(column).ok()?).ok();
            let (Some(queue), Some(kind)) = (name(10), name(11)) else {
                return Ok(None);
            };
            Ok(read_job(row, Lane { queue, kind }))
        })?;

        match (JobRow::load(tx, record)?, job.flatten()) {
            (Some(row), Some((job, _))) => Ok(Some(Self { row, job })),
            _ => Ok(None),
        }
    }

    pub(crate) fn has_started(&self, tx: &Tx<'_>) -> bool {
        let awaits_start = matches!(self.row.state(tx), JobState::Scheduled | JobState::Ready);
        !awaits_start || self.row.has_mark(Mark::Started)
    }

    /// Whether the job is past its expiry, so that no further attempt starts. For a running job,
    /// the time of its claim counts.
    pub(crate) fn has_expired(&self, tx: &Tx<'_>) -> bool {
        let Self { row, job } = self;
        let start_ms = match &row.lease {
            Some(lease) if !lease.is_prefetched(tx) => lease.claimed_ms,
            _ => tx.now_ms,
        };
        let is_untouched = row
            .past
            .as_ref()
            .is_none_or(|past| past.marks.is_untouched());

        job.start_by_ms(row.due_ms(), is_untouched)
            .is_some_and(|ms| ms < start_ms)
    }

    /// Whether the job's expiry or its `id_until` has freed its id before the usual time.
    ///
    /// An expired job that may have a receipt can still complete, so only the runner that ends it frees its id.
    pub(crate) fn has_freed_id_early(&self, tx: &Tx<'_>) -> bool {
        let state = self.row.state(tx);
        if !state.is_finished() && self.has_expired(tx) && !self.may_have_written() {
            return true;
        }

        match id_until(&self.job.meta) {
            None => false,
            Some(IdReservation::Started) => self.has_started(tx),
            Some(until) => {
                state.is_finished() && until.stays_ms(self.job.enqueued_ms, tx.now_ms) == 0
            }
        }
    }

    /// A job that has crashed may have done its work without a receipt.
    fn may_have_written(&self) -> bool {
        let is_in_doubt =
            |past: &JobHistoryRow| past.crashes > 0 || past.marks.has(Mark::Unconfirmed);
        self.job.is_run() || self.row.past.as_ref().is_some_and(is_in_doubt)
    }

    pub(crate) fn may_run(&self, tx: &Tx<'_>) -> bool {
        self.row.lease.is_some() || (self.row.is_waiting() && !self.has_expired(tx))
    }

    /// The jobs that had its id before it, and may still run.
    pub(crate) fn earlier_jobs(&self, tx: &Tx<'_>) -> Result<Vec<Self>, StoreError> {
        let mut earlier = Vec::new();
        for record in self.job.follows() {
            if record >= self.row.record {
                continue;
            }
            let Some(other) = Self::load(tx, record)? else {
                continue;
            };

            // After a copy from several shards, the number may be that of another job.
            let has_same_id = other.row.queue == self.row.queue && other.row.id == self.row.id;
            if has_same_id && other.may_run(tx) {
                earlier.push(other);
            }
        }
        Ok(earlier)
    }
}

/// What tells a repeat of the job with this record from another job. `marks` replace the stored ones. `None` for a damaged record.
pub(crate) fn summarize_holder(
    tx: &Tx<'_>,
    record: u64,
    state: JobState,
    marks: Option<&JobMarks>,
) -> Result<Option<IdHolderSummary>, StoreError> {
    let select = "SELECT CAST(kind AS BLOB), payload, CAST(ifnull(marks, '') AS BLOB), \
                  instr(ifnull(meta, ''), json_array('hourhand.parent', name || '/' || id)) > 0 \
                  FROM jobs JOIN lanes ON lanes.lane = jobs.lane JOIN queues ON queues.queue = lanes.queue \
                  LEFT JOIN past USING (record) WHERE record = ?1";
    let row = tx.row(select, [record], |row| {
        <(Vec<u8>, Vec<u8>, Vec<u8>, bool)>::try_from(row)
    })?;
    let Some((kind, payload, stored_marks, is_hand_over)) = row else {
        return Ok(None);
    };

    let kind = String::from_utf8_lossy(&kind);
    let Ok(kind) = Name::new(kind.strip_suffix(".-").unwrap_or(&kind)) else {
        return Ok(None);
    };
    let stored_marks = JobMarks::parse(&String::from_utf8_lossy(&stored_marks));
    let marks = marks.unwrap_or(&stored_marks);
    let payload = (!is_hand_over).then_some(&payload[..]);
    Ok(Some(IdHolderSummary::new(&kind, payload, state, marks)))
}
