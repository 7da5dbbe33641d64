//! A run whose handler has databases: the lookup of its receipt before the handler starts, and the
//! commit or rollback afterwards.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::effects::Effects;
use hourhand_core::job::JobView;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, Reason, RunEnd};
use hourhand_handlers::Handler;
use hourhand_sandbox::{Format, NewStep, RunReport, RunSteps, Stop, enqueued_again};
use hourhand_sql::receipts::{Key, Receipt, first_key};
use hourhand_sql::{Access, Attempt, Grant, Peer, Settings, Verdict};
use hourhand_store::checks::lasting_name;
use parking_lot::Mutex;

use super::executor::Executor;
use super::guest_job::{guest_job, in_scope_of, limits};
use super::provisions::Finished;
use super::receipt::{Written, alias_of, key_of, key_of_step, label};
use super::retry_policy::kept;
use super::sql_spans::{self, Traced};
use crate::shared::active_job::ActiveJob;
use crate::steps::call::is_called;

/// After this many of [`Verdict::Again`] in a row, the job counts as their cause, and the last one
/// uses an attempt.
const REPEATS_MAX: u32 = 10;
/// The maximum number of jobs whose repeats are counted. Other runners may have ended them.
const COUNTED_JOBS_MAX: usize = 10_000;
/// After this many of [`Verdict::Wait`] in a row, a job snoozes so that others can pass. Either its
/// database works again each time, or only its candidate lacks one.
const WAITS_MAX: u32 = 3;
/// How long a job snoozes after [`WAITS_MAX`].
const ASIDE_MS: u64 = 5_000;

/// Counts how often in a row a database made the runner release each job, by record number.
#[derive(Default)]
pub(crate) struct Repeats(Mutex<HashMap<u64, SqlVerdictStreak>>);

struct SqlVerdictStreak {
    variant: Discriminant<Verdict>,
    count: u32,
}

impl Repeats {
    /// Records the verdict of a run. Returns how often in a row the job was released with such a
    /// verdict, up to [`REPEATS_MAX`].
    fn count(&self, record: u64, verdict: Option<&Verdict>) -> u32 {
        let mut streaks = self.0.lock();
        let old_streak = streaks.remove(&record);
        let Some(verdict @ (Verdict::Wait(_) | Verdict::Again(_))) = verdict else {
            return 0;
        };

        let variant = discriminant(verdict);
        let count = match old_streak {
            Some(streak) if streak.variant == variant => streak.count + 1,
            _ => 1,
        };

        if streaks.len() >= COUNTED_JOBS_MAX {
            streaks.clear();
        }
        let streak = SqlVerdictStreak {
            variant,
            count: count % REPEATS_MAX,
        };
        streaks.insert(record, streak);
        count
    }
}

pub(super) struct SqlRun {
    job: Arc<SqlJob>,
    handler: Arc<Handler>,
    /// An error if the handler must not start.
    attempt: Result<Arc<Attempt>, Verdict>,
}

struct SqlJob {
    executor: Arc<Executor>,
    job: Arc<ActiveJob>,
    key: Key,
    label: String,
}

impl SqlRun {
    /// Waits for a connection, and looks up a receipt if the job `may_have_run`. `None` if the job
    /// is stopped meanwhile.
    pub(super) async fn start(
        executor: &Arc<Executor>,
        job: &Arc<ActiveJob>,
        handler: &Arc<Handler>,
        may_have_run: bool,
    ) -> Option<Self> {
        let served = &executor.served;
        let databases = &served.databases;
        let step_key = job.steps.get().and_then(key_of_step);
        let may_have_run = may_have_run || job.steps.get().and_then(RunSteps::last_wait).is_some();
        let key = step_key.unwrap_or_else(|| key_of(&served.namespace, &job.job));
        let label = label(&executor.store_name.borrow(), job.lease.record, &job.job);

        let starting = async {
            // The last job of a batch keeps the key that it had first.
            let key = if let Some(alias) = alias_of(&served.namespace, &job.job)
                && step_key.is_none()
                && let Some(settings) = with_receipts(handler)
            {
                let database = databases.get(settings);
                let receipt = Receipt {
                    key: &key,
                    job: &label,
                };
                first_key(databases, &database, &alias, receipt).await
            } else {
                Ok(key)
            };

            let context = Arc::new(SqlJob {
                executor: Arc::clone(executor),
                job: Arc::clone(job),
                key: key.clone().unwrap_or_default(),
                label: label.clone(),
            });
            let attempt = match key {
                Ok(_) => {
                    let grants = &handler.grants.sql;
                    Attempt::start(
                        databases,
                        grants,
                        context.clone(),
                        job.log.listener(),
                        may_have_run,
                    )
                    .await
                }
                Err(verdict) => Err(verdict),
            };

            Self {
                job: context,
                handler: Arc::clone(handler),
                attempt: attempt.map(Arc::new),
            }
        };

        tokio::select! {
            biased;
            run = starting => Some(run),
            _ = job.stop.stopped() => None,
        }
    }

