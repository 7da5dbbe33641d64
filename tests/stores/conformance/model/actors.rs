//! The actors of a run: runners that claim, settle, crash and come back, and what they remember.

use std::collections::VecDeque;

use hourhand_store::{ClaimedJob, JobRef, ListedLease, SessionId};

use super::generate::features::KindManifest;
use super::ops::{StoreOp, StoreReply};
use super::state::{JobKey, StoreModel, key_of_job};
use crate::random::XorshiftRng;

/// Runners at a time.
const RUNNERS: usize = 3;
/// How many old leases and ids are kept for later steps.
const OLD_MAX: usize = 40;

/// The features that a run uses. Stores take fast paths as long as no job has a key, so both mixes are needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FeatureMix {
    Basic,
    /// With keys, limits, batches, `id_until`, `at_latest`, expiry and schedules. Without offers.
    AllFeatures,
}

#[derive(Debug)]
pub(super) struct SimulatedRunner {
    pub(super) session: SessionId,
    pub(super) next_token: u64,
}

#[derive(Debug)]
pub(super) struct SimulatedActors {
    pub(super) uses_all_features: bool,
    /// With more jobs than this, steps delete more than they add.
    pub(super) jobs_max: usize,
    /// Whether the steps work towards a store in which no key is in use.
    pub(super) clears_keys: bool,
    /// The manifest of each kind.
    pub(super) manifests: [KindManifest; 3],
    pub(super) runners: Vec<SimulatedRunner>,
    /// Lost sessions, which claim no more.
    pub(super) lost: Vec<SessionId>,
    /// Leases that are invalid, or soon will be.
    pub(super) old_leases: VecDeque<ListedLease>,
    /// Jobs that were claimed earlier.
    pub(super) claimed: VecDeque<ClaimedJob>,
    /// Ids that the store has generated, including the names `ID~RECORD` of superseded jobs.
    pub(super) generated_ids: VecDeque<JobKey>,
    /// The job that operators work on at present.
    pub(super) focused_job: Option<JobRef>,
    sessions_started: u32,
}

impl SimulatedActors {
    pub(super) fn new(mix: FeatureMix) -> Self {
        let mut actors = Self {
            uses_all_features: mix == FeatureMix::AllFeatures,
            jobs_max: if mix == FeatureMix::AllFeatures {
                25
            } else {
                160
            },
            clears_keys: false,
            manifests: Default::default(),
            runners: Vec::new(),
            lost: Vec::new(),
            old_leases: VecDeque::new(),
            claimed: VecDeque::new(),
            generated_ids: VecDeque::new(),
            focused_job: None,
            sessions_started: 0,
        };

        for _ in 0..RUNNERS {
            let runner = actors.new_runner();
            actors.runners.push(runner);
        }
        actors
    }

    fn new_runner(&mut self) -> SimulatedRunner {
        self.sessions_started += 1;
        SimulatedRunner {
            session: SessionId(format!("s{}", self.sessions_started).into()),
            next_token: 1,
        }
    }

    /// One runner crashes: its session is lost, and another takes its place.
    pub(super) fn crash(&mut self, random: &mut XorshiftRng) {
        let new_runner = self.new_runner();
        let index = random.below(self.runners.len());
        let gone = std::mem::replace(&mut self.runners[index], new_runner);

        self.lost.push(gone.session);
        if self.lost.len() > 2 * RUNNERS {
            self.lost.remove(0);
        }
    }

    /// A random session, rarely a lost one.
    pub(super) fn session(&self, random: &mut XorshiftRng) -> SessionId {
        if !self.lost.is_empty() && random.once_in(6) {
            return random.pick(&self.lost);
        }

        let index = random.below(self.runners.len());
        self.runners[index].session.clone()
    }

    /// Remembers what a step used, for later steps. `model` is the state before the step.
    pub(super) fn remember(&mut self, op: &StoreOp, reply: &StoreReply, model: &StoreModel) {
        match (op, reply) {
            (StoreOp::Claim(request), StoreReply::Claimed(claimed)) => {
                self.claimed.extend(claimed.jobs.iter().cloned());

                let used = (request.due_max + request.ahead_max) as u64;
                let of_session = |runner: &&mut SimulatedRunner| runner.session == request.session;
                if let Some(runner) = self.runners.iter_mut().find(of_session) {
                    runner.next_token += used;
                }
            }
            (StoreOp::Settle(settlements), _) => {
                for listed in model.leases() {
                    if settlements
                        .iter()
                        .any(|settlement| settlement.lease == listed.lease)
                    {
                        self.old_leases.push_back(listed);
                    }
                }
            }
            (StoreOp::Reclaim(leases, ..), _) => self.old_leases.extend(leases.iter().cloned()),
            (StoreOp::Enqueue(jobs), StoreReply::Enqueued(replies)) => {
                for (job, reply) in jobs.iter().zip(replies) {
                    if job.id.is_none() {
                        self.generated_ids
                            .push_back((job.queue.clone(), reply.id.clone()));
                    }
                }
            }
            (StoreOp::List(_), StoreReply::Views(views)) => {
                let superseded = views
                    .iter()
                    .filter(|view| view.job.id.as_str().contains('~'));
                for view in superseded.take(5) {
                    self.generated_ids.push_back(key_of_job(&view.job));
                }
            }
            _ => {}
        }

        drop_oldest(&mut self.old_leases);
        drop_oldest(&mut self.claimed);
        drop_oldest(&mut self.generated_ids);
    }
}

fn drop_oldest<T>(items: &mut VecDeque<T>) {
    while items.len() > OLD_MAX {
        items.pop_front();
    }
}
