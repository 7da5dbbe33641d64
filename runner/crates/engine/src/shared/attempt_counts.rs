//! Counts the runs of this runner by minute, and reports them to the store. Charts show them for all runners.
//!
//! The counts matter less than any job: if a report fails, they wait for the next report or are dropped.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_fleet::run_history;
use hourhand_fleet::work::{
    AttemptCounts, KindSlotUsage, RECENT_EXPIRY_MINUTES, RECENT_MINUTES, RunnerWorkload,
};
use hourhand_store::records::minutes::{MINUTES_KEPT, OTHERS};
use hourhand_store::{KindMinuteCounts, MinuteCountStore, SessionId, SettleReply, Settlement};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::runner_state::SharedRunnerState;
use crate::liveness::store_handle::StoreHandle;

/// How often new counts are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How often the store's minutes are folded into the history of a week.
const FOLD_INTERVAL: Duration = Duration::from_secs(120);
/// Other runners may still report counts for so many past minutes.
const MINUTES_OPEN: u64 = 2;
/// The maximum number of unreported counts. Further kinds are counted together.
const UNREPORTED_MAX: usize = 500;

/// This runner's run counts, buffered until they are reported.
#[derive(Default)]
pub(crate) struct AttemptCountReporter {
    unreported: Mutex<UnreportedAttemptCounts>,
    arrived: Notify,
    /// The reported counts of the last minutes, by minute and kind.
    reported: Mutex<BTreeMap<(u64, String), AttemptCounts>>,
    /// The expired jobs, by minute and kind, for heartbeats.
    expired: Mutex<BTreeMap<(u64, Name), u64>>,
    /// Allows one report at a time.
    report: tokio::sync::Mutex<AttemptCountReport>,
    /// The first minute that the history may lack. It starts at 0, because the runner before this
    /// one may have been killed.
    first_unfolded_minute: AtomicU64,
}

/// Counts that are not in a report yet.
#[derive(Default)]
struct UnreportedAttemptCounts {
    /// For each kind, its minutes and handlers.
    by_kind: BTreeMap<Name, Vec<KindMinuteCounts>>,
    /// The number of counts in [`Self::by_kind`].
    len: usize,
    /// One count for each minute, shared by all kinds beyond [`UNREPORTED_MAX`].
    overflow: Vec<KindMinuteCounts>,
}

/// The last report.
#[derive(Default)]
struct AttemptCountReport {
    number: u64,
    /// Empty once the store has answered.
    counts: Vec<KindMinuteCounts>,
}

impl AttemptCountReporter {
    /// Counts these settled outcomes under `minute`. `has_failed` returns whether an earlier
    /// attempt of the job has failed.
    pub(crate) fn count_settled(
        &self,
        settlements: &[Settlement],
        answers: &[SettleReply],
        minute: u64,
        has_failed: impl Fn(&Settlement) -> bool,
    ) {
        let mut unreported = self.unreported.lock();
        for (settlement, answer) in settlements.iter().zip(answers) {
            if *answer != SettleReply::Stale {
                let kind = settlement.lane.served_kind();
                let run = settlement.run.as_ref();
                let version = run.and_then(|run| run.version.as_deref());
                unreported.update(minute, &kind, version.unwrap_or_default(), |counts| {
                    counts.settled(settlement, *answer);
                    match settlement.outcome {
                        Outcome::Retry { reason, .. } | Outcome::Dead { reason, .. } => {
                            counts.count_reason(reason)
                        }
                        Outcome::NotStarted {
                            reason: FailureReason::Expired,
                            ..
                        } => counts.count_expired(has_failed(settlement)),
                        _ => {}
                    }
                });
            }
        }
        drop(unreported);
        self.arrived.notify_one();
    }

    /// Changes the counts of a minute and kind that are kept under `name`, in place of a version's name.
    pub(crate) fn update(
        &self,
        minute: u64,
        kind: &Name,
        name: &str,
        change: impl FnOnce(&mut KindMinuteCounts),
    ) {
        self.unreported.lock().update(minute, kind, name, change);
        self.arrived.notify_one();
    }

