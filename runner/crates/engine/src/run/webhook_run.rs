//! The run of a webhook: it counts the request at its origin, probes before a suspect, and applies the rule for attempts.

use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::outcome::{HistoryEvent, RunEnd};
use hourhand_handlers::Handler;
use hourhand_handlers::route::Route;
use hourhand_sandbox::grants::Origin;
use hourhand_sandbox::{Delivery, Probe, RunReport};

use super::executor::Executor;
use super::guest_job::limits;
use super::provisions::Finished;
use super::webhook_rule::{AWAITS_PROBE_NOTE, Ended, FreeFailures, Verdict};
use crate::shared::active_job::ActiveJob;
use crate::shared::origins::{End, Origins, Request, origin_of};

/// The longest snooze of a suspect that waits for its turn.
const TURN_SNOOZE_MAX: Duration = Duration::from_secs(10);

pub(super) struct WebhookRun<'a> {
    origins: &'a Origins,
    origin: Origin,
    /// `None` once it has ended.
    request: Option<Request>,
    /// A candidate with another [`way`] must fail if it doesn't get through, or its canary would never be aborted.
    has_other_way: bool,
    failures: FreeFailures,
    turn: Option<Monotonic>,
    check: Check,
}

/// What happened before the request.
enum Check {
    NotNeeded,
    /// Another suspect is running. If one of them ends the receiver's process, the other must not lose an attempt.
    NoTurn,
    Probed(Probe),
}

impl<'a> WebhookRun<'a> {
    /// Counts the request at the origin of the stable version, for which the job was claimed.
    pub(super) async fn begin(
        executor: &'a Executor,
        job: &ActiveJob,
        route: &Route,
        history: &[HistoryEvent],
    ) -> Option<Box<Self>> {
        let Route {
            handler, stable, ..
        } = route;
        let origins = &executor.served.origins;
        let origin = origin_of(stable)?;
        let mut run = Box::new(Self {
            origins,
            origin: origin.clone(),
            request: Some(origins.begin(origin, &job.job.kind, &stable.name)),
            has_other_way: stable.version != handler.version && way(stable) != way(handler),
            failures: FreeFailures::of(history),
            turn: None,
            check: Check::NotNeeded,
        });

        if run.failures.is_suspect && !run.has_other_way {
            run.turn = origins.take_turn(origin);
            run.check = match run.turn {
                Some(_) => probe(executor, job, handler).await,
                None => Check::NoTurn,
            };
        }
        Some(run)
    }

    pub(super) fn may_send(&self) -> bool {
        !matches!(
            self.check,
            Check::NoTurn | Check::Probed(Probe::Unanswered(_))
        )
    }

    pub(super) fn finish(
        &mut self,
        job: &ActiveJob,
        handler: &Handler,
        report: RunReport,
    ) -> Finished {
        let (delivery, why) = match (&self.check, &report.end) {
            (Check::NoTurn, _) => {
                let note = format!("{AWAITS_PROBE_NOTE}another job without an answer runs first");
                let time = self.failures.next_snooze().min(TURN_SNOOZE_MAX);
                return snoozed(report, time, note);
            }
            (Check::Probed(Probe::Unanswered(why)), _) => {
                (Some(Delivery::Unsent), Some(why.clone()))
            }
            (_, RunEnd::Completed(_)) => (report.delivery, None),
            (_, RunEnd::Snoozed(_)) => (report.delivery, Some(String::new())),
            (_, RunEnd::Failed { message, .. } | RunEnd::Permanent { message, .. }) => {
                (report.delivery, Some(message.clone()))
            }
            (_, RunEnd::Released(_) | RunEnd::NoRoom(_) | RunEnd::Cancelled) => (None, None),
        };
        let (Some(delivery), Some(to)) = (delivery, &handler.grants.webhook) else {
            return Finished::Now(report);
        };
        let is_about_origin = match delivery {
            Delivery::Answered => true,
            Delivery::Busy => to.url.origin == self.origin,
            _ => !self.has_other_way,
        };
        let Some(request) = self.request.take_if(|_| is_about_origin) else {
            return Finished::Now(report);
        };

        // Alerts show the cause, and a path may be a secret.
        let prefix = format!("POST {}: ", to.url);
        let end = End {
            delivery,
            why: why.as_ref().map(|why| why.replacen(&prefix, "", 1)),
            timeout: Duration::from_millis(limits(job, handler).timeout_ms),
            requires_outcome: to.requires_outcome,
            is_retry: job.attempt > 1,
        };
        let lone_refusals = self.origins.end(&self.origin, &request, Some(end));

        let ended = Ended {
            delivery,
            requires_outcome: to.requires_outcome,
            follows_good_probe: matches!(self.check, Check::Probed(Probe::Marked)),
            lone_refusals,
        };
        let why = why.unwrap_or_default();
        match ended.verdict() {
            Verdict::Counts => Finished::Now(report),
            Verdict::KeepsPlace => Finished::Unstarted(RunReport {
                end: RunEnd::Released(why),
                ..report
            }),
            Verdict::Snoozes(note) => {
                job.log.note(&why);
                snoozed(report, self.failures.next_snooze(), format!("{note}{why}"))
            }
        }
    }
}

async fn probe(executor: &Executor, job: &ActiveJob, handler: &Handler) -> Check {
    tokio::select! {
        probe = executor.sandbox.probe(&handler.module, &handler.grants) => {
            probe.map_or(Check::NotNeeded, Check::Probed)
        }
        // The sandbox sends nothing for a job that is stopped.
        _ = job.stop.stopped() => Check::NotNeeded,
    }
}

/// Jitter spreads the jobs that have failed together.
fn snoozed(report: RunReport, time: Duration, note: String) -> Finished {
    let time = time.mul_f64(1.0 - crate::random_unit() / 2.0);
    let report = RunReport {
        end: RunEnd::Snoozed(time.as_millis() as u64),
        ..report
    };
    Finished::Waits(report, note)
}

/// The settings that decide whether a request gets through.
fn way(handler: &Handler) -> Option<impl PartialEq> {
    let to = handler.grants.webhook.as_ref()?;
    Some((
        &to.url,
        &to.secrets,
        &to.headers,
        to.requires_outcome,
        &handler.grants.secrets,
    ))
}

impl Drop for WebhookRun<'_> {
    fn drop(&mut self) {
        if let Some(request) = &self.request {
            self.origins.end(&self.origin, request, None);
        }
        if let Some(turn) = self.turn {
            self.origins.end_turn(&self.origin, turn);
        }
    }
}
