//! Settling: writes the outcomes of claimed jobs.
//!
//! A settlement is valid only with the lease's own session and token (rule 2). Repeating a settlement returns the same answer.

use std::collections::HashMap;

use async_trait::async_trait;
use hourhand_core::job::{DELAY_MS_MAX, State};
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::check_settlements;
use hourhand_store::history::event_text;
use hourhand_store::work::skipped_children;
use hourhand_store::{SettleJobs, Settled, Settlement, StoreError};

use super::commit::{Committed, commit};
use super::logs::open_life;
use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::{LaneNumbers, Tx};
use crate::tables::finish::{Finished, Policy};
use crate::tables::lane_heads::Heads;
use crate::tables::rates::give_back;
use crate::tables::rows::{JobRow, LeaseRow, PastRow};

#[async_trait]
impl SettleJobs for SqliteStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<Settled>, StoreError> {
        if settlements.is_empty() {
            return Ok(Vec::new());
        }
        check_settlements(settlements)?;
        let settlements = settlements.to_vec();
        self.database
            .write(Durable::Yes, move |tx| settle_all(tx, &settlements))
            .await
    }
}

/// The validity of a settlement, determined before any is written.
enum Worth {
    /// Its lease is held.
    Valid(LeaseRow, LaneNumbers),
    /// A repeat: an earlier call settled this lease, with this answer. `AsBefore` is a repeat within this call, by index.
    Again(Settled),
    AsBefore(usize),
    Stale,
}

/// The prefix of the stored session, repeated once for each consecutive conflict. No session id begins with it.
const CONFLICTED: char = '\u{1e}';
/// The wait doubles for this many conflicts after the first: see [`conflict_wait_ms`].
const CONFLICTS_COUNTED: usize = 10;

fn settle_all(tx: &Tx<'_>, settlements: &[Settlement]) -> Result<Vec<Settled>, StoreError> {
    let mut owners: HashMap<u64, usize> = HashMap::new();
    let mut worths = Vec::with_capacity(settlements.len());
    for (index, settlement) in settlements.iter().enumerate() {
        let worth = match owners.get(&settlement.lease.record) {
            Some(first) if settlements[*first].lease == settlement.lease => Worth::AsBefore(*first),
            _ => worth(tx, index, settlement)?,
        };
        if matches!(worth, Worth::Valid(..)) {
            owners.insert(settlement.lease.record, index);
        }
        worths.push(worth);
    }
    let mut calls = Writing {
        tx,
        heads: Heads::default(),
        finished: Finished::default(),
        counts: HashMap::new(),
    };
    let mut answers: Vec<Settled> = Vec::with_capacity(worths.len());
    let mut stale = 0;
    for (settlement, worth) in settlements.iter().zip(worths) {
        answers.push(match worth {
            Worth::Valid(lease, lane) => calls.settle(settlement, &lease, lane)?,
            Worth::Again(answer) => answer,
            // A conflict is only possible with effects.
            Worth::AsBefore(first) => match (answers[first], settlement.commits()) {
                (Settled::Conflict, None) => {
                    stale += 1;
                    Settled::Stale
                }
                (answer, _) => answer,
            },
            Worth::Stale => {
                stale += 1;
                Settled::Stale
            }
        });
    }
    if stale > 0 {
        tx.exec(
            "UPDATE namespaces SET stale = stale + ?2 WHERE ns = ?1",
            (tx.ns, stale),
        )?;
    }
    calls.end()?;
    Ok(answers)
}

