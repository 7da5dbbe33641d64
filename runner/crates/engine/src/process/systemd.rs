//! Notifies the service manager by `sd_notify(3)`: readiness, shutdown, a status line, and watchdog pings.
//!
//! A separate thread writes to the socket in `NOTIFY_SOCKET`, so that a manager that does not read blocks nothing else. Without
//! the variable nothing is sent.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_util::loop_monitor::{LoopMonitor, Watch};
use sd_notify::NotifyState;

use crate::liveness::store_link::StoreLink;
use crate::shared::in_flight::InFlight;
use crate::shared::served::Served;
use crate::shared::shutdown::Shutdown;

/// Longest interval between checks of the runner.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How many notifications may wait; more are dropped.
const WAITING_MAX: usize = 16;
/// How long the end of the process waits for the last notification.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

enum Notification {
    Status(String),
    Ready(String),
    Stopping(String),
    Alive,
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
pub(crate) struct ServiceManager {
    notifications: Option<SyncSender<Notification>>,
    watchdog: Option<Duration>,
}

/// The parts of a runner that the status line and the watchdog are based on.
pub(crate) struct Reported {
    pub(crate) link: Arc<StoreLink>,
    pub(crate) in_flight: Arc<InFlight>,
    pub(crate) served: Arc<Served>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) loops: LoopMonitor,
}

impl ServiceManager {
    /// Finds the manager by the variables that it sets.
    ///
    /// # Errors
    /// When its thread cannot be made.
    pub(crate) fn find() -> std::io::Result<Self> {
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
    pub(crate) fn status(&self, line: impl Into<String>) {
        self.notify(Notification::Status(line.into()));
    }

    /// Reports that the runner is ready.
    pub(crate) fn ready(&self, runner: &Reported) {
        self.notify(Notification::Ready(runner.status()));
    }

    /// Reports that a graceful shutdown has begun.
    pub(crate) fn stopping(&self, running: usize) {
        let line = format!("stopping; running: {running}");
        self.notify(Notification::Stopping(line));
    }

    /// Waits, for a moment at most, until everything is sent: the process is about to end.
    pub(crate) fn flush(&self) {
        let (done, flushed) = sync_channel(1);
        if self.notify(Notification::Flush(done)) {
            let _ = flushed.recv_timeout(FLUSH_WITHIN);
        }
    }

    /// False when it will not be sent: there is no manager, or it does not read.
    fn notify(&self, notification: Notification) -> bool {
        self.notifications
            .as_ref()
            .is_some_and(|sender| sender.try_send(notification).is_ok())
    }

    /// Logs stalled loops. While the runner is serving, also updates the status and pings the
    /// watchdog, but pings only if every loop has made progress since the last ping. Never returns.
    pub(crate) async fn watch(&self, runner: &Reported, readiness: RunnerReadiness) {
        let interval = match self.watchdog {
            // Four checks per watchdog period: a busy machine may delay some of them.
            Some(period) => (period / 4).min(LOOK_EVERY),
            None => LOOK_EVERY,
        };
        let mut stall_detector = Watch::default();
        let mut last_status = String::new();

        loop {
            tokio::time::sleep(interval).await;
            let progress = runner.loops.signs();
            stall_detector.log_stalled(&progress, monotonic());
            let may_ping = self.watchdog.is_some() && stall_detector.all_went_on(&progress);
            if readiness == RunnerReadiness::Loading {
                continue;
            }

            if may_ping {
                self.notify(Notification::Alive);
            }

            let status = runner.status();
            let needs_update = !runner.shutdown.is_begun() && status != last_status;
            if needs_update && self.notify(Notification::Status(status.clone())) {
                last_status = status;
            }
        }
    }
}

impl Reported {
    fn status(&self) -> String {
        if self.link.health.is_failing() {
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
fn send_all(to_send: &Receiver<Notification>) {
    let mut has_warned = false;
    while let Ok(notification) = to_send.recv() {
        let sent = match &notification {
            Notification::Status(line) => sd_notify::notify(&[NotifyState::Status(line)]),
            Notification::Ready(line) => {
                sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(line)])
            }
            Notification::Stopping(line) => {
                sd_notify::notify(&[NotifyState::Stopping, NotifyState::Status(line)])
            }
            Notification::Alive => sd_notify::notify(&[NotifyState::Watchdog]),
            Notification::Flush(done) => {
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
