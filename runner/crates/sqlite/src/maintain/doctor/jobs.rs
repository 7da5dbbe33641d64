//! Checks jobs against their indexes: every lane entry matches its job, every lease has a job, and every job is
//! waiting, leased or finished.

use hourhand_core::job::Mark;
use hourhand_core::names::{JobId, Name};
use hourhand_store::StoreError;
use hourhand_store::history::{finished_state, netstring, read_event};

use super::{DoctorStepFindings, ROWS_PER_STEP, quarantine_rows};
use crate::file::tx::Tx;
use crate::tables::rows::{
    FinishedJobColumns, JobHistoryRow, JobRow, PRIORITY_PARTS, PositionInLane, QuarantineReason,
    STATE_WAITING, WaitingJobRow, quarantine_waiting,
};

/// Checks that every lane has a queue and a namespace, with valid names.
pub(super) fn check_lanes(tx: &Tx<'_>, step: &mut DoctorStepFindings) -> Result<(), StoreError> {
    let lanes = tx.rows(
        "SELECT lane, kind, queues.name, namespaces.ns FROM lanes LEFT JOIN queues USING (queue) LEFT JOIN namespaces USING (ns)",
        [],
        |row| {
            Ok((
                row.get::<_, i64>(0)?,
                row.get::<_, String>(1)?,
                row.get::<_, Option<String>>(2)?,
                row.get::<_, Option<i64>>(3)?,
            ))
        },
    )?;

    for (lane, kind, queue, ns) in lanes {
        let has_valid_names = Name::new(&kind).is_ok()
            && queue.as_ref().is_some_and(|queue| Name::new(queue).is_ok());
        if !has_valid_names || ns.is_none() {
            let message = format!("it is of queue {queue:?} and kind {kind:?}");
            step.report("bad-lane", format!("lane {lane}"), message, "quarantined")?;
            if step.repair {
                quarantine_rows(tx, "lanes", "lane = ?1", [lane])?;
            }
        }
    }
    Ok(())
}

/// Loads a job; `None` if it is damaged.
fn load_undamaged_job(tx: &Tx<'_>, record: i64) -> Result<Option<JobRow>, StoreError> {
    let Ok(record) = u64::try_from(record) else {
        return Ok(None);
    };
    match JobRow::load(tx, record) {
        // A column has a value that no version writes.
        Err(StoreError::Refused { .. }) => Ok(None),
        other => Ok(other?.filter(|job| PRIORITY_PARTS.contains(&job.priority))),
    }
}

/// A job's name for people.
fn job_label(tx: &Tx<'_>, job: &JobRow) -> Result<String, StoreError> {
    let queue: Option<String> = tx.row(
        "SELECT name FROM queues WHERE queue = ?1",
        [job.queue],
        |row| row.get(0),
    )?;
    Ok(format!(
        "job {} of queue {}",
        job.id,
        queue.unwrap_or_default()
    ))
}

/// A row of `waiting` that may be damaged.
struct UncheckedWaitingRow {
    position: PositionInLane,
    record: i64,
    attempt: i64,
    crashes: i64,
}

impl UncheckedWaitingRow {
    fn from_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            position: PositionInLane::from_row(row)?,
            record: row.get(4)?,
            attempt: row.get(5)?,
            crashes: row.get(6)?,
        })
    }

    fn matches(&self, expected: &WaitingJobRow) -> bool {
        self.position == expected.position()
            && self.record == expected.record as i64
            && self.attempt == i64::from(expected.attempt)
            && self.crashes == i64::from(expected.crashes)
    }
}

/// Checks the next rows of `waiting`, and returns the position of the last one.
pub(super) fn check_lane_entries(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<PositionInLane>,
) -> Result<Option<PositionInLane>, StoreError> {
    let after = after.unwrap_or(PositionInLane {
        lane: i64::MIN,
        ..PositionInLane::default()
    });
    let entries = tx.rows(
        "SELECT lane, part, due_ms, place, record, attempt, crashes FROM waiting \
         WHERE (lane, part, due_ms, place) > (?1, ?2, ?3, ?4) ORDER BY lane, part, due_ms, place LIMIT ?5",
        (after.lane, after.part, after.due_ms, after.place, ROWS_PER_STEP),
        UncheckedWaitingRow::from_row,
    )?;

    for entry in &entries {
        check_lane_entry(tx, step, entry)?;
    }
    Ok(entries.last().map(|entry| entry.position))
}

