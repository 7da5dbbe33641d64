//! The current failures of this process. A runner's heartbeats carry the list, and the health
//! verdict reports each entry as a problem.
//!
//! Like the log, the list belongs to the process, so the code that logs a warning can add to it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{Monotonic, monotonic};
use crate::outcome::capped;
use crate::spelled;

/// Longest error in a heartbeat, in bytes.
const ERROR_BYTES_MAX: usize = 300;
/// A recurring failure is reported once it has lasted this long.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// A recurring failure expires after this long without a repeat. The slowest ones repeat each
/// minute.
const EXPIRE_AFTER: Duration = Duration::from_secs(120);

static ACTIVE_FAILURES: Mutex<ActiveRunnerFailures> = Mutex::new(ActiveRunnerFailures(Vec::new()));

spelled! {
    /// What a runner has trouble with. The word is the name of the problem.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the verdict describes each")]
    pub enum RunnerProblemKind {
        AlertWebhook = "alert_webhook",
        Api = "api",
        CacheDir = "cache_dir",
        DamagedFile = "damaged_file",
        HandlersDir = "handlers_dir",
        NoSteps = "no_steps",
        Receipts = "receipts",
        Resources = "resources",
        Restart = "restart",
        Secrets = "secrets",
        Settings = "settings",
        SharedOutbox = "shared_outbox",
        Spool = "spool",
        Stalled = "stalled",
        StateDir = "state_dir",
        StoreCalls = "store_calls",
        Traces = "traces",
    }
}

impl RunnerProblemKind {
    /// Records a failure that lasts until [`end`](Self::end). `part` names what has failed, for
    /// people too.
    pub fn begin(self, part: &str, error: impl Display) {
        ACTIVE_FAILURES.lock().record(self, part, &error, None);
    }

    /// Records a failure that is harmless once. It is reported only while it keeps recurring.
    pub fn recur(self, part: &str, error: impl Display) {
        ACTIVE_FAILURES
            .lock()
            .record(self, part, &error, Some(monotonic()));
    }

    /// Records that a part works.
    pub fn end(self, part: &str) {
        ACTIVE_FAILURES.lock().remove(self, part);
    }

    /// Records the result of the latest try: its error, or `None`.
    pub fn set(self, part: &str, error: Option<impl Display>) {
        match error {
            Some(error) => self.begin(part, error),
            None => self.end(part),
        }
    }

    /// Ends the failures of all parts.
    pub fn end_all(self) {
        ACTIVE_FAILURES
            .lock()
            .0
            .retain(|failure| failure.kind != self);
    }
}

/// The name of each current problem, with its latest error.
pub fn current() -> BTreeMap<String, String> {
    ACTIVE_FAILURES.lock().report_at(monotonic())
}

/// The latest failure comes last.
struct ActiveRunnerFailures(Vec<ActiveRunnerFailure>);

struct ActiveRunnerFailure {
    kind: RunnerProblemKind,
    part: String,
    error: String,
    /// `None` for a failure that lasts until it is ended explicitly.
    recurrence: Option<FirstAndLatestFailureTime>,
}

#[derive(Clone, Copy)]
struct FirstAndLatestFailureTime {
    first: Monotonic,
    latest: Monotonic,
}

impl ActiveRunnerFailure {
    fn has_expired(&self, now: Monotonic) -> bool {
        self.recurrence
            .is_some_and(|times| now >= times.latest + EXPIRE_AFTER)
    }

    fn is_reportable(&self) -> bool {
        self.recurrence
            .is_none_or(|times| times.latest >= times.first + REPORT_AFTER)
    }
}

impl ActiveRunnerFailures {
    fn remove(&mut self, kind: RunnerProblemKind, part: &str) -> Option<ActiveRunnerFailure> {
        let index = self
            .0
            .iter()
            .position(|failure| failure.kind == kind && failure.part == part)?;
        Some(self.0.remove(index))
    }

    fn record(
        &mut self,
        kind: RunnerProblemKind,
        part: &str,
        error: &dyn Display,
        recurs_at: Option<Monotonic>,
    ) {
        let previous = self
            .remove(kind, part)
            .and_then(|failure| failure.recurrence);
        let recurrence = recurs_at.map(|now| FirstAndLatestFailureTime {
            first: previous.map_or(now, |previous| previous.first),
            latest: now,
        });

        let error = capped(format!("{part}: {error}"), ERROR_BYTES_MAX);
        self.0.push(ActiveRunnerFailure {
            kind,
            part: part.to_owned(),
            error,
            recurrence,
        });
    }

    fn report_at(&mut self, now: Monotonic) -> BTreeMap<String, String> {
        self.0.retain(|failure| !failure.has_expired(now));

        self.0
            .iter()
            .filter(|failure| failure.is_reportable())
            .map(|failure| (failure.kind.to_string(), failure.error.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_lasts_until_each_of_its_parts_works() {
        let mut list = ActiveRunnerFailures(Vec::new());
        let later = monotonic() + 100 * EXPIRE_AFTER;

        list.record(RunnerProblemKind::Receipts, "shop", &"denied", None);
        list.record(
            RunnerProblemKind::Receipts,
            "blog",
            &"x".repeat(1_000),
            None,
        );
        assert_eq!(list.report_at(later)["receipts"].len(), ERROR_BYTES_MAX);

        list.remove(RunnerProblemKind::Receipts, "blog");
        assert_eq!(list.report_at(later)["receipts"], "shop: denied");

        list.remove(RunnerProblemKind::Receipts, "shop");
        assert!(list.report_at(later).is_empty());
    }

    #[test]
    fn a_recurring_failure_counts_only_while_it_goes_on() {
        let mut list = ActiveRunnerFailures(Vec::new());
        let start = monotonic();
        let steps = [
            (0, true),
            (1, true),
            (59, false),
            (60, true),
            (179, false),
            (180, false),
            (181, true),
        ];

        let counts = steps.map(|(second, fails)| {
            let now = start + Duration::from_secs(second);
            if fails {
                list.record(RunnerProblemKind::Traces, "export", &"refused", Some(now));
            }
            !list.report_at(now).is_empty()
        });
        assert_eq!(counts, [false, false, false, true, true, false, false]);
    }
}
