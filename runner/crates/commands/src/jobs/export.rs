//! `job list --ndjson`: prints jobs as lines for `enqueue --ndjson`, and says what those lines lack.

mod key_order;

use std::collections::{BTreeMap, HashMap};

use hourhand_admin::json::job_line::{ExportSkipReason, ExportedJobLine};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::search::JobSearchFilter;
use hourhand_core::job::{JobState, JobView};
use hourhand_store::checks::lasting_record;
use hourhand_store::{JobListQuery, QueueSelection, Store, StoreError};

use self::key_order::ExportedKeyOrder;
use super::listing::PAGE_MAX;
use crate::context::CommandContext;
use crate::print::output::{escape_line, print_note};

/// What an export loses: a whole job, its steps, or its order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum JobExportLoss {
    LeftOut(ExportSkipReason),
    StepsLost,
    IdOrderLost,
}

pub(super) async fn export_jobs(
    context: &mut CommandContext,
    store: &dyn Store,
    mut query: JobListQuery,
    filter: &JobSearchFilter,
) -> Result<ExitCode, ActionError> {
    let mut exporter = JobExporter {
        store,
        now_ms: store.counts_of(QueueSelection::None).await?.now_ms,
        printed_per_batch: HashMap::new(),
        key_order: ExportedKeyOrder::default(),
        losses: BTreeMap::new(),
    };

    // An import could start the last job of a batch before it reaches the batch's other lines, so those go first.
    let mut last_jobs = Vec::new();
    query.limit = PAGE_MAX as usize;
    while !context.out.is_closed() {
        let page = filter.list(store, &query, |_| true).await?;
        for view in page.items {
            match view.job.facts().after_batch() {
                Some(_) => last_jobs.push(view),
                None => exporter.print_job(context, &view).await?,
            }
        }
        let Some(cursor) = page.cursor else { break };
        query.cursor = Some(cursor);
    }

    exporter.print_last_jobs(context, last_jobs).await?;
    exporter.report_keys_out_of_order();
    exporter.report_losses()
}

struct JobExporter<'a> {
    store: &'a dyn Store,
    now_ms: u64,
    /// The number of printed jobs of each batch.
    printed_per_batch: HashMap<String, u64>,
    key_order: ExportedKeyOrder,
    /// For each loss: the number of its jobs, and the id of the first.
    losses: BTreeMap<JobExportLoss, (u64, String)>,
}

impl JobExporter<'_> {
    async fn print_job(
        &mut self,
        context: &mut CommandContext,
        view: &JobView,
    ) -> Result<(), StoreError> {
        let has_pending_expiry = view.job.expires_ms().is_some()
            && view.state != JobState::Running
            && view.marks.is_untouched();
        let line = match ExportedJobLine::from_view(view, has_pending_expiry, self.now_ms) {
            Ok(line) => line,
            Err(reason) => {
                self.record_loss(JobExportLoss::LeftOut(reason), view);
                return Ok(());
            }
        };
        context.out.json_line(&line);

        self.key_order.record_line(view, self.now_ms);
        if let Some(batch) = view.job.batch() {
            *self.printed_per_batch.entry(batch.to_owned()).or_default() += 1;
        }
        if view.job.has_stepped() {
            self.record_loss(JobExportLoss::StepsLost, view);
        }
        if lasting_record(&view.job.id).is_some()
            && !view.state.is_finished()
            && view.job.event().is_none()
        {
            self.record_loss(JobExportLoss::IdOrderLost, view);
        }
        Ok(())
    }

    /// Prints each last job once its whole batch is printed. It may itself be a member of another batch.
    async fn print_last_jobs(
        &mut self,
        context: &mut CommandContext,
        mut waiting: Vec<JobView>,
    ) -> Result<(), StoreError> {
        loop {
            let before = waiting.len();
            for view in std::mem::take(&mut waiting) {
                if self.has_whole_batch(&view).await? {
                    self.print_job(context, &view).await?;
                } else {
                    waiting.push(view);
                }
            }
            if waiting.len() == before {
                break;
            }
        }

        for view in &waiting {
            self.record_loss(JobExportLoss::LeftOut(ExportSkipReason::LastOfBatch), view);
        }
        Ok(())
    }

    /// Whether the lines have all jobs of the batch after which this job comes.
    async fn has_whole_batch(&self, view: &JobView) -> Result<bool, StoreError> {
        let name = view.job.facts().after_batch().unwrap_or_default();
        let Some(batch) = self.store.batch(name).await? else {
            return Ok(false);
        };

        let all = batch.open + batch.completed + batch.dead + batch.cancelled;
        Ok(self.printed_per_batch.get(name).copied().unwrap_or(0) == all)
    }

    fn record_loss(&mut self, loss: JobExportLoss, view: &JobView) {
        let (count, _first_id) = self
            .losses
            .entry(loss)
            .or_insert_with(|| (0, view.job.id.to_string()));
        *count += 1;
    }

    fn report_keys_out_of_order(&self) {
        for (queue, key) in self.key_order.keys_out_of_order() {
            print_note(&format!(
                "warning: the ordering key {} of queue {queue} may lose its order, because other lines can overtake its first job",
                escape_line(key)
            ));
        }
    }

    /// Fails if a job is missing that would have run.
    fn report_losses(self) -> Result<ExitCode, ActionError> {
        let mut missing = 0;
        for (loss, (count, first_id)) in &self.losses {
            let text = match loss {
                JobExportLoss::LeftOut(ExportSkipReason::Internal) => {
                    "left out, because schedules and workflows enqueue them"
                }
                JobExportLoss::LeftOut(ExportSkipReason::Cancelled) => {
                    "left out, because their cancel waits for a runner"
                }
                JobExportLoss::LeftOut(ExportSkipReason::Expired) => {
                    "left out, because they have expired"
                }
                JobExportLoss::LeftOut(ExportSkipReason::ExpiresIn) => {
                    "left out, because expires_in would count again from the import"
                }
                JobExportLoss::LeftOut(ExportSkipReason::LastOfBatch) => {
                    "left out, because the lines lack jobs of the batch before them"
                }
                JobExportLoss::StepsLost => {
                    "exported without their steps, so these workflows start again"
                }
                JobExportLoss::IdOrderLost => {
                    "exported under other ids, so newer jobs of their ids won't wait for them"
                }
            };
            print_note(&format!(
                "warning: {count} {text}, such as {}",
                escape_line(first_id)
            ));

            if matches!(
                loss,
                JobExportLoss::LeftOut(ExportSkipReason::ExpiresIn | ExportSkipReason::LastOfBatch)
            ) {
                missing += count;
            }
        }

        if missing > 0 {
            return Err(ActionError::failed(format!(
                "the lines lack {missing} of the jobs that are still to run: enqueue those yourself, or use `hourhand store copy`"
            )));
        }
        Ok(ExitCode::Done)
    }
}
