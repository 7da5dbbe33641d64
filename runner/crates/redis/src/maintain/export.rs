//! Copies a namespace to another store: the Rust side of lua/maintain/export.lua.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::job::Key;
use hourhand_core::names::{JobId, Name};
use hourhand_store::history::{Owner, finished_state};
use hourhand_store::maintain::copy::{
    ExportedJob, ExportedState, JobEnd, Origin, RememberedId, marks_of,
};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::recovery::LostLease;
use hourhand_store::{AttemptLog, ExportJobs, Exported, IdMemory, JobRef, Lane, Page, StoreError};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::{
    PastText, has_final_numbers, lane_in, read_lease, read_past, read_progress, read_record,
    rid_text,
};
use crate::format::reply::{Items, text, unexpected};
use crate::format::scan::{Walk, step_of};

/// Most jobs of a page.
const PAGE_JOBS: usize = 100;
/// Bytes of records, pasts and logs after which a script ends its answer early.
const STEP_BYTES: usize = 1 << 20;
/// Ids of a page.
const PAGE_IDS: usize = 500;
/// An expiry time from this value on means never. In milliseconds since 1970, as in lua/includes/finish.lua.
pub(crate) const NEVER_MS: u64 = 9_000_000_000_000_000;

#[async_trait]
impl ExportJobs for RedisStore {
    async fn export_source(&self) -> Result<Origin, StoreError> {
        self.check_is_no_other_shard().await?;
        let mut cmd = redis::cmd("HMGET");
        cmd.arg(self.keys.global("meta"))
            .arg("store_id")
            .arg("copied");
        let mut known = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
        let (name, marks) = (known.text()?, known.text()?);
        let mut cmd = redis::cmd("GET");
        cmd.arg(self.keys.global("seq"));
        let last = text(self.connection.command(&cmd, Repeat::Once).await?)?
            .parse()
            .unwrap_or(0);
        Ok(Origin {
            name: Some(name).filter(|name| !name.is_empty()),
            last,
            marks: marks_of(&marks),
        })
    }

    async fn export_jobs(&self, jobs: &[JobRef]) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let places = self.locate(jobs).await?;
        let found = Vec::from_iter(
            places
                .iter()
                .flatten()
                .map(|place| (place.record, place.lane.clone())),
        );
        let mut exported = self.export_records(&found).await?.into_iter();
        Ok(places
            .iter()
            .map(|place| place.as_ref().and_then(|_| exported.next()?))
            .collect())
    }

    async fn export(&self, cursor: Option<String>) -> Result<Page<Exported>, StoreError> {
        let cursor = cursor.unwrap_or_else(|| "queues:0".to_owned());
        let at = cursor
            .split_once(':')
            .filter(|(_, at)| at.parse::<u64>().is_ok());
        match at {
            Some(("jobs", at)) => self.export_page(at).await,
            Some(("ids", at)) => self.export_ids(at).await,
            Some(("queues", _)) => {
                let items = self
                    .counts()
                    .await?
                    .queues
                    .into_iter()
                    .map(Exported::from)
                    .collect();
                Ok(Page {
                    items,
                    cursor: Some("state::0".to_owned()),
                })
            }
            _ if cursor.starts_with("state:") => self.export_state(&cursor).await,
            _ => Err(invalid_cursor(&cursor)),
        }
    }
}

impl RedisStore {
    async fn export_page(&self, at: &str) -> Result<Page<Exported>, StoreError> {
        let count = self.jobs_in_a_step(PAGE_JOBS).await?;
        let (next, mut entries) = self.walk("jobs", at, count, Walk::Records).await?;
        let mut jobs = Vec::new();
        while !entries.is_empty() {
            let (rid, _size, head) = (entries.text()?, entries.value()?, entries.bytes()?);
            let record = rid.parse().ok().filter(|record| rid_text(*record) == rid);
            // A damaged job cannot be copied. The doctor reports it.
            let job = record.filter(|record| read_record(*record, &head).is_some());
            jobs.extend(job.and_then(|record| Some((record, lane_in(&head)?))));
        }
        let jobs = self.export_records(&jobs).await?.into_iter().flatten();
        let items = jobs.map(|job| Exported::Job(Box::new(job))).collect();
        Ok(Page {
            items,
            cursor: next.map(|next| format!("jobs:{next}")),
        })
    }

