//! Counts of runs by minute, kind and handler: they feed the charts and the verdict.
//!
//! Runners report new counts every few seconds, and the store sums them. A store keeps one text for
//! each minute ([`StoredMinuteCounts`]), which is limited in size and expires automatically. No job depends on
//! these counts.

use hourhand_core::names::Name;
use hourhand_core::outcome::FailureReason;

pub use self::codec::lines;
use self::codec::parse_line;
use crate::checks::check_session;
use crate::{SessionId, SettleReply, Settlement, StoreError};

pub(crate) mod codec;

/// The outcome of a run whose writes conflict with a concurrent change of state. The job runs
/// again.
const CONFLICT: &str = "conflict";

/// The words of [`Outcome::as_str`](hourhand_core::outcome::Outcome::as_str), and `conflict`:
/// metrics and charts count these.
pub const OUTCOMES: [&str; 7] = [
    "completed",
    "retry",
    "dead",
    "snoozed",
    "released",
    "cancelled",
    CONFLICT,
];
/// These follow [`OUTCOMES`]. A step doesn't count as `snoozed`, and an event doesn't count as
/// `completed`.
pub const STEP_OUTCOMES: [&str; 2] = ["step", "event"];

/// Upper bounds of the histogram buckets, in microseconds. All durations use this list, from a
/// claim on a local store to a job of half an hour.
pub const LIMITS_US: [u64; 17] = [
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    30_000_000,
    60_000_000,
    300_000_000,
    1_800_000_000,
];

/// Buckets of durations: one for each limit, and one for those that are longer than all.
pub const BUCKETS: usize = LIMITS_US.len() + 1;

/// Finer buckets, for the runs of a canary: each one ends at √2 times the end of the one before.
pub const FINE_BUCKETS: usize = 48;
/// The end of the first fine bucket of durations, in microseconds. Shorter runs count as equally
/// long.
const FIRST_FINE_BUCKET_US: u64 = 1_000;
/// The end of the first fine bucket of memory, in bytes.
const FIRST_FINE_BUCKET_BYTES: u64 = 4 << 20;

/// The label for all kinds or queues that are not counted individually. It can't collide, because
/// no name has parentheses.
pub const OTHERS: &str = "(other)";

/// How many minutes of counts a store keeps, including the current one.
pub const MINUTES_KEPT: u64 = 70;

/// Most pairs of kind and handler that a store counts in a minute. It adds the others up as
/// [`OTHERS`].
pub const MINUTE_KINDS_MAX: usize = 300;

/// Most counts in one report.
pub const REPORT_MAX: usize = 1_000;

/// Most sessions whose last report number a minute records. A repeated report of any further
/// session would count twice.
pub const REPORTERS_MAX: usize = 1_000;

/// Digits of each hash in the name of a version.
const HASH_DIGITS: usize = 12;

/// The counts of one kind and handler version in one minute.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KindMinuteCounts {
    /// The minute in which the outcomes were written, since 1970 by the store's clock.
    pub minute: u64,
    /// The kind, or [`OTHERS`].
    pub kind: String,
    /// The name of the version: the hashes of its module and its manifest. Empty for jobs that ended without a run,
    /// for lost attempts, and for [`OTHERS`]. For canary counts it is a shorter label instead: see
    /// [`is_of_canary`](Self::is_of_canary).
    pub handler: String,
    /// Numbers of outcomes, in the order of [`OUTCOMES`].
    pub outcomes: [u64; OUTCOMES.len()],
    /// How many steps of workflows were committed.
    pub steps: u64,
    /// How many jobs of events completed.
    pub events: u64,
    /// How many attempts were lost with their runner. They have no outcome and no duration.
    pub lost: u64,
    /// How many jobs expired.
    pub expired: u64,
    /// How many of the expired jobs had a failed attempt.
    pub expired_after_failure: u64,
    /// Numbers of failed attempts, in the order of [`FailureReason::ALL`].
    pub failures_by_reason: [u64; FailureReason::ALL.len()],
    /// Histogram of start delays.
    pub start_delay: [u64; BUCKETS],
    /// Histogram of run durations.
    pub run: [u64; BUCKETS],
    /// For canary counts: histograms of the durations and the peak memory of completed runs.
    pub fine: Option<Box<DurationAndMemoryHistograms>>,
}

/// Durations and memory, by fine bucket.
pub type DurationAndMemoryHistograms = [[u64; FINE_BUCKETS]; 2];