/// Checks that an entry of a lane is the one that its job should have.
fn check_lane_entry(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    entry: &UncheckedWaitingRow,
) -> Result<(), StoreError> {
    let PositionInLane {
        lane,
        part,
        due_ms,
        place,
    } = entry.position;
    let ns = tx.row(
        "SELECT ns FROM lanes JOIN queues USING (queue) WHERE lane = ?1",
        [lane],
        |row| row.get::<_, i64>(0),
    )?;
    if ns.is_some_and(|ns| ns != tx.ns) {
        return Ok(());
    }

    let entry_label = format!(
        "entry of record {} in lane {lane}, part {part}, {due_ms}, {place}",
        entry.record
    );
    let Some(job) = load_undamaged_job(tx, entry.record)? else {
        let message = "its job has no record that can be read";
        step.report("orphan-entry", entry_label, message, "moved to the orphans")?;
        if step.repair {
            quarantine_waiting(tx, entry.position, entry.record, QuarantineReason::Orphan)?;
        }
        return Ok(());
    };

    let expected = job.waiting_row();
    if job.is_waiting() && entry.matches(&expected) {
        step.track_sequence_number(expected.place);
        return Ok(());
    }

    let message = match &job.lease {
        Some(_) => format!("{} has a lease", job_label(tx, &job)?),
        None => format!("it is not the place of {}", job_label(tx, &job)?),
    };
    step.report("wrong-entry", entry_label, message, "moved to the orphans")?;
    if step.repair {
        quarantine_waiting(tx, entry.position, entry.record, QuarantineReason::Orphan)?;
        if job.is_waiting() {
            put_into_lane(tx, step, &expected)?;
        }
    }
    Ok(())
}

fn is_in_lane(tx: &Tx<'_>, job: &WaitingJobRow) -> Result<bool, StoreError> {
    let found = tx.row(
        "SELECT record FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4",
        (job.lane, job.part, job.due_ms, job.place),
        |row| row.get::<_, i64>(0),
    )?;
    Ok(found == Some(job.record as i64))
}

/// Puts a job into its lane. If another job has its position, which should never happen, the job gets a new position.
fn put_into_lane(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &WaitingJobRow,
) -> Result<(), StoreError> {
    if is_in_lane(tx, job)? {
        return Ok(());
    }

    let is_position_taken = tx.exists(
        "SELECT 1 FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4",
        (job.lane, job.part, job.due_ms, job.place),
    )?;
    let mut job = job.clone();
    if is_position_taken {
        job.place = tx.next_sequence_number()?;
        let mut past = JobHistoryRow::load(tx, job.record)?
            .unwrap_or_else(|| JobHistoryRow::new(0, job.crashes, job.due_ms, job.place));
        past.place = job.place;
        past.save(tx, job.record)?;
    }
    step.inserter.insert(tx, &job)
}

/// Checks that the next leases each have a job in their lane. Returns the last record.
pub(super) fn check_leases(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
) -> Result<Option<i64>, StoreError> {
    let leases = tx.rows(
        "SELECT record, lane FROM leases WHERE ns = ?1 AND record > ?2 ORDER BY record LIMIT ?3",
        (tx.ns, after.unwrap_or(i64::MIN), ROWS_PER_STEP),
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?)),
    )?;

    for (record, lane) in &leases {
        let lane_of_job = tx.row(
            "SELECT lane FROM jobs WHERE record = ?1",
            [*record],
            |row| row.get::<_, i64>(0),
        )?;
        let (check, message) = match (lane_of_job, load_undamaged_job(tx, *record)?) {
            (None, _) => ("orphan-lease", "its job has no record".to_owned()),
            (_, None) => ("bad-lease", "it, or its job, cannot be read".to_owned()),
            (Some(job_lane), Some(job)) if job_lane != *lane => (
                "bad-lease",
                format!(
                    "it is of another queue or kind than {}",
                    job_label(tx, &job)?
                ),
            ),
            _ => continue,
        };

        step.report(check, format!("lease of {record}"), message, "quarantined")?;
        if step.repair {
            quarantine_rows(tx, "leases", "record = ?1", [*record])?;
        }
    }
    Ok(leases.last().map(|(record, _)| *record))
}

/// Checks the next rows of `jobs`. Returns the last record.
pub(super) fn check_records(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
) -> Result<Option<i64>, StoreError> {
    let records = tx.rows(
        "SELECT record, CAST(jobs.id AS BLOB), queues.ns FROM jobs LEFT JOIN lanes USING (lane) LEFT JOIN queues USING (queue) \
         WHERE record > ?1 ORDER BY record LIMIT ?2",
        (after.unwrap_or(i64::MIN), ROWS_PER_STEP),
        |row| {
            let id = String::from_utf8_lossy(&row.get::<_, Vec<u8>>(1)?).into_owned();
            Ok((row.get::<_, i64>(0)?, id, row.get::<_, Option<i64>>(2)?))
        },
    )?;

    for (record, id, ns) in &records {
        step.track_sequence_number(u64::try_from(*record).unwrap_or(0));
        if ns.is_some_and(|ns| ns != tx.ns) {
            continue;
        }

        let job = match ns {
            Some(_) if JobId::new(id).is_ok() => load_undamaged_job(tx, *record)?,
            _ => None,
        };
        match job {
            Some(job) => check_job(tx, step, &job)?,
            None => {
                step.report(
                    "bad-record",
                    format!("record {record}"),
                    "it cannot be read",
                    "quarantined",
                )?;
                if step.repair {
                    quarantine_rows(tx, "jobs", "record = ?1", [*record])?;
                    quarantine_rows(tx, "past", "record = ?1", [*record])?;
                }
            }
        }
    }
    Ok(records.last().map(|(record, ..)| *record))
}

