//! The steps that enqueue: files of jobs, batches and the spool.

use std::fs;
use std::net::TcpListener;

use hourhand_core::clock::wall_us;
use serde_json::{Value, json};

use super::job::{Job, KINDS, Key, PARKED_MS, PRIORITIES, Place, State};
use super::world::World;

/// A job, and its line in a file.
pub type Drawn = (Job, Value);

/// A deadline that has passed before the enqueue.
pub const PASSED: &str = "2020-01-01T00:00:00Z";

/// The line of a job, without its batch and its deadline.
pub fn line_of(job: &Job) -> Value {
    let mut text = json!({
        "kind": KINDS[job.kind], "queue": job.queue, "id": job.id, "priority": PRIORITIES[job.priority],
        "delay": format!("{}ms", job.place.delay_ms), "payload": job.payload,
    });
    match &job.key {
        Key::Ordering(key) => text["ordering_key"] = json!(key),
        Key::Limit(key) if !job.gets_key => text["limit_key"] = json!(key),
        _ => {}
    }
    text
}

/// No later than this, an `expires_in` or a `deadline` of a job that the store has got is over.
fn over_us(setting: &Value) -> Option<u64> {
    Some(match setting.as_str()? {
        PASSED => 0,
        text => {
            wall_us()
                + (text
                    .trim_end_matches("ms")
                    .parse::<u64>()
                    .expect("a number")
                    + 1)
                    * 1_000
        }
    })
}

impl World {
    /// No delay, a short one, or one that doesn't end.
    pub fn draw_delay_ms(&mut self) -> u64 {
        [40, PARKED_MS]
            .get(self.rng.below(14) as usize)
            .copied()
            .unwrap_or(0)
    }

    /// `does` is for the handler.
    pub fn draw_job(&mut self, does: &str, delay_ms: u64) -> Drawn {
        self.drawn += 1;
        let (line, rng) = (self.drawn, &mut self.rng);
        let name = format!("j{line}");
        let kind = rng.below(self.book.rules.len() as u64) as usize;
        let queue = self.queues[rng.below(self.queues.len() as u64) as usize];
        let priority = if rng.percent(20) {
            rng.below(3) as usize
        } else {
            1
        };
        let customer = rng.percent(75).then(|| format!("c{}", rng.below(2)));
        let payload = json!({ "name": name, "customer": customer, "does": does });
        let (mut key, mut gets_key) = (Key::None, false);
        match rng.below(10) {
            0..=3 => key = Key::Ordering(format!("o{}", rng.below(3))),
            4..=5 => key = Key::Limit(format!("c{}", rng.below(2))),
            _ if self.book.rules[kind].from => {
                (key, gets_key) = (customer.map_or(key, Key::Limit), true)
            }
            _ => {}
        }
        let mut job = Job {
            id: name.clone(),
            name,
            listed_as: None,
            queue,
            kind,
            priority,
            key,
            gets_key,
            batch: None,
            payload,
            place: Place {
                step: self.book.step,
                delay_ms,
                line,
            },
            state: State::Waiting,
            attempts: 0,
            first_end: None,
            last_start: 0,
            has_key: false,
            expires_us: None,
            deadline_us: None,
            follows: Vec::new(),
            may_be_gone: false,
        };
        if matches!(job.key, Key::Ordering(_)) {
            job.order_by(job.key.clone());
        }
        let text = line_of(&job);
        (job, text)
    }

    /// Jobs that wait, fail, die and expire by chance.
    fn draw_jobs(&mut self, count: u64) -> Vec<Drawn> {
        let draw = |_| {
            let chances = [("waits", 40), ("fails", 12), ("dies", 15)];
            let does: Vec<&str> = chances
                .iter()
                .filter(|(_, share)| self.rng.percent(*share))
                .map(|c| c.0)
                .collect();
            let delay_ms = self.draw_delay_ms();
            let (job, mut text) = self.draw_job(&does.join(" "), delay_ms);
            if self.rng.percent(20) && delay_ms == 0 {
                text["expires_in"] = json!(if self.rng.percent(70) { "1ms" } else { "100ms" });
            }
            if self.mixes_all && delay_ms == 0 && !job.does("dies") && self.rng.percent(25) {
                text["deadline"] =
                    json!([PASSED, "1ms", "100ms", "400ms"][self.rng.below(4) as usize]);
            }
            (job, text)
        };
        (0..count).map(draw).collect()
    }

    /// Writes the file `jobs.ndjson`.
    pub fn write(&mut self, drawn: &[Drawn]) {
        let lines: Vec<String> = drawn.iter().map(|(_, text)| text.to_string()).collect();
        fs::write(self.here.dir.path().join("jobs.ndjson"), lines.join("\n")).expect("a file");
        self.note(format!("  {}", lines.join("\n  ")));
    }

    /// Adds jobs that the store has got just now, and waits for what follows.
    pub fn enqueued(&mut self, drawn: Vec<Drawn>) {
        for (mut job, text) in drawn {
            job.deadline_us = over_us(&text["deadline"]);
            job.expires_us = over_us(&text["expires_in"])
                .into_iter()
                .chain(job.deadline_us)
                .min();
            self.book.jobs.push(job);
        }
        self.rest();
    }

    pub fn enqueue(&mut self, drawn: Vec<Drawn>) {
        self.write(&drawn);
        if self.rng.percent(30) {
            // The new jobs meet claims and outcomes on their way.
            self.let_some_end();
        }
        self.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
        self.enqueued(drawn);
    }

    pub fn enqueue_file(&mut self) {
        let count = self.rng.in_range(1..=9);
        let drawn = self.draw_jobs(count);
        self.enqueue(drawn);
    }

    pub fn enqueue_batch(&mut self) {
        let count = self.rng.in_range(1..=4);
        let drawn = self.draw_jobs(count);
        self.enqueue_as_batch(drawn);
    }

    /// Adds one or two last jobs.
    pub fn enqueue_as_batch(&mut self, mut drawn: Vec<Drawn>) {
        let batch = format!("b{}", self.book.step);
        for (job, text) in &mut drawn {
            (job.batch, text["batch"]) = (Some(batch.clone()), json!(batch));
        }
        for _ in 0..self.rng.in_range(1..=2) {
            let (job, _) = self.draw_job("", 0);
            let text = json!({
                "kind": KINDS[job.kind], "queue": job.queue, "id": job.id, "priority": PRIORITIES[job.priority],
                "after_batch": batch,
            });
            drawn.push((
                Job {
                    key: Key::AfterBatch(batch.clone()),
                    gets_key: false,
                    ..job
                },
                text,
            ));
        }
        self.enqueue(drawn);
    }

    /// Jobs go to the spool because an address doesn't answer, and from there to the store. Mostly all have one ordering key.
    pub fn enqueue_through_spool(&mut self) {
        let mut drawn: Vec<Drawn> = (0..16).map(|_| self.draw_job("", 0)).collect();
        if self.rng.percent(70) {
            for (job, text) in &mut drawn {
                job.queue = self.queues[0];
                job.order_by(Key::Ordering("o0".to_owned()));
                *text = line_of(job);
            }
        }
        self.write(&drawn);
        let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = format!("redis://{}", silent.local_addr().expect("its address"));
        self.ok(&[
            "enqueue",
            "--ndjson",
            "jobs.ndjson",
            "--spool",
            "--store",
            &address,
        ]);
        self.ok(&["spool", "drain", "--all"]);
        self.enqueued(drawn);
    }
}
