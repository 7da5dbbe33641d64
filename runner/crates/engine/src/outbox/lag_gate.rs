//! Holds back the kinds of an outbox table while the table is not drained, because a waiting row may cancel their jobs.
//!
//! Every runner does that, with or without the setting. The drainers' heartbeats report how far a table is drained. A record in
//! the store names the table to a runner that starts before them. Times are on the store's clock, in milliseconds.
//!
//! By default, jobs wait for as long as live runners have the table and can't read it. In all other cases the wait has a
//! budget, so that a removed setting or a full store stalls nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::outbox_report::{ClaimPauseForOutboxLag, OutboxTableHealthReport};
use hourhand_fleet::peer_reports::PeerReports;
use hourhand_sql::outbox::OutboxSettings;
use hourhand_store::records::own::{self, OutboxWaitSettingsKey};
use hourhand_store::{HandlerStateStore, HeartbeatReply, StoreError};
use parking_lot::Mutex;

use super::clocks::StoreTimestamp;
use crate::liveness::heartbeat_listener::{HeartbeatListener, OutgoingHeartbeat};
use crate::liveness::store_handle::StoreHandle;
use crate::run::start_check::StartCheck;

/// How far a table may be behind. A report takes two heartbeats to reach another runner, each up to a second.
pub(super) const BEHIND_MS_MAX: u64 = 3_000;
/// The most that the time between two heartbeats counts. In a longer gap, the runner could not have claimed jobs anyway.
const HEARTBEAT_GAP_MS_MAX: u64 = 1_500;
/// How long an expired hold is reported if no runner drains its table.
const REPORTED_FOR_MS: u64 = 600_000;

#[derive(Default)]
pub(crate) struct OutboxLagGate {
    state: Mutex<OutboxLagGateState>,
    /// Lets fleets without an outbox table skip the lock for each job.
    has_tables: AtomicBool,
    is_loaded: AtomicBool,
}

#[derive(Default)]
struct OutboxLagGateState {
    tables: BTreeMap<Name, ClaimPauseForOutboxLag>,
    /// The tables that this runner drains.
    own_tables: BTreeSet<Name>,
    /// The first heartbeat after the runner's start, or after a fault of the store. A table must have been drained since.
    available_since_ms: Option<u64>,
    last_heartbeat_ms: u64,
}

impl OutboxLagGateState {
    /// The time up to which a table must be drained.
    fn required_drained_ms(&self, now_ms: u64) -> u64 {
        match self.available_since_ms {
            Some(since_ms) => since_ms.max(now_ms.saturating_sub(BEHIND_MS_MAX)),
            None => u64::MAX,
        }
    }

    /// Merges the progress that live runners report. Returns the tables that have a live drainer, and for each one
    /// whether any of its drainers gets at its rows.
    fn merge_peer_reports(
        &mut self,
        reply: &HeartbeatReply,
        reports: &PeerReports,
        own_reports: &BTreeMap<Name, OutboxTableHealthReport>,
    ) -> BTreeMap<Name, bool> {
        let now_ms = reply.now_us / 1_000;
        let mut tables_with_drainer = BTreeMap::new();
        for name in &self.own_tables {
            let is_accessible = own_reports.get(name).is_some_and(|it| it.is_accessible());
            tables_with_drainer.insert(name.clone(), is_accessible);
        }

        for session in &reply.sessions {
            if !is_live(session, now_ms) {
                continue;
            }
            let Some(peer) = reports.get(&session.session) else {
                continue;
            };

            for (name, table) in &peer.outboxes {
                let peer_hold = peer.holds.get(name);
                let peer_drained_ms = peer_hold.map_or(0, |peer_hold| peer_hold.drained_ms);

                let hold = self.tables.entry(name.clone()).or_default();
                hold.drained_ms = hold.drained_ms.max(peer_drained_ms);
                if let Some(peer_hold) = peer_hold
                    && !self.own_tables.contains(name)
                {
                    hold.kinds.clone_from(&peer_hold.kinds);
                    hold.max_ms = peer_hold.max_ms;
                    hold.waits_while_unreadable = peer_hold.waits_while_unreadable;
                }
                *tables_with_drainer.entry(name.clone()).or_default() |= table.is_accessible();
            }
        }
        tables_with_drainer
    }
}

impl StartCheck for OutboxLagGate {
    fn blocks_kind(&self, kind: &Name, now_ms: &dyn Fn() -> u64) -> bool {
        if !self.has_tables.load(SeqCst) {
            return false;
        }

        let now_ms = now_ms();
        let state = self.state.lock();
        let required_ms = state.required_drained_ms(now_ms);
        state
            .tables
            .values()
            .any(|hold| hold.drained_ms < required_ms && hold.covers(kind))
    }
}

#[async_trait]
impl HeartbeatListener for OutboxLagGate {
    async fn before_send(&self, store_handle: &StoreHandle) -> Result<(), StoreError> {
        self.load_tables_once(&*store_handle.store).await
    }

    fn add_to_report(&self, heartbeat: &mut OutgoingHeartbeat<'_>) {
        heartbeat.report.outboxes = heartbeat.store_handle.metrics.outboxes.reports();
        heartbeat.report.holds = self.report();
    }

    /// Requires each table to be drained again, after a failed heartbeat or a loss of data.
    fn on_store_failure(&self) {
        self.state.lock().available_since_ms = None;
    }

