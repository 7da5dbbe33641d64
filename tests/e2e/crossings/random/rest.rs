//! Whether a world is at rest: each waiting job has a reason to wait, and the store agrees with the logbook.

use serde_json::Value;

use super::book::{Book, Checked, ensure};
use super::job::{Job, Key, State};
use super::rules::{Limit, Rate};

impl Book {
    /// Whether the logbook has all the lines that must come without a further step.
    pub fn is_at_rest(&self) -> Checked {
        for job in &self.jobs {
            let name = &job.name;
            ensure(job.run().is_none_or(|run| run.is_held), || {
                format!("{name} does not end")
            })?;
            let has_reason = || {
                self.has_no_runner(job)
                    || self.is_kind_full(job)
                    || self.is_blocked(job)
                    || self.waits_for_id(job)
            };
            ensure(!job.is_in_line() || has_reason(), || {
                format!("{name} waits, though its limits let it start")
            })?;
        }
        self.ticks
            .as_ref()
            .map_or(Ok(()), |ticks| ticks.is_at_rest())
    }

    /// Whether no runner may claim it, not even to give it a key.
    fn has_no_runner(&self, job: &Job) -> bool {
        let ticks = self
            .ticks
            .as_ref()
            .map_or(0, |ticks| ticks.held().count() as u64);
        let of_kind = self.running(|other| other.kind == job.kind);
        self.paused.contains(&job.queue)
            || self.running(|_| true) + ticks >= self.slots * self.runners
            || self.rules[job.kind]
                .each_runner
                .is_some_and(|most| of_kind >= most * self.runners)
    }

    pub fn waits_for_id(&self, job: &Job) -> bool {
        self.jobs.iter().any(|other| other.is_followed_by(job)) && job.expires_us.is_none()
    }

    fn is_kind_full(&self, job: &Job) -> bool {
        self.is_used_up(self.rules[job.kind].kind, |other| other.kind == job.kind)
    }

    /// Only real starts count: an expired job, or one that gets its key, uses up nothing.
    fn is_used_up(&self, limit: Limit, shares: impl Fn(&Job) -> bool) -> bool {
        limit
            .concurrency
            .is_some_and(|most| self.running(&shares) >= most)
            || matches!(limit.rate, Rate::Slow { burst } if self.started_since(0, &shares) >= burst)
    }

    /// Whether it waits for its key or its batch.
    fn is_blocked(&self, job: &Job) -> bool {
        match &job.key {
            Key::None => false,
            Key::Ordering(_) => !job.has_key && self.has_others_before(job),
            Key::Limit(_) => {
                self.is_used_up(self.rules[job.kind].key, |other| job.shares_key_with(other))
            }
            Key::AfterBatch(batch) => self
                .jobs
                .iter()
                .any(|other| other.batch.as_ref() == Some(batch) && other.first_end.is_none()),
        }
    }

    fn has_others_before(&self, job: &Job) -> bool {
        let is_before =
            |other: &Job| other.has_key || other.is_in_line() && other.place < job.place;
        self.jobs
            .iter()
            .any(|other| other.name != job.name && job.shares_key_with(other) && is_before(other))
    }

    /// The jobs that wait for nothing but their turn in their lane, by their due time.
    pub fn next_in_lanes(&self) -> Vec<usize> {
        let waits_for_turn = |job: &Job| {
            let is_late = matches!(job.key, Key::Limit(_)) && self.rules[job.kind].has_had_key_rate;
            let is_first = !self.is_blocked(job) && !self.has_others_before(job);
            job.is_in_line()
                && job.attempts == 0
                && !job.gets_key
                && job.follows.is_empty()
                && !is_late
                && is_first
        };
        (0..self.jobs.len())
            .filter(|n| waits_for_turn(&self.jobs[*n]))
            .collect()
    }

    /// Checks that none of these jobs still waits while a job behind it in its lane has started since the last rest.
    pub fn were_not_passed(&self, next: &[usize]) -> Checked {
        // A job with a delay or a backoff may be prefetched, and `dead retry --all` has an order of its own.
        let is_plain = |job: &&Job| {
            job.place.delay_ms == 0 && self.started_since(0, |other| other.name == job.name) == 1
        };
        let started = self.starts[self.rested.0..].iter().map(|n| &self.jobs[*n]);
        let started: Vec<&Job> = started.filter(is_plain).collect();
        for job in next
            .iter()
            .map(|n| &self.jobs[*n])
            .filter(|job| job.waits() && job.attempts == 0)
        {
            for other in started
                .iter()
                .filter(|other| (other.queue, other.kind) == (job.queue, job.kind))
            {
                let is_older = job.priority <= other.priority && job.place < other.place;
                let is_higher = job.priority < other.priority && job.place.step < self.step;
                ensure(!is_older && !is_higher, || {
                    format!(
                        "{} waits, and was passed in its lane by {}",
                        job.name, other.name
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Whether a job's record, or that it has none, fits what the logbook has.
    pub fn agrees_with(&self, job: &Job, record: Option<&Value>) -> Checked {
        let state = record
            .and_then(|record| record["state"].as_str())
            .unwrap_or("gone");
        let agrees = match job.state {
            State::Waiting if job.is_parked() => state == "scheduled",
            State::Waiting if state == "scheduled" => self.waits_for_id(job),
            State::Waiting => state == "ready" || state == "blocked",
            State::Running(_) => state == "running",
            State::Ended(how) => state == how || state == "gone" && self.may_be_dropped(job),
            State::Gone => state == "gone",
        };
        ensure(agrees, || {
            format!("{} is {:?}, but {state} in the store", job.name, job.state)
        })?;
        let needs_key =
            job.is_in_line() && job.gets_key && job.key != Key::None && !self.has_no_runner(job);
        let has_key = record.is_some_and(|record| record["meta"]["hourhand.limit_key"].is_string());
        ensure(!needs_key || has_key || self.waits_for_id(job), || {
            format!("{} waits for its key, which no limit delays", job.name)
        })
    }

    /// Whether retention may drop a finished job.
    pub fn may_be_dropped(&self, job: &Job) -> bool {
        self.rules[job.kind].retention.is_some() && (!job.has_key || job.may_be_gone)
    }

    /// Retention spares a dead letter that holds its key only while jobs wait behind it.
    pub fn note_unspared(&mut self) {
        for n in 0..self.jobs.len() {
            let job = &self.jobs[n];
            let is_behind = |other: &Job| {
                other.waits() && other.listed_as.is_some() && job.shares_key_with(other)
            };
            let may_drop = job.holds_as_dead() && self.rules[job.kind].retention.is_some();
            self.jobs[n].may_be_gone |= may_drop && !self.jobs.iter().any(is_behind);
        }
    }
}
