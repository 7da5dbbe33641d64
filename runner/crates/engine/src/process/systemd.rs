//! Notifies the service manager by `sd_notify(3)`: readiness, shutdown, a status line, and watchdog pings.
//!
//! A separate thread writes to the socket in `NOTIFY_SOCKET`, so that a manager that does not read blocks nothing else. Without
//! the variable nothing is sent.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_util::loop_monitor::{LoopMonitor, LoopStallDetector};
use sd_notify::NotifyState;

use crate::liveness::store_handle::StoreHandle;
use crate::shared::in_flight::InFlightJobs;
use crate::shared::served::ServedHandlers;
use crate::shared::shutdown::ShutdownSignal;

/// Longest interval between checks of the runner.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How many notifications may wait; more are dropped.
const WAITING_MAX: usize = 16;
/// How long the end of the process waits for the last notification.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum SystemdNotification {
    Status(String),
    Ready(String),
    Stopping(String),
    Watchdog,
    /// Answers once everything before it is sent.
    Flush(SyncSender<()>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunnerReadiness {
    /// The handlers are still loading.
    Loading,
    Serving,
}

/// The connection to the service manager, if there is one.
pub(crate) struct SystemdNotifier {
    notifications: Option<SyncSender<SystemdNotification>>,
    watchdog: Option<Duration>,
}

/// The parts of a runner that the status line and the watchdog are based on.
pub(crate) struct SystemdStatusSources {
    pub(crate) store_handle: Arc<StoreHandle>,
    pub(crate) in_flight: Arc<InFlightJobs>,
    pub(crate) served: Arc<ServedHandlers>,
    pub(crate) shutdown: Arc<ShutdownSignal>,
    pub(crate) loops: LoopMonitor,
}

impl SystemdNotifier {
    /// Finds the manager by the variables that it sets.
    ///
    /// # Errors
    /// When its thread cannot be made.
    pub(crate) fn from_env() -> std::io::Result<Self> {
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Ok(Self {
                notifications: None,
                watchdog: None,
            });
        }

        let (notifications, to_send) = sync_channel(WAITING_MAX);
        thread::Builder::new()
            .name("service".to_owned())
            .spawn(move || send_all(&to_send))?;

        let watchdog = sd_notify::watchdog_enabled().filter(|period| !period.is_zero());
        Ok(Self {
            notifications: Some(notifications),
            watchdog,
        })
    }

    /// Sets the line that `systemctl status` shows.
    pub(crate) fn notify_status(&self, line: impl Into<String>) {
        self.notify(SystemdNotification::Status(line.into()));
    }

    /// Reports that the runner is ready.
    pub(crate) fn notify_ready(&self, runner: &SystemdStatusSources) {
        self.notify(SystemdNotification::Ready(runner.status_line()));
    }

    /// Reports that a graceful shutdown has begun.
    pub(crate) fn notify_stopping(&self, running: usize) {
        let line = format!("stopping; running: {running}");
        self.notify(SystemdNotification::Stopping(line));
    }

    /// Waits, for a moment at most, until everything is sent: the process is about to end.
    pub(crate) fn flush(&self) {
        let (done, flushed) = sync_channel(1);
        if self.notify(SystemdNotification::Flush(done)) {
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    /// False when it will not be sent: there is no manager, or it does not read.
    fn notify(&self, notification: SystemdNotification) -> bool {
        self.notifications
            .as_ref()
            .is_some_and(|sender| sender.try_send(notification).is_ok())
    }

    /// Logs stalled loops. While the runner is serving, also updates the status and pings the
    /// watchdog, but pings only if every loop has made progress since the last ping. Never returns.
    pub(crate) async fn run_watchdog(
        &self,
        runner: &SystemdStatusSources,
        readiness: RunnerReadiness,
    ) {
        let interval = match self.watchdog {
            // Four checks per watchdog period: a busy machine may delay some of them.
            Some(period) => (period / 4).min(CHECK_INTERVAL_MAX),
            None => CHECK_INTERVAL_MAX,
        };
        let mut stall_detector = LoopStallDetector::default();
        let mut last_status = String::new();

        loop {
            tokio::time::sleep(interval).await;
            let progress = runner.loops.progress();
            stall_detector.log_stalled(&progress, monotonic());
            let may_ping = self.watchdog.is_some() && stall_detector.all_made_progress(&progress);
            if readiness == RunnerReadiness::Loading {
                continue;
            }

            if may_ping {
                self.notify(SystemdNotification::Watchdog);
            }

            let status = runner.status_line();
            let needs_update = !runner.shutdown.has_begun() && status != last_status;
            if needs_update && self.notify(SystemdNotification::Status(status.clone())) {
                last_status = status;
            }
        }
    }
}

impl SystemdStatusSources {
    fn status_line(&self) -> String {
        if self.store_handle.health.is_failing() {
            return "store unavailable, retrying".to_owned();
        }

        let counts = self.in_flight.counts();
        let kinds = self.served.kinds().len();
        format!(
            "serving; kinds: {kinds}, running: {}, held: {}",
            counts.running, counts.prefetched
        )
    }
}

/// The body of the thread: sends notifications until the runner is dropped.
fn send_all(to_send: &Receiver<SystemdNotification>) {
    let mut has_warned = false;
    while let Ok(notification) = to_send.recv() {
        let sent = match &notification {
            SystemdNotification::Status(line) => sd_notify::notify(&[NotifyState::Status(line)]),
            SystemdNotification::Ready(line) => {
                sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(line)])
            }
            SystemdNotification::Stopping(line) => {
                sd_notify::notify(&[NotifyState::Stopping, NotifyState::Status(line)])
            }
            SystemdNotification::Watchdog => sd_notify::notify(&[NotifyState::Watchdog]),
            SystemdNotification::Flush(done) => {
                let _ = done.send(());
                Ok(())
            }
        };

        if let Err(error) = sent
            && !has_warned
        {
            has_warned = true;
            tracing::warn!(%error, "cannot notify the service manager");
        }
    }
}
