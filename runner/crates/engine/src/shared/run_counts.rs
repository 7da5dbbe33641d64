//! Counts the runs of this runner by minute, and reports them to the store. Charts show them for all runners.
//!
//! The counts matter less than any job: if a report fails, they wait for the next report or are dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outcome::{Outcome, Reason};
use hourhand_fleet::run_history;
use hourhand_fleet::work::{EXPIRED_LATELY, LATELY, Runs, SlotUse, Work};
use hourhand_store::records::minutes::{CanaryCount, MINUTES_KEPT, OTHERS};
use hourhand_store::{KindMinute, MinuteCounts, SessionId, Settled, Settlement};
use hourhand_util::loop_monitor::MonitoredLoop;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::shutdown::Shutdown;
use crate::canaries::runs::CanaryRuns;
use crate::liveness::session::Session;
use crate::liveness::store_link::StoreLink;

/// How often new counts are reported.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// How often the store's minutes are folded into the history of a week.
const FOLD_EVERY: Duration = Duration::from_secs(120);
/// Other runners may still report counts for so many past minutes.
const MINUTES_OPEN: u64 = 2;
/// The maximum number of unreported counts. Further kinds are counted together.
const WAITING_MAX: usize = 500;

/// This runner's run counts, buffered until they are reported.
#[derive(Default)]
pub(crate) struct RunCounts {
    waiting: Mutex<Waiting>,
    arrived: Notify,
    /// The reported counts of the last minutes, by minute and kind.
    reported: Mutex<BTreeMap<(u64, String), Runs>>,
    /// The expired jobs, by minute and kind, for heartbeats.
    expired: Mutex<BTreeMap<(u64, Name), u64>>,
    /// Runs that count for canaries too.
    pub(crate) of_canaries: CanaryRuns,
    /// Allows one report at a time.
    report: tokio::sync::Mutex<Report>,
    /// The first minute that the history may lack. It starts at 0, because the runner before this
    /// one may have been killed.
    unfolded: AtomicU64,
}

/// Counts that are not in a report yet.
#[derive(Default)]
struct Waiting {
    /// For each kind, its minutes and handlers.
    own: BTreeMap<Name, Vec<KindMinute>>,
    /// The number of counts in [`Self::own`].
    len: usize,
    /// One count for each minute, shared by all kinds beyond [`WAITING_MAX`].
    others: Vec<KindMinute>,
}

/// The last report.
#[derive(Default)]
struct Report {
    number: u64,
    /// Empty once the store has answered.
    counts: Vec<KindMinute>,
}

impl RunCounts {
    /// Counts these settled outcomes under `minute`. `has_failed` returns whether an earlier
    /// attempt of the job has failed.
    pub(crate) fn settled(
        &self,
        settlements: &[Settlement],
        answers: &[Settled],
        minute: u64,
        has_failed: impl Fn(&Settlement) -> bool,
    ) {
        let mut unreported = self.waiting.lock();
        for (settlement, answer) in settlements.iter().zip(answers) {
            if *answer != Settled::Stale {
                let kind = settlement.lane.served_kind();
                let handler = settlement.run.as_ref().map_or("", |run| &run.handler);
                unreported.of(minute, &kind, handler, |counts| {
                    counts.settled(settlement, *answer);
                    match settlement.outcome {
                        Outcome::Retry { reason, .. } | Outcome::Dead { reason, .. } => {
                            counts.count_reason(reason)
                        }
                        Outcome::NotStarted {
                            reason: Reason::Expired,
                            ..
                        } => counts.count_expired(has_failed(settlement)),
                        _ => {}
                    }
                });
            }

            if let Some((counted_as, ends)) = self.of_canaries.settled(settlement, *answer) {
                for end in ends {
                    unreported.of(minute, &counted_as.kind, &counted_as.name, |counts| {
                        counts.of_canary(end)
                    });
                }
            }
        }
        drop(unreported);
        self.arrived.notify_one();
    }

    /// Adds a count for a canary, without waiting for a settlement.
    pub(crate) fn of_canary(&self, minute: u64, kind: &Name, counted_as: &str, count: CanaryCount) {
        self.waiting
            .lock()
            .of(minute, kind, counted_as, |counts| counts.of_canary(count));
        self.arrived.notify_one();
    }

