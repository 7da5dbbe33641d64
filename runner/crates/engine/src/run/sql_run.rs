//! A run whose handler has databases: what comes before the handler starts, and what its end does to the transaction.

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
use hourhand_sql::{Access, Attempt, Peer, Settings, Verdict};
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

/// With so many of [`Verdict::Again`] in a row, the job is their cause, and the last one uses an attempt.
const REPEATS_MAX: u32 = 10;
/// The most jobs whose repeats are counted. Other runners may have ended them.
const COUNTED_JOBS_MAX: usize = 10_000;
/// A job that is to wait so often in a row steps aside for the others: its database works again each time, or only its
/// candidate lacks one.
const WAITS_MAX: u32 = 3;
/// How long it steps aside, in milliseconds.
const ASIDE_MS: u64 = 5_000;

/// The last verdict of jobs that it has released, and how often in a row they got it, by record number.
#[derive(Default)]
pub(crate) struct Repeats(Mutex<HashMap<u64, (Discriminant<Verdict>, u32)>>);

impl Repeats {
    /// Notes the end of a run. Returns how often in a row the job got such a verdict, up to [`REPEATS_MAX`].
    fn count(&self, record: u64, verdict: Option<&Verdict>) -> u32 {
        let mut counts = self.0.lock();
        let before = counts.remove(&record);
        let Some(verdict @ (Verdict::Wait(_) | Verdict::Again(_))) = verdict else {
            return 0;
        };
        let count = 1 + before
            .filter(|(last, _)| *last == discriminant(verdict))
            .map_or(0, |(_, count)| count);
        if counts.len() >= COUNTED_JOBS_MAX {
            counts.clear();
        }
        counts.insert(record, (discriminant(verdict), count % REPEATS_MAX));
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
    /// Waits for a connection, and looks for a receipt if the job `may_have_run`. `None` if the job is stopped meanwhile.
    pub(super) async fn start(
        executor: &Arc<Executor>,
        job: &Arc<ActiveJob>,
        handler: &Arc<Handler>,
        may_have_run: bool,
    ) -> Option<Self> {
        let (served, grants) = (&executor.served, &handler.grants.sql);
        let of_step = job.steps.get().and_then(key_of_step);
        let may_have_run = may_have_run || job.steps.get().and_then(RunSteps::last_wait).is_some();
        let (key, label) = (
            of_step.unwrap_or_else(|| key_of(&served.namespace, &job.job)),
            label(&executor.store_name.borrow(), job.lease.record, &job.job),
        );
        let starting = async {
            let alias = alias_of(&served.namespace, &job.job).filter(|_| of_step.is_none());
            let key = match alias.zip(with_receipts(handler)) {
                Some((alias, settings)) => {
                    let (database, now) = (
                        served.databases.get(settings),
                        Receipt {
                            key: &key,
                            job: &label,
                        },
                    );
                    first_key(&served.databases, &database, &alias, now).await
                }
                None => Ok(key),
            };
            let (executor, label) = (Arc::clone(executor), label.clone());
            let of_sql = Arc::new(SqlJob {
                executor,
                job: Arc::clone(job),
                key: key.clone().unwrap_or_default(),
                label,
            });
            let attempt = match key {
                Ok(_) => {
                    Attempt::start(
                        &served.databases,
                        grants,
                        of_sql.clone(),
                        job.log.listener(),
                        may_have_run,
                    )
                    .await
                }
                Err(verdict) => Err(verdict),
            };
            Self {
                job: of_sql,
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

    /// What answers the handler's statements; `None` if the handler must not start.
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

    /// Commits or rolls back.
    pub(super) async fn finish(self, report: RunReport) -> Finished {
        let SqlJob { executor, job, .. } = &*self.job;
        let (report, verdict) = match &self.attempt {
            Ok(attempt) => self.end(attempt, report).await,
            Err(verdict) => (report, Some(verdict.clone())),
        };
        let verdict = self.after_a_commit(verdict, &report.end);
        let count = executor.repeats.count(job.lease.record, verdict.as_ref());
        let scrubbed = |message| job.log.scrub().message(message, MESSAGE_BYTES_MAX);
        let failed = |message| RunEnd::Failed {
            reason: Reason::Error,
            message: scrubbed(message),
            after_ms: None,
        };
        // A commit without an answer may have written.
        let waits = |end, why, report: RunReport| match report.end {
            RunEnd::Completed(_) => Finished::Now(RunReport {
                end,
                effects: None,
                ..report
            }),
            _ => Finished::Waits(
                RunReport {
                    end,
                    effects: None,
                    ..report
                },
                scrubbed(why),
            ),
        };
        let end = match verdict {
            None => return Finished::Now(report),
            Some(Verdict::Receipt(outcome)) => {
                return Finished::Earlier(self.of_receipt(&outcome, report));
            }
            Some(_) if report.end == RunEnd::Cancelled => RunEnd::Cancelled,
            Some(Verdict::Again(why)) if count >= REPEATS_MAX => {
                failed(format!("{why}, {REPEATS_MAX} times in a row"))
            }
            Some(Verdict::Wait(why)) if count >= WAITS_MAX => {
                job.log.note(&why);
                return waits(RunEnd::Snoozed(ASIDE_MS), why, report);
            }
            Some(Verdict::Wait(why) | Verdict::Again(why)) => {
                return waits(RunEnd::Released(scrubbed(why.clone())), why, report);
            }
            Some(Verdict::Failed(why)) => failed(why),
        };
        Finished::Now(RunReport {
            end,
            effects: None,
            ..report
        })
    }

    pub(super) fn has_committed(&self) -> bool {
        self.attempt
            .as_ref()
            .is_ok_and(|attempt| attempt.has_committed())
    }

    /// Once a statement has committed, a repetition counts as an attempt. A module that is released at a shutdown is
    /// expected to go on where it was.
    fn after_a_commit(&self, verdict: Option<Verdict>, end: &RunEnd) -> Option<Verdict> {
        let why = match (&verdict, end) {
            _ if !self.has_committed() => return verdict,
            (Some(Verdict::Wait(why) | Verdict::Again(why)), _) => why,
            (None, RunEnd::Released(why) | RunEnd::NoRoom(why))
                if self.handler.module.format() == Format::Sql =>
            {
                why
            }
            _ => return verdict,
        };
        Some(Verdict::Failed(format!(
            "{why}; a statement may have committed, so this counts as an attempt"
        )))
    }

    async fn end(&self, attempt: &Attempt, mut report: RunReport) -> (RunReport, Option<Verdict>) {
        let job = &self.job.job;
        let after = job.steps.get().and_then(RunSteps::last_wait);
        // The end of a run has no statements. It needs a receipt only for a hand-over, or to keep the path that a wait has chosen.
        if self.handler.steps
            && report.step.is_none()
            && after.is_none()
            && report.effects.is_none()
            && matches!(report.end, RunEnd::Completed(_))
        {
            return (report, attempt.stop().await);
        }
        let mut outcome = Vec::new();
        if let (RunEnd::Completed(result), true) =
            (&report.end, with_receipts(&self.handler).is_some())
        {
            let result = kept(
                result.clone(),
                self.handler.keep_results || is_called(&job.job),
            );
            let written = Written {
                taken_ms: job.taken_ms,
                result: result.filter(|_| report.step.is_none()).unwrap_or_default(),
                step: report.step.as_ref().map(|new| Box::new(new.step.clone())),
                last_wait: after.cloned().map(Box::new),
                children: report
                    .effects
                    .take()
                    .map(|effects| effects.children)
                    .unwrap_or_default(),
            };
            outcome = written.bytes();
            report = self.with_children(&written, report);
        }
        // Before the commit, because it can fail the job.
        let report = in_scope_of(job, report);
        let verdict = match &report.end {
            RunEnd::Completed(_) => self.commit(attempt, &outcome).await,
            RunEnd::Failed {
                reason: Reason::Timeout,
                ..
            } => {
                attempt
                    .fail(Some(Duration::from_millis(
                        limits(job, &self.handler).timeout_ms,
                    )))
                    .await
            }
            RunEnd::Failed { .. } | RunEnd::Permanent { .. } | RunEnd::Snoozed(_) => {
                attempt.fail(None).await
            }
            RunEnd::Released(_) | RunEnd::NoRoom(_) | RunEnd::Cancelled => attempt.stop().await,
        };
        (report, verdict)
    }

    async fn commit(&self, attempt: &Attempt, outcome: &[u8]) -> Option<Verdict> {
        let span = self.job.job.trace.get().and_then(|trace| {
            let grant = self
                .handler
                .grants
                .sql
                .iter()
                .find(|grant| grant.access == Access::Write)?;
            sql_spans::begin(trace, &self.job.executor.served.databases, grant, "COMMIT")
        });
        let verdict = attempt.commit(outcome).await.err();
        let has_failed = !matches!(verdict, None | Some(Verdict::Receipt(_)));
        span.inspect(|span| span.answered(None, has_failed.then(|| "aborted".to_owned())));
        verdict
    }

    /// Completes the job as the attempt that wrote the receipt would have.
    fn of_receipt(&self, outcome: &[u8], mut report: RunReport) -> RunReport {
        let (job, handler) = (&self.job.job, &self.handler);
        report.step = None;
        let Some(mut written) = Written::read(outcome) else {
            let why = format!(
                "its receipt has no outcome that this version can read, so it may have written only a part: check the \
                 database; to run it again, delete the row of hourhand_receipts whose job is {:?}",
                self.job.label
            );
            return dead(Reason::Permanent, why, report);
        };
        if let Some(wait) = written.last_wait.take() {
            job.wait_of_receipt.get_or_init(|| wait);
        }
        if let Some(step) = written.step.take() {
            if !handler.steps {
                let why = format!(
                    "it has written its {step}: deploy a version with steps, and retry the job"
                );
                return dead(Reason::Permanent, why, report);
            }
            report.step = Some(Box::new(NewStep {
                step: *step,
                catches: false,
            }));
        }
        let children = std::mem::take(&mut written.children);
        match enqueued_again(&guest_job(job, handler), &handler.grants, children) {
            Ok(children) => written.children = children,
            Err(why) => {
                let why =
                    format!("it has written, but a job in its receipt cannot be enqueued: {why}");
                return dead(Reason::Denied, why, report);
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
            Err(why) => dead(
                Reason::Permanent,
                format!("with the metadata of its receipt, {why}"),
                report,
            ),
        }
    }
}

/// Tries to write the receipt of a step that has caught its failure. After a loss of data, the step could otherwise succeed.
pub(crate) async fn record_caught(
    executor: &Arc<Executor>,
    job: &Arc<ActiveJob>,
    handler: &Arc<Handler>,
    new: NewStep,
) {
    if with_receipts(handler).is_some()
        && let Some(run) = SqlRun::start(executor, job, handler, false).await
    {
        let report = RunReport::before_start(RunEnd::Completed(Default::default()));
        run.finish(RunReport {
            step: Some(Box::new(new)),
            ..report
        })
        .await;
    }
}

/// The database in which the handler's jobs have receipts.
pub(super) fn with_receipts(handler: &Handler) -> Option<&Arc<Settings>> {
    let write = handler
        .grants
        .sql
        .iter()
        .find(|grant| grant.access == Access::Write)?;
    write.settings.as_ref().filter(|settings| settings.receipts)
}

/// Reads a running job from the store, with its history.
pub(crate) async fn views_of(executor: &Executor, job: &ActiveJob) -> Result<Vec<JobView>, String> {
    let (store, queue) = (Arc::clone(&executor.link.store), job.job.queue.clone());
    // A newer job may have its id.
    let name = lasting_name(&job.job.id, job.current_lease().record);
    // Not on the guests' threads: they may all be computing when the store answers.
    let finding = executor
        .state
        .io
        .spawn(async move { store.find(Some(&queue), &name).await });
    finding
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())
}

fn dead(reason: Reason, message: String, report: RunReport) -> RunReport {
    RunReport {
        end: RunEnd::Permanent { reason, message },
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
        let completed_us =
            |view: &JobView| self.job.job.completed_us(&view.history, self.job.taken_ms);
        Ok(views
            .iter()
            .any(|view| written.is_of_an_earlier_life(completed_us(view))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_verdicts_of_one_job_count_in_a_row() {
        let (repeats, again, wait) = (
            Repeats::default(),
            Verdict::Again(String::new()),
            Verdict::Wait(String::new()),
        );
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
