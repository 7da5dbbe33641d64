//! Reads, recalls and deletes the lease of a job.

use hourhand_store::work::recovery::{LeaseOfLostRunner, LossCost};
use hourhand_store::{Lease, RecallAction, StoreError};

use crate::file::tx::Tx;

/// The lease of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaseRow {
    pub(crate) record: u64,
    pub(crate) lane: i64,
    pub(crate) session: String,
    pub(crate) token: u64,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) due_ms: u64,
    pub(crate) place: u64,
    pub(crate) claimed_ms: u64,
    /// A pending request to the runner: `c` to cancel the job, `r` to release it.
    pub(crate) recall: Option<String>,
    /// As [`WaitingJobRow::anchor`](super::WaitingJobRow::anchor).
    pub(crate) anchor: i64,
    /// The gate of its kind, if that has a limit over all runners.
    pub(crate) gate: Option<String>,
    /// The starts that rates have counted for it.
    pub(crate) rate_charges: Option<String>,
    /// Whether the job is claimed only to get its key.
    pub(crate) for_key: bool,
}

impl LeaseRow {
    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        tx.row(
            "SELECT anchor, record, lane, session, token, attempt, max_attempts, crashes, due_ms, place, claimed_ms, recall, gate, \
             drawn, for_key FROM leases WHERE record = ?1 AND ns = ?2",
            (record, tx.ns),
            |row| {
                Ok(Self {
                    anchor: row.get(0)?,
                    record: row.get(1)?,
                    lane: row.get(2)?,
                    session: row.get(3)?,
                    token: row.get(4)?,
                    attempt: row.get(5)?,
                    max_attempts: row.get(6)?,
                    crashes: row.get(7)?,
                    due_ms: row.get(8)?,
                    place: row.get(9)?,
                    claimed_ms: row.get(10)?,
                    recall: row.get(11)?,
                    gate: row.get(12)?,
                    rate_charges: row.get(13)?,
                    for_key: row.get(14)?,
                })
            },
        )
    }

    /// Loads the row of `lease`; `None` if its runner no longer holds it.
    pub(crate) fn load_matching(tx: &Tx<'_>, lease: &Lease) -> Result<Option<Self>, StoreError> {
        Ok(Self::load(tx, lease.record)?.filter(|row| row.matches(lease)))
    }

    /// Whether this row has the session and token of `lease`.
    pub(crate) fn matches(&self, lease: &Lease) -> bool {
        self.session == *lease.session.0 && self.token == lease.token
    }

    /// Asks the runner to cancel the job, or to release it if it has not started. A later request
    /// does not replace a cancel. The caller signals the runner.
    pub(crate) fn request_recall(
        &self,
        tx: &Tx<'_>,
        action: RecallAction,
    ) -> Result<(), StoreError> {
        let letter = match action {
            RecallAction::Cancel => "c",
            RecallAction::Release => "r",
        };
        tx.exec(
            "UPDATE leases SET recall = ?2 WHERE record = ?1 AND ifnull(recall, '') <> 'c'",
            (self.record, letter),
        )
        .map(drop)
    }

    /// Deletes the lease, and wakes the lanes that wait for its kind's concurrency limit.
    pub(crate) fn delete(&self, tx: &Tx<'_>) -> Result<(), StoreError> {
        tx.exec("DELETE FROM leases WHERE record = ?1", [self.record])?;
        if let Some(gate) = &self.gate {
            tx.mark_gates_changed();
            tx.exec("INSERT INTO free_places VALUES (?1, ?2)", (tx.ns, gate))?;
        }
        Ok(())
    }

    /// Whether the job has not started: it is prefetched, or only gets its key.
    pub(crate) fn is_prefetched(&self, tx: &Tx<'_>) -> bool {
        self.due_ms > tx.now_ms || self.for_key
    }

    pub(crate) fn is_cancel_requested(&self) -> bool {
        self.recall.as_deref() == Some("c")
    }

    /// Converts the lease for a reclaim. `runner` is the name of the lost runner.
    pub(crate) fn to_lost_lease<'a>(
        &self,
        runner: &'a str,
        has_receipts: bool,
    ) -> LeaseOfLostRunner<'a> {
        LeaseOfLostRunner {
            attempt: self.attempt,
            max_attempts: self.max_attempts,
            crashes: self.crashes,
            due_ms: self.due_ms,
            place: self.place,
            runner,
            cancel: self.is_cancel_requested(),
            for_key: self.for_key,
            has_receipts,
            cost: LossCost::AttemptAndCrash,
        }
    }
}
