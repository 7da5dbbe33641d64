//! The model's keys and limits. Lines and places are not stored: they follow from the list of jobs.

pub(super) mod batches;
pub(super) mod rates;

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use hourhand_core::job::{ConcurrencyKey as JobKey, JobState, JobView};
use hourhand_core::names::Name;
use hourhand_store::{JobKeyAssignment, Lane, RecallAction, ThroughputLimits};

use super::hits::Rule;
use super::job::{ModelJob, Spot};
use super::state::{Key, Model};
use super::window::Window;

/// What several jobs share.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Gate {
    /// An ordering key belongs to a queue.
    Ordering(Name, String),
    /// A limit key belongs to a queue and a kind.
    Limit(Lane, String),
    Kind(Name),
}

/// Where a waiting job stands, as far as its key or its batch decides.
#[derive(Debug, Clone)]
pub(super) enum Standing<'a> {
    /// It may start from this time on, in milliseconds since 1970.
    From(u64),
    /// It waits for these jobs.
    Behind(Vec<&'a Key>),
}

impl Standing<'_> {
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
    pub(super) fn gate(&self) -> Option<Gate> {
        match self.job.key()? {
            JobKey::Ordering(key) => Some(Gate::Ordering(self.job.queue.clone(), key.to_owned())),
            JobKey::Limit(key) => Some(Gate::Limit(self.lane(), key.to_owned())),
            JobKey::AfterBatch(_) => None,
        }
    }

    pub(super) fn has_ordering_key(&self) -> bool {
        matches!(self.job.key(), Some(JobKey::Ordering(_)))
    }

    /// Whether it is a dead letter that blocks its ordering key.
    pub(super) fn is_dead_holder(&self) -> bool {
        self.holds_key && self.finished().is_some()
    }
}

impl Model {
    /// All waiting jobs.
    pub(super) fn standings(&self) -> Vec<(&Key, &ModelJob, Standing<'_>)> {
        let mut lines: BTreeMap<Gate, Vec<(&Key, &ModelJob)>> = BTreeMap::new();
        let mut all = Vec::new();
        for (key, job) in &self.jobs {
            if let Some(gate) = job.gate() {
                lines.entry(gate).or_default().push((key, job));
            } else if job.waits() {
                let members = job
                    .awaited_batch()
                    .map(|batch| self.members(batch))
                    .unwrap_or_default();
                let is_free = members.is_empty();
                all.push((
                    key,
                    job,
                    if is_free {
                        Standing::From(job.due())
                    } else {
                        Standing::Behind(members)
                    },
                ));
            }
        }
        for (gate, mut jobs) in lines {
            let limits = self.limits_of(&gate);
            let inside = jobs
                .iter()
                .filter(|(_, job)| job.taken().is_some() || job.is_dead_holder());
            let inside: Vec<&Key> = inside.map(|(key, _)| *key).collect();
            let is_full = limits
                .concurrency
                .is_some_and(|most| inside.len() >= most as usize);
            let rate_ms = limits
                .rate
                .map_or(0, |rate| self.rates.next_start_ms(&gate, rate));
            jobs.retain(|(_, job)| job.waits());
            jobs.sort_unstable_by_key(|(_, job)| (!job.holds_key, job.due(), job.order));
            for (place, (key, job)) in jobs.iter().enumerate() {
                let standing = match place {
                    _ if is_full => Standing::Behind(inside.clone()),
                    0 => Standing::From(job.due().max(rate_ms)),
                    _ => Standing::Behind(vec![jobs[0].0]),
                };
                all.push((*key, *job, standing));
            }
        }
        all
    }

    /// The limits of a key. Those of limit keys come from the last claim from their lane.
    pub(super) fn limits_of(&self, gate: &Gate) -> ThroughputLimits {
        match gate {
            Gate::Limit(lane, _) => self.key_limits.get(lane).copied().unwrap_or_default(),
            _ => ThroughputLimits {
                concurrency: Some(1),
                rate: None,
            },
        }
    }