const NO_FINE_COUNTS: DurationAndMemoryHistograms = [[0; FINE_BUCKETS]; 2];

/// What a canary counts of a first attempt, and of its retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanaryAttemptEvent {
    /// A run has begun. This is counted at once, so that runs without an end show.
    Begun {
        /// Its start delay.
        delay_us: u64,
    },
    /// The job has completed. Only such a run shows how much time and memory the work needs.
    Completed {
        /// How long it ran.
        duration_us: u64,
        /// The most memory that it used.
        memory_bytes: u64,
    },
    /// The job has completed, like an earlier one with its id. The time and memory of one id count
    /// once.
    CompletedAgain,
    /// The attempt has failed.
    Failed,
    /// Its retry on the stable version has failed too, in the same step.
    FailedAgain,
    /// The job's first run has snoozed.
    Snoozed,
    /// A job that had snoozed has ended. Its last run counts too.
    EndedAfterSnooze,
    /// The run was released, or has lost its lease. Its job is not done, but this run can't fail
    /// any more.
    Released,
    /// The run says nothing about its version: a later snooze, a conflict or a cancel. This takes
    /// back its start.
    TakenBack,
}

impl KindMinuteCounts {
    /// An entry with all counts at 0.
    pub fn new(minute: u64, kind: &str, handler: &str) -> Self {
        Self {
            minute,
            kind: kind.to_owned(),
            handler: handler.to_owned(),
            ..Self::default()
        }
    }

    /// How many runs there were. Jobs that were released or cancelled before their start are not
    /// among them.
    pub fn runs(&self) -> u64 {
        self.run.iter().sum()
    }

    /// Whether these are runs that were counted a second time, for a canary. Charts leave them out.
    pub fn is_of_canary(&self) -> bool {
        (1..HASH_DIGITS).contains(&self.handler.len())
    }

    /// Counts the start or the end of a run for a canary.
    pub fn of_canary(&mut self, event: CanaryAttemptEvent) {
        // Canary counts give the outcome counters other meanings.
        let [
            completed,
            failed,
            released,
            snoozed,
            taken_back,
            failed_again,
            ended_after_snooze,
        ] = &mut self.outcomes;
        let fine = self.fine.get_or_insert_with(|| Box::new(NO_FINE_COUNTS));

        match event {
            CanaryAttemptEvent::Begun { delay_us } => self.start_delay[bucket_of(delay_us)] += 1,
            CanaryAttemptEvent::Completed {
                duration_us,
                memory_bytes,
            } => {
                *completed += 1;

                let [durations, memory] = &mut **fine;
                durations[fine_bucket(duration_us, FIRST_FINE_BUCKET_US)] += 1;
                memory[fine_bucket(memory_bytes, FIRST_FINE_BUCKET_BYTES)] += 1;
            }
            CanaryAttemptEvent::CompletedAgain => *completed += 1,
            CanaryAttemptEvent::Failed => *failed += 1,
            CanaryAttemptEvent::FailedAgain => *failed_again += 1,
            CanaryAttemptEvent::Snoozed => *snoozed += 1,
            CanaryAttemptEvent::EndedAfterSnooze => *ended_after_snooze += 1,
            CanaryAttemptEvent::Released => *released += 1,
            CanaryAttemptEvent::TakenBack => *taken_back += 1,
        }
    }

    /// How many attempts failed, with a retry or as a dead letter.
    pub fn failed(&self) -> u64 {
        let [_completed, retry, dead, ..] = self.outcomes;
        retry.saturating_add(dead)
    }

    /// How many attempts there were, including those that were lost with their runner.
    pub fn attempts(&self) -> u64 {
        self.runs().saturating_add(self.lost)
    }

    /// How many attempts failed, or were lost with their runner. The verdict reports a lost runner by itself, so it
    /// counts only [`failed`](Self::failed).
    pub fn failed_or_lost(&self) -> u64 {
        self.failed().saturating_add(self.lost)
    }

    /// How many jobs completed.
    pub fn completed(&self) -> u64 {
        self.outcomes[0]
    }

    /// How many attempts made their job a dead letter.
    pub fn dead(&self) -> u64 {
        let [_completed, _retry, dead, ..] = self.outcomes;
        dead
    }

    /// How many attempts snoozed their job.
    pub fn snoozed(&self) -> u64 {
        let [_completed, _retry, _dead, snoozed, ..] = self.outcomes;
        snoozed
    }