    async fn on_store_confirmed(
        &self,
        store_handle: &StoreHandle,
        reply: &HeartbeatReply,
        peers: &PeerReports,
    ) {
        let own_reports = store_handle.metrics.outboxes.reports();
        for database in self.update_holds(reply, peers, &own_reports) {
            // The setting may have been removed. A drainer writes the record again.
            drop(own::delete(&*store_handle.store, OutboxWaitSettingsKey(&database)).await);
        }
    }
}

impl OutboxLagGate {
    /// Adds a table that this runner drains, or changes its settings.
    pub(super) fn add_own_table(&self, database: &Name, outbox_settings: &OutboxSettings) {
        let mut state = self.state.lock();
        let hold = state.tables.entry(database.clone()).or_default();
        hold.kinds.clone_from(&outbox_settings.kinds);
        hold.max_ms = outbox_settings.hold_budget_ms();
        hold.waits_while_unreadable = outbox_settings.hold_ms.is_none();

        state.own_tables.insert(database.clone());
        self.has_tables.store(true, SeqCst);
    }

    /// This runner no longer drains the table.
    pub(super) fn remove_own_table(&self, database: &Name) {
        self.state.lock().own_tables.remove(database);
    }

    /// Records that the store has all rows committed before `until`. Returns whether jobs may have
    /// waited for that.
    pub(super) fn record_drained_until(
        &self,
        database: &Name,
        until: StoreTimestamp,
        now: StoreTimestamp,
    ) -> bool {
        let mut state = self.state.lock();
        // A store that is unavailable may come back without the last rows.
        if state.available_since_ms.is_none() {
            return false;
        }

        let required_ms = state.required_drained_ms(now.as_ms());
        let Some(hold) = state.tables.get_mut(database) else {
            return false;
        };
        if hold.drained_ms >= until.as_ms() {
            return false;
        }

        let was_behind = hold.drained_ms < required_ms;
        hold.drained_ms = until.as_ms();
        was_behind
    }

    /// Reads the store's records, once. Call it before the first claim.
    async fn load_tables_once(&self, store: &dyn HandlerStateStore) -> Result<(), StoreError> {
        if self.is_loaded.load(SeqCst) {
            return Ok(());
        }

        let records = match own::read_all::<OutboxWaitSettingsKey<'_>>(store).await {
            // A damaged bucket must not stop all jobs. Drainers report it, and heartbeats name their tables.
            Err(error) if !error.is_passing() => return Ok(()),
            records => records?,
        };

        let tables = &mut self.state.lock().tables;
        for (name, json) in records {
            if let (Ok(name), Ok(hold)) = (Name::new(&name), serde_json::from_slice(&json)) {
                tables.entry(name).or_insert(hold);
            }
        }

        self.has_tables.store(!tables.is_empty(), SeqCst);
        self.is_loaded.store(true, SeqCst);
        Ok(())
    }

    /// Updates each table's hold. Returns the tables whose hold has just expired without a drainer.
    fn update_holds(
        &self,
        reply: &HeartbeatReply,
        reports: &PeerReports,
        own_reports: &BTreeMap<Name, OutboxTableHealthReport>,
    ) -> Vec<Name> {
        let mut state = self.state.lock();
        let now_ms = reply.now_us / 1_000;
        let elapsed_ms = match state.last_heartbeat_ms {
            0 => 0,
            last_ms => now_ms.saturating_sub(last_ms).min(HEARTBEAT_GAP_MS_MAX),
        };
        state.last_heartbeat_ms = now_ms;
        // The store's clock can be set back.
        state.available_since_ms = Some(state.available_since_ms.unwrap_or(now_ms).min(now_ms));

        let tables_with_drainer = state.merge_peer_reports(reply, reports, own_reports);
        let required_ms = state.required_drained_ms(now_ms);

        let mut abandoned = Vec::new();
        state.tables.retain(|name, hold| {
            let has_drainer = tables_with_drainer.contains_key(name);
            let had_expired = hold.has_expired();
            let was_behind = hold.is_behind;

            hold.drained_ms = hold.drained_ms.min(now_ms);
            hold.is_behind = hold.drained_ms < required_ms;
            let is_accessible = tables_with_drainer.get(name).copied().unwrap_or(true);
            hold.is_unlimited = hold.waits_while_unreadable && !is_accessible;
            if hold.is_unlimited {
                // The whole budget is for catching up afterwards.
                hold.used_ms = 0;
            } else if !hold.is_behind {
                hold.used_ms = hold.used_ms.min(hold.max_ms).saturating_sub(elapsed_ms);
            } else if was_behind {
                hold.used_ms += elapsed_ms;
            }

            if hold.has_expired() && !had_expired {
                tracing::warn!(
                    database = name.as_str(),
                    hold_ms = hold.max_ms,
                    "the outbox table is not drained: jobs start without waiting for its cancels"
                );
                if !has_drainer {
                    abandoned.push(name.clone());
                }
            }
            has_drainer || hold.used_ms < hold.max_ms + REPORTED_FOR_MS
        });

        self.has_tables.store(!state.tables.is_empty(), SeqCst);
        abandoned
    }

    /// The tables for this runner's heartbeat.
    fn report(&self) -> BTreeMap<Name, ClaimPauseForOutboxLag> {
        let state = self.state.lock();
        let mut tables = state.tables.clone();
        tables.retain(|name, hold| {
            hold.is_behind = hold.drained_ms < state.required_drained_ms(state.last_heartbeat_ms);
            hold.is_behind || state.own_tables.contains(name)
        });
        tables
    }
}