/// Checks a job's history and id, and that it is either leased, waiting or finished.
fn check_job(tx: &Tx<'_>, step: &mut DoctorStepFindings, job: &JobRow) -> Result<(), StoreError> {
    let has_bad_history = job
        .past
        .as_ref()
        .is_some_and(|past| !is_history_valid(past));
    if has_bad_history && job.lease.is_none() {
        return quarantine_job(tx, step, job, "bad-past", "its history cannot be read");
    }

    let must_own_id = job.has_given_id && !may_have_lost_id(job) && !may_free_id_early(tx, job)?;
    if must_own_id && check_id_mapping(tx, step, job)? == DuplicateIdCheckResult::Reported {
        return Ok(());
    }

    if job.lease.is_some() {
        return check_leased_job(tx, step, job);
    }
    match &job.past {
        Some(past) if !past.is_unfinished() => check_finished_job(tx, step, job, past),
        _ => check_waiting_job(tx, step, job),
    }
}

/// Checks that a leased job is not also finished.
fn check_leased_job(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &JobRow,
) -> Result<(), StoreError> {
    if let Some(past) = &job.past
        && (!past.is_unfinished() || past.end.is_some())
    {
        report_wrongly_finished(tx, step, job, past, "a runner has it")?;
    }
    Ok(())
}

/// Checks that a waiting job is in its lane, and is not listed as finished.
fn check_waiting_job(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &JobRow,
) -> Result<(), StoreError> {
    let entry = job.waiting_row();
    step.track_sequence_number(entry.place);

    if let Some(past) = &job.past
        && past.end.is_some()
    {
        report_wrongly_finished(tx, step, job, past, "it waits")?;
    }

    if !is_in_lane(tx, &entry)? {
        let message = "it waits, but is in no lane";
        step.report(
            "lost-job",
            job_label(tx, job)?,
            message,
            "put into its place",
        )?;
        if step.repair {
            put_into_lane(tx, step, &entry)?;
        }
    }
    Ok(())
}

/// Checks that a finished job is listed among the finished jobs of its lane.
fn check_finished_job(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &JobRow,
    past: &JobHistoryRow,
) -> Result<(), StoreError> {
    let is_listed = past.end.as_ref().is_some_and(|end| end.lane == job.lane);
    if is_listed {
        return Ok(());
    }

    let message = format!(
        "it has ended ({}), but is not listed as finished",
        past.state
    );
    step.report(
        "lost-job",
        job_label(tx, job)?,
        message,
        "put into its place",
    )?;
    if !step.repair {
        return Ok(());
    }

    let mut repaired = past.clone();
    match &mut repaired.end {
        Some(end) => end.lane = job.lane,
        None => {
            repaired.end = Some(FinishedJobColumns {
                lane: job.lane,
                ended_ms: tx.now_ms,
                bytes: job.bytes as u64,
                expire_ms: None,
                forget_ms: tx.now_ms,
            });
        }
    }
    repaired.save(tx, job.record)
}

/// Reports a job that is wrongly listed as finished, and repairs that if asked to.
fn report_wrongly_finished(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &JobRow,
    past: &JobHistoryRow,
    reason: &str,
) -> Result<(), StoreError> {
    step.report(
        "wrong-entry",
        job_label(tx, job)?,
        format!("it is listed as finished, but {reason}"),
        "taken off the list",
    )?;
    if step.repair {
        let repaired = JobHistoryRow {
            state: STATE_WAITING.to_owned(),
            end: None,
            ..past.clone()
        };
        repaired.save(tx, job.record)?;
    }
    Ok(())
}

/// Whether a row of `past` is valid, including every event of its history.
fn is_history_valid(past: &JobHistoryRow) -> bool {
    let mut unread = &past.history[..];
    let mut events = 0;
    while let Some(event) = netstring(&mut unread) {
        if read_event(event).is_none() {
            return false;
        }
        events += 1;
    }

    let has_valid_state = past.is_unfinished() || finished_state(&past.state).is_some();
    unread.is_empty() && events == past.event_count && has_valid_state
}

