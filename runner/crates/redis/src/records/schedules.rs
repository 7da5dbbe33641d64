//! Stores schedules: a hash of all, and an index by next wake-up time.

use async_trait::async_trait;
use hourhand_core::job::DueTime;
use hourhand_core::names::Name;
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::records::schedules::{SCHEDULES_MAX, check_changes, too_many_schedules};
use hourhand_store::{
    BATCH_MAX, Lane, Page, ScheduleChange, ScheduleChangeOutcome, ScheduleStore, StoreError,
    StoredSchedule,
};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::reply::{ArrayReplyReader, unexpected_data};
use crate::format::scan::{SCAN_START, scan_command};
use crate::work::commit::{due_index_number, encode_record_header};

/// Schedules of a page.
const PAGE_SCHEDULES: usize = 1_000;

#[async_trait]
impl ScheduleStore for RedisStore {
    async fn schedules(&self, cursor: Option<String>) -> Result<Page<StoredSchedule>, StoreError> {
        let from = cursor.as_deref().unwrap_or(SCAN_START);
        if from.parse::<u64>().is_err() {
            return Err(invalid_cursor(from));
        }

        let [hash_key, _] = self.keys.schedules();
        let cmd = scan_command("HSCAN", &hash_key, from, PAGE_SCHEDULES);
        let (cursor, mut fields) = self.scan_step(&cmd).await?;

        let mut items = Vec::with_capacity(fields.len() / 2);
        while !fields.is_empty() {
            let name = fields.next_text()?;
            let text = fields.next_text()?;
            // Skip a schedule with an invalid name, which no command would accept.
            items.extend(
                Name::new(&name)
                    .ok()
                    .and_then(|name| parse_schedule(name, &text)),
            );
        }
        Ok(Page { items, cursor })
    }

    async fn schedules_named(&self, names: &[Name]) -> Result<Vec<StoredSchedule>, StoreError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }

        let [hash_key, _] = self.keys.schedules();
        let mut cmd = redis::cmd("HMGET");
        cmd.arg(hash_key);
        for name in names {
            cmd.arg(name.as_str());
        }
        let mut fields = self.query_items(&cmd).await?;

        let mut found = Vec::with_capacity(names.len());
        for name in names {
            found.extend(parse_schedule(name.clone(), &fields.next_text()?));
        }
        Ok(found)
    }

    async fn schedules_due(&self) -> Result<Vec<StoredSchedule>, StoreError> {
        let now_ms = self.now_ms().await?;
        let [_, index_key] = self.keys.schedules();
        let mut cmd = redis::cmd("ZRANGE");
        cmd.arg(index_key)
            .arg("-inf")
            .arg(now_ms)
            .arg("BYSCORE")
            .arg("LIMIT")
            .arg(0)
            .arg(BATCH_MAX);
        let mut found = self.query_items(&cmd).await?;

        let mut names = Vec::with_capacity(found.len());
        while !found.is_empty() {
            names.extend(Name::new(&found.next_text()?).ok());
        }
        self.schedules_named(&names).await
    }

    async fn change_schedules(
        &self,
        changes: &[ScheduleChange],
    ) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
        check_changes(changes)?;
        if changes.is_empty() {
            return Ok(Vec::new());
        }

        let answers = self.send_changes(changes).await?;
        self.connection.store_database_number().await;
        Ok(answers)
    }
}

impl RedisStore {
    /// Recomputes the earliest wake-up time of all schedules, which heartbeats read. A script call
    /// without changes does that.
    pub(crate) async fn recompute_next_schedule_wake(&self) -> Result<(), StoreError> {
        self.send_changes(&[]).await.map(drop)
    }

    async fn send_changes(
        &self,
        changes: &[ScheduleChange],
    ) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
        let jobs = changes
            .iter()
            .flat_map(|change| &change.jobs)
            .map(Lane::from);
        let withdrawn = changes
            .iter()
            .flat_map(|change| &change.withdrawn)
            .map(|(lane, _)| lane.clone());
        let mut lanes = NumberedLanes::new(jobs.chain(withdrawn.clone()));
        // A runner may have given a key to a job that is to be withdrawn.
        for lane in withdrawn {
            lanes.insert(&lane.for_keys());
        }

        let mut keys = self.lane_keys(&lanes);
        keys.extend(self.keys.schedules());

        let mut args: Vec<Vec<u8>> = Vec::new();
        push_lanes(&mut args, &lanes);
        args.push(SCHEDULES_MAX.to_string().into());
        for change in changes {
            push_change(&mut args, change, &lanes)?;
        }

        let scripts = &self.scripts;
        let creates_jobs = changes.iter().any(|change| !change.jobs.is_empty());
        let script = if creates_jobs {
            &scripts.change_schedules
        } else {
            &scripts.withdraw_schedules
        };
        let reply = self
            .connection
            .run_script(script, &keys, &args, ResendPolicy::Once)
            .await?;
        let mut items = ArrayReplyReader::new(reply)?;

        let mut answers = Vec::with_capacity(changes.len());
        while !items.is_empty() {
            answers.push(match items.next_text()?.as_str() {
                "done" => ScheduleChangeOutcome::Done,
                "stale" => ScheduleChangeOutcome::Stale,
                "held" => ScheduleChangeOutcome::Held,
                "full" => return Err(too_many_schedules()),
                _ => return Err(unexpected_data("an unknown answer to a schedule")),
            });
        }
        Ok(answers)
    }
}

/// Appends the arguments of one change: the schedule, the jobs to withdraw, and the jobs to create.
fn push_change(
    args: &mut Vec<Vec<u8>>,
    change: &ScheduleChange,
    lanes: &NumberedLanes,
) -> Result<(), StoreError> {
    let decimal = |number: usize| number.to_string().into_bytes();
    let optional_time = |ms: Option<u64>| ms.map(|ms| ms.to_string()).unwrap_or_default();

    let (wake_ms, record) = match &change.becomes {
        Some(schedule) => (schedule.wake_ms, schedule.record.as_str()),
        None => (None, ""),
    };
    args.extend([
        change.name.as_str().into(),
        change.version.to_string().into(),
        optional_time(wake_ms).into(),
        record.into(),
        optional_time(change.before_ms).into(),
    ]);

    args.push(decimal(change.withdrawn.len()));
    for (lane, id) in &change.withdrawn {
        args.extend([decimal(lanes.number(lane)), id.as_str().into()]);
    }

    args.push(decimal(change.jobs.len()));
    for job in &change.jobs {
        let DueTime::At(due_ms) = job.due else {
            return Err(unexpected_data("a slot without a time"));
        };
        let id = job.id.as_ref().map_or("", |id| id.as_str());
        let (before_id, mut after_times) = encode_record_header(job);
        after_times.extend_from_slice(&job.payload);

        args.extend([
            decimal(lanes.number(&Lane::from(job))),
            due_index_number(job.priority).into(),
            id.into(),
            due_ms.to_string().into(),
            before_id,
            after_times,
        ]);
    }
    Ok(())
}

/// Parses `version wake_ms record`. `None` if there is none, or it is damaged.
pub(crate) fn parse_schedule(name: Name, text: &str) -> Option<StoredSchedule> {
    let mut parts = text.splitn(3, ' ');
    let version = parts.next()?.parse().ok()?;
    let wake = parts.next()?;
    let record = parts.next()?;

    Some(StoredSchedule {
        name,
        version,
        wake_ms: wake.parse().ok(),
        record: record.to_owned(),
    })
}
