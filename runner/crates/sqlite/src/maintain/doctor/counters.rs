//! Checks each counter against the rows that it counts. A repair recomputes a wrong counter within its own transaction.

use hourhand_store::StoreError;

use super::{DoctorFindings, DoctorMode, DoctorStepFindings};
use crate::SqliteStore;
use crate::file::tx::Tx;
use crate::tables::finish::ID_OVERHEAD_BYTES;

impl SqliteStore {
    pub(super) async fn check_counters(
        &self,
        mode: DoctorMode,
        findings: &mut DoctorFindings,
    ) -> Result<(), StoreError> {
        // Entries that were found wrong make the number of waiting jobs wrong too.
        let has_other_findings = !findings.list.is_empty();
        let check = move |tx: &Tx<'_>, step: &mut DoctorStepFindings| {
            check_each_counter(tx, step, has_other_findings)
        };

        // Check on a snapshot first. A recount blocks other calls, so it runs only if needed.
        let mut on_snapshot = DoctorFindings {
            max_sequence_number: findings.max_sequence_number,
            ..DoctorFindings::default()
        };
        self.run_doctor_step(DoctorMode::Check, &mut on_snapshot, check)
            .await?;

        let needs_recount = has_other_findings || !on_snapshot.list.is_empty();
        if mode == DoctorMode::Repair && needs_recount {
            return self.run_doctor_step(mode, findings, check).await;
        }
        findings.add(on_snapshot.list);
        Ok(())
    }
}

fn check_each_counter(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    has_other_findings: bool,
) -> Result<(), StoreError> {
    check_waiting_counts(tx, step, has_other_findings)?;
    check_retained_counts(tx, step)?;
    check_bucket_sizes(tx, step)?;
    check_remembered_bytes(tx, step)?;
    check_totals(tx, step)?;
    check_sequence(tx, step)
}

/// Checks the number of waiting jobs in each lane. A mismatch is not reported if other findings
/// explain it.
fn check_waiting_counts(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    has_other_findings: bool,
) -> Result<(), StoreError> {
    let mismatches = tx.rows(
        "SELECT lane, jobs, (SELECT count(*) FROM waiting WHERE waiting.lane = lanes.lane) AS there \
         FROM lanes JOIN queues USING (queue) WHERE ns = ?1 AND jobs <> there",
        [tx.ns],
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?, row.get::<_, i64>(2)?)),
    )?;

    for (lane, jobs, actual) in mismatches {
        let message = format!("{jobs} waiting jobs: there are {actual}");
        if !has_other_findings {
            step.report(
                "counter",
                format!("jobs of lane {lane}"),
                message,
                "counted again",
            )?;
        }
        if step.repair {
            tx.exec("UPDATE lanes SET jobs = ?2 WHERE lane = ?1", (lane, actual))?;
        }
    }
    Ok(())
}

/// Checks the number and size of the finished jobs that each lane keeps.
fn check_retained_counts(tx: &Tx<'_>, step: &mut DoctorStepFindings) -> Result<(), StoreError> {
    let mismatches = tx.rows(
        "WITH there AS (SELECT lane, state, count(*) AS jobs, sum(bytes) AS bytes FROM past WHERE lane IS NOT NULL GROUP BY lane, state), \
         both AS (SELECT lane, state FROM there UNION SELECT lane, state FROM kept_by_lane) \
         SELECT lane, state, ifnull(kept_by_lane.jobs, 0), ifnull(kept_by_lane.bytes, 0), ifnull(there.jobs, 0), ifnull(there.bytes, 0) \
         FROM both LEFT JOIN there USING (lane, state) LEFT JOIN kept_by_lane USING (lane, state) \
         WHERE (ifnull(kept_by_lane.jobs, 0), ifnull(kept_by_lane.bytes, 0)) <> (ifnull(there.jobs, 0), ifnull(there.bytes, 0)) \
         AND lane NOT IN (SELECT lane FROM lanes JOIN queues USING (queue) WHERE ns <> ?1)",
        [tx.ns],
        |row| {
            let counts: [i64; 4] = [row.get(2)?, row.get(3)?, row.get(4)?, row.get(5)?];
            Ok((row.get::<_, i64>(0)?, row.get::<_, String>(1)?, counts))
        },
    )?;

    for (lane, state, [jobs, bytes, actual_jobs, actual_bytes]) in mismatches {
        let message =
            format!("{jobs} jobs of {bytes} bytes: there are {actual_jobs} of {actual_bytes}");
        step.report(
            "counter",
            format!("kept of lane {lane}, state {state}"),
            message,
            "counted again",
        )?;
        if step.repair {
            tx.exec(
                "INSERT OR REPLACE INTO kept_by_lane (lane, state, jobs, bytes) VALUES (?1, ?2, ?3, ?4)",
                (lane, state, actual_jobs, actual_bytes),
            )?;
        }
    }
    Ok(())
}

