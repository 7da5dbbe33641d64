//! The list of a runner's background loops.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use hourhand_config::RunnerSettings;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::RunnerComponents;
use super::compile_order::compile_overdue_kinds_first;
use crate::canaries::controller::CanaryController;
use crate::claim::claimer::JobClaimer;
use crate::claim::reporter::ClaimReporter;
use crate::claim::wake_ups::{listen_to_handler_changes, listen_to_store};
use crate::outbox::{OutboxDrainerSet, WhenToDrainOutboxTables};
use crate::process::idle_detector::IdleDetector;
use crate::process::readiness::report_readiness;
use crate::process::reload::{SettingsRereader, SighupReloader, spool_to_drain};
use crate::process::rotation::CredentialRotator;
use crate::process::systemd::{SystemdNotifier, SystemdStatusSources};
use crate::releases::synchronizer::ReleaseSynchronizer;
use crate::schedules::declared_schedules::{DeclaredScheduleSyncer, RELEASES_HOME};
use crate::schedules::maintenance::ScheduleMaintenanceLoop;
use crate::settle::log_flusher::flush_logs;
use crate::settle::outcome_writer::{OutcomeReceiver, OutcomeWriter};
use crate::shared::attempt_counts::report_attempt_counts;
use crate::shared::fleet_share::poll_fleet_runs;
use crate::shared::runner_state::SharedRunnerState;
use crate::steps::sweep::sweep_orphaned_runs;
use crate::upkeep::databases::maintain_databases;
use crate::upkeep::lease_recovery::LeaseRecoveryLoop;
use crate::upkeep::pruner::run_pruner;
use crate::upkeep::reloads::record_reloads;
use crate::upkeep::spool_drainer::SpoolDrainer;

/// What the loops need besides the runner's parts.
pub(crate) struct LoopInputs {
    pub(crate) outcomes: OutcomeReceiver,
    pub(crate) outbox_policy: WhenToDrainOutboxTables,
    pub(crate) reread_settings: Option<SettingsRereader>,
    pub(crate) sighup: Option<Signal>,
    pub(crate) systemd: Arc<SystemdNotifier>,
}

pub(crate) struct SpawnedLoops {
    /// The loops that run until the runner stops.
    pub(crate) serving: JoinSet<()>,
    /// Ends when every outcome is written after the executor is closed.
    pub(crate) outcome_writer: JoinHandle<()>,
    pub(crate) idle_detector: IdleDetector,
}

impl RunnerComponents {
    pub(crate) fn start_loops(
        &self,
        settings: &RunnerSettings,
        inputs: LoopInputs,
    ) -> SpawnedLoops {
        let Self {
            shared,
            features,
            heartbeat,
            executor,
            session_lock,
            status,
            loops,
        } = self;
        let SharedRunnerState {
            store_handle,
            served,
            ..
        } = shared;
        let mut serving = JoinSet::new();

        // The sources of jobs. Outbox tables come before the first claim, because they can block kinds.
        let mut drainers = self.outbox_drainers(settings, inputs.outbox_policy);
        let mut sources_have_jobs = match &mut drainers {
            Some(drainers) => drainers.sync_with_settings(&served.registry.operator().databases),
            None => Vec::new(),
        };
        let (spool_sender, spool) = watch::channel(spool_to_drain(&settings.spool));
        let spool_has_jobs = Arc::new(AtomicBool::new(true));
        sources_have_jobs.push(spool_has_jobs.clone());
        serving.spawn(self.spool_drainer(spool_has_jobs).run(spool));

        // The path of a job.
        serving.spawn(self.claimer().run());
        serving.spawn(listen_to_store(
            shared.clone(),
            heartbeat.clone(),
            loops.register("wakes"),
        ));
        serving.spawn(listen_to_handler_changes(
            shared.clone(),
            executor.clone(),
            heartbeat.clone(),
            loops.register("handlers"),
        ));
        serving.spawn(flush_logs(shared.clone(), loops.register("logs")));
        let outcome_writer = tokio::spawn(self.outcome_writer().run(inputs.outcomes));
        serving.spawn(self.lease_recovery().run());

        // Upkeep.
        serving.spawn(run_pruner(shared.clone(), loops.register("prune")));
        serving.spawn(maintain_databases(
            shared.clone(),
            loops.register("databases"),
        ));
        serving.spawn(report_attempt_counts(
            shared.clone(),
            loops.register("counts"),
        ));
        serving.spawn(poll_fleet_runs(
            shared.clone(),
            features.share.clone(),
            loops.register("share"),
        ));
        serving.spawn(session_lock.clone().follow_store_identity(
            store_handle.identity.subscribe(),
            loops.register("store-name"),
        ));

        // Features.
        if settings.fires_schedules {
            serving.spawn(self.schedule_maintenance(settings).run());
        }
        serving.spawn(self.canary_controller().run());
        serving.spawn(sweep_orphaned_runs(
            store_handle.clone(),
            features.workflows.clone(),
        ));
        if let Some(reloads) = served.reload_requests.clone() {
            let synchronizer = ReleaseSynchronizer::new(
                settings,
                store_handle.clone(),
                heartbeat.clone(),
                served.clone(),
            );
            let versions = features.canaries.stored_version.subscribe();
            serving.spawn(synchronizer.run(versions, reloads, loops.register("releases")));
        } else {
            // Only for a directory of handlers: a release records its own event.
            serving.spawn(record_reloads(
                served.registry.clone(),
                store_handle.store.clone(),
                settings.name.clone(),
            ));
            serving.spawn(compile_overdue_kinds_first(
                served.clone(),
                store_handle.store.clone(),
                settings.queues.clone().unwrap_or_default(),
            ));
        }

        // The process.
        let reloader = SighupReloader {
            served: served.clone(),
            reread_settings: inputs.reread_settings,
            rotator: CredentialRotator::new(settings, served.clone(), drainers),
            spool: settings.spool.clone(),
            spool_sender,
            status: status.clone(),
        };
        serving.spawn(reloader.run(inputs.sighup, loops.register("hang-up")));
        serving.spawn(report_readiness(
            self.systemd_status_sources(),
            heartbeat.clone(),
            inputs.systemd,
            status.clone(),
        ));

        SpawnedLoops {
            serving,
            outcome_writer,
            idle_detector: self.idle_detector(sources_have_jobs),
        }
    }

