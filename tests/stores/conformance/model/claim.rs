//! The model's claim: which jobs may start, what they count against, and when the next ones may start.

mod postponed;
mod shares;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::Priority;
use hourhand_store::{
    ClaimReply, ClaimRequest, ClaimedJob, FleetLimits, LaneClaimRequest, LaneNextDue,
    StartRateLimit,
};

use self::shares::{EligibleJobs, KindQuotas, PickedJobs};
use super::coverage::StoreRule;
use super::gates::GateId;
use super::job::{ActiveLease, JobPhase, ModelJob, has_same_visible_fields};
use super::state::{JobKey, StepObservation, StoreModel};
use super::window::TimeWindow;

/// When a runner should poll a kind again that is at its concurrency limit, in milliseconds.
const FULL_KIND_POLL_MS: u64 = 1_000;

/// A job of a requested lane that waits for no other job.
#[derive(Debug)]
struct ClaimCandidate<'a> {
    key: JobKey,
    lane_request: &'a LaneClaimRequest,
    start_ms: u64,
    order: u64,
    priority: Priority,
    is_suspect: bool,
    is_keyed: bool,
}

impl ClaimCandidate<'_> {
    /// A rate counts a claim as a start, so the job must be due.
    fn may_be_prefetched(&self) -> bool {
        let FleetLimits { kind, key, .. } = self.lane_request.fleet.unwrap_or_default();
        kind.rate.is_none() && !(self.is_keyed && key.rate.is_some())
    }
}

/// The part of a request that asks for this job. A lane for keys goes with the other lane, unless the request names it.
fn request_for<'a>(
    open_lanes: &[&'a LaneClaimRequest],
    job: &ModelJob,
) -> Option<&'a LaneClaimRequest> {
    let find = |lane| {
        open_lanes
            .iter()
            .find(|lane_request| lane_request.lane == lane)
            .copied()
    };

    find(job.stored_lane()).or_else(|| find(job.lane()))
}

fn kind_gate(lane_request: &LaneClaimRequest) -> GateId {
    GateId::Kind(lane_request.lane.served_kind().into_owned())
}

