//! Copies a namespace to another store: the Rust side of lua/maintain/export.lua.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::job::ConcurrencyKey;
use hourhand_core::names::{JobId, Name};
use hourhand_store::history::{LeaseSessionAndToken, finished_state};
use hourhand_store::maintain::copy::{
    CopySourceInfo, ExportedHandlerStateEntry, ExportedJob, ExportedJobIdReservation, JobEnd,
    marks_of,
};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::recovery::{LeaseOfLostRunner, LossCost};
use hourhand_store::work::repeats::IdHolderSummary;
use hourhand_store::{
    AttemptLog, BatchStore, CountJobs, ExportJobs, ExportedItem, HandlerStateStore, IdRetention,
    JobRef, Page, RegisteredSessions, RunnerSessionStore, StoreError,
};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::layout::sequence_number;
use crate::format::record::{
    ParsedJobHistory, has_batch_ended_flag, lane_of_record, parse_history, parse_lease,
    parse_progress, parse_record, parse_record_id, record_id_text,
};
use crate::format::reply::{ArrayReplyReader, into_text, unexpected_data};
use crate::format::scan::{HashScanMode, SCAN_START, scan_command};
use crate::operate::view::JobRecordIdAndLane;

/// Most jobs of a page.
const PAGE_JOBS: usize = 100;
/// Bytes of records, pasts and logs after which a script ends its answer early.
const STEP_BYTES: usize = 1 << 20;
/// Ids of a page.
const PAGE_IDS: usize = 500;
/// The items for each job in the reply of lua/maintain/export.lua.
const ITEMS_PER_JOB: usize = 10;
/// An expiry time from this value on means never. In milliseconds since 1970, as in
/// lua/includes/finish.lua.
pub(crate) const NEVER_MS: u64 = 9_000_000_000_000_000;

#[async_trait]
impl ExportJobs for RedisStore {
    async fn export_source(&self) -> Result<CopySourceInfo, StoreError> {
        self.reject_partial_cluster_backup().await?;

        let mut cmd = redis::cmd("HMGET");
        cmd.arg(self.keys.global("meta"))
            .arg("store_id")
            .arg("copied");
        let mut meta = self.query_items(&cmd).await?;
        let name = meta.next_optional_text()?;
        let marks = meta.next_text()?;

        let mut cmd = redis::cmd("GET");
        cmd.arg(self.keys.global("seq"));
        let sequence = self
            .connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?;
        let last = sequence_number(&into_text(sequence)?);

        Ok(CopySourceInfo {
            name,
            last,
            marks: marks_of(&marks),
        })
    }

    async fn export_jobs(&self, jobs: &[JobRef]) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let locations = self.locate(jobs).await?;
        let existing: Vec<JobRecordIdAndLane> = locations.iter().flatten().cloned().collect();
        let mut exported = self.export_records(&existing).await?.into_iter();

        let in_request_order = locations.iter().map(|location| match location {
            Some(_) => exported.next().flatten(),
            None => None,
        });
        Ok(in_request_order.collect())
    }

    /// Exports queues, state, remembered ids and jobs, in this order. A cursor is
    /// `<phase>:<position>`.
    async fn export(&self, cursor: Option<String>) -> Result<Page<ExportedItem>, StoreError> {
        let cursor = cursor.unwrap_or_else(|| "queues:0".to_owned());
        let phase_and_position = cursor
            .split_once(':')
            .filter(|(_, position)| position.parse::<u64>().is_ok());

        match phase_and_position {
            Some(("jobs", position)) => self.export_jobs_page(position).await,
            Some(("ids", position)) => self.export_ids_page(position).await,
            Some(("queues", _)) => {
                let queues = self.counts().await?.queues;
                let items = queues.into_iter().map(ExportedItem::from).collect();
                Ok(Page {
                    items,
                    cursor: Some("state::0".to_owned()),
                })
            }
            _ if cursor.starts_with("state:") => self.export_state_page(&cursor).await,
            _ => Err(invalid_cursor(&cursor)),
        }
    }
}

