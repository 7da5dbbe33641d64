//! What the drainers of this runner have seen of their outbox tables.
//!
//! Metrics, heartbeats and alerts read only this, so they cost the application's database nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::database_wait::MESSAGE_BYTES_MAX;
use hourhand_fleet::outbox_report::{Culprit, OutboxReport};
use parking_lot::Mutex;

/// A look that found no waiting row proves nothing after this time.
const LOOK_VALID_FOR: Duration = Duration::from_secs(5);

/// The outbox tables of this runner. The settings file bounds their number.
#[derive(Default)]
pub struct Outboxes(Mutex<BTreeMap<Name, Weak<OutboxWatch>>>);

/// What the drainer of one table reports to. The table disappears from all reports when this is dropped.
pub struct OutboxWatch(Mutex<Seen>);

struct Seen {
    /// The last look that succeeded, or else the drainer's start.
    looked: Monotonic,
    /// The age of the oldest waiting row at that look.
    oldest: Option<Duration>,
    is_readable: bool,
    refused: Option<u64>,
    obstacle: Option<(Culprit, String)>,
    rows: RowCounts,
}

/// Rows that this runner has drained.
#[derive(Debug, Clone, Copy, Default)]
pub struct RowCounts {
    pub sent: u64,
    pub refused: u64,
    /// Sent rows that wait again, because the store has lost data.
    pub resent: u64,
    /// Sent rows without an effect, for each of [`IGNORED`](hourhand_core::outbox::RowResult::IGNORED).
    pub ignored: [u64; 3],
}

impl Outboxes {
    /// Starts to report the outbox table of a database. Its counts go on if an earlier drainer still reports.
    pub fn watch(&self, database: &Name) -> Arc<OutboxWatch> {
        let mut all = self.0.lock();
        all.retain(|_, watch| watch.strong_count() > 0);
        all.get(database)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let watch = Arc::new(OutboxWatch(Mutex::new(Seen::new(monotonic()))));
                all.insert(database.clone(), Arc::downgrade(&watch));
                watch
            })
    }

    /// Each table as it is now.
    pub fn samples(&self) -> Vec<(Name, OutboxReport, RowCounts)> {
        let sample = |(database, watch): (&Name, &Weak<OutboxWatch>)| {
            let watch = watch.upgrade()?;
            let seen = watch.0.lock();
            Some((database.clone(), seen.report(monotonic()), seen.rows))
        };
        self.0.lock().iter().filter_map(sample).collect()
    }

    /// The report of each table.
    pub fn reports(&self) -> BTreeMap<Name, OutboxReport> {
        self.samples()
            .into_iter()
            .map(|(database, report, _)| (database, report))
            .collect()
    }
}

impl OutboxWatch {
    /// The table was read. `oldest` is the age of its oldest waiting row.
    pub fn looked(&self, oldest: Option<Duration>) {
        let mut seen = self.0.lock();
        // A younger row shows that another runner has drained the table.
        if !seen.is_readable || oldest.is_none() || oldest < seen.oldest {
            seen.obstacle = None;
        }
        (seen.looked, seen.oldest, seen.is_readable) = (monotonic(), oldest, true);
    }

    /// Records the number of refused rows in the table.
    pub fn has_refused(&self, rows: u64) {
        self.0.lock().refused = Some(rows);
    }

    /// The table cannot be read, until the next call of [`Self::looked`].
    pub fn cannot_look(&self, why: impl ToString) {
        self.cannot_drain(Culprit::Database, why);
        self.0.lock().is_readable = false;
    }

    /// Waiting rows cannot be drained, until some are.
    pub fn cannot_drain(&self, culprit: Culprit, why: impl ToString) {
        self.0.lock().obstacle = Some((culprit, capped(why.to_string(), MESSAGE_BYTES_MAX)));
    }

    /// These rows were marked in the table.
    pub fn drained(&self, rows: RowCounts) {
        let mut seen = self.0.lock();
        seen.obstacle = None;
        seen.rows.sent += rows.sent;
        seen.rows.refused += rows.refused;
        seen.rows.resent += rows.resent;
        seen.rows
            .ignored
            .iter_mut()
            .zip(rows.ignored)
            .for_each(|(sum, rows)| *sum += rows);
    }
}

impl Seen {
    fn new(now: Monotonic) -> Self {
        let rows = RowCounts::default();
        Self {
            looked: now,
            oldest: None,
            is_readable: false,
            refused: None,
            obstacle: None,
            rows,
        }
    }

    /// A row grows older between looks, as while the drainer waits for the store.
    fn report(&self, now: Monotonic) -> OutboxReport {
        let since = now.saturating_duration_since(self.looked);
        let is_readable = self.is_readable && (self.oldest.is_some() || since < LOOK_VALID_FOR);
        let waited = if is_readable {
            self.oldest.map_or(Duration::ZERO, |age| age + since)
        } else {
            since
        };
        OutboxReport {
            is_readable,
            waited_ms: waited.as_millis() as u64,
            refused: self.refused.filter(|_| is_readable),
            obstacle: self.obstacle.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_ages_between_looks_and_an_empty_table_becomes_unknown() {
        let (outboxes, shop) = (Outboxes::default(), Name::new("shop").expect("a name"));
        let watch = outboxes.watch(&shop);
        let after = |seconds| {
            let seen = watch.0.lock();
            let report = seen.report(seen.looked + Duration::from_secs(seconds));
            (
                report.is_readable,
                report.waited().as_secs(),
                report.obstacle.map(|(culprit, _)| culprit),
            )
        };
        assert_eq!(after(1), (false, 1, None), "before the first look");
        watch.looked(None);
        assert_eq!([after(4), after(5)], [(true, 0, None), (false, 5, None)]);
        watch.looked(Some(Duration::from_secs(2)));
        watch.cannot_drain(Culprit::Store, "full");
        watch.looked(Some(Duration::from_secs(3)));
        assert_eq!(after(60), (true, 63, Some(Culprit::Store)));
        watch.cannot_look("down");
        assert_eq!(after(2), (false, 2, Some(Culprit::Database)));
        watch.looked(Some(Duration::ZERO));
        assert_eq!(after(1), (true, 1, None));
        drop(watch);
        assert!(outboxes.samples().is_empty());
    }
}
