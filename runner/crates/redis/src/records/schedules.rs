//! Stores schedules: a hash of all, and an index by next wake-up time.

use async_trait::async_trait;
use hourhand_core::job::Due;
use hourhand_core::names::Name;
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::records::schedules::{SCHEDULES_MAX, check_changes, too_many_schedules};
use hourhand_store::{
    BATCH_MAX, Lane, Page, ScheduleChange, ScheduleChanged, Schedules, StoreError, StoredSchedule,
};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::reply::{Items, unexpected};
use crate::format::scan::step_of;
use crate::work::commit::{part_number, record_parts};

/// Schedules of a page.
const PAGE: usize = 1_000;

#[async_trait]
impl Schedules for RedisStore {
    async fn schedules(&self, cursor: Option<String>) -> Result<Page<StoredSchedule>, StoreError> {
        let from = cursor.as_deref().unwrap_or("0");
        if from.parse::<u64>().is_err() {
            return Err(invalid_cursor(from));
        }
        let [all, _] = self.keys.schedules();
        let mut cmd = redis::cmd("HSCAN");
        cmd.arg(all).arg(from).arg("COUNT").arg(PAGE);
        let (cursor, mut fields) = step_of(self.connection.command(&cmd, Repeat::Once).await?)?;
        let mut items = Vec::with_capacity(fields.len() / 2);
        while !fields.is_empty() {
            let (name, text) = (fields.text()?, fields.text()?);
            // Skip a schedule with an invalid name, which no command would accept.
            items.extend(Name::new(&name).ok().and_then(|name| read(name, &text)));
        }
        Ok(Page { items, cursor })
    }

    async fn schedules_named(&self, names: &[Name]) -> Result<Vec<StoredSchedule>, StoreError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let [all, _] = self.keys.schedules();
        let mut cmd = redis::cmd("HMGET");
        cmd.arg(all);
        for name in names {
            cmd.arg(name.as_str());
        }
        let mut fields = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
        let mut found = Vec::with_capacity(names.len());
        for name in names {
            found.extend(read(name.clone(), &fields.text()?));
        }
        Ok(found)
    }

    async fn schedules_due(&self) -> Result<Vec<StoredSchedule>, StoreError> {
        let now_ms = self.now_ms().await?;
        let [_, due] = self.keys.schedules();
        let mut cmd = redis::cmd("ZRANGE");
        cmd.arg(due)
            .arg("-inf")
            .arg(now_ms)
            .arg("BYSCORE")
            .arg("LIMIT")
            .arg(0)
            .arg(BATCH_MAX);
        let mut found = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
        let mut names = Vec::with_capacity(found.len());
        while !found.is_empty() {
            names.extend(Name::new(&found.text()?).ok());
        }
        self.schedules_named(&names).await
    }

    async fn change_schedules(
        &self,
        changes: &[ScheduleChange],
    ) -> Result<Vec<ScheduleChanged>, StoreError> {
        check_changes(changes)?;
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        if changes
            .iter()
            .flat_map(|change| &change.jobs)
            .any(|job| job.key().is_some())
        {
            self.need_gates().await?;
        }
        if let Some(answers) = self.send_changes(changes, false).await? {
            self.connection.store_database().await;
            return Ok(answers);
        }
        // Only then, so that a user who may not use gates can change other schedules.
        self.need_gates().await?;
        self.send_changes(changes, true)
            .await?
            .ok_or_else(|| unexpected("a job in an unknown lane"))
    }
}

impl RedisStore {
    /// Recomputes the earliest wake-up time of all schedules, which heartbeats read. A script call without changes does that.
    pub(crate) async fn change_schedules_meta(&self) -> Result<(), StoreError> {
        self.send_changes(&[], false).await.map(drop)
    }

    /// Returns `None`, and writes nothing, if a job to withdraw is in a lane for keys and `with_keys` is false.
    async fn send_changes(
        &self,
        changes: &[ScheduleChange],
        with_keys: bool,
    ) -> Result<Option<Vec<ScheduleChanged>>, StoreError> {
        let jobs = changes
            .iter()
            .flat_map(|change| &change.jobs)
            .map(Lane::from);
        let withdrawn = changes
            .iter()
            .flat_map(|change| &change.withdrawn)
            .map(|(lane, _)| lane.clone());
        let for_keys = withdrawn
            .clone()
            .filter(|_| with_keys)
            .map(|lane| lane.for_keys());
        let lanes = Lanes::of(jobs.chain(withdrawn).chain(for_keys));
        let mut keys = self.lane_keys(&lanes).await;
        keys.extend(self.keys.schedules());
        let text = |number: usize| number.to_string().into_bytes();
        let mut args: Vec<Vec<u8>> = Vec::new();
        push_lanes(&mut args, &lanes);
        args.push(text(SCHEDULES_MAX));
        for change in changes {
            let becomes = change.becomes.as_ref();
            let wake = becomes
                .and_then(|text| text.wake_ms)
                .map(|ms| ms.to_string())
                .unwrap_or_default();
            let record = becomes.map(|text| text.record.as_str()).unwrap_or_default();
            let before = change
                .before_ms
                .map(|ms| ms.to_string())
                .unwrap_or_default();
            args.extend(
                [
                    change.name.as_str(),
                    &change.version.to_string(),
                    &wake,
                    record,
                    &before,
                ]
                .map(Vec::from),
            );
            args.push(text(change.withdrawn.len()));
            for (lane, id) in &change.withdrawn {
                args.extend([text(lanes.number(lane)), id.as_str().into()]);
            }
            args.push(text(change.jobs.len()));
            for job in &change.jobs {
                let (before, mut after) = record_parts(job);
                after.extend_from_slice(&job.payload);
                let id = job
                    .id
                    .as_ref()
                    .map(|id| id.as_str().into())
                    .unwrap_or_default();
                let Due::At(due_ms) = job.due else {
                    return Err(unexpected("a slot without a time"));
                };
                let (lane, part) = (
                    text(lanes.number(&Lane::from(job))),
                    part_number(job.priority).into(),
                );
                args.extend([lane, part, id, due_ms.to_string().into(), before, after]);
            }
        }
        let scripts = &self.scripts;
        let brings = changes.iter().any(|change| !change.jobs.is_empty());
        let script = if brings {
            &scripts.change_schedules
        } else {
            &scripts.withdraw_schedules
        };
        let mut items = Items::of(
            self.connection
                .script(script, &keys, &args, Repeat::Once)
                .await?,
        )?;
        let mut answers = Vec::with_capacity(changes.len());
        while !items.is_empty() {
            answers.push(match items.text()?.as_str() {
                "done" => ScheduleChanged::Done,
                "stale" => ScheduleChanged::Stale,
                "held" => ScheduleChanged::Held,
                "keyed" => return Ok(None),
                "full" => return Err(too_many_schedules()),
                _ => return Err(unexpected("an unknown answer to a schedule")),
            });
        }
        Ok(Some(answers))
    }
}

/// Parses `version wake_ms record`. `None` if there is none, or it is damaged.
pub(crate) fn read(name: Name, text: &str) -> Option<StoredSchedule> {
    let mut parts = text.splitn(3, ' ');
    let (version, wake, record) = (parts.next()?.parse().ok()?, parts.next()?, parts.next()?);
    Some(StoredSchedule {
        name,
        version,
        wake_ms: wake.parse().ok(),
        record: record.to_owned(),
    })
}
