//! Problems that no job has met yet: a store near a limit, and schedules whose jobs won't start.

use std::collections::BTreeSet;
use std::time::Duration;

use hourhand_admin::operate::schedules;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::liveness::{is_lane_served, serving};
use hourhand_handlers::schedule::Record;
use hourhand_store::store_view::Seen;
use hourhand_store::{Finding, Severity, Store};

use super::{Problem, State};

/// The shortest and the longest pause. Risks change slowly, and reading them takes a hundredth of the time.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));
/// The doctor's checks whose warnings count. Its other warnings are about choices, such as a Redis without persistence.
const WORSENING: [&str; 5] = ["clients", "disk", "log-size", "memory", "replication"];

/// The last reading.
#[derive(Default)]
pub(super) struct Risks {
    problems: Vec<Problem>,
    took: Duration,
    next: Option<Monotonic>,
}

impl Risks {
    /// Leaves out what can't be read: the store's user may lack the permission, which the doctor reports.
    pub(super) async fn read(&mut self, store: &dyn Store, seen: &Seen) -> Vec<Problem> {
        let began = monotonic();
        if self.next.is_none_or(|next| next <= began) {
            let (findings, unserved) =
                tokio::join!(store.quick_findings(), unserved_schedules(store, seen));
            self.problems = [of_store(findings.unwrap_or_default()), unserved].concat();
            let took = monotonic().saturating_duration_since(began);
            self.next = Some(monotonic() + (took.min(self.took) * 100).clamp(PAUSE.0, PAUSE.1));
            self.took = took;
        }
        self.problems.clone()
    }
}

/// One problem for each check, since all shards may have the same finding.
fn of_store(mut findings: Vec<Finding>) -> Vec<Problem> {
    let mut checks = BTreeSet::new();
    findings.retain(|it| it.severity == Severity::Error || WORSENING.contains(&it.check));
    findings.retain(|it| checks.insert(it.check));
    let problem = |Finding {
                       check,
                       place,
                       message,
                       fix,
                       ..
                   }| {
        Problem::new(
            State::Failing,
            Delay::StoreAtRisk,
            format!("the store is at risk ({check})"),
        )
        .about(check, 1)
        .because(format!("{place}: {message}"))
        .next(fix.unwrap_or_default())
    };
    findings.into_iter().map(problem).collect()
}

async fn unserved_schedules(
    store: &dyn Store,
    Seen {
        counts, sessions, ..
    }: &Seen,
) -> Vec<Problem> {
    let runners = || serving(sessions, counts.now_ms);
    let is_served =
        |kind: &Name, queue: &Name| is_lane_served(kind, queue, sessions, counts.now_ms);
    // The next job of a schedule is in its queue already.
    let mut in_use = counts
        .queues
        .iter()
        .filter(|of| of.scheduled + of.ready + of.blocked > 0);
    let all_served = in_use.all(|of| of.kinds.iter().all(|kind| is_served(kind, &of.queue)));
    if all_served || runners().next().is_none() || runners().any(|runner| runner.loading) {
        return Vec::new();
    }
    let (all, ..) = schedules::all(store).await.unwrap_or_default();
    let problem = |(name, record): (Name, Record)| {
        let (kind, queue) = (&record.schedule.kind, &record.schedule.queue);
        (!is_served(kind, queue) && record.fires_after(counts.now_ms)).then(|| {
            Problem::new(
                State::Broken,
                Delay::UnservedSchedule,
                format!("schedule {name} has no handler"),
            )
            .about(name.as_str(), 1)
            .because(format!(
                "no live runner serves kind {kind} in queue {queue}"
            ))
            .next("correct the schedule's kind or queue, add the handler, or pause the schedule")
        })
    };
    all.into_iter().filter_map(problem).collect()
}
