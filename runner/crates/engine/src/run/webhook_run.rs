//! The run of a webhook: its request counts at its origin, and the server's faults are not the job's.

use std::time::Duration;

use hourhand_core::outcome::RunEnd;
use hourhand_handlers::Handler;
use hourhand_handlers::route::Route;
use hourhand_sandbox::grants::Origin;
use hourhand_sandbox::{Delivery, RunReport};

use super::provisions::Finished;
use crate::shared::active_job::ActiveJob;
use crate::shared::origins::{End, Origins, Request, Verdict, origin_of};

pub(super) struct WebhookRun<'a> {
    origins: &'a Origins,
    origin: Origin,
    /// `None` once it has ended.
    request: Option<Request>,
    /// A candidate with another [`way`] must fail if it doesn't get through, or its canary would never be aborted.
    has_other_way: bool,
}

impl<'a> WebhookRun<'a> {
    /// Counts the request at the origin of the stable version, for which the job was claimed.
    pub(super) fn begin(origins: &'a Origins, job: &ActiveJob, route: &Route) -> Option<Box<Self>> {
        let Route {
            handler, stable, ..
        } = route;
        let origin = origin_of(stable)?.clone();
        let request = Some(origins.begin(&origin, &job.job.kind, &stable.name, job.lease.record));
        let has_other_way = stable.version != handler.version && way(stable) != way(handler);
        Some(Box::new(Self {
            origins,
            origin,
            request,
            has_other_way,
        }))
    }

    pub(super) fn finish(
        &mut self,
        job: &ActiveJob,
        handler: &Handler,
        report: RunReport,
    ) -> Finished {
        let why = match &report.end {
            RunEnd::Completed(_) => None,
            RunEnd::Failed { message, .. } | RunEnd::Permanent { message, .. } => {
                Some(message.clone())
            }
            RunEnd::Snoozed(_) => Some(String::new()),
            RunEnd::Released(_) | RunEnd::NoRoom(_) | RunEnd::Cancelled => {
                return Finished::Now(report);
            }
        };
        let Some(to) = &handler.grants.webhook else {
            return Finished::Now(report);
        };
        let prefix = format!("POST {}: ", to.url);
        let counts = |delivery: &Delivery| match delivery {
            Delivery::Answered => true,
            Delivery::Busy => to.url.origin == self.origin,
            _ => !self.has_other_way,
        };
        let end = report.delivery.filter(counts).map(|delivery| End {
            delivery,
            // Alerts show it, and a path may be a secret.
            why: why.as_ref().map(|why| why.replacen(&prefix, "", 1)),
            timeout: Duration::from_millis(super::guest_job::limits(job, handler).timeout_ms),
            requires_outcome: to.requires_outcome,
        });
        let why = why.unwrap_or_default();
        match self.end(end) {
            Verdict::Counts => Finished::Now(report),
            Verdict::NeverLast => Finished::NeverLast(report),
            Verdict::Waits => Finished::Unstarted(RunReport {
                end: RunEnd::Released(why),
                ..report
            }),
            Verdict::StepsAside(time) => {
                job.log.note(&why);
                // A job that crashes its receiver must not meet the same others each time.
                let time = time.mul_f64(1.0 - crate::random_unit() / 2.0);
                let report = RunReport {
                    end: RunEnd::Snoozed(time.as_millis() as u64),
                    ..report
                };
                // After a dropped connection, the application may have done the work.
                let is_start = report.delivery == Some(Delivery::Dropped);
                if is_start {
                    Finished::Now(report)
                } else {
                    Finished::Waits(report, why)
                }
            }
        }
    }

    fn end(&mut self, end: Option<End>) -> Verdict {
        self.request.take().map_or(Verdict::Counts, |request| {
            self.origins.end(&self.origin, request, end)
        })
    }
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
        self.end(None);
    }
}
