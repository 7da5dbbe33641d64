//! Counts how often each rule of keys, limits, batches, ids, expiry, schedules, receipts and retention has decided
//! something in a run.

use std::collections::BTreeMap;

macro_rules! rules {
    ($($rule:ident)+) => {
        /// A rule that a run must reach.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum StoreRule { $($rule),+ }

        const RULES: &[StoreRule] = &[$(StoreRule::$rule),+];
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
    CancelWaitsForReceipt
    SettleWaitsForReceipt
    ReclaimWaitsForReceipt
    EndingJobFreesId
    RetentionInForceMovesDate
    DeadLetterKeepsLaterDate
}

#[derive(Debug, Clone, Default)]
pub(super) struct RuleCoverage(BTreeMap<StoreRule, u64>);

impl RuleCoverage {
    pub(super) fn add(&mut self, rule: StoreRule) {
        self.add_if(true, rule);
    }

    pub(super) fn add_if(&mut self, is_hit: bool, rule: StoreRule) {
        *self.0.entry(rule).or_default() += u64::from(is_hit);
    }

    /// Each rule with its hits in all these models.
    pub(super) fn sum(all: &[&Self]) -> Vec<(StoreRule, u64)> {
        let total = |rule| all.iter().filter_map(|coverage| coverage.0.get(rule)).sum();

        RULES.iter().map(|rule| (*rule, total(rule))).collect()
    }
}
