//! New dead letters, summed up by kind.

use std::collections::{BTreeMap, HashMap, HashSet};

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::JobState;
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::FailureReason;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_store::{FindJobs, JobListQuery, NamespaceCounts, StoreError};
use hourhand_util::phrases::human_duration;
use hourhand_util::units::count_with_noun;

use super::finding::{Absence, AlertCheck, Finding, Measure};
use super::message::AlertMessage;
use super::publisher::AlertPublisher;
use super::rules::TEN_MINUTES;
use super::tracker::AlertTracker;
use crate::verdict::failures::dead_letters_problem;

/// A dead letter is stored at most so long after its last attempt has ended, if the store works.
const STORED_WITHIN_MS: u64 = 5_000;
/// How many pages one poll reads at most. Each has up to 1,000 dead letters, or little more than
/// 4 MiB of payload.
const PAGES_MAX: usize = 10;
/// How many kinds get a message after one poll. The others get theirs after the next polls.
const KINDS_MAX: usize = 10;

pub(super) struct DeadLetterCounter {
    /// Dead letters from before this time are not reported.
    began: Monotonic,
    /// All dead letters before this time of the store's clock are counted; `None` before the first poll.
    since_ms: Option<u64>,
    /// How many attempts had failed at the last poll, in each queue with dead letters. A new dead
    /// letter changes these numbers.
    failed_totals: HashMap<Name, u64>,
    /// The id and end time of each dead letter in the last read, which the next read overlaps.
    already_read: HashSet<(JobId, u64)>,
    kinds: BTreeMap<Name, UnreportedDeadLetters>,
    /// All that it has counted, reported or not.
    total: u64,
}

/// The dead letters of a kind that were not reported yet.
#[derive(Default)]
struct UnreportedDeadLetters {
    reasons: HashMap<FailureReason, u64>,
    /// There were more than could be read.
    is_partial: bool,
}

impl DeadLetterCounter {
    pub(super) fn new(began: Monotonic) -> Self {
        Self {
            began,
            since_ms: None,
            failed_totals: HashMap::new(),
            already_read: HashSet::new(),
            kinds: BTreeMap::new(),
            total: 0,
        }
    }

    /// Reads the new dead letters, if the counts show that there may be any.
    pub(super) async fn poll(
        &mut self,
        store: &dyn FindJobs,
        counts: &NamespaceCounts,
    ) -> Result<(), StoreError> {
        let uptime = monotonic().saturating_duration_since(self.began);
        let began_ms = counts.now_ms.saturating_sub(uptime.as_millis() as u64);
        let since_ms = self.since_ms.unwrap_or(began_ms);

        let with_dead = counts.queues.iter().filter(|queue| queue.dead > 0);
        let failed_totals: HashMap<_, _> = with_dead
            .map(|queue| (queue.queue.clone(), queue.failed_total))
            .collect();
        if failed_totals != self.failed_totals {
            self.read_since(store, since_ms).await?;
            self.failed_totals = failed_totals;
        }

        let all_stored_until_ms = counts.now_ms.saturating_sub(STORED_WITHIN_MS);
        self.since_ms = Some(since_ms.max(all_stored_until_ms));
        Ok(())
    }

    /// Reads the dead letters since then, and adds those that were not read before.
    async fn read_since(&mut self, store: &dyn FindJobs, since_ms: u64) -> Result<(), StoreError> {
        let mut read = HashSet::new();
        let mut new = Vec::new();
        let mut query = JobListQuery {
            states: vec![JobState::Dead],
            since_ms: Some(since_ms),
            limit: 1_000,
            ..JobListQuery::default()
        };

        for _ in 0..PAGES_MAX {
            let page = store.list(&query).await?;
            for view in page.items {
                let key = (view.job.id, view.ended_us.unwrap_or_default());
                if let Some(error) = view.error
                    && !self.already_read.contains(&key)
                {
                    new.push((view.job.kind, error.reason));
                }
                read.insert(key);
            }

            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
        }

        self.already_read = read;
        let is_partial = query.cursor.is_some();
        for (kind, reason) in new {
            self.count_dead_letter(kind, reason, is_partial);
        }
        Ok(())
    }

    pub(super) fn count_dead_letter(
        &mut self,
        kind: Name,
        reason: FailureReason,
        is_partial: bool,
    ) {
        self.total += 1;
        let unreported = self.kinds.entry(kind).or_default();
        *unreported.reasons.entry(reason).or_default() += 1;
        unreported.is_partial |= is_partial;
    }

    /// Takes the counts of the kinds that may have a message now.
    pub(super) fn take_check(
        &mut self,
        tracker: &AlertTracker,
        now: Monotonic,
        publisher: &AlertPublisher<'_>,
    ) -> DeadLetterCheck {
        let is_due = |kind: &Name, _: &mut UnreportedDeadLetters| {
            tracker.may_repeat(&publisher.alert_key(&alert_name(kind)), now)
        };
        let due = self.kinds.extract_if(.., is_due).take(KINDS_MAX);
        let messages = due
            .filter_map(|(kind, new)| new.message(kind, publisher))
            .collect();

        DeadLetterCheck {
            messages,
            total: self.total,
            waiting_kinds: self.kinds.keys().cloned().collect(),
        }
    }
}

fn alert_name(kind: &Name) -> String {
    format!("dead/{kind}")
}

impl UnreportedDeadLetters {
    fn message(&self, kind: Name, publisher: &AlertPublisher<'_>) -> Option<AlertMessage> {
        let reasons = self.reasons.iter();
        let (&reason, _) = reasons.max_by_key(|(reason, count)| (**count, reason.as_str()))?;
        let count = self.reasons.values().sum();

        let at_least = if self.is_partial { "at least " } else { "" };
        let letters = count_with_noun(count, "new dead letter");
        let text = format!("{at_least}{letters} of kind {kind}; the commonest reason: {reason}");
        let message = publisher
            .message(AlertCategory::DeadLetters, &alert_name(&kind), text)
            .with_problem(&dead_letters_problem(kind.as_str(), count));

        Some(AlertMessage {
            kind: Some(kind),
            dead: Some(count),
            reason: Some(reason),
            ..message
        })
    }
}

pub(super) struct DeadLetterCheck {
    messages: Vec<AlertMessage>,
    total: u64,
    /// The kinds whose new dead letters are reported later.
    waiting_kinds: HashSet<Name>,
}

impl AlertCheck for DeadLetterCheck {
    const CATEGORIES: &'static [AlertCategory] = &[AlertCategory::DeadLetters];

    fn findings(&self) -> Vec<Finding> {
        let finding = |message: &AlertMessage| Finding {
            count: self.total,
            ..Finding::new(message.clone(), Measure::Presence)
        };
        self.messages.iter().map(finding).collect()
    }

    fn absence(&self, message: &AlertMessage) -> Absence {
        match &message.kind {
            Some(kind) if self.waiting_kinds.contains(kind) => Absence::Unknown,
            _ => Absence::Gone,
        }
    }

    fn ending(&self, message: &AlertMessage, _is_shared: bool) -> String {
        let kind = message.kind.as_ref().map_or("", Name::as_str);
        format!(
            "no new dead letters of kind {kind} for {}",
            human_duration(TEN_MINUTES)
        )
    }
}
