//! Logs jobs that become dead letters. When many fail at once, the log has a few of them, then how
//! many more there are and why most of them failed.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{self, Job};
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, Outcome, capped};
use hourhand_store::{FindJobs, JobListQuery, Lane, ListedLease, SettleReply, Settlement};
use parking_lot::Mutex;

use crate::run::attempt_listener::AttemptListener;
use crate::run::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;

/// How many dead letters in a [`PERIOD`] get a line of their own.
const LINES_MAX: usize = 10;
/// The others of a period share one line.
const PERIOD: Duration = Duration::from_secs(10);
/// Longest part of a failure message in the log, in bytes.
const ERROR_BYTES_MAX: usize = 300;

#[derive(Default)]
pub(crate) struct ThrottledDeadLetterLogger(Mutex<DeadLetterLogPeriod>);

#[derive(Default)]
struct DeadLetterLogPeriod {
    /// When the period began.
    since: Option<Monotonic>,
    /// Lines in this period.
    lines: usize,
    /// Dead letters without a line, by kind and reason.
    unlogged: HashMap<(Name, FailureReason), UnloggedDeadLetters>,
}

struct UnloggedDeadLetters {
    jobs: u64,
    /// The message of the first one.
    error: String,
}

/// The summary line for the dead letters that got no line of their own.
#[derive(Debug, PartialEq, Eq)]
struct DeadLetterSummaryLogLine {
    jobs: u64,
    /// The commonest kind and reason, and how many have both.
    kind: Name,
    reason: FailureReason,
    alike: u64,
    error: String,
}

impl AttemptListener for ThrottledDeadLetterLogger {
    fn on_settled(
        &self,
        executor: &JobExecutor,
        settlements: &[Settlement],
        answers: &[SettleReply],
    ) {
        for (settlement, answer) in settlements.iter().zip(answers) {
            if let Outcome::Dead { reason, message } = &settlement.outcome
                && *answer == SettleReply::Done
                && let Some(job) = executor.in_flight.get(settlement.lease.token)
            {
                self.log_or_count(&job, *reason, message);
            }
        }
    }
}

impl ThrottledDeadLetterLogger {
    fn log_or_count(&self, claimed: &ActiveJob, reason: FailureReason, message: &str) {
        let job = &claimed.job;
        let gets_line = self
            .0
            .lock()
            .admit_line(&job.kind, reason, message, monotonic());
        if gets_line {
            log_dead_letter(job, claimed.attempt, reason, message, claimed.trace_id());
        }
    }

    /// Logs the summary line if the period has ended. Call it periodically.
    pub(crate) fn log_pending(&self) {
        let now = monotonic();
        let mut period = self.0.lock();
        if let Some(since) = period.since
            && now.saturating_duration_since(since) >= PERIOD
        {
            let summary = period.take_summary();
            drop(period);
            log_summary(summary);
        }
    }

    /// Logs the last summary line when the runner ends.
    pub(crate) fn log_last(&self) {
        let summary = self.0.lock().take_summary();
        log_summary(summary);
    }
}

impl DeadLetterLogPeriod {
    /// Whether a dead letter gets a line of its own. Otherwise counts it for the summary.
    fn admit_line(
        &mut self,
        kind: &Name,
        reason: FailureReason,
        message: &str,
        now: Monotonic,
    ) -> bool {
        self.since.get_or_insert(now);
        if self.lines < LINES_MAX {
            self.lines += 1;
            return true;
        }

        let entry = self.unlogged.entry((kind.clone(), reason));
        let group = entry.or_insert_with(|| UnloggedDeadLetters {
            jobs: 0,
            error: sanitize_message(reason, message),
        });
        group.jobs += 1;
        false
    }

    /// Ends the period, and summarizes its dead letters that got no line.
    fn take_summary(&mut self) -> Option<DeadLetterSummaryLogLine> {
        self.since = None;
        self.lines = 0;
        let groups = std::mem::take(&mut self.unlogged);

        let jobs = groups.values().map(|group| group.jobs).sum();
        let ((kind, reason), commonest) = groups.into_iter().max_by_key(|(_, group)| group.jobs)?;
        Some(DeadLetterSummaryLogLine {
            jobs,
            kind,
            reason,
            alike: commonest.jobs,
            error: commonest.error,
        })
    }
}

