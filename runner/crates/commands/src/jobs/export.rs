//! `job list --ndjson`: prints jobs as lines for `enqueue --ndjson`, and says what those lines lack.

use std::collections::{BTreeMap, HashMap};

use hourhand_admin::json::job_line::{JobLine, LeftOut};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::search::Wanted;
use hourhand_core::job::JobView;
use hourhand_store::checks::lasting_record;
use hourhand_store::{Counted, JobRef, ListQuery, Store, StoreError};

use super::listing::PAGE_MAX;
use crate::context::Context;
use crate::print::output::{note, plain};

/// A way in which the lines differ from the jobs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    LeftOut(LeftOut),
    StepsLost,
    IdOrderLost,
}

pub(super) async fn jobs(
    context: &mut Context,
    store: &dyn Store,
    mut query: ListQuery,
    wanted: &Wanted,
) -> Result<ExitCode, ActionError> {
    let mut export = Export {
        store,
        now_ms: store.counts_of(Counted::None).await?.now_ms,
        members: HashMap::new(),
        differences: BTreeMap::new(),
    };

    // An import could start the last job of a batch before it reaches the batch's other lines, so those go first.
    let mut last_jobs = Vec::new();
    query.limit = PAGE_MAX as usize;
    while !context.out.is_closed() {
        let page = wanted.list(store, &query, |_| true).await?;
        for view in page.items {
            match view.job.facts().after_batch() {
                Some(_) => last_jobs.push(view),
                None => export.print(context, &view).await?,
            }
        }
        let Some(cursor) = page.cursor else { break };
        query.cursor = Some(cursor);
    }

    export.print_last_jobs(context, last_jobs).await?;
    export.report()
}

struct Export<'a> {
    store: &'a dyn Store,
    now_ms: u64,
    /// The number of printed jobs of each batch.
    members: HashMap<String, u64>,
    /// For each difference: the number of its jobs, and the id of the first.
    differences: BTreeMap<Difference, (u64, String)>,
}

impl Export<'_> {
    async fn print(&mut self, context: &mut Context, view: &JobView) -> Result<(), StoreError> {
        let is_untouched = self.is_untouched(view).await?;
        let line = match JobLine::of(view, is_untouched, self.now_ms) {
            Ok(line) => line,
            Err(reason) => {
                self.count(Difference::LeftOut(reason), view);
                return Ok(());
            }
        };
        context.out.value(&line);

        if let Some(batch) = view.job.batch() {
            *self.members.entry(batch.to_owned()).or_default() += 1;
        }
        if view.job.has_stepped() {
            self.count(Difference::StepsLost, view);
        }
        if lasting_record(&view.job.id).is_some()
            && !view.state.is_finished()
            && view.job.event().is_none()
        {
            self.count(Difference::IdOrderLost, view);
        }
        Ok(())
    }

    /// Prints each last job once its whole batch is printed. It may itself be a member of another batch.
    async fn print_last_jobs(
        &mut self,
        context: &mut Context,
        mut waiting: Vec<JobView>,
    ) -> Result<(), StoreError> {
        loop {
            let before = waiting.len();
            for view in std::mem::take(&mut waiting) {
                if self.has_whole_batch(&view).await? {
                    self.print(context, &view).await?;
                } else {
                    waiting.push(view);
                }
            }
            if waiting.len() == before {
                break;
            }
        }

        for view in &waiting {
            self.count(Difference::LeftOut(LeftOut::LastOfBatch), view);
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
        Ok(self.members.get(name).copied().unwrap_or(0) == all)
    }

    /// Whether the job has an expiry, and has neither run nor been requeued.
    async fn is_untouched(&self, view: &JobView) -> Result<bool, StoreError> {
        let has_started = view.started_us.is_some() && view.attempt > 0;
        if view.job.expires_ms().is_none() || has_started {
            return Ok(false);
        }

        let job = JobRef {
            queue: view.job.queue.clone(),
            id: view.job.id.clone(),
        };
        let life = self.store.life(&job).await?.unwrap_or_default();
        Ok(!life.has_run && !life.was_requeued)
    }

    fn count(&mut self, difference: Difference, view: &JobView) {
        let (count, _first_id) = self
            .differences
            .entry(difference)
            .or_insert_with(|| (0, view.job.id.to_string()));
        *count += 1;
    }

    /// Fails if a job is missing that would have run.
    fn report(self) -> Result<ExitCode, ActionError> {
        let mut missing = 0;
        for (difference, (count, first)) in &self.differences {
            let text = match difference {
                Difference::LeftOut(LeftOut::Internal) => {
                    "left out, because schedules and runs enqueue them"
                }
                Difference::LeftOut(LeftOut::Expired) => "left out, because they have expired",
                Difference::LeftOut(LeftOut::ExpiresIn) => {
                    "left out, because expires_in would count again from the import"
                }
                Difference::LeftOut(LeftOut::LastOfBatch) => {
                    "left out, because the lines lack jobs of the batch before them"
                }
                Difference::StepsLost => "exported without their steps, so these runs start again",
                Difference::IdOrderLost => {
                    "exported under other ids, so newer jobs of their ids won't wait for them"
                }
            };
            note(&format!(
                "warning: {count} {text}, such as {}",
                plain(first)
            ));

            if matches!(
                difference,
                Difference::LeftOut(LeftOut::ExpiresIn | LeftOut::LastOfBatch)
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
