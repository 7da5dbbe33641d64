//! The model's keys and limits. Lines and places are not stored: they follow from the list of jobs.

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

/// What several jobs share.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GateId {
    /// An ordering key belongs to a queue.
    Ordering(Name, String),
    /// A limit key belongs to a queue and a kind.
    Limit(Lane, String),
    Kind(Name),
}

/// Where a waiting job stands, as far as its key or its batch decides.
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
    /// All waiting jobs.
    pub(super) fn start_conditions(&self) -> Vec<(&JobKey, &ModelJob, StartCondition<'_>)> {
        let mut lines: BTreeMap<GateId, Vec<(&JobKey, &ModelJob)>> = BTreeMap::new();
        let mut all = Vec::new();
        for (key, job) in &self.jobs {
            if let Some(gate) = job.gate() {
                lines.entry(gate).or_default().push((key, job));
            } else if job.is_waiting() {
                let members = job
                    .awaited_batch()
                    .map(|batch| self.members(batch))
                    .unwrap_or_default();
                let is_free = members.is_empty();
                all.push((
                    key,
                    job,
                    if is_free {
                        StartCondition::From(job.due())
                    } else {
                        StartCondition::Behind(members)
                    },
                ));
            }
        }
        for (gate, mut jobs) in lines {
            let limits = self.limits_of(&gate);
            let inside = jobs
                .iter()
                .filter(|(_, job)| job.active_lease().is_some() || job.is_dead_holder());
            let inside: Vec<&JobKey> = inside.map(|(key, _)| *key).collect();
            let is_full = limits
                .concurrency
                .is_some_and(|max| inside.len() >= max as usize);
            let rate_ms = limits
                .rate
                .map_or(0, |rate| self.rates.next_start_ms(&gate, rate));
            jobs.retain(|(_, job)| job.is_waiting());
            jobs.sort_unstable_by_key(|(_, job)| (!job.holds_key, job.due(), job.order));
            for (place, (key, job)) in jobs.iter().enumerate() {
                let condition = match place {
                    _ if is_full => StartCondition::Behind(inside.clone()),
                    0 => StartCondition::From(job.due().max(rate_ms)),
                    _ => StartCondition::Behind(vec![jobs[0].0]),
                };
                all.push((*key, *job, condition));
            }
        }
        all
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
            let (queue, id) = (&view.job.queue, &view.job.id);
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
        let due = self
            .start_conditions()
            .into_iter()
            .filter(|(_, job, _)| job.due() <= now_ms && is_requested(job));
        let rule = |(_, job, condition): (&JobKey, &ModelJob, StartCondition<'_>)| match condition {
            StartCondition::From(at_ms) => (at_ms > now_ms).then_some(StoreRule::KeyRateIsUsedUp),
            StartCondition::Behind(jobs) => {
                let first = &self.jobs[jobs[0]];
                match job.gate() {
                    None => Some(StoreRule::BatchBlocks),
                    Some(GateId::Limit(..)) => first.active_lease().map(|_| StoreRule::KeyIsFull),
                    _ if first.is_dead_holder() => Some(StoreRule::DeadLetterKeepsKey),
                    _ if first.is_waiting() && first.due() > job.due() => {
                        Some(StoreRule::StartedJobKeepsKey)
                    }
                    _ => Some(StoreRule::OrderingKeyBlocks),
                }
            }
        };
        for rule in due.filter_map(rule).collect::<Vec<_>>() {
            self.coverage.add(rule);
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
        for start in active.starts.iter().filter(|_| !has_run) {
            self.coverage
                .add_if(self.rates.refund(start, now), StoreRule::StartIsRefunded);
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
            (job.job.meta, job.is_keyed) = (claimed.job.meta.clone(), true);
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