    /// The peer that executes the handler's statements. `None` if the handler must not start.
    pub(super) fn peer(&self) -> Option<Arc<dyn Peer>> {
        let peer = Arc::clone(self.attempt.as_ref().ok()?);
        let Some(trace) = self.job.job.trace.get() else {
            return Some(peer);
        };

        let databases = Arc::clone(&self.job.executor.served.databases);
        Some(Arc::new(Traced {
            peer,
            trace: Arc::clone(trace),
            databases,
        }))
    }

    /// Commits or rolls back, and applies the database's verdict to the handler's report.
    pub(super) async fn finish(self, report: RunReport) -> Finished {
        let SqlJob { executor, job, .. } = &*self.job;
        let (report, verdict) = match &self.attempt {
            Ok(attempt) => self.end(attempt, report).await,
            Err(verdict) => (report, Some(verdict.clone())),
        };
        let verdict = self.after_a_commit(verdict, &report.end);
        let repeats = executor.repeats.count(job.lease.record, verdict.as_ref());

        let scrubbed = |message| job.log.scrub().message(message, MESSAGE_BYTES_MAX);
        let failed = |message| RunEnd::Failed {
            reason: Reason::Error,
            message: scrubbed(message),
            after_ms: None,
        };
        let postponed = |end, reason, report: RunReport| match report.end {
            // A commit without a reply may have written, so the run counts as a start.
            RunEnd::Completed(_) => Finished::Now(without_effects(report, end)),
            _ => Finished::Waits(without_effects(report, end), scrubbed(reason)),
        };

        let end = match verdict {
            None => return Finished::Now(report),
            Some(Verdict::Receipt(outcome)) => {
                return Finished::Earlier(self.of_receipt(&outcome, report));
            }
            Some(_) if report.end == RunEnd::Cancelled => RunEnd::Cancelled,
            Some(Verdict::Again(reason)) if repeats >= REPEATS_MAX => {
                failed(format!("{reason}, {REPEATS_MAX} times in a row"))
            }
            Some(Verdict::Wait(reason)) if repeats >= WAITS_MAX => {
                job.log.note(&reason);
                return postponed(RunEnd::Snoozed(ASIDE_MS), reason, report);
            }
            Some(Verdict::Wait(reason) | Verdict::Again(reason)) => {
                let end = RunEnd::Released(scrubbed(reason.clone()));
                return postponed(end, reason, report);
            }
            Some(Verdict::Failed(reason)) => failed(reason),
        };
        Finished::Now(without_effects(report, end))
    }

    pub(super) fn has_committed(&self) -> bool {
        self.attempt
            .as_ref()
            .is_ok_and(|attempt| attempt.has_committed())
    }

    /// Once a statement has committed, a repetition counts as an attempt. The exception is a module
    /// that is released at a shutdown, which is expected to resume where it was.
    fn after_a_commit(&self, verdict: Option<Verdict>, end: &RunEnd) -> Option<Verdict> {
        if !self.has_committed() {
            return verdict;
        }

        let reason = match (&verdict, end) {
            (Some(Verdict::Wait(reason) | Verdict::Again(reason)), _) => reason,
            (None, RunEnd::Released(reason) | RunEnd::NoRoom(reason))
                if self.handler.module.format() == Format::Sql =>
            {
                reason
            }
            _ => return verdict,
        };
        Some(Verdict::Failed(format!(
            "{reason}; a statement may have committed, so this counts as an attempt"
        )))
    }

