//! What an attempt needs besides its sandbox, by the grants of its handler: a webhook's key and
//! request, or a database's transaction.
//!
//! A new kind of handler adds its part here.

use std::sync::Arc;

use hourhand_core::outcome::RunEnd;
use hourhand_handlers::Handler;
use hourhand_handlers::route::Route;
use hourhand_sandbox::{GuestJob, HostAccess, HostServices, Recorder, RunReport};

use super::executor::Executor;
use super::guest_job::{in_scope_of, limits};
use super::sql_run::SqlRun;
use super::webhook_key;
use super::webhook_run::WebhookRun;
use crate::shared::active_job::ActiveJob;

pub(super) struct Provisions<'a> {
    executor: &'a Executor,
    job: &'a Arc<ActiveJob>,
    handler: &'a Handler,
    sql: Option<SqlRun>,
    webhook: Option<Box<WebhookRun<'a>>>,
}

/// The report that decides a job's outcome.
pub(super) enum Finished {
    /// The report comes from this attempt.
    Now(RunReport),
    /// An earlier attempt has committed its writes, and left this report in a receipt.
    Earlier(RunReport),
    /// The application has not taken the job, so its history gets no start.
    Unstarted(RunReport),
    /// The job waits, and uses no attempt. Its history gets the run with this note, which decides
    /// whether the run counts as a start.
    Waits(RunReport, String),
}

impl<'a> Provisions<'a> {
    /// Acquires what the handler needs, and adds metadata to `guest_job`. `None` if the job must be
    /// released.
    ///
    /// The futures are boxed, so that the future of a job that needs neither stays small.
    pub(super) async fn obtain(
        executor: &'a Arc<Executor>,
        job: &'a Arc<ActiveJob>,
        route: &'a Route,
        guest_job: &mut GuestJob,
    ) -> Option<Self> {
        let handler = &route.handler;

        let mut webhook = None;
        if handler.grants.webhook.is_some() {
            let history = Box::pin(webhook_key::history_of(executor, job)).await?;
            let key = Box::pin(webhook_key::of(executor, job, &history)).await?;
            guest_job.facts.push((GuestJob::KEY_FACT.to_owned(), key));

            webhook = tokio::select! {
                run = Box::pin(WebhookRun::begin(executor, job, route, &history)) => run,
                _ = job.stop.stopped() => return None,
            };
        }

        let may_have_run = job.attempt > 1 || job.crashes > 0;
        let sql = if handler.grants.sql.is_empty() {
            None
        } else {
            Some(Box::pin(SqlRun::start(executor, job, handler, may_have_run)).await?)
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
    pub(super) async fn run(
        &self,
        guest_job: GuestJob,
        recorder: Option<Arc<Recorder>>,
    ) -> RunReport {
        let Self {
            executor,
            job,
            handler,
            sql,
            webhook,
        } = self;

        let services: Arc<dyn HostServices> = Arc::<ActiveJob>::clone(job);
        let access = HostAccess {
            grants: Arc::clone(&handler.grants),
            services: Some(services),
            http_answers: None,
            sql: sql.as_ref().and_then(SqlRun::peer),
            recorder,
        };

        let waits_for_database = sql.is_some() && access.sql.is_none();
        let waits_for_application = webhook.as_ref().is_some_and(|run| run.is_held());
        if waits_for_database || waits_for_application {
            return RunReport::before_start(RunEnd::Released(String::new()));
        }

        let limits = limits(job, handler);
        let stop = job.stop.clone();
        let log = Arc::clone(&job.log);
        executor
            .sandbox
            .run_with(&handler.module, guest_job, &limits, access, stop, log)
            .await
    }

    /// Whether a statement with `autocommit` may have written.
    pub(super) fn has_committed(&self) -> bool {
        self.sql.as_ref().is_some_and(SqlRun::has_committed)
    }

    /// Commits or rolls back what the handler wrote outside the store, or ends its request.
    pub(super) async fn finish(self, report: RunReport) -> Finished {
        match (self.sql, self.webhook) {
            (Some(sql), _) => Box::pin(sql.finish(report)).await,
            (None, Some(mut webhook)) => webhook.finish(self.job, self.handler, report),
            (None, None) => Finished::Now(in_scope_of(self.job, report)),
        }
    }
}
