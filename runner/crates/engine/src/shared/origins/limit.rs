//! A limit of parallel requests that follows the server's response times. No IO and no clock.
//!
//! Each quick answer raises the limit by a half, and each slow one lowers it by as much. An answer is quick if it takes
//! at most twice the usual time. However much the jobs vary, at least half of them take less than twice their mean. So
//! the limit settles where a request waits at the server for about as long as it runs.

use std::time::Duration;

/// The first limit, and the lowest by response times: one job that hangs doesn't hold the others.
pub(super) const LEAST: u32 = 2;
/// A wait at the server that harms no other request of it.
const HARMLESS: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy)]
pub(super) struct Limit(f64);

impl Default for Limit {
    fn default() -> Self {
        Self(LEAST.into())
    }
}

impl Limit {
    pub(super) fn get(self) -> u32 {
        self.0 as u32
    }

    /// Takes in a quick answer to a request that was one of `open`. It shows nothing about many more than those.
    pub(super) fn raise(&mut self, open: u32) {
        self.0 = self.0.max((self.0 + 0.5).min(f64::from(open) * 1.5));
    }

    pub(super) fn lower(&mut self) {
        self.0 = (self.0 - 0.5).max(LEAST.into());
    }

    /// Takes in a request that was one of `open`, and got no answer.
    pub(super) fn halve(&mut self, open: u32) {
        self.0 = self.0.min(f64::from(open) / 2.0).max(LEAST.into());
    }
}

/// How long the jobs of a kind take.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The moving average of the requests that had no queue before them.
    usual: Option<Duration>,
    /// The longest recent time. It fades with each answer.
    peak: Duration,
}

impl Pace {
    /// Takes in the response time of a request that was one of `open` at its origin. Returns whether it was quick.
    pub(super) fn is_quick(&mut self, took: Duration, open: u32, timeout: Duration) -> bool {
        self.peak = took.max(self.peak * 15 / 16);
        let before = self.usual.unwrap_or(took);
        let usual = if open <= LEAST {
            (before * 3 + took) / 4
        } else {
            before
        };
        // The first requests to a cold application take longer than it usually does.
        let usual = *self.usual.insert(usual.min(self.peak));
        // One more request can double the time, and must still end within the timeout.
        took <= (usual * 2 + HARMLESS).min(timeout * 2 / 5)
    }
}
