//! Makes the store calls of one claim: it gives keys to jobs that need them, and takes the jobs that may start.

use std::sync::Arc;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::{
    BATCH_MAX, CLAIM_LANES_MAX, ClaimRequest, Claimed, GetsKey, LaneHead, StoreError,
};

use super::job_keys::{
    PassedLimits, needs_keys, take_misplaced, with_its_key, with_keys, without_keys,
};
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::session::Session;
use crate::liveness::store_link::StoreLink;
use crate::shared::served::Served;

pub(super) struct Claims {
    link: Arc<StoreLink>,
    session: Arc<Session>,
    heartbeat: Arc<Heartbeat>,
    served: Arc<Served>,
    /// Moving average, in microseconds.
    pub(super) round_trip_us: f64,
    passed_limits: PassedLimits,
}

/// Why a claim has no answer.
pub(super) enum NoClaim {
    /// A heartbeat must first show that the store knows this session and its jobs.
    NeedsBeat,
    /// The session's claim has not been ended.
    Failed(StoreError),
}

impl Claims {
    pub(super) fn new(
        link: Arc<StoreLink>,
        session: Arc<Session>,
        heartbeat: Arc<Heartbeat>,
        served: Arc<Served>,
    ) -> Self {
        Self {
            link,
            session,
            heartbeat,
            served,
            round_trip_us: 500.0,
            passed_limits: PassedLimits::default(),
        }
    }

    /// The heartbeat counter that a claim may rely on. `None` while this runner may not own all its jobs in flight.
    pub(super) fn relies_on(&self) -> Option<u64> {
        self.heartbeat
            .rollback
            .claims_rely_on()
            .filter(|_| !self.session.contact.is_doubtful())
    }

    /// Claims jobs, and fills in the request's beat and tokens. Also returns when the store was asked. The caller ends the
    /// session's claim once it has the jobs in flight.
    pub(super) async fn claim(
        &mut self,
        request: &mut ClaimRequest,
    ) -> Result<(Claimed, Monotonic), NoClaim> {
        let places = (0..request.lanes.len())
            .filter(|place| needs_keys(&self.served, &request.lanes[*place]));
        let places: Vec<usize> = places.collect();
        let (mut claimed, asked) = match places.is_empty() {
            true => self.ask(request).await?,
            false => self.claim_by_keys(request, &places).await?,
        };
        self.give_keys(&take_misplaced(&self.served, &mut claimed.jobs))
            .await;
        self.link
            .metrics
            .claimed(monotonic().duration_since(asked), &claimed.jobs);
        self.heartbeat.share.claimed(&claimed.jobs);
        self.passed_limits.warn(&request.lanes, &claimed.jobs);
        Ok((claimed, asked))
    }

    /// Moves the first jobs of the lanes at `places` into their lanes for keys, and then claims from there.
    async fn claim_by_keys(
        &mut self,
        request: &ClaimRequest,
        places: &[usize],
    ) -> Result<(Claimed, Monotonic), NoClaim> {
        let mut left: Vec<LaneHead> = Vec::new();
        for some in places.chunks(CLAIM_LANES_MAX / 2) {
            let lanes = some
                .iter()
                .flat_map(|place| without_keys(&request.lanes[*place]))
                .collect();
            let mut looks = ClaimRequest {
                lanes,
                due_max: BATCH_MAX,
                suspect: true,
                ..request.clone()
            };
            let (Claimed { jobs, heads, .. }, _) = self.ask(&mut looks).await?;
            let jobs: Vec<GetsKey> = jobs
                .into_iter()
                .map(|job| with_its_key(&self.served, job))
                .collect();
            self.give_keys(&jobs).await;
            self.session.end_claim();
            left.extend(heads.into_iter().step_by(2));
        }
        let mut by_keys = request.clone();
        places
            .iter()
            .for_each(|place| by_keys.lanes[*place] = with_keys(&request.lanes[*place]));
        let (mut claimed, asked) = self.ask(&mut by_keys).await?;
        for (place, left) in places.iter().zip(left) {
            claimed.heads[*place] = claimed.heads[*place].or_earlier(left);
        }
        Ok((claimed, asked))
    }

    /// Begins a claim of the session, and asks the store.
    async fn ask(&mut self, request: &mut ClaimRequest) -> Result<(Claimed, Monotonic), NoClaim> {
        request.beat = self.relies_on().ok_or(NoClaim::NeedsBeat)?;
        request.first_token = self.session.begin_claim(2 * BATCH_MAX as u64);
        let asked = monotonic();
        let claimed = self
            .link
            .store
            .claim(request)
            .await
            .map_err(NoClaim::Failed)?;
        let took = monotonic().duration_since(asked);
        self.round_trip_us += (took.as_micros() as f64 - self.round_trip_us) / 8.0;
        if claimed.beat < request.beat {
            self.session.end_claim();
            return Err(NoClaim::NeedsBeat);
        }
        self.heartbeat.rollback.claimed(claimed.beat);
        Ok((claimed, asked))
    }

    async fn give_keys(&self, jobs: &[GetsKey]) {
        if jobs.is_empty() {
            return;
        }
        let given = self.link.store.give_keys(jobs).await;
        if given.as_ref().ok() != Some(&(jobs.len() as u64)) {
            // The rescuer finds their leases, as it does after a lost claim reply, and releases them.
            tracing::debug!(
                jobs = jobs.len(),
                ?given,
                "jobs did not get their keys: they are claimed again"
            );
            self.session.lose_claim();
        }
    }
}
