//! Reserved metadata: the *facts* that Hourhand keeps with a job, each under a key `hourhand.*`.
//!
//! Metadata stays with a job in both stores, the spool, shards and copies.
//! [`RESERVED_KEYS`] lists all facts, and [`ReservedMetadata`] reads them. `make reference` writes
//! lua/includes/facts.lua from the list.

mod check;
mod job_methods;
mod keys;
mod read;

pub use self::check::{accept_given, check_given};
pub(super) use self::check::{check_size, check_time_keys, ensure_valid};
pub use self::job_methods::{MAY_HAVE_WORKED, awaited, set_awaited, set_made_ids, set_request};
pub use self::keys::*;
pub use self::read::ReservedMetadata;

/// The room for hidden facts beyond [`META_BYTES_MAX`](super::META_BYTES_MAX) in a new job, in
/// bytes. The stores add theirs without a limit.
pub const HIDDEN_BYTES_MAX: usize = 1 << 10;

/// All reserved metadata keys.
#[rustfmt::skip]
pub const RESERVED_KEYS: [ReservedMetaKeyDefinition; 31] = [
    define(META_ORDERING_KEY, MetaValueType::Key, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::ALL),
    define(META_LIMIT_KEY, MetaValueType::Key, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_BATCH, MetaValueType::Batch, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::ALL),
    define(META_AFTER_BATCH, MetaValueType::Batch, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_EXPIRES, MetaValueType::Delay, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_DEADLINE, MetaValueType::Deadline, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_ID_UNTIL, MetaValueType::IdUntil, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_AT_LATEST, MetaValueType::Milliseconds, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_DEPTH, MetaValueType::Count, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES),
    define(META_SCHEDULED_FOR, MetaValueType::Instant, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_TO, MetaValueType::JobId, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_EVENT, MetaValueType::EventName, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_EVENT_ID, MetaValueType::EventId, MetaKeyAccess::Anyone, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_SCHEDULE, MetaValueType::Text, MetaKeyAccess::Hourhand, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_OVERLAP, MetaValueType::Text, MetaKeyAccess::Hourhand, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_PARENT, MetaValueType::Text, MetaKeyAccess::Hourhand, OperationsKeepingMetaKey::CHANGES),
    define(META_RECEIPT, MetaValueType::Text, MetaKeyAccess::Hourhand, OperationsKeepingMetaKey::CHANGES),
    define(META_OUTBOX_ROW, MetaValueType::OutboxRow, MetaKeyAccess::Hourhand, OperationsKeepingMetaKey::CHANGES),
    define(META_EDITED_FROM, MetaValueType::Text, MetaKeyAccess::Hourhand, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_BATCHES, MetaValueType::Text, MetaKeyAccess::Hourhand, OperationsKeepingMetaKey::CHANGES_AND_INHERITANCE),
    define(META_AWAITED, MetaValueType::Text, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
    define(META_REQUEST, MetaValueType::Text, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
    define(META_COMPLETED, MetaValueType::Microseconds, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
    define(META_UNSURE, MetaValueType::Microseconds, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
    define(META_FOLLOWS, MetaValueType::Records, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES_AND_REPLACE),
    define(META_SUPERSEDES, MetaValueType::Text, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES_AND_REPLACE),
    define(META_MADE_ID, MetaValueType::Text, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
    define(META_STEPPED, MetaValueType::Microseconds, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
    define(META_INBOX, MetaValueType::Text, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES_AND_REPLACE),
    define(META_CONFLICT, MetaValueType::Text, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
    define(META_CALLER, MetaValueType::Json, MetaKeyAccess::Hidden, OperationsKeepingMetaKey::CHANGES),
];

/// The definition of a reserved metadata key.
#[derive(Debug, Clone, Copy)]
pub struct ReservedMetaKeyDefinition {
    /// Its key in the metadata.
    pub key: &'static str,
    /// The type of its value.
    pub value_type: MetaValueType,
    /// Who may set the key, and whether users see it.
    pub access: MetaKeyAccess,
    /// The operations that preserve the key.
    pub kept_by: OperationsKeepingMetaKey,
}

const fn define(
    key: &'static str,
    value_type: MetaValueType,
    access: MetaKeyAccess,
    kept_by: OperationsKeepingMetaKey,
) -> ReservedMetaKeyDefinition {
    ReservedMetaKeyDefinition {
        key,
        value_type,
        access,
        kept_by,
    }
}

/// The type of a fact's value, which is stored as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetaValueType {
    /// The text of an ordering key or a limit key.
    Key,
    /// The name of a batch.
    Batch,
    /// Milliseconds, at most 100 years.
    Delay,
    /// A [`Delay`](Self::Delay), or `@` and milliseconds since 1970.
    Deadline,
    /// An [`IdReservation`](super::IdReservation).
    IdUntil,
    /// A duration.
    Milliseconds,
    /// A time since 1970.
    Microseconds,
    /// A whole number.
    Count,
    /// A time in RFC 3339.
    Instant,
    /// The id of a job.
    JobId,
    /// The name of an event.
    EventName,
    /// The sender's id for an event.
    EventId,
    /// An [`OutboxRowId`](crate::outbox::OutboxRowId).
    OutboxRow,
    /// Numbers of records, separated by spaces.
    Records,
    /// JSON.
    Json,
    /// Any text.
    Text,
}

/// Who may set a reserved metadata key, and whether users see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetaKeyAccess {
    /// Programs and handlers set it and see it.
    Anyone,
    /// Hourhand sets it. Handlers, the commands and the API show it.
    Hourhand,
    /// Hourhand sets it, and nothing shows it. It is dropped from the metadata that a program gives
    /// to a new job.
    Hidden,
}

/// Which further operations on a job preserve a reserved metadata key. A retry, an edit, a
/// reschedule, a cancel, a requeue, and a copy into another store always do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperationsKeepingMetaKey {
    /// An enqueue with `replace` that lacks the fact, while the job has not started.
    pub replace: bool,
    /// A handler that gives its own metadata to a new job.
    pub inheritance: bool,
}

impl OperationsKeepingMetaKey {
    const CHANGES: Self = Self {
        replace: false,
        inheritance: false,
    };
    const CHANGES_AND_REPLACE: Self = Self {
        replace: true,
        ..Self::CHANGES
    };
    const CHANGES_AND_INHERITANCE: Self = Self {
        inheritance: true,
        ..Self::CHANGES
    };
    const ALL: Self = Self {
        replace: true,
        ..Self::CHANGES_AND_INHERITANCE
    };
}

/// The definition of this key, if it is reserved.
pub fn find_reserved_key(key: &str) -> Option<&'static ReservedMetaKeyDefinition> {
    if !key.starts_with(PREFIX) {
        return None;
    }
    RESERVED_KEYS
        .iter()
        .find(|definition| definition.key == key)
}

/// Whether a metadata key is reserved and hidden from users.
pub fn is_hidden(key: &str) -> bool {
    find_reserved_key(key).is_some_and(|definition| definition.access == MetaKeyAccess::Hidden)
}

/// The bytes of the metadata that count towards [`META_BYTES_MAX`](super::META_BYTES_MAX).
pub fn visible_bytes(meta: &[(String, String)]) -> usize {
    meta.iter()
        .filter(|(key, _)| !is_hidden(key))
        .map(|(key, value)| key.len() + value.len())
        .sum()
}

/// The value of a metadata key; the first if there are several.
pub fn value<'a>(meta: &'a [(String, String)], name: &str) -> Option<&'a str> {
    meta.iter()
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.as_str())
}

/// Replaces all values of a metadata key with one pair at the end.
pub fn set(meta: &mut Vec<(String, String)>, name: &str, value: String) {
    meta.retain(|(key, _)| key != name);
    meta.push((name.to_owned(), value));
}
