//! What a row of an outbox table asks for. No IO.

use std::time::Duration;

use hourhand_admin::json::job_in::{self, Target};
use hourhand_client::due_on_arrival;
use hourhand_core::clock::{self, Monotonic, monotonic};
use hourhand_core::hex;
use hourhand_core::job::reserved::{self, META_EXPIRES, META_OUTBOX_ROW};
use hourhand_core::job::{AGE_MS_MAX, Due, Job, JobView, Key, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::HistoryEvent;
use hourhand_sandbox::grants::kind_covers;
use hourhand_sql::outbox::{Outbox, Row};
use sha2::{Digest, Sha256};

/// The longest `job`, in bytes. The largest payload fits in base64, with the largest metadata.
pub(super) const ROW_BYTES_MAX: usize = 2 << 20;
/// A job that a cancel or a reschedule follows is not due before this time has passed, in milliseconds. A job that is due within
/// it counts as due soon.
const PARKED_MS: u64 = 60_000;
/// How much newer than a row an event of a job must seem to count as newer, in milliseconds. A table may have the start of
/// the transaction in `created_at`, or whole seconds.
const NEWER_BY_MS: u64 = 2_000;
/// What the history has of a change by a row.
const BY_A_ROW: &str = "by outbox:";

/// A valid row.
pub(super) struct Request {
    pub(super) origin: Origin,
    /// The id of its job.
    pub(super) id: JobId,
    pub(super) action: Action,
    /// When it was inserted, on the database's clock.
    pub(super) inserted_ms: u64,
    /// Its age, and when it had that.
    age: (Duration, Monotonic),
}

pub(super) enum Action {
    /// With whether the row names the id.
    Enqueue(Box<NewJob>, bool),
    Cancel(Target),
    Reschedule(Target, Due),
}

/// Names a row. A number alone comes again in a table that was emptied or restored. The database's name is no part of it, as an
/// operator may change that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) seq: i64,
    created_ms: u64,
}

impl Request {
    /// # Errors
    /// Why the row is refused.
    pub(super) fn read(row: &Row, database: &Name, rules: &Outbox) -> Result<Self, String> {
        if row.is_cut {
            return Err(format!("job: expected at most {ROW_BYTES_MAX} bytes (2 MiB), got more"));
        }
        let (origin, age) = (Origin { seq: row.seq, created_ms: row.created_ms }, (row.age(), monotonic()));
        let inserted_ms = clock::wall_ms().saturating_sub(age.0.as_millis() as u64);
        let target = || {
            let target = job_in::parse_target(&row.job, inserted_ms)?;
            check(rules, target.kind.as_ref(), target.queue.as_ref()).map(|()| target)
        };
        let (id, action) = match row.action.as_str() {
            "enqueue" => {
                let mut job = job_in::parse(&row.job, inserted_ms, &source(database))?;
                check(rules, Some(&job.kind), Some(&job.queue))?;
                let is_named = job.id.is_some();
                let id = job.id.clone().map_or_else(|| id_of(row), Ok)?;
                job.id = Some(id.clone());
                job.meta.push((META_OUTBOX_ROW.to_owned(), format!("{}/{}", row.seq, row.created_ms)));
                job.validate()?;
                (id, Action::Enqueue(Box::new(job), is_named))
            }
            "cancel" => target().map(|target| (target.id.clone(), Action::Cancel(target)))?,
            "reschedule" => {
                let target = target()?;
                let due = target.due.ok_or("delay: expected delay or at for a reschedule, got neither")?;
                (target.id.clone(), Action::Reschedule(target, due))
            }
            other => {
                return Err(format!("action: expected enqueue, cancel or reschedule, got {other:?}"));
            }
        };
        Ok(Self { origin, id, action, inserted_ms: row.inserted_ms(), age })
    }

    pub(super) fn has_own_id(&self) -> bool {
        !matches!(self.action, Action::Enqueue(_, false))
    }

    /// Whether it gives a job with an id a delay that has nearly or wholly passed.
    pub(super) fn is_due_soon(&self, offset_ms: i64) -> bool {
        match &self.action {
            Action::Enqueue(job, true) => job.due != Due::NOW && self.is_soon(job.due, offset_ms),
            Action::Reschedule(_, due) => self.is_soon(*due, offset_ms),
            Action::Enqueue(_, false) | Action::Cancel(_) => false,
        }
    }

    fn is_soon(&self, due: Due, offset_ms: i64) -> bool {
        self.due_ms(due, offset_ms) < self.due_ms(Due::In(self.age_ms() + PARKED_MS), offset_ms)
    }

    /// A due time on the store's clock. `offset_ms` turns a time of the database into one of the store.
    fn due_ms(&self, due: Due, offset_ms: i64) -> u64 {
        match due {
            Due::In(ms) => self.inserted_ms.saturating_add_signed(offset_ms) + ms,
            Due::At(ms) => ms,
        }
    }

