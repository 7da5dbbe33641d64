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
const COUNTS_AFTER: Duration = Duration::from_secs(10);
/// A recurring failure expires after this long without a repeat. The slowest ones repeat each
/// minute.
const OVER_AFTER: Duration = Duration::from_secs(120);

static LIST: Mutex<List> = Mutex::new(List(Vec::new()));

spelled! {
    /// What a runner has trouble with. The word is the name of the problem.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the verdict describes each")]
    pub enum Trouble {
        AlertWebhook = "alert_webhook",
        Api = "api",
        CacheDir = "cache_dir",
        HandlersDir = "handlers_dir",
        NoSteps = "no_steps",
        OldRunner = "old_runner",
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

impl Trouble {
    /// Records a failure that lasts until [`end`](Self::end). `part` names what has failed, for
    /// people too.
    pub fn begin(self, part: &str, error: impl Display) {
        LIST.lock().put(self, part, &error, None);
    }

    /// Records a failure that is harmless once. It is reported only while it keeps recurring.
    pub fn recur(self, part: &str, error: impl Display) {
        LIST.lock().put(self, part, &error, Some(monotonic()));
    }

    /// Records that a part works.
    pub fn end(self, part: &str) {
        LIST.lock().take(self, part);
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
        LIST.lock().0.retain(|entry| entry.trouble != self);
    }
}

/// The word of each current trouble, with its latest error.
pub fn current() -> BTreeMap<String, String> {
    LIST.lock().at(monotonic())
}

/// The latest failure comes last.
struct List(Vec<Entry>);

struct Entry {
    trouble: Trouble,
    part: String,
    error: String,
    /// `None` for a failure that lasts until it is ended explicitly.
    recurrence: Option<FailureRecurrence>,
}

#[derive(Clone, Copy)]
struct FailureRecurrence {
    first: Monotonic,
    latest: Monotonic,
}

impl Entry {
    fn has_expired(&self, now: Monotonic) -> bool {
        self.recurrence
            .is_some_and(|times| now >= times.latest + OVER_AFTER)
    }

    fn is_reportable(&self) -> bool {
        self.recurrence
            .is_none_or(|times| times.latest >= times.first + COUNTS_AFTER)
    }
}

impl List {
    fn take(&mut self, trouble: Trouble, part: &str) -> Option<Entry> {
        let index = self
            .0
            .iter()
            .position(|entry| entry.trouble == trouble && entry.part == part)?;
        Some(self.0.remove(index))
    }

    fn put(
        &mut self,
        trouble: Trouble,
        part: &str,
        error: &dyn Display,
        recurs_at: Option<Monotonic>,
    ) {
        let previous = self.take(trouble, part).and_then(|entry| entry.recurrence);
        let recurrence = recurs_at.map(|now| FailureRecurrence {
            first: previous.map_or(now, |previous| previous.first),
            latest: now,
        });

        let error = capped(format!("{part}: {error}"), ERROR_BYTES_MAX);
        self.0.push(Entry {
            trouble,
            part: part.to_owned(),
            error,
            recurrence,
        });
    }

    fn at(&mut self, now: Monotonic) -> BTreeMap<String, String> {
        self.0.retain(|entry| !entry.has_expired(now));

        self.0
            .iter()
            .filter(|entry| entry.is_reportable())
            .map(|entry| (entry.trouble.to_string(), entry.error.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_lasts_until_each_of_its_parts_works() {
        let mut list = List(Vec::new());
        let later = monotonic() + 100 * OVER_AFTER;

        list.put(Trouble::Receipts, "shop", &"denied", None);
        list.put(Trouble::Receipts, "blog", &"x".repeat(1_000), None);
        assert_eq!(list.at(later)["receipts"].len(), ERROR_BYTES_MAX);

        list.take(Trouble::Receipts, "blog");
        assert_eq!(list.at(later)["receipts"], "shop: denied");

        list.take(Trouble::Receipts, "shop");
        assert!(list.at(later).is_empty());
    }

    #[test]
    fn a_recurring_failure_counts_only_while_it_goes_on() {
        let mut list = List(Vec::new());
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
                list.put(Trouble::Traces, "export", &"refused", Some(now));
            }
            !list.at(now).is_empty()
        });
        assert_eq!(counts, [false, false, false, true, true, false, false]);
    }
}