impl RedisStore {
    async fn export_jobs_page(&self, position: &str) -> Result<Page<ExportedItem>, StoreError> {
        let count = self.records_per_step(PAGE_JOBS).await?;
        let (next, mut entries) = self
            .scan_global_hash("jobs", position, count, HashScanMode::Records)
            .await?;

        let mut jobs = Vec::new();
        while !entries.is_empty() {
            let record_id = entries.next_text()?;
            let _size = entries.next_value()?;
            let header = entries.next_bytes()?;

            // A damaged job cannot be copied. The doctor reports it.
            if let Some(record) = parse_record_id(&record_id)
                && parse_record(record, &header).is_some()
                && let Some(lane) = lane_of_record(&header)
            {
                jobs.push(JobRecordIdAndLane { record, lane });
            }
        }

        let jobs = self.export_records(&jobs).await?.into_iter().flatten();
        let items = jobs.map(|job| ExportedItem::Job(Box::new(job))).collect();
        Ok(Page {
            items,
            cursor: next.map(|next| format!("jobs:{next}")),
        })
    }

    async fn export_records(
        &self,
        jobs: &[JobRecordIdAndLane],
    ) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let home_shard = self.home_shard.as_deref().unwrap_or(self);
        let sessions = home_shard.registered().await?;

        let mut items = Vec::with_capacity(jobs.len());
        while items.len() < jobs.len() {
            self.export_records_step(&jobs[items.len()..], &sessions, &mut items)
                .await?;
        }
        Ok(items)
    }

    /// Exports as many of the first jobs as fit into one script call.
    async fn export_records_step(
        &self,
        jobs: &[JobRecordIdAndLane],
        sessions: &RegisteredSessions,
        items: &mut Vec<Option<ExportedJob>>,
    ) -> Result<(), StoreError> {
        let lanes = NumberedLanes::new(jobs.iter().map(|job| job.lane.clone()));
        let mut args = vec![STEP_BYTES.to_string().into_bytes()];
        push_lanes(&mut args, &lanes);
        for JobRecordIdAndLane { record, lane } in jobs {
            args.extend([
                lanes.number(lane).to_string().into(),
                record_id_text(*record).into(),
            ]);
        }

        let keys = self.lane_keys(&lanes);
        let reply = self
            .connection
            .run_script(&self.scripts.export, &keys, &args, ResendPolicy::Once)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;
        let now_us = reply.next_number()?;
        let answered = reply.len() / ITEMS_PER_JOB;
        if answered == 0 || answered > jobs.len() {
            return Err(unexpected_data("an export of other jobs"));
        }

        for JobRecordIdAndLane { record, .. } in &jobs[..answered] {
            let mut job =
                read_exported_job(*record, &mut reply, sessions, now_us, self.id_retention)?;

            // The waiting last job of a batch carries the counts of the batch's ended jobs.
            if let Some(job) = &mut job
                && job.end.is_none()
                && !job.is_freed
                && let Some(ConcurrencyKey::AfterBatch(batch)) = job.job.key()
                && let Some(batch) = self.batch(batch).await?
            {
                job.tell_ended(&batch.name, [batch.completed, batch.dead, batch.cancelled]);
            }
            items.push(job);
        }
        Ok(())
    }

    async fn export_ids_page(&self, position: &str) -> Result<Page<ExportedItem>, StoreError> {
        let cmd = scan_command("HSCAN", self.keys.global("ids"), position, PAGE_IDS);
        let (next, mut fields) = self.scan_step(&cmd).await?;

        let mut items = Vec::new();
        while !fields.is_empty() {
            let field = fields.next_text()?;
            let value = fields.next_text()?;
            items.extend(parse_remembered_id(&field, &value).map(ExportedItem::Id));
        }

        let cursor = match next {
            Some(next) => format!("ids:{next}"),
            None => "jobs:0".to_owned(),
        };
        Ok(Page {
            items,
            cursor: Some(cursor),
        })
    }

    /// A page of one bucket, `state:<bucket>:<cursor in it>`. Without a bucket, the first one.
    async fn export_state_page(&self, cursor: &str) -> Result<Page<ExportedItem>, StoreError> {
        const NEXT_PHASE: &str = "ids:0";

        let invalid = || invalid_cursor(cursor);
        let mut parts = cursor.split(':').skip(1);
        let bucket = parts.next().ok_or_else(invalid)?;
        let position = parts.next().ok_or_else(invalid)?;

        let bucket = match bucket {
            "" => self.next_bucket(None).await?,
            name => Some(Name::new(name).map_err(|_| invalid())?),
        };
        let Some(bucket) = bucket else {
            return Ok(Page {
                items: Vec::new(),
                cursor: Some(NEXT_PHASE.to_owned()),
            });
        };

        let page = self.state_page(&bucket, Some(position.to_owned())).await?;
        let next_cursor = if let Some(position) = page.cursor {
            format!("state:{bucket}:{position}")
        } else if let Some(next_bucket) = self.next_bucket(Some(&bucket)).await? {
            format!("state:{next_bucket}:{SCAN_START}")
        } else {
            NEXT_PHASE.to_owned()
        };

        let exported = |entry| {
            ExportedItem::State(ExportedHandlerStateEntry {
                bucket: bucket.clone(),
                entry,
            })
        };
        let items = page.items.into_iter().map(exported).collect();
        Ok(Page {
            items,
            cursor: Some(next_cursor),
        })
    }
}

