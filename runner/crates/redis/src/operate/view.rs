//! Looks up jobs: their record ids and lanes, and their full views.

use hourhand_core::job::{BlockedByKey, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::named_record;
use hourhand_store::{JobRef, Lane, StoreError};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::record::{RawJobData, read_view, record_id_text};
use crate::format::reply::{ArrayReplyReader, unexpected_data};

/// Bytes of records after which a script ends its answer early.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;
/// Most jobs of one script.
const READ_JOBS_MAX: usize = 250;
/// The items for each job in the reply of lua/operate/view.lua.
const ITEMS_PER_VIEW: usize = 6;

/// The location of a job within a store or shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobRecordIdAndLane {
    pub(crate) record: u64,
    pub(crate) lane: Lane,
}

impl RedisStore {
    /// The record ids of the jobs that were enqueued with this id, in any of these queues.
    pub(crate) async fn records_with_id(
        &self,
        queues: &[Name],
        id: &JobId,
    ) -> Result<Vec<u64>, StoreError> {
        let mut records = Vec::new();
        for step in queues.chunks(READ_JOBS_MAX) {
            let mut cmd = redis::cmd("HMGET");
            cmd.arg(self.keys.global("ids"));
            for queue in step {
                cmd.arg(format!("{queue}/{id}"));
            }

            let mut items = self.query_items(&cmd).await?;
            while !items.is_empty() {
                // Skip an entry that is not a number: it is the remembered id of a finished job
                // whose record is gone.
                records.extend(items.next_optional_number()?);
            }
        }
        Ok(records)
    }

    /// The location of a job; `None` if there is no such job.
    pub(crate) async fn locate_one(
        &self,
        job: &JobRef,
    ) -> Result<Option<JobRecordIdAndLane>, StoreError> {
        let mut locations = self.locate(std::slice::from_ref(job)).await?;
        Ok(locations.pop().flatten())
    }

    /// The locations of jobs, in the order of the request.
    pub(crate) async fn locate(
        &self,
        jobs: &[JobRef],
    ) -> Result<Vec<Option<JobRecordIdAndLane>>, StoreError> {
        let mut locations = Vec::with_capacity(jobs.len());

        while locations.len() < jobs.len() {
            let remaining = &jobs[locations.len()..];
            let step = &remaining[..remaining.len().min(READ_JOBS_MAX)];
            let mut args: Vec<String> = vec![READ_BYTES_MAX.to_string()];
            for job in step {
                let record = named_record(&job.id)
                    .map(record_id_text)
                    .unwrap_or_default();
                args.extend([job.queue.to_string(), job.id.to_string(), record]);
            }

            let script = &self.scripts.locate;
            let reply = self
                .connection
                .run_script(script, self.keys.job_keys(), &args, ResendPolicy::Once)
                .await?;
            let mut reply = ArrayReplyReader::new(reply)?;
            if reply.is_empty() {
                return Err(unexpected_data("places of no jobs"));
            }

            for job in step.iter().take(reply.len() / 2) {
                let record = reply.next_optional_number()?;
                let kind = Name::new(&reply.next_text()?).ok();

                let location = record.zip(kind).map(|(record, kind)| JobRecordIdAndLane {
                    record,
                    lane: Lane {
                        queue: job.queue.clone(),
                        kind,
                    },
                });
                locations.push(location);
            }
        }
        Ok(locations)
    }

    /// The views of jobs that exist, in the order of the request.
    pub(crate) async fn read_views(
        &self,
        records: &[u64],
    ) -> Result<Vec<(u64, JobView)>, StoreError> {
        let mut views = Vec::with_capacity(records.len());
        let mut processed = 0;

        while processed < records.len() {
            let (step_views, step_count) = self.read_views_step(&records[processed..]).await?;
            views.extend(step_views);
            processed += step_count;
        }
        Ok(views)
    }

    /// The views of as many of the first jobs as fit into one script call. Also returns how many
    /// records it has processed.
    pub(crate) async fn read_views_step(
        &self,
        records: &[u64],
    ) -> Result<(Vec<(u64, JobView)>, usize), StoreError> {
        let step = &records[..records.len().min(READ_JOBS_MAX)];
        let mut args: Vec<String> = vec![READ_BYTES_MAX.to_string()];
        args.extend(step.iter().copied().map(record_id_text));

        let script = &self.scripts.view;
        let reply = self
            .connection
            .run_script(script, self.keys.job_keys(), &args, ResendPolicy::Once)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;

        let now_ms = reply.next_number()?;
        let processed = reply.len() / ITEMS_PER_VIEW;
        if processed == 0 || processed > step.len() {
            return Err(unexpected_data("views of other jobs"));
        }

        let mut views = Vec::with_capacity(processed);
        for record in &step[..processed] {
            let raw = RawJobData {
                record: &reply.next_bytes()?,
                past: &reply.next_bytes()?,
                lease: &reply.next_bytes()?,
                runner: &reply.next_text()?,
                progress: &reply.next_bytes()?,
                name: &reply.next_text()?,
            };
            if let Some(view) = read_view(*record, raw, now_ms) {
                views.push((*record, view));
            }
        }

        self.fill_in_blocked(&mut views).await?;
        Ok((views, processed))
    }

    /// For each due job with a key, records whether the key blocks it from starting.
    async fn fill_in_blocked(&self, views: &mut [(u64, JobView)]) -> Result<(), StoreError> {
        let mut due: Vec<&mut (u64, JobView)> = views
            .iter_mut()
            .filter(|(_, view)| view.state == JobState::Ready && view.job.key().is_some())
            .collect();
        if due.is_empty() {
            return Ok(());
        }

        let records: Vec<String> = due
            .iter()
            .map(|(record, _)| record_id_text(*record))
            .collect();
        let script = &self.scripts.blocked;
        let reply = self
            .connection
            .run_script(script, self.keys.globals(), &records, ResendPolicy::Once)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;

        for (_, view) in &mut due {
            // Empty if the job may start. Otherwise `-`, and the id of the blocking job if there is
            // one.
            let status = reply.next_text()?;
            view.blocked = status.strip_prefix('-').map(|by| BlockedByKey {
                by: JobId::new(by).ok(),
            });
        }
        Ok(())
    }
}
