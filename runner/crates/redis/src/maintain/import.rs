//! The writes of a copy from another store: the Rust side of lua/maintain/import.lua and lua/maintain/copy_note.lua.

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::history::letter_of;
use hourhand_store::maintain::copy::{self, CopyNotes, ExportedJob, MARK, Put};
use hourhand_store::{Exported, ImportJobs, Imported, Lane, Source, StoreError};

use super::export::NEVER_MS;
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, both_lanes, push_lanes};
use crate::format::record::{record_text, rid_text, with_final_numbers};
use crate::format::reply::{Items, number, text, unexpected};

/// The fixed overhead in bytes that is counted for a job's `past` entry, as in lua/includes/finish.lua.
const PAST_COST: usize = 128;

/// The field of `meta` that has a note.
fn field_of(line: &str, what: &str) -> String {
    match (line, what) {
        ("", "") => "copied".to_owned(),
        (_, "") => format!("from:{line}"),
        (_, MARK) => format!("mark:{line}"),
        _ => format!("from:{line}:{what}"),
    }
}

#[async_trait]
impl CopyNotes for RedisStore {
    async fn copy_note(&self, line: &str, what: &str) -> Result<Option<String>, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.keys.global("meta")).arg(field_of(line, what));
        match self.connection.command(&cmd, Repeat::Once).await? {
            redis::Value::Nil => Ok(None),
            note => text(note).map(Some),
        }
    }

    async fn set_copy_note(
        &self,
        line: &str,
        what: &str,
        text: Option<&str>,
    ) -> Result<(), StoreError> {
        let field = field_of(line, what);
        let args = Vec::from_iter(["0", &field].into_iter().chain(text));
        self.connection
            .script(
                &self.scripts.copy_note,
                self.keys.globals(),
                &args,
                Repeat::Once,
            )
            .await
            .map(drop)
    }
}

#[async_trait]
impl ImportJobs for RedisStore {
    async fn reserve_numbers(&self, count: u64) -> Result<u64, StoreError> {
        let args = [count.to_string()];
        number(
            self.connection
                .script(
                    &self.scripts.copy_note,
                    self.keys.globals(),
                    &args,
                    Repeat::Once,
                )
                .await?,
        )
    }

    async fn put(&self, items: &[Put]) -> Result<Vec<bool>, StoreError> {
        let (mut lanes, mut buckets, mut has_gates) = (Vec::new(), Vec::<&Name>::new(), false);
        for item in items {
            match item {
                Put::Job { job, .. } => {
                    has_gates |= job.job.key().is_some() || job.job.batch().is_some();
                    lanes.extend(both_lanes(&job.job.queue, &job.job.kind));
                }
                Put::State { bucket, .. } if !buckets.contains(&bucket) => buckets.push(bucket),
                _ => has_gates |= matches!(item, Put::Batch(..)),
            }
        }
        if has_gates {
            self.need_gates().await?;
        }
        let (lanes, mut args) = (Lanes::of(lanes).with_namesakes(), Vec::new());
        push_lanes(&mut args, &lanes);
        let mut keys = self.lane_keys(&lanes).await;
        let before_buckets = keys.len();
        keys.extend(buckets.iter().map(|bucket| self.keys.state(bucket)));
        let words = |words: &[&dyn ToString]| {
            Vec::from_iter(words.iter().map(|word| word.to_string().into_bytes()))
        };
        for item in items {
            let own = match item {
                Put::Job { job, over, id_from } => {
                    job_arguments(job, over.as_deref(), *id_from, &lanes)
                }
                Put::Id(id) => words(&[
                    &"i",
                    &id.queue,
                    &id.id,
                    &letter_of(id.state),
                    &id.due_ms,
                    &id.forget_ms,
                ]),
                Put::Queue(queue) => {
                    let [enqueued, completed, failed, dropped] = queue.totals;
                    let kinds = Vec::from_iter(queue.kinds.iter().map(Name::as_str)).join(" ");
                    words(&[
                        &"q",
                        &queue.queue,
                        &kinds,
                        &enqueued,
                        &completed,
                        &failed,
                        &dropped,
                    ])
                }
                Put::State {
                    bucket,
                    key,
                    value,
                    version,
                    over,
                } => {
                    let place = before_buckets
                        + 1
                        + buckets
                            .iter()
                            .position(|known| *known == bucket)
                            .unwrap_or(0);
                    let mut own = words(&[&"s", bucket, &place, key, over, version]);
                    own.extend(value.as_ref().map(|value| value.to_vec()));
                    own
                }
                Put::Batch(name, state, [completed, dead, cancelled]) => words(&[
                    &"b",
                    name,
                    &&state.as_str()[..1],
                    completed,
                    dead,
                    cancelled,
                ]),
            };
            args.push(own.len().to_string().into());
            args.extend(own);
        }
        // No retry: it would add totals twice, and report its own writes as changes by others.
        let mut reply = Items::of(
            self.connection
                .script(&self.scripts.import, &keys, &args, Repeat::Never)
                .await?,
        )?;
        if reply.len() != items.len() {
            return Err(unexpected("answers for other items"));
        }
        items
            .iter()
            .map(|_| Ok(reply.number::<u64>()? == 1))
            .collect()
    }

