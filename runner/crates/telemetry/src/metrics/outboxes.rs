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
use hourhand_fleet::outbox_report::{OutboxDrainFailureSource, OutboxTableHealthReport};
use parking_lot::Mutex;

/// A poll that found no waiting row proves nothing after this time.
const EMPTY_POLL_VALID_FOR: Duration = Duration::from_secs(5);

/// The metrics of one outbox table.
#[derive(Debug)]
pub struct OutboxTableMetrics {
    pub database: Name,
    pub report: OutboxTableHealthReport,
    pub rows: DrainedOutboxRowCounts,
}

/// The outbox tables of this runner. The settings file bounds their number.
#[derive(Default)]
pub struct OutboxMonitorRegistry(Mutex<BTreeMap<Name, Weak<OutboxTableMonitor>>>);

/// What the drainer of one table reports to. The table disappears from all reports when this is dropped.
pub struct OutboxTableMonitor(Mutex<OutboxTableState>);

struct OutboxTableState {
    /// The last poll that succeeded, or else the drainer's start.
    polled_at: Monotonic,
    /// The age of the oldest waiting row at that poll.
    oldest_row_age: Option<Duration>,
    is_readable: bool,
    refused: Option<u64>,
    obstacle: Option<(OutboxDrainFailureSource, String)>,
    rows: DrainedOutboxRowCounts,
}

/// Rows that this runner has drained.
#[derive(Debug, Clone, Copy, Default)]
pub struct DrainedOutboxRowCounts {
    pub sent: u64,
    pub refused: u64,
    /// Sent rows that wait again, because the store has lost data.
    pub resent: u64,
    /// Sent rows without an effect, for each of [`IGNORED`](hourhand_core::outbox::OutboxRowResult::IGNORED).
    pub ignored: [u64; 3],
}

impl OutboxMonitorRegistry {
    /// Starts to report the outbox table of a database. Its counts go on if an earlier drainer still reports.
    pub fn watch(&self, database: &Name) -> Arc<OutboxTableMonitor> {
        let mut monitors = self.0.lock();
        monitors.retain(|_, monitor| monitor.strong_count() > 0);
        if let Some(monitor) = monitors.get(database).and_then(Weak::upgrade) {
            return monitor;
        }

        let state = OutboxTableState::new(monotonic());
        let monitor = Arc::new(OutboxTableMonitor(Mutex::new(state)));
        monitors.insert(database.clone(), Arc::downgrade(&monitor));
        monitor
    }

    /// Each table as it is now.
    pub fn samples(&self) -> Vec<OutboxTableMetrics> {
        let sample = |(database, monitor): (&Name, &Weak<OutboxTableMonitor>)| {
            let monitor = monitor.upgrade()?;
            let state = monitor.0.lock();
            Some(OutboxTableMetrics {
                database: database.clone(),
                report: state.report(monotonic()),
                rows: state.rows,
            })
        };
        self.0.lock().iter().filter_map(sample).collect()
    }

    /// The report of each table.
    pub fn reports(&self) -> BTreeMap<Name, OutboxTableHealthReport> {
        self.samples()
            .into_iter()
            .map(|sample| (sample.database, sample.report))
            .collect()
    }
}

impl OutboxTableMonitor {
    /// Records a successful read of the table. `oldest_row_age` is `None` if no row waits.
    pub fn record_poll(&self, oldest_row_age: Option<Duration>) {
        let mut state = self.0.lock();

        // A younger row shows that another runner has drained the table.
        let was_drained = oldest_row_age.is_none() || oldest_row_age < state.oldest_row_age;
        if !state.is_readable || was_drained {
            state.obstacle = None;
        }

        state.polled_at = monotonic();
        state.oldest_row_age = oldest_row_age;
        state.is_readable = true;
    }

    /// Records the number of refused rows in the table.
    pub fn set_refused_rows(&self, rows: u64) {
        self.0.lock().refused = Some(rows);
    }

    /// Marks the table as unreadable, until the next call of [`Self::record_poll`].
    pub fn record_poll_failure(&self, reason: impl ToString) {
        self.record_drain_failure(OutboxDrainFailureSource::Database, reason);
        self.0.lock().is_readable = false;
    }

    /// Records why waiting rows cannot be drained. The next drained rows clear it.
    pub fn record_drain_failure(&self, source: OutboxDrainFailureSource, reason: impl ToString) {
        let message = capped(reason.to_string(), MESSAGE_BYTES_MAX);
        let mut state = self.0.lock();
        state.obstacle = Some((source, message));

        // A runner doesn't poll the table of another store.
        if source == OutboxDrainFailureSource::Owner {
            state.is_readable = false;
        }
    }

    /// Counts rows that the drainer has marked in the table.
    pub fn record_drained(&self, rows: DrainedOutboxRowCounts) {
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

impl OutboxTableState {
    fn new(now: Monotonic) -> Self {
        Self {
            polled_at: now,
            oldest_row_age: None,
            is_readable: false,
            refused: None,
            obstacle: None,
            rows: DrainedOutboxRowCounts::default(),
        }
    }

    /// The table's report at `now`. A row grows older between polls, for example while the drainer
    /// waits for the store.
    fn report(&self, now: Monotonic) -> OutboxTableHealthReport {
        let since_poll = now.saturating_duration_since(self.polled_at);
        let is_poll_valid = self.oldest_row_age.is_some() || since_poll < EMPTY_POLL_VALID_FOR;
        let is_readable = self.is_readable && is_poll_valid;
        let waited = match self.oldest_row_age {
            _ if !is_readable => since_poll,
            Some(age) => age + since_poll,
            None => Duration::ZERO,
        };

        OutboxTableHealthReport {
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
    fn a_row_ages_between_polls_and_an_empty_table_becomes_unknown() {
        let outboxes = OutboxMonitorRegistry::default();
        let shop = Name::new("shop").expect("a name");
        let monitor = outboxes.watch(&shop);
        let after = |seconds| {
            let state = monitor.0.lock();
            let report = state.report(state.polled_at + Duration::from_secs(seconds));
            (
                report.is_readable,
                report.waited().as_secs(),
                report.obstacle.map(|(source, _)| source),
            )
        };

        assert_eq!(after(1), (false, 1, None), "before the first look");
        monitor.record_poll(None);
        assert_eq!([after(4), after(5)], [(true, 0, None), (false, 5, None)]);

        monitor.record_poll(Some(Duration::from_secs(2)));
        monitor.record_drain_failure(OutboxDrainFailureSource::Store, "full");
        monitor.record_poll(Some(Duration::from_secs(3)));
        assert_eq!(after(60), (true, 63, Some(OutboxDrainFailureSource::Store)));

        monitor.record_poll_failure("down");
        assert_eq!(
            after(2),
            (false, 2, Some(OutboxDrainFailureSource::Database))
        );
        monitor.record_poll(Some(Duration::ZERO));
        assert_eq!(after(1), (true, 1, None));

        drop(monitor);
        assert!(outboxes.samples().is_empty());
    }
}
