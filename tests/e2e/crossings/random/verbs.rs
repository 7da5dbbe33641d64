//! The steps of an operator, each by a fresh command. A step that finds no job to work on does nothing.

use serde_json::json;

use super::book::ensure;
use super::job::{Job, Key, Place, State};
use super::rules::Rules;
use super::world::World;
use hourhand_harness::waiting::{PATIENCE, poll};

/// Whether `job retry` takes it. A debounced job is left out, because a newer one may have its id.
pub fn can_run_again(job: &Job) -> bool {
    matches!(job.state, State::Ended(_)) && !job.is_debounced() && job.deadline_us.is_none()
}

impl World {
    /// One of these jobs. Never one that may expire at any moment.
    pub fn pick(&mut self, which: impl Fn(&Job) -> bool) -> Option<usize> {
        let fits = |job: &Job| job.listed_as.is_some() && job.expires_us.is_none() && which(job);
        let all: Vec<usize> = (0..self.book.jobs.len())
            .filter(|n| fits(&self.book.jobs[*n]))
            .collect();
        // One throw in any case, so that the later steps of a seed stay the same.
        let throw = self.rng.below(1 << 32) as usize;
        all.get(throw % all.len().max(1)).copied()
    }

    /// Runs `job VERB ID MORE`. False if retention has dropped the job meanwhile.
    fn command(&mut self, verb: &str, n: usize, more: &[&str]) -> bool {
        let job = self.book.jobs[n].clone();
        let id = job.listed_as.as_deref().expect("a listed job");
        let args = [
            &["job", verb, id][..],
            more,
            &["--queue", job.queue, "--json"],
        ]
        .concat();
        // A job has a lease for the moment in which it gets its key.
        let is_final = |code| code != Some(4) || !job.gets_key || !job.waits();
        let output = poll(PATIENCE, || {
            Some(self.run(&args)).filter(|output| is_final(output.status.code()))
        });
        let is_done = output.is_some_and(|output| {
            output.status.success()
                || String::from_utf8_lossy(&output.stdout).contains(r#""asked""#)
        });
        let may_be_gone = matches!(job.state, State::Ended(_)) && self.book.may_be_dropped(&job);
        self.must(ensure(is_done || may_be_gone, || {
            format!("job {verb} {id} failed: it is {:?}", job.state)
        }));
        if !is_done {
            self.book.jobs[n].remove();
        }
        is_done
    }

    /// Puts a job at the end of its line.
    fn requeued(&mut self, n: usize) {
        self.book.rejoin_batch(n);
        let job = &mut self.book.jobs[n];
        if !job.waits() {
            (job.state, job.attempts) = (State::Waiting, 0);
        }
        job.place = Place {
            step: self.book.step,
            delay_ms: 0,
            ..job.place
        };
    }

    pub fn retry(&mut self, n: usize) {
        if self.command("retry", n, &["--again"]) {
            self.requeued(n);
        }
        self.rest();
    }

    pub fn retry_one(&mut self) {
        let any = self.pick(|job| can_run_again(job) || job.is_parked());
        let holder = self.pick(Job::holds_as_dead);
        if let Some(n) = holder.or(any) {
            self.retry(n);
        }
    }

    pub fn retry_all_dead(&mut self) {
        let jobs = &self.book.jobs;
        let is_dead = |job: &Job| job.state == State::Ended("dead") && job.listed_as.is_some();
        let dead: Vec<usize> = (0..jobs.len()).filter(|n| is_dead(&jobs[*n])).collect();
        // The oldest goes first. That is clear only if the jobs of a key have died in the order of their enqueue.
        let is_swapped =
            |a: &Job, b: &Job| a.place.line < b.place.line && a.last_start > b.last_start;
        let is_unclear = |a: &Job, b: &Job| a.shares_key_with(b) && is_swapped(a, b);
        let mut ordered = dead
            .iter()
            .map(|n| &jobs[*n])
            .filter(|job| matches!(job.key, Key::Ordering(_)));
        if dead.is_empty() || ordered.any(|a| dead.iter().any(|b| is_unclear(a, &jobs[*b]))) {
            return;
        }
        self.ok(&["dead", "retry", "--all"]);
        for n in dead {
            self.book.jobs[n].may_be_gone = self.book.may_be_dropped(&self.book.jobs[n]);
            self.requeued(n);
        }
        self.rest();
    }

    pub fn cancel(&mut self) {
        let runs = self.rng.percent(35);
        let Some(n) = self.pick(|job| {
            if runs {
                job.run().is_some()
            } else {
                job.waits()
            }
        }) else {
            return;
        };
        // The slot of a running job is free before its key is.
        let next = self.book.next_in_lanes();
        self.command("cancel", n, &[]);
        let job = self.book.jobs[n].clone();
        let is_by_id = job.listed_as.as_ref() == Some(&job.id);
        let is_meant =
            |other: &&mut Job| other.name == job.name || is_by_id && other.is_followed_by(&job);
        self.book
            .jobs
            .iter_mut()
            .filter(is_meant)
            .for_each(|job| job.end("cancelled"));
        self.rest_after(&next);
    }

    pub fn delete(&mut self) {
        let finished = self.rng.percent(30);
        let fits = |job: &Job| job.run().is_none() && (finished || job.waits() || job.has_key);
        let Some(n) = self.pick(fits) else { return };
        self.command("delete", n, &[]);
        self.book.jobs[n].remove();
        self.rest();
    }

    pub fn reschedule(&mut self) {
        let delay_ms = self.draw_delay_ms();
        let Some(n) = self.pick(Job::waits) else {
            return;
        };
        self.command("reschedule", n, &["--delay", &format!("{delay_ms}ms")]);
        self.book.jobs[n].move_to(self.book.step, delay_ms);
        self.rest();
    }

    /// Mends the payload of a job, so that it doesn't die. A finished job runs again.
    pub fn edit(&mut self) {
        let can_be_edited = |job: &Job| !matches!(job.key, Key::AfterBatch(_));
        let any = self.pick(|job| can_be_edited(job) && (job.waits() || can_run_again(job)));
        let holder = self.pick(|job| job.has_key && job.run().is_none());
        let Some(n) = holder.or(any) else { return };
        let (mut payload, waits) = (self.book.jobs[n].payload.clone(), self.book.jobs[n].waits());
        payload["does"] = json!(if self.rng.percent(50) {
            "waits"
        } else {
            "nothing"
        });
        let text = payload.to_string();
        let more: &[&str] = if waits {
            &[&text]
        } else {
            &[&text, "--retry", "--again"]
        };
        if self.command("edit", n, more) {
            self.book.jobs[n].payload = payload;
            if !waits {
                self.requeued(n);
            }
        }
        self.rest();
    }

    pub fn set_paused(&mut self, queue: &'static str, is_paused: bool) {
        self.ok(&["queue", if is_paused { "pause" } else { "resume" }, queue]);
        self.book.paused.retain(|paused| *paused != queue);
        self.book.paused.extend(is_paused.then_some(queue));
    }

    pub fn draw_queue(&mut self) -> &'static str {
        self.queues[self.rng.below(self.queues.len() as u64) as usize]
    }

