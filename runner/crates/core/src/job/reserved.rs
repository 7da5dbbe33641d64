//! The former names of items in [`facts`](super::facts).

pub use super::facts::{
    META_AFTER_BATCH, META_AT_LATEST, META_BATCH, META_BATCHES, META_DEADLINE, META_DEPTH,
    META_EDITED_FROM, META_EVENT, META_EXPIRES, META_ID_UNTIL, META_LIMIT_KEY, META_ORDERING_KEY,
    META_OUTBOX_ROW, META_OVERLAP, META_PARENT, META_RECEIPT, META_SCHEDULE, META_SCHEDULED_FOR,
    META_TO, PREFIX, accept_given, check_given, set, value,
};

/// The keys of all facts that show.
pub fn keys() -> impl Iterator<Item = &'static str> {
    let keys = super::facts::RESERVED_KEYS.iter().map(|fact| fact.key);
    keys.filter(|key| !super::facts::is_hidden(key))
}