fn worth(tx: &Tx<'_>, index: usize, settlement: &Settlement) -> Result<Worth, StoreError> {
    let lease = &settlement.lease;
    let found = LeaseRow::load(tx, lease.record)?;
    if let Some(found) =
        found.filter(|found| found.session == *lease.session.0 && found.token == lease.token)
    {
        return match tx.find_lane(&settlement.lane)? {
            Some(lane) if lane.lane == found.lane => Ok(Worth::Valid(found, lane)),
            _ => Err(StoreError::Invalid(format!(
                "settlement {index} of another lane than its job has"
            ))),
        };
    }
    let settled = tx.row(
        "SELECT session, token FROM past WHERE record = ?1",
        [lease.record],
        |row| {
            Ok((
                row.get::<_, Option<String>>(0)?,
                row.get::<_, Option<u64>>(1)?,
            ))
        },
    )?;
    let Some((Some(session), Some(token))) = settled else {
        return Ok(Worth::Stale);
    };
    let conflicted = session.starts_with(CONFLICTED)
        && session.trim_start_matches(CONFLICTED) == &*lease.session.0;
    Ok(match token == lease.token {
        true if session == *lease.session.0 => Worth::Again(Settled::Done),
        true if conflicted && settlement.commits().is_some() => Worth::Again(Settled::Conflict),
        _ => Worth::Stale,
    })
}

/// The state of a call while it writes.
struct Writing<'a> {
    tx: &'a Tx<'a>,
    heads: Heads,
    finished: Finished,
    /// Completed and failed runs by queue.
    counts: HashMap<i64, (u64, u64)>,
}

impl Writing<'_> {
    fn settle(
        &mut self,
        settlement: &Settlement,
        lease: &LeaseRow,
        lane: LaneNumbers,
    ) -> Result<Settled, StoreError> {
        let tx = self.tx;
        // Commit the effects before the job ends, because its record may be removed then.
        let committed = settlement
            .commits()
            .map(|effects| commit(tx, settlement, effects))
            .transpose()?;
        let (conflict, skipped) = match committed {
            Some(Committed::Conflict(why)) => (Some(why), String::new()),
            Some(Committed::Done { skipped }) => (None, skipped_children::text(&skipped)),
            None => (None, String::new()),
        };
        if !skipped.is_empty() {
            skipped_children::log(settlement, &skipped);
        }
        let answer = if conflict.is_some() {
            Settled::Conflict
        } else {
            Settled::Done
        };
        lease.delete(tx)?;
        if settlement.run.is_none() {
            give_back(tx, lease)?;
        }
        // If the job's record is lost, deleting the lease is all there is to do.
        let Some(job) = JobRow::load_unleased(tx, lease.record, lane)? else {
            return Ok(answer);
        };
        let released = conflict.map(|why| Outcome::Released { message: Some(why) });
        let outcome = released.as_ref().unwrap_or(&settlement.outcome);
        let counts = self.counts.entry(job.queue).or_default();
        match outcome {
            Outcome::Completed { .. } => counts.0 += 1,
            Outcome::Retry { .. } | Outcome::Dead { .. } => counts.1 += 1,
            _ => {}
        }
        let fresh = PastRow::fresh(lease.max_attempts, lease.crashes, lease.due_ms, lease.place);
        let mut past = job.past.clone().unwrap_or(fresh);
        let before = past.settled.as_ref().map_or("", |(session, _)| session);
        let conflicts = if released.is_some() {
            conflicts_of(before)
        } else {
            0
        };
        let marks = if released.is_some() {
            conflicts.min(CONFLICTS_COUNTED) + 1
        } else {
            0
        };
        past.settled = Some(("\u{1e}".repeat(marks) + &lease.session, lease.token));
        past.max_attempts = lease.max_attempts;
        (past.attempt, past.crashes, past.due_ms) = (lease.attempt, lease.crashes, lease.due_ms);

        // A job that is cancelled without a run has not made the attempt for which it was claimed.
        let attempts_made = lease
            .attempt
            .saturating_sub(settlement.run.is_none().into());
        if matches!(outcome, Outcome::Cancelled | Outcome::NotStarted { .. }) {
            past.attempt = attempts_made;
        }

        add_event(tx, &mut past, settlement, outcome, &skipped);
        past.started |= settlement.is_start();
        let policy = Policy {
            retention: settlement.retention,
            memory: settlement.id_memory,
        };
        let state = match outcome {
            Outcome::Completed { result } => {
                past.result = result
                    .as_ref()
                    .filter(|result| !result.is_empty())
                    .map(|result| result.to_vec());
                State::Completed
            }
            Outcome::Dead { .. } => State::Dead,
            Outcome::Cancelled | Outcome::NotStarted { .. } => State::Cancelled,
            // A job that was cancelled while it ran does not come back.
            _ if lease.wants_cancel() => {
                past.attempt = attempts_made;
                past.note(tx, "cancelled", "", "", "");
                State::Cancelled
            }
            _ => {
                // Only consecutive crashes count (rule 11). Any run that finished resets them, even one in conflict.
                if !matches!(settlement.outcome, Outcome::Released { .. }) {
                    past.crashes = 0;
                }
                let wait_ms = (conflicts > 0).then(|| conflict_wait_ms(conflicts, lease.token));
                let mut fixed_ms = settlement.fixed_due_ms().filter(|_| released.is_none());
                if settlement.is_step() && released.is_none() {
                    open_life(tx, job.record)?;
                    (past.attempt, fixed_ms) = (0, fixed_ms.map(|ms| ms.max(tx.now_ms)));
                }
                let due_ms = wait_ms.map(|ms| tx.now_ms + ms).or(fixed_ms);
                self.send_back(&job, lease, past, outcome, due_ms)?;
                return Ok(answer);
            }
        };
        self.finished
            .finish(tx, job.ending(), &mut past, state, policy)?;
        Ok(answer)
    }

    /// Puts a job back into its lane. Without `due_ms`, a released job keeps its due time.
    fn send_back(
        &mut self,
        job: &JobRow,
        lease: &LeaseRow,
        mut past: PastRow,
        outcome: &Outcome,
        due_ms: Option<u64>,
    ) -> Result<(), StoreError> {
        let tx = self.tx;
        let mut anchor = tx.anchor;
        if !matches!(outcome, Outcome::Retry { .. }) {
            // This attempt doesn't count, nor do those of the crashes that this run has reset.
            past.attempt = past
                .attempt
                .saturating_sub(1 + lease.crashes - past.crashes);
        }
        match (due_ms, outcome) {
            (Some(due_ms), _) => past.due_ms = due_ms,
            (None, Outcome::Retry { delay_ms, .. } | Outcome::Snoozed { delay_ms }) => {
                past.due_ms = tx.now_ms + delay_ms.min(&DELAY_MS_MAX);
            }
            (None, _) => anchor = lease.anchor,
        }
        past.save(tx, job.record)?;
        self.heads.put(tx, &job.waiting_with(&past, anchor))
    }

    fn end(self) -> Result<(), StoreError> {
        let tx = self.tx;
        for (queue, (completed, failed)) in self.counts {
            if completed + failed > 0 {
                tx.exec(
                    "UPDATE queues SET completed = completed + ?2, failed = failed + ?3 WHERE queue = ?1",
                    (queue, completed, failed),
                )?;
            }
        }
        self.finished.retain(tx)?;
        self.heads.signal(tx)
    }
}

