//! Transfers the data of one part of the source into the target, and counts it.

use std::collections::HashSet;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::maintain::copy::{self, ExportedJob, IMPORT_BYTES_MAX, Line};
use hourhand_store::{
    ApiTokens, BATCH_MAX, Exported, Imported, JobRef, Journals, Records, Retention, Source, Store,
    StoreError, Verdict,
};

use super::CopyOut;
use super::runner_watch::has_live_runner;
use crate::cli::print::output::note;
use crate::operate::exit::CliError;
use crate::operate::schedules;

/// How often progress is printed.
const SAY_EVERY: Duration = Duration::from_secs(2);

/// A copy in progress.
pub(super) struct Copy<'a> {
    pub(super) to: &'a dyn Store,
    pub(super) source: &'a Source,
    /// When it started, by the target's clock.
    pub(super) begun_us: u64,
    pub(super) done: CopyOut,
    /// Records that were read. Two pages may have the same record.
    pub(super) seen: HashSet<u64>,
    pub(super) said: Monotonic,
    /// Whether journals are copied too.
    pub(super) journals: bool,
}

impl Copy<'_> {
    pub(super) async fn all(&mut self, from: &dyn Store) -> Result<(), StoreError> {
        let mut cursor = None;
        loop {
            let page = from.export(cursor).await?;
            let items: Vec<Exported> = page.items.into_iter().filter(|item| self.is_new(item)).collect();
            let mut rest = &items[..];
            while !rest.is_empty() {
                let (batch, left) = rest.split_at(fitting(rest));
                let answers = self.to.import(self.source, batch).await?;
                batch.iter().zip(&answers).for_each(|(item, answer)| self.count(item, *answer));
                self.bring_doubtful(batch, &answers).await?;
                if self.journals {
                    self.bring_journals(from, batch, &answers).await?;
                }
                rest = left;
            }
            if self.said.elapsed() > SAY_EVERY {
                self.said = monotonic();
                note(&format!("{} jobs copied, {} already there", self.done.copied, self.done.already_there));
            }
            match page.cursor {
                Some(next) => cursor = Some(next),
                None => return Ok(()),
            }
        }
    }

    /// Copies the journals of jobs that the target has now.
    async fn bring_journals(
        &mut self,
        from: &dyn Journals,
        batch: &[Exported],
        answers: &[Imported],
    ) -> Result<(), StoreError> {
        for (item, answer) in batch.iter().zip(answers) {
            let (Exported::Job(job), Imported::Copied | Imported::Renewed | Imported::There) = (item, answer)
            else {
                continue;
            };
            let place = job.reference();
            for attempt in 1..=job.attempt {
                if let Some(journal) = from.journal(&place, Some(attempt)).await? {
                    self.done.journals += u64::from(self.to.copy_journal(&place, &journal).await?);
                }
            }
        }
        Ok(())
    }

    /// Imports as dead letters the jobs that may have run since the backup was made, so that an operator decides about them.
    async fn bring_doubtful(&mut self, batch: &[Exported], answers: &[Imported]) -> Result<(), StoreError> {
        let doubtful = batch.iter().zip(answers).filter(|(_, answer)| **answer == Imported::Doubtful);
        let mut jobs: Vec<Exported> = doubtful.map(|(item, _)| item.clone()).collect();
        if jobs.is_empty() {
            return Ok(());
        }
        for item in &mut jobs {
            if let Exported::Job(job) = item {
                job.doubt(self.begun_us);
            }
        }
        let source = Source { backup: false, ..self.source.clone() };
        // The added errors have made the jobs larger: split them into batches again.
        let mut rest = &jobs[..];
        while !rest.is_empty() {
            let (batch, left) = rest.split_at(fitting(rest));
            let answers = self.to.import(&source, batch).await?;
            self.done.doubtful += answers.iter().filter(|answer| **answer == Imported::Copied).count() as u64;
            rest = left;
        }
        Ok(())
    }

    /// Cancels the target's waiting jobs of an earlier copy that have since finished and left the source. Does nothing if a runner
    /// works on the target. A job that has left a shard may be in another shard, so it is looked up in the `whole` source.
    pub(super) async fn cancel_gone(
        &mut self,
        line: &Line,
        whole: Option<&dyn Store>,
    ) -> Result<(), CliError> {
        let back = self.source.back.as_ref();
        if !line.has_brought() && back.is_none() || has_live_runner(self.to).await? {
            return Ok(());
        }
        let mut cursor = None;
        loop {
            let page = self.to.export(cursor).await?;
            let waiting = page.items.into_iter().filter_map(|item| match item {
                Exported::Job(job) if job.end.is_none() && !job.taken_back => Some(job),
                _ => None,
            });
            let is_gone = |job: &ExportedJob| {
                let in_source = |number| {
                    line.record_in_source(number)
                        .or_else(|| back.and_then(|back| back.record_in_target(number)))
                };
                // A job that was replaced or requeued in the target has a new `place` number, and is not cancelled.
                let record = in_source(job.record).filter(|_| in_source(job.place).is_some());
                record.is_some_and(|record| !self.seen.contains(&record))
            };
            let mut gone: Vec<JobRef> = Vec::new();
            for left in waiting.filter(|job| is_gone(job)) {
                let found = match whole {
                    Some(whole) => whole.find(Some(&left.job.queue), &left.job.id).await?,
                    None => Vec::new(),
                };
                if found.iter().all(|view| view.job.enqueued_ms != left.job.enqueued_ms) {
                    gone.push(left.reference());
                }
            }
            let verdicts = self.to.cancel(&gone, Retention::FINISHED).await?;
            self.done.gone += verdicts.iter().filter(|verdict| **verdict == Verdict::Done).count() as u64;
            match page.cursor {
                Some(next) => cursor = Some(next),
                None => break,
            }
        }
        Ok(())
    }

    /// Copies the tokens of the HTTP API. If a store's user may not access tokens, prints a note, and the copy goes on.
    pub(super) async fn bring_tokens(&mut self, from: &dyn ApiTokens, line: &Line) -> Result<(), StoreError> {
        match copy::tokens(from, self.to, self.source, line).await {
            Ok((copied, left_out)) => {
                self.done.tokens = copied;
                if !left_out.is_empty() {
                    let names: Vec<&str> = left_out.iter().map(Name::as_str).collect();
                    note(&format!(
                        "tokens that were not copied, because the target has others with these names or may have revoked them: {}",
                        names.join(", ")
                    ));
                }
            }
            Err(error) if error.is_passing() => return Err(error),
            Err(error) => note(&format!(
                "the tokens of the HTTP API were not copied; make new ones in the target with `hourhand token add`: {}",
                error.text()
            )),
        }
        Ok(())
    }

    /// Copies the schedules, if the users of both stores may see them.
    pub(super) async fn bring_schedules(
        &mut self,
        from: &dyn Records,
        line: &Line,
    ) -> Result<(), StoreError> {
        match schedules::copy(from, self.to, &line.name, self.source.backup).await {
            Ok((copied, left_out)) => {
                self.done.schedules = copied;
                if !left_out.is_empty() {
                    let names: Vec<&str> = left_out.iter().map(Name::as_str).collect();
                    note(&format!(
                        "schedules that were not copied, because the target has others with these names: {}",
                        names.join(", ")
                    ));
                }
                Ok(())
            }
            Err(error @ StoreError::Refused(_)) => {
                note(&format!("the schedules were not copied: {}", error.text()));
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn is_new(&mut self, item: &Exported) -> bool {
        match item {
            Exported::Job(job) => self.seen.insert(job.record),
            Exported::Id(_) | Exported::Queue(_) | Exported::State(_) => true,
        }
    }

    fn count(&mut self, item: &Exported, answer: Imported) {
        let done = &mut self.done;
        match (item, answer) {
            (Exported::Job(job), Imported::Copied) => {
                done.copied += 1;
                done.taken_back += u64::from(job.taken_back);
            }
            (Exported::Job(_), Imported::There) => done.already_there += 1,
            (Exported::Job(_), Imported::Before) => done.copied_before += 1,
            (Exported::Job(_), Imported::Renewed) => done.renewed += 1,
            // Counted when it is copied as a dead letter.
            (Exported::Job(_), Imported::Doubtful) => {}
            (Exported::Id(_), answer) => done.remembered_ids += u64::from(answer == Imported::Copied),
            (Exported::Queue(_), _) => {}
            (Exported::State(_), answer) => {
                done.state += u64::from(matches!(answer, Imported::Copied | Imported::Renewed));
            }
        }
    }
}

/// How many of the first items fit into one call.
fn fitting(items: &[Exported]) -> usize {
    let mut bytes = 0;
    let fit = items.iter().take(BATCH_MAX).take_while(|item| {
        bytes += item.bytes();
        bytes <= IMPORT_BYTES_MAX
    });
    fit.count().max(1)
}
