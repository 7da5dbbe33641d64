//! Stores run counts: one expiring string for each of the last minutes.

use std::collections::BTreeMap;

use async_trait::async_trait;
use hourhand_store::records::minutes::{
    MINUTE_KINDS_MAX, MINUTES_KEPT, REPORTERS_MAX, StoredMinuteCounts, check_counts, lines,
};
use hourhand_store::{KindMinuteCounts, MinuteCountStore, SessionId, StoreError};

use crate::RedisStore;
use crate::connection::{NO_ARGUMENTS, ResendPolicy};
use crate::format::reply::ArrayReplyReader;

const MICROS_PER_MINUTE: u64 = 60_000_000;
const MINUTES_PER_SCRIPT: u64 = 20;

#[async_trait]
impl MinuteCountStore for RedisStore {
    async fn add_minute_counts(
        &self,
        session: &SessionId,
        number: u64,
        minutes: &[KindMinuteCounts],
    ) -> Result<(), StoreError> {
        check_counts(session, minutes)?;

        let mut by_minute: BTreeMap<u64, Vec<&KindMinuteCounts>> = BTreeMap::new();
        for kind in minutes {
            by_minute.entry(kind.minute).or_default().push(kind);
        }
        if by_minute.is_empty() {
            return Ok(());
        }

        let keys: Vec<String> = by_minute
            .keys()
            .map(|minute| self.keys.minute(*minute))
            .collect();
        let numbers = [
            number,
            MINUTES_KEPT,
            MINUTE_KINDS_MAX as u64,
            REPORTERS_MAX as u64,
        ];
        let mut args = vec![session.to_string()];
        args.extend(numbers.map(|number| number.to_string()));
        for (minute, kinds) in by_minute {
            args.extend([minute.to_string(), lines(kinds.into_iter())]);
        }

        // Safe to retry: the script recognises a duplicate report by its number.
        self.connection
            .run_script(
                &self.scripts.add_minute_counts,
                &keys,
                &args,
                ResendPolicy::Once,
            )
            .await
            .map(drop)
    }

    async fn minute_counts_since(&self, minute: u64) -> Result<Vec<KindMinuteCounts>, StoreError> {
        let mut next_minute = minute;
        let mut kinds = Vec::new();

        loop {
            let (current_minute, texts) = self.read_minutes(next_minute).await?;
            let oldest_kept = current_minute.saturating_sub(MINUTES_KEPT - 1);
            if next_minute < oldest_kept {
                // The store's current minute is known only from the reply. Skip ahead to the oldest
                // minute that is kept.
                next_minute = oldest_kept;
                continue;
            }

            for text in texts {
                if next_minute <= current_minute {
                    kinds.extend(StoredMinuteCounts::read(next_minute, &text).into_kinds());
                }
                next_minute = next_minute.saturating_add(1);
            }
            if next_minute > current_minute {
                return Ok(kinds);
            }
        }
    }
}

impl RedisStore {
    /// The store's current minute, and the texts of up to [`MINUTES_PER_SCRIPT`] minutes from `first` on.
    async fn read_minutes(&self, first: u64) -> Result<(u64, Vec<String>), StoreError> {
        let keys: Vec<String> = (0..MINUTES_PER_SCRIPT)
            .map(|minute| self.keys.minute(first.saturating_add(minute)))
            .collect();
        let reply = self
            .connection
            .run_script(
                &self.scripts.minute_counts_since,
                &keys,
                NO_ARGUMENTS,
                ResendPolicy::Once,
            )
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        let current_minute = items.next_number()?;
        let mut texts = Vec::with_capacity(items.len());
        while !items.is_empty() {
            texts.push(items.next_text()?);
        }
        Ok((current_minute, texts))
    }

    /// The keys of all minutes that may have counts.
    pub(crate) async fn minute_keys(&self) -> Result<Vec<String>, StoreError> {
        let current_minute = self.now_us().await? / MICROS_PER_MINUTE;
        let kept = current_minute.saturating_sub(MINUTES_KEPT - 1)..=current_minute + 1;
        Ok(kept.map(|minute| self.keys.minute(minute)).collect())
    }
}
