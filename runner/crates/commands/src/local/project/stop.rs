//! Stops a build with all its processes.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// How long a stopped build may take to end before it is killed.
const BUILD_GRACE: Duration = Duration::from_secs(3);

/// Stops the running build, and prevents new ones.
#[derive(Debug, Clone, Default)]
pub struct BuildCanceller(Arc<Mutex<BuildCancelState>>);

#[derive(Debug, Default)]
struct BuildCancelState {
    is_cancelled: bool,
    /// The process group of the running build.
    process_group: Option<i32>,
}

impl BuildCanceller {
    /// Stops the running build with all its processes, and prevents new builds. Kills it after [`BUILD_GRACE`].
    pub fn cancel(&self) {
        let mut state = self.0.lock();
        state.is_cancelled = true;
        let Some(group) = state.process_group else {
            return;
        };
        signal_group(group, libc::SIGTERM);
        drop(state);

        let canceller = self.clone();
        let kill = move || {
            std::thread::sleep(BUILD_GRACE);
            if canceller.0.lock().process_group == Some(group) {
                signal_group(group, libc::SIGKILL);
            }
        };
        // If the thread cannot start, the build gets only SIGTERM.
        let _ = std::thread::Builder::new()
            .name("dev-kill".to_owned())
            .spawn(kill);
    }

    /// Whether builds are stopped.
    pub fn is_cancelled(&self) -> bool {
        self.0.lock().is_cancelled
    }

    /// Starts a process in its own group, unless builds are stopped.
    pub(super) fn spawn(&self, command: &mut Command) -> std::io::Result<Option<Child>> {
        let mut state = self.0.lock();
        if state.is_cancelled {
            return Ok(None);
        }

        let child = command.process_group(0).spawn()?;
        state.process_group = i32::try_from(child.id()).ok();
        Ok(Some(child))
    }

    /// Forgets the group of a build that has ended. Must be called before the process is reaped, as its id may be
    /// reused after that.
    fn forget_process_group(&self) {
        self.0.lock().process_group = None;
    }
}

fn signal_group(group: i32, signal: i32) {
    // SAFETY: kill() has no memory effects. The group is that of our own child, which is not reaped yet.
    #[allow(unsafe_code, reason = "the standard library signals no groups")]
    unsafe {
        libc::kill(-group, signal);
    }
}

/// Waits until the process has ended, forgets its group, and only then reaps it.
pub(super) fn wait_and_reap(
    child: &mut Child,
    canceller: &BuildCanceller,
) -> std::io::Result<std::process::ExitStatus> {
    let mut info = std::mem::MaybeUninit::<libc::siginfo_t>::uninit();
    loop {
        // SAFETY: the pointer is to a siginfo_t of ours, which the call fills; WNOWAIT leaves the child to be waited
        // for.
        #[allow(
            unsafe_code,
            reason = "the standard library cannot wait without reaping"
        )]
        let waited = unsafe {
            libc::waitid(
                libc::P_PID,
                child.id(),
                info.as_mut_ptr(),
                libc::WEXITED | libc::WNOWAIT,
            )
        };
        let was_interrupted = waited != 0
            && std::io::Error::last_os_error().kind() == std::io::ErrorKind::Interrupted;
        if !was_interrupted {
            break;
        }
    }

    if canceller.is_cancelled()
        && let Ok(group) = i32::try_from(child.id())
    {
        // Kills processes that the build has left behind.
        signal_group(group, libc::SIGKILL);
    }
    canceller.forget_process_group();
    child.wait()
}