    fn age_ms(&self) -> u64 {
        (self.age.0 + self.age.1.elapsed()).as_millis() as u64
    }

    /// A due time that counts from the insert, for a call of the store that is made now. A job that `is_changed` by a later row
    /// must not start between the two calls.
    pub(super) fn due_now(&self, due: Due, offset_ms: i64, is_changed: bool) -> Due {
        match due {
            _ if is_changed && self.is_soon(due, offset_ms) => Due::In(PARKED_MS),
            Due::In(ms) => Due::In(ms.saturating_sub(self.age_ms())),
            at => at,
        }
    }

    /// The same for a new job.
    pub(super) fn job_now(&self, job: &NewJob, offset_ms: i64, is_changed: bool) -> NewJob {
        let (mut job, age_ms) = (job.clone(), self.age_ms());
        job.age_ms = age_ms.min(AGE_MS_MAX);
        let excess_ms = age_ms - job.age_ms;
        if let Some((_, text)) = job.meta.iter_mut().find(|(key, _)| excess_ms > 0 && key == META_EXPIRES) {
            *text = text.parse::<u64>().map_or(1, |ms| ms.saturating_sub(excess_ms).max(1)).to_string();
        }
        if is_changed && self.is_soon(job.due, offset_ms) {
            return NewJob { due: Due::In(job.age_ms + PARKED_MS), ..job };
        }
        let is_ordered = matches!(job.key(), Some(Key::Ordering(_)));
        // The jobs of a key run by their due times. With an age, those would vary with the time that each call takes.
        job.due = match job.due {
            Due::In(0) if is_ordered => Due::At(0),
            _ if is_ordered => Due::At(self.due_ms(job.due, offset_ms)),
            Due::In(ms) => Due::In(ms.saturating_sub(excess_ms)),
            at => at,
        };
        if is_ordered { due_on_arrival(job) } else { job }
    }

    /// Who has rescheduled a job, in its history.
    pub(super) fn by(&self, database: &Name) -> String {
        format!("{} row {}", source(database), self.origin.seq)
    }

    /// Whether this row was the last to reschedule the job. To do it again would cut short the pause before a retry.
    pub(super) fn has_moved(&self, view: &JobView, database: &Name) -> bool {
        let last = view.history.iter().rfind(|event| event.event == "rescheduled");
        last.and_then(|event| event.message.as_deref()?.strip_prefix("by "))
            .is_some_and(|by| by == self.by(database))
    }

    /// Whether this row or a later one has made the job; `None` if no row has.
    pub(super) fn is_overtaken_by(&self, job: &Job) -> Option<bool> {
        let (seq, created_ms) = reserved::value(&job.meta, META_OUTBOX_ROW)?.split_once('/')?;
        Some(
            seq.parse::<i64>().ok()? >= self.origin.seq
                && created_ms.parse::<u64>().ok()? >= self.origin.created_ms,
        )
    }

    /// Whether the job was enqueued, or retried by an operator, after this row was inserted. A cancel or a reschedule then doesn't
    /// mean it, however late or often it is sent. Nor does a reschedule undo a later `job reschedule`, or one over HTTP.
    pub(super) fn is_older_than(&self, view: &JobView, offset_ms: i64) -> bool {
        let is_later = |ms: u64| ms > self.due_ms(Due::In(NEWER_BY_MS), offset_ms);
        let overrules = |event: &&HistoryEvent| match (&*event.event, &self.action) {
            ("requeued", _) => true,
            ("rescheduled", Action::Reschedule(..)) => {
                event.message.as_ref().is_some_and(|by| !by.starts_with(BY_A_ROW))
            }
            _ => false,
        };
        self.is_overtaken_by(&view.job).unwrap_or_else(|| is_later(view.job.enqueued_ms))
            || view.history.iter().filter(overrules).any(|event| is_later(event.at_us / 1_000))
    }
}

/// Who has enqueued or changed a job, in its history.
pub(super) fn source(database: &Name) -> String {
    format!("outbox:{database}")
}

/// The id for a row without one.
fn id_of(row: &Row) -> Result<JobId, String> {
    let hash = Sha256::new().chain_update(row.created_ms.to_le_bytes()).chain_update(&row.job).finalize();
    let digits = hex::encode(&hash[..6]);
    JobId::new(&format!("row-{}-{digits}", row.seq)).map_err(|error| error.to_string())
}

/// Checks that the setting `outbox` lists a kind and a queue.
pub(super) fn check(rules: &Outbox, kind: Option<&Name>, queue: Option<&Name>) -> Result<(), String> {
    for (key, listed, name) in [("kind", &rules.kinds, kind), ("queue", &rules.queues, queue)] {
        if let Some(name) =
            name.filter(|name| !listed.iter().any(|pattern| kind_covers(pattern, name.as_str())))
        {
            let listed = listed.join(", ");
            return Err(format!(
                "{key}: got {name}: add it to outbox.{key}s in hourhand.toml; expected one of {listed}"
            ));
        }
    }
    Ok(())
}