    /// The recent runs and expired jobs, for the heartbeat in this minute. Forgets older counts.
    pub(crate) fn work(&self, minute: u64, slots: BTreeMap<Name, SlotUse>) -> Work {
        let mut reported = self.reported.lock();
        // The store's clock may have been set back.
        reported.retain(|(counted_minute, _), _| counted_minute.abs_diff(minute) < LATELY);
        let mut kinds: BTreeMap<&str, Runs> = BTreeMap::new();
        for ((_, kind), runs) in &*reported {
            kinds.entry(kind).or_default().add(*runs);
        }

        let mut by_minute = self.expired.lock();
        by_minute.retain(|(counted_minute, _), _| counted_minute.abs_diff(minute) < EXPIRED_LATELY);
        let mut expired = BTreeMap::new();
        for ((_, kind), jobs) in &*by_minute {
            *expired.entry(kind.clone()).or_default() += jobs;
        }

        Work::new(kinds, slots, expired)
    }

    /// Logs the expired jobs among new counts, and keeps their number for heartbeats.
    fn note_expired(&self, new: &[KindMinute]) {
        for counts in new.iter().filter(|counts| counts.expired() > 0) {
            let jobs = counts.expired();
            tracing::warn!(kind = %counts.kind, jobs, "jobs expired");

            if let Ok(kind) = Name::new(&counts.kind) {
                let mut expired = self.expired.lock();
                *expired.entry((counts.minute, kind)).or_default() += jobs;
            }
        }
    }

    /// Sends the unreported counts to the store.
    pub(crate) async fn report(&self, store: &dyn MinuteCounts, session: &SessionId) {
        let mut report = self.report.lock().await;
        loop {
            if report.counts.is_empty() {
                let unreported = std::mem::take(&mut *self.waiting.lock());
                report.counts = unreported.into_counts();
                self.note_expired(&report.counts);
                if report.counts.is_empty() {
                    return;
                }
                report.number += 1;
            }

            let sent = store
                .count_runs(session, report.number, &report.counts)
                .await;
            if let Err(error) = sent {
                tracing::debug!(%error, "cannot report counts of runs");
                if error.is_passing() {
                    // Retry under the same number, so that the store can deduplicate the report.
                    self.arrived.notify_one();
                    return;
                }
            }

            for counts in report.counts.drain(..) {
                self.remember_reported(counts);
            }
        }
    }

    /// Keeps reported counts for the heartbeats, and marks their minute for the next fold.
    fn remember_reported(&self, counts: KindMinute) {
        self.unfolded.fetch_min(counts.minute, Relaxed);
        if counts.is_of_canary() {
            return;
        }

        let runs = Runs::of(&counts);
        let key = (counts.minute, counts.kind);
        self.reported.lock().entry(key).or_default().add(runs);
    }
}

impl Waiting {
    /// Applies `change` to the counts of a minute, kind and handler, which it creates if needed.
    fn of(
        &mut self,
        minute: u64,
        kind: &Name,
        handler: &str,
        change: impl FnOnce(&mut KindMinute),
    ) {
        for counts in self.own.get_mut(kind).into_iter().flatten() {
            if counts.minute == minute && counts.handler == handler {
                return change(counts);
            }
        }

        if self.len < WAITING_MAX {
            let mut new = KindMinute::new(minute, kind.as_str(), handler);
            change(&mut new);
            self.own.entry(kind.clone()).or_default().push(new);
            self.len += 1;
            return;
        }

        if self.others.last().is_none_or(|last| last.minute != minute) {
            if self.others.len() as u64 == MINUTES_KEPT {
                self.others.remove(0);
            }
            self.others.push(KindMinute::new(minute, OTHERS, ""));
        }
        if let Some(last) = self.others.last_mut() {
            change(last);
        }
    }

    fn into_counts(self) -> Vec<KindMinute> {
        self.own
            .into_values()
            .flatten()
            .chain(self.others)
            .collect()
    }
}

