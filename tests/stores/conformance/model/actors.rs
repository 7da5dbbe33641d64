//! The actors of a run: runners that claim, settle, crash and come back, and what they remember.

use std::collections::VecDeque;

use hourhand_store::{ClaimedJob, JobRef, ListedLease, SessionId};

use super::generate::crossed::Manifest;
use super::ops::{Answer, Op};
use super::state::{Key, Model};
use crate::random::Random;

/// Runners at a time.
const RUNNERS: usize = 3;
/// How many old leases and ids are kept for later steps.
const OLD_MAX: usize = 40;

/// The features that a run uses. Stores take shorter ways as long as no job has a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mix {
    Plain,
    /// With keys, limits, batches, `id_until`, `at_latest`, expiry and schedules. Without offers.
    Crossed,
}

#[derive(Debug)]
pub(super) struct Runner {
    pub(super) session: SessionId,
    pub(super) next_token: u64,
}

#[derive(Debug)]
pub(super) struct Actors {
    pub(super) is_crossed: bool,
    /// With more jobs than this, steps delete more than they add.
    pub(super) jobs_max: usize,
    /// Whether the steps work towards a store in which no key is in use.
    pub(super) clears_keys: bool,
    /// The manifest of each kind.
    pub(super) manifests: [Manifest; 3],
    pub(super) runners: Vec<Runner>,
    /// Lost sessions, which claim no more.
    pub(super) lost: Vec<SessionId>,
    /// Leases that are invalid, or soon will be.
    pub(super) old: VecDeque<ListedLease>,
    /// Jobs that were claimed earlier.
    pub(super) claimed: VecDeque<ClaimedJob>,
    /// Generated ids, and names of jobs whose ids newer ones have.
    pub(super) made: VecDeque<Key>,
    /// The job that operators work on at present.
    pub(super) favourite: Option<JobRef>,
    born: u32,
}

impl Actors {
    pub(super) fn new(mix: Mix) -> Self {
        let mut actors = Self {
            is_crossed: mix == Mix::Crossed,
            jobs_max: if mix == Mix::Crossed { 25 } else { 160 },
            clears_keys: false,
            manifests: Default::default(),
            runners: Vec::new(),
            lost: Vec::new(),
            old: VecDeque::new(),
            claimed: VecDeque::new(),
            made: VecDeque::new(),
            favourite: None,
            born: 0,
        };
        for _ in 0..RUNNERS {
            let runner = actors.newcomer();
            actors.runners.push(runner);
        }
        actors
    }

    fn newcomer(&mut self) -> Runner {
        self.born += 1;
        Runner {
            session: SessionId(format!("s{}", self.born).into()),
            next_token: 1,
        }
    }

    /// One runner crashes: its session is lost, and another takes its place.
    pub(super) fn crash(&mut self, random: &mut Random) {
        let newcomer = self.newcomer();
        let who = random.below(self.runners.len());
        let gone = std::mem::replace(&mut self.runners[who], newcomer);
        self.lost.push(gone.session);
        if self.lost.len() > 2 * RUNNERS {
            self.lost.remove(0);
        }
    }

    /// A random session, rarely a lost one.
    pub(super) fn session(&self, random: &mut Random) -> SessionId {
        if !self.lost.is_empty() && random.once_in(6) {
            return random.pick(&self.lost);
        }
        self.runners[random.below(self.runners.len())]
            .session
            .clone()
    }

    /// Remembers what a step used, for later steps. `model` is the state before the step.
    pub(super) fn remember(&mut self, op: &Op, answer: &Answer, model: &Model) {
        match (op, answer) {
            (Op::Claim(request), Answer::Claimed(claimed)) => {
                self.claimed.extend(claimed.jobs.iter().cloned());
                let used = (request.due_max + request.ahead_max) as u64;
                let of_session = |runner: &&mut Runner| runner.session == request.session;
                if let Some(runner) = self.runners.iter_mut().find(of_session) {
                    runner.next_token += used;
                }
            }
            (Op::Settle(settlements), _) => {
                let used = |seen: &ListedLease| settlements.iter().any(|s| s.lease == seen.lease);
                self.old.extend(model.leases().into_iter().filter(used));
            }
            (Op::Reclaim(leases, _), _) => self.old.extend(leases.iter().cloned()),
            (Op::Enqueue(jobs), Answer::Enqueued(answers)) => {
                let made = jobs.iter().zip(answers).filter(|(job, _)| job.id.is_none());
                self.made
                    .extend(made.map(|(job, got)| (job.queue.clone(), got.id.clone())));
            }
            (Op::List(_), Answer::Views(views)) => {
                let followed = views
                    .iter()
                    .filter(|view| view.job.id.as_str().contains('~'));
                self.made.extend(
                    followed
                        .map(|view| (view.job.queue.clone(), view.job.id.clone()))
                        .take(5),
                );
            }
            _ => {}
        }
        while self.old.len() > OLD_MAX {
            self.old.pop_front();
        }
        while self.claimed.len() > OLD_MAX {
            self.claimed.pop_front();
        }
        while self.made.len() > OLD_MAX {
            self.made.pop_front();
        }
    }
}
