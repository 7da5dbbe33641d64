//! The requests of this runner to one origin: how many may start, and what their ends show. No IO and no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_sandbox::Delivery;

use super::health::{ASIDE, Health};
use super::limit::{Limit, Pace};

/// A receiver without a free slot gets no request for the first time, and no more than it has taken for the second.
const FULL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// If long jobs have filled the limit for this time, one job of another kind may start beside them.
const SPARE_AFTER: Duration = Duration::from_secs(1);
/// The longest pause between two probes.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The same after a job has stepped aside. Good jobs may wait behind a row of bad ones.
const PAUSE_ASIDE_MAX: Duration = Duration::from_millis(200);
/// For how long a request that got through shows that the failures of another kind are no outage.
const WORKS_FOR: Duration = Duration::from_secs(10);
/// A kind without a request for this time starts small again, and its outage is no longer reported.
const FORGET_AFTER: Duration = ASIDE.1.saturating_mul(2);

#[derive(Default)]
pub(super) struct Server {
    limit: Limit,
    /// When the receiver last had no free slot, and how many of this runner's requests it had then.
    full: Option<(Monotonic, u32)>,
    pub(super) kinds: BTreeMap<Name, Kind>,
    /// By the name of a manifest. Manifests differ in their paths and secrets, so one may get through and another not.
    health: BTreeMap<String, Health>,
}

#[derive(Default)]
pub(super) struct Kind {
    /// Keeps slow jobs from filling a limit that quick jobs have raised.
    limit: Limit,
    pace: Pace,
    manifest: String,
    open: u32,
    /// When one of its requests last began or ended.
    used: Option<Monotonic>,
    /// Since when none of its requests has got through.
    failing: Option<Monotonic>,
    /// When a claim last got no place for it.
    pub(super) refused: Option<Monotonic>,
}

/// A kind that may have due jobs.
pub(super) struct Want<'a> {
    pub(super) kind: &'a Name,
    pub(super) manifest: &'a str,
    pub(super) weight: u32,
    /// Its claimed jobs.
    pub(super) busy: u32,
    /// How many more may start.
    pub(super) most: u32,
}

/// An open request.
pub(crate) struct Request {
    kind: Name,
    pub(super) manifest: String,
    record: u64,
    sent: Monotonic,
    /// The open requests at that time, with this one: to its origin, and of its kind.
    open: (u32, u32),
}

/// How a request ended.
pub(crate) struct End {
    pub(crate) delivery: Delivery,
    /// The error, unless the job has completed.
    pub(crate) why: Option<String>,
    pub(crate) timeout: Duration,
    pub(crate) requires_outcome: bool,
}

/// What the end of a request means for its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The run counts as it has ended.
    Counts,
    /// It counts, but is not the job's last.
    NeverLast,
    /// The job has not started, and keeps its place.
    Waits,
    /// It doesn't count, and other jobs probe for this time.
    StepsAside(Duration),
}

impl Server {
    pub(super) fn open(&self) -> u32 {
        self.kinds.values().map(|kind| kind.open).sum()
    }

    /// Why only probes are sent for a manifest, if so.
    pub(super) fn trouble(&self, manifest: &str) -> Option<&str> {
        self.health.get(manifest)?.trouble()
    }

    /// The next time at which a pause ends.
    pub(super) fn opens_at(&self, now: Monotonic) -> Option<Monotonic> {
        let probes = self.health.values().filter_map(Health::probe_at);
        probes
            .chain(self.full.map(|(at, _)| at + FULL.0))
            .filter(|at| *at > now)
            .min()
    }

