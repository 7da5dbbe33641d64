//! Journals of attempts: the Rust side of write_journals.lua, copy_journal.lua and
//! prune_journals.lua in lua/records.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::records::journals::{JOURNAL_MS_MAX, check_journals};
use hourhand_store::{JobRef, JournalStore, JournalWrite, SettleReply, StoreError, StoredJournal};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::record_id_text;
use crate::format::reply::{into_number, into_text};
use crate::operate::view::JobRecordIdAndLane;
use crate::work::settle::{count_fitting, read_settle_replies};

const JOURNALS_PER_SCRIPT: u64 = 500;
/// How often all journals are checked for pruning.
const PRUNE_INTERVAL: Duration = Duration::from_secs(300);
/// The highest number of an attempt whose journal is looked for, if the caller names none.
const ATTEMPT_MAX: u32 = hourhand_core::job::MAX_ATTEMPTS_MAX;

#[async_trait]
impl JournalStore for RedisStore {
    async fn write_journals(
        &self,
        journals: &[JournalWrite],
    ) -> Result<Vec<SettleReply>, StoreError> {
        check_journals(journals)?;

        let mut settled = Vec::with_capacity(journals.len());
        while settled.len() < journals.len() {
            let rest = &journals[settled.len()..];
            let step = count_fitting(rest.iter().map(|write| write.journal.len()));

            let keys = [self.keys.job_keys(), &self.keys.journals()].concat();
            let args: Vec<Vec<u8>> = rest[..step].iter().flat_map(journal_arguments).collect();
            let reply = self
                .connection
                .run_script(
                    &self.scripts.write_journals,
                    &keys,
                    &args,
                    ResendPolicy::Once,
                )
                .await?;

            // The user may have got the permission after the connection was opened.
            self.keys.set_journals_permitted(true);
            settled.extend(read_settle_replies(reply, step)?);
        }
        Ok(settled)
    }

    async fn copy_journal(
        &self,
        job: &JobRef,
        journal: &StoredJournal,
    ) -> Result<bool, StoreError> {
        let Some(JobRecordIdAndLane { record, lane }) = self.locate_one(job).await? else {
            return Ok(false);
        };
        let StoredJournal {
            attempt,
            at_ms,
            journal,
        } = journal;

        let lanes = NumberedLanes::new([lane]);
        let mut keys = self.lane_keys(&lanes);
        keys.extend(self.keys.journals());

        let texts = [
            record_id_text(record),
            attempt.to_string(),
            at_ms.to_string(),
        ];
        let mut args = Vec::from(texts.map(String::into_bytes));
        args.push(journal.to_vec());
        push_lanes(&mut args, &lanes);

        let reply = self
            .connection
            .run_script(&self.scripts.copy_journal, &keys, &args, ResendPolicy::Once)
            .await?;
        Ok(into_number::<u64>(reply)? == 1)
    }

    async fn journal(
        &self,
        job: &JobRef,
        attempt: Option<u32>,
    ) -> Result<Option<StoredJournal>, StoreError> {
        let Some(location) = self.locate_one(job).await? else {
            return Ok(None);
        };
        let Some((_, view)) = self.read_views(&[location.record]).await?.pop() else {
            return Ok(None);
        };
        let record = record_id_text(location.record);

        let newest = self.newest_journal(&record, attempt).await?;
        let now_ms = self.now_ms().await?;
        let Some((at_ms, attempt)) = newest else {
            return Ok(None);
        };
        let has_expired = at_ms + JOURNAL_MS_MAX <= now_ms;
        if has_expired {
            return Ok(None);
        }

        // The journals may be those of a job that was replaced: see lua/includes/journals.lua.
        let [journals, _] = self.keys.journals();
        let get_list = redis::cmd("HGET").arg(&journals).arg(&record).clone();
        let list = into_text(
            self.connection
                .run_command(&get_list, ResendPolicy::Once)
                .await?,
        )?;
        if let Some(enqueued_ms) = list.lines().nth(1)
            && enqueued_ms != view.job.enqueued_ms.to_string()
        {
            return Ok(None);
        }

        let mut cmd = redis::cmd("HGET");
        cmd.arg(journals).arg(format!("{record}:{attempt}"));
        let reply = self
            .connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?;
        let redis::Value::BulkString(stored) = reply else {
            return Ok(None);
        };

        let body_start = match stored.iter().position(|byte| *byte == b'\n') {
            Some(header_end) => header_end + 1,
            None => stored.len(),
        };
        Ok(Some(StoredJournal {
            attempt,
            at_ms,
            journal: Bytes::from(stored).slice(body_start..),
        }))
    }
}

/// The arguments of a journal for write_journals.lua.
fn journal_arguments(write: &JournalWrite) -> [Vec<u8>; 5] {
    [
        record_id_text(write.lease.record).into(),
        write.lease.session.to_string().into(),
        write.lease.token.to_string().into(),
        write.attempt.to_string().into(),
        write.journal.to_vec(),
    ]
}

impl RedisStore {
    /// The timestamp and the attempt of a job's newest journal, or of the journal of `attempt`.
    async fn newest_journal(
        &self,
        record: &str,
        attempt: Option<u32>,
    ) -> Result<Option<(u64, u32)>, StoreError> {
        let attempts = match attempt {
            Some(attempt) => attempt..=attempt,
            None => 1..=ATTEMPT_MAX,
        };

        let [_, by_age] = self.keys.journals();
        let mut cmd = redis::cmd("ZMSCORE");
        cmd.arg(by_age);
        for attempt in attempts.clone() {
            cmd.arg(format!("{record}:{attempt}"));
        }
        let mut timestamps = self.query_items(&cmd).await?;

        let mut newest = None;
        for attempt in attempts {
            if let Some(at_ms) = timestamps.next_score()? {
                newest = newest.max(Some((at_ms, attempt)));
            }
        }
        Ok(newest)
    }

    /// Removes the journals that are too old, or whose jobs are gone. Runs at most once per
    /// [`PRUNE_INTERVAL`].
    pub(crate) async fn prune_journals(&self) -> Result<(), StoreError> {
        let now = monotonic();
        let is_long_ago = |last: Monotonic| now.saturating_duration_since(last) >= PRUNE_INTERVAL;
        if !self.journals_pruned_at.lock().is_none_or(is_long_ago) {
            return Ok(());
        }

        let [journals, by_age] = self.keys.journals();
        let keys = [&journals, &by_age, self.keys.global("jobs")];
        let script = &self.scripts.prune_journals;

        // The script returns the position to continue from, or 0 at the end.
        let mut position = 1;
        loop {
            let args =
                [JOURNAL_MS_MAX, JOURNALS_PER_SCRIPT, position].map(|number| number.to_string());
            let reply = self
                .connection
                .run_script(script, &keys, &args, ResendPolicy::Once)
                .await;
            position = match reply {
                Ok(reply) => into_number(reply)?,
                // This Redis user has no permission for journals, so it has written none.
                Err(StoreError::Refused { .. }) => 0,
                Err(error) => return Err(error),
            };

            if position == 0 {
                *self.journals_pruned_at.lock() = Some(now);
                return Ok(());
            }
        }
    }
}