    /// How many attempts failed for this reason.
    pub fn failed_with(&self, reason: FailureReason) -> u64 {
        self.failures_by_reason[reason as usize]
    }

    /// How many attempts completed a job, a step or an event.
    pub fn succeeded(&self) -> u64 {
        self.completed()
            .saturating_add(self.steps)
            .saturating_add(self.events)
    }

    /// Adds the counts of another one.
    pub fn add(&mut self, other: &Self) {
        self.steps = self.steps.saturating_add(other.steps);
        self.events = self.events.saturating_add(other.events);
        self.lost = self.lost.saturating_add(other.lost);
        self.expired = self.expired.saturating_add(other.expired);
        self.expired_after_failure = self
            .expired_after_failure
            .saturating_add(other.expired_after_failure);

        add_each(&mut self.outcomes, &other.outcomes);
        add_each(&mut self.failures_by_reason, &other.failures_by_reason);
        add_each(&mut self.start_delay, &other.start_delay);
        add_each(&mut self.run, &other.run);

        if let Some(more) = &other.fine {
            let fine = self.fine.get_or_insert_with(|| Box::new(NO_FINE_COUNTS));
            add_each(fine.as_flattened_mut(), more.as_flattened());
        }
    }

    /// Counts a settlement, if the store has written it.
    pub fn settled(&mut self, settlement: &Settlement, answer: SettleReply) {
        let Some(index) = outcome_place(settlement, answer) else {
            return;
        };

        match answer {
            SettleReply::Done if settlement.is_step() => self.steps += 1,
            SettleReply::Done if settlement.completes_event() => self.events += 1,
            _ => self.outcomes[index] += 1,
        }

        if let Some(run) = &settlement.run {
            self.start_delay[bucket_of(run.lateness_us)] += 1;
            self.run[bucket_of(run.duration_us)] += 1;
        }
    }

    /// Counts the reason of a failed attempt.
    pub fn count_reason(&mut self, reason: FailureReason) {
        self.failures_by_reason[reason as usize] += 1;
    }

    /// Counts an expired job.
    pub fn count_expired(&mut self, has_failed: bool) {
        self.expired += 1;
        self.expired_after_failure += u64::from(has_failed);
    }

    fn has_labels(&self, kind: &str, handler: &str) -> bool {
        self.kind == kind && self.handler == handler
    }
}

fn add_each(counts: &mut [u64], others: &[u64]) {
    for (count, more) in counts.iter_mut().zip(others) {
        *count = count.saturating_add(*more);
    }
}

/// The index of a settlement's outcome in [`OUTCOMES`] and [`STEP_OUTCOMES`]; `None` if the store
/// has not written it.
pub fn outcome_place(settlement: &Settlement, answer: SettleReply) -> Option<usize> {
    let outcome = match answer {
        SettleReply::Done => settlement.outcome.as_str(),
        SettleReply::Conflict => CONFLICT,
        SettleReply::Stale => return None,
    };
    OUTCOMES
        .iter()
        .chain(&STEP_OUTCOMES)
        .position(|word| *word == outcome)
}

/// The bucket of a duration: that of the first limit that it does not exceed.
pub fn bucket_of(us: u64) -> usize {
    LIMITS_US.partition_point(|limit| *limit < us)
}

/// The fine histogram bucket of a value. The buckets' limits grow by √2 from `first_limit`.
fn fine_bucket(value: u64, first_limit: u64) -> usize {
    if value <= first_limit {
        return 0;
    }

    let doublings = (value as f64 / first_limit as f64).log2();
    let index = (2.0 * doublings).ceil() as usize;
    index.min(FINE_BUCKETS - 1)
}

/// The upper limit of a quantile, in microseconds: with 0.99, at least 99 % of the durations are at
/// most as long. `u64::MAX` if it is longer than all of [`LIMITS_US`], and `None` without any
/// duration.
pub fn quantile_us(buckets: &[u64; BUCKETS], quantile: f64) -> Option<u64> {
    let total: u64 = buckets.iter().sum();
    let rank = ((total as f64 * quantile).ceil() as u64).clamp(1, total.max(1));

    let mut cumulative = 0;
    let index = buckets.iter().position(|count| {
        cumulative += count;
        cumulative >= rank
    })?;
    Some(LIMITS_US.get(index).copied().unwrap_or(u64::MAX))
}

