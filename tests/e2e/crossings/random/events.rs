//! The steps that meet a job again: debounced events, `replace`, and a retry after the deadline.

use hourhand_core::clock::wall_us;
use serde_json::{Value, json};

use super::book::ensure;
use super::enqueues::{Drawn, PASSED, line_of};
use super::job::{Job, KINDS, Key, PARKED_MS, State};
use super::world::World;

impl World {
    /// Enqueues one job, and checks what became of it.
    fn expect(&mut self, drawn: &Drawn, result: &str) {
        self.write(std::slice::from_ref(drawn));
        let answer = self.ok(&["enqueue", "--ndjson", "jobs.ndjson", "--json"]);
        let counts: Value = serde_json::from_str(&answer).expect("JSON");
        self.must(ensure(counts[result] == 1, || {
            format!("{} was not {result}: {answer}", drawn.0.id)
        }));
    }

    pub fn debounce(&mut self) {
        let delay_ms = if self.rng.percent(40) {
            PARKED_MS
        } else {
            self.draw_delay_ms()
        };
        let does = if self.rng.percent(40) { "waits" } else { "" };
        let (job, _) = self.draw_job(does, delay_ms);
        self.send_event(job);
    }

    /// Events while the job of an earlier one runs, and will fail.
    pub fn debounce_during_a_run(&mut self) {
        let (first, _) = self.draw_job("waits fails", 0);
        let kind = first.kind;
        self.send_event(first);
        for _ in 0..self.rng.in_range(1..=2) {
            let next =
                std::iter::repeat_with(|| self.draw_job("", 0).0).find(|job| job.kind == kind);
            self.send_event(next.expect("a job of this kind"));
        }
    }

    /// Notes whom a new job follows, and keeps its place in an ordering key predictable.
    fn follow(&self, job: &mut Job) {
        // The store finds earlier jobs through the record of the last one.
        let Some(last) = self
            .book
            .jobs
            .iter()
            .rfind(|old| old.id == job.id)
            .filter(|old| old.state != State::Gone)
        else {
            return;
        };
        if last.waits() && !last.follows.is_empty() {
            // Without a delay, a postponed job would keep its unknown due time.
            job.place.delay_ms = job.place.delay_ms.max(40);
        }
        let has_started = last.is_open() && last.attempts > 0;
        let earlier = self.book.jobs.iter().find(|old| old.is_followed_by(last));
        let Some(earlier) = earlier.or(has_started.then_some(last)) else {
            return;
        };
        job.follows.push(earlier.name.clone());
        if matches!(job.key, Key::Ordering(_)) {
            (job.key, job.gets_key) = (earlier.key.clone(), earlier.gets_key);
            job.payload["customer"] = earlier.payload["customer"].clone();
        }
    }

    /// An event replaces or reschedules the job of its id, unless that job has started or expired.
    fn send_event(&mut self, mut job: Job) {
        let how = if self.rng.percent(50) {
            "replace"
        } else {
            "reschedule"
        };
        (job.id, job.queue) = (format!("event-{}", KINDS[job.kind]), self.queues[0]);
        let is_holder = |old: &Job| {
            old.id == job.id && old.waits() && old.attempts == 0 && old.expires_us.is_none()
        };
        let holder = self.book.jobs.iter().position(is_holder);
        self.follow(&mut job);
        let holder_key = holder.map(|n| self.book.jobs[n].key.clone());
        if let Some(key @ Key::Ordering(_)) = holder_key
            && (job.key == Key::None || job.gets_key)
        {
            // A replaced job keeps its ordering key.
            job.order_by(key);
        }
        let mut text = line_of(&job);
        // The other rules would supersede the job that it is to follow.
        let rule = if holder.is_none() && !job.follows.is_empty() {
            "keep"
        } else {
            how
        };
        (text["id_until"], text["on_conflict"]) = (json!("started"), json!(rule));
        // Only its record shows that a job has expired whose id another one has.
        let may_expire = holder.is_none()
            && job.place.delay_ms == 0
            && self.book.rules[job.kind].retention.is_none();
        if self.mixes_all && may_expire && self.rng.percent(20) {
            text["deadline"] = json!(PASSED);
        }
        let Some(old) = holder.map(|n| &mut self.book.jobs[n]) else {
            self.expect(&(job.clone(), text.clone()), "created");
            return self.enqueued(vec![(job, text)]);
        };
        old.move_to(job.place.step, job.place.delay_ms);
        if how == "reschedule" {
            self.expect(&(job, text), "rescheduled");
            return self.rest();
        }
        job.place = old.place;
        old.remove();
        self.expect(&(job.clone(), text.clone()), "replaced");
        self.enqueued(vec![(job, text)]);
    }

    /// Replaces a waiting job, and repeats its key but not its batch. The job keeps both.
    pub fn replace(&mut self) {
        let fits = |job: &Job| {
            job.waits() && !job.is_debounced() && !matches!(job.key, Key::AfterBatch(_))
        };
        let (any, holder) = (self.pick(fits), self.pick(|job| fits(job) && job.has_key));
        let Some(n) = holder.or(any) else { return };
        let delay_ms = [0, 40, PARKED_MS][self.rng.below(3) as usize];
        let job = &mut self.book.jobs[n];
        job.move_to(self.book.step, delay_ms);
        (job.attempts, job.payload["replaced"]) = (0, json!(self.book.step));
        let mut drawn = (job.clone(), line_of(job));
        drawn.1["on_conflict"] = json!("replace");
        self.expect(&drawn, "replaced");
        self.rest();
    }

    /// The first job of a key and a batch fails, and is replaced before its retry. Sometimes a purge follows.
    pub fn replace_before_a_retry(&mut self) {
        let (queue, key) = (
            self.draw_queue(),
            Key::Ordering(format!("r{}", self.book.step)),
        );
        let drawn = ["waits fails", "", ""].map(|does| {
            let (mut job, _) = self.draw_job(does, 0);
            job.queue = queue;
            job.order_by(key.clone());
            let text = line_of(&job);
            (job, text)
        });
        let first = self.book.jobs.len();
        self.enqueue_as_batch(drawn.into());
        self.set_paused(queue, true);
        self.let_end(&[first]);
        self.rest();
        self.replace();
        self.resume();
        if self.rng.percent(40) {
            self.purge_queue(queue);
        }
    }

    /// A first attempt fails after the job's deadline. On a slow machine, the job expires before it.
    pub fn fail_after_the_deadline(&mut self) {
        let ((job, mut text), n) = (self.draw_job("waits fails", 0), self.book.jobs.len());
        text["deadline"] = json!("200ms");
        self.enqueue(vec![(job, text)]);
        self.until(|world| {
            ensure(world.book.jobs[n].deadline_us < Some(wall_us()), || {
                "the clock stands".to_owned()
            })
        });
        self.let_end(&[n]);
        self.rest();
    }
}
