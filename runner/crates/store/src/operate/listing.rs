//! Lists of jobs, in the same order in every store.
//!
//! First come waiting jobs, by due time over all lanes; then running jobs; then finished jobs, the
//! newest first over all queues. A job moves in this order too, so one that moves during a listing
//! may come twice, but is never missed.

use std::fmt::Display;

use hourhand_core::job::{BLOCKED, JobState, JobView};
use hourhand_core::names::Name;
use hourhand_core::spelled;

use crate::{StoreError, served_kind};

/// The jobs that a list should show.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobListQuery {
    /// Only jobs of this queue.
    pub queue: Option<Name>,
    /// Only jobs of this kind.
    pub kind: Option<Name>,
    /// Only jobs in these states; empty for all.
    pub states: Vec<JobState>,
    /// Filters ready jobs: `true` for blocked ones only, `false` for unblocked ones only.
    pub blocked: Option<bool>,
    /// Only jobs whose last failure has this text in its reason or message. The empty text asks for
    /// any failure. Stores answer that much faster, because they skip the waiting jobs that have
    /// used no attempt.
    pub error: Option<String>,
    /// Only jobs that were enqueued (or have ended, if they are finished) at this time or later, in
    /// milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Most items of the page, 1 to 1,000.
    pub limit: usize,
    /// The cursor of the previous page.
    pub cursor: Option<String>,
}

impl JobListQuery {
    /// Restricts the query to these state names. `blocked` is accepted as a state of its own.
    ///
    /// # Errors
    /// If a word is not the name of a state.
    pub fn in_states<'a>(
        mut self,
        words: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, String> {
        let mut wants_ready = false;
        let mut wants_blocked = false;

        for word in words {
            let is_blocked = word.eq_ignore_ascii_case(BLOCKED);
            let state = if is_blocked {
                JobState::Ready
            } else {
                word.parse::<JobState>()
                    .map_err(|error| error.replace("ready, running", "ready, blocked, running"))?
            };

            wants_blocked |= is_blocked;
            wants_ready |= state == JobState::Ready && !is_blocked;
            if !self.states.contains(&state) {
                self.states.push(state);
            }
        }

        self.blocked = (wants_ready != wants_blocked).then_some(wants_blocked);
        Ok(self)
    }
}

/// One page of a list. Every step is bounded, so a page may have fewer items than asked for, or
/// none, and still a cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// The items.
    pub items: Vec<T>,
    /// The cursor of the next page; `None` at the end.
    pub cursor: Option<String>,
}

impl<T> Page<T> {
    /// The items of all pages. `read` gets the cursor of each page.
    ///
    /// # Errors
    /// The first error of `read`.
    pub async fn all<E, F>(mut read: impl FnMut(Option<String>) -> F) -> Result<Vec<T>, E>
    where
        F: Future<Output = Result<Self, E>>,
    {
        let Self {
            mut items,
            mut cursor,
        } = read(None).await?;
        while cursor.is_some() {
            let page = read(cursor).await?;
            items.extend(page.items);
            cursor = page.cursor;
        }
        Ok(items)
    }
}

/// How many index entries a page scans when the filter needs each job's record.
pub(crate) const FILTERED_SCAN_ENTRIES: usize = 1_000;
/// How many entries a page scans if untried jobs are [skipped](skips_untried). Each entry stands
/// for hundreds of skipped ones.
const TRIED_SCAN_ENTRIES: usize = 100;
/// Most items of a page.
const LIMIT_MAX: usize = 1_000;
/// Bytes of payload after which a page ends.
pub const PAGE_BYTES: usize = 4 << 20;

spelled! {
    /// The parts of a listing, in order, each with its letter in a cursor.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum ListingPhase {
        Waiting = "w",
        Running = "r",
        Finished = "f",
    }
}

impl ListingPhase {
    fn next(self) -> Option<Self> {
        match self {
            Self::Waiting => Some(Self::Running),
            Self::Running => Some(Self::Finished),
            Self::Finished => None,
        }
    }
}

/// Where a page begins: a phase, and the position of the last entry of the page before, if it was
/// in this phase.
type PageStart<T> = (ListingPhase, Option<(u64, T)>);

/// Where a page begins. `None` if the list ends here.
///
/// A cursor is `<phase>:<number>:<rest>`. It holds a sort key, not an offset, so concurrent inserts
/// and deletes never make a list skip an unchanged job. `read` parses the store-specific `<rest>`.
pub fn begin<T>(
    query: &JobListQuery,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<PageStart<T>>, StoreError> {
    check_limit(query.limit)?;

    let (phase, after) = match &query.cursor {
        Some(cursor) => parse_cursor(cursor, read).ok_or_else(|| invalid_cursor(cursor))?,
        None => (ListingPhase::Waiting, None),
    };
    if phase_matches(phase, query) {
        return Ok(Some((phase, after)));
    }
    Ok(next_matching_phase(phase, query).map(|next| (next, None)))
}

pub(super) fn check_limit(limit: usize) -> Result<(), StoreError> {
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(StoreError::Invalid(format!(
            "limit of {limit}: expected 1 to {LIMIT_MAX}"
        )));
    }
    Ok(())
}

