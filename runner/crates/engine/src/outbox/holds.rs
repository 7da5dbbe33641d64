//! Holds back the kinds of an outbox table while the table is not drained, because a waiting row may cancel their jobs.
//!
//! Every runner does that, with or without the setting. The drainers' heartbeats report how far a table is drained. A record in
//! the store names the table to a runner that starts before them. Times are on the store's clock, in milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::outbox_report::Hold;
use hourhand_fleet::peer_reports::PeerReports;
use hourhand_sql::outbox::Outbox;
use hourhand_store::records::own::{self, OutboxTerms};
use hourhand_store::{HandlerState, Pulse, StoreError};
use parking_lot::Mutex;

/// How far a table may be behind. A report takes two heartbeats to reach another runner, each up to a second.
pub(super) const BEHIND_MS_MAX: u64 = 3_000;
/// The most that the time between two heartbeats counts. In a longer gap, the runner could not have claimed jobs anyway.
const STEP_MS_MAX: u64 = 1_500;
/// How long an expired hold is reported if no runner drains its table.
const REPORTED_FOR_MS: u64 = 600_000;

#[derive(Default)]
pub(crate) struct Holds {
    state: Mutex<State>,
    /// Spares the jobs of other fleets the lock.
    has_tables: AtomicBool,
    is_loaded: AtomicBool,
}

#[derive(Default)]
struct State {
    tables: BTreeMap<Name, Hold>,
    /// The tables that this runner drains.
    own: BTreeSet<Name>,
    /// The first heartbeat after the runner's start, or after a fault of the store. A table must have been drained since.
    since_ms: Option<u64>,
    beat_ms: u64,
}

impl State {
    /// The time up to which a table must be drained.
    fn needed_ms(&self, now_ms: u64) -> u64 {
        self.since_ms
            .unwrap_or(u64::MAX)
            .max(now_ms.saturating_sub(BEHIND_MS_MAX))
    }

    /// Takes in the reports of the live drainers. Returns their tables.
    fn learn(&mut self, pulse: &Pulse, reports: &PeerReports) -> BTreeSet<Name> {
        let mut drained = self.own.clone();
        for seen in pulse
            .sessions
            .iter()
            .filter(|seen| is_live(seen, pulse.now_us / 1_000))
        {
            let Some(peer) = reports.get(&seen.session) else {
                continue;
            };
            for (name, report) in &peer.outboxes {
                let hold = self.tables.entry(name.clone()).or_default();
                let theirs = peer.holds.get(name);
                // Version 0.3 reports only the age of the oldest row.
                let by_age = report
                    .behind_ms()
                    .map_or(0, |ms| seen.beat_ms.saturating_sub(ms));
                hold.drained_ms = hold
                    .drained_ms
                    .max(theirs.map_or(by_age, |it| it.drained_ms));
                if let Some(theirs) = theirs.filter(|_| !self.own.contains(name)) {
                    hold.kinds.clone_from(&theirs.kinds);
                    hold.max_ms = theirs.max_ms;
                }
                drained.insert(name.clone());
            }
        }
        drained
    }
}

impl Holds {
    /// Whether jobs of a kind must not start now.
    pub(crate) fn holds(&self, kind: &Name, now_ms: impl FnOnce() -> u64) -> bool {
        self.has_tables.load(SeqCst) && {
            let (now_ms, state) = (now_ms(), self.state.lock());
            state
                .tables
                .values()
                .any(|hold| hold.drained_ms < state.needed_ms(now_ms) && hold.covers(kind))
        }
    }

    /// Adds a table that this runner drains, or changes its terms.
    pub(super) fn add_own(&self, database: &Name, rules: &Outbox) {
        let mut state = self.state.lock();
        let hold = state.tables.entry(database.clone()).or_default();
        (hold.kinds, hold.max_ms) = (rules.kinds.clone(), rules.hold_ms);
        state.own.insert(database.clone());
        self.has_tables.store(true, SeqCst);
    }

