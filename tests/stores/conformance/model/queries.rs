//! Compares what the store shows with the model: counts, lists, leases, sessions, logs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    AttemptLog, JobListQuery, Lane, ListedLease, NamespaceCounts, QueueCounts, SessionSnapshot,
};

use super::job::{ModelJob, ModelLog};
use super::state::{JobKey, StoreModel, key_of_job};
use super::window::TimeWindow;

/// A ready job counts as overdue after this many milliseconds.
const OVERDUE_MS: u64 = 1_000;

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
            let expected = self.queue_counts(&observed.queue, &starts, counts.now_ms);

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

    /// The totals of a queue, with no jobs counted yet.
    fn empty_queue_counts(&self, queue: &Name) -> QueueCounts {
        let totals = self.totals.get(queue).cloned().unwrap_or_default();
        let kinds = self
            .served_lanes()
            .into_iter()
            .filter(|lane| lane.queue == *queue)
            .map(|lane| lane.kind)
            .collect();

        QueueCounts {
            queue: queue.clone(),
            kinds,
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
            dead_dropped_total: totals.dropped,
        }
    }

    fn queue_counts(
        &self,
        queue: &Name,
        starts: &BTreeMap<&JobKey, u64>,
        now_ms: u64,
    ) -> QueueCounts {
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
        let is_overdue = |ms: u64| ms + OVERDUE_MS <= now_ms;
        let late_lanes: BTreeSet<Lane> = starts
            .keys()
            .filter(|key| key.0 == *queue && since_ms(key).is_some_and(is_overdue))
            .map(|key| self.jobs[*key].stored_lane())
            .collect();

        let mut counts = self.empty_queue_counts(queue);
        for (key, job) in self.jobs.iter().filter(|(key, _)| key.0 == *queue) {
            let start_ms = starts.get(key).copied();
            match job.states(TimeWindow::exact(now_ms))[0] {
                JobState::Scheduled => counts.scheduled += 1,
                // Counts go by due times alone.
                JobState::Ready if job.is_leased_for_key() => counts.running += 1,
                JobState::Ready => match start_ms.filter(|at_ms| *at_ms <= now_ms) {
                    Some(at_ms) => {
                        counts.ready += 1;
                        if is_overdue(at_ms) && late_lanes.contains(&job.stored_lane()) {
                            counts.overdue += 1;
                        }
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
        let mut allowed = BTreeSet::new();
        let mut required = BTreeSet::new();
        let starts = self.start_times();
        for (key, job) in &self.jobs {
            let may_start = match starts.get(key) {
                Some(at_ms) => now.reached(*at_ms),
                None => Some(!job.is_waiting()),
            };

            let is_match = matches_query(job, may_start, query, now);
            if is_match != Some(false) {
                allowed.insert(key.clone());
            }
            if is_match == Some(true) {
                required.insert(key.clone());
            }
        }

        for view in views {
            let key = key_of_job(&view.job);
            let is_allowed = allowed.remove(&key);
            ensure!(
                is_allowed,
                "{key:?} is listed twice or not wanted: {view:?}"
            );

            required.remove(&key);
            self.check_view(&key, Some(view), now)?;
        }
        ensure!(required.is_empty(), "not listed: {required:?}");

        self.check_list_order(views)?;
        self.check_blocked(views.iter(), now)
    }

    /// Waiting jobs are listed by due time, and finished jobs newest first.
    fn check_list_order(&self, views: &[JobView]) -> Result<()> {
        let mut previous_due_ms = 0;
        let mut previous_end: Option<TimeWindow> = None;

        for view in views {
            let key = key_of_job(&view.job);
            let Some(job) = self.jobs.get(&key) else {
                continue;
            };

            if job.is_waiting() {
                ensure!(
                    job.due() >= previous_due_ms,
                    "{key:?} is listed behind one that is due later"
                );
                previous_due_ms = job.due();
            }

            if let Some(end) = job.finished().map(|finished| finished.ended) {
                let is_in_order = previous_end.is_none_or(|previous| previous.hi >= end.lo);
                ensure!(
                    is_in_order,
                    "{key:?} of {end:?} is listed behind one of {previous_end:?}"
                );
                previous_end = Some(end);
            }
        }
        Ok(())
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
        let found: BTreeSet<JobKey> = views.iter().map(|view| key_of_job(&view.job)).collect();
        ensure!(
            found == expected && views.len() == found.len(),
            "{found:?}, expected {expected:?}"
        );

        for view in views {
            self.check_view(&key_of_job(&view.job), Some(view), now)?;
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
            .map(|log| ModelLog {
                generation: log.life,
                attempt: log.attempt,
                text: log.text.clone(),
            })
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
                "wrong runner info in {observed:?}"
            );
        }
        Ok(())
    }
}

/// Whether a job matches a query. `None` if that depends on the exact moment, or on a message that the store writes.
fn matches_query(
    job: &ModelJob,
    may_start: Option<bool>,
    query: &JobListQuery,
    now: TimeWindow,
) -> Option<bool> {
    let is_in_queue = query
        .queue
        .as_ref()
        .is_none_or(|queue| *queue == job.job.queue);
    let is_of_kind = query.kind.as_ref().is_none_or(|kind| *kind == job.job.kind);
    let changed_ms = match job.history.ended_ms() {
        Some(ended) if job.finished().is_some() => ended.lo,
        _ => job.job.enqueued_ms,
    };
    let is_recent = query.since_ms.is_none_or(|since| changed_ms >= since);
    if !is_in_queue || !is_of_kind || !is_recent {
        return Some(false);
    }

    // The runner reports the end of its run, and the clock may have been set back before the settlement.
    let settled_ms = job.finished().map_or(u64::MAX, |end| end.ended.lo);
    let is_time_certain = query.since_ms.is_none_or(|since| settled_ms >= since);
    // A job that is leased for its key shows as ready, but lists find it among the leases.
    let is_state_certain = query.states.is_empty() || !job.is_leased_for_key();

    let error = query
        .error
        .as_ref()
        .map_or(Some(true), |text| job.history.error_has(text));
    let states = job.states(now);
    let matches_state = |state: &JobState| {
        if !query.states.is_empty() && !query.states.contains(state) {
            return Some(false);
        }
        match query.blocked {
            Some(blocked) if *state == JobState::Ready => Some(may_start? != blocked),
            _ => Some(true),
        }
    };

    if error == Some(false)
        || states
            .iter()
            .all(|state| matches_state(state) == Some(false))
    {
        return Some(false);
    }
    if is_time_certain
        && is_state_certain
        && states
            .iter()
            .all(|state| matches_state(state) == Some(true))
    {
        error
    } else {
        None
    }
}
