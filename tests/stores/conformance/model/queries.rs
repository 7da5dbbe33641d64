//! Compares what the store shows with the model: counts, lists, leases, sessions, logs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    AttemptLog, JobListQuery, Lane, ListedLease, NamespaceCounts, QueueCounts, SessionSnapshot,
};

use super::job::ModelJob;
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

/// Jobs of one page of a finished index.
pub(super) const INDEX_LIMIT: usize = 1_000;

impl StoreModel {
    /// Compares all counts, at the moment that they name.
    pub(super) fn check_counts(&self, counts: &NamespaceCounts) -> Result<()> {
        let others = (counts.stale_total, counts.orphans, counts.quarantined);
        ensure!(
            others == (self.stale, 0, 0),
            "stale, orphans, quarantined are {others:?}, expected {} stale",
            self.stale
        );
        let queues: BTreeSet<&Name> = self
            .lanes
            .iter()
            .map(|lane| &lane.queue)
            .chain(self.paused.iter())
            .collect();
        let observed: Vec<&Name> = counts.queues.iter().map(|queue| &queue.queue).collect();
        ensure!(
            observed.iter().copied().eq(queues.iter().copied()),
            "queues are {observed:?}, expected {queues:?}"
        );
        let starts: BTreeMap<&JobKey, u64> = self.start_times();
        for observed in &counts.queues {
            let mut expected = self.queue_counts(&observed.queue, &starts, counts.now_ms);
            let (least, max) = self
                .totals
                .get(&observed.queue)
                .map(|totals| totals.dropped)
                .unwrap_or_default();
            expected.dead_dropped_total = observed.dead_dropped_total.clamp(least, max);
            let mut observed = observed.clone();
            observed.kinds.sort_unstable();
            ensure!(
                observed == expected,
                "at {}: {observed:?}, expected {expected:?}, of {:?}",
                counts.now_ms,
                self.due_times(&observed.queue)
            );
        }
        Ok(())
    }

    /// When the jobs of a queue are due, and the time of day that was asked for.
    fn due_times(&self, queue: &Name) -> Vec<(&JobId, u64, Option<u64>)> {
        let jobs = self
            .jobs
            .iter()
            .filter(|(key, job)| key.0 == *queue && job.finished().is_none());
        jobs.map(|(key, job)| (&key.1, job.due(), job.fixed_due_ms))
            .collect()
    }

    /// When waiting jobs may start. Those that wait for another job are left out.
    fn start_times(&self) -> BTreeMap<&JobKey, u64> {
        self.start_conditions()
            .into_iter()
            .filter_map(|(key, _, condition)| Some((key, condition.start_ms()?)))
            .collect()
    }

    pub(super) fn served_lanes(&self) -> BTreeSet<Lane> {
        self.lanes.iter().cloned().map(Lane::served).collect()
    }