    /// How many jobs count for the concurrency of a kind.
    pub(super) fn places_of(&self, kind: &Name) -> usize {
        let has_place = |job: &&ModelJob| job.taken().is_some_and(|taken| taken.has_place);
        self.jobs
            .values()
            .filter(has_place)
            .filter(|job| job.job.kind == *kind)
            .count()
    }

    /// Checks whether these jobs are blocked, and by which job.
    pub(super) fn check_blocked<'a>(
        &self,
        views: impl Iterator<Item = &'a JobView>,
        now: Window,
    ) -> Result<()> {
        let standings = self.standings();
        for view in views {
            let (queue, id) = (&view.job.queue, &view.job.id);
            let found = standings
                .iter()
                .find(|(key, ..)| key.1 == *id && key.0 == *queue);
            let standing = found
                .filter(|_| view.state == JobState::Ready)
                .map(|(.., standing)| standing);
            let fits = match (standing, view.blocked.as_ref().map(|blocked| &blocked.by)) {
                (None, None) => true,
                (Some(Standing::From(at_ms)), None) => now.reached(*at_ms) != Some(false),
                (Some(Standing::From(at_ms)), Some(None)) => now.reached(*at_ms) != Some(true),
                (Some(Standing::Behind(jobs)), Some(Some(by))) => {
                    jobs.iter().any(|key| key.1 == *by)
                }
                _ => false,
            };
            ensure!(
                fits,
                "job {id} of {queue} is blocked: {:?}, expected {standing:?}",
                view.blocked
            );
        }
        Ok(())
    }

    /// Counts why due jobs of these lanes cannot be claimed.
    pub(super) fn count_blocked(&mut self, is_asked: impl Fn(&ModelJob) -> bool, now_ms: u64) {
        let due = self
            .standings()
            .into_iter()
            .filter(|(_, job, _)| job.due() <= now_ms && is_asked(job));
        let rule = |(_, job, standing): (&Key, &ModelJob, Standing<'_>)| match standing {
            Standing::From(at_ms) => (at_ms > now_ms).then_some(Rule::KeyRateIsUsedUp),
            Standing::Behind(jobs) => {
                let first = &self.jobs[jobs[0]];
                match job.gate() {
                    None => Some(Rule::BatchBlocks),
                    Some(Gate::Limit(..)) => first.taken().map(|_| Rule::KeyIsFull),
                    _ if first.is_dead_holder() => Some(Rule::DeadLetterKeepsKey),
                    _ if first.waits() && first.due() > job.due() => Some(Rule::StartedJobKeepsKey),
                    _ => Some(Rule::OrderingKeyBlocks),
                }
            }
        };
        for rule in due.filter_map(rule).collect::<Vec<_>>() {
            self.hits.add(rule);
        }
    }

    /// Ends a lease. The job waits again, until the caller finishes it.
    pub(super) fn end_lease(&mut self, key: &Key, has_run: bool, now: Window) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        let Spot::Leased(taken) = std::mem::replace(&mut job.spot, Spot::Waiting) else {
            return;
        };
        job.has_had_turn |= has_run;
        job.holds_key = job.has_had_turn && job.has_ordering_key();
        for start in taken.starts.iter().filter(|_| !has_run) {
            self.hits
                .add_if(self.rates.refund(start, now), Rule::StartIsRefunded);
        }
    }

    pub(super) fn give_keys(
        &mut self,
        jobs: &[JobKeyAssignment],
        given: u64,
        now: Window,
    ) -> Result<()> {
        let mut expected = 0;
        for JobKeyAssignment { job: claimed, .. } in jobs {
            let Some(key) = self.leased(&claimed.lease) else {
                continue;
            };
            if self.jobs[&key]
                .taken()
                .is_some_and(|taken| taken.recall == Some(RecallAction::Cancel))
            {
                continue;
            }
            self.end_lease(&key, false, now);
            let Some(job) = self.jobs.get_mut(&key) else {
                continue;
            };
            (job.job.meta, job.is_keyed) = (claimed.job.meta.clone(), true);
            self.lanes.insert(job.stored_lane());
            self.hits.add(if job.gate().is_some() {
                Rule::KeyIsGiven
            } else {
                Rule::NoKeyIsGiven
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
