//! Leases, and reclaiming those of lost runners.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::job::State;
use hourhand_store::checks::too_many;
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::recovery::Fate;
use hourhand_store::{
    BATCH_MAX, Lease, LeaseSeen, Page, ReclaimJobs, Reclaimed, Retention, SessionId, StoreError,
};

use super::claim::beat_of;
use super::heartbeat::runner_of;
use super::logs::drop_progress_of_others;
use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::{Tx, last_of_full_page};
use crate::operate::ids::memory_of;
use crate::tables::finish::{Finished, Policy};
use crate::tables::lane_heads::Heads;
use crate::tables::lanes::parse_lane;
use crate::tables::rows::{JobRow, LeaseRow};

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
                let mut reclaimer = Reclaim::new(tx, dead);
                for seen in &leases {
                    let has_new_heartbeat = match beat {
                        Some(beat) => beat_of(tx, &seen.lease.session)? != beat,
                        None => false,
                    };
                    if has_new_heartbeat {
                        reclaimer.done.stale += 1;
                    } else {
                        reclaimer.take(seen)?;
                    }
                }
                reclaimer.end()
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
            let queue: String = row.get(4)?;
            let kind: String = row.get(5)?;
            let lease = Lease {
                record: row.get(0)?,
                session: SessionId(Arc::from(row.get::<_, String>(1)?)),
                token: row.get(2)?,
            };
            let claimed_ms = row.get(3)?;

            let record = lease.record;
            let seen = parse_lane(&queue, &kind).map(|lane| LeaseSeen {
                lease,
                lane,
                claimed_ms,
            });
            Ok((record, seen))
        },
    )?;

    let cursor = last_of_full_page(&rows, LEASES_STEP).map(|(record, _)| record.to_string());
    let items = rows.into_iter().filter_map(|(_, seen)| seen).collect();
    Ok(Page { items, cursor })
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
        let lease = LeaseRow::load_matching(tx, &seen.lease)?;
        let lane = tx.find_lane(&seen.lane)?;
        let (lease, lane) = match (lease, lane) {
            (Some(lease), Some(lane)) if lease.lane == lane.lane => (lease, lane),
            _ => {
                self.done.stale += 1;
                return Ok(());
            }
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
        let mut past = job.past_or_from_lease(lease);
        past.settled = None;
        past.max_attempts = lease.max_attempts;
        past.due_ms = lease.due_ms;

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
        for (event_name, runner, reason, message) in events {
            past.append_runner_event(tx, event_name, runner, reason, &message);
        }

        if let Some(state) = end {
            let retention = if state == State::Dead {
                self.done.dead += 1;
                self.dead
            } else {
                self.done.cancelled += 1;
                Retention::FINISHED
            };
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
