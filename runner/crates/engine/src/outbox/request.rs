//! What a row of an outbox table asks for. No IO.

use std::time::Duration;

use hourhand_core::aliases::KindAliases;
use hourhand_core::clock::{self, Monotonic, monotonic};
use hourhand_core::hex;
use hourhand_core::job::facts::{self, META_DEADLINE, META_EXPIRES, META_OUTBOX_ROW};
use hourhand_core::job::{AGE_MS_MAX, ConcurrencyKey, DueTime, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_input::job_in::{self, CancelOrRescheduleTarget};
use hourhand_sandbox::grants::kind_covers;
use hourhand_sql::outbox::{OutboxRow, OutboxSettings};
use hourhand_store::work::outbox_rows::outbox_source;
use sha2::{Digest, Sha256};

use super::clocks::StoreTimestamp;

/// The longest `job`, in bytes. The largest payload fits in base64, with the largest metadata.
pub(super) const ROW_BYTES_MAX: usize = 2 << 20;

/// A valid row.
pub(super) struct ParsedOutboxRow {
    pub(super) row: OutboxRowId,
    /// The id of its job.
    pub(super) id: JobId,
    pub(super) action: RequestedOutboxAction,
    pub(super) send_state: OutboxRowSendState,
    times: OutboxRowTimestamps,
    /// Its age at `read_at`.
    age: Duration,
    read_at: Monotonic,
}

pub(super) enum RequestedOutboxAction {
    Enqueue {
        job: Box<NewJob>,
        has_explicit_id: bool,
    },
    Cancel(CancelOrRescheduleTarget),
    Reschedule(CancelOrRescheduleTarget, DueTime),
}

/// Whether a row was sent before, according to the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutboxRowSendState {
    /// It was never marked as sent. A drainer may have applied it before a crash.
    New,
    /// It was sent, and waits again. The table may have its first result.
    Resent(Option<OutboxRowResult>),
    /// It is a sent cancel or reschedule, which is in the batch only because an earlier row of its id waits.
    Sent(Option<OutboxRowResult>),
}

impl OutboxRowSendState {
    fn from_row(row: &OutboxRow) -> Self {
        match (row.was_sent, row.is_waiting) {
            (false, _) => Self::New,
            (true, true) => Self::Resent(row.result),
            (true, false) => Self::Sent(row.result),
        }
    }

