//! A limit of parallel requests that follows the server's response times. No IO and no clock.
//!
//! Each quick response raises the limit by 0.5, and each slow one lowers it by as much. A response
//! is quick if it takes at most twice the usual time. However much the jobs vary, at least half of
//! them take less than twice their mean. So the limit settles where a request waits at the server
//! for about as long as it runs.

use std::time::Duration;

/// The initial and lowest limit. With two, one job that hangs doesn't block the others.
pub(super) const MIN_LIMIT: u32 = 2;
/// Queueing at the server for this long harms none of its other requests.
const HARMLESS_QUEUE_TIME: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy)]
pub(super) struct AdaptiveConcurrencyLimit(f64);

impl Default for AdaptiveConcurrencyLimit {
    fn default() -> Self {
        Self(MIN_LIMIT.into())
    }
}

impl AdaptiveConcurrencyLimit {
    pub(super) fn get(self) -> u32 {
        self.0 as u32
    }

    /// Records a quick response to one of `open` parallel requests. The response is no evidence for
    /// a limit far above that number.
    pub(super) fn raise(&mut self, open: u32) {
        let raised = (self.0 + 0.5).min(f64::from(open) * 1.5);
        self.0 = self.0.max(raised);
    }

    pub(super) fn lower(&mut self) {
        self.0 = (self.0 - 0.5).max(MIN_LIMIT.into());
    }

    /// Records that one of `open` parallel requests got no response.
    pub(super) fn halve(&mut self, open: u32) {
        self.0 = self.0.min(f64::from(open) / 2.0).max(MIN_LIMIT.into());
    }
}

/// How long the jobs of a kind take.
#[derive(Debug, Default)]
pub(super) struct ResponseTimeTracker {
    /// The moving average of the requests that had no queue before them.
    usual: Option<Duration>,
    /// The longest recent time. It fades with each answer.
    peak: Duration,
}

impl ResponseTimeTracker {
    /// Records the response time of one of `open` parallel requests to the origin. Returns whether
    /// the response was quick.
    pub(super) fn record_and_check_quick(
        &mut self,
        elapsed: Duration,
        open: u32,
        timeout: Duration,
    ) -> bool {
        self.peak = elapsed.max(self.peak * 15 / 16);

        let old_usual = self.usual.unwrap_or(elapsed);
        let usual = if open <= MIN_LIMIT {
            (old_usual * 3 + elapsed) / 4
        } else {
            old_usual
        };
        // The first requests to a cold application take longer than it usually does.
        let usual = usual.min(self.peak);
        self.usual = Some(usual);

        // One more request can double the time, and must still end within the timeout.
        elapsed <= (usual * 2 + HARMLESS_QUEUE_TIME).min(timeout * 2 / 5)
    }
}