    pub(crate) fn claimer(&self) -> JobClaimer {
        let reporter = ClaimReporter::new(
            self.shared.store_handle.clone(),
            self.heartbeat.clone(),
            self.status.claims.clone(),
            self.features.obstacles.clone(),
        );
        JobClaimer::new(
            &self.shared,
            self.heartbeat.clone(),
            self.executor.clone(),
            self.features.share.clone(),
            reporter,
            self.loops.register("claims"),
        )
    }

    pub(crate) fn outcome_writer(&self) -> OutcomeWriter {
        OutcomeWriter::new(
            &self.shared,
            self.heartbeat.clone(),
            self.executor.clone(),
            self.loops.register("settle"),
        )
    }

    pub(crate) fn lease_recovery(&self) -> LeaseRecoveryLoop {
        LeaseRecoveryLoop::new(
            self.shared.store_handle.clone(),
            self.heartbeat.clone(),
            self.executor.clone(),
            self.features.dead_letters.clone(),
            self.shared.shutdown.clone(),
            self.loops.register("heartbeat"),
        )
    }

    fn spool_drainer(&self, has_jobs: Arc<AtomicBool>) -> SpoolDrainer {
        SpoolDrainer::new(
            self.shared.store_handle.clone(),
            self.heartbeat.clone(),
            self.shared.shutdown.clone(),
            has_jobs,
            self.loops.register("spool"),
        )
    }

    fn outbox_drainers(
        &self,
        settings: &RunnerSettings,
        policy: WhenToDrainOutboxTables,
    ) -> Option<OutboxDrainerSet> {
        if policy == WhenToDrainOutboxTables::Never {
            return None;
        }

        Some(OutboxDrainerSet::new(
            settings,
            self.shared.clone(),
            self.heartbeat.clone(),
            self.features.outbox_gate.clone(),
            &self.loops,
            policy,
        ))
    }

    fn schedule_maintenance(&self, settings: &RunnerSettings) -> ScheduleMaintenanceLoop {
        let source = match settings.handlers_dir() {
            Some(dir) => {
                let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
                format!("{}:{}", settings.host, dir.display())
            }
            None => RELEASES_HOME.to_owned(),
        };
        let declared = DeclaredScheduleSyncer::new(
            self.shared.served.clone(),
            self.features.schedule_data.clone(),
            &self.shared.session.id,
            &settings.name,
            source,
        );

        ScheduleMaintenanceLoop::new(
            self.shared.store_handle.clone(),
            self.heartbeat.clone(),
            declared,
            self.features.schedule_runs.clone(),
            self.executor.retention.for_cancels(),
            self.shared.shutdown.clone(),
            self.loops.register("schedules"),
        )
    }

    fn canary_controller(&self) -> CanaryController {
        CanaryController::new(
            &self.features.canaries,
            &self.executor,
            &self.heartbeat,
            self.shared.shutdown.clone(),
            self.features.election.clone(),
            self.loops.register("canaries"),
        )
    }

    fn systemd_status_sources(&self) -> SystemdStatusSources {
        SystemdStatusSources {
            store_handle: self.shared.store_handle.clone(),
            in_flight: self.shared.in_flight.clone(),
            served: self.shared.served.clone(),
            shutdown: self.shared.shutdown.clone(),
            loops: self.loops.clone(),
        }
    }

    fn idle_detector(&self, sources_have_jobs: Vec<Arc<AtomicBool>>) -> IdleDetector {
        IdleDetector {
            store_handle: self.shared.store_handle.clone(),
            session: self.shared.session.clone(),
            in_flight: self.shared.in_flight.clone(),
            lane_watcher: self.shared.lane_watcher.clone(),
            schedule_runs: self.features.schedule_runs.clone(),
            sources_have_jobs,
        }
    }
}
