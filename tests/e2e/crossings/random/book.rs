//! Follows the logbook line by line, and checks that each start is allowed.

use serde_json::{Value, json};

use super::job::{Job, KINDS, Key, Run, State};
use super::rules::{FAST_US, Limit, Rate, Rules};
use super::ticks::{TICK, Ticks};

/// `Err` has the rule that was broken.
pub type Checked = Result<(), String>;

pub fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(otherwise()) }
}

/// All that the test knows of a world.
pub struct Book {
    pub runners: u64,
    /// Of each runner.
    pub slots: u64,
    /// Of each kind.
    pub rules: Vec<Rules>,
    pub paused: Vec<&'static str>,
    pub jobs: Vec<Job>,
    pub ticks: Option<Ticks>,
    pub step: usize,
    /// The job of each start so far.
    pub starts: Vec<usize>,
    /// The last rest: the number of starts before it, and its time in microseconds since 1970.
    pub rested: (usize, u64),
}

impl Book {
    /// Takes in one line of the logbook.
    pub fn read(&mut self, line: &str) -> Checked {
        let words: Vec<&str> = line.splitn(5, ' ').collect();
        let (run, at_us) = (words[1], words[2].parse().expect("a time"));
        let id = run.rsplit_once('~').expect("an id and a time").0;
        if let Some(ticks) = &mut self.ticks {
            if words[0] == "start" && words[4].starts_with(TICK) {
                return ticks.start(run, id, at_us);
            }
            if let Some(tick) = ticks.runs.iter_mut().find(|tick| tick.run == run) {
                tick.end_us = Some(at_us);
                return Ok(());
            }
        }
        if words[0] == "end" {
            return self.end(run, at_us);
        }
        let payload: Value =
            serde_json::from_str(words[4]).map_err(|_| format!("no JSON in: {line}"))?;
        let name = payload["name"].as_str().unwrap_or(id);
        let n = self
            .jobs
            .iter()
            .position(|job| job.name == name)
            .ok_or(format!("unknown job: {line}"))?;
        self.may_start(n, words[3].parse().expect("an attempt"), &payload, at_us)?;
        self.start(n, run);
        Ok(())
    }

    fn start(&mut self, n: usize, run: &str) {
        let job = &mut self.jobs[n];
        let rules = &self.rules[job.kind];
        job.state = State::Running(Run {
            name: run.to_owned(),
            is_held: job.does("waits"),
            counts_for_kind: rules.kind.concurrency.is_some(),
            counts_for_key: rules.key.concurrency.is_some(),
            holds: rules.holds,
        });
        job.attempts += 1;
        job.has_key = matches!(job.key, Key::Ordering(_));
        (job.last_start, job.expires_us, job.may_be_gone) = (self.starts.len(), None, false);
        self.starts.push(n);
    }

    fn end(&mut self, run: &str, at_us: u64) -> Checked {
        let job = self
            .jobs
            .iter_mut()
            .find(|job| job.run().is_some_and(|its| its.name == run));
        let job = job.ok_or(format!(
            "every job ends once: {run} ended, but was not running"
        ))?;
        if job.does("fails") && job.attempts == 1 {
            job.state = State::Waiting;
            // After a run that outlasts the deadline, no claim is in time.
            job.expires_us = job
                .deadline_us
                .map(|deadline| if deadline < at_us { 0 } else { deadline });
        } else if job.does("dies") {
            let keeps_key = job.has_key && job.run().is_some_and(|run| run.holds);
            job.end("dead");
            job.has_key = keeps_key;
            self.note_unspared();
        } else {
            job.end("completed");
        }
        Ok(())
    }

    fn may_start(&mut self, n: usize, attempt: u32, payload: &Value, at_us: u64) -> Checked {
        let job = &self.jobs[n];
        let Job {
            name,
            state,
            attempts,
            ..
        } = job;
        ensure(job.waits() && attempt == attempts + 1, || {
            format!(
                "every job ends once: {name} began attempt {attempt}, but was {state:?} after {attempts}"
            )
        })?;
        ensure(!job.is_parked(), || {
            format!("{name} started before its due time")
        })?;
        ensure(!self.paused.contains(&job.queue), || {
            format!("{name} started in a paused queue")
        })?;
        let has_expired = job
            .expires_us
            .is_some_and(|deadline| deadline < self.rested.1);
        ensure(!has_expired, || {
            format!("{name} started after it had expired")
        })?;
        self.is_within_limits(job, at_us)?;
        if let Some(earlier) = self.jobs.iter().find(|other| other.is_followed_by(job)) {
            return Err(format!(
                "order broken: {name} overtook {} of its id",
                earlier.name
            ));
        }
        if let Key::AfterBatch(batch) = job.key.clone() {
            return self.is_after(n, &batch, payload);
        }
        ensure(*payload == job.payload, || {
            format!("{name} got {payload}, not {}", job.payload)
        })?;
        if matches!(job.key, Key::Ordering(_)) && !job.has_key {
            self.is_next_of_key(n)
        } else {
            Ok(())
        }
    }

