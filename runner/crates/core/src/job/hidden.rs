//! The former names of items in [`facts`](super::facts) and [`notes`](super::notes).

pub use super::facts::{
    MAY_HAVE_WORKED, META_CALLER, META_COMPLETED, META_FOLLOWS, META_OUTBOX_AFTER, META_STEPPED,
    META_SUMMARY, META_UNKEPT, META_UNSURE, awaited, has_life, is_hidden, set_awaited,
    set_made_ids, set_request,
};
pub use super::notes::{WARNINGS_NOTE, warnings_note};
