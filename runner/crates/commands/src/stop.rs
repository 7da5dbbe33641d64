//! Signals that ask a long command to stop, so that it can clean up.

use hourhand_admin::operate::exit::ActionError;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT (Ctrl-C), SIGTERM, and SIGHUP unless `nohup` has started the command.
pub struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Option<Signal>,
}

impl ShutdownSignals {
    /// Starts to listen. To be called once in a process.
    ///
    /// # Errors
    /// When a signal handler cannot be installed.
    pub fn new() -> Result<Self, ActionError> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| ActionError::failed(format!("cannot listen to signals: {error}")))
        };
        let hang_up = if ignores_hang_up() {
            None
        } else {
            Some(listen(SignalKind::hangup())?)
        };

        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up,
        })
    }

    /// Waits for one of the signals.
    pub async fn requested(&mut self) {
        let Self {
            interrupt,
            terminate,
            hang_up,
        } = self;
        let hung_up = async {
            match hang_up {
                Some(hang_up) => _ = hang_up.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = hung_up => {}
        }
    }
}

/// Whether the process was started with SIGHUP ignored, as `nohup` does.
#[allow(
    unsafe_code,
    reason = "the standard library cannot ask for the handling of a signal"
)]
fn ignores_hang_up() -> bool {
    // SAFETY: a zeroed sigaction is a valid one, and with a null pointer the call only fills it.
    let handling = unsafe {
        let mut handling: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut handling);
        handling
    };
    handling.sa_sigaction == libc::SIG_IGN
}
