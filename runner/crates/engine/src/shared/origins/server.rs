//! The requests of this runner to one origin: how many may start, and what their ends show. No IO and no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::{JobId, Name};
use hourhand_sandbox::{Delivery, Probe};

use super::limit::{Limit, Pace};
use super::outage::Outage;
use super::turns::Turns;

/// A receiver without a free slot gets no request for the first time, and no more than it has taken for the second.
const FULL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// If long jobs have filled the limit for this time, one job of another kind may start beside them.
const SPARE_AFTER: Duration = Duration::from_secs(1);
/// A kind without a request for this time starts small again, and its outage is no longer reported.
const FORGET_AFTER: Duration = Duration::from_secs(120);
/// A job that keeps failing is reported for a little longer than it snoozes.
const STUCK_FOR: Duration = Duration::from_secs(70);
/// A job snoozes at the 8th, 16th, 32nd and so on of [`Server::lone_refusals`]. More snoozes would hide its start delay.
const LONE_REFUSALS_MIN: u32 = 8;

#[derive(Default)]
pub(super) struct Server {
    limit: Limit,
    /// When the receiver last had no free slot, and how many of this runner's requests it had then.
    full: Option<(Monotonic, u32)>,
    /// How often in a row the receiver was busy although it had no request of this runner.
    lone_refusals: u32,
    pub(super) kinds: BTreeMap<Name, Kind>,
    /// By the name of a manifest. Manifests differ in their paths and secrets, so one may get through and another not.
    outages: BTreeMap<String, Outage>,
    pub(super) turns: Turns,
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
    /// When a claim last got no place for it.
    pub(super) refused: Option<Monotonic>,
    /// For a job that keeps failing without using attempts: the time of its last failure, and the text for `stats`.
    stuck: Option<(Monotonic, String)>,
}

impl Kind {
    pub(super) fn stuck_job(&self, now: Monotonic) -> Option<&str> {
        let (failed, text) = self.stuck.as_ref()?;
        (now < *failed + STUCK_FOR).then_some(text)
    }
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
    pub(crate) needs_probe: bool,
    sent: Monotonic,
    /// The open requests at that time, with this one.
    open_at_origin: u32,
    open_of_kind: u32,
}

/// How a request ended.
pub(crate) struct End {
    pub(crate) delivery: Delivery,
    /// The error, unless the job has completed.
    pub(crate) why: Option<String>,
    pub(crate) timeout: Duration,
    pub(crate) requires_outcome: bool,
    pub(crate) is_retry: bool,
    pub(crate) is_free_failure: bool,
    /// The job's id, if it has had many free failures before.
    pub(crate) often_failed_job: Option<JobId>,
}

impl Server {
    pub(super) fn open(&self) -> u32 {
        self.kinds.values().map(|kind| kind.open).sum()
    }

    /// Why the application of a manifest counts as unavailable, if it does.
    pub(super) fn outage_cause(&self, manifest: &str) -> Option<&str> {
        self.outages.get(manifest)?.reported_cause()
    }

    /// Whether the receiver has answered `busy` so often in a row that jobs snooze.
    pub(super) fn keeps_refusing(&self) -> bool {
        self.lone_refusals >= LONE_REFUSALS_MIN
    }

    /// The next time at which a pause ends.
    pub(super) fn opens_at(&self, now: Monotonic) -> Option<Monotonic> {
        let checks = self.outages.values().map(|outage| outage.check_at);
        checks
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
        let free = limit.saturating_sub(busy) + u32::from(is_spare);

        // The kind with the fewest places comes first, and then the one that has waited longest.
        wants.sort_by_key(|it| {
            let used = self.kinds.get(it.kind).and_then(|kind| kind.used);
            (it.busy * 1_000 / it.weight, used)
        });

        let mut may_check = are_all_sent;
        for want in wants {
            let kind = self.kinds.entry(want.kind.clone()).or_default();
            let own = match self.outages.get(want.manifest) {
                _ if is_spare && want.busy > 0 => 0,
                Some(outage) if outage.holds_jobs() => {
                    u32::from(outage.check_at <= now && std::mem::take(&mut may_check))
                }
                _ => fixed.unwrap_or(kind.limit.get()).saturating_sub(want.busy),
            };
            want.most = want.most.min(own).min(free);
            if want.most == 0 {
                kind.refused = Some(now);
            }
        }
        free
    }

