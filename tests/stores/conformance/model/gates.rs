//! The model's keys and limits. The order within a key and the slots in use are computed from the list of jobs.

pub(super) mod batches;
pub(super) mod rates;

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use hourhand_core::job::{ConcurrencyKey, JobState, JobView};
use hourhand_core::names::Name;
use hourhand_store::{JobKeyAssignment, Lane, RecallAction, ThroughputLimits};

use super::coverage::StoreRule;
use super::job::{JobPhase, ModelJob};
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

/// A key or a kind, whose jobs share a concurrency limit and a rate limit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GateId {
    /// An ordering key belongs to a queue.
    Ordering(Name, String),
    /// A limit key belongs to a queue and a kind.
    Limit(Lane, String),
    Kind(Name),
}

/// When a waiting job may start, as far as its key or its batch decides.
#[derive(Debug, Clone)]
pub(super) enum StartCondition<'a> {
    /// It may start from this time on, in milliseconds since 1970.
    From(u64),
    /// It waits for these jobs.
    Behind(Vec<&'a JobKey>),
}

impl StartCondition<'_> {
    pub(super) fn start_ms(&self) -> Option<u64> {
        if let Self::From(at_ms) = self {
            Some(*at_ms)
        } else {
            None
        }
    }
}

impl ModelJob {
    /// The gate of its ordering key or limit key.
    pub(super) fn gate(&self) -> Option<GateId> {
        match self.job.key()? {
            ConcurrencyKey::Ordering(key) => {
                Some(GateId::Ordering(self.job.queue.clone(), key.to_owned()))
            }
            ConcurrencyKey::Limit(key) => Some(GateId::Limit(self.lane(), key.to_owned())),
            ConcurrencyKey::AfterBatch(_) => None,
        }
    }

    pub(super) fn has_ordering_key(&self) -> bool {
        matches!(self.job.key(), Some(ConcurrencyKey::Ordering(_)))
    }

    /// Whether it is a dead letter that blocks its ordering key.
    pub(super) fn is_dead_holder(&self) -> bool {
        self.holds_key && self.finished().is_some()
    }
}

impl StoreModel {
    /// All waiting jobs, each with the condition for its start.
    pub(super) fn start_conditions(&self) -> Vec<(&JobKey, &ModelJob, StartCondition<'_>)> {
        let mut by_gate: BTreeMap<GateId, Vec<(&JobKey, &ModelJob)>> = BTreeMap::new();
        let mut all = Vec::new();
        for (key, job) in &self.jobs {
            if let Some(gate) = job.gate() {
                by_gate.entry(gate).or_default().push((key, job));
            } else if job.is_waiting() {
                all.push((key, job, self.condition_without_gate(job)));
            }
        }

        for (gate, jobs) in by_gate {
            all.extend(self.conditions_at_gate(&gate, jobs));
        }
        all
    }