    /// Commits with a receipt if the handler has completed, and rolls back otherwise. Returns a
    /// verdict if the database overrules the report.
    async fn end(&self, attempt: &Attempt, mut report: RunReport) -> (RunReport, Option<Verdict>) {
        let job = &self.job.job;
        let last_wait = job.steps.get().and_then(RunSteps::last_wait);

        // The end of a run has no statements. It needs a receipt only for a hand-over, or to keep
        // the path that a wait has chosen.
        let is_end_of_run = self.handler.steps
            && report.step.is_none()
            && matches!(report.end, RunEnd::Completed(_));
        if is_end_of_run && last_wait.is_none() && report.effects.is_none() {
            return (report, attempt.stop().await);
        }

        let mut outcome = Vec::new();
        if let RunEnd::Completed(result) = &report.end
            && with_receipts(&self.handler).is_some()
        {
            let keeps_large_result = self.handler.keep_results || is_called(&job.job);
            let result = match report.step {
                Some(_) => None,
                None => kept(result.clone(), keeps_large_result),
            };
            let children = report.effects.take().map(|effects| effects.children);

            let written = Written {
                taken_ms: job.taken_ms,
                result: result.unwrap_or_default(),
                step: report.step.as_ref().map(|new| Box::new(new.step.clone())),
                last_wait: last_wait.cloned().map(Box::new),
                children: children.unwrap_or_default(),
            };
            outcome = written.bytes();
            report = self.with_children(&written, report);
        }

        // Before the commit, because this can fail the job.
        let report = in_scope_of(job, report);

        let verdict = match &report.end {
            RunEnd::Completed(_) => self.commit(attempt, &outcome).await,
            RunEnd::Failed {
                reason: Reason::Timeout,
                ..
            } => {
                let timeout = Duration::from_millis(limits(job, &self.handler).timeout_ms);
                attempt.fail(Some(timeout)).await
            }
            RunEnd::Failed { .. } | RunEnd::Permanent { .. } | RunEnd::Snoozed(_) => {
                attempt.fail(None).await
            }
            RunEnd::Released(_) | RunEnd::NoRoom(_) | RunEnd::Cancelled => attempt.stop().await,
        };
        (report, verdict)
    }

    /// Commits within a trace span. `None` if the commit has succeeded.
    async fn commit(&self, attempt: &Attempt, outcome: &[u8]) -> Option<Verdict> {
        let span = self.job.job.trace.get().and_then(|trace| {
            let grant = write_grant(&self.handler)?;
            sql_spans::begin(trace, &self.job.executor.served.databases, grant, "COMMIT")
        });

        let verdict = attempt.commit(outcome).await.err();

        if let Some(span) = span {
            let has_failed = !matches!(verdict, None | Some(Verdict::Receipt(_)));
            span.answered(None, has_failed.then(|| "aborted".to_owned()));
        }
        verdict
    }

    /// Completes the job as the attempt that wrote the receipt would have.
    fn of_receipt(&self, outcome: &[u8], mut report: RunReport) -> RunReport {
        let job = &self.job.job;
        let handler = &self.handler;
        report.step = None;

        let Some(mut written) = Written::read(outcome) else {
            let message = format!(
                "its receipt has no outcome that this version can read, so it may have written only a part: check the \
                 database; to run it again, delete the row of hourhand_receipts whose job is {:?}",
                self.job.label
            );
            return dead(Reason::Permanent, message, report);
        };

        if let Some(wait) = written.last_wait.take() {
            job.wait_of_receipt.get_or_init(|| wait);
        }
        if let Some(step) = written.step.take() {
            if !handler.steps {
                let message = format!(
                    "it has written its {step}: deploy a version with steps, and retry the job"
                );
                return dead(Reason::Permanent, message, report);
            }
            report.step = Some(Box::new(NewStep {
                step: *step,
                catches: false,
            }));
        }

        let children = std::mem::take(&mut written.children);
        match enqueued_again(&guest_job(job, handler), &handler.grants, children) {
            Ok(children) => written.children = children,
            Err(error) => {
                let message =
                    format!("it has written, but a job in its receipt cannot be enqueued: {error}");
                return dead(Reason::Denied, message, report);
            }
        }

        let part = if report.step.is_some() { "step" } else { "job" };
        job.log.note(&format!(
            "an earlier attempt has written to the database: the {part} completes from its receipt"
        ));
        let report = RunReport {
            end: RunEnd::Completed(written.result.clone()),
            ..report
        };
        in_scope_of(job, self.with_children(&written, report))
    }

