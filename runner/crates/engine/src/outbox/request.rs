//! What a row of an outbox table asks for. No IO.

use std::time::Duration;

use hourhand_admin::json::job_in::{self, Target};
use hourhand_core::clock::{self, Monotonic, monotonic};
use hourhand_core::hex;
use hourhand_core::job::hidden::META_OUTBOX_AFTER;
use hourhand_core::job::reserved::{
    self, META_AT_LATEST, META_DEADLINE, META_EXPIRES, META_OUTBOX_ROW,
};
use hourhand_core::job::{AGE_MS_MAX, Due, Job, JobView, Key, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::HistoryEvent;
use hourhand_sandbox::grants::kind_covers;
use hourhand_sql::outbox::{Outbox, Row};
use sha2::{Digest, Sha256};

/// How a row is named in the history of a job, before the name of its database.
const SOURCE: &str = "outbox:";
/// The longest `job`, in bytes. The largest payload fits in base64, with the largest metadata.
pub(super) const ROW_BYTES_MAX: usize = 2 << 20;
/// No call of a store makes a cancelled job. So a job that its own batch cancels or replaces is first enqueued with at least
/// this delay, in milliseconds.
const DOOMED_DELAY_MS: u64 = 60_000;
/// How much newer than a row an event of a job must seem to count as newer, in milliseconds. A table may have the start of
/// the transaction in `created_at`, or whole seconds.
pub(super) const NEWER_BY_MS: u64 = 2_000;

/// A valid row.
pub(super) struct Request {
    pub(super) origin: Origin,
    /// The id of its job.
    pub(super) id: JobId,
    pub(super) action: Action,
    /// When it was inserted, on the database's clock.
    inserted_ms: u64,
    /// The same, but not before any earlier row. They differ if `created_at` is the start of the transaction.
    in_turn_ms: u64,
    pub(super) was_sent: bool,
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
    pub(super) created_ms: u64,
}

impl Origin {
    /// The row that has made a job.
    pub(super) fn of(job: &Job) -> Option<Self> {
        Self::read(job, META_OUTBOX_ROW)
    }

    /// The last row that has made a job with the id of this job. It differs if the job's own row has committed late.
    pub(super) fn last_of(job: &Job) -> Option<Self> {
        Self::read(job, META_OUTBOX_AFTER).or_else(|| Self::of(job))
    }

    fn read(job: &Job, key: &str) -> Option<Self> {
        let (seq, created_ms) = reserved::value(&job.meta, key)?.split_once('/')?;
        Some(Self {
            seq: seq.parse().ok()?,
            created_ms: created_ms.parse().ok()?,
        })
    }

    /// The pair for a job's metadata.
    pub(super) fn under(self, key: &str) -> (String, String) {
        (key.to_owned(), format!("{}/{}", self.seq, self.created_ms))
    }

    /// Whether it is that row or a later one.
    pub(super) fn is_from(self, row: Self) -> bool {
        self.seq >= row.seq && self.created_ms >= row.created_ms
    }
}

impl Request {
    /// # Errors
    /// Why the row is refused.
    pub(super) fn read(
        row: &Row,
        in_turn_ms: u64,
        database: &Name,
        rules: &Outbox,
    ) -> Result<Self, String> {
        if row.is_cut {
            return Err(format!(
                "job: expected at most {ROW_BYTES_MAX} bytes (2 MiB), got more"
            ));
        }
        let (origin, age) = (
            Origin {
                seq: row.seq,
                created_ms: row.created_ms,
            },
            (row.age(), monotonic()),
        );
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
                job.meta.push(origin.under(META_OUTBOX_ROW));
                job.validate()?;
                (id, Action::Enqueue(Box::new(job), is_named))
            }
            "cancel" => target().map(|target| (target.id.clone(), Action::Cancel(target)))?,
            "reschedule" => {
                let target = target()?;
                let due = target
                    .due
                    .ok_or("delay: expected delay or at for a reschedule, got neither")?;
                (target.id.clone(), Action::Reschedule(target, due))
            }
            other => {
                return Err(format!(
                    "action: expected enqueue, cancel or reschedule, got {other:?}"
                ));
            }
        };
        Ok(Self {
            origin,
            id,
            action,
            inserted_ms: row.inserted_ms(),
            in_turn_ms,
            was_sent: row.was_sent,
            age,
        })
    }

    /// A due time on the store's clock. `offset_ms` turns a time of the database into one of the store.
    pub(super) fn due_ms(&self, due: Due, offset_ms: i64) -> u64 {
        match due {
            Due::NOW => self.in_turn_ms.saturating_add_signed(offset_ms),
            Due::In(ms) => self.inserted_ms.saturating_add_signed(offset_ms) + ms,
            Due::At(ms) => ms,
        }
    }

    pub(super) fn age_ms(&self) -> u64 {
        (self.age.0 + self.age.1.elapsed()).as_millis() as u64
    }

    /// The new due time of a job, for a call of the store that is made now.
    pub(super) fn due_now(&self, due: Due, view: &JobView, offset_ms: i64) -> Due {
        match (due, self.age_ms()) {
            (Due::In(ms), age_ms) if ms > age_ms && !is_ordered(view.job.key()) => {
                Due::In(ms - age_ms)
            }
            (Due::NOW, _) => Due::At(self.due_ms(due, offset_ms).min(view.due_ms)),
            _ => Due::At(self.due_ms(due, offset_ms)),
        }
    }

    /// The same for a new job. `decider` is the later row of the batch that decides when it starts.
    pub(super) fn job_now(&self, job: &NewJob, offset_ms: i64, decider: Option<&Self>) -> NewJob {
        let (mut job, age_ms) = (job.clone(), self.age_ms());
        job.age_ms = age_ms.min(AGE_MS_MAX);
        let excess_ms = age_ms - job.age_ms;
        for (_, text) in job
            .meta
            .iter_mut()
            .filter(|(key, _)| key == META_EXPIRES || key == META_DEADLINE)
        {
            if let Ok(ms) = text.parse::<u64>() {
                *text = ms.saturating_sub(excess_ms).max(1).to_string();
            }
        }
        if decider.is_some_and(|later| !matches!(later.action, Action::Enqueue(..))) {
            // Its bound would let the job start before that row.
            job.meta.retain(|(key, _)| key != META_AT_LATEST);
        }
        let at = |request: &Self, due| request.due_ms(due, offset_ms);
        job.due = match (decider, job.due) {
            (
                Some(
                    later @ Self {
                        action: Action::Reschedule(_, Due::NOW),
                        ..
                    },
                ),
                due,
            ) => Due::At(at(later, Due::NOW).min(at(self, due))),
            (
                Some(
                    later @ Self {
                        action: Action::Reschedule(_, due),
                        ..
                    },
                ),
                _,
            ) => Due::At(at(later, *due)),
            (Some(_), due) if at(self, due) < at(self, Due::In(age_ms + DOOMED_DELAY_MS)) => {
                Due::In(job.age_ms + DOOMED_DELAY_MS)
            }
            (_, Due::In(ms)) if !is_ordered(job.key()) => Due::In(ms.saturating_sub(excess_ms)),
            (_, due) => Due::At(at(self, due)),
        };
        job
    }

    /// Who has rescheduled a job, in its history.
    pub(super) fn by(&self, database: &Name) -> String {
        format!("{} row {}", source(database), self.origin.seq)
    }

    /// Whether this row was the last to reschedule the job. To do it again would cut short the pause before a retry.
    pub(super) fn has_moved(&self, view: &JobView, database: &Name) -> bool {
        let last = view
            .history
            .iter()
            .rfind(|event| event.event == "rescheduled");
        last.and_then(|event| event.message.as_deref()?.strip_prefix("by "))
            .is_some_and(|by| by == self.by(database))
    }

    /// Whether this row's `job` would change that of a later row which is still to start. Rows apply in insert order.
    pub(super) fn is_superseded_by(&self, job: &NewJob, view: &JobView, offset_ms: i64) -> bool {
        let now_ms = self.due_ms(Due::In(self.age_ms()), offset_ms);
        matches!(
            job.on_conflict,
            OnConflict::Replace | OnConflict::Reschedule
        ) && Origin::of(&view.job).is_some_and(|row| row.is_from(self.origin))
            && view.job.kind == job.kind
            && view.started_us.is_none()
            && !view.state.is_finished()
            && view
                .job
                .start_by_ms(view.due_ms, true)
                .is_none_or(|ms| ms >= now_ms)
    }

    /// Whether the job was enqueued, or retried by an operator, after this row was inserted. A cancel or a reschedule then doesn't
    /// mean it, however late or often it is sent. Nor does a reschedule undo a later `job reschedule`, or one over HTTP.
    pub(super) fn is_older_than(&self, view: &JobView, offset_ms: i64) -> bool {
        let is_later = |ms: u64| ms > self.due_ms(Due::In(NEWER_BY_MS), offset_ms);
        let overrules = |event: &&HistoryEvent| match (&*event.event, &self.action) {
            ("requeued", _) => true,
            ("rescheduled", Action::Reschedule(..)) => event
                .message
                .as_ref()
                .is_some_and(|by| !by.trim_start_matches("by ").starts_with(SOURCE)),
            _ => false,
        };
        Origin::of(&view.job).map_or_else(
            || is_later(view.job.enqueued_ms),
            |row| row.is_from(self.origin),
        ) || view
            .history
            .iter()
            .filter(overrules)
            .any(|event| is_later(event.at_us / 1_000))
    }
}

