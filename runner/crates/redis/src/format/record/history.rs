//! Parses what the scripts store about a job after its enqueue: its lease, its history and its
//! progress.

use bytes::Bytes;
use hourhand_core::effects::StoredProgress;
use hourhand_core::job::{JobMarks, JobState, JobView};
use hourhand_core::names::Name;
use hourhand_store::history::{
    JobHistory, JobProgressWithLease, LeaseDetails, LeaseSessionAndToken, StoredJob,
    finished_state, netstring, read_event, view,
};

use super::{parse_record, with_lasting_name};
use crate::maintain::export::NEVER_MS;

/// Stands in place of the marks in the lease of a job that is claimed only to get its key.
const FOR_KEY: &str = "for_key";

/// A lease of the `running` hash: see lua/README.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseFields<'a> {
    pub(crate) session: &'a str,
    pub(crate) token: u64,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) due_ms: u64,
    /// The job's position in the enqueue order.
    pub(crate) order: u64,
    pub(crate) claimed_ms: u64,
    /// The text of the job's marks at its claim, or [`FOR_KEY`].
    pub(crate) marks: &'a str,
    /// The job's entry in the due index from which it was claimed.
    pub(crate) member: &'a str,
    pub(crate) queue: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) record_bytes: usize,
    /// The job's id; empty if it was generated.
    pub(crate) id: &'a str,
}

/// Parses a lease. `None` if it is not one of ours.
pub(crate) fn parse_lease_fields(text: &str) -> Option<LeaseFields<'_>> {
    // The fields are short, so a loop over bytes is faster than `split`.
    let mut rest = text;
    let mut next_field = || {
        let (field, after) = rest.split_at(rest.bytes().position(|byte| byte == b' ')?);
        rest = &after[1..];
        Some(field)
    };

    let session = next_field()?;
    let token = next_field()?.parse().ok()?;
    let attempt = next_field()?.parse().ok()?;
    let max_attempts = next_field()?.parse().ok()?;
    let crashes = next_field()?.parse().ok()?;
    let due_ms = next_field()?.parse().ok()?;
    let order = next_field()?.parse().ok()?;
    let claimed_ms = next_field()?.parse().ok()?;
    let marks = next_field()?;
    let member = next_field()?;
    let queue = next_field()?;
    let kind = next_field()?;
    let _priority = next_field()?;
    let record_bytes = next_field()?.parse().ok()?;
    let id = rest;

    Some(LeaseFields {
        session,
        token,
        attempt,
        max_attempts,
        crashes,
        due_ms,
        order,
        claimed_ms,
        marks,
        member,
        queue,
        kind,
        record_bytes,
        id,
    })
}

/// A lease with valid names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParsedLease {
    pub(crate) session: String,
    pub(crate) token: u64,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) claimed_ms: u64,
    /// Whether the job is claimed only to get its key.
    pub(crate) for_key: bool,
    pub(crate) due_ms: u64,
    pub(crate) order: u64,
    pub(crate) queue: Name,
    pub(crate) kind: Name,
}

pub(crate) fn parse_lease(bytes: &[u8]) -> Option<ParsedLease> {
    let text = String::from_utf8_lossy(bytes);
    let fields = parse_lease_fields(&text)?;

    Some(ParsedLease {
        session: fields.session.to_owned(),
        token: fields.token,
        attempt: fields.attempt,
        max_attempts: fields.max_attempts,
        crashes: fields.crashes,
        claimed_ms: fields.claimed_ms,
        for_key: fields.marks == FOR_KEY,
        due_ms: fields.due_ms,
        order: fields.order,
        queue: Name::new(fields.queue).ok()?,
        kind: Name::new(fields.kind).ok()?,
    })
}

/// The `past` of a job: see lua/README.md.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParsedJobHistory<'a> {
    /// `None` while the job waits.
    pub(crate) state: Option<JobState>,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) due_ms: u64,
    pub(crate) order: u64,
    pub(crate) expire_ms: u64,
    pub(crate) forget_ms: u64,
    /// The session of the last settled lease; `-` for none.
    pub(crate) session: &'a str,
    pub(crate) token: u64,
    pub(crate) events: u32,
    pub(crate) marks: JobMarks,
    pub(crate) result: &'a [u8],
    /// Netstrings: see runner/crates/store/src/history.rs.
    pub(crate) history: &'a [u8],
}