/// Checks a runner's report of counts: its session, its size, and the labels of each entry.
pub fn check_counts(session: &SessionId, counts: &[KindMinuteCounts]) -> Result<(), StoreError> {
    check_session(session)?;
    if counts.len() > REPORT_MAX {
        let got = counts.len();
        return Err(StoreError::Invalid(format!(
            "report of {got} counts: expected at most {REPORT_MAX}"
        )));
    }

    for KindMinuteCounts { kind, handler, .. } in counts {
        if kind != OTHERS {
            Name::new(kind).map_err(|error| StoreError::Invalid(error.to_string()))?;
        }

        let is_valid_hash = |hash: &str| {
            hash.len() <= HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_alphanumeric())
        };
        if !handler.splitn(2, '+').all(is_valid_hash) {
            return Err(StoreError::Invalid(format!(
                "invalid handler {handler:?}: expected one or two hashes of 12 hex digits"
            )));
        }
    }
    Ok(())
}

/// Whether a store keeps the counts of a minute. The clock of a runner may be a moment ahead after
/// a failover.
pub fn is_kept(minute: u64, current_minute: u64) -> bool {
    minute > current_minute.saturating_sub(MINUTES_KEPT) && minute <= current_minute + 1
}

/// The counts of one minute, as text. The first line has `session number` for the last report of
/// each session. Then follows a line for each kind and handler: see [`lines`].
/// lua/records/add_minute_counts.lua adds reports to the same text.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StoredMinuteCounts {
    last_report_numbers: Vec<(String, u64)>,
    kinds: Vec<KindMinuteCounts>,
}

impl StoredMinuteCounts {
    /// Parses the text of a minute. Skips malformed parts.
    pub fn read(minute: u64, text: &str) -> Self {
        let (reports, lines) = text.split_once('\n').unwrap_or_default();
        let words: Vec<&str> = reports.split(' ').collect();
        let parse_report = |pair: &[&str]| Some((pair[0].to_owned(), pair.get(1)?.parse().ok()?));
        Self {
            last_report_numbers: words.chunks(2).filter_map(parse_report).collect(),
            kinds: lines
                .lines()
                .filter_map(|line| parse_line(minute, line))
                .collect(),
        }
    }

    /// Adds a report, unless this or a later report of the session was already added. Returns
    /// whether it added the report.
    pub fn add<'a>(
        &mut self,
        (session, number): (&SessionId, u64),
        counts: impl Iterator<Item = &'a KindMinuteCounts>,
    ) -> bool {
        let is_repeat = self
            .last_report_numbers
            .iter()
            .any(|(name, last)| *name == *session.0 && *last >= number);
        if is_repeat {
            return false;
        }

        self.last_report_numbers
            .retain(|(name, _)| *name != *session.0);
        if self.last_report_numbers.len() < REPORTERS_MAX {
            self.last_report_numbers.push((session.to_string(), number));
        }

        for entry in counts {
            self.add_counts(entry);
        }
        true
    }

    /// Adds counts to the entry of their kind and handler, or to [`OTHERS`] if the minute is full.
    fn add_counts(&mut self, counts: &KindMinuteCounts) {
        let mut kind = counts.kind.as_str();
        let mut handler = counts.handler.as_str();
        let has_entry = self
            .kinds
            .iter()
            .any(|entry| entry.has_labels(kind, handler));
        if !has_entry && self.kinds.len() >= MINUTE_KINDS_MAX {
            kind = OTHERS;
            handler = "";
        }

        match self
            .kinds
            .iter_mut()
            .find(|sum| sum.has_labels(kind, handler))
        {
            Some(sum) => sum.add(counts),
            None => self.kinds.push(KindMinuteCounts {
                kind: kind.to_owned(),
                handler: handler.to_owned(),
                ..counts.clone()
            }),
        }
    }

    /// The stored form, which [`read`](Self::read) parses.
    pub fn text(&self) -> String {
        let reports: Vec<String> = self
            .last_report_numbers
            .iter()
            .map(|(session, number)| format!("{session} {number}"))
            .collect();
        format!("{}\n{}", reports.join(" "), lines(self.kinds.iter()))
    }

    /// The counts of each kind and handler.
    pub fn into_kinds(self) -> Vec<KindMinuteCounts> {
        self.kinds
    }
}

#[cfg(test)]
mod tests;