    async fn export_records(
        &self,
        jobs: &[(u64, Lane)],
    ) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let mut items = Vec::with_capacity(jobs.len());
        while items.len() < jobs.len() {
            self.export_some(&jobs[items.len()..], &mut items).await?;
        }
        Ok(items)
    }

    /// Exports as many of the first jobs as fit into one script call.
    async fn export_some(
        &self,
        jobs: &[(u64, Lane)],
        items: &mut Vec<Option<ExportedJob>>,
    ) -> Result<(), StoreError> {
        let lanes = Lanes::of(jobs.iter().map(|(_, lane)| lane.clone())).with_namesakes();
        let mut args = vec![STEP_BYTES.to_string().into_bytes()];
        push_lanes(&mut args, &lanes);
        for (record, lane) in jobs {
            args.extend([
                lanes.number(lane).to_string().into(),
                rid_text(*record).into(),
            ]);
        }
        let reply = self
            .connection
            .script(
                &self.scripts.export,
                &self.lane_keys(&lanes).await,
                &args,
                Repeat::Once,
            )
            .await?;
        let mut reply = Items::of(reply)?;
        let now_us = reply.number()?;
        let looked = reply.len() / 10;
        if looked == 0 || looked > jobs.len() {
            return Err(unexpected("an export of other jobs"));
        }
        for (record, _) in &jobs[..looked] {
            let mut job = read_exported(*record, &mut reply, now_us, self.id_memory)?;
            if let Some(job) = job
                .as_mut()
                .filter(|job| job.end.is_none() && !job.is_freed)
                && let Some(Key::AfterBatch(batch)) = job.job.key()
                && let Some(batch) = self.batch(batch).await?
            {
                job.tell_ended(&batch.name, [batch.completed, batch.dead, batch.cancelled]);
            }
            items.push(job);
        }
        Ok(())
    }

    async fn export_ids(&self, at: &str) -> Result<Page<Exported>, StoreError> {
        let mut cmd = redis::cmd("HSCAN");
        cmd.arg(self.keys.global("ids"))
            .arg(at)
            .arg("COUNT")
            .arg(PAGE_IDS);
        let (next, mut fields) = step_of(self.connection.command(&cmd, Repeat::Once).await?)?;
        let mut items = Vec::new();
        while !fields.is_empty() {
            let (field, value) = (fields.text()?, fields.text()?);
            items.extend(read_remembered(&field, &value).map(Exported::Id));
        }
        let cursor = next.map_or("jobs:0".to_owned(), |next| format!("ids:{next}"));
        Ok(Page {
            items,
            cursor: Some(cursor),
        })
    }

    /// A page of one bucket, `state:<bucket>:<cursor in it>`. Without a bucket, the first one.
    async fn export_state(&self, cursor: &str) -> Result<Page<Exported>, StoreError> {
        let invalid = || invalid_cursor(cursor);
        let mut parts = cursor.split(':').skip(1);
        let (bucket, at) = (
            parts.next().ok_or_else(invalid)?,
            parts.next().ok_or_else(invalid)?,
        );
        let bucket = match bucket {
            "" => self.bucket_behind(None).await?,
            name => Some(Name::new(name).map_err(|_| invalid())?),
        };
        let ids = || Some("ids:0".to_owned());
        let Some(bucket) = bucket else {
            return Ok(Page {
                items: Vec::new(),
                cursor: ids(),
            });
        };
        let page = self.state_page(&bucket, Some(at.to_owned())).await?;
        let next = match page.cursor {
            Some(at) => Some((bucket.clone(), at)),
            None => self
                .bucket_behind(Some(&bucket))
                .await?
                .map(|next| (next, "0".to_owned())),
        };
        let exported = |entry| {
            Exported::State(ExportedState {
                bucket: bucket.clone(),
                entry,
            })
        };
        let items = page.items.into_iter().map(exported).collect();
        Ok(Page {
            items,
            cursor: next
                .map(|(bucket, at)| format!("state:{bucket}:{at}"))
                .or_else(ids),
        })
    }
}