    /// This runner no longer drains the table.
    pub(super) fn remove_own(&self, database: &Name) {
        self.state.lock().own.remove(database);
    }

    /// The store has the rows that were committed before `at_ms`. Returns whether jobs may have waited for that.
    pub(super) fn drained(&self, database: &Name, at_ms: u64, now_ms: u64) -> bool {
        let mut state = self.state.lock();
        // A store that is unavailable may come back without the last rows.
        let (needed_ms, is_up) = (state.needed_ms(now_ms), state.since_ms.is_some());
        let hold = state
            .tables
            .get_mut(database)
            .filter(|hold| is_up && hold.drained_ms < at_ms);
        hold.is_some_and(|hold| std::mem::replace(&mut hold.drained_ms, at_ms) < needed_ms)
    }

    /// A heartbeat has failed, or the store has lost data.
    pub(crate) fn interrupt(&self) {
        self.state.lock().since_ms = None;
    }

    /// Reads the store's records, once. Call it before the first claim.
    pub(crate) async fn load(&self, store: &dyn HandlerState) -> Result<(), StoreError> {
        if self.is_loaded.load(SeqCst) {
            return Ok(());
        }
        let records = match own::read_all::<OutboxTerms<'_>>(store).await {
            // A damaged bucket must not stop all jobs. Drainers report it, and heartbeats name their tables.
            Err(error) if !error.is_passing() => return Ok(()),
            records => records?,
        };
        let tables = &mut self.state.lock().tables;
        for (name, terms) in records {
            if let (Ok(name), Ok(terms)) = (Name::new(&name), serde_json::from_slice(&terms)) {
                tables.entry(name).or_insert(terms);
            }
        }
        self.has_tables.store(!tables.is_empty(), SeqCst);
        self.is_loaded.store(true, SeqCst);
        Ok(())
    }

    /// Takes in the reply to a heartbeat. Returns the tables whose hold has just expired without a live drainer.
    pub(crate) fn beat(&self, pulse: &Pulse, reports: &PeerReports) -> Vec<Name> {
        let (mut state, now_ms, mut abandoned) =
            (self.state.lock(), pulse.now_us / 1_000, Vec::new());
        let last_ms = Some(std::mem::replace(&mut state.beat_ms, now_ms)).filter(|ms| *ms > 0);
        let step_ms = last_ms.map_or(0, |ms| now_ms.saturating_sub(ms).min(STEP_MS_MAX));
        // The store's clock can be set back.
        state.since_ms = Some(state.since_ms.map_or(now_ms, |ms| ms.min(now_ms)));
        let (drained, needed_ms) = (state.learn(pulse, reports), state.needed_ms(now_ms));
        state.tables.retain(|name, hold| {
            let had_expired = hold.has_expired();
            hold.drained_ms = hold.drained_ms.min(now_ms);
            let was_behind = std::mem::replace(&mut hold.is_behind, hold.drained_ms < needed_ms);
            hold.used_ms = match hold.is_behind {
                true => hold.used_ms + if was_behind { step_ms } else { 0 },
                false => hold.used_ms.min(hold.max_ms).saturating_sub(step_ms),
            };
            if hold.has_expired() && !had_expired {
                tracing::warn!(
                    database = name.as_str(),
                    hold_ms = hold.max_ms,
                    "the outbox table is not drained: jobs start without waiting for its cancels"
                );
                abandoned.extend((!drained.contains(name)).then(|| name.clone()));
            }
            drained.contains(name) || hold.used_ms < hold.max_ms + REPORTED_FOR_MS
        });
        self.has_tables.store(!state.tables.is_empty(), SeqCst);
        abandoned
    }

    /// The tables for this runner's heartbeat.
    pub(crate) fn report(&self) -> BTreeMap<Name, Hold> {
        let state = self.state.lock();
        let mut tables = state.tables.clone();
        tables.retain(|name, hold| {
            hold.is_behind = hold.drained_ms < state.needed_ms(state.beat_ms);
            hold.is_behind || state.own.contains(name)
        });
        tables
    }
}
