//! What an attempt needs besides its sandbox, by the grants of its handler: a webhook's key and
//! request, or a database's transaction.
//!
//! A new kind of handler adds its part here.

use std::sync::Arc;

use hourhand_core::outcome::SandboxOutcome;
use hourhand_handlers::Handler;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_sandbox::{
    AttemptGrantsAndServices, GuestJob, HostServices, JournalRecorder, SandboxAttemptReport,
};

use super::executor::JobExecutor;
use super::finished_attempt::FinishedAttempt;
use super::retry_policy::make_mismatch_retryable;
use crate::databases::attempt::DatabaseBackedAttempt;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::{effective_limits, inherit_batch_scope};
use crate::webhooks::attempt::WebhookAttempt;
use crate::webhooks::key;

pub(super) struct AttemptResources<'a> {
    executor: &'a JobExecutor,
    job: &'a Arc<ActiveJob>,
    handler: &'a Handler,
    sql: Option<DatabaseBackedAttempt>,
    webhook: Option<Box<WebhookAttempt<'a>>>,
}

impl<'a> AttemptResources<'a> {
    /// Acquires what the handler needs, and adds metadata to `guest_job`. `None` if the job must be
    /// released.
    ///
    /// The futures are boxed, so that the future of a job that needs neither stays small.
    pub(super) async fn acquire(
        executor: &'a Arc<JobExecutor>,
        job: &'a Arc<ActiveJob>,
        route: &'a HandlerVersionRoute,
        guest_job: &mut GuestJob,
    ) -> Option<Self> {
        let handler = &route.handler;

        let mut webhook = None;
        if handler.grants.webhook.is_some() {
            let history = Box::pin(key::read_history(executor, job)).await?;
            let key = Box::pin(key::idempotency_key(executor, job, &history)).await?;
            guest_job.facts.push((GuestJob::KEY_FACT.to_owned(), key));

            webhook = tokio::select! {
                run = Box::pin(WebhookAttempt::begin(executor, job, route, &history)) => run,
                _ = job.stop.stopped() => return None,
            };
        }

        let may_have_run = job.attempt > 1 || job.crashes > 0;
        let sql = if handler.grants.sql.is_empty() {
            None
        } else {
            Some(
                Box::pin(DatabaseBackedAttempt::start(
                    executor,
                    job,
                    handler,
                    may_have_run,
                ))
                .await?,
            )
        };

        Some(Self {
            executor,
            job,
            handler,
            sql,
            webhook,
        })
    }

    /// Runs the handler, unless a database or an application keeps it from starting.
    pub(super) async fn run_handler(
        &self,
        guest_job: GuestJob,
        recorder: Option<Arc<JournalRecorder>>,
    ) -> SandboxAttemptReport {
        let Self {
            executor,
            job,
            handler,
            sql,
            webhook,
        } = self;

        let services: Arc<dyn HostServices> = Arc::<ActiveJob>::clone(job);
        let access = AttemptGrantsAndServices {
            grants: Arc::clone(&handler.grants),
            services: Some(services),
            http_mock: None,
            sql: sql.as_ref().and_then(DatabaseBackedAttempt::sql_executor),
            recorder,
        };

        let waits_for_database = sql.is_some() && access.sql.is_none();
        let waits_for_application = webhook.as_ref().is_some_and(|run| run.is_held());
        if waits_for_database || waits_for_application {
            return SandboxAttemptReport::before_start(SandboxOutcome::Released(String::new()));
        }

        let limits = effective_limits(job, handler);
        let stop = job.stop.clone();
        let log = Arc::clone(&job.log);
        executor
            .sandbox
            .run_with(&handler.module, guest_job, &limits, access, stop, log)
            .await
    }

    /// Whether a statement with `autocommit` may have written.
    pub(super) fn has_committed(&self) -> bool {
        self.sql
            .as_ref()
            .is_some_and(DatabaseBackedAttempt::has_committed)
    }

    /// Commits or rolls back what the handler wrote outside the store, or ends its request.
    pub(super) async fn finish(self, mut report: SandboxAttemptReport) -> FinishedAttempt {
        // Not in the sandbox: trials, replays and shadows have only one version, so a mismatch is permanent there.
        if report.is_step_mismatch {
            report.outcome = make_mismatch_retryable(report.outcome);
        }

        match (self.sql, self.webhook) {
            (Some(sql), _) => Box::pin(sql.finish(report)).await,
            (None, Some(mut webhook)) => webhook.finish(self.job, self.handler, report),
            (None, None) => FinishedAttempt::Ran(inherit_batch_scope(self.job, report)),
        }
    }
}