/// Parses one job of export.lua's reply. `None` if it was deleted meanwhile.
fn read_exported(
    record: u64,
    reply: &mut Items,
    now_us: u64,
    id_memory: IdMemory,
) -> Result<Option<ExportedJob>, StoreError> {
    let (text, past, lease, recall) = (
        reply.bytes()?,
        reply.bytes()?,
        reply.bytes()?,
        reply.text()?,
    );
    let (runner, ended) = (reply.text()?, reply.text()?);
    let (reported, name) = (read_progress(&reply.bytes()?), reply.text()?);
    let (logs, places) = (read_logs(reply.list()?)?, reply.text()?);
    let Some((job, due_ms)) = read_record(record, &text) else {
        return Ok(None);
    };
    let mut exported = ExportedJob::untouched(record, job, name.is_empty(), due_ms, logs);
    (exported.is_member, exported.is_freed) = (places.contains('m'), has_final_numbers(&text));
    let mut owner = None;
    if let Some(past) = read_past(&past) {
        add_past(&mut exported, &past, ended.parse().ok());
        owner = past.settled();
    }
    if let Some(lease) = read_lease(&lease) {
        let lost = LostLease {
            for_key: lease.for_key,
            attempt: lease.attempt,
            max_attempts: lease.max_attempts,
            crashes: lease.crashes,
            due_ms: lease.due_ms,
            place: lease.order,
            runner: &runner,
            cancel: recall == format!("{} {} c", lease.session, lease.token),
        };
        exported.take_back(&lost, id_memory, now_us);
        owner = Some(Owner {
            session: lease.session,
            token: lease.token,
        });
    }
    exported.holds_key = places.contains('h');
    exported.is_first = places.contains('f') && exported.end.is_none();
    exported.add_progress(reported, owner.as_ref());
    Ok(Some(exported))
}

fn add_past(job: &mut ExportedJob, past: &PastText<'_>, ended_ms: Option<u64>) {
    (job.attempt, job.max_attempts, job.crashes) = (past.attempt, past.max_attempts, past.crashes);
    (job.due_ms, job.place) = (past.due_ms, past.order);
    job.result = Bytes::copy_from_slice(past.result);
    (job.events, job.history) = (past.events, Bytes::copy_from_slice(past.history));
    job.end = past.state.map(|state| JobEnd {
        state,
        // A finished job without an index entry is damaged, and its end time is unknown. The due time stands in for it.
        at_ms: ended_ms.unwrap_or(past.due_ms),
        expires_ms: Some(past.expire_ms).filter(|ms| *ms < NEVER_MS),
        forget_ms: past.forget_ms,
    });
}

fn read_logs(mut list: Items) -> Result<Vec<AttemptLog>, StoreError> {
    let mut logs = BTreeMap::new();
    while !list.is_empty() {
        let number = list.number()?;
        logs.insert(number, list.text()?);
    }
    Ok(logs
        .into_iter()
        .map(|(number, text)| AttemptLog::kept(number, text))
        .collect())
}

/// Parses an entry of `ids`, if it is the remembered id of a finished job.
fn read_remembered(field: &str, value: &str) -> Option<RememberedId> {
    let (queue, id) = field.split_once('/')?;
    let mut words = value.strip_prefix('~')?.split(' ');
    Some(RememberedId {
        queue: Name::new(queue).ok()?,
        id: JobId::new(id).ok()?,
        state: finished_state(words.next()?)?,
        due_ms: words.next()?.parse().ok()?,
        forget_ms: words.next()?.parse().ok()?,
    })
}