    pub fn pause(&mut self) {
        let queue = self.draw_queue();
        self.set_paused(queue, true);
        self.rest();
    }

    pub fn resume(&mut self) {
        while let Some(queue) = self.book.paused.first() {
            self.set_paused(queue, false);
            self.rest();
        }
    }

    pub fn purge(&mut self) {
        let queue = self.draw_queue();
        self.purge_queue(queue);
        self.resume();
    }

    /// A purge frees keys and ends batches, but starts none of the queue's jobs.
    pub fn purge_queue(&mut self, queue: &str) {
        if self.book.jobs.iter().any(|job| job.queue == queue) {
            self.ok(&["queue", "purge", queue, "--yes"]);
            self.book
                .jobs
                .iter_mut()
                .filter(|job| job.queue == queue && job.waits())
                .for_each(Job::remove);
            self.rest();
        }
    }

    /// Deploys other rules for a kind.
    pub fn change_rules(&mut self, kind: usize, rules: Rules) {
        if rules.text() == self.book.rules[kind].text() {
            return;
        }
        // While two runners have different manifests, each follows its own.
        let must_pause = |queue: &&str| self.book.runners > 1 && !self.book.paused.contains(queue);
        let queues: Vec<&'static str> = self.queues.iter().copied().filter(must_pause).collect();
        queues.iter().for_each(|queue| self.set_paused(queue, true));
        self.redeploy(kind, rules);
        queues
            .iter()
            .for_each(|queue| self.set_paused(queue, false));
        self.rest();
    }

    pub fn change_a_manifest(&mut self) {
        let kind = self.rng.below(self.book.rules.len() as u64) as usize;
        let rules = self.book.rules[kind].changed(&mut self.rng);
        self.change_rules(kind, rules);
    }
}
