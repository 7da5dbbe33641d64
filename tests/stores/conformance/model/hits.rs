//! Counts how often each rule of keys, limits, batches, ids, expiry and schedules has decided something in a run.

use std::collections::BTreeMap;

macro_rules! rules {
    ($($rule:ident)+) => {
        /// A rule that a run must reach.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Rule { $($rule),+ }

        const RULES: &[Rule] = &[$(Rule::$rule),+];
    };
}

rules! {
    OrderingKeyBlocks
    StartedJobKeepsKey
    DeadLetterKeepsKey
    RetentionSparesDeadLetter
    KeyIsFull
    KeyRateIsUsedUp
    KindIsFull
    KindRateIsUsedUp
    RateIsCut
    StartIsRefunded
    ExpiredJobUsesNoLimit
    LanesAreMerged
    KeyIsGiven
    NoKeyIsGiven
    OnlyJobWithKeyIsRequeued
    BatchBlocks
    BatchEnds
    BatchEndsForSeveral
    BatchIsGivenUp
    BatchBeginsAgain
    BatchIsDeleted
    BatchIsInUse
    StartFreesId
    EndFreesId
    AtLatestLimitsDelay
    AtLatestSparesStartedJob
    DebounceCrossesLanes
    DebounceMeetsPrefetchedJob
    DebounceMovesExpiry
    PastDueTimeIsKept
    AtLatestLimitsFirstEnqueue
    DueJobKeepsPlace
    RunIsNoStart
    ExpiryFreesId
    FailedJobFreesId
    OtherKindConflicts
    JobFollowsEarlierJob
    ClaimPostponesLaterJob
    CancelReachesEarlierJob
    ChildTakesId
    ReplaceKeepsKey
    ReplaceKeepsBatch
    RescheduleSetsDeadline
    RescheduleMeetsDeadline
    RescheduleJoinsBatch
    RequeueRejoinsBatch
    JobWithKeyIsEdited
    SlotIsAdded
    SlotIsWithdrawn
    StartedSlotStays
    PrefetchedSlotIsRecalled
    ScheduleIsStale
}

#[derive(Debug, Clone, Default)]
pub(super) struct Hits(BTreeMap<Rule, u64>);

impl Hits {
    pub(super) fn add(&mut self, rule: Rule) {
        self.add_if(true, rule);
    }

    pub(super) fn add_if(&mut self, is_hit: bool, rule: Rule) {
        *self.0.entry(rule).or_default() += u64::from(is_hit);
    }

    /// Each rule with its hits in all these models.
    pub(super) fn sum(all: &[&Self]) -> Vec<(Rule, u64)> {
        RULES
            .iter()
            .map(|rule| (*rule, all.iter().filter_map(|hits| hits.0.get(rule)).sum()))
            .collect()
    }
}
