//! Whether the requests of one manifest get through, and whose fault it is if one doesn't. No IO and no clock.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;

/// After so many failures in a row, only probes are sent.
const FAILURES_MIN: u32 = 2;
/// The pause after a failed probe grows by this step.
const PAUSE_STEP: Duration = Duration::from_millis(100);
/// A probe that takes longer may be a long job, or one that hangs. The next one doesn't wait for it.
const PROBE_AT_LEAST_EVERY: Duration = Duration::from_secs(5);
/// A job that was turned away steps aside for the first time, and then for twice as long each time, up to the second.
pub(super) const ASIDE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The most jobs whose failures are remembered. Other runners may have ended them.
const JOBS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Health {
    outage: Option<Outage>,
    /// When the newest request that got through was sent.
    worked: Option<Monotonic>,
    /// By record number: how often in a row a job's request has failed, and when it last did.
    jobs: HashMap<u64, (u32, Monotonic)>,
}

struct Outage {
    failures: u32,
    why: String,
    probe_at: Monotonic,
}

impl Health {
    /// Why only probes are sent, if so.
    pub(super) fn trouble(&self) -> Option<&str> {
        self.outage
            .as_ref()
            .filter(|it| it.failures >= FAILURES_MIN)
            .map(|it| it.why.as_str())
    }

    /// When the next probe may be sent, if only probes are.
    pub(super) fn probe_at(&self) -> Option<Monotonic> {
        self.trouble()
            .and(self.outage.as_ref())
            .map(|outage| outage.probe_at)
    }

    /// Whether requests get through, and one has since that time.
    pub(super) fn has_worked_since(&self, then: Monotonic) -> bool {
        self.trouble().is_none() && self.worked > Some(then)
    }

    pub(super) fn sent(&mut self, now: Monotonic) {
        if let Some(outage) = &mut self.outage {
            outage.probe_at = now + PROBE_AT_LEAST_EVERY;
        }
    }

    pub(super) fn answered(&mut self, record: u64, sent: Monotonic) {
        (self.outage, self.worked) = (None, self.worked.max(Some(sent)));
        self.jobs.remove(&record);
    }

    pub(super) fn failed(&mut self, why: String, pause_max: Duration, now: Monotonic) {
        let failures = self
            .outage
            .as_ref()
            .map_or(0, |outage| outage.failures)
            .saturating_add(1);
        self.outage = Some(Outage {
            failures,
            why,
            probe_at: now + (PAUSE_STEP * failures).min(pause_max),
        });
    }

    /// Notes that the request of a job was sent, and has failed. Returns how often in a row it has, or `None` if the job
    /// is the cause: since its last failure, other requests have got through.
    pub(super) fn blame(&mut self, record: u64, now: Monotonic) -> Option<u32> {
        let before = self.jobs.remove(&record);
        if self.jobs.len() >= JOBS_MAX {
            self.jobs.clear();
        }
        let count = before.map_or(0, |(count, _)| count).saturating_add(1);
        self.jobs.insert(record, (count, now));
        let is_own = before.is_some_and(|(_, then)| self.has_worked_since(then));
        (!is_own).then_some(count)
    }
}
