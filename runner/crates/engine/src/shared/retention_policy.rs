//! How long the store keeps jobs that finish on this runner: the runner's settings, overridden by
//! the handler's manifest.

use bytes::Bytes;
use hourhand_config::RunnerSettings;
use hourhand_core::clock;
use hourhand_core::job::facts::set_made_ids;
use hourhand_core::job::{Job, MarkChanges};
use hourhand_core::outcome::Outcome;
use hourhand_handlers::Handler;
use hourhand_sandbox::AttemptId;
use hourhand_store::{AttemptDetails, ClaimedJob, IdRetention, Lane, Lease, Retention, Settlement};

#[derive(Debug, Clone, Copy)]
pub(crate) struct RetentionPolicy {
    /// For completed and cancelled jobs.
    pub(crate) finished: Retention,
    /// For dead letters.
    pub(crate) dead: Retention,
    pub(crate) id_memory: IdRetention,
}

impl RetentionPolicy {
    pub(crate) fn new(settings: &RunnerSettings) -> Self {
        let retention = &settings.retention;
        Self {
            finished: retention.finished,
            dead: retention.dead,
            id_memory: settings.store.id_memory,
        }
    }

    /// Builds the settlement of a claimed job. `handler` is the version that serves its kind, if any.
    pub(crate) fn settlement(
        &self,
        claimed: &ClaimedJob,
        handler: Option<&Handler>,
        outcome: Outcome,
        run: Option<AttemptDetails>,
    ) -> Settlement {
        let mut retention = match outcome {
            Outcome::Dead { .. } => self.dead_letter_retention(handler),
            _ => self.finished_retention(handler),
        };
        if claimed.job.is_awaited() {
            retention = retention.for_awaited();
        }

        Settlement {
            lease: claimed.lease.clone(),
            lane: claimed.lane.clone(),
            outcome,
            run,
            cpu: None,
            marks: MarkChanges::default(),
            retention,
            id_memory: self.id_memory_for(&claimed.job),
            effects: None,
            receipt: claimed.receipt.clone(),
        }
    }

    /// Builds the settlement that releases a job that never started. The job keeps its position,
    /// and uses no attempt.
    pub(crate) fn release(&self, claimed: &ClaimedJob) -> Settlement {
        self.settlement(claimed, None, Outcome::Released { message: None }, None)
    }

    /// Builds the settlement that releases a lease whose job is not in flight here.
    pub(crate) fn release_lease(&self, lease: Lease, lane: Lane) -> Settlement {
        Settlement {
            lease,
            lane,
            outcome: Outcome::Released { message: None },
            run: None,
            cpu: None,
            marks: MarkChanges::default(),
            retention: self.finished,
            id_memory: self.id_memory,
            effects: None,
            receipt: Bytes::new(),
        }
    }

    /// How long a dead letter of a kind is kept.
    pub(crate) fn dead_letter_retention(&self, handler: Option<&Handler>) -> Retention {
        let from_manifest = handler.map(|handler| handler.retention_dead);
        from_manifest.unwrap_or_default().apply_to(self.dead)
    }

    /// How long a completed or cancelled job of a kind is kept.
    fn finished_retention(&self, handler: Option<&Handler>) -> Retention {
        let from_manifest = handler.map(|handler| handler.retention_finished);
        from_manifest.unwrap_or_default().apply_to(self.finished)
    }

    /// How long a finished job's id is remembered. The job's own `id_until` comes first.
    ///
    /// An id that the sandbox generated is not remembered, because its job is enqueued with the
    /// parent's completion, which commits only once. This leaves all the id memory to ids that
    /// users chose.
    fn id_memory_for(&self, job: &Job) -> IdRetention {
        let age_ms = match job.id_stays_ms(clock::wall_ms()) {
            Some(age_ms) => age_ms,
            None if job.has_made_id() => 0,
            None => self.id_memory.age_ms,
        };

        IdRetention {
            age_ms,
            ..self.id_memory
        }
    }
}

/// Marks the follow-up jobs whose ids the attempt has generated. Journals and receipts have those
/// jobs without the mark.
pub(crate) fn mark_generated_ids(settlement: &mut Settlement) {
    if let Some(effects) = &mut settlement.effects
        && !effects.children.is_empty()
    {
        let id_prefix = run_id(&settlement.lease).id_prefix();
        set_made_ids(&mut effects.children, &id_prefix);
    }
}

pub(crate) fn run_id(lease: &Lease) -> AttemptId {
    AttemptId {
        record: lease.record,
        session: lease.session.0.clone(),
        token: lease.token,
    }
}