    fn queue_counts(
        &self,
        queue: &Name,
        starts: &BTreeMap<&JobKey, u64>,
        now_ms: u64,
    ) -> QueueCounts {
        let totals = self.totals.get(queue).cloned().unwrap_or_default();
        let mut counts = QueueCounts {
            queue: queue.clone(),
            kinds: self
                .served_lanes()
                .into_iter()
                .filter(|l| l.queue == *queue)
                .map(|l| l.kind)
                .collect(),
            scheduled: 0,
            ready: 0,
            blocked: 0,
            overdue: 0,
            running: 0,
            dead: 0,
            completed: 0,
            cancelled: 0,
            oldest_due_ms: None,
            paused: self.paused.contains(queue),
            enqueued_total: totals.enqueued,
            completed_total: totals.completed,
            failed_total: totals.failed,
            dead_dropped_total: totals.dropped.0,
        };
        // A job does not wait before its enqueue, even if its due time is earlier.
        let since_ms = |key: &JobKey| {
            let start_ms = *starts.get(key)?;
            let enqueued_ms = self.jobs[key].enqueued.lo;
            let clock_was_set_back = enqueued_ms > now_ms;
            Some(if clock_was_set_back {
                start_ms
            } else {
                start_ms.max(enqueued_ms)
            })
        };
        let late = starts
            .keys()
            .filter(|key| key.0 == *queue && since_ms(key).is_some_and(|ms| ms + 1_000 <= now_ms));
        let late_lanes: BTreeSet<Lane> = late.map(|key| self.jobs[*key].stored_lane()).collect();
        for (key, job) in self.jobs.iter().filter(|(key, _)| key.0 == *queue) {
            let start_ms = starts.get(key).copied();
            match job.states(TimeWindow::exact(now_ms))[0] {
                JobState::Scheduled => counts.scheduled += 1,
                // Counts go by due times alone.
                JobState::Ready if job.is_leased_for_key() => counts.running += 1,
                JobState::Ready => match start_ms.filter(|at_ms| *at_ms <= now_ms) {
                    Some(at_ms) => {
                        counts.ready += 1;
                        counts.overdue += u64::from(
                            at_ms + 1_000 <= now_ms && late_lanes.contains(&job.stored_lane()),
                        );
                    }
                    None => counts.blocked += 1,
                },
                JobState::Running => counts.running += 1,
                JobState::Completed => counts.completed += 1,
                JobState::Dead => counts.dead += 1,
                JobState::Cancelled => counts.cancelled += 1,
            }
            counts.oldest_due_ms = counts.oldest_due_ms.into_iter().chain(since_ms(key)).min();
        }
        counts
    }

    /// Compares a whole list: the wanted jobs, no others, in order.
    pub(super) fn check_list(
        &mut self,
        query: &JobListQuery,
        views: &[JobView],
        now: TimeWindow,
    ) -> Result<()> {
        let mut left: BTreeMap<JobKey, bool> = BTreeMap::new();
        let starts = self.start_times();
        for (key, job) in &self.jobs {
            let may_start = starts
                .get(key)
                .map_or(Some(!job.is_waiting()), |at_ms| now.reached(*at_ms));
            match matches_query(job, may_start, query, now) {
                Some(true) => drop(left.insert(key.clone(), true)),
                Some(false) => {}
                None => drop(left.insert(key.clone(), false)),
            }
        }
        let mut finished: Option<TimeWindow> = None;
        let mut waiting = 0;
        for view in views {
            let key = (view.job.queue.clone(), view.job.id.clone());
            let known = left.remove(&key);
            ensure!(
                known.is_some(),
                "{key:?} is listed twice or not wanted: {view:?}"
            );
            self.check_view(&key, Some(view), now)?;
            let Some(job) = self.jobs.get(&key) else {
                continue;
            };
            if job.is_waiting() {
                ensure!(
                    job.due() >= waiting,
                    "{key:?} is listed behind one that is due later"
                );
                waiting = job.due();
            }
            if let Some(end) = job.finished().map(|finished| finished.ended) {
                let newer = finished.is_none_or(|before| before.hi >= end.lo);
                ensure!(
                    newer,
                    "{key:?} of {end:?} is listed behind one of {finished:?}"
                );
                finished = Some(end);
            }
        }
        left.retain(|_, sure| *sure);
        ensure!(left.is_empty(), "not listed: {:?}", left.keys());
        self.check_blocked(views.iter(), now)
    }

    pub(super) fn check_found(
        &mut self,
        queue: Option<&Name>,
        id: &JobId,
        views: &[JobView],
        now: TimeWindow,
    ) -> Result<()> {
        let matches_query =
            |key: &JobKey| key.1 == *id && queue.is_none_or(|queue| *queue == key.0);
        let expected: BTreeSet<JobKey> = self
            .jobs
            .keys()
            .filter(|key| matches_query(key))
            .cloned()
            .collect();
        let found: BTreeSet<JobKey> = views
            .iter()
            .map(|view| (view.job.queue.clone(), view.job.id.clone()))
            .collect();
        ensure!(
            found == expected && views.len() == found.len(),
            "{found:?}, expected {expected:?}"
        );
        for view in views {
            self.check_view(
                &(view.job.queue.clone(), view.job.id.clone()),
                Some(view),
                now,
            )?;
        }
        self.check_blocked(views.iter(), now)
    }