/// Checks the size of each bucket of state.
fn check_bucket_sizes(tx: &Tx<'_>, step: &mut DoctorStepFindings) -> Result<(), StoreError> {
    let mismatches = tx.rows(
        "WITH there AS (SELECT bucket, count(*) AS entries, sum(length(CAST(key AS BLOB)) + length(value)) AS bytes \
         FROM state WHERE ns = ?1 GROUP BY bucket), told AS (SELECT bucket, entries, bytes FROM buckets WHERE ns = ?1), \
         both AS (SELECT bucket FROM there UNION SELECT bucket FROM told) \
         SELECT bucket, told.entries, told.bytes, ifnull(there.entries, 0), ifnull(there.bytes, 0) \
         FROM both LEFT JOIN there USING (bucket) LEFT JOIN told USING (bucket) \
         WHERE (told.entries, told.bytes) IS NOT (there.entries, there.bytes)",
        [tx.ns],
        |row| {
            let stored: (Option<i64>, Option<i64>) = (row.get(1)?, row.get(2)?);
            let actual: (i64, i64) = (row.get(3)?, row.get(4)?);
            Ok((row.get::<_, String>(0)?, stored, actual))
        },
    )?;

    for (bucket, stored, (entries, bytes)) in mismatches {
        let stored = match stored {
            (Some(entries), Some(bytes)) => format!("{entries} entries of {bytes} bytes"),
            _ => "nothing".to_owned(),
        };
        let message = format!("{stored}: there are {entries} of {bytes}");
        step.report(
            "counter",
            format!("bucket {bucket}"),
            message,
            "counted again",
        )?;

        if step.repair {
            tx.exec(
                "DELETE FROM buckets WHERE ns = ?1 AND bucket = ?2",
                (tx.ns, &bucket),
            )?;
            if entries > 0 {
                tx.exec(
                    "INSERT INTO buckets (ns, bucket, entries, bytes) VALUES (?1, ?2, ?3, ?4)",
                    (tx.ns, &bucket, entries, bytes),
                )?;
            }
        }
    }
    Ok(())
}

/// Checks the size of the remembered ids.
fn check_remembered_bytes(tx: &Tx<'_>, step: &mut DoctorStepFindings) -> Result<(), StoreError> {
    let counted = tx.row(
        "SELECT id_bytes FROM namespaces WHERE ns = ?1",
        [tx.ns],
        |row| row.get::<_, i64>(0),
    )?;
    let actual = tx.row(
        "SELECT ifnull(sum(2 * length(CAST(id AS BLOB)) + ?2), 0) FROM ids WHERE ns = ?1 AND record IS NULL",
        (tx.ns, ID_OVERHEAD_BYTES),
        |row| row.get::<_, i64>(0),
    )?;

    if let (Some(counted), Some(actual)) = (counted, actual)
        && counted != actual
    {
        let message = format!("{counted}: the correct value is {actual}");
        step.report("counter", "namespace id_bytes", message, "counted again")?;
        if step.repair {
            tx.exec(
                "UPDATE namespaces SET id_bytes = ?2 WHERE ns = ?1",
                (tx.ns, actual),
            )?;
        }
    }
    Ok(())
}

/// Totals cannot be recomputed, so this only checks that they are not negative.
fn check_totals(tx: &Tx<'_>, step: &mut DoctorStepFindings) -> Result<(), StoreError> {
    let mismatches = tx.rows(
        "SELECT name FROM queues WHERE ns = ?1 AND (enqueued < 0 OR completed < 0 OR failed < 0 OR dropped < 0) \
         UNION ALL SELECT '' FROM namespaces WHERE ns = ?1 AND stale < 0",
        [tx.ns],
        |row| row.get::<_, String>(0),
    )?;

    for queue in mismatches {
        step.report(
            "counter",
            format!("totals of {queue}"),
            "some is below 0",
            "set to 0",
        )?;
        if step.repair {
            tx.exec(
                "UPDATE queues SET enqueued = max(enqueued, 0), completed = max(completed, 0), failed = max(failed, 0), \
                 dropped = max(dropped, 0) WHERE ns = ?1",
                [tx.ns],
            )?;
            tx.exec(
                "UPDATE namespaces SET stale = max(stale, 0) WHERE ns = ?1",
                [tx.ns],
            )?;
        }
    }
    Ok(())
}

/// Checks that the sequence is not behind the record ids and places in use. Otherwise it would issue some twice.
fn check_sequence(tx: &Tx<'_>, step: &mut DoctorStepFindings) -> Result<(), StoreError> {
    let last = tx.row("SELECT last FROM sequence", [], |row| row.get::<_, i64>(0))?;
    let largest = step.max_sequence_number as i64;

    if last.unwrap_or(0) < largest {
        let message = format!("{last:?} is behind the last number in use, {largest}");
        step.report("sequence", "sequence", message, "raised to it")?;
        if step.repair {
            tx.exec("INSERT OR REPLACE INTO sequence VALUES (1, ?1)", [largest])?;
        }
    }
    Ok(())
}

/// Checks that there are as many waiting, leased and finished jobs as records. Runs only if no other error was found.
pub(super) fn check_job_count(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
) -> Result<(), StoreError> {
    let in_namespace = "IN (SELECT lane FROM lanes JOIN queues USING (queue) WHERE ns = ?1)";
    let count = |sql: &str| tx.number(sql, [tx.ns]);

    let records = count(&format!(
        "SELECT count(*) FROM jobs WHERE lane {in_namespace}"
    ))?;
    let waiting = count(&format!(
        "SELECT count(*) FROM waiting WHERE lane {in_namespace}"
    ))?;
    let leased = count("SELECT count(*) FROM leases WHERE ns = ?1")?;
    let finished = count(&format!(
        "SELECT count(*) FROM past WHERE lane {in_namespace}"
    ))?;

    let places = waiting + leased + finished;
    if records != places {
        let message = format!(
            "{records} jobs have {places} places in lanes, leases and lists of finished jobs"
        );
        step.report("count", "jobs", message, "")?;
    }
    Ok(())
}