    pub(super) fn begin(&mut self, name: &Name, manifest: &str, now: Monotonic) -> Request {
        let mut needs_probe = false;
        if let Some(outage) = self.outages.get_mut(manifest) {
            outage.check_began(now);
            needs_probe = outage.needs_probe;
        }

        let open_at_origin = self.open() + 1;
        let kind = self.kinds.entry(name.clone()).or_default();
        kind.open += 1;
        kind.used = Some(now);
        manifest.clone_into(&mut kind.manifest);
        Request {
            kind: name.clone(),
            manifest: manifest.to_owned(),
            needs_probe,
            sent: now,
            open_at_origin,
            open_of_kind: kind.open,
        }
    }

    /// Returns why the job of this probe must not be sent, if so.
    pub(super) fn probed(
        &mut self,
        manifest: &str,
        probe: Probe,
        now: Monotonic,
    ) -> Option<String> {
        if probe == Probe::Good {
            self.outages.remove(manifest);
        }
        let (Probe::Rejected(why) | Probe::Unanswered(why)) = &probe else {
            return None;
        };

        let outage = self.outage(manifest, now);
        outage.needs_probe = true;
        (!outage.take_fallback(&probe, now)).then(|| why.clone())
    }

    /// Closes a request. Without an `end`, it shows nothing about the server. Returns whether the job may block others.
    pub(super) fn end(&mut self, request: &Request, end: Option<End>, now: Monotonic) -> bool {
        let others = self.open() - 1;
        let kind = self.kinds.entry(request.kind.clone()).or_default();
        kind.open -= 1;
        kind.used = Some(now);
        let Some(end) = end else {
            return false;
        };

        if let Some(id) = &end.often_failed_job {
            let why = end.why.as_ref().filter(|_| end.is_free_failure);
            kind.stuck = why.map(|why| (now, format!("job {id} keeps failing: {why}")));
        }

        let took = now.saturating_duration_since(request.sent);
        let has_completed = end.why.is_none();
        // An error may be quick because no work was done.
        let is_quick = has_completed
            && kind
                .pace
                .is_quick(took, request.open_at_origin, end.timeout);
        let limits = [
            (&mut self.limit, request.open_at_origin),
            (&mut kind.limit, request.open_of_kind),
        ];
        for (limit, open) in limits {
            match end.delivery {
                Delivery::Answered if is_quick => limit.raise(open),
                Delivery::Answered if !has_completed && took <= end.timeout / 2 => {}
                Delivery::Answered | Delivery::Strained | Delivery::Busy => limit.lower(),
                _ => limit.halve(open),
            }
        }

        let is_busy = end.delivery == Delivery::Busy;
        if is_busy {
            self.full = Some((now, others));
        }
        self.lone_refusals = match is_busy && others == 0 {
            true => self.lone_refusals.saturating_add(1),
            false => 0,
        };

        self.update_outage(request, end, now);
        self.keeps_refusing() && self.lone_refusals.is_power_of_two()
    }

    fn update_outage(&mut self, request: &Request, end: End, now: Monotonic) {
        let manifest = &request.manifest;
        let outage = self.outages.get(manifest);
        let needs_probe = match end.delivery {
            Delivery::Answered | Delivery::Strained | Delivery::Busy => {
                if outage.is_some_and(|outage| outage.is_ended_by_answer(request.sent)) {
                    self.outages.remove(manifest);
                }
                return;
            }
            // The next job risks nothing, and a probe doesn't meet causes such as a wrong secret.
            Delivery::Unsent | Delivery::TurnedAway => false,
            _ if end.requires_outcome => true,
            // The attempts of one job show no outage.
            _ if end.is_retry => return,
            _ => false,
        };

        let outage = self.outage(manifest, now);
        outage.needs_probe |= needs_probe;
        outage.failed(end.why.unwrap_or_default(), now);
    }

    fn outage(&mut self, manifest: &str, now: Monotonic) -> &mut Outage {
        let entry = self.outages.entry(manifest.to_owned());
        entry.or_insert_with(|| Outage::new(now))
    }

    /// Forgets the kinds that have been idle. False if none is left.
    pub(super) fn tidy(&mut self, now: Monotonic) -> bool {
        self.kinds.retain(|_, kind| {
            let last = kind.used.max(kind.refused);
            kind.open > 0 || last.is_some_and(|at| now < at + FORGET_AFTER)
        });
        self.outages
            .retain(|manifest, _| self.kinds.values().any(|kind| kind.manifest == *manifest));
        !self.kinds.is_empty()
    }
}