pub(crate) fn parse_history(bytes: &[u8]) -> Option<ParsedJobHistory<'_>> {
    let header_end = bytes.iter().position(|b| *b == b'\n')?;
    let header = std::str::from_utf8(&bytes[..header_end]).ok()?;
    let fields: Vec<&str> = header.split(' ').collect();
    let [
        state,
        attempt,
        max,
        crashes,
        due,
        order,
        _bytes,
        expire,
        forget,
        session,
        token,
        events,
        marks,
    ] = fields[..]
    else {
        return None;
    };

    let mut history = &bytes[header_end + 1..];
    let result = netstring(&mut history)?;

    Some(ParsedJobHistory {
        state: finished_state(state),
        attempt: attempt.parse().ok()?,
        max_attempts: max.parse().ok()?,
        crashes: crashes.parse().ok()?,
        due_ms: due.parse().ok()?,
        order: order.parse().ok()?,
        expire_ms: expire.parse().ok()?,
        forget_ms: forget.parse().ok()?,
        session,
        token: token.parse().ok()?,
        events: events.parse().ok()?,
        marks: JobMarks::parse(marks),
        result,
        history,
    })
}

impl ParsedJobHistory<'_> {
    /// The lease that was settled last.
    pub(crate) fn last_settled_lease(&self) -> Option<LeaseSessionAndToken> {
        (self.session != "-").then(|| LeaseSessionAndToken {
            session: self.session.to_owned(),
            token: self.token,
        })
    }

    fn to_history(&self) -> JobHistory {
        let mut rest = self.history;
        let events = std::iter::from_fn(|| netstring(&mut rest))
            .filter_map(read_event)
            .collect();

        JobHistory {
            state: self.state,
            attempt: self.attempt,
            max_attempts: self.max_attempts,
            crashes: self.crashes,
            due_ms: self.due_ms,
            kept_until_ms: (self.state.is_some() && self.expire_ms < NEVER_MS)
                .then_some(self.expire_ms),
            settled: self.last_settled_lease(),
            result: Bytes::copy_from_slice(self.result),
            marks: self.marks.clone(),
            events,
        }
    }
}

/// The reply of view.lua for one job. Missing parts are empty.
#[derive(Debug, Clone, Copy)]
pub struct RawJobData<'a> {
    pub record: &'a [u8],
    pub past: &'a [u8],
    pub lease: &'a [u8],
    /// The name of the runner that has the lease.
    pub runner: &'a str,
    pub progress: &'a [u8],
    /// The job's lasting name (`<id>~<record>`), if a newer job has taken its id.
    pub name: &'a str,
}

/// Parses the progress that a job has reported: see lua/README.md.
pub(crate) fn parse_progress(bytes: &[u8]) -> Option<JobProgressWithLease> {
    let text = String::from_utf8_lossy(bytes);
    let mut fields = text.splitn(6, ' ');
    let mut next_field = || fields.next();

    let by = LeaseSessionAndToken {
        session: next_field()?.to_owned(),
        token: next_field()?.parse().ok()?,
    };
    let attempt = next_field()?.parse().ok()?;
    let at_us = next_field()?.parse().ok()?;
    let percent = next_field()?.parse().ok()?;

    Some(JobProgressWithLease {
        by,
        seen: StoredProgress {
            percent,
            message: next_field()?.to_owned(),
            attempt,
            at_us,
        },
    })
}

/// A job as it is at `now_ms`. `None` when there is no record.
pub fn read_view(record_id: u64, raw: RawJobData<'_>, now_ms: u64) -> Option<JobView> {
    let (job, due_ms) = parse_record(record_id, raw.record)?;
    let job = with_lasting_name(job, raw.name);

    let lease = parse_lease(raw.lease).map(|lease| LeaseDetails {
        owner: LeaseSessionAndToken {
            session: lease.session,
            token: lease.token,
        },
        attempt: lease.attempt,
        max_attempts: lease.max_attempts,
        crashes: lease.crashes,
        claimed_ms: lease.claimed_ms,
        for_key: lease.for_key,
        due_ms: lease.due_ms,
    });
    let stored = StoredJob {
        job,
        due_ms,
        past: parse_history(raw.past).map(|past| past.to_history()),
        lease,
        runner: raw.runner,
        reported: parse_progress(raw.progress),
    };

    Some(view(stored, now_ms))
}