/// The jobs of such a key run by their due times. Those of delays would vary with the time that each call takes.
pub(super) fn is_ordered(key: Option<Key<'_>>) -> bool {
    matches!(key, Some(Key::Ordering(_)))
}

/// Who has enqueued or changed a job, in its history.
pub(super) fn source(database: &Name) -> String {
    format!("{SOURCE}{database}")
}

/// The id for a row without one.
fn id_of(row: &Row) -> Result<JobId, String> {
    let hash = Sha256::new()
        .chain_update(row.created_ms.to_le_bytes())
        .chain_update(&row.job)
        .finalize();
    let digits = hex::encode(&hash[..6]);
    JobId::new(&format!("row-{}-{digits}", row.seq)).map_err(|error| error.to_string())
}

/// Checks that the setting `outbox` lists a kind and a queue.
pub(super) fn check(
    rules: &Outbox,
    kind: Option<&Name>,
    queue: Option<&Name>,
) -> Result<(), String> {
    for (key, listed, name) in [
        ("kind", &rules.kinds, kind),
        ("queue", &rules.queues, queue),
    ] {
        if let Some(name) = name.filter(|name| {
            !listed
                .iter()
                .any(|pattern| kind_covers(pattern, name.as_str()))
        }) {
            let listed = listed.join(", ");
            return Err(format!(
                "{key}: got {name}: add it to outbox.{key}s in hourhand.toml; expected one of {listed}"
            ));
        }
    }
    Ok(())
}
