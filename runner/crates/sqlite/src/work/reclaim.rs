//! Leases, and reclaiming those of lost runners.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::job::State;
use hourhand_core::names::Name;
use hourhand_store::checks::too_many;
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::recovery::Fate;
use hourhand_store::{
    BATCH_MAX, Lane, Lease, LeaseSeen, Page, ReclaimJobs, Reclaimed, Retention, SessionId,
    StoreError,
};

use super::claim::beat_of;
use super::heartbeat::runner_of;
use super::logs::drop_progress_of_others;
use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::Tx;
use crate::operate::ids::memory_of;
use crate::tables::finish::{Finished, Policy};
use crate::tables::lane_heads::Heads;
use crate::tables::rows::{JobRow, LeaseRow, PastRow};

/// Leases in one step of an iteration.
const LEASES_STEP: u64 = 500;

#[async_trait]
impl ReclaimJobs for SqliteStore {
    async fn leases(&self, cursor: Option<String>) -> Result<Page<LeaseSeen>, StoreError> {
        let after: u64 = match &cursor {
            None => 0,
            Some(cursor) => cursor.parse().map_err(|_| invalid_cursor(cursor))?,
        };
        self.database.read(move |tx| lease_step(tx, after)).await
    }

    async fn reclaim_silent(
        &self,
        leases: &[LeaseSeen],
        beat: Option<u64>,
        dead: Retention,
    ) -> Result<Reclaimed, StoreError> {
        if leases.len() > BATCH_MAX {
            return Err(too_many(leases.len()));
        }
        let leases = leases.to_vec();
        self.database
            .write(Durable::Yes, move |tx| {
                let mut call = Reclaim::new(tx, dead);
                for seen in &leases {
                    match beat {
                        Some(beat) if beat_of(tx, &seen.lease.session)? != beat => {
                            call.done.stale += 1
                        }
                        _ => call.take(seen)?,
                    }
                }
                call.end()
            })
            .await
    }
}

/// A page of the leases after a record id, in order of record id.
fn lease_step(tx: &Tx<'_>, after: u64) -> Result<Page<LeaseSeen>, StoreError> {
    let rows = tx.rows(
        "SELECT record, session, token, claimed_ms, queues.name, kind \
         FROM leases JOIN lanes USING (lane) JOIN queues USING (queue) \
         WHERE leases.ns = ?1 AND record > ?2 ORDER BY record LIMIT ?3",
        (tx.ns, after, LEASES_STEP),
        |row| {
            let (queue, kind): (String, String) = (row.get(4)?, row.get(5)?);
            let lease = Lease {
                record: row.get(0)?,
                session: SessionId(Arc::from(row.get::<_, String>(1)?)),
                token: row.get(2)?,
            };
            let lane = Name::new(&queue).ok().zip(Name::new(&kind).ok());
            Ok((lease, lane, row.get(3)?))
        },
    )?;
    let full = rows.len() as u64 == LEASES_STEP;
    let cursor = rows
        .last()
        .filter(|_| full)
        .map(|(lease, ..)| lease.record.to_string());
    let seen = |(lease, lane, claimed_ms): (Lease, Option<(Name, Name)>, u64)| {
        let (queue, kind) = lane?;
        Some(LeaseSeen {
            lease,
            lane: Lane { queue, kind },
            claimed_ms,
        })
    };
    Ok(Page {
        items: rows.into_iter().filter_map(seen).collect(),
        cursor,
    })
}

/// Takes leases from lost sessions.
///
/// [`LostLease::fate`](hourhand_store::recovery::LostLease::fate) decides what becomes of their jobs.
struct Reclaim<'a> {
    tx: &'a Tx<'a>,
    dead: Retention,
    heads: Heads,
    finished: Finished,
    done: Reclaimed,
}

impl<'a> Reclaim<'a> {
    fn new(tx: &'a Tx<'a>, dead: Retention) -> Self {
        Self {
            tx,
            dead,
            heads: Heads::default(),
            finished: Finished::default(),
            done: Reclaimed::default(),
        }
    }

    fn take(&mut self, seen: &LeaseSeen) -> Result<(), StoreError> {
        let tx = self.tx;
        let found = LeaseRow::load(tx, seen.lease.record)?.filter(|lease| {
            lease.session == *seen.lease.session.0 && lease.token == seen.lease.token
        });
        let lane = tx.find_lane(&seen.lane)?;
        let Some((lease, lane)) = found
            .zip(lane)
            .filter(|(lease, lane)| lease.lane == lane.lane)
        else {
            self.done.stale += 1;
            return Ok(());
        };
        lease.delete(tx)?;
        let Some(job) = JobRow::load_unleased(tx, lease.record, lane)? else {
            // The record is lost, so there is no job to put back.
            self.done.stale += 1;
            return Ok(());
        };
        self.reclaim(&lease, &job)
    }

    fn reclaim(&mut self, lease: &LeaseRow, job: &JobRow) -> Result<(), StoreError> {
        let tx = self.tx;
        let fresh = PastRow::fresh(lease.max_attempts, lease.crashes, lease.due_ms, lease.place);
        let mut past = job.past.clone().unwrap_or(fresh);
        past.settled = None;
        (past.max_attempts, past.due_ms) = (lease.max_attempts, lease.due_ms);
        let runner = runner_of(tx, &lease.session)?;
        let Fate {
            attempt,
            crashes,
            events,
            end,
        } = lease.lost(&runner).fate(tx.now_ms);
        past.crashes = crashes;
        if let Some(attempt) = attempt {
            past.attempt = attempt;
            tx.exec(
                "UPDATE queues SET failed = failed + 1 WHERE queue = ?1",
                [job.queue],
            )?;
            drop_progress_of_others(tx, job.record, &lease.session, lease.token)?;
        }
        for (word, runner, reason, message) in events {
            past.note(tx, word, runner, reason, &message);
        }
        if let Some(state) = end {
            let (done, retention) = match state {
                State::Dead => (&mut self.done.dead, self.dead),
                _ => (&mut self.done.cancelled, Retention::FINISHED),
            };
            *done += 1;
            let policy = Policy {
                retention,
                memory: memory_of(tx, job.record, tx.id_memory)?,
            };
            return self
                .finished
                .finish(tx, job.ending(), &mut past, state, policy);
        }
        past.save(tx, job.record)?;
        self.done.ready += 1;
        self.heads.put(tx, &job.waiting_with(&past, lease.anchor))
    }

    fn end(self) -> Result<Reclaimed, StoreError> {
        self.finished.retain(self.tx)?;
        self.heads.signal(self.tx)?;
        Ok(self.done)
    }
}
