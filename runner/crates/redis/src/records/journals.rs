//! Journals of attempts: the Rust side of write_journals.lua, copy_journal.lua and prune_journals.lua in lua/records.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::records::journals::{JOURNAL_MS_MAX, check_journals};
use hourhand_store::{JobRef, JournalWrite, Journals, Settled, StoreError, StoredJournal};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::rid_text;
use crate::format::reply::{Items, number, text};
use crate::operate::view::Place;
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
            let args = rest[..step].iter().flat_map(
                |JournalWrite {
                     lease,
                     attempt,
                     journal,
                 }| {
                    let (record, session) = (rid_text(lease.record), lease.session.to_string());
                    let texts = [
                        record,
                        session,
                        lease.token.to_string(),
                        attempt.to_string(),
                    ];
                    texts
                        .map(String::into_bytes)
                        .into_iter()
                        .chain([journal.to_vec()])
                },
            );
            let (keys, args) = (
                [self.keys.of_jobs(), &self.keys.journals()].concat(),
                Vec::from_iter(args),
            );
            let reply = self
                .connection
                .script(&self.scripts.write_journals, &keys, &args, Repeat::Once)
                .await?;
            // The user may have got the permission after the connection was opened.
            self.keys.learn_journals(true);
            settled.extend(read_settled(reply, step)?);
        }
        Ok(settled)
    }

    async fn copy_journal(
        &self,
        job: &JobRef,
        journal: &StoredJournal,
    ) -> Result<bool, StoreError> {
        let Some(Place { record, lane }) = self.place_of(job).await? else {
            return Ok(false);
        };
        let StoredJournal {
            attempt,
            at_ms,
            journal,
        } = journal;
        let lanes = Lanes::of([lane]).with_namesakes();
        let mut keys = self.lane_keys(&lanes).await;
        keys.extend(self.keys.journals());
        let texts = [rid_text(record), attempt.to_string(), at_ms.to_string()];
        let mut args = Vec::from(texts.map(String::into_bytes));
        args.push(journal.to_vec());
        push_lanes(&mut args, &lanes);
        let reply = self
            .connection
            .script(&self.scripts.copy_journal, &keys, &args, Repeat::Once)
            .await?;
        Ok(number::<u64>(reply)? == 1)
    }

    async fn journal(
        &self,
        job: &JobRef,
        attempt: Option<u32>,
    ) -> Result<Option<StoredJournal>, StoreError> {
        let Some(place) = self.place_of(job).await? else {
            return Ok(None);
        };
        let Some((_, view)) = self.views(&[place.record]).await?.pop() else {
            return Ok(None);
        };
        let record = rid_text(place.record);
        let attempts: Vec<u32> =
            attempt.map_or_else(|| (1..=ATTEMPTS).collect(), |attempt| vec![attempt]);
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
        let Some((at_ms, attempt)) = last.filter(|(at_ms, _)| at_ms + JOURNAL_MS_MAX > now_ms)
        else {
            return Ok(None);
        };
        let list = redis::cmd("HGET").arg(&journals).arg(&record).clone();
        let list = text(self.connection.command(&list, Repeat::Once).await?)?;
        // The journals are those of a job that was replaced: see lua/includes/journals.lua.
        if list
            .lines()
            .nth(1)
            .is_some_and(|enqueued| enqueued != view.job.enqueued_ms.to_string())
        {
            return Ok(None);
        }
        let mut cmd = redis::cmd("HGET");
        cmd.arg(journals).arg(format!("{record}:{attempt}"));
        let reply = self.connection.command(&cmd, Repeat::Once).await?;
        let redis::Value::BulkString(stored) = reply else {
            return Ok(None);
        };
        let begin = stored
            .iter()
            .position(|byte| *byte == b'\n')
            .map_or(stored.len(), |at| at + 1);
        Ok(Some(StoredJournal {
            attempt,
            at_ms,
            journal: Bytes::from(stored).slice(begin..),
        }))
    }
}

impl RedisStore {
    async fn place_of(&self, job: &JobRef) -> Result<Option<Place>, StoreError> {
        Ok(self
            .locate(std::slice::from_ref(job))
            .await?
            .into_iter()
            .flatten()
            .next())
    }

    /// Removes the journals that are too old, or whose jobs are gone. Runs at most once per `PRUNE_EVERY`.
    pub(crate) async fn prune_journals(&self) -> Result<(), StoreError> {
        let now = monotonic();
        let is_time = |last: Monotonic| now.saturating_duration_since(last) >= PRUNE_EVERY;
        if !self.journals_pruned.lock().is_none_or(is_time) {
            return Ok(());
        }
        let [journals, by_age] = self.keys.journals();
        let keys = [&journals, &by_age, self.keys.global("jobs")];
        let (script, mut place) = (&self.scripts.prune_journals, 1);
        loop {
            let args = [JOURNAL_MS_MAX, STEP, place].map(|number| number.to_string());
            place = match self
                .connection
                .script(script, &keys, &args, Repeat::Once)
                .await
            {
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