    fn is_within_limits(&self, job: &Job, at_us: u64) -> Checked {
        let rules = &self.rules[job.kind];
        let of_kind = |other: &Job| other.kind == job.kind;
        let is_room = rules
            .each_runner
            .is_none_or(|most| self.running(of_kind) < most * self.runners);
        ensure(is_room, || {
            format!(
                "limit exceeded: {} ran beyond the concurrency of runners",
                job.name
            )
        })?;
        let check =
            |what: &str, limit: Limit, shares: &dyn Fn(&Job) -> bool, counts: fn(&Run) -> bool| {
                let running =
                    self.running(|other| shares(other) && other.run().is_some_and(counts));
                let is_in_rate = match limit.rate {
                    Rate::None => true,
                    Rate::Slow { burst } => self.started_since(0, shares) < burst,
                    // All these jobs were claimed after the last rest, and before this start.
                    Rate::Fast { burst } => {
                        let earned = at_us.saturating_sub(self.rested.1).div_ceil(FAST_US);
                        self.started_since(self.rested.0, shares) < burst + earned
                    }
                };
                ensure(
                    is_in_rate && limit.concurrency.is_none_or(|most| running < most),
                    || {
                        format!(
                            "limit exceeded: {} started beside {running} of {what} under {limit:?}",
                            job.name
                        )
                    },
                )
            };
        check(KINDS[job.kind], rules.kind, &of_kind, |run| {
            run.counts_for_kind
        })?;
        let Key::Limit(key) = &job.key else {
            return Ok(());
        };
        check(key, rules.key, &|other| job.shares_key_with(other), |run| {
            run.counts_for_key
        })
    }

    fn is_next_of_key(&mut self, n: usize) -> Checked {
        let job = self.jobs[n].clone();
        for other in self
            .jobs
            .iter_mut()
            .filter(|other| job.shares_key_with(other))
        {
            let goes_first = other.has_key || other.is_in_line() && other.place < job.place;
            ensure(!goes_first || other.end_unseen(), || {
                format!(
                    "order broken: {} started while {} was {:?}",
                    job.name, other.name, other.state
                )
            })?;
        }
        Ok(())
    }

    fn is_after(&mut self, n: usize, batch: &str, payload: &Value) -> Checked {
        let (name, was_requeued) = (self.jobs[n].name.clone(), self.jobs[n].first_end.is_some());
        let mut ends = Vec::new();
        for member in self
            .jobs
            .iter_mut()
            .filter(|job| job.batch.as_deref() == Some(batch))
        {
            ensure(member.first_end.is_some() || member.end_unseen(), || {
                format!(
                    "order broken: {name} started before {} of its batch had ended",
                    member.name
                )
            })?;
            ends.extend(member.first_end);
        }
        let count = |how| ends.iter().filter(|end| **end == how).count();
        let (completed, dead, cancelled) = (count("completed"), count("dead"), count("cancelled"));
        let numbers = json!({
            "batch": batch, "jobs": ends.len(), "completed": completed, "dead": dead, "cancelled": cancelled
        });
        ensure(was_requeued || *payload == numbers, || {
            format!("{name} got {payload}, not {numbers}")
        })
    }

    /// A finished job that is requeued rejoins its batch, if that is open and counts a job in its state.
    pub fn rejoin_batch(&mut self, n: usize) {
        let Job {
            batch: Some(batch),
            state: State::Ended(how),
            ..
        } = self.jobs[n].clone()
        else {
            return;
        };
        let is_last = |job: &Job| job.key == Key::AfterBatch(batch.clone());
        let is_open = self.started_since(0, is_last) == 0
            && self.jobs.iter().any(|job| is_last(job) && job.waits());
        let is_counted =
            |job: &Job| job.batch.as_ref() == Some(&batch) && job.first_end == Some(how);
        if let Some(counted) = self.jobs.iter().position(is_counted).filter(|_| is_open) {
            self.jobs[counted].first_end = self.jobs[n].first_end;
            self.jobs[n].first_end = None;
        }
    }

    /// How many of these jobs run.
    pub fn running(&self, which: impl Fn(&Job) -> bool) -> u64 {
        self.jobs
            .iter()
            .filter(|job| job.run().is_some() && which(job))
            .count() as u64
    }

    /// How often these jobs have started, from the start with this number on.
    pub fn started_since(&self, first: usize, which: impl Fn(&Job) -> bool) -> u64 {
        self.starts[first..]
            .iter()
            .filter(|n| which(&self.jobs[**n]))
            .count() as u64
    }
}
