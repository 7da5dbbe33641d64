//! Writes logs and progress of running jobs to the store while they run, so that `job logs --follow` has
//! something to follow.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_store::batch::calls;
use hourhand_util::loop_monitor::LoopProgressReporter;

use crate::shared::active_job::ActiveJob;
use crate::shared::runner_state::SharedRunnerState;

const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// Writes changed logs periodically, until shutdown is complete.
pub(crate) async fn flush_logs(runner: SharedRunnerState, monitored: LoopProgressReporter) {
    let store_handle = runner.store_handle;
    let in_flight = runner.in_flight;
    let shutdown = runner.shutdown;

    // The last written version of each log, by lease token.
    let mut flushed: HashMap<u64, u64> = HashMap::new();

    while !shutdown.is_finished() {
        if in_flight.is_empty() {
            // An idle runner does not wake up for this.
            let _idle = monitored.idle();
            in_flight.arrived.notified().await;
        }
        monitored.step();
        tokio::time::sleep(FLUSH_INTERVAL).await;

        let running = in_flight.running_jobs();
        flushed.retain(|token, _| running.iter().any(|job| job.token() == *token));

        // Read the versions before the logs, so that the next flush writes lines added in between.
        let versions: HashMap<u64, u64> = running
            .iter()
            .map(|job| (job.token(), job.log_version()))
            .collect();
        let has_changed = |job: &&Arc<ActiveJob>| {
            let flushed_version = flushed.get(&job.token()).copied().unwrap_or(0);
            versions[&job.token()] > flushed_version
        };
        let logs = running
            .iter()
            .filter(has_changed)
            .map(|job| job.log_write());

        for batch in calls(logs, |log| log.text.len()) {
            monitored.step();
            let blocked = monitored.blocked_on_os();
            let written = store_handle.store.write_logs(&batch).await;
            drop(blocked);

            match written {
                Ok(_) => {
                    store_handle.health.record_success("write_logs");
                    for log in &batch {
                        flushed.insert(log.lease.token, versions[&log.lease.token]);
                    }
                }
                Err(error) => {
                    store_handle.health.record_failure("write_logs", &error);
                    if error.is_passing() {
                        break;
                    }
                }
            }
        }
    }
}
