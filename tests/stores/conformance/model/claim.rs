//! The model's claim: which jobs may start, what they count against, and when the next ones may start.

mod postponed;
mod shares;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::Priority;
use hourhand_store::{
    ClaimReply, ClaimRequest, ClaimedJob, FleetLimits, LaneClaimRequest, LaneNextDue,
};

use self::shares::{Eligible, Picked, Rooms};
use super::gates::Gate;
use super::hits::Rule;
use super::job::{ModelJob, Spot, Taken};
use super::state::{Key, Model, Seen};
use super::window::Window;

/// When a runner should look again at a kind without a free place, in milliseconds.
const LOOK_MS: u64 = 1_000;

/// A job of a requested lane that waits for no other job.
#[derive(Debug)]
struct Candidate<'a> {
    key: Key,
    of: &'a LaneClaimRequest,
    start_ms: u64,
    order: u64,
    priority: Priority,
    is_suspect: bool,
    is_keyed: bool,
}

impl Candidate<'_> {
    /// A rate counts a claim as a start, so the job must be due.
    fn may_be_prefetched(&self) -> bool {
        let FleetLimits { kind, key, .. } = self.of.fleet.unwrap_or_default();
        kind.rate.is_none() && !(self.is_keyed && key.rate.is_some())
    }
}

/// The part of a request that asks for this job. A lane for keys goes with the other lane, unless the request names it.
fn asking_for<'a>(open: &[&'a LaneClaimRequest], job: &ModelJob) -> Option<&'a LaneClaimRequest> {
    [job.stored_lane(), job.lane()]
        .iter()
        .find_map(|lane| open.iter().find(|of| of.lane == *lane))
        .copied()
}

fn kind_gate(of: &LaneClaimRequest) -> Gate {
    Gate::Kind(of.lane.served_kind().into_owned())
}

/// The wanted candidates without suspects.
fn eligible(candidates: &[Candidate<'_>], is_wanted: impl Fn(&Candidate<'_>) -> bool) -> Eligible {
    let mut eligible = Eligible::new();
    for job in candidates
        .iter()
        .filter(|job| !job.is_suspect && is_wanted(job))
    {
        eligible
            .entry(job.priority)
            .or_default()
            .entry(job.of.lane.clone())
            .or_default()
            .push(job.key.clone());
    }
    eligible
}

impl Model {
    pub(super) fn claim(
        &mut self,
        request: &ClaimRequest,
        claimed: &ClaimReply,
        seen: &Seen,
    ) -> Result<()> {
        let (now_us, now_ms) = (claimed.now_us, claimed.now_us / 1_000);
        ensure!(claimed.damaged == 0, "{} damaged entries", claimed.damaged);
        let open: Vec<&LaneClaimRequest> = request
            .lanes
            .iter()
            .filter(|of| !self.paused.contains(&of.lane.queue))
            .collect();
        if request.due_max + request.ahead_max > 0 {
            self.adopt_limits(&request.lanes, now_us);
            self.count_blocked(|job| asking_for(&open, job).is_some(), now_ms);
        }
        let postponed = self.postponed(claimed, seen)?;
        self.check_choice(request, &open, claimed, &postponed)?;
        postponed
            .iter()
            .for_each(|key| self.postpone(key, request, now_ms));
        for (i, job) in claimed.jobs.iter().enumerate() {
            self.end_batch_of(&self.key_of(job), Window::exact(now_ms));
            self.check_claimed(request, &open, job, request.first_token + i as u64)
                .with_context(|| format!("claimed job {i}, {}", job.job.id))?;
            self.take(&open, job, now_us);
        }
        let is_merged = |pair: &[ClaimedJob]| pair[0].lane == pair[1].lane.for_keys();
        self.hits
            .add_if(claimed.jobs.windows(2).any(is_merged), Rule::LanesAreMerged);
        let beat = self.sessions.get_mut(&request.session);
        let beat = beat.map_or(0, |beat| {
            *beat += u64::from(!claimed.jobs.is_empty());
            *beat
        });
        ensure!(
            claimed.beat == beat,
            "the beat is {}, expected {beat}",
            claimed.beat
        );
        self.check_heads(request, &open, claimed)
    }

    /// The limits of a claim apply at once. Those of keys also apply to a paused queue, whose counts show them.
    fn adopt_limits(&mut self, lanes: &[LaneClaimRequest], now_us: u64) {
        for of in lanes {
            let (lane, limits) = (of.lane.clone().served(), of.fleet.unwrap_or_default());
            let mut rates = vec![(
                kind_gate(of),
                limits
                    .kind
                    .rate
                    .filter(|_| !self.paused.contains(&lane.queue)),
            )];
            if of.lane.is_for_keys() || lanes.iter().all(|other| other.lane != lane.for_keys()) {
                rates.extend(
                    self.rates
                        .keys_of(&lane)
                        .into_iter()
                        .map(|gate| (gate, limits.key.rate)),
                );
                self.key_limits.insert(lane, limits.key);
            }
            for (gate, rate) in rates {
                self.hits.add_if(
                    rate.is_some_and(|rate| self.rates.cut(&gate, rate, now_us)),
                    Rule::RateIsCut,
                );
            }
        }
    }