/// Quarantines a job of unknown state. It will not run.
fn quarantine_job(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &JobRow,
    check: &str,
    message: &str,
) -> Result<(), StoreError> {
    let place = format!("{}, record {}", job_label(tx, job)?, job.record);
    step.report(check, place, message, "quarantined")?;

    if step.repair {
        quarantine_rows(
            tx,
            "waiting",
            "lane = ?1 AND record = ?2",
            (job.lane, job.record),
        )?;
        quarantine_rows(tx, "jobs", "record = ?1", [job.record])?;
        quarantine_rows(tx, "past", "record = ?1", [job.record])?;
    }
    Ok(())
}

/// Whether a newer job may have taken over this job's id (see `ids`). That is possible once the job has ended, even if
/// it was requeued since. A job that only waits for the look at its receipt counts as ended.
fn may_have_lost_id(job: &JobRow) -> bool {
    let Some(past) = &job.past else { return false };
    !past.is_unfinished()
        || past.marks.is_ending()
        || past.marks.has(Mark::RequeuedAt)
        || past.marks.has(Mark::MayBeRequeued)
}

/// Whether the job can free its id before its end: it can expire, its `id_until` is `started`, or it is the follow-up job of a batch.
/// A resent outbox row can take an id too, and an event can take one with `@`. A workflow may have gone on from its receipt.
fn may_free_id_early(tx: &Tx<'_>, job: &JobRow) -> Result<bool, StoreError> {
    let sql = r#"SELECT 1 FROM jobs WHERE record = ?1
        AND (instr(meta, '"hourhand.id_until","started"') > 0 OR instr(meta, '"hourhand.after_batch"') > 0
          OR instr(meta, '"hourhand.deadline"') > 0 OR instr(meta, '"hourhand.expires_in"') > 0
          OR instr(meta, '"hourhand.outbox_row"') > 0 OR instr(meta, '"hourhand.stepped_us"') > 0 OR instr(id, '@') > 0)"#;
    tx.exists(sql, [job.record])
}

/// Whether the holder may have taken its id from an unfinished job, as an outbox row can after a loss of data. Only the holder's
/// metadata shows this. A replace removes `outbox_row`, but keeps `follows` if the holder had it.
fn may_have_taken_id(tx: &Tx<'_>, holder_record: i64) -> Result<bool, StoreError> {
    let sql = r#"SELECT 1 FROM jobs WHERE record = ?1
        AND (instr(meta, '"hourhand.outbox_row"') > 0 OR instr(meta, '"hourhand.follows"') > 0)"#;
    tx.exists(sql, [holder_record])
}

/// Whether the check of an id has reported a duplicate.
#[derive(PartialEq, Eq)]
enum DuplicateIdCheckResult {
    NotReported,
    Reported,
}

/// Checks that the chosen id of an unfinished job resolves to that job.
fn check_id_mapping(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &JobRow,
) -> Result<DuplicateIdCheckResult, StoreError> {
    let found = tx.row(
        "SELECT record, EXISTS (SELECT 1 FROM jobs JOIN lanes USING (lane) WHERE jobs.record = ids.record AND jobs.id = ids.id \
         AND lanes.queue = ids.queue) FROM ids WHERE queue = ?1 AND id = ?2",
        (job.queue, &*job.id),
        |row| Ok((row.get::<_, Option<i64>>(0)?, row.get::<_, bool>(1)?)),
    )?;

    let (mapped_record, maps_to_job_with_id) = found.unwrap_or_default();
    if mapped_record == Some(job.record as i64) {
        return Ok(DuplicateIdCheckResult::NotReported);
    }
    if let Some(holder_record) = mapped_record
        && maps_to_job_with_id
    {
        if may_have_taken_id(tx, holder_record)? {
            return Ok(DuplicateIdCheckResult::NotReported);
        }
        report_duplicate_id(tx, step, job)?;
        return Ok(DuplicateIdCheckResult::Reported);
    }

    let message = "its id does not lead to it";
    step.report(
        "lost-id",
        job_label(tx, job)?,
        message,
        "its id leads to it",
    )?;
    if step.repair {
        tx.exec(
            "INSERT OR REPLACE INTO ids (queue, id, record, ns) VALUES (?1, ?2, ?3, ?4)",
            (job.queue, &*job.id, job.record, tx.ns),
        )?;
    }
    Ok(DuplicateIdCheckResult::NotReported)
}

/// Reports a job whose id belongs to another job. A repair quarantines it, unless it is leased.
fn report_duplicate_id(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    job: &JobRow,
) -> Result<(), StoreError> {
    if job.lease.is_none() {
        return quarantine_job(tx, step, job, "double-id", "another job has the same id");
    }

    let place = format!("{}, record {}", job_label(tx, job)?, job.record);
    let message = "another job has the same id, and a runner has this one";

    // The finding must not claim a repair.
    let repair = std::mem::replace(&mut step.repair, false);
    step.report("double-id", place, message, "")?;
    step.repair = repair;
    Ok(())
}
