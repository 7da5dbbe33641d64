//! How long the store keeps jobs that finish on this runner: the runner's settings, overridden by
//! the handler's manifest, and raised to the limits of the other runners that serve the kind.

use std::sync::Arc;

use bytes::Bytes;
use hourhand_config::RunnerSettings;
use hourhand_core::clock;
use hourhand_core::job::facts::set_made_ids;
use hourhand_core::job::{Job, MarkChanges};
use hourhand_core::outcome::Outcome;
use hourhand_handlers::{Handler, HandlerRegistry};
use hourhand_sandbox::AttemptId;
use hourhand_store::{
    AttemptDetails, ClaimedJob, IdRetention, KindRetention, Lane, Lease, ListedLease, Retention,
    Settlement,
};

use super::peer_retention::PeerRetentionTracker;

#[derive(Clone)]
pub(crate) struct RetentionPolicy {
    settings: KindRetention,
    id_memory: IdRetention,
    registry: HandlerRegistry,
    pub(crate) peers: Arc<PeerRetentionTracker>,
}

impl RetentionPolicy {
    pub(crate) fn new(settings: &RunnerSettings, registry: HandlerRegistry) -> Self {
        Self {
            settings: KindRetention {
                finished: settings.retention.finished,
                dead: settings.retention.dead,
            },
            id_memory: settings.store.id_memory,
            registry,
            peers: Arc::default(),
        }
    }

    /// Builds the settlement of a claimed job.
    pub(crate) fn settlement(
        &self,
        claimed: &ClaimedJob,
        outcome: Outcome,
        run: Option<AttemptDetails>,
    ) -> Settlement {
        let limits = self.for_lane(&claimed.lane);
        let mut retention = match outcome {
            Outcome::Dead { .. } => limits.dead,
            _ => limits.finished,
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
        self.settlement(claimed, Outcome::Released { message: None }, None)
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
            retention: self.for_cancels(),
            id_memory: self.id_memory,
            effects: None,
            receipt: Bytes::new(),
        }
    }

    /// This runner's own limits for the kind that `handler` serves.
    pub(crate) fn own_limits(&self, handler: &Handler) -> KindRetention {
        KindRetention {
            finished: handler.retention_finished.apply_to(self.settings.finished),
            dead: handler.retention_dead.apply_to(self.settings.dead),
        }
    }

    /// The longest limits among this runner and the others that serve a lane. `None` if this runner has no handler for
    /// it. A canary's limits don't count, because an abort could not bring back what they have removed.
    pub(crate) fn in_force(&self, lane: &Lane) -> Option<KindRetention> {
        let snapshot = self.registry.snapshot();
        let kind = lane.served_kind();
        let stable = snapshot
            .handler(&kind)
            .or_else(|| snapshot.handler_by_pattern(&kind))?;
        Some(self.raised_by_peers(lane, self.own_limits(stable)))
    }

    /// The limits for a job that ends here. Without a handler, they give it a date and remove no other job.
    pub(crate) fn for_lane(&self, lane: &Lane) -> KindRetention {
        self.in_force(lane).unwrap_or_else(|| {
            let limits = self.raised_by_peers(lane, self.settings);
            KindRetention {
                finished: limits.finished.without_size_limits(),
                dead: limits.dead.without_size_limits(),
            }
        })
    }

    fn raised_by_peers(&self, lane: &Lane, own: KindRetention) -> KindRetention {
        match self.peers.limits() {
            Some(peers) => peers.longest(lane, own),
            None => own,
        }
    }

    /// The retention for jobs of any kind that this runner cancels.
    pub(crate) fn for_cancels(&self) -> Retention {
        self.settings.finished.without_size_limits()
    }

    /// The retention for those of these jobs that become dead letters because their runner is lost.
    pub(crate) fn for_reclaims(&self, leases: &[ListedLease]) -> Retention {
        let of_lanes = leases.iter().map(|listed| self.for_lane(&listed.lane).dead);
        of_lanes
            .fold(self.settings.dead, Retention::longest)
            .without_size_limits()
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