fn parse_cursor<T>(cursor: &str, parse_rest: impl Fn(&str) -> Option<T>) -> Option<PageStart<T>> {
    let (letter, position) = cursor.split_once(':')?;
    let (number, rest) = position.split_once(':')?;
    let phase = ListingPhase::ALL
        .into_iter()
        .find(|phase| phase.as_str() == letter)?;
    if number.is_empty() {
        return Some((phase, None));
    }

    let last_entry = (exact_number(number)?, parse_rest(rest)?);
    Some((phase, Some(last_entry)))
}

/// The cursor of the next page: after `last` in the same phase, or at the next phase. `None` at the
/// end.
pub fn cursor_behind<T: Display>(
    phase: ListingPhase,
    last: Option<(u64, T)>,
    query: &JobListQuery,
) -> Option<String> {
    match last {
        Some((number, rest)) => Some(format!("{phase}:{number}:{rest}")),
        None => next_matching_phase(phase, query).map(|next| format!("{next}::")),
    }
}

/// The phase and the timestamp in a cursor, in milliseconds since 1970. That is the due time of a
/// waiting job, or the end of a finished one.
pub fn reached(cursor: &str) -> Option<(ListingPhase, u64)> {
    let mut parts = cursor.split(':');
    let letter = parts.next()?;
    let phase = [ListingPhase::Waiting, ListingPhase::Finished]
        .into_iter()
        .find(|phase| phase.as_str() == letter)?;
    Some((phase, exact_number(parts.next()?)?))
}

/// Parses a number below 2^53, which every store holds exactly.
pub fn exact_number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number| *number < 1 << 53)
}

/// The error for a cursor that no page has returned.
pub fn invalid_cursor(cursor: &str) -> StoreError {
    StoreError::Invalid(format!(
        "invalid cursor {cursor:?}: expected the one of the previous page"
    ))
}

fn next_matching_phase(phase: ListingPhase, query: &JobListQuery) -> Option<ListingPhase> {
    let next = phase.next()?;
    if phase_matches(next, query) {
        Some(next)
    } else {
        next_matching_phase(next, query)
    }
}

fn phase_matches(phase: ListingPhase, query: &JobListQuery) -> bool {
    let phase_states: &[JobState] = match phase {
        ListingPhase::Waiting => &[JobState::Scheduled, JobState::Ready],
        // A prefetched job has a lease and is scheduled.
        ListingPhase::Running => &[JobState::Running, JobState::Scheduled],
        ListingPhase::Finished => &[JobState::Completed, JobState::Cancelled, JobState::Dead],
    };
    query.states.is_empty()
        || query
            .states
            .iter()
            .any(|state| phase_states.contains(state))
}

/// Whether a job passes all filters of the query.
pub fn wanted(view: &JobView, query: &JobListQuery) -> bool {
    let timestamp_ms = match view.ended_us {
        Some(ended_us) if view.state.is_finished() => ended_us / 1_000,
        _ => view.job.enqueued_ms,
    };
    let time_matches = query
        .since_ms
        .is_none_or(|since_ms| timestamp_ms >= since_ms);

    let error_matches = match (&query.error, &view.error) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(text), Some(error)) => {
            error.message.contains(text) || error.reason.as_str().contains(text)
        }
    };

    let state_matches = query.states.is_empty() || query.states.contains(&view.state);
    let blocked_matches = match query.blocked {
        Some(wanted) if view.state == JobState::Ready => wanted == view.blocked.is_some(),
        _ => true,
    };

    time_matches
        && error_matches
        && state_matches
        && blocked_matches
        && lane_wanted(&view.job.queue, &view.job.kind, query)
}

/// Whether a lane passes the query's filters for queue and kind.
pub fn lane_wanted(queue: &Name, kind: &Name, query: &JobListQuery) -> bool {
    query.queue.as_ref().is_none_or(|wanted| wanted == queue)
        && query
            .kind
            .as_ref()
            .is_none_or(|wanted| *wanted == *served_kind(kind))
}

/// Whether a store skips waiting jobs that have used no attempt. Its index has the attempts, so it
/// reads no record for that. It still takes one in some hundred entries as a milestone: so a step
/// stays bounded, and its cursor moves on.
pub fn skips_untried(query: &JobListQuery) -> bool {
    query.error.as_deref() == Some("")
}

/// How many index entries a page scans: the query's limit, or more if the filter needs each job's
/// record.
pub fn entries_of(phase: ListingPhase, query: &JobListQuery) -> usize {
    if phase == ListingPhase::Waiting && skips_untried(query) {
        return TRIED_SCAN_ENTRIES;
    }

    let index_covers_filter = match phase {
        ListingPhase::Waiting => query.blocked.is_none(),
        ListingPhase::Running => query.states.is_empty(),
        // An index may have jobs of other kinds too.
        ListingPhase::Finished => query.kind.is_none(),
    };
    let every_entry_matches =
        index_covers_filter && query.error.is_none() && query.since_ms.is_none();
    if every_entry_matches {
        query.limit
    } else {
        FILTERED_SCAN_ENTRIES.max(query.limit)
    }
}