/// Parses one job of export.lua's reply. `None` if it was deleted meanwhile.
fn read_exported_job(
    record: u64,
    reply: &mut ArrayReplyReader,
    sessions: &RegisteredSessions,
    now_us: u64,
    id_retention: IdRetention,
) -> Result<Option<ExportedJob>, StoreError> {
    let text = reply.next_bytes()?;
    let past = reply.next_bytes()?;
    let lease = reply.next_bytes()?;
    let recall = reply.next_text()?;
    let runner = reply.next_text()?;
    let ended_ms = reply.next_optional_number()?;
    let progress = parse_progress(&reply.next_bytes()?);
    let lasting_name = reply.next_text()?;
    let logs = read_logs(reply.next_list()?)?;
    let gate_flags = reply.next_text()?;

    let Some((job, due_ms)) = parse_record(record, &text) else {
        return Ok(None);
    };
    let has_id = lasting_name.is_empty();
    let mut exported = ExportedJob::untouched(record, job, has_id, due_ms, logs);
    exported.is_member = gate_flags.contains('m');
    exported.is_freed = has_batch_ended_flag(&text);

    let mut owner = None;
    if let Some(past) = parse_history(&past) {
        apply_history(&mut exported, &past, ended_ms);
        owner = past.last_settled_lease();
    }

    if let Some(lease) = parse_lease(&lease) {
        let lost = LeaseOfLostRunner {
            for_key: lease.for_key,
            attempt: lease.attempt,
            max_attempts: lease.max_attempts,
            crashes: lease.crashes,
            due_ms: lease.due_ms,
            place: lease.order,
            runner: &runner,
            cancel: recall == format!("{} {} c", lease.session, lease.token),
            has_receipts: sessions.may_have_receipts(&lease.session, &exported.job.kind),
            cost: LossCost::AttemptAndCrash,
        };
        exported.take_back(&lost, id_retention, now_us);
        owner = Some(LeaseSessionAndToken {
            session: lease.session,
            token: lease.token,
        });
    }

    exported.holds_key = gate_flags.contains('h');
    exported.is_first = gate_flags.contains('f') && exported.end.is_none();
    exported.add_progress(progress, owner.as_ref());
    Ok(Some(exported))
}

fn apply_history(job: &mut ExportedJob, past: &ParsedJobHistory<'_>, ended_ms: Option<u64>) {
    job.attempt = past.attempt;
    job.max_attempts = past.max_attempts;
    job.crashes = past.crashes;
    job.due_ms = past.due_ms;
    job.place = past.order;
    job.result = Bytes::copy_from_slice(past.result);
    job.marks = past.marks.clone();
    job.events = past.events;
    job.history = Bytes::copy_from_slice(past.history);

    job.end = past.state.map(|state| JobEnd {
        state,
        // A finished job without an index entry is damaged, and its end time is unknown. The due
        // time stands in for it.
        at_ms: ended_ms.unwrap_or(past.due_ms),
        expires_ms: (past.expire_ms < NEVER_MS).then_some(past.expire_ms),
        forget_ms: past.forget_ms,
    });
}

fn read_logs(mut list: ArrayReplyReader) -> Result<Vec<AttemptLog>, StoreError> {
    let mut logs = BTreeMap::new();
    while !list.is_empty() {
        let number = list.next_number()?;
        logs.insert(number, list.next_text()?);
    }

    Ok(logs
        .into_iter()
        .map(|(number, text)| AttemptLog::kept(number, text))
        .collect())
}

/// Parses an entry of `ids`, if it is the remembered id of a finished job.
fn parse_remembered_id(field: &str, value: &str) -> Option<ExportedJobIdReservation> {
    let (queue, id) = field.split_once('/')?;
    let mut words = value.strip_prefix('~')?.split(' ');
    Some(ExportedJobIdReservation {
        queue: Name::new(queue).ok()?,
        id: JobId::new(id).ok()?,
        state: finished_state(words.next()?)?,
        due_ms: words.next()?.parse().ok()?,
        forget_ms: words.next()?.parse().ok()?,
        summary: words.next().and_then(IdHolderSummary::parse),
    })
}