/// The wanted candidates without suspects.
fn eligible(
    candidates: &[ClaimCandidate<'_>],
    is_wanted: impl Fn(&ClaimCandidate<'_>) -> bool,
) -> EligibleJobs {
    let mut eligible = EligibleJobs::new();
    for job in candidates {
        if job.is_suspect || !is_wanted(job) {
            continue;
        }

        let lanes = eligible.entry(job.priority).or_default();
        let keys = lanes.entry(job.lane_request.lane.clone()).or_default();
        keys.push(job.key.clone());
    }
    eligible
}

impl StoreModel {
    pub(super) fn claim(
        &mut self,
        request: &ClaimRequest,
        claimed: &ClaimReply,
        observed: &StepObservation,
    ) -> Result<()> {
        let now_us = claimed.now_us;
        let now_ms = now_us / 1_000;
        ensure!(claimed.damaged == 0, "{} damaged entries", claimed.damaged);

        let open_lanes: Vec<&LaneClaimRequest> = request
            .lanes
            .iter()
            .filter(|lane_request| !self.paused.contains(&lane_request.lane.queue))
            .collect();
        if request.due_max + request.ahead_max > 0 {
            self.adopt_limits(&request.lanes, now_us);
            self.count_blocked(|job| request_for(&open_lanes, job).is_some(), now_ms);
        }

        let postponed = self.postponed(claimed, observed)?;
        self.check_choice(request, &open_lanes, claimed, &postponed)?;
        for key in &postponed {
            self.postpone(key, request, now_ms);
        }

        for (i, job) in claimed.jobs.iter().enumerate() {
            self.end_batch_of(&self.key_of(job), TimeWindow::exact(now_ms));
            self.check_claimed(request, &open_lanes, job, request.first_token + i as u64)
                .with_context(|| format!("claimed job {i}, {}", job.job.id))?;
            self.lease_job(&open_lanes, job, now_us);
        }

        let is_merged = |pair: &[ClaimedJob]| pair[0].lane == pair[1].lane.for_keys();
        self.coverage.add_if(
            claimed.jobs.windows(2).any(is_merged),
            StoreRule::LanesAreMerged,
        );

        self.check_beat(request, claimed)?;
        self.check_heads(request, &open_lanes, claimed)
    }

    /// A claim that returns jobs counts as a heartbeat, if its session is registered.
    fn check_beat(&mut self, request: &ClaimRequest, claimed: &ClaimReply) -> Result<()> {
        let mut beat = 0;
        if let Some(stored) = self.sessions.get_mut(&request.session) {
            *stored += u64::from(!claimed.jobs.is_empty());
            beat = *stored;
        }

        ensure!(
            claimed.beat == beat,
            "the beat is {}, expected {beat}",
            claimed.beat
        );
        Ok(())
    }

    /// The limits of a claim apply at once. Those of keys also apply to a paused queue, whose counts show them.
    fn adopt_limits(&mut self, lanes: &[LaneClaimRequest], now_us: u64) {
        for lane_request in lanes {
            let lane = lane_request.lane.clone().served();
            let limits = lane_request.fleet.unwrap_or_default();
            if !self.paused.contains(&lane.queue) {
                self.adopt_rate(&kind_gate(lane_request), limits.kind.rate, now_us);
            }

            let covers_keys = lane_request.lane.is_for_keys()
                || lanes.iter().all(|other| other.lane != lane.for_keys());
            if covers_keys {
                for gate in self.rates.keys_of(&lane) {
                    self.adopt_rate(&gate, limits.key.rate, now_us);
                }
                self.key_limits.insert(lane, limits.key);
            }
        }
    }

    fn adopt_rate(&mut self, gate: &GateId, rate: Option<StartRateLimit>, now_us: u64) {
        if let Some(rate) = rate {
            let was_cut = self.rates.cap_debt(gate, rate, now_us);
            self.coverage.add_if(was_cut, StoreRule::RateIsCut);
        }
    }

    /// In the order in which the jobs of a lane and priority start, with or without a key.
    fn candidates<'a>(&self, open_lanes: &[&'a LaneClaimRequest]) -> Vec<ClaimCandidate<'a>> {
        let mut all = Vec::new();
        for (key, job, condition) in self.start_conditions() {
            let Some(lane_request) = request_for(open_lanes, job) else {
                continue;
            };
            let Some(start_ms) = condition.start_ms() else {
                continue;
            };

            all.push(ClaimCandidate {
                key: key.clone(),
                lane_request,
                start_ms,
                order: job.order,
                priority: job.job.priority,
                is_suspect: job.is_suspect(),
                is_keyed: job.is_keyed,
            });
        }

        all.sort_unstable_by_key(|job| (job.start_ms, job.order));
        all
    }

    /// How many more jobs of a kind its concurrency limit allows.
    fn free_slots(&self, lane_request: &LaneClaimRequest) -> usize {
        let limits = lane_request.fleet.unwrap_or_default().kind;
        let used = self.used_kind_slots(&lane_request.lane.served_kind());

        limits
            .concurrency
            .map_or(usize::MAX, |max| (max as usize).saturating_sub(used))
    }

    /// How many more jobs of a kind its rate limit allows.
    fn free_starts(&self, lane_request: &LaneClaimRequest, now_us: u64) -> usize {
        match lane_request.fleet.unwrap_or_default().kind.rate {
            Some(rate) => self
                .rates
                .available_starts(&kind_gate(lane_request), rate, now_us),
            None => usize::MAX,
        }
    }

    /// How many jobs of each kind a claim may return.
    fn kind_quotas(
        &mut self,
        open_lanes: &[&LaneClaimRequest],
        candidates: &[ClaimCandidate<'_>],
        now_us: u64,
    ) -> KindQuotas {
        let mut quotas = KindQuotas::default();
        for lane_request in open_lanes {
            let slots = self.free_slots(lane_request);
            let starts = self.free_starts(lane_request, now_us);
            let requested = lane_request.kind_max.map_or(usize::MAX, |max| max as usize);
            quotas.insert(
                lane_request.lane.kind.clone(),
                requested.min(slots).min(starts),
            );

            let has_due = candidates.iter().any(|job| {
                job.lane_request.lane == lane_request.lane && job.start_ms <= now_us / 1_000
            });
            self.coverage
                .add_if(has_due && slots == 0, StoreRule::KindIsFull);
            self.coverage
                .add_if(has_due && starts == 0, StoreRule::KindRateIsUsedUp);
        }
        quotas
    }

    /// Checks which jobs were claimed, and their order.
    fn check_choice(
        &mut self,
        request: &ClaimRequest,
        open_lanes: &[&LaneClaimRequest],
        claimed: &ClaimReply,
        postponed: &[JobKey],
    ) -> Result<()> {
        let now_ms = claimed.now_us / 1_000;
        let candidates = self.candidates(open_lanes);
        let mut quotas = self.kind_quotas(open_lanes, &candidates, claimed.now_us);
        let mut jobs: Vec<&ClaimedJob> = claimed.jobs.iter().collect();
        let mut due_max = request.due_max;

        // One suspect comes first, if the request allows that.
        let may_start = |job: &&ClaimCandidate<'_>| {
            job.start_ms <= now_ms && quotas.left(&job.lane_request.lane.kind) > 0
        };
        let suspects: Vec<_> = candidates
            .iter()
            .filter(|job| job.is_suspect)
            .filter(may_start)
            .collect();
        if request.suspect && due_max > 0 && !suspects.is_empty() {
            let suspect = self.check_suspect(claimed, &suspects)?;
            quotas.take(&suspect.lane_request.lane)?;
            jobs.remove(0);
            due_max -= 1;
        }

        let due_count = jobs.iter().take_while(|job| job.due_ms <= now_ms).count();
        let (due, prefetched) = jobs.split_at(due_count);
        let (postponed_due, postponed_early) = postponed
            .iter()
            .cloned()
            .partition(|key| self.jobs[key].due() <= now_ms);

        let picked = PickedJobs {
            leased: due,
            postponed: postponed_due,
        };
        let available = eligible(&candidates, |job| job.start_ms <= now_ms);
        self.check_shares(open_lanes, &mut quotas, &available, &picked, due_max)
            .context("the due jobs")?;

        let picked = PickedJobs {
            leased: prefetched,
            postponed: postponed_early,
        };
        let soon = now_ms + 1..=now_ms.saturating_add(request.look_ahead_ms);
        let available = eligible(&candidates, |job| {
            soon.contains(&job.start_ms) && job.may_be_prefetched()
        });
        self.check_shares(
            open_lanes,
            &mut quotas,
            &available,
            &picked,
            request.ahead_max,
        )
        .context("the prefetched jobs")
    }

    /// Checks that a claim begins with the first suspect of some lane, and returns that suspect.
    fn check_suspect<'a>(
        &self,
        claimed: &ClaimReply,
        suspects: &[&'a ClaimCandidate<'a>],
    ) -> Result<&'a ClaimCandidate<'a>> {
        let key = claimed.jobs.first().map(|job| self.key_of(job));
        let suspect = suspects
            .iter()
            .find(|job| Some(&job.key) == key.as_ref())
            .with_context(|| format!("expected one of the suspects {suspects:?}"))?;

        let first = suspects
            .iter()
            .find(|job| job.lane_request.lane == suspect.lane_request.lane)
            .map(|job| &job.key);
        ensure!(
            key.as_ref() == first,
            "the suspect {key:?} overtakes {first:?}"
        );
        Ok(suspect)
    }

    /// Checks one claimed job without its order.
    fn check_claimed(
        &self,
        request: &ClaimRequest,
        open_lanes: &[&LaneClaimRequest],
        actual: &ClaimedJob,
        token: u64,
    ) -> Result<()> {
        let job = self
            .jobs
            .get(&self.key_of(actual))
            .context("there is no such job")?;
        ensure!(job.is_waiting(), "it does not wait: {:?}", job.phase);
        ensure!(
            has_same_visible_fields(&job.as_claimed(), &actual.job),
            "{:?}, expected {:?}",
            actual.job,
            job.as_claimed()
        );

        let lane = request_for(open_lanes, job).context("its lane is closed")?;
        ensure!(
            actual.lane == job.stored_lane(),
            "it came from {:?}",
            actual.lane
        );
        ensure!(
            actual.lease.session == request.session,
            "another session's lease"
        );
        ensure!(
            actual.lease.token == token,
            "token {}, expected {token}",
            actual.lease.token
        );

        let known = job
            .record
            .is_none_or(|record| record == actual.lease.record);
        ensure!(
            known && actual.lease.record > 0,
            "record {}, was {:?}",
            actual.lease.record,
            job.record
        );

        let numbers = (
            actual.attempt,
            actual.max_attempts,
            actual.crashes,
            actual.due_ms,
        );
        let max = job.job.max_attempts.unwrap_or(lane.max_attempts);
        let max = max.min(lane.attempts_cap.unwrap_or(max));
        let expected = (job.attempt + 1, max, job.crashes, job.due());
        ensure!(
            numbers == expected,
            "attempt, maximum, crashes, due are {numbers:?}, expected {expected:?}"
        );
        Ok(())
    }

    /// Leases a job. An expired job will not start, so it counts against no rate and no limit of its kind.
    fn lease_job(&mut self, open_lanes: &[&LaneClaimRequest], actual: &ClaimedJob, now_us: u64) {
        let key = self.key_of(actual);
        let Some(job) = self.jobs.get_mut(&key) else {
            return;
        };

        let lane_request = request_for(open_lanes, job);
        let limits = lane_request
            .and_then(|lane_request| lane_request.fleet)
            .unwrap_or_default();
        let limit_key = job.gate().filter(|gate| matches!(gate, GateId::Limit(..)));
        let rates = [
            lane_request.map(kind_gate).zip(limits.kind.rate),
            limit_key.zip(limits.key.rate),
        ];

        let mut active = ActiveLease::new(actual.lease.clone(), actual, now_us / 1_000);
        active.is_for_key = !job.is_keyed
            && open_lanes
                .iter()
                .any(|lane_request| lane_request.lane == job.lane().for_keys());

        if job.has_expired(now_us / 1_000) {
            let is_limited = limits.kind.concurrency.is_some() || rates.iter().any(Option::is_some);
            self.coverage
                .add_if(is_limited, StoreRule::ExpiredJobUsesNoLimit);
        } else {
            active.uses_kind_slot = limits.kind.concurrency.is_some();
            for (gate, rate) in rates.into_iter().flatten() {
                active.starts.push(self.rates.start(gate, rate, now_us));
            }
        }

        job.record = Some(actual.lease.record);
        job.dead_keeps_key = limits.dead_keeps_key;
        job.phase = JobPhase::Leased(active);
    }

    /// Checks when the remaining jobs of each lane may start.
    fn check_heads(
        &self,
        request: &ClaimRequest,
        open_lanes: &[&LaneClaimRequest],
        claimed: &ClaimReply,
    ) -> Result<()> {
        ensure!(
            claimed.heads.len() == request.lanes.len(),
            "{} heads",
            claimed.heads.len()
        );

        let candidates = self.candidates(open_lanes);
        let may_suspect = request.suspect && !claimed.jobs.iter().any(ClaimedJob::is_suspect);
        let mut next = Vec::new();

        for (lane_request, actual) in request.lanes.iter().zip(&claimed.heads) {
            self.check_head(lane_request, actual, &candidates, claimed.now_us / 1_000)?;

            let claimed_of_kind = claimed
                .jobs
                .iter()
                .filter(|actual| actual.job.kind == *lane_request.lane.served_kind())
                .count();
            if lane_request
                .kind_max
                .is_none_or(|max| claimed_of_kind < max as usize)
            {
                next.extend(actual.due_ms);
                if may_suspect {
                    next.extend(actual.suspect_ms);
                }
            }
        }

        let next = next.into_iter().min();
        ensure!(
            claimed.next_due_ms == next,
            "next_due_ms is {:?}, expected {next:?}",
            claimed.next_due_ms
        );
        Ok(())
    }

    fn check_head(
        &self,
        lane_request: &LaneClaimRequest,
        actual: &LaneNextDue,
        candidates: &[ClaimCandidate<'_>],
        now_ms: u64,
    ) -> Result<()> {
        let rate = lane_request.fleet.and_then(|limits| limits.kind.rate);
        let mut earliest_ms = rate.map_or(0, |rate| {
            self.rates.next_start_ms(&kind_gate(lane_request), rate)
        });
        if self.free_slots(lane_request) == 0 {
            earliest_ms = earliest_ms.max(now_ms + FULL_KIND_POLL_MS);
        }

        let first_start_ms = |is_suspect: bool| {
            let job = candidates.iter().find(|job| {
                job.lane_request.lane == lane_request.lane && job.is_suspect == is_suspect
            })?;
            Some(job.start_ms.max(earliest_ms))
        };
        let expected = LaneNextDue {
            due_ms: first_start_ms(false),
            suspect_ms: first_start_ms(true),
            may_have_other_priorities: candidates.iter().any(|job| {
                job.lane_request.lane == lane_request.lane
                    && !job.is_suspect
                    && job.priority != Priority::Normal
            }),
        };

        // With a rate, every time until the next millisecond means now.
        let floor_ms = if rate.is_some() { now_ms + 1 } else { 0 };
        let rounded = |at_ms: Option<u64>| at_ms.map(|ms| ms.max(floor_ms));
        let is_same = rounded(actual.due_ms) == rounded(expected.due_ms)
            && rounded(actual.suspect_ms) == rounded(expected.suspect_ms)
            && (actual.may_have_other_priorities || !expected.may_have_other_priorities);
        ensure!(
            is_same,
            "{:?} has {actual:?}, expected {expected:?}",
            lane_request.lane
        );
        Ok(())
    }
}
