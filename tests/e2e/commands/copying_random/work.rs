//! Random work on one store, as programs, runners and operators do it.

use hourhand_core::job::facts::META_DEADLINE;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{
    ConcurrencyKey, DueTime, IdReservation, JobState, MarkChanges, NewJob, OnConflict, Priority,
};
use hourhand_core::names::JobId;
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_handlers::canary::{self, CanariesRecord, Canary, CanaryRamp, CanaryVersions};
use hourhand_store::{
    AttemptDetails, ClaimRequest, EnqueueDisposition, IdRetention, JobAmendment, JobChange, Lane,
    LaneClaimRequest, Retention, SessionId, SettleReply, Settlement, StoredApiToken,
};
use serde_json::json;

use super::contents::{BUCKET, IDS, Job, META_SERIAL, QUEUES, What, name, serial_of};
use super::world::{Step, World};

pub const KEYS: [&str; 2] = ["key-a", "key-b"];
const KIND: &str = "work";
const NO_RECORD: Retention = Retention {
    age_ms: Some(0),
    count: None,
    bytes: None,
};
const HOUR_MS: u64 = 3_600_000;
/// 2090-01-01, so that no job becomes due by itself.
const LATER_MS: u64 = 3_786_912_000_000;
/// 2020-01-01: a due time before the enqueue.
const EARLIER_MS: u64 = 1_577_836_800_000;

