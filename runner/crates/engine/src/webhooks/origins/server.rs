//! This runner's requests to one origin: how many may start, and how their results change that.
//! No IO and no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::{JobId, Name};
use hourhand_sandbox::{WebhookDeliveryStatus, WebhookProbeResult};

use super::isolation::WebhookCrashIsolationLocks;
use super::limit::{AdaptiveConcurrencyLimit, ResponseTimeTracker};
use super::outage::WebhookReceiverOutage;

/// For this time after a `busy` response, a receiver without open requests gets no new one.
const BUSY_PAUSE: Duration = Duration::from_millis(200);
/// For this time after a `busy` response, a receiver gets no more requests at once than it had.
const BUSY_LIMIT_DURATION: Duration = Duration::from_secs(5);
/// If long jobs have filled the limit for this time, one job of another kind may start beside them.
const SPARE_AFTER: Duration = Duration::from_secs(1);
/// A kind without a request for this time starts small again, and its outage is no longer reported.
const FORGET_AFTER: Duration = Duration::from_secs(120);
/// A job that keeps failing is reported for a little longer than it snoozes.
const STUCK_FOR: Duration = Duration::from_secs(70);
/// A job snoozes at the 8th, 16th, 32nd and so on of [`WebhookServerState::lone_refusals`]. More snoozes would
/// hide its start delay.
const LONE_REFUSALS_MIN: u32 = 8;

#[derive(Default)]
pub(super) struct WebhookServerState {
    limit: AdaptiveConcurrencyLimit,
    last_busy: Option<LastWebhookBusyResponse>,
    /// How often in a row the receiver was busy although it had no request of this runner.
    lone_refusals: u32,
    pub(super) kinds: BTreeMap<Name, WebhookKindState>,
    /// By the name of a manifest. Manifests differ in their paths and secrets, so one may get
    /// through and another not.
    outages: BTreeMap<String, WebhookReceiverOutage>,
    pub(super) isolation_locks: WebhookCrashIsolationLocks,
}

/// A receiver's response that it has no free slot.
#[derive(Clone, Copy)]
struct LastWebhookBusyResponse {
    at: Monotonic,
    /// The other requests of this runner that the receiver had then.
    open_requests: u32,
}

#[derive(Default)]
pub(super) struct WebhookKindState {
    /// Keeps slow jobs from filling a limit that quick jobs have raised.
    limit: AdaptiveConcurrencyLimit,
    response_times: ResponseTimeTracker,
    manifest: String,
    open_requests: u32,
    /// When one of its requests last began or ended.
    last_used_at: Option<Monotonic>,
    /// When the server last had no capacity for a claim of this kind.
    pub(super) held_back_at: Option<Monotonic>,
    /// For a job that keeps failing without using attempts: the time of its last failure, and the
    /// text for `stats`.
    stuck: Option<(Monotonic, String)>,
}

impl WebhookKindState {
    pub(super) fn stuck_job(&self, now: Monotonic) -> Option<&str> {
        let (failed_at, text) = self.stuck.as_ref()?;
        (now < *failed_at + STUCK_FOR).then_some(text)
    }
}

/// A kind that may have due jobs.
pub(super) struct WebhookKindDemand<'a> {
    pub(super) kind: &'a Name,
    pub(super) manifest: &'a str,
    pub(super) weight: u32,
    pub(super) claimed: u32,
    /// How many more jobs may start.
    pub(super) max_jobs: u32,
}

pub(crate) struct OpenWebhookRequest {
    kind: Name,
    pub(super) manifest: String,
    pub(crate) needs_probe: bool,
    sent_at: Monotonic,
    /// The open requests at that time, with this one.
    open_at_origin: u32,
    open_of_kind: u32,
}

pub(crate) struct WebhookRequestResult {
    pub(crate) delivery: WebhookDeliveryStatus,
    /// The error, unless the job has completed.
    pub(crate) error: Option<String>,
    pub(crate) timeout: Duration,
    pub(crate) requires_outcome: bool,
    pub(crate) is_retry: bool,
    /// The request has failed without using an attempt.
    pub(crate) is_free_failure: bool,
    /// The job's id, if it has had many free failures before.
    pub(crate) often_failed_job: Option<JobId>,
}

