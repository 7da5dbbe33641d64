//! Counts of runs: a row for each of the last minutes.

use std::collections::BTreeSet;

use async_trait::async_trait;
use hourhand_store::records::minutes::{MINUTES_KEPT, StoredMinuteCounts, check_counts, is_kept};
use hourhand_store::{KindMinuteCounts, MinuteCountStore, SessionId, StoreError};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::Tx;

#[async_trait]
impl MinuteCountStore for SqliteStore {
    async fn add_minute_counts(
        &self,
        session: &SessionId,
        number: u64,
        minutes: &[KindMinuteCounts],
    ) -> Result<(), StoreError> {
        check_counts(session, minutes)?;
        if minutes.is_empty() {
            return Ok(());
        }

        let session = session.clone();
        let minutes = minutes.to_vec();
        self.database
            .write(NeedsFsync::No, move |tx| {
                merge_report(tx, &session, number, &minutes)
            })
            .await
    }

    async fn minute_counts_since(&self, minute: u64) -> Result<Vec<KindMinuteCounts>, StoreError> {
        self.database.read(move |tx| counts_since(tx, minute)).await
    }
}

/// The current minute, since 1970.
fn current_minute(tx: &Tx<'_>) -> u64 {
    tx.now_ms / 60_000
}

/// Adds a runner's counts to the stored minutes. A minute ignores a report that it already has.
fn merge_report(
    tx: &Tx<'_>,
    session: &SessionId,
    report_number: u64,
    counts: &[KindMinuteCounts],
) -> Result<(), StoreError> {
    let now = current_minute(tx);
    // Delete expired minutes, and future ones, which are from before the clock was set back.
    tx.exec(
        "DELETE FROM minutes WHERE ns = ?1 AND (minute <= ?2 OR minute > ?3)",
        (tx.ns, now.saturating_sub(MINUTES_KEPT), now + 1),
    )?;

    let reported: BTreeSet<u64> = counts
        .iter()
        .map(|kind| kind.minute)
        .filter(|minute| is_kept(*minute, now))
        .collect();
    for minute in reported {
        let stored = tx.row(
            "SELECT counts FROM minutes WHERE ns = ?1 AND minute = ?2",
            (tx.ns, minute),
            |row| row.get::<_, String>(0),
        )?;
        let mut merged = StoredMinuteCounts::read(minute, &stored.unwrap_or_default());

        let of_minute = counts.iter().filter(|kind| kind.minute == minute);
        let has_changed = merged.add((session, report_number), of_minute);
        if has_changed {
            let text = merged.text();
            check_free_space(tx, text.len() as u64)?;
            tx.exec(
                "INSERT OR REPLACE INTO minutes VALUES (?1, ?2, ?3)",
                (tx.ns, minute, text),
            )?;
        }
    }
    Ok(())
}

fn counts_since(tx: &Tx<'_>, minute: u64) -> Result<Vec<KindMinuteCounts>, StoreError> {
    let now = current_minute(tx);
    let first = minute.max(now.saturating_sub(MINUTES_KEPT - 1));
    if first > now {
        return Ok(Vec::new());
    }

    let minutes = tx.rows(
        "SELECT minute, counts FROM minutes WHERE ns = ?1 AND minute BETWEEN ?2 AND ?3 ORDER BY minute",
        (tx.ns, first, now),
        |row| Ok(StoredMinuteCounts::read(row.get(0)?, &row.get::<_, String>(1)?)),
    )?;
    Ok(minutes
        .into_iter()
        .flat_map(StoredMinuteCounts::into_kinds)
        .collect())
}
