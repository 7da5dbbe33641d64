//! Connects webhooks to claims, to the start of a job, and to heartbeats.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_core::clock::monotonic;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_sandbox::GuestJob;
use hourhand_store::Settlement;

use super::attempt::WebhookAttempt;
use super::origins::WebhookServerStatesByOrigin;
use crate::databases::receipt::webhook_key;
use crate::liveness::heartbeat_listener::{HeartbeatListener, OutgoingHeartbeat};
use crate::run::attempt::JobAttempt;
use crate::run::executor::JobExecutor;
use crate::run::start_check::StartCheck;
use crate::shared::active_job::ActiveJob;
use crate::shared::claim_limits::{ClaimDemand, ClaimLimits};
use crate::shared::guest_job::build_guest_job;

impl StartCheck for WebhookServerStatesByOrigin {
    fn limit_claim(&self, demand: &ClaimDemand<'_>, limits: &mut ClaimLimits) {
        self.share_capacity(demand, limits);
    }

    fn run_instead<'a>(
        &'a self,
        executor: &'a Arc<JobExecutor>,
        job: &'a Arc<ActiveJob>,
        route: &'a HandlerVersionRoute,
    ) -> Option<BoxFuture<'a, Settlement>> {
        let is_webhook = route.handler.grants.webhook.is_some();
        if !is_webhook {
            return None;
        }

        Some(Box::pin(async {
            let settlement = send_job(self, executor, job, route).await;
            settlement.unwrap_or_else(|| executor.retention.release(job))
        }))
    }
}

impl HeartbeatListener for WebhookServerStatesByOrigin {
    fn add_to_report(&self, heartbeat: &mut OutgoingHeartbeat<'_>) {
        let snapshot = heartbeat.served.registry.snapshot();
        heartbeat.report.origins = self.waits(&snapshot, monotonic());
    }
}

/// Runs the attempt that sends a job to its application. `None` if the job must be released.
async fn send_job(
    origins: &WebhookServerStatesByOrigin,
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    route: &HandlerVersionRoute,
) -> Option<Settlement> {
    let key = webhook_key(&executor.served.namespace, &job.job);
    let mut guest_job = build_guest_job(&executor.served, job, &route.handler);
    guest_job
        .facts
        .push((GuestJob::WEBHOOK_KEY_FACT.to_owned(), key));

    // `None` for a candidate whose stable version is no webhook.
    let request = tokio::select! {
        request = WebhookAttempt::begin(origins, executor, job, route) => request,
        _ = job.stop.stopped() => return None,
    };

    let mut attempt = JobAttempt::begin(executor, job, route, &guest_job).await?;
    let report = if request.as_ref().is_some_and(WebhookAttempt::is_held) {
        attempt.skip_handler()
    } else {
        attempt.run_handler(guest_job).await
    };

    let final_report = match request {
        Some(request) => request.finish(job, &route.handler, report),
        None => attempt.end_transaction(report).await,
    };
    let ended = attempt.end(final_report).await;
    Some(ended.into_settlement(executor))
}