/// The number of conflicts in a row, by the marks before the session.
fn conflicts_of(session: &str) -> usize {
    session.chars().take_while(|c| *c == CONFLICTED).count()
}

/// The backoff after a repeated conflict, in milliseconds: 20 ms, doubling up to 10 s. Jitter adds up to 100 %, so that
/// the jobs don't collide again. Keep in sync with lua/work/commit.lua.
fn conflict_wait_ms(conflicts: usize, token: u64) -> u64 {
    let ms = 10 << conflicts.min(CONFLICTS_COUNTED);
    ms + token % ms * 7_919 % ms
}

/// Adds the settlement's event to the history, and appends `more` to its message.
fn add_event(
    tx: &Tx<'_>,
    past: &mut PastRow,
    settlement: &Settlement,
    outcome: &Outcome,
    more: &str,
) {
    let mut event = event_text(settlement, outcome);
    let has_note = !event.ends_with('\u{1f}');
    event += if has_note && !more.is_empty() {
        "; "
    } else {
        ""
    };
    event += more;
    let Some((kind, rest)) = event.split_at_checked(1) else {
        return;
    };
    let attempt = past.attempt;
    if kind == "R" {
        past.add(&format!("R{attempt}\u{1f}{rest}"));
    } else {
        past.add(&format!("E{attempt}\u{1f}{}\u{1f}{rest}", tx.now_us));
    }
}
