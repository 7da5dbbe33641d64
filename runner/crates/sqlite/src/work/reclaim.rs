//! Leases, and reclaiming those of lost runners.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::job::JobState;
use hourhand_store::checks::too_many;
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::recovery::{LeaseOfLostRunner, LossCost, ReclaimDecision};
use hourhand_store::{
    BATCH_MAX, Lease, ListedLease, LostRunner, Page, ReclaimCounts, ReclaimJobs, Retention,
    SessionId, StoreError,
};

use super::claim::session_beat;
use super::heartbeat::runner_name;
use super::logs::delete_progress_of_other_leases;
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::{Tx, last_of_full_page};
use crate::operate::ids::id_retention_for;
use crate::tables::finish::{JobAndIdRetention, JobFinisher};
use crate::tables::lane_heads::WaitingJobInserter;
use crate::tables::lanes::parse_lane;
use crate::tables::rows::{JobRow, LeaseRow};

const LEASES_PER_PAGE: u64 = 500;

#[async_trait]
impl ReclaimJobs for SqliteStore {
    async fn leases(&self, cursor: Option<String>) -> Result<Page<ListedLease>, StoreError> {
        let after: u64 = match &cursor {
            None => 0,
            Some(cursor) => cursor.parse().map_err(|_| invalid_cursor(cursor))?,
        };
        self.database.read(move |tx| lease_page(tx, after)).await
    }

    async fn reclaim(
        &self,
        leases: &[ListedLease],
        beat: Option<u64>,
        dead_retention: Retention,
        lost: &LostRunner,
    ) -> Result<ReclaimCounts, StoreError> {
        if leases.len() > BATCH_MAX {
            return Err(too_many(leases.len()));
        }

        let leases = leases.to_vec();
        let lost = lost.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                let mut reclaimer = LeaseReclaimer::new(tx, dead_retention);
                for listed in &leases {
                    let has_new_heartbeat = match beat {
                        Some(beat) => session_beat(tx, &listed.lease.session)? != beat,
                        None => false,
                    };
                    if has_new_heartbeat {
                        reclaimer.counts.stale += 1;
                    } else {
                        reclaimer.reclaim_lease(listed, &lost)?;
                    }
                }
                reclaimer.end()
            })
            .await
    }
}

/// A page of the leases after a record id, in order of record id.
fn lease_page(tx: &Tx<'_>, after: u64) -> Result<Page<ListedLease>, StoreError> {
    let rows = tx.rows(
        "SELECT record, session, token, claimed_ms, queues.name, kind \
         FROM leases JOIN lanes USING (lane) JOIN queues USING (queue) \
         WHERE leases.ns = ?1 AND record > ?2 ORDER BY record LIMIT ?3",
        (tx.ns, after, LEASES_PER_PAGE),
        |row| {
            let queue: String = row.get(4)?;
            let kind: String = row.get(5)?;
            let lease = Lease {
                record: row.get(0)?,
                session: SessionId(Arc::from(row.get::<_, String>(1)?)),
                token: row.get(2)?,
            };
            let claimed_ms = row.get(3)?;

            let record = lease.record;
            let listed = parse_lane(&queue, &kind).map(|lane| ListedLease {
                lease,
                lane,
                claimed_ms,
            });
            Ok((record, listed))
        },
    )?;

    let cursor = last_of_full_page(&rows, LEASES_PER_PAGE).map(|(record, _)| record.to_string());
    let items = rows.into_iter().filter_map(|(_, listed)| listed).collect();
    Ok(Page { items, cursor })
}

/// Takes leases from lost sessions.
///
/// [`LeaseOfLostRunner::fate`] decides what becomes of their jobs.
struct LeaseReclaimer<'a> {
    tx: &'a Tx<'a>,
    dead_retention: Retention,
    inserter: WaitingJobInserter,
    finisher: JobFinisher,
    counts: ReclaimCounts,
}

impl<'a> LeaseReclaimer<'a> {
    fn new(tx: &'a Tx<'a>, dead_retention: Retention) -> Self {
        Self {
            tx,
            dead_retention,
            inserter: WaitingJobInserter::default(),
            finisher: JobFinisher::default(),
            counts: ReclaimCounts::default(),
        }
    }

    fn reclaim_lease(&mut self, listed: &ListedLease, lost: &LostRunner) -> Result<(), StoreError> {
        let tx = self.tx;
        let lease = LeaseRow::load_matching(tx, &listed.lease)?;
        let lane = tx.find_lane(&listed.lane)?;
        let (lease, lane) = match (lease, lane) {
            (Some(lease), Some(lane)) if lease.lane == lane.lane => (lease, lane),
            _ => {
                self.counts.stale += 1;
                return Ok(());
            }
        };

        lease.delete(tx)?;
        let Some(job) = JobRow::load_without_lease(tx, lease.record, lane)? else {
            // The record is lost, so there is no job to put back.
            self.counts.stale += 1;
            return Ok(());
        };
        self.requeue_or_end_job(listed, &lease, &job, lost)
    }

    fn requeue_or_end_job(
        &mut self,
        listed: &ListedLease,
        lease: &LeaseRow,
        job: &JobRow,
        lost_runner: &LostRunner,
    ) -> Result<(), StoreError> {
        let tx = self.tx;
        let cost = lost_runner.cost(listed);
        let mut past = job.past_or_from_lease(lease);
        past.last_settled_lease = None;
        past.max_attempts = lease.max_attempts;
        past.due_ms = lease.due_ms;

        let runner = runner_name(tx, &lease.session)?;
        let lost = LeaseOfLostRunner {
            cost,
            ..lease.to_lost_lease(&runner, lost_runner.has_receipts(listed))
        };
        let ReclaimDecision {
            attempt,
            returns_attempt,
            crashes,
            events,
            marks,
            end,
        } = lost.fate(past.marks, tx.now_ms);

        past.marks = marks;
        past.crashes = crashes;
        if let Some(attempt) = attempt {
            past.attempt = attempt;
            if cost != LossCost::Nothing {
                self.counts.count_lost_attempt(&listed.lane);
                tx.exec(
                    "UPDATE queues SET failed = failed + 1 WHERE queue = ?1",
                    [job.queue],
                )?;
            }
            delete_progress_of_other_leases(tx, job.record, &lease.session, lease.token)?;
        }
        for (event_name, runner, reason, message) in events {
            past.append_runner_event(tx, event_name, runner, reason, &message);
        }

        if let Some(state) = end {
            let retention = if state == JobState::Dead {
                self.counts.dead += 1;
                self.dead_retention
            } else {
                self.counts.cancelled += 1;
                Retention::FINISHED
            };
            let policy = JobAndIdRetention {
                retention,
                id_retention: id_retention_for(tx, job.record, tx.id_retention)?,
            };
            return self
                .finisher
                .finish(tx, job.to_finish(), &mut past, state, policy);
        }

        past.attempt -= u32::from(returns_attempt);
        past.save(tx, job.record)?;
        self.counts.ready += 1;
        self.inserter
            .insert(tx, &job.waiting_row_with(&past, lease.anchor))
    }

    fn end(self) -> Result<ReclaimCounts, StoreError> {
        self.finisher.apply_retention(self.tx)?;
        self.inserter.wake_lanes(self.tx)?;
        Ok(self.counts)
    }
}