    pub(super) fn first_result(self) -> Option<OutboxRowResult> {
        match self {
            Self::New => None,
            Self::Resent(result) | Self::Sent(result) => result,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct OutboxRowTimestamps {
    pub(super) inserted_at: StoreTimestamp,
    /// Like `inserted_at`, but not before any earlier row. They differ if `created_at` is the start
    /// of the transaction.
    pub(super) ordered_at: StoreTimestamp,
}

impl ParsedOutboxRow {
    /// # Errors
    /// Why the row is refused.
    pub(super) fn parse(
        row: &OutboxRow,
        times: OutboxRowTimestamps,
        database: &Name,
        outbox_settings: &OutboxSettings,
        aliases: &KindAliases,
    ) -> Result<Self, String> {
        if row.is_truncated {
            return Err(format!(
                "job: expected at most {ROW_BYTES_MAX} bytes (2 MiB), got more"
            ));
        }

        let age = row.age();
        let read_at = monotonic();
        let inserted_wall_ms = clock::wall_ms().saturating_sub(age.as_millis() as u64);
        let (id, action) = parse_action(row, inserted_wall_ms, database, outbox_settings, aliases)?;

        Ok(Self {
            row: row.id(),
            id,
            action,
            send_state: OutboxRowSendState::from_row(row),
            times,
            age,
            read_at,
        })
    }

    /// The time that a due time of this row means, on the store's clock.
    pub(super) fn due_ms(&self, due: DueTime) -> u64 {
        match due {
            DueTime::NOW => self.times.ordered_at.as_ms(),
            DueTime::In(delay_ms) => self.times.inserted_at.as_ms() + delay_ms,
            DueTime::At(ms) => ms,
        }
    }

    /// Whether it was never marked as sent.
    pub(super) fn is_new(&self) -> bool {
        self.send_state == OutboxRowSendState::New
    }

    pub(super) fn age_ms(&self) -> u64 {
        (self.age + self.read_at.elapsed()).as_millis() as u64
    }

    /// The job of an enqueue.
    pub(super) fn job(&self) -> Option<&NewJob> {
        match &self.action {
            RequestedOutboxAction::Enqueue { job, .. } => Some(job),
            RequestedOutboxAction::Cancel(_) | RequestedOutboxAction::Reschedule(..) => None,
        }
    }

    /// Whether it is an enqueue whose result depends on how far the job with its id has got.
    pub(super) fn depends_on_holder(&self) -> bool {
        let RequestedOutboxAction::Enqueue {
            job,
            has_explicit_id: true,
        } = &self.action
        else {
            return false;
        };

        let facts = job.facts();
        let frees_id = facts.id_until().is_some()
            || facts.deadline().is_some()
            || facts.expires_in_ms().is_some()
            || facts.after_batch().is_some();
        frees_id || !job.on_conflict.drops_repeats()
    }

    /// The due time of a reschedule, for a call of the store that is made now.
    pub(super) fn due_for_call(&self, due: DueTime, is_ordered: bool) -> DueTime {
        let age_ms = self.age_ms();
        match due {
            DueTime::In(delay_ms) if delay_ms > age_ms && !is_ordered => {
                DueTime::In(delay_ms - age_ms)
            }
            _ => DueTime::At(self.due_ms(due)),
        }
    }

    /// The job of an enqueue, for a call of the store that is made now.
    pub(super) fn job_for_call(&self, job: &NewJob) -> NewJob {
        let mut job = job.clone();
        let age_ms = self.age_ms();
        job.age_ms = age_ms.min(AGE_MS_MAX);

        // The store backdates a job only so far. The rest of its age shortens its durations.
        let excess_ms = age_ms - job.age_ms;
        if excess_ms > 0 {
            let shortened = |ms: u64| ms.saturating_sub(excess_ms).max(1).to_string();
            if let Some(ms) = job.facts().expires_in_ms() {
                facts::set(&mut job.meta, META_EXPIRES, shortened(ms));
            }
            if let Some(DueTime::In(ms)) = job.facts().deadline() {
                facts::set(&mut job.meta, META_DEADLINE, shortened(ms));
            }
        }

        job.due = match job.due {
            DueTime::In(ms) if !is_ordering_key(job.key()) => {
                DueTime::In(ms.saturating_sub(excess_ms))
            }
            due => DueTime::At(self.due_ms(due)),
        };
        job
    }
}

/// `inserted_wall_ms` is on this machine's clock.
fn parse_action(
    row: &OutboxRow,
    inserted_wall_ms: u64,
    database: &Name,
    outbox_settings: &OutboxSettings,
    aliases: &KindAliases,
) -> Result<(JobId, RequestedOutboxAction), String> {
    let parse_target = || {
        let target = job_in::parse_target(&row.job, inserted_wall_ms)?.with_aliases(aliases);
        check_listed(outbox_settings, target.kind.as_ref(), target.queue.as_ref())?;
        Ok::<_, String>(target)
    };

    match row.action.as_str() {
        "enqueue" => {
            let mut job = Box::new(job_in::parse(
                &row.job,
                inserted_wall_ms,
                &outbox_source(database),
            )?);
            aliases.apply_to_job(&mut job);
            check_listed(outbox_settings, Some(&job.kind), Some(&job.queue))?;

            let has_explicit_id = job.id.is_some();
            let id = match &job.id {
                Some(id) => id.clone(),
                None => generate_job_id(row)?,
            };
            job.id = Some(id.clone());
            job.on_conflict = if has_explicit_id {
                job.conflict_rule()
            } else {
                OnConflict::Keep
            };
            job.meta
                .push((META_OUTBOX_ROW.to_owned(), row.id().to_string()));

            job.validate()?;
            Ok((
                id,
                RequestedOutboxAction::Enqueue {
                    job,
                    has_explicit_id,
                },
            ))
        }
        "cancel" => {
            let target = parse_target()?;
            Ok((target.id.clone(), RequestedOutboxAction::Cancel(target)))
        }
        "reschedule" => {
            let target = parse_target()?;
            let due = target
                .due
                .ok_or("delay: expected delay or at for a reschedule, got neither")?;
            Ok((
                target.id.clone(),
                RequestedOutboxAction::Reschedule(target, due),
            ))
        }
        other => Err(format!(
            "action: expected enqueue, cancel or reschedule, got {other:?}"
        )),
    }
}

/// The jobs of an ordering key run by their due times. So they get timestamps: a delay would vary
/// with the duration of each call.
pub(super) fn is_ordering_key(key: Option<ConcurrencyKey<'_>>) -> bool {
    matches!(key, Some(ConcurrencyKey::Ordering(_)))
}

/// The id for a row without one.
fn generate_job_id(row: &OutboxRow) -> Result<JobId, String> {
    let hash = Sha256::new()
        .chain_update(row.created_ms.to_le_bytes())
        .chain_update(&row.job)
        .finalize();
    let digits = hex::encode(&hash[..6]);
    JobId::new(&format!("row-{}-{digits}", row.seq)).map_err(|error| error.to_string())
}

/// Checks that the setting `outbox` lists a kind and a queue.
pub(super) fn check_listed(
    outbox_settings: &OutboxSettings,
    kind: Option<&Name>,
    queue: Option<&Name>,
) -> Result<(), String> {
    for (key, listed, name) in [
        ("kind", &outbox_settings.kinds, kind),
        ("queue", &outbox_settings.queues, queue),
    ] {
        let Some(name) = name else { continue };

        let is_listed = listed
            .iter()
            .any(|pattern| kind_covers(pattern, name.as_str()));
        if !is_listed {
            let listed = listed.join(", ");
            return Err(format!(
                "{key}: got {name}: add it to outbox.{key}s in hourhand.toml; expected one of {listed}"
            ));
        }
    }
    Ok(())
}
