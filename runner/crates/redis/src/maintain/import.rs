//! The writes of a copy from another store: the Rust side of lua/maintain/import.lua and
//! lua/maintain/copy_note.lua.

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::history::letter_of;
use hourhand_store::maintain::copy::{CopyBookkeepingStore, ExportedJob, ImportWrite, MARK};
use hourhand_store::{ImportJobs, Lane, StoreError};

use super::export::NEVER_MS;
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, plain_and_keyed_lanes, push_lanes};
use crate::format::record::{
    PAST_OVERHEAD_BYTES, encode_record, record_id_text, with_batch_ended_flag,
};
use crate::format::reply::{ArrayReplyReader, into_number, into_text, unexpected_data};

/// The field of `meta` that has a note.
fn note_field(series: &str, topic: &str) -> String {
    match (series, topic) {
        ("", "") => "copied".to_owned(),
        (_, "") => format!("from:{series}"),
        (_, MARK) => format!("mark:{series}"),
        _ => format!("from:{series}:{topic}"),
    }
}

#[async_trait]
impl CopyBookkeepingStore for RedisStore {
    async fn copy_note(&self, series: &str, topic: &str) -> Result<Option<String>, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.keys.global("meta"))
            .arg(note_field(series, topic));
        match self
            .connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?
        {
            redis::Value::Nil => Ok(None),
            note => into_text(note).map(Some),
        }
    }

    async fn set_copy_note(
        &self,
        series: &str,
        topic: &str,
        text: Option<&str>,
    ) -> Result<(), StoreError> {
        let field = note_field(series, topic);
        // The call reserves no numbers. Without a text, it deletes the note.
        let mut args = vec!["0", &field];
        args.extend(text);

        let keys = self.keys.globals();
        self.connection
            .run_script(&self.scripts.copy_note, keys, &args, ResendPolicy::Once)
            .await
            .map(drop)
    }
}

#[async_trait]
impl ImportJobs for RedisStore {
    async fn reserve_numbers(&self, count: u64) -> Result<u64, StoreError> {
        let args = [count.to_string()];
        let keys = self.keys.globals();
        let reply = self
            .connection
            .run_script(&self.scripts.copy_note, keys, &args, ResendPolicy::Once)
            .await?;
        into_number(reply)
    }

    async fn put(&self, items: &[ImportWrite]) -> Result<Vec<bool>, StoreError> {
        let mut lanes = Vec::new();
        let mut buckets: Vec<&Name> = Vec::new();
        for item in items {
            match item {
                ImportWrite::Job { job, .. } => {
                    lanes.extend(plain_and_keyed_lanes(&job.job.queue, &job.job.kind));
                }
                ImportWrite::State { bucket, .. } if !buckets.contains(&bucket) => {
                    buckets.push(bucket)
                }
                ImportWrite::Batch(..)
                | ImportWrite::State { .. }
                | ImportWrite::Id(_)
                | ImportWrite::Queue(_) => {}
            }
        }

        let lanes = NumberedLanes::new(lanes);
        let mut keys = self.lane_keys(&lanes);
        // Lua counts keys from 1.
        let first_bucket_key = keys.len() + 1;
        keys.extend(buckets.iter().map(|bucket| self.keys.state(bucket)));

        let mut args = Vec::new();
        push_lanes(&mut args, &lanes);
        for item in items {
            let item_args = item_arguments(item, &lanes, &buckets, first_bucket_key);
            args.push(item_args.len().to_string().into());
            args.extend(item_args);
        }

        // No retry: it would add totals twice, and report its own writes as changes by others.
        let reply = self
            .connection
            .run_script(&self.scripts.import, &keys, &args, ResendPolicy::Never)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;
        if reply.len() != items.len() {
            return Err(unexpected_data("answers for other items"));
        }

        items
            .iter()
            .map(|_| Ok(reply.next_number::<u64>()? == 1))
            .collect()
    }
}