    /// Replaces the report's effects with the receipt's follow-up jobs. Fails the job permanently
    /// if they are invalid.
    fn with_children(&self, written: &Written, report: RunReport) -> RunReport {
        let effects = Effects {
            children: written.marked_children(&self.job.key),
            state: None,
        };

        match effects.validate() {
            Ok(()) => RunReport {
                effects: (!effects.is_empty()).then(|| Box::new(effects)),
                ..report
            },
            Err(error) => {
                let message = format!("with the metadata of its receipt, {error}");
                dead(Reason::Permanent, message, report)
            }
        }
    }
}

/// Tries to write the receipt of a step that has caught its failure. After a loss of data, the step
/// could otherwise succeed.
pub(crate) async fn record_caught(
    executor: &Arc<Executor>,
    job: &Arc<ActiveJob>,
    handler: &Arc<Handler>,
    step: NewStep,
) {
    if with_receipts(handler).is_none() {
        return;
    }

    let may_have_run = false;
    if let Some(run) = SqlRun::start(executor, job, handler, may_have_run).await {
        let mut report = RunReport::before_start(RunEnd::Completed(Default::default()));
        report.step = Some(Box::new(step));
        run.finish(report).await;
    }
}

/// The database in which the handler's jobs have receipts.
pub(super) fn with_receipts(handler: &Handler) -> Option<&Arc<Settings>> {
    let settings = write_grant(handler)?.settings.as_ref()?;
    settings.receipts.then_some(settings)
}

/// The grant of the database in which the handler has its transaction.
fn write_grant(handler: &Handler) -> Option<&Grant> {
    let grants = &handler.grants.sql;
    grants.iter().find(|grant| grant.access == Access::Write)
}

/// Reads a running job from the store, with its history.
pub(crate) async fn views_of(executor: &Executor, job: &ActiveJob) -> Result<Vec<JobView>, String> {
    let store = Arc::clone(&executor.link.store);
    let queue = job.job.queue.clone();
    // A newer job may have its id.
    let name = lasting_name(&job.job.id, job.current_lease().record);
    let find = async move { store.find(Some(&queue), &name).await };

    // Not on the guest threads: they may all be computing when the store replies.
    match executor.state.io.spawn(find).await {
        Ok(views) => views.map_err(|error| error.to_string()),
        Err(join_error) => Err(join_error.to_string()),
    }
}

fn dead(reason: Reason, message: String, report: RunReport) -> RunReport {
    without_effects(report, RunEnd::Permanent { reason, message })
}

/// The report with another end, and without the jobs and state that the handler wrote.
fn without_effects(report: RunReport, end: RunEnd) -> RunReport {
    RunReport {
        end,
        effects: None,
        ..report
    }
}

#[async_trait]
impl hourhand_sql::Job for SqlJob {
    fn receipt(&self) -> Receipt<'_> {
        Receipt {
            key: &self.key,
            job: &self.label,
        }
    }

    fn is_step(&self) -> bool {
        self.job.steps.get().is_some()
    }

    fn is_leased(&self) -> bool {
        !self.executor.session.contact.is_lost() && self.job.stop.get() != Some(Stop::Lost)
    }

    async fn has_completed_with(&self, outcome: &[u8]) -> Result<bool, String> {
        let Some(written) = Written::read(outcome) else {
            return Ok(false);
        };

        let views = views_of(&self.executor, &self.job).await?;
        Ok(views.iter().any(|view| {
            let completed_us = self.job.job.completed_us(&view.history, self.job.taken_ms);
            written.is_of_an_earlier_life(completed_us)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_verdicts_of_one_job_count_in_a_row() {
        let repeats = Repeats::default();
        let again = Verdict::Again(String::new());
        let wait = Verdict::Wait(String::new());
        let counts = |verdict, times| {
            (0..times)
                .map(|_| repeats.count(7, verdict))
                .collect::<Vec<u32>>()
        };

        assert_eq!(
            counts(Some(&again), 12),
            [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 1, 2]
        );
        assert_eq!(repeats.count(8, Some(&again)), 1);
        assert_eq!(
            [
                counts(Some(&wait), 2),
                counts(None, 2),
                counts(Some(&wait), 2)
            ],
            [[1, 2], [0, 0], [1, 2]]
        );
    }
}
