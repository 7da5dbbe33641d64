//! Prepares a job for its first send, so that a repeat can be recognised.
//!
//! Every job gets an id, and the store answers `kept` to a repeat. The store's own token for repeats lives for seconds,
//! an outage for hours. Jobs with `replace`, `reschedule` or `reject` would meet themselves. They also get a
//! unique mark in their source, by which `deliver` finds them.

use hourhand_core::job::{NewJob, OnConflict};
use hourhand_core::outcome::capped;
use hourhand_store::StoreError;
use hourhand_store::checks::{random_text, unique_id};

/// Start of the ids made here. When room is short, stores forget such ids before chosen ones: see lua/includes/ids.lua
/// and runner/crates/sqlite/src/tables/finish.rs.
const ID_PREFIX: &str = "spool-";
/// The start of the unique mark in a job's source.
const MARK_PREFIX: &str = " spool:";
const MARK_RANDOM_CHARS: usize = 16;
const SOURCE_BYTES_MAX: usize = 256;

/// The jobs, each with an id, and with a mark where it needs one.
pub(super) fn with_ids(jobs: &[NewJob]) -> Result<Vec<NewJob>, StoreError> {
    jobs.iter().cloned().map(add_id_or_mark).collect()
}

fn add_id_or_mark(mut job: NewJob) -> Result<NewJob, StoreError> {
    if job.id.is_none() {
        job.id = Some(unique_id(ID_PREFIX)?);
        // No other job has this id.
        job.on_conflict = OnConflict::Keep;
    }

    if !job.on_conflict.drops_repeats() {
        let mark = format!("{MARK_PREFIX}{}", random_text(MARK_RANDOM_CHARS)?);
        let source = std::mem::take(&mut job.source);
        job.source = capped(source, SOURCE_BYTES_MAX - mark.len()) + &mark;
    }
    Ok(job)
}
