//! The state of this runner's outbox tables, as their drainers report it.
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

/// A poll that found no waiting row proves nothing after this time.
const LOOK_VALID_FOR: Duration = Duration::from_secs(5);

/// The outbox tables of this runner. The settings file bounds their number.
#[derive(Default)]
pub struct Outboxes(Mutex<BTreeMap<Name, Weak<OutboxWatch>>>);

/// What the drainer of one table reports to. The table disappears from all reports when this is dropped.
pub struct OutboxWatch(Mutex<Seen>);

struct Seen {
    /// The last poll that succeeded, or else the drainer's start.
    looked: Monotonic,
    /// The age of the oldest waiting row at that poll.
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
        let mut monitors = self.0.lock();
        monitors.retain(|_, monitor| monitor.strong_count() > 0);
        if let Some(monitor) = monitors.get(database).and_then(Weak::upgrade) {
            return monitor;
        }

        let state = Seen::new(monotonic());
        let monitor = Arc::new(OutboxWatch(Mutex::new(state)));
        monitors.insert(database.clone(), Arc::downgrade(&monitor));
        monitor
    }

    /// Each table as it is now.
    pub fn samples(&self) -> Vec<(Name, OutboxReport, RowCounts)> {
        let sample = |(database, monitor): (&Name, &Weak<OutboxWatch>)| {
            let monitor = monitor.upgrade()?;
            let state = monitor.0.lock();
            Some((database.clone(), state.report(monotonic()), state.rows))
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
    /// Records a successful read of the table. `oldest_row_age` is `None` if no row waits.
    pub fn looked(&self, oldest_row_age: Option<Duration>) {
        let mut state = self.0.lock();

        // A younger row shows that another runner has drained the table.
        let was_drained = oldest_row_age.is_none() || oldest_row_age < state.oldest;
        if !state.is_readable || was_drained {
            state.obstacle = None;
        }

        state.looked = monotonic();
        state.oldest = oldest_row_age;
        state.is_readable = true;
    }

    /// Records the number of refused rows in the table.
    pub fn has_refused(&self, rows: u64) {
        self.0.lock().refused = Some(rows);
    }

    /// Marks the table as unreadable, until the next call of [`Self::looked`].
    pub fn cannot_look(&self, reason: impl ToString) {
        self.cannot_drain(Culprit::Database, reason);
        self.0.lock().is_readable = false;
    }

    /// Records why waiting rows cannot be drained. The next drained rows clear it.
    pub fn cannot_drain(&self, culprit: Culprit, reason: impl ToString) {
        let message = capped(reason.to_string(), MESSAGE_BYTES_MAX);
        self.0.lock().obstacle = Some((culprit, message));
    }

    /// Counts rows that the drainer has marked in the table.
    pub fn drained(&self, rows: RowCounts) {
        let mut state = self.0.lock();
        state.obstacle = None;

        state.rows.sent += rows.sent;
        state.rows.refused += rows.refused;
        state.rows.resent += rows.resent;
        for (total, ignored) in state.rows.ignored.iter_mut().zip(rows.ignored) {
            *total += ignored;
        }
    }
}

impl Seen {
    fn new(now: Monotonic) -> Self {
        Self {
            looked: now,
            oldest: None,
            is_readable: false,
            refused: None,
            obstacle: None,
            rows: RowCounts::default(),
        }
    }

    /// The table's report at `now`. A row grows older between polls, for example while the drainer
    /// waits for the store.
    fn report(&self, now: Monotonic) -> OutboxReport {
        let since_poll = now.saturating_duration_since(self.looked);
        let is_poll_valid = self.oldest.is_some() || since_poll < LOOK_VALID_FOR;
        let is_readable = self.is_readable && is_poll_valid;
        let waited = match self.oldest {
            _ if !is_readable => since_poll,
            Some(age) => age + since_poll,
            None => Duration::ZERO,
        };

        OutboxReport {
            is_readable,
            waited_ms: waited.as_millis() as u64,
            refused: if is_readable { self.refused } else { None },
            obstacle: self.obstacle.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_ages_between_looks_and_an_empty_table_becomes_unknown() {
        let outboxes = Outboxes::default();
        let shop = Name::new("shop").expect("a name");
        let monitor = outboxes.watch(&shop);
        let after = |seconds| {
            let state = monitor.0.lock();
            let report = state.report(state.looked + Duration::from_secs(seconds));
            (
                report.is_readable,
                report.waited().as_secs(),
                report.obstacle.map(|(culprit, _)| culprit),
            )
        };

        assert_eq!(after(1), (false, 1, None), "before the first look");
        monitor.looked(None);
        assert_eq!([after(4), after(5)], [(true, 0, None), (false, 5, None)]);

        monitor.looked(Some(Duration::from_secs(2)));
        monitor.cannot_drain(Culprit::Store, "full");
        monitor.looked(Some(Duration::from_secs(3)));
        assert_eq!(after(60), (true, 63, Some(Culprit::Store)));

        monitor.cannot_look("down");
        assert_eq!(after(2), (false, 2, Some(Culprit::Database)));
        monitor.looked(Some(Duration::ZERO));
        assert_eq!(after(1), (true, 1, None));

        drop(monitor);
        assert!(outboxes.samples().is_empty());
    }
}