    async fn import(
        &self,
        source: &Source,
        items: &[Exported],
    ) -> Result<Vec<Imported>, StoreError> {
        copy::import(self, source, items).await
    }
}

/// The arguments of a job for import.lua.
fn job_arguments(
    exported: &ExportedJob,
    over: Option<&[u8]>,
    id_from: u64,
    lanes: &Lanes,
) -> Vec<Vec<u8>> {
    let ExportedJob {
        job,
        attempt,
        max_attempts,
        crashes,
        due_ms,
        events,
        result,
        ..
    } = exported;
    let state = exported.end.map_or("w", |end| letter_of(end.state));
    let record = record_text(job, exported.first_due_ms);
    let record = if exported.is_freed {
        with_final_numbers(record)
    } else {
        record
    };
    let (mut size, mut expire_ms, mut forget_ms, mut at_ms) = (0, 0, 0, 0);
    if let Some(end) = exported.end {
        size = record.len() + exported.past_bytes() + PAST_COST;
        (expire_ms, forget_ms, at_ms) =
            (end.expires_ms.unwrap_or(NEVER_MS), end.forget_ms, end.at_ms);
    }
    let mut past = Vec::new();
    if !exported.is_fresh() {
        let (place, length) = (rid_text(exported.place), result.len());
        let header = format!(
            "{state} {attempt} {max_attempts} {crashes} {due_ms} {place} {size} {expire_ms} {forget_ms} - 0 {events}\n{length}:"
        );
        past = [header.as_bytes(), result, b",", &exported.history].concat();
    }
    // No lease owns this progress any more (`- 0`). Its attempt number distinguishes it from the progress of a later attempt.
    let progress = exported
        .progress
        .as_ref()
        .map(|p| format!("- 0 {} {} {} {}", p.attempt, p.at_us, p.percent, p.message));
    let marks = [
        (exported.has_id, "i"),
        (exported.holds_key, "h"),
        (exported.is_first, "f"),
        (exported.is_member, "m"),
        (over.is_some(), "o"),
    ];
    let marks: String = marks
        .into_iter()
        .filter_map(|(has, mark)| has.then_some(mark))
        .collect();
    let lane = lanes.number(&Lane::from(job)).to_string();
    let mut args = vec![
        b"j".to_vec(),
        lane.into(),
        rid_text(exported.record).into(),
        record,
        past,
    ];
    args.extend(
        [
            at_ms.to_string(),
            progress.unwrap_or_default(),
            marks,
            rid_text(id_from),
        ]
        .map(String::into_bytes),
    );
    args.push(over.unwrap_or_default().to_vec());
    for log in &exported.logs {
        args.extend([
            log.number().to_string().into(),
            log.text.as_bytes().to_vec(),
        ]);
    }
    args
}