    /// In the order in which the jobs of a lane and priority start, with or without a key.
    fn candidates<'a>(&self, open: &[&'a LaneClaimRequest]) -> Vec<Candidate<'a>> {
        let mut all = Vec::new();
        for (key, job, standing) in self.standings() {
            let (Some(of), Some(start_ms)) = (asking_for(open, job), standing.start_ms()) else {
                continue;
            };
            let (order, priority, is_keyed) = (job.order, job.job.priority, job.is_keyed);
            let is_suspect = job.is_suspect();
            all.push(Candidate {
                key: key.clone(),
                of,
                start_ms,
                order,
                priority,
                is_suspect,
                is_keyed,
            });
        }
        all.sort_unstable_by_key(|job| (job.start_ms, job.order));
        all
    }

    /// How many more jobs of a kind its concurrency allows, and how many its rate allows.
    fn fleet_room(&self, of: &LaneClaimRequest, now_us: u64) -> (usize, usize) {
        let limits = of.fleet.unwrap_or_default().kind;
        let places =
            |most: u32| (most as usize).saturating_sub(self.places_of(&of.lane.served_kind()));
        let starts = |rate| self.rates.room(&kind_gate(of), rate, now_us);
        (
            limits.concurrency.map_or(usize::MAX, places),
            limits.rate.map_or(usize::MAX, starts),
        )
    }

    /// Checks which jobs were claimed, and their order.
    fn check_choice(
        &mut self,
        request: &ClaimRequest,
        open: &[&LaneClaimRequest],
        claimed: &ClaimReply,
        postponed: &[Key],
    ) -> Result<()> {
        let now_ms = claimed.now_us / 1_000;
        let candidates = self.candidates(open);
        let mut rooms = Rooms(Default::default());
        for of in open {
            let (places, starts) = self.fleet_room(of, claimed.now_us);
            let room = of
                .kind_max
                .map_or(usize::MAX, |max| max as usize)
                .min(places)
                .min(starts);
            rooms
                .0
                .insert(of.lane.kind.clone(), (room, of.weight as usize));
            let has_due = candidates
                .iter()
                .any(|job| job.of.lane == of.lane && job.start_ms <= now_ms);
            self.hits.add_if(has_due && places == 0, Rule::KindIsFull);
            self.hits
                .add_if(has_due && starts == 0, Rule::KindRateIsUsedUp);
        }
        let mut jobs: Vec<&ClaimedJob> = claimed.jobs.iter().collect();
        let mut want = request.due_max;
        // One suspect comes first, if the request allows that. It is the first of its lane.
        let may_start =
            |job: &&Candidate<'_>| job.start_ms <= now_ms && rooms.left(&job.of.lane.kind) > 0;
        let suspects: Vec<_> = candidates
            .iter()
            .filter(|job| job.is_suspect)
            .filter(may_start)
            .collect();
        if request.suspect && want > 0 && !suspects.is_empty() {
            let key = jobs.first().map(|got| self.key_of(got));
            let got = suspects.iter().find(|job| Some(&job.key) == key.as_ref());
            let lane = &got
                .with_context(|| format!("expected one of the suspects {suspects:?}"))?
                .of
                .lane;
            let first = suspects
                .iter()
                .find(|job| job.of.lane == *lane)
                .map(|job| &job.key);
            ensure!(
                key.as_ref() == first,
                "the suspect {key:?} had not its turn: {first:?}"
            );
            rooms.take(lane)?;
            jobs.remove(0);
            want -= 1;
        }
        let (due, ahead) =
            jobs.split_at(jobs.iter().take_while(|got| got.due_ms <= now_ms).count());
        let (overdue, early) = postponed
            .iter()
            .cloned()
            .partition(|key| self.jobs[key].due() <= now_ms);
        let (due, ahead) = (
            Picked {
                leased: due,
                postponed: overdue,
            },
            Picked {
                leased: ahead,
                postponed: early,
            },
        );
        let there = eligible(&candidates, |job| job.start_ms <= now_ms);
        self.check_shares(open, &mut rooms, &there, &due, want, true)
            .context("of those that are due")?;
        let soon = now_ms + 1..=now_ms.saturating_add(request.look_ahead_ms);
        let there = eligible(&candidates, |job| {
            soon.contains(&job.start_ms) && job.may_be_prefetched()
        });
        self.check_shares(open, &mut rooms, &there, &ahead, request.ahead_max, false)
            .context("of those ahead")
    }

    /// Checks one claimed job without its order.
    fn check_claimed(
        &self,
        request: &ClaimRequest,
        open: &[&LaneClaimRequest],
        got: &ClaimedJob,
        token: u64,
    ) -> Result<()> {
        let job = self
            .jobs
            .get(&self.key_of(got))
            .context("there is no such job")?;
        ensure!(job.waits(), "it does not wait: {:?}", job.spot);
        ensure!(
            super::job::is_shown_alike(&job.handed_out(), &got.job),
            "{:?}, expected {:?}",
            got.job,
            job.handed_out()
        );
        let lane = asking_for(open, job).context("its lane is closed")?;
        ensure!(got.lane == job.stored_lane(), "it came from {:?}", got.lane);
        ensure!(
            got.lease.session == request.session,
            "another session's lease"
        );
        ensure!(
            got.lease.token == token,
            "token {}, expected {token}",
            got.lease.token
        );
        let known = job.record.is_none_or(|record| record == got.lease.record);
        ensure!(
            known && got.lease.record > 0,
            "record {}, was {:?}",
            got.lease.record,
            job.record
        );
        let numbers = (got.attempt, got.max_attempts, got.crashes, got.due_ms);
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
    fn take(&mut self, open: &[&LaneClaimRequest], got: &ClaimedJob, now_us: u64) {
        let key = self.key_of(got);
        let Some(job) = self.jobs.get_mut(&key) else {
            return;
        };
        let of = asking_for(open, job);
        let limits = of.and_then(|of| of.fleet).unwrap_or_default();
        let limit_key = job.gate().filter(|gate| matches!(gate, Gate::Limit(..)));
        let rates = [
            of.map(kind_gate).zip(limits.kind.rate),
            limit_key.zip(limits.key.rate),
        ];
        let mut taken = Taken::new(got.lease.clone(), got, now_us / 1_000);
        taken.is_for_key = !job.is_keyed && open.iter().any(|of| of.lane == job.lane().for_keys());
        if job.has_expired(now_us / 1_000) {
            let is_limited = limits.kind.concurrency.is_some() || rates.iter().any(Option::is_some);
            self.hits.add_if(is_limited, Rule::ExpiredJobUsesNoLimit);
        } else {
            taken.has_place = limits.kind.concurrency.is_some();
            taken.starts = rates
                .into_iter()
                .flatten()
                .map(|(gate, rate)| self.rates.start(gate, rate, now_us))
                .collect();
        }
        (job.record, job.dead_keeps_key) = (Some(got.lease.record), limits.dead_keeps_key);
        job.spot = Spot::Leased(taken);
    }

    /// Checks when the remaining jobs of each lane may start.
    fn check_heads(
        &self,
        request: &ClaimRequest,
        open: &[&LaneClaimRequest],
        claimed: &ClaimReply,
    ) -> Result<()> {
        ensure!(
            claimed.heads.len() == request.lanes.len(),
            "{} heads",
            claimed.heads.len()
        );
        let (now_ms, candidates) = (claimed.now_us / 1_000, self.candidates(open));
        let may_suspect = request.suspect && !claimed.jobs.iter().any(ClaimedJob::is_suspect);
        let mut next = Vec::new();
        for (of, got) in request.lanes.iter().zip(&claimed.heads) {
            let rate = of.fleet.and_then(|limits| limits.kind.rate);
            let is_full = self.fleet_room(of, claimed.now_us).0 == 0;
            let rate_ms = rate.map_or(0, |rate| self.rates.next_start_ms(&kind_gate(of), rate));
            let from_ms = rate_ms.max(if is_full { now_ms + LOOK_MS } else { 0 });
            let first = |suspect: bool| {
                let job = candidates
                    .iter()
                    .find(|job| job.of.lane == of.lane && job.is_suspect == suspect);
                job.map(|job| job.start_ms.max(from_ms))
            };
            let expected = LaneNextDue {
                due_ms: first(false),
                suspect_ms: first(true),
            };
            // With a rate, every time until the next millisecond means now.
            let now_ms = if rate.is_some() { now_ms + 1 } else { 0 };
            let times = |head: &LaneNextDue| {
                [head.due_ms, head.suspect_ms].map(|ms| ms.map(|ms| ms.max(now_ms)))
            };
            ensure!(
                times(got) == times(&expected),
                "{:?} has {got:?}, expected {expected:?}",
                of.lane
            );
            let of_kind = claimed
                .jobs
                .iter()
                .filter(|got| got.job.kind == *of.lane.served_kind())
                .count();
            if of.kind_max.is_none_or(|most| of_kind < most as usize) {
                next.extend(
                    got.due_ms
                        .into_iter()
                        .chain(got.suspect_ms.filter(|_| may_suspect)),
                );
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
}