    pub(super) fn check_logs(&self, key: &JobKey, logs: &[AttemptLog]) -> Result<()> {
        let expected = self
            .jobs
            .get(key)
            .map(|job| job.logs.clone())
            .unwrap_or_default();
        let observed: Vec<_> = logs
            .iter()
            .map(|log| (log.life, log.attempt, log.text.clone()))
            .collect();
        ensure!(
            observed == expected,
            "the logs of {key:?} are {observed:?}, expected {expected:?}"
        );
        Ok(())
    }

    pub(super) fn check_leases(&self, observed: &[ListedLease]) -> Result<()> {
        let expected = self.leases();
        ensure!(
            observed == expected,
            "the leases are {observed:?}, expected {expected:?}"
        );
        Ok(())
    }

    pub(super) fn check_lanes(&self, observed: &[Lane]) -> Result<()> {
        let lanes: BTreeSet<Lane> = observed.iter().cloned().collect();
        ensure!(
            lanes == self.served_lanes() && lanes.len() == observed.len(),
            "{observed:?}, expected {:?}",
            self.lanes
        );
        Ok(())
    }

    /// Compares the registered sessions, each with the beat and text of its last heartbeat.
    pub(super) fn check_registered(&self, observed: &[SessionSnapshot]) -> Result<()> {
        let names: BTreeSet<_> = observed.iter().map(|observed| &observed.session).collect();
        let expected: BTreeSet<_> = self.sessions.keys().collect();
        ensure!(
            names == expected && names.len() == observed.len(),
            "{names:?}, expected {expected:?}"
        );
        self.check_sessions(observed.iter())
    }

    pub(super) fn check_sessions<'a>(
        &self,
        observed: impl Iterator<Item = &'a SessionSnapshot>,
    ) -> Result<()> {
        for observed in observed {
            let beat = self
                .sessions
                .get(&observed.session)
                .context("a session that is not registered")?;
            ensure!(
                observed.beat == *beat,
                "the beat of {} is {}, expected {beat}",
                observed.session,
                observed.beat
            );
            ensure!(
                observed.info == Some(crate::fixture::info(&observed.session)),
                "the words of {observed:?}"
            );
        }
        Ok(())
    }
}

/// Whether a query wants a job; `None` when the exact moment or the store's own words decide.
fn matches_query(
    job: &ModelJob,
    may_start: Option<bool>,
    query: &JobListQuery,
    now: TimeWindow,
) -> Option<bool> {
    let of_lane = query
        .queue
        .as_ref()
        .is_none_or(|queue| *queue == job.job.queue)
        && query.kind.as_ref().is_none_or(|kind| *kind == job.job.kind);
    let ended = job
        .finished()
        .map(|finished| (finished.ended.lo, job.history.ended_ms()));
    let (settled_ms, since_of) = match ended {
        Some((settled_ms, ended)) => (
            settled_ms,
            ended.map_or(job.job.enqueued_ms, |ended| ended.lo),
        ),
        None => (u64::MAX, job.job.enqueued_ms),
    };
    if !of_lane || query.since_ms.is_some_and(|since| since_of < since) {
        return Some(false);
    }
    // The runner names the end of its run, and the clock may have been set back before the settlement.
    let sure = query.since_ms.is_none_or(|since| settled_ms >= since);
    // A job that is leased for its key shows as ready, but lists find it among the leases.
    let sure = sure && (query.states.is_empty() || !job.is_leased_for_key());
    let error = query
        .error
        .as_ref()
        .map_or(Some(true), |text| job.history.error_has(text));
    let states = job.states(now);
    // For each state that it may be in: whether the query wants that.
    let matches_state = |state: &JobState| match query.blocked.filter(|_| *state == JobState::Ready)
    {
        _ if !query.states.is_empty() && !query.states.contains(state) => Some(false),
        Some(blocked) => may_start.map(|may_start| may_start != blocked),
        None => Some(true),
    };
    if error == Some(false)
        || states
            .iter()
            .all(|state| matches_state(state) == Some(false))
    {
        return Some(false);
    }
    if sure
        && states
            .iter()
            .all(|state| matches_state(state) == Some(true))
    {
        error
    } else {
        None
    }
}
