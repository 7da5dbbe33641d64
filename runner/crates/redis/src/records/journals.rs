//! Journals of attempts: the Rust side of lua/records/write_journals.lua and lua/records/prune_journals.lua.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::records::journals::{JOURNAL_MS_MAX, check_journals};
use hourhand_store::{JobRef, JournalWrite, Journals, Settled, StoreError, StoredJournal};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::record::rid_text;
use crate::format::reply::{Items, number};
use crate::work::settle::{fitting, read_settled};

/// Journals that one script looks at.
const STEP: u64 = 500;
/// How often all journals are checked for pruning.
const PRUNE_EVERY: Duration = Duration::from_secs(300);
/// The highest number of an attempt whose journal is looked for, if the caller names none.
const ATTEMPTS: u32 = hourhand_core::job::MAX_ATTEMPTS_MAX;

#[async_trait]
impl Journals for RedisStore {
    async fn write_journals(&self, journals: &[JournalWrite]) -> Result<Vec<Settled>, StoreError> {
        check_journals(journals)?;
        let mut settled = Vec::with_capacity(journals.len());
        while settled.len() < journals.len() {
            let rest = &journals[settled.len()..];
            let step = fitting(rest.iter().map(|write| write.journal.len()));
            let args = rest[..step].iter().flat_map(|JournalWrite { lease, attempt, journal }| {
                let session = lease.session.0.as_bytes().to_vec();
                written(
                    rid_text(lease.record),
                    session,
                    lease.token.to_string(),
                    *attempt,
                    String::new(),
                    journal,
                )
            });
            settled.extend(self.put_journals(&args.collect::<Vec<_>>(), step).await?);
        }
        Ok(settled)
    }

    async fn copy_journal(&self, job: &JobRef, journal: &StoredJournal) -> Result<bool, StoreError> {
        let Some(record) = self.record_of(job).await? else { return Ok(false) };
        let StoredJournal { attempt, at_ms, journal } = journal;
        let args = written(record, Vec::new(), String::new(), *attempt, at_ms.to_string(), journal);
        Ok(self.put_journals(&args, 1).await? == [Settled::Done])
    }

    async fn journal(&self, job: &JobRef, attempt: Option<u32>) -> Result<Option<StoredJournal>, StoreError> {
        let Some(record) = self.record_of(job).await? else { return Ok(None) };
        let attempts: Vec<u32> = attempt.map_or_else(|| (1..=ATTEMPTS).collect(), |attempt| vec![attempt]);
        let [journals, by_age] = self.keys.journals();
        let mut cmd = redis::cmd("ZMSCORE");
        cmd.arg(by_age);
        for attempt in &attempts {
            cmd.arg(format!("{record}:{attempt}"));
        }
        let mut times = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
        let mut last = None;
        for attempt in attempts {
            let at_ms = times.text()?.parse::<f64>().ok().map(|at| at as u64);
            last = last.max(at_ms.map(|at_ms| (at_ms, attempt)));
        }
        let now_ms = self.now_ms().await?;
        let Some((at_ms, attempt)) = last.filter(|(at_ms, _)| at_ms + JOURNAL_MS_MAX > now_ms) else {
            return Ok(None);
        };
        let mut cmd = redis::cmd("HGET");
        cmd.arg(journals).arg(format!("{record}:{attempt}"));
        let reply = self.connection.command(&cmd, Repeat::Once).await?;
        let redis::Value::BulkString(stored) = reply else { return Ok(None) };
        let begin = stored.iter().position(|byte| *byte == b'\n').map_or(stored.len(), |at| at + 1);
        Ok(Some(StoredJournal { attempt, at_ms, journal: Bytes::from(stored).slice(begin..) }))
    }
}

/// The arguments of the script for one journal.
fn written(
    record: String,
    session: Vec<u8>,
    token: String,
    attempt: u32,
    copied: String,
    journal: &Bytes,
) -> [Vec<u8>; 6] {
    [record.into(), session, token.into(), attempt.to_string().into(), copied.into(), journal.to_vec()]
}

impl RedisStore {
    async fn put_journals(&self, args: &[Vec<u8>], count: usize) -> Result<Vec<Settled>, StoreError> {
        let script = &self.scripts.write_journals;
        let reply = self.connection.script(script, &self.journal_keys(), args, Repeat::Once).await?;
        read_settled(reply, count)
    }

    async fn record_of(&self, job: &JobRef) -> Result<Option<String>, StoreError> {
        let place = self.locate(std::slice::from_ref(job)).await?.into_iter().flatten().next();
        Ok(place.map(|place| rid_text(place.record)))
    }

    fn journal_keys(&self) -> Vec<String> {
        self.keys.globals().iter().cloned().chain(self.keys.journals()).collect()
    }

    pub(crate) async fn count_journals(&self) -> Result<u64, StoreError> {
        let [_, by_age] = self.keys.journals();
        let mut cmd = redis::cmd("ZCARD");
        cmd.arg(by_age);
        number(self.connection.command(&cmd, Repeat::Once).await?)
    }

    /// Removes the journals that are too old, or whose jobs are gone. Runs at most once per `PRUNE_EVERY`.
    pub(crate) async fn prune_journals(&self) -> Result<(), StoreError> {
        let now = monotonic();
        let is_time = |last: Monotonic| now.saturating_duration_since(last) >= PRUNE_EVERY;
        if !self.journals_pruned.lock().is_none_or(is_time) {
            return Ok(());
        }
        let (script, mut place) = (&self.scripts.prune_journals, 0);
        loop {
            let args = [JOURNAL_MS_MAX, STEP, place].map(|number| number.to_string());
            place = match self.connection.script(script, &self.journal_keys(), &args, Repeat::Once).await {
                Ok(reply) => number(reply)?,
                // This Redis user has no permission for journals, so it has written none.
                Err(StoreError::Refused(_)) => 0,
                Err(error) => return Err(error),
            };
            if place == 0 {
                *self.journals_pruned.lock() = Some(now);
                return Ok(());
            }
        }
    }
}
