//! Looks up jobs: their record ids and lanes, and their full views.

use hourhand_core::job::{Blocked, JobView, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::named_record;
use hourhand_store::{JobRef, Lane, StoreError};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::record::{Raw, read_view, rid_text};
use crate::format::reply::{Items, text, unexpected};

/// Bytes of records after which a script ends its answer early.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;
/// Most jobs of one script.
const READ_JOBS_MAX: usize = 250;

/// Where a job is stored: its record id and its lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) record: u64,
    pub(crate) lane: Lane,
}

impl RedisStore {
    /// The record ids of the jobs that were enqueued with this id, in any of these queues.
    pub(crate) async fn given_ids(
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
            let mut items = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
            while !items.is_empty() {
                // Skip an entry that is not a number: it is the remembered id of a finished job whose record is gone.
                records.extend(items.text()?.parse::<u64>().ok());
            }
        }
        Ok(records)
    }

    /// The places of jobs, in the order of the request.
    pub(crate) async fn locate(&self, jobs: &[JobRef]) -> Result<Vec<Option<Place>>, StoreError> {
        let mut places = Vec::with_capacity(jobs.len());
        while places.len() < jobs.len() {
            let step = &jobs[places.len()..(places.len() + READ_JOBS_MAX).min(jobs.len())];
            let mut args: Vec<String> = vec![READ_BYTES_MAX.to_string()];
            for job in step {
                let record = named_record(&job.id).map(rid_text).unwrap_or_default();
                args.extend([job.queue.to_string(), job.id.to_string(), record]);
            }
            let script = &self.scripts.locate;
            let mut reply = Items::of(
                self.connection
                    .script(script, self.keys.of_jobs(), &args, Repeat::Once)
                    .await?,
            )?;
            if reply.is_empty() {
                return Err(unexpected("places of no jobs"));
            }
            for job in step.iter().take(reply.len() / 2) {
                let (record, kind) = (reply.text()?, reply.text()?);
                let lane = Name::new(&kind).ok().map(|kind| Lane {
                    queue: job.queue.clone(),
                    kind,
                });
                places.push(
                    record
                        .parse()
                        .ok()
                        .zip(lane)
                        .map(|(record, lane)| Place { record, lane }),
                );
            }
        }
        Ok(places)
    }

    /// The views of jobs that exist, in the order of the request.
    pub(crate) async fn views(&self, records: &[u64]) -> Result<Vec<(u64, JobView)>, StoreError> {
        let mut views = Vec::with_capacity(records.len());
        let mut looked = 0;
        while looked < records.len() {
            let (some, done) = self.view_some(&records[looked..]).await?;
            views.extend(some);
            looked += done;
        }
        Ok(views)
    }

    /// The views of as many of the first jobs as fit into one script call. Also returns how many records it has processed.
    pub(crate) async fn view_some(
        &self,
        records: &[u64],
    ) -> Result<(Vec<(u64, JobView)>, usize), StoreError> {
        let step = &records[..records.len().min(READ_JOBS_MAX)];
        let mut args: Vec<String> = vec![READ_BYTES_MAX.to_string()];
        args.extend(step.iter().copied().map(rid_text));
        let script = &self.scripts.view;
        let mut reply = Items::of(
            self.connection
                .script(script, self.keys.of_jobs(), &args, Repeat::Once)
                .await?,
        )?;
        let now_ms = reply.number()?;
        let looked = reply.len() / 6;
        if looked == 0 || looked > step.len() {
            return Err(unexpected("views of other jobs"));
        }
        let mut views = Vec::with_capacity(looked);
        for record in &step[..looked] {
            let (job, past, lease) = (reply.bytes()?, reply.bytes()?, reply.bytes()?);
            let runner = text(reply.value()?)?;
            let (progress, name) = (reply.bytes()?, text(reply.value()?)?);
            let raw = Raw {
                record: &job,
                past: &past,
                lease: &lease,
                runner: &runner,
                progress: &progress,
                name: &name,
            };
            views.extend(read_view(*record, raw, now_ms).map(|view| (*record, view)));
        }
        self.note_blocked(&mut views).await?;
        Ok((views, looked))
    }

    /// For each due job with a key, records whether the key blocks it from starting.
    async fn note_blocked(&self, views: &mut [(u64, JobView)]) -> Result<(), StoreError> {
        let mut due: Vec<&mut (u64, JobView)> = views
            .iter_mut()
            .filter(|(_, view)| view.state == State::Ready && view.job.key().is_some())
            .collect();
        if due.is_empty() || !self.keys.may_use_gates() {
            return Ok(());
        }
        let records: Vec<String> = due.iter().map(|(record, _)| rid_text(*record)).collect();
        let script = &self.scripts.blocked;
        let mut reply = Items::of(
            self.connection
                .script(script, self.keys.globals(), &records, Repeat::Once)
                .await?,
        )?;
        for (_, view) in &mut due {
            let standing = text(reply.value()?)?;
            view.blocked = standing.strip_prefix('-').map(|by| Blocked {
                by: JobId::new(by).ok(),
            });
        }
        Ok(())
    }
}