impl World {
    /// Takes one step in a store.
    pub async fn work(&mut self, side: usize) {
        let roll = self.rng.below(100);
        let (done, step) = match roll {
            0..24 => (self.enqueue(side).await, Step::Jobs),
            24..30 => (self.add_to_batch(side).await, Step::Jobs),
            30..40 => (self.run(side, QUEUES[0]).await, Step::Run),
            40..45 => (self.run(side, QUEUES[1]).await, Step::Run),
            45..65 => (self.change_job(side).await, Step::Jobs),
            65..74 => (self.change_state(side).await, Step::Things),
            74..81 => (self.change_token(side).await, Step::Things),
            81..88 => (self.change_schedule(side), Step::Both),
            88..96 => (self.change_canary(side).await, Step::Things),
            _ => (self.pause(side).await, Step::Things),
        };
        self.note_step(side, &done, step).await;
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.below(all.len() as u64) as usize]
    }

    fn retention(&mut self) -> Retention {
        if self.rng.percent(60) {
            Retention::FINISHED
        } else {
            NO_RECORD
        }
    }

    /// The jobs of one round have the same due time, so that only their places decide their order.
    fn later_ms(&self) -> u64 {
        LATER_MS + self.round * HOUR_MS
    }

    fn new_job(&mut self, queue: &str) -> NewJob {
        self.serial += 1;
        let due = if self.rng.percent(50) {
            DueTime::NOW
        } else {
            DueTime::At(self.later_ms())
        };
        // No deadline comes during the test.
        let due = if due == DueTime::NOW && self.serial % 7 == 3 {
            DueTime::At(EARLIER_MS + self.serial)
        } else {
            due
        };
        let deadline = (self.serial % 5 == 2).then(|| format!("@{}", LATER_MS + 100 * HOUR_MS));
        NewJob {
            queue: name(queue),
            meta: deadline
                .map(|text| (META_DEADLINE.to_owned(), text))
                .into_iter()
                .collect(),
            due,
            payload: format!("j{}", self.serial).into(),
            ..NewJob::new(name(KIND))
        }
    }

    async fn enqueue(&mut self, side: usize) -> String {
        let store = self.places[side].store.clone();
        if self.rng.percent(45) {
            let key = self.rng.percent(60).then(|| self.pick(&KEYS));
            let queue = if key.is_some() {
                QUEUES[0]
            } else {
                self.pick(&QUEUES)
            };
            let mut jobs: Vec<NewJob> = (0..self.rng.in_range(1..=3))
                .map(|_| self.new_job(queue))
                .collect();
            if let Some(key) = key {
                jobs.iter_mut()
                    .for_each(|job| ConcurrencyKey::Ordering(key).put(&mut job.meta));
            }
            store.enqueue(&jobs).await.expect("an enqueue");
            return "enqueue".to_owned();
        }
        let id = self.pick(&IDS);
        let on_conflict = self.pick(&[
            OnConflict::Keep,
            OnConflict::Replace,
            OnConflict::Replace,
            OnConflict::Reschedule,
        ]);
        let mut job = NewJob {
            id: JobId::new(id).ok(),
            on_conflict,
            ..self.new_job(QUEUES[0])
        };
        if let Some(until) = self.pick(&[
            None,
            None,
            Some(IdReservation::Ended),
            Some(IdReservation::Started),
        ]) {
            job = job.id_until(until);
        }
        if self.rng.percent(20) {
            job = job.with_key(ConcurrencyKey::Ordering(self.pick(&KEYS)));
        }
        let is_as_before = |old: &Job| old.id() == id && job.due == DueTime::At(old.view.due_ms);
        if on_conflict == OnConflict::Reschedule
            && self.places[side].contents.jobs.values().any(is_as_before)
        {
            return "nothing".to_owned();
        }
        let answer = store.enqueue(&[job]).await.expect("an enqueue").remove(0);
        format!(
            "enqueue j{} as {id}, on conflict {}: {:?}",
            self.serial,
            on_conflict.as_str(),
            answer.disposition
        )
    }

    /// Enqueues a job in one store, and then one with the same id in the other store, where it runs.
    pub async fn use_id_in_both(&mut self, first: usize) {
        let id = JobId::new(self.pick(&IDS)).expect("an id");
        for (side, priority) in [(first, Priority::Normal), (1 - first, Priority::High)] {
            let job = NewJob {
                id: Some(id.clone()),
                priority,
                due: DueTime::NOW,
                ..self.new_job(QUEUES[0])
            };
            let job = NewJob {
                on_conflict: OnConflict::Replace,
                ..job
            };
            self.places[side]
                .store
                .enqueue(&[job])
                .await
                .expect("an enqueue");
            self.note_step(side, &format!("enqueue {id}"), Step::Jobs)
                .await;
        }
        let done = self.run(1 - first, QUEUES[0]).await;
        self.note_step(1 - first, &done, Step::Run).await;
    }

    /// Adds jobs and last jobs to a batch, which may be one that has ended.
    async fn add_to_batch(&mut self, side: usize) -> String {
        self.batch += u64::from(self.rng.percent(50));
        let batch = format!("batch-{}", self.batch);
        let mut jobs = Vec::new();
        for _ in 0..self.rng.in_range(1..=3) {
            let (queue, is_due) = (self.pick(&QUEUES), self.rng.percent(70));
            let job = self.new_job(queue).in_batch(&batch);
            jobs.push(NewJob {
                due: if is_due { DueTime::NOW } else { job.due },
                ..job
            });
            self.ledger.note_member(&batch);
        }
        for queue in &QUEUES[..self.pick(&[0, 1, 1, 2])] {
            let job = self.new_job(queue);
            let meta = vec![(META_SERIAL.to_owned(), format!("j{}", self.serial))];
            jobs.push(
                NewJob {
                    meta,
                    due: DueTime::NOW,
                    payload: "".into(),
                    ..job
                }
                .with_key(ConcurrencyKey::AfterBatch(&batch)),
            );
        }
        let answers = self.places[side]
            .store
            .enqueue(&jobs)
            .await
            .expect("an enqueue");
        assert!(
            answers
                .iter()
                .all(|answer| answer.disposition == EnqueueDisposition::Created)
        );
        format!("enqueue in {batch}")
    }

    /// Claims and settles some due jobs, and leaves no session.
    async fn run(&mut self, side: usize, queue: &str) -> String {
        let store = self.places[side].store.clone();
        let session = SessionId(format!("session-{}", self.step).into());
        let lane = Lane {
            queue: name(queue),
            kind: name(KIND),
        };
        let request = ClaimRequest {
            session: session.clone(),
            lanes: vec![LaneClaimRequest::new(lane, 100)],
            lowest_priority: Priority::Low,
            due_max: self.rng.in_range(1..=4) as usize,
            ahead_max: 0,
            // A job that follows another one of its id is postponed beyond the test.
            look_ahead_ms: HOUR_MS,
            suspect: true,
            first_token: 1,
            beat: 0,
        };
        let claimed = store.claim(&request).await.expect("a claim");
        for job in claimed.jobs {
            let (reason, message) = (FailureReason::Error, "no luck".to_owned());
            let outcome = match self.rng.below(10) {
                0..5 => Outcome::Completed { result: None },
                5..7 => Outcome::Dead { reason, message },
                _ => Outcome::Retry {
                    reason,
                    message,
                    delay_ms: self.pick(&[0, 0, 24 * HOUR_MS]),
                },
            };
            if matches!(outcome, Outcome::Completed { .. }) {
                self.places[side].completed.insert(serial_of(&job.job));
            }
            let run = AttemptDetails {
                is_no_start: false,
                started_us: claimed.now_us,
                duration_us: 1,
                lateness_us: 1,
                runner: "host:1".to_owned(),
                handler: "0123456789ab".to_owned(),
                version: None,
                note: None,
                completion: CompletionNote::default(),
                steps_summary: None,
            };
            let remembers = IdRetention::default();
            let settlement = Settlement {
                marks: MarkChanges::default(),
                lease: job.lease,
                lane: job.lane,
                outcome,
                run: Some(run),
                cpu: None,
                retention: self.retention(),
                id_memory: self.pick(&[
                    remembers,
                    remembers,
                    IdRetention {
                        age_ms: 0,
                        ..remembers
                    },
                ]),
                effects: None,
                receipt: job.receipt,
            };
            assert_eq!(
                store.settle(&[settlement]).await.expect("an outcome"),
                [SettleReply::Done]
            );
        }
        store
            .end_session(&session)
            .await
            .expect("the end of a session");
        "run".to_owned()
    }

    async fn change_job(&mut self, side: usize) -> String {
        let (store, waits) = (self.places[side].store.clone(), self.rng.percent(70));
        let jobs = self.places[side].contents.jobs.clone();
        let jobs: Vec<_> = jobs
            .iter()
            .filter(|(_, job)| job.waits() == waits)
            .collect();
        if jobs.is_empty() {
            return "nothing".to_owned();
        }
        let (serial, job) = self.pick(&jobs);
        let change = match (waits, self.rng.below(10)) {
            (_, 0..2) if job.awaited_batch().is_none() => {
                let payload = format!("j{serial} edit {}", self.step).into();
                store
                    .amend(
                        &job.reference(),
                        &JobAmendment {
                            payload: Some(payload),
                            ..JobAmendment::default()
                        },
                        "",
                    )
                    .await
                    .expect("an edit");
                return format!("edit j{serial}");
            }
            (_, 0..5) => JobChange::Delete,
            (false, _) => JobChange::Requeue,
            (true, 5) if job.view.state == JobState::Scheduled && job.view.attempt > 0 => {
                JobChange::Requeue
            }
            (true, 5..7) => JobChange::Cancel(self.retention()),
            (true, 7..9) if job.view.due_ms != self.later_ms() => {
                JobChange::Reschedule(DueTime::At(self.later_ms()))
            }
            (true, _) => JobChange::Reschedule(DueTime::NOW),
        };
        store
            .change(&[job.reference()], change, "")
            .await
            .expect("a change");
        format!("j{serial} is {}", change.done())
    }

    fn has(&self, side: usize, what: What, name: &str) -> bool {
        self.places[side]
            .contents
            .things
            .contains_key(&(what, name.to_owned()))
    }

    async fn change_state(&mut self, side: usize) -> String {
        let (store, key) = (
            self.places[side].store.clone(),
            self.pick(&["entry-a", "entry-b"]),
        );
        match self.pick(&[None, Some(""), Some("value")]) {
            Some(value) => drop(
                store
                    .set_state(&name(BUCKET), key, value.as_bytes())
                    .await
                    .expect("state"),
            ),
            None => drop(store.delete_state(&name(BUCKET), key).await.expect("state")),
        }
        "state".to_owned()
    }

    async fn change_token(&mut self, side: usize) -> String {
        let (store, token) = (
            self.places[side].store.clone(),
            name(self.pick(&["token-a", "token-b"])),
        );
        if !store.revoke_token(&token).await.expect("tokens") || self.rng.percent(35) {
            let hash = format!("{:064}", self.step);
            let record =
                json!({"roles": ["admin"], "sha256": hash, "created_ms": 1, "created_by": "test"})
                    .to_string();
            store
                .add_token(&StoredApiToken {
                    name: token,
                    record,
                })
                .await
                .expect("tokens");
        }
        "token".to_owned()
    }

    /// Uses the command, which changes a schedule together with its job. Each schedule has one time, far ahead.
    fn change_schedule(&mut self, side: usize) -> String {
        let schedule = self.pick(&["schedule-a", "schedule-b"]);
        let (time, payload) = (
            self.pick(&["2091-01-01 00:00", "2092-01-01 00:00"]),
            self.step.to_string(),
        );
        let is_paused = self.places[side]
            .contents
            .slots
            .iter()
            .all(|slot| slot.0 != schedule);
        let args = match self.rng.below(10) {
            0..4 if self.has(side, What::Schedule, schedule) => vec!["cron", "remove", schedule],
            4..7 if self.has(side, What::Schedule, schedule) => {
                vec!["cron", if is_paused { "resume" } else { "pause" }, schedule]
            }
            _ => vec!["cron", "add", schedule, time, "tick", &payload],
        };
        self.here
            .ok(&[&args[..], &["--store", &self.places[side].url()]].concat());
        args.join(" ")
    }

    async fn change_canary(&mut self, side: usize) -> String {
        let (store, kind) = (
            self.places[side].store.clone(),
            name(self.pick(&["canary-a", "canary-b"])),
        );
        let stored = store.canaries().await.expect("canaries");
        let mut canaries = CanariesRecord::parse(&stored.record).expect("canaries");
        let now_ms = hourhand_core::clock::wall_ms();
        match (canaries.kinds.get_mut(&kind), self.rng.below(10)) {
            (Some(canary), 0..4)
                if canary.state == canary::CanaryState::Running && canary.step < 3 =>
            {
                (canary.step, canary.since_ms) = (canary.step + 1, now_ms);
            }
            (Some(canary), 0..7) if canary.state == canary::CanaryState::Running => {
                canary.decide(
                    self.pick(&[canary::CanaryState::Aborted, canary::CanaryState::Promoted]),
                    now_ms,
                    "by hand",
                );
            }
            (Some(canary), 7..9) => {
                let versions = canary.versions.clone();
                canaries.forget(&[kind], &versions);
            }
            _ => {
                let versions =
                    CanaryVersions::from_modules("0".repeat(12), format!("{:012}", self.step));
                let ramp = CanaryRamp {
                    steps: vec![1, 10, 25, 50],
                    dwell_ms: Some(HOUR_MS),
                };
                canaries.begin(
                    &[kind],
                    Canary::new(versions, ramp, now_ms, stored.version + 1),
                    "by hand",
                );
            }
        }
        store
            .change_canaries(stored.version, &canaries.to_json())
            .await
            .expect("canaries")
            .expect("no other writer");
        "canary".to_owned()
    }

    async fn pause(&mut self, side: usize) -> String {
        let (store, queue) = (
            self.places[side].store.clone(),
            self.pick(&[QUEUES[1], "empty"]),
        );
        match self.has(side, What::Pause, queue) {
            true => store.resume(&name(queue)).await.expect("a resume"),
            false => store.pause(&name(queue)).await.expect("a pause"),
        }
        "pause or resume".to_owned()
    }
}
