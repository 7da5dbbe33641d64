//! Keeps one drainer running for each database with the setting `outbox`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use hourhand_config::RunnerSettings;
use hourhand_core::names::Name;
use hourhand_sql::DatabaseSettings;
use hourhand_util::loop_monitor::LoopMonitor;
use tokio::sync::watch;

use super::{OutboxDrainer, OutboxLagGate};
use crate::liveness::heartbeat::HeartbeatSender;
use crate::shared::runner_state::SharedRunnerState;

/// Whether a runner drains the outbox tables of its databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenToDrainOutboxTables {
    Never,
    /// It leaves alone a table that belongs to another store.
    IfOwner,
    /// Like `IfOwner`, but an emptied store counts as another one.
    IfOwnerAndNotEmptied,
    /// It takes the tables over, and then goes on as with `IfOwnerAndNotEmptied`.
    TakingOver,
}

impl WhenToDrainOutboxTables {
    pub(super) fn is_for_dev(self) -> bool {
        matches!(self, Self::IfOwnerAndNotEmptied | Self::TakingOver)
    }
}

pub(crate) struct OutboxDrainerSet {
    settings: RunnerSettings,
    runner: SharedRunnerState,
    heartbeat: Arc<HeartbeatSender>,
    gate: Arc<OutboxLagGate>,
    loops: LoopMonitor,
    policy: WhenToDrainOutboxTables,
    /// A drainer ends when its sender is dropped.
    running: BTreeMap<Name, watch::Sender<Arc<DatabaseSettings>>>,
}

impl OutboxDrainerSet {
    pub(crate) fn new(
        settings: &RunnerSettings,
        runner: SharedRunnerState,
        heartbeat: Arc<HeartbeatSender>,
        gate: Arc<OutboxLagGate>,
        loops: &LoopMonitor,
        policy: WhenToDrainOutboxTables,
    ) -> Self {
        Self {
            settings: settings.clone(),
            runner,
            heartbeat,
            gate,
            loops: loops.clone(),
            policy,
            running: BTreeMap::new(),
        }
    }

    /// Starts, changes and ends drainers. Returns `may_have_rows` of each new one.
    pub(crate) fn sync_with_settings(
        &mut self,
        databases: &BTreeMap<Name, Arc<DatabaseSettings>>,
    ) -> Vec<Arc<AtomicBool>> {
        let mut before = std::mem::take(&mut self.running);
        let mut started = Vec::new();

        for (name, database) in databases {
            let Some(outbox_settings) = &database.outbox else {
                continue;
            };
            self.gate.add_own_table(name, outbox_settings);

            let sender = before.remove(name).unwrap_or_else(|| {
                let (sender, receiver) = watch::channel(Arc::clone(database));
                let drainer = OutboxDrainer::new(
                    database,
                    outbox_settings,
                    &self.settings,
                    &self.runner,
                    &self.heartbeat,
                    &self.gate,
                    self.policy,
                );
                started.push(Arc::clone(&drainer.may_have_rows));

                let shutdown = self.runner.shutdown.clone();
                tokio::spawn(drainer.run(receiver, shutdown, self.loops.register("outbox")));
                sender
            });

            sender.send_if_modified(|current| {
                let previous = std::mem::replace(current, Arc::clone(database));
                previous != *database
            });
            self.running.insert(name.clone(), sender);
        }

        for removed in before.keys() {
            self.gate.remove_own_table(removed);
        }
        started
    }
}