impl WebhookServerState {
    pub(super) fn open_requests(&self) -> u32 {
        self.kinds.values().map(|kind| kind.open_requests).sum()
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
    pub(super) fn pause_ends_at(&self, now: Monotonic) -> Option<Monotonic> {
        let checks = self.outages.values().map(|outage| outage.next_check_at);
        let busy_pause_end = self.last_busy.map(|busy| busy.at + BUSY_PAUSE);
        checks.chain(busy_pause_end).filter(|at| *at > now).min()
    }

    /// Lowers each demand to what its kind may start, and sorts the demands by precedence. Returns
    /// how many jobs may start in all. `claimed` counts the claimed jobs of all kinds, and
    /// `fixed_limit` comes from a manifest.
    pub(super) fn allocate_capacity(
        &mut self,
        demands: &mut [WebhookKindDemand<'_>],
        claimed: u32,
        fixed_limit: Option<u32>,
        now: Monotonic,
    ) -> u32 {
        let busy_limit = self.limit_after_busy_response(now);
        let limit = fixed_limit
            .unwrap_or(self.limit.get())
            .min(busy_limit.unwrap_or(u32::MAX));

        // If long jobs fill the adaptive limit, one job of another kind may exceed it.
        let is_adaptive = fixed_limit.is_none() && busy_limit.is_none();
        let are_all_sent = claimed <= self.open_requests();
        let is_quiet = |kind: &WebhookKindState| {
            kind.open_requests == 0 || kind.last_used_at.is_some_and(|at| at + SPARE_AFTER <= now)
        };
        let allows_extra_job =
            is_adaptive && claimed == limit && are_all_sent && self.kinds.values().all(is_quiet);
        let capacity = limit.saturating_sub(claimed) + u32::from(allows_extra_job);

        // The kind with the fewest jobs for its weight comes first, then the least recently used.
        demands.sort_by_key(|demand| {
            let last_used_at = self
                .kinds
                .get(demand.kind)
                .and_then(|kind| kind.last_used_at);
            (demand.claimed * 1_000 / demand.weight, last_used_at)
        });

        // Only one job of a claim may check whether an outage is over.
        let mut may_check = are_all_sent;
        for demand in demands {
            let kind = self.kinds.entry(demand.kind.clone()).or_default();
            let kind_capacity = if allows_extra_job && demand.claimed > 0 {
                0
            } else if let Some(outage) = self.outages.get(demand.manifest)
                && outage.holds_jobs()
            {
                let checks_now = outage.next_check_at <= now && std::mem::take(&mut may_check);
                u32::from(checks_now)
            } else {
                let kind_limit = fixed_limit.unwrap_or(kind.limit.get());
                kind_limit.saturating_sub(demand.claimed)
            };

            demand.max_jobs = demand.max_jobs.min(kind_capacity).min(capacity);
            if demand.max_jobs == 0 {
                kind.held_back_at = Some(now);
            }
        }
        capacity
    }

    /// The limit of parallel requests that a recent `busy` response imposes, if any.
    fn limit_after_busy_response(&self, now: Monotonic) -> Option<u32> {
        let busy = self.last_busy?;

        if now < busy.at + BUSY_PAUSE {
            Some(busy.open_requests)
        } else if now < busy.at + BUSY_LIMIT_DURATION {
            Some(busy.open_requests.max(1))
        } else {
            None
        }
    }

    pub(super) fn begin_request(
        &mut self,
        name: &Name,
        manifest: &str,
        now: Monotonic,
    ) -> OpenWebhookRequest {
        let mut needs_probe = false;
        if let Some(outage) = self.outages.get_mut(manifest) {
            outage.begin_check(now);
            needs_probe = outage.needs_probe;
        }

        let open_at_origin = self.open_requests() + 1;
        let kind = self.kinds.entry(name.clone()).or_default();
        kind.open_requests += 1;
        kind.last_used_at = Some(now);
        manifest.clone_into(&mut kind.manifest);

        OpenWebhookRequest {
            kind: name.clone(),
            manifest: manifest.to_owned(),
            needs_probe,
            sent_at: now,
            open_at_origin,
            open_of_kind: kind.open_requests,
        }
    }

    /// Records the result of a probe. Returns the reason if the probe's job must not be sent.
    pub(super) fn record_probe(
        &mut self,
        manifest: &str,
        probe: WebhookProbeResult,
        now: Monotonic,
    ) -> Option<String> {
        if probe == WebhookProbeResult::Up {
            self.outages.remove(manifest);
        }
        let (WebhookProbeResult::Rejected(reason) | WebhookProbeResult::Unanswered(reason)) =
            &probe
        else {
            return None;
        };

        let outage = self.get_or_begin_outage(manifest, now);
        outage.needs_probe = true;
        if outage.take_fallback(&probe, now) {
            return None;
        }
        Some(reason.clone())
    }

    /// Closes a request, and adapts the limits and outages to its `result`, if it has one. Returns
    /// whether the request's job was refused so often that it may block other jobs.
    pub(super) fn end_request(
        &mut self,
        request: &OpenWebhookRequest,
        result: Option<WebhookRequestResult>,
        now: Monotonic,
    ) -> bool {
        let other_requests = self.open_requests() - 1;
        let kind = self.kinds.entry(request.kind.clone()).or_default();
        kind.open_requests -= 1;
        kind.last_used_at = Some(now);
        let Some(result) = result else {
            return false;
        };

        if let Some(id) = &result.often_failed_job {
            kind.stuck = match &result.error {
                Some(error) if result.is_free_failure => {
                    Some((now, format!("job {id} keeps failing: {error}")))
                }
                _ => None,
            };
        }

        let elapsed = now.saturating_duration_since(request.sent_at);
        let has_completed = result.error.is_none();
        // An error may be quick because no work was done.
        let is_quick = has_completed
            && kind.response_times.record_and_check_quick(
                elapsed,
                request.open_at_origin,
                result.timeout,
            );

        let limits = [
            (&mut self.limit, request.open_at_origin),
            (&mut kind.limit, request.open_of_kind),
        ];
        for (limit, open) in limits {
            match result.delivery {
                WebhookDeliveryStatus::Answered if is_quick => limit.raise(open),
                WebhookDeliveryStatus::Answered
                    if !has_completed && elapsed <= result.timeout / 2 => {}
                WebhookDeliveryStatus::Answered
                | WebhookDeliveryStatus::Overloaded
                | WebhookDeliveryStatus::Busy => limit.lower(),
                _ => limit.halve(open),
            }
        }

        let is_busy = result.delivery == WebhookDeliveryStatus::Busy;
        if is_busy {
            self.last_busy = Some(LastWebhookBusyResponse {
                at: now,
                open_requests: other_requests,
            });
        }
        if is_busy && other_requests == 0 {
            self.lone_refusals = self.lone_refusals.saturating_add(1);
        } else {
            self.lone_refusals = 0;
        }

        self.update_outage(request, result, now);
        self.keeps_refusing() && self.lone_refusals.is_power_of_two()
    }

    /// Ends the outage of the request's manifest if the receiver has responded. Otherwise counts
    /// the failure towards an outage.
    fn update_outage(
        &mut self,
        request: &OpenWebhookRequest,
        result: WebhookRequestResult,
        now: Monotonic,
    ) {
        let manifest = &request.manifest;
        let outage = self.outages.get(manifest);
        let needs_probe = match result.delivery {
            WebhookDeliveryStatus::Answered
            | WebhookDeliveryStatus::Overloaded
            | WebhookDeliveryStatus::Busy => {
                if outage.is_some_and(|outage| outage.is_ended_by_answer(request.sent_at)) {
                    self.outages.remove(manifest);
                }
                return;
            }
            // The next job risks nothing, and a probe can't detect causes such as a wrong secret.
            WebhookDeliveryStatus::Unsent | WebhookDeliveryStatus::Rejected => false,
            _ if result.requires_outcome => true,
            // Repeated failures of one job are no evidence of an outage.
            _ if result.is_retry => return,
            _ => false,
        };

        let outage = self.get_or_begin_outage(manifest, now);
        outage.needs_probe |= needs_probe;
        outage.record_failure(result.error.unwrap_or_default(), now);
    }

    fn get_or_begin_outage(
        &mut self,
        manifest: &str,
        now: Monotonic,
    ) -> &mut WebhookReceiverOutage {
        let entry = self.outages.entry(manifest.to_owned());
        entry.or_insert_with(|| WebhookReceiverOutage::new(now))
    }

    /// Forgets the kinds that have been idle. False if none is left.
    pub(super) fn forget_idle_kinds(&mut self, now: Monotonic) -> bool {
        self.kinds.retain(|_, kind| {
            let last = kind.last_used_at.max(kind.held_back_at);
            kind.open_requests > 0 || last.is_some_and(|at| now < at + FORGET_AFTER)
        });
        self.outages
            .retain(|manifest, _| self.kinds.values().any(|kind| kind.manifest == *manifest));
        !self.kinds.is_empty()
    }
}