    fn condition_without_gate(&self, job: &ModelJob) -> StartCondition<'_> {
        match job.awaited_batch().map(|batch| self.members(batch)) {
            Some(members) if !members.is_empty() => StartCondition::Behind(members),
            _ => StartCondition::From(job.due()),
        }
    }

    /// Of the waiting jobs of a gate, only the first may start, and only if the gate has a free slot.
    fn conditions_at_gate<'a>(
        &self,
        gate: &GateId,
        mut jobs: Vec<(&'a JobKey, &'a ModelJob)>,
    ) -> Vec<(&'a JobKey, &'a ModelJob, StartCondition<'a>)> {
        let limits = self.limits_of(gate);
        let holders: Vec<&JobKey> = jobs
            .iter()
            .filter(|(_, job)| job.active_lease().is_some() || job.is_dead_holder())
            .map(|(key, _)| *key)
            .collect();
        let is_full = limits
            .concurrency
            .is_some_and(|max| holders.len() >= max as usize);
        let rate_ms = limits
            .rate
            .map_or(0, |rate| self.rates.next_start_ms(gate, rate));

        jobs.retain(|(_, job)| job.is_waiting());
        jobs.sort_unstable_by_key(|(_, job)| (!job.holds_key, job.due(), job.order));

        let mut conditions = Vec::new();
        for (position, &(key, job)) in jobs.iter().enumerate() {
            let condition = if is_full {
                StartCondition::Behind(holders.clone())
            } else if position == 0 {
                StartCondition::From(job.due().max(rate_ms))
            } else {
                let (first, _) = jobs[0];
                StartCondition::Behind(vec![first])
            };
            conditions.push((key, job, condition));
        }
        conditions
    }

    /// Whether any job waits at the gate of this job.
    pub(super) fn has_jobs_behind(&self, job: &ModelJob) -> bool {
        self.jobs
            .values()
            .any(|other| other.is_waiting() && other.gate() == job.gate())
    }

    /// The limits of a key. Those of limit keys come from the last claim from their lane.
    pub(super) fn limits_of(&self, gate: &GateId) -> ThroughputLimits {
        match gate {
            GateId::Limit(lane, _) => self.key_limits.get(lane).copied().unwrap_or_default(),
            _ => ThroughputLimits {
                concurrency: Some(1),
                rate: None,
            },
        }
    }

    /// How many jobs count for the concurrency of a kind.
    pub(super) fn used_kind_slots(&self, kind: &Name) -> usize {
        let uses_kind_slot = |job: &&ModelJob| {
            job.active_lease()
                .is_some_and(|active| active.uses_kind_slot)
        };
        self.jobs
            .values()
            .filter(uses_kind_slot)
            .filter(|job| job.job.kind == *kind)
            .count()
    }

    /// Checks whether these jobs are blocked, and by which job.
    pub(super) fn check_blocked<'a>(
        &self,
        views: impl Iterator<Item = &'a JobView>,
        now: TimeWindow,
    ) -> Result<()> {
        let start_conditions = self.start_conditions();
        for view in views {
            let queue = &view.job.queue;
            let id = &view.job.id;
            let found = start_conditions
                .iter()
                .find(|(key, ..)| key.1 == *id && key.0 == *queue);
            let condition = found
                .filter(|_| view.state == JobState::Ready)
                .map(|(.., condition)| condition);

            let fits = match (condition, view.blocked.as_ref().map(|blocked| &blocked.by)) {
                (None, None) => true,
                (Some(StartCondition::From(at_ms)), None) => now.reached(*at_ms) != Some(false),
                (Some(StartCondition::From(at_ms)), Some(None)) => {
                    now.reached(*at_ms) != Some(true)
                }
                (Some(StartCondition::Behind(jobs)), Some(Some(by))) => {
                    jobs.iter().any(|key| key.1 == *by)
                }
                _ => false,
            };
            ensure!(
                fits,
                "job {id} of {queue} is blocked: {:?}, expected {condition:?}",
                view.blocked
            );
        }
        Ok(())
    }

    /// Counts why due jobs of these lanes cannot be claimed.
    pub(super) fn count_blocked(&mut self, is_requested: impl Fn(&ModelJob) -> bool, now_ms: u64) {
        let mut rules = Vec::new();
        for (_, job, condition) in self.start_conditions() {
            if job.due() <= now_ms && is_requested(job) {
                rules.extend(self.blocking_rule(job, &condition, now_ms));
            }
        }

        for rule in rules {
            self.coverage.add(rule);
        }
    }

    fn blocking_rule(
        &self,
        job: &ModelJob,
        condition: &StartCondition<'_>,
        now_ms: u64,
    ) -> Option<StoreRule> {
        let blocker = match condition {
            StartCondition::From(at_ms) => {
                return (*at_ms > now_ms).then_some(StoreRule::KeyRateIsUsedUp);
            }
            StartCondition::Behind(jobs) => &self.jobs[jobs[0]],
        };

        match job.gate() {
            None => Some(StoreRule::BatchBlocks),
            Some(GateId::Limit(..)) => blocker.active_lease().map(|_| StoreRule::KeyIsFull),
            _ if blocker.is_dead_holder() => Some(StoreRule::DeadLetterKeepsKey),
            _ if blocker.is_waiting() && blocker.due() > job.due() => {
                Some(StoreRule::StartedJobKeepsKey)
            }
            _ => Some(StoreRule::OrderingKeyBlocks),
        }
    }

    /// Ends a lease. The job waits again, until the caller finishes it.
    pub(super) fn end_lease(&mut self, key: &JobKey, has_run: bool, now: TimeWindow) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        let JobPhase::Leased(active) = std::mem::replace(&mut job.phase, JobPhase::Waiting) else {
            return;
        };

        job.has_had_turn |= has_run;
        job.holds_key = job.has_had_turn && job.has_ordering_key();

        if !has_run {
            for start in &active.starts {
                let was_refunded = self.rates.refund(start, now);
                self.coverage
                    .add_if(was_refunded, StoreRule::StartIsRefunded);
            }
        }
    }

    pub(super) fn give_keys(
        &mut self,
        jobs: &[JobKeyAssignment],
        given: u64,
        now: TimeWindow,
    ) -> Result<()> {
        let mut expected = 0;
        for JobKeyAssignment { job: claimed, .. } in jobs {
            let Some(key) = self.key_by_lease(&claimed.lease) else {
                continue;
            };
            if self.jobs[&key]
                .active_lease()
                .is_some_and(|active| active.recall == Some(RecallAction::Cancel))
            {
                continue;
            }

            self.end_lease(&key, false, now);
            let Some(job) = self.jobs.get_mut(&key) else {
                continue;
            };
            job.job.meta.clone_from(&claimed.job.meta);
            job.is_keyed = true;
            self.lanes.insert(job.stored_lane());

            self.coverage.add(if job.gate().is_some() {
                StoreRule::KeyIsGiven
            } else {
                StoreRule::NoKeyIsGiven
            });
            expected += 1;
        }

        ensure!(
            given == expected,
            "{given} jobs have got a key, expected {expected}"
        );
        Ok(())
    }
}