/// Folds the counts of all runners into the history. Returns whether it wrote a step. After a
/// failure, the next call catches up, as long as the store still has the minutes.
pub(crate) async fn fold_runs(link: &StoreLink) -> bool {
    let Some(now_ms) = link.now_ms() else {
        return false;
    };

    let first_open_minute = (now_ms / 60_000).saturating_sub(MINUTES_OPEN);
    // The store's clock may have been set back.
    let since_minute = link.runs.unfolded.load(Relaxed).min(first_open_minute);

    match run_history::fold(&*link.store, since_minute).await {
        Ok(has_written) => {
            link.runs.unfolded.store(first_open_minute, Relaxed);
            has_written
        }
        Err(error) => {
            tracing::debug!(%error, "cannot write the history of runs");
            false
        }
    }
}

/// Reports new counts and folds them, until shutdown is complete. An idle runner only reads, once for each fold.
pub(crate) async fn report_runs(
    link: Arc<StoreLink>,
    session: Arc<Session>,
    shutdown: Arc<Shutdown>,
    monitored: MonitoredLoop,
) {
    let mut fold_at = monotonic() + FOLD_EVERY;
    while !shutdown.is_over() {
        let idle = monitored.idle();
        let until_fold = fold_at.saturating_duration_since(monotonic());
        let arrival = tokio::time::timeout(until_fold, link.runs.arrived.notified());
        let has_new_counts = arrival.await.is_ok();
        if has_new_counts {
            tokio::time::sleep(REPORT_EVERY).await;
        }
        drop(idle);

        let _blocked = monitored.blocked_on_os();
        link.runs.report(&*link.store, &session.id).await;

        if monotonic() >= fold_at {
            fold_runs(&link).await;
            fold_at = monotonic() + FOLD_EVERY;
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_store::{IdMemory, Lane, Lease, Retention, RunFacts};

    use super::*;

    fn settlement(kind: &str, handler: &str) -> Settlement {
        let name = Name::new(kind).expect("a name");
        let run = RunFacts {
            started_us: 0,
            duration_us: 7,
            lateness_us: 7,
            runner: String::new(),
            handler: handler.to_owned(),
            note: None,
        };
        Settlement {
            lease: Lease {
                record: 1,
                session: SessionId("s".into()),
                token: 1,
            },
            lane: Lane {
                queue: name.clone(),
                kind: name,
            },
            outcome: Outcome::Completed { result: None },
            run: Some(run),
            retention: Retention {
                age_ms: None,
                count: None,
                bytes: None,
            },
            id_memory: IdMemory::default(),
            effects: None,
            receipt: bytes::Bytes::new(),
        }
    }

    #[test]
    fn runs_are_counted_by_minute_and_handler_and_rejected_outcomes_are_not() {
        let counts = RunCounts::default();
        let batch = [
            settlement("a", "one"),
            settlement("a", "two"),
            settlement("a", "one"),
        ];

        counts.settled(
            &batch,
            &[Settled::Done, Settled::Stale, Settled::Conflict],
            7,
            |_| false,
        );
        counts.settled(&batch[..1], &[Settled::Done], 8, |_| false);

        let waiting = std::mem::take(&mut *counts.waiting.lock()).into_counts();
        let seen: Vec<_> = waiting
            .iter()
            .map(|count| (count.minute, &*count.handler, count.outcomes, count.runs()))
            .collect();
        assert_eq!(
            seen,
            [
                (7, "one", [1, 0, 0, 0, 0, 0, 1], 2),
                (8, "one", [1, 0, 0, 0, 0, 0, 0], 1)
            ]
        );
    }

    #[test]
    fn what_waits_for_a_report_has_a_limit() {
        let counts = RunCounts::default();
        for minute in 0..2 * MINUTES_KEPT {
            let batch: Vec<Settlement> = (0..20)
                .map(|n| settlement(&format!("kind{n}"), "one"))
                .collect();
            counts.settled(&batch, &[Settled::Done; 20], minute, |_| false);
        }

        let waiting = std::mem::take(&mut *counts.waiting.lock()).into_counts();
        assert_eq!(waiting.len(), WAITING_MAX + MINUTES_KEPT as usize);
        let last = waiting.last().expect("the others");
        assert_eq!(
            (last.minute, &*last.kind, last.runs()),
            (2 * MINUTES_KEPT - 1, OTHERS, 20)
        );
    }
}
