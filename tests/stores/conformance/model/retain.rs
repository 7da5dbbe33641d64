//! The model's retention: how long finished jobs and their ids are kept (rule 14).

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{IdReservation, JobState, id_until};
use hourhand_core::names::Name;
use hourhand_store::{IdRetention, Lane, Retention};

use super::hits::Rule;
use super::job::{Finished, ModelJob, Spot};
use super::ops::{Answer, Op};
use super::state::{Index, Key, Model, Remembered, Seen};
use super::window::Window;

/// The most bytes of a record beyond its payload and result, for a job and for an event.
const RECORD_BYTES: usize = 1_000;

impl Model {
    /// The end of a job. A runner says how long the id stays taken. Without a runner, `memory` is `None`.
    pub(super) fn finish(
        &mut self,
        key: &Key,
        state: JobState,
        kept: Retention,
        memory: Option<IdRetention>,
        now: Window,
    ) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        let (before, lane) = (job.clone(), job.lane());
        let forget = match (memory, id_until(&job.job.meta)) {
            (None, Some(IdReservation::For(ms))) => now.later(job.enqueued.plus(ms)),
            (None, Some(_)) => now,
            _ => now.plus(memory.unwrap_or_default().age_ms),
        };
        let expire = kept.age_ms.map(|age_ms| now.plus(age_ms));
        job.spot = Spot::Finished(Finished {
            state,
            ended: now,
            expire,
            forget,
        });
        job.holds_key = state == JobState::Dead && job.dead_keeps_key && job.has_ordering_key();
        job.is_member = false;
        job.ended_under = kept.bytes;
        self.leave_batches(&before, Some(state), now);
        let keeps_nothing = [kept.age_ms, kept.count, kept.bytes].contains(&Some(0));
        let is_spared = self.is_spared(&self.jobs[key]);
        self.hits
            .add_if(keeps_nothing && is_spared, Rule::RetentionSparesDeadLetter);
        if keeps_nothing && !is_spared {
            if state == JobState::Dead && kept.age_ms != Some(0) {
                self.dropped(&key.0, 1, 1);
            }
            self.drop_finished(key, now);
            return;
        }
        let added = self.added.entry((lane, state)).or_insert((0, kept));
        added.0 += 1;
    }

    /// Retention spares a dead letter that holds its ordering key while jobs wait behind it.
    fn is_spared(&self, job: &ModelJob) -> bool {
        job.is_dead_holder()
            && self
                .jobs
                .values()
                .any(|other| other.waits() && other.gate() == job.gate())
    }

    /// Removes a waiting job. Its batch counts it as cancelled.
    pub(super) fn remove_waiting(&mut self, key: &Key, now: Window) {
        if let Some(job) = self.jobs.remove(key) {
            self.leave_batches(&job, Some(JobState::Cancelled), now);
        }
    }

    /// Removes the record of a finished job. A chosen id is remembered until it expires.
    pub(super) fn drop_finished(&mut self, key: &Key, now: Window) {
        let Some(job) = self.jobs.remove(key) else {
            return;
        };
        let due_ms = job.due();
        let Some(finished) = job.finished().filter(|_| job.explicit) else {
            return;
        };
        let (state, forget) = (finished.state, finished.forget);
        if forget.hi > now.lo {
            let old = Remembered {
                state,
                due_ms,
                forget,
                maybe_gone: forget.lo <= now.hi,
            };
            self.remembered.insert(key.clone(), old);
        }
    }

    /// The finished indexes to read after a step. Only the store knows what its limits remove: it depends on the size
    /// of a record, and on the order within one millisecond.
    pub(super) fn watched(&self, op: &Op) -> HashSet<Index> {
        let limited = |kept: &Retention| kept.count.is_some() || kept.bytes.is_some();
        let ends = [JobState::Completed, JobState::Dead, JobState::Cancelled];
        let indexes = |lanes: Vec<Lane>, states: &[JobState]| {
            let of = |lane: Lane| {
                states
                    .iter()
                    .map(|state| (lane.clone(), *state))
                    .collect::<Vec<_>>()
            };
            lanes.into_iter().map(Lane::served).flat_map(of).collect()
        };
        match op {
            Op::Settle(settlements) => {
                let some = settlements.iter().filter(|s| limited(&s.retention));
                indexes(some.map(|s| s.lane.clone()).collect(), &ends)
            }
            Op::Reclaim(leases, _) => indexes(
                leases.iter().map(|seen| seen.lane.clone()).collect(),
                &ends[1..],
            ),
            Op::Cancel(_, kept) if limited(kept) => {
                let jobs = self
                    .touched(op, &Answer::Nothing)
                    .into_iter()
                    .filter_map(|key| self.jobs.get(&key));
                indexes(jobs.map(ModelJob::lane).collect(), &ends[2..])
            }
            Op::Prune => indexes(self.lanes.iter().cloned().collect(), &ends),
            _ => HashSet::new(),
        }
    }

    /// The jobs of a finished index.
    fn index(
        &self,
        lane: &Lane,
        state: JobState,
    ) -> impl Iterator<Item = (&Key, &ModelJob, &Finished)> + use<'_> {
        let lane = lane.clone();
        let all = self.jobs.iter().filter(move |(_, job)| job.lane() == lane);
        let finished = all.filter_map(|(key, job)| Some((key, job, job.finished()?)));
        finished.filter(move |(_, _, finished)| finished.state == state)
    }

    /// Removes what limits in number and bytes have removed in a step.
    pub(super) fn trim(&mut self, seen: &Seen, now: Window) -> Result<()> {
        // A job that is over the limit by itself loses its logs.
        for (key, job) in &mut self.jobs {
            let Some(limit) = job.ended_under.take().map(|bytes| bytes as usize) else {
                continue;
            };
            if job.logs.iter().all(|(.., text)| text.is_empty()) {
                continue;
            }
            if seen.logged.contains(key) {
                ensure!(
                    least_bytes(job) <= limit,
                    "{key:?} keeps its logs, and is over {limit} bytes"
                );
            } else if most_bytes(job) > limit {
                job.drop_logs();
            }
        }
        for ((lane, state), (added, kept)) in std::mem::take(&mut self.added) {
            if kept.count.is_none() && kept.bytes.is_none() {
                continue;
            }
            let left = seen
                .kept
                .get(&(lane.clone(), state))
                .context("an index that nobody looked at")?;
            let gone = self
                .trimmed(&lane, state, left, added, kept)
                .with_context(|| format!("retention of {state} jobs of {lane:?} by {kept:?}"))?;
            for key in gone {
                let expire = self.jobs.get(&key).and_then(|job| job.finished()?.expire);
                let early =
                    |at: fn(Window) -> u64, now: u64| u64::from(expire.is_none_or(|e| at(e) > now));
                if state == JobState::Dead {
                    self.dropped(
                        &lane.queue,
                        early(|e| e.lo, now.hi),
                        early(|e| e.hi, now.lo),
                    );
                }
                self.drop_finished(&key, now);
            }
        }
        Ok(())
    }

    fn dropped(&mut self, queue: &Name, least: u64, most: u64) {
        let dropped = &mut self.totals.entry(queue.clone()).or_default().dropped;
        *dropped = (dropped.0 + least, dropped.1 + most);
    }

    fn trimmed(
        &self,
        lane: &Lane,
        state: JobState,
        left: &BTreeSet<Key>,
        added: usize,
        kept: Retention,
    ) -> Result<Vec<Key>> {
        let all: Vec<_> = self.index(lane, state).collect();
        ensure!(
            left.iter().all(|key| all.iter().any(|of| of.0 == key)),
            "there is what should not be: {left:?}"
        );
        let gone: Vec<_> = all
            .iter()
            .filter(|(key, ..)| !left.contains(*key))
            .collect();
        let stay: Vec<_> = all.iter().filter(|(key, ..)| left.contains(*key)).collect();
        ensure!(
            !gone.iter().any(|(_, job, _)| self.is_spared(job)),
            "a dead letter went that jobs wait for"
        );
        let may_go: Vec<_> = stay
            .iter()
            .filter(|(_, job, _)| !self.is_spared(job))
            .collect();
        let over = kept
            .count
            .map_or(0, |count| all.len().saturating_sub(count as usize));
        // One call is limited, but it removes at least as many as it adds.
        ensure!(
            gone.len() >= over.min(added) || may_go.is_empty(),
            "{} of {over} went",
            gone.len()
        );
        let least: usize = stay.iter().map(|(_, job, _)| least_bytes(job)).sum();
        let bytes_max = kept.bytes.map_or(usize::MAX, |bytes| bytes as usize);
        ensure!(
            least <= bytes_max || gone.len() > added || may_go.is_empty(),
            "{least} bytes and more stay"
        );
        if gone.len() > over {
            let last = gone
                .iter()
                .map(|(_, job, _)| most_bytes(job))
                .max()
                .unwrap_or(0);
            let most = stay
                .iter()
                .map(|(_, job, _)| most_bytes(job))
                .sum::<usize>()
                + last;
            ensure!(
                most > bytes_max,
                "{} went, of {over} too many, and {most} bytes fit",
                gone.len()
            );
        }
        let newest = gone
            .iter()
            .map(|(_, _, finished)| finished.ended.lo)
            .max()
            .unwrap_or(0);
        let oldest = may_go
            .iter()
            .map(|(_, _, finished)| finished.ended.hi)
            .min()
            .unwrap_or(u64::MAX);
        ensure!(
            newest <= oldest,
            "one that ended at {newest} went before one of {oldest}"
        );
        Ok(gone.into_iter().map(|(key, ..)| (*key).clone()).collect())
    }

    /// Checks that everything expired is gone, and nothing else.
    pub(super) fn prune(&mut self, seen: &Seen, pruned: u64, now: Window) -> Result<()> {
        let mut all_gone = Vec::new();
        for ((lane, state), left) in &seen.kept {
            for (key, job, finished) in self.index(lane, *state) {
                let stays = left.contains(key);
                match finished.expire {
                    _ if self.is_spared(job) => {
                        ensure!(stays, "{key:?} is gone, although jobs wait for it")
                    }
                    Some(expire) if expire.hi <= now.lo => {
                        ensure!(
                            !stays,
                            "{key:?} stays, although its time was over at {expire:?}"
                        );
                    }
                    Some(expire) if expire.lo <= now.hi => {}
                    expire => ensure!(
                        stays,
                        "{key:?} is gone, although it may stay until {expire:?}"
                    ),
                }
                if !stays {
                    all_gone.push(key.clone());
                }
            }
        }
        ensure!(
            pruned == all_gone.len() as u64,
            "it says {pruned}, and {} went",
            all_gone.len()
        );
        for key in all_gone {
            self.drop_finished(&key, now);
        }
        self.remembered.retain(|_, old| {
            old.maybe_gone |= old.forget.lo <= now.hi;
            old.forget.hi > now.lo
        });
        Ok(())
    }
}

fn least_bytes(job: &ModelJob) -> usize {
    let logs: usize = job.logs.iter().map(|(.., text)| text.len()).sum();
    job.job.payload.len() + logs + job.result.as_ref().map_or(0, |result| result.len())
}

fn most_bytes(job: &ModelJob) -> usize {
    least_bytes(job) + RECORD_BYTES + job.life.bytes_max()
}