    /// Lowers what each kind may start, sorts the kinds by their turn, and returns the places that they have together.
    /// `busy` counts the claimed jobs of all kinds, and `fixed` is a manifest's limit.
    pub(super) fn share(
        &mut self,
        wants: &mut [Want<'_>],
        busy: u32,
        fixed: Option<u32>,
        now: Monotonic,
    ) -> u32 {
        let taken = self.full.filter(|(at, _)| now < *at + FULL.1);
        let taken = taken.map(|(at, open)| open.max((now >= at + FULL.0).into()));
        let limit = fixed
            .unwrap_or(self.limit.get())
            .min(taken.unwrap_or(u32::MAX));
        let is_still =
            |kind: &Kind| kind.open == 0 || kind.used.is_some_and(|at| at + SPARE_AFTER <= now);
        let are_all_sent = busy <= self.open();
        let is_spare = fixed.or(taken).is_none()
            && busy == limit
            && are_all_sent
            && self.kinds.values().all(is_still);
        let (free, mut may_probe) = (
            limit.saturating_sub(busy) + u32::from(is_spare),
            are_all_sent,
        );
        // The kind with the fewest places comes first, and then the one that has waited longest.
        wants.sort_by_key(|it| {
            (
                it.busy * 1_000 / it.weight,
                self.kinds.get(it.kind).and_then(|kind| kind.used),
            )
        });
        for want in wants {
            let kind = self.kinds.entry(want.kind.clone()).or_default();
            let own = match self.health.get(want.manifest).and_then(Health::probe_at) {
                _ if is_spare && want.busy > 0 => 0,
                Some(at) => (at <= now && std::mem::take(&mut may_probe)).into(),
                None => fixed.unwrap_or(kind.limit.get()).saturating_sub(want.busy),
            };
            want.most = want.most.min(own).min(free);
            if want.most == 0 {
                kind.refused = Some(now);
            }
        }
        free
    }

    pub(super) fn begin(
        &mut self,
        name: &Name,
        manifest: &str,
        record: u64,
        now: Monotonic,
    ) -> Request {
        let all = self.open() + 1;
        let kind = self.kinds.entry(name.clone()).or_default();
        (kind.open, kind.used) = (kind.open + 1, Some(now));
        manifest.clone_into(&mut kind.manifest);
        self.health
            .entry(manifest.to_owned())
            .or_default()
            .sent(now);
        Request {
            kind: name.clone(),
            manifest: manifest.to_owned(),
            record,
            sent: now,
            open: (all, kind.open),
        }
    }

    /// Closes a request. Without an `end`, it shows nothing about the server.
    pub(super) fn end(&mut self, request: &Request, end: Option<End>, now: Monotonic) -> Verdict {
        let (
            others,
            Request {
                record, sent, open, ..
            },
        ) = (self.open() - 1, request);
        let kind = self.kinds.entry(request.kind.clone()).or_default();
        (kind.open, kind.used) = (kind.open - 1, Some(now));
        let Some(End {
            delivery,
            why,
            timeout,
            requires_outcome,
        }) = end
        else {
            return Verdict::Counts;
        };
        let health = self.health.entry(request.manifest.clone()).or_default();
        let mut pause_max = PAUSE_MAX;
        let limits = [(&mut self.limit, open.0), (&mut kind.limit, open.1)];
        let verdict = match delivery {
            Delivery::Busy => {
                health.answered(*record, *sent);
                self.full = Some((now, others));
                limits.into_iter().for_each(|(limit, _)| limit.lower());
                return Verdict::Waits;
            }
            Delivery::Answered | Delivery::Strained => {
                health.answered(*record, *sent);
                kind.failing = None;
                let took = now.saturating_duration_since(*sent);
                // An error may be quick because no work was done.
                if why.is_none() && kind.pace.is_quick(took, open.0, timeout) {
                    limits
                        .into_iter()
                        .for_each(|(limit, open)| limit.raise(open));
                } else if why.is_none() || delivery == Delivery::Strained || took > timeout / 2 {
                    limits.into_iter().for_each(|(limit, _)| limit.lower());
                }
                return Verdict::Counts;
            }
            Delivery::Unsent => Verdict::Waits,
            Delivery::TurnedAway | Delivery::Dropped | Delivery::TimedOut => {
                let is_free = delivery == Delivery::TurnedAway
                    || delivery == Delivery::Dropped && requires_outcome;
                match health.blame(*record, now) {
                    None if delivery == Delivery::TurnedAway => return Verdict::NeverLast,
                    Some(count) if is_free => {
                        pause_max = PAUSE_ASIDE_MAX;
                        Verdict::StepsAside(
                            ASIDE
                                .0
                                .saturating_mul(2u32.saturating_pow(count - 1))
                                .min(ASIDE.1),
                        )
                    }
                    Some(1) => Verdict::Counts,
                    // The attempts of one job show no outage.
                    _ => {
                        limits.into_iter().for_each(|(limit, _)| limit.lower());
                        return Verdict::Counts;
                    }
                }
            }
        };
        kind.limit.halve(open.1);
        let since = now
            - now
                .saturating_duration_since(*kind.failing.get_or_insert(now))
                .min(WORKS_FOR);
        if verdict == Verdict::Waits || !health.has_worked_since(since) {
            self.limit.halve(open.0);
            health.failed(why.unwrap_or_default(), pause_max, now);
        }
        verdict
    }

    /// Forgets the kinds that have been idle. False if none is left.
    pub(super) fn tidy(&mut self, now: Monotonic) -> bool {
        self.kinds.retain(|_, kind| {
            kind.open > 0
                || kind
                    .used
                    .max(kind.refused)
                    .is_some_and(|at| now < at + FORGET_AFTER)
        });
        self.health
            .retain(|manifest, _| self.kinds.values().any(|kind| kind.manifest == *manifest));
        !self.kinds.is_empty()
    }
}