/// Logs the dead letters of a lost runner: up to `dead_count` of these leases, which were reclaimed
/// after `since_ms`.
pub(crate) async fn log_lost_jobs(
    store: &dyn FindJobs,
    leases: &[ListedLease],
    dead_count: u64,
    since_ms: u64,
) {
    let mut lines_left = usize::try_from(dead_count)
        .unwrap_or(usize::MAX)
        .min(LINES_MAX);
    let lanes: BTreeSet<&Lane> = leases.iter().map(|lease| &lease.lane).collect();

    for lane in lanes {
        if lines_left == 0 {
            return;
        }

        let query = JobListQuery {
            queue: Some(lane.queue.clone()),
            kind: Some(lane.kind.clone()),
            states: vec![job::JobState::Dead],
            since_ms: Some(since_ms),
            limit: lines_left,
            ..JobListQuery::default()
        };
        // If the call fails, the log has only the number of dead letters.
        let Ok(page) = store.list(&query).await else {
            continue;
        };

        for view in page.items {
            if let Some(error) = view.error
                && error.reason == FailureReason::Lost
            {
                log_dead_letter(&view.job, view.attempt, error.reason, &error.message, None);
                lines_left -= 1;
            }
        }
    }
}

fn log_dead_letter(
    job: &Job,
    attempt: u32,
    reason: FailureReason,
    message: &str,
    trace_id: Option<String>,
) {
    let error = sanitize_message(reason, message);
    // The id and the error are untrusted, and are quoted so that they can't pass for log fields.
    tracing::warn!(
        kind = %job.kind,
        queue = %job.queue,
        id = job.id.as_str(),
        attempt,
        %reason,
        error,
        trace_id,
        "a job became a dead letter"
    );
}

fn log_summary(summary: Option<DeadLetterSummaryLogLine>) {
    let Some(summary) = summary else {
        return;
    };

    tracing::warn!(
        jobs = summary.jobs,
        kind = %summary.kind,
        reason = %summary.reason,
        alike = summary.alike,
        error = summary.error,
        "more jobs became dead letters; this is the commonest reason"
    );
}

/// A message of a handler as one short line without control characters.
fn sanitize_message(reason: FailureReason, message: &str) -> String {
    if reason == FailureReason::Decode {
        // The message quotes the payload, which must never be logged.
        return "the payload is not what the handler expects: `hourhand job show` has the details"
            .to_owned();
    }
    let line = message.trim().replace(char::is_control, " ");
    capped(line, ERROR_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_dead_letters_gets_a_few_lines_and_a_summary() {
        let mut state = DeadLetterLogPeriod::default();
        let now = monotonic();
        let close: Name = "close".parse().unwrap();
        let notify: Name = "notify".parse().unwrap();

        let mut lines = 0;
        for n in 0..5_000 {
            let (kind, reason) = match n % 5 {
                0 => (&notify, FailureReason::Timeout),
                1 => (&close, FailureReason::Timeout),
                _ => (&close, FailureReason::Error),
            };
            lines += usize::from(state.admit_line(kind, reason, "bank\nis \u{1b}[2Jdown", now));
        }
        assert_eq!(lines, LINES_MAX);

        let summary = state.take_summary().expect("a line");
        assert_eq!((summary.jobs, summary.alike), (4_990, 2_994));
        assert_eq!(
            (summary.kind, summary.reason),
            (close.clone(), FailureReason::Error)
        );
        assert_eq!(summary.error, "bank is  [2Jdown");

        assert_eq!(state.take_summary(), None, "all are logged");
        assert!(
            state.admit_line(&close, FailureReason::Error, "", now),
            "a new period"
        );
    }

    #[test]
    fn a_message_is_one_line_of_bounded_length() {
        assert_eq!(
            sanitize_message(FailureReason::Error, "bad\r\nid\n"),
            "bad  id"
        );
        let quoted = "invalid type: integer `4111111111111111`, expected a string";
        assert!(
            !sanitize_message(FailureReason::Decode, quoted).contains("4111"),
            "no log has a payload"
        );
        assert!(
            sanitize_message(FailureReason::Error, &"é".repeat(5_000)).len() <= ERROR_BYTES_MAX
        );
    }
}