    /// The recent runs and expired jobs, for the heartbeat in this minute. Forgets older counts.
    pub(crate) fn recent_work(
        &self,
        minute: u64,
        slots: BTreeMap<Name, KindSlotUsage>,
    ) -> RunnerWorkload {
        let mut reported = self.reported.lock();
        // The store's clock may have been set back.
        reported.retain(|(counted_minute, _), _| counted_minute.abs_diff(minute) < RECENT_MINUTES);
        let mut kinds: BTreeMap<&str, AttemptCounts> = BTreeMap::new();
        for ((_, kind), runs) in &*reported {
            kinds.entry(kind).or_default().add(*runs);
        }

        let mut by_minute = self.expired.lock();
        by_minute.retain(|(counted_minute, _), _| {
            counted_minute.abs_diff(minute) < RECENT_EXPIRY_MINUTES
        });
        let mut expired = BTreeMap::new();
        for ((_, kind), jobs) in &*by_minute {
            *expired.entry(kind.clone()).or_default() += jobs;
        }

        RunnerWorkload::new(kinds, slots, expired)
    }

    /// Logs the expired jobs among new counts, and keeps their number for heartbeats.
    fn record_expired(&self, new: &[KindMinuteCounts]) {
        for counts in new.iter().filter(|counts| counts.expired > 0) {
            let jobs = counts.expired;
            tracing::warn!(kind = %counts.kind, jobs, "jobs expired");

            if let Ok(kind) = Name::new(&counts.kind) {
                let mut expired = self.expired.lock();
                *expired.entry((counts.minute, kind)).or_default() += jobs;
            }
        }
    }

