//! What this release added to the promised types and functions of the library. Like `6014989/library`, whose macros it uses, it only
//! has to compile.
//!
//! **If it doesn't compile, change the library and not this file.** A new field or variant breaks programs. Add a method or a new
//! type instead.

#![allow(
    clippy::type_complexity,
    clippy::let_unit_value,
    reason = "types are written out to check them"
)]

use std::convert::identity;
use std::fmt::Debug;

use hourhand::effects::StateEffects;
use hourhand::job::facts::{
    self, HIDDEN_BYTES_MAX, MetaKeyAccess, MetaValueType, OperationsKeepingMetaKey, RESERVED_KEYS,
    ReservedMetaKeyDefinition, ReservedMetadata,
};
use hourhand::job::notes::{CompletionNote, MAY_HAVE_RUN_NOTE};
use hourhand::job::{ConcurrencyKey, DueTime, IdReservation, Job, NewJob};
use hourhand::names::Name;
use hourhand::outcome::FailureReason;
use hourhand::queue::{HandlerStateStore, KindMinuteCounts, Store, StoreError};

/// Stands for a value of exactly this type.
fn any<T>() -> T {
    unreachable!("this program is compiled, and never run")
}

/// Lets a future compile only if it can move to another thread.
fn spawnable(_: impl Future + Send) {}

// The module `job`. `client`, `names` and `outcome` have only new names.

functions! {
    NewJob::with_event_id(NewJob, &str) -> NewJob;
    NewJob::with_only_key(NewJob, ConcurrencyKey<'_>) -> Result<NewJob, String>;
    NewJob::facts(&NewJob) -> ReservedMetadata<'_>;
    Job::facts(&Job) -> ReservedMetadata<'_>;
}

// The module `job::facts`.

enums! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum MetaKeyAccess { Anyone, Hourhand, Hidden }

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum MetaValueType {
        Key, Batch, Delay, Deadline, IdUntil, Milliseconds, Microseconds, Count, Instant, JobId, EventName, EventId, OutboxRow,
        Records, Json, Text,
    }
}

structs! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct OperationsKeepingMetaKey { changes: bool, replace: bool, inheritance: bool }

    #[derive(Debug, Clone, Copy)]
    struct ReservedMetaKeyDefinition {
        key: &'static str, value_type: MetaValueType, access: MetaKeyAccess, kept_by: OperationsKeepingMetaKey,
    }
}

functions! {
    MetaValueType::check(MetaValueType, &str) -> Result<(), String>;
    ReservedMetadata::new(&[(String, String)]) -> ReservedMetadata<'_>;
    ReservedMetadata::after_batch(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::at_latest_ms(ReservedMetadata<'_>) -> Option<u64>;
    ReservedMetadata::batch(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::caller(ReservedMetadata<'_>) -> Option<String>;
    ReservedMetadata::completed_us(ReservedMetadata<'_>) -> Option<u64>;
    ReservedMetadata::deadline(ReservedMetadata<'_>) -> Option<DueTime>;
    ReservedMetadata::depth(ReservedMetadata<'_>) -> Option<u32>;
    ReservedMetadata::event_id(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::event_name(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::event_run_id(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::expires_in_ms(ReservedMetadata<'_>) -> Option<u64>;
    ReservedMetadata::first_step_us(ReservedMetadata<'_>) -> Option<u64>;
    ReservedMetadata::generated_id_prefix(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::has_caller(ReservedMetadata<'_>) -> bool;
    ReservedMetadata::id_until(ReservedMetadata<'_>) -> Option<IdReservation>;
    ReservedMetadata::inbox_key(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::is_awaited(ReservedMetadata<'_>) -> bool;
    ReservedMetadata::is_result_dropped(ReservedMetadata<'_>, u64) -> bool;
    ReservedMetadata::maybe_completed_us(ReservedMetadata<'_>) -> Option<u64>;
    ReservedMetadata::overlap(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::parent(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::receipt(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::request_hashes(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::schedule(ReservedMetadata<'_>) -> Option<Name>;
    ReservedMetadata::scheduled_for(ReservedMetadata<'_>) -> Option<&str>;
    ReservedMetadata::warning_count(ReservedMetadata<'_>) -> Option<u64>;
}

const _: fn(ReservedMetadata<'_>) -> Vec<u64> = |metadata| metadata.follows().collect();
const _: fn() -> Vec<ReservedMetaKeyDefinition> = || RESERVED_KEYS.to_vec();
const _: usize = HIDDEN_BYTES_MAX;
const _: [&str; 3] = [
    facts::META_EVENT_ID,
    facts::META_INBOX,
    facts::META_WARNINGS,
];

// The module `job::notes`.

const _: fn(CompletionNote<'_>) = |note| {
    let CompletionNote {
        dropped_result_reason,
        warnings,
    } = note;
    let _: Option<&str> = dropped_result_reason;
    let _: u64 = warnings;
};

implement!(Debug, Clone, Copy, Default, PartialEq, Eq: CompletionNote<'static>);

functions! {
    CompletionNote::decode(&str) -> CompletionNote<'_>;
    CompletionNote::encode(CompletionNote<'_>) -> Option<String>;
    CompletionNote::message(CompletionNote<'_>) -> String;
}

const _: &str = MAY_HAVE_RUN_NOTE;

// The calls of `queue`. own_store.rs has the methods that a store implements.

functions! {
    HandlerStateStore::change_state(&dyn Store, &StateEffects).await -> Result<bool, StoreError>;
    KindMinuteCounts::completed(&KindMinuteCounts) -> u64;
    KindMinuteCounts::dead(&KindMinuteCounts) -> u64;
    KindMinuteCounts::expired(&KindMinuteCounts) -> u64;
    KindMinuteCounts::expired_after_failure(&KindMinuteCounts) -> u64;
    KindMinuteCounts::failed_with(&KindMinuteCounts, FailureReason) -> u64;
    KindMinuteCounts::count_expired(&mut KindMinuteCounts, bool) -> ();
    KindMinuteCounts::count_reason(&mut KindMinuteCounts, FailureReason) -> ();
}