/// The arguments of an item for import.lua. The keys of `buckets` follow each other, from the
/// number `first_bucket_key` on.
fn item_arguments(
    item: &ImportWrite,
    lanes: &NumberedLanes,
    buckets: &[&Name],
    first_bucket_key: usize,
) -> Vec<Vec<u8>> {
    match item {
        ImportWrite::Job { job, over, id_from } => {
            job_arguments(job, over.as_deref(), *id_from, lanes)
        }
        ImportWrite::Id(id) => {
            let state = letter_of(id.state);
            let summary = id
                .summary
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default();
            to_arguments(&[
                &"i",
                &id.queue,
                &id.id,
                &state,
                &id.due_ms,
                &id.forget_ms,
                &summary,
            ])
        }
        ImportWrite::Queue(queue) => {
            let [enqueued, completed, failed, dropped] = &queue.totals;
            let kinds = Vec::from_iter(queue.kinds.iter().map(Name::as_str)).join(" ");
            to_arguments(&[
                &"q",
                &queue.queue,
                &kinds,
                enqueued,
                completed,
                failed,
                dropped,
            ])
        }
        ImportWrite::State {
            bucket,
            key,
            value,
            version,
            over,
        } => {
            let bucket_index = buckets.iter().position(|known| *known == bucket);
            let bucket_key = first_bucket_key + bucket_index.unwrap_or(0);

            let mut args = to_arguments(&[&"s", bucket, &bucket_key, key, over, version]);
            if let Some(value) = value {
                args.push(value.to_vec());
            }
            args
        }
        ImportWrite::Batch(name, state, [completed, dead, cancelled]) => {
            let state_letter = &state.as_str()[..1];
            to_arguments(&[&"b", name, &state_letter, completed, dead, cancelled])
        }
    }
}

fn to_arguments(values: &[&dyn ToString]) -> Vec<Vec<u8>> {
    values
        .iter()
        .map(|value| value.to_string().into_bytes())
        .collect()
}

/// The arguments of a job for import.lua.
fn job_arguments(
    exported: &ExportedJob,
    expected_last_event: Option<&[u8]>,
    id_from: u64,
    lanes: &NumberedLanes,
) -> Vec<Vec<u8>> {
    let mut record = encode_record(&exported.job, exported.first_due_ms);
    if exported.is_freed {
        record = with_batch_ended_flag(record);
    }
    let past = encode_past(exported, record.len());
    let ended_ms = exported.end.map_or(0, |end| end.at_ms);

    // No lease owns this progress any more (`- 0`). Its attempt number distinguishes it from the
    // progress of a later attempt.
    let progress = exported
        .progress
        .as_ref()
        .map(|p| format!("- 0 {} {} {} {}", p.attempt, p.at_us, p.percent, p.message));

    let flags = [
        (exported.has_id, "i"),
        (exported.holds_key, "h"),
        (exported.is_first, "f"),
        (exported.is_member, "m"),
        (expected_last_event.is_some(), "o"),
    ];
    let flags: String = flags
        .into_iter()
        .filter_map(|(is_set, letter)| is_set.then_some(letter))
        .collect();

    let lane = lanes.number(&Lane::from(&exported.job)).to_string();
    let mut args = vec![
        b"j".to_vec(),
        lane.into(),
        record_id_text(exported.record).into(),
        record,
        past,
        ended_ms.to_string().into(),
        progress.unwrap_or_default().into(),
        flags.into(),
        record_id_text(id_from).into(),
        expected_last_event.unwrap_or_default().to_vec(),
    ];
    for log in &exported.logs {
        args.extend([
            log.number().to_string().into(),
            log.text.as_bytes().to_vec(),
        ]);
    }
    args
}

/// The job's entry in the hash `past` (lua/README.md); empty for a job without a history.
fn encode_past(exported: &ExportedJob, record_bytes: usize) -> Vec<u8> {
    if exported.is_fresh() {
        return Vec::new();
    }

    let mut state = "w";
    let mut size = 0;
    let mut expire_ms = 0;
    let mut forget_ms = 0;
    if let Some(end) = exported.end {
        state = letter_of(end.state);
        size = record_bytes + exported.past_bytes() + PAST_OVERHEAD_BYTES;
        expire_ms = end.expires_ms.unwrap_or(NEVER_MS);
        forget_ms = end.forget_ms;
    }

    let ExportedJob {
        attempt,
        max_attempts,
        crashes,
        due_ms,
        events,
        marks,
        result,
        ..
    } = exported;
    let order = record_id_text(exported.place);
    let result_bytes = result.len();
    let header = format!(
        "{state} {attempt} {max_attempts} {crashes} {due_ms} {order} {size} {expire_ms} {forget_ms} - 0 {events} {marks}\n{result_bytes}:"
    );

    [header.as_bytes(), result, b",", &exported.history].concat()
}