    /// Sends the unreported counts to the store.
    pub(crate) async fn report(&self, store: &dyn MinuteCountStore, session: &SessionId) {
        let mut report = self.report.lock().await;
        loop {
            if report.counts.is_empty() {
                let unreported = std::mem::take(&mut *self.unreported.lock());
                report.counts = unreported.into_counts();
                self.record_expired(&report.counts);
                if report.counts.is_empty() {
                    return;
                }
                report.number += 1;
            }

            let sent = store
                .add_minute_counts(session, report.number, &report.counts)
                .await;
            if let Err(error) = sent {
                tracing::debug!(%error, "cannot report counts of attempts");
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
    fn remember_reported(&self, counts: KindMinuteCounts) {
        self.first_unfolded_minute.fetch_min(counts.minute, Relaxed);
        if counts.is_of_canary() {
            return;
        }

        let runs = AttemptCounts::from_minute(&counts);
        let key = (counts.minute, counts.kind);
        self.reported.lock().entry(key).or_default().add(runs);
    }
}

impl UnreportedAttemptCounts {
    /// Applies `change` to the counts of a minute, kind and handler, which it creates if needed.
    fn update(
        &mut self,
        minute: u64,
        kind: &Name,
        handler: &str,
        change: impl FnOnce(&mut KindMinuteCounts),
    ) {
        for counts in self.by_kind.get_mut(kind).into_iter().flatten() {
            if counts.minute == minute && counts.handler == handler {
                return change(counts);
            }
        }

        if self.len < UNREPORTED_MAX {
            let mut new = KindMinuteCounts::new(minute, kind.as_str(), handler);
            change(&mut new);
            self.by_kind.entry(kind.clone()).or_default().push(new);
            self.len += 1;
            return;
        }

        if self
            .overflow
            .last()
            .is_none_or(|last| last.minute != minute)
        {
            if self.overflow.len() as u64 == MINUTES_KEPT {
                self.overflow.remove(0);
            }
            self.overflow
                .push(KindMinuteCounts::new(minute, OTHERS, ""));
        }
        if let Some(last) = self.overflow.last_mut() {
            change(last);
        }
    }

    fn into_counts(self) -> Vec<KindMinuteCounts> {
        self.by_kind
            .into_values()
            .flatten()
            .chain(self.overflow)
            .collect()
    }
}

/// Folds the counts of all runners into the history. Returns whether it wrote a step. After a
/// failure, the next call catches up, as long as the store still has the minutes.
pub(crate) async fn roll_up_attempt_counts(store_handle: &StoreHandle) -> bool {
    let Some(now_ms) = store_handle.now_ms() else {
        return false;
    };

    let first_open_minute = (now_ms / 60_000).saturating_sub(MINUTES_OPEN);
    // The store's clock may have been set back.
    let since_minute = store_handle
        .run_counts
        .first_unfolded_minute
        .load(Relaxed)
        .min(first_open_minute);

    match run_history::roll_up_minutes(&*store_handle.store, since_minute).await {
        Ok(has_written) => {
            store_handle
                .run_counts
                .first_unfolded_minute
                .store(first_open_minute, Relaxed);
            has_written
        }
        Err(error) => {
            tracing::debug!(%error, "cannot write the history of attempts");
            false
        }
    }
}

/// Reports new counts and folds them, until shutdown is complete. An idle runner only reads, once for each fold.
pub(crate) async fn report_attempt_counts(
    runner: SharedRunnerState,
    monitored: LoopProgressReporter,
) {
    let store_handle = runner.store_handle;
    let session = runner.session;
    let shutdown = runner.shutdown;

    let mut fold_at = monotonic() + FOLD_INTERVAL;
    while !shutdown.is_finished() {
        let idle = monitored.idle();
        let until_fold = fold_at.saturating_duration_since(monotonic());
        let arrival = tokio::time::timeout(until_fold, store_handle.run_counts.arrived.notified());
        let has_new_counts = arrival.await.is_ok();
        if has_new_counts {
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
        drop(idle);

        let _blocked = monitored.blocked_on_os();
        store_handle
            .run_counts
            .report(&*store_handle.store, &session.id)
            .await;

        if monotonic() >= fold_at {
            roll_up_attempt_counts(&store_handle).await;
            fold_at = monotonic() + FOLD_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::MarkChanges;
    use hourhand_core::job::notes::CompletionNote;
    use hourhand_store::{AttemptDetails, IdRetention, Lane, Lease, Retention};

    use super::*;

    fn settlement(kind: &str, handler: &str) -> Settlement {
        let name = Name::new(kind).expect("a name");
        let run = AttemptDetails {
            is_no_start: false,
            started_us: 0,
            duration_us: 7,
            lateness_us: 7,
            runner: String::new(),
            handler: handler.to_owned(),
            version: Some(handler.into()),
            note: None,
            completion: CompletionNote::default(),
            steps_summary: None,
        };
        Settlement {
            marks: MarkChanges::default(),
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
            cpu: None,
            retention: Retention {
                age_ms: None,
                count: None,
                bytes: None,
            },
            id_memory: IdRetention::default(),
            effects: None,
            receipt: bytes::Bytes::new(),
        }
    }

    #[test]
    fn runs_are_counted_by_minute_and_handler_and_rejected_outcomes_are_not() {
        let counts = AttemptCountReporter::default();
        let batch = [
            settlement("a", "one"),
            settlement("a", "two"),
            settlement("a", "one"),
        ];

        counts.count_settled(
            &batch,
            &[SettleReply::Done, SettleReply::Stale, SettleReply::Conflict],
            7,
            |_| false,
        );
        counts.count_settled(&batch[..1], &[SettleReply::Done], 8, |_| false);

        let waiting = std::mem::take(&mut *counts.unreported.lock()).into_counts();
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
    fn unreported_counts_are_bounded() {
        let counts = AttemptCountReporter::default();
        for minute in 0..2 * MINUTES_KEPT {
            let batch: Vec<Settlement> = (0..20)
                .map(|n| settlement(&format!("kind{n}"), "one"))
                .collect();
            counts.count_settled(&batch, &[SettleReply::Done; 20], minute, |_| false);
        }

        let waiting = std::mem::take(&mut *counts.unreported.lock()).into_counts();
        assert_eq!(waiting.len(), UNREPORTED_MAX + MINUTES_KEPT as usize);
        let last = waiting.last().expect("the others");
        assert_eq!(
            (last.minute, &*last.kind, last.runs()),
            (2 * MINUTES_KEPT - 1, OTHERS, 20)
        );
    }
}
