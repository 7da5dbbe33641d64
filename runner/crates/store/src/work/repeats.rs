//! The rule for a job without `on_conflict` whose id is taken: only a true repeat is dropped.
//!
//! lua/includes/repeats.lua has the same rule, and writes the same text.

use std::fmt;

use hourhand_core::job::{JobMarks, JobState, Mark, NewJob};
use hourhand_core::names::Name;

use crate::EnqueueDisposition;

const DIGEST_CHARS: usize = 16;
/// How long a call may travel after its sender has measured its age, in milliseconds.
const TRANSIT_MS_MAX: u64 = 10_000;

/// What the rule needs of the job that has an id. A store keeps it with the id once the record is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdHolderSummary {
    /// When it died or was cancelled, in milliseconds since 1970; 0 in other states.
    ended_ms: u64,
    has_started: bool,
    /// Of its kind and payload.
    digest: String,
}

/// The job that has an id.
#[derive(Debug, Clone)]
pub struct IdHolder {
    /// Its state.
    pub state: JobState,
    /// Whether it was cancelled, but has not ended yet.
    pub is_being_cancelled: bool,
    /// `None` for an id that an earlier format has remembered.
    pub summary: Option<IdHolderSummary>,
}

impl IdHolderSummary {
    /// Summarizes a job with a record. Pass no payload for a hand-over: it continues a job whose payload is unknown, so any job
    /// of its kind repeats it.
    pub fn new(kind: &Name, payload: Option<&[u8]>, state: JobState, marks: &JobMarks) -> Self {
        let ended_us = match state {
            JobState::Cancelled => marks.get(Mark::CancelledAt),
            JobState::Dead => marks.get(Mark::DiedAt),
            _ => 0,
        };

        Self {
            ended_ms: ended_us / 1_000,
            has_started: marks.has(Mark::Started),
            digest: digest(kind, payload),
        }
    }

    /// Reads the stored text.
    pub fn parse(text: &str) -> Option<Self> {
        let (ended_ms, rest) = text.split_once('.')?;
        let (started, digest) = rest.split_once('.')?;

        Some(Self {
            ended_ms: ended_ms.parse().ok()?,
            has_started: started == "1",
            digest: digest.to_owned(),
        })
    }
}

impl fmt::Display for IdHolderSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let started = u8::from(self.has_started);
        write!(f, "{}.{started}.{}", self.ended_ms, self.digest)
    }
}

impl IdHolder {
    /// The answer to `job`: created, kept or conflict.
    pub fn answer(&self, job: &NewJob, now_ms: u64) -> EnqueueDisposition {
        let Some(summary) = &self.summary else {
            return EnqueueDisposition::Kept;
        };

        let (accepted_ms, _) = job.times(now_ms);
        let ended_ms = match self.state {
            // The clock may have been set back since.
            JobState::Cancelled | JobState::Dead => summary.ended_ms.min(now_ms),
            _ if self.is_being_cancelled => now_ms,
            _ => u64::MAX,
        };
        // A call that began earlier gets the answer that it would have got then.
        let is_after_end = accepted_ms >= ended_ms;

        let is_surely_after_end =
            job.age_ms == 0 || accepted_ms >= ended_ms.saturating_add(TRANSIT_MS_MAX);
        let is_equal = [Some(&job.payload[..]), None]
            .into_iter()
            .any(|payload| summary.digest == digest(&job.kind, payload));

        if is_surely_after_end && self.state == JobState::Cancelled && !summary.has_started {
            EnqueueDisposition::Created
        } else if !is_after_end && is_equal {
            EnqueueDisposition::Kept
        } else {
            EnqueueDisposition::Conflict
        }
    }

    /// The answer to the job of an outbox row. Rows are applied in their order, so a row's age counts only against a cancel that
    /// came in another way, at `cancelled_directly_ms`.
    pub fn answer_to_row(
        &self,
        job: &NewJob,
        now_ms: u64,
        cancelled_directly_ms: u64,
    ) -> EnqueueDisposition {
        let (inserted_ms, _) = job.times(now_ms);
        let without_age = NewJob {
            age_ms: 0,
            ..job.clone()
        };

        match self.answer(&without_age, now_ms) {
            EnqueueDisposition::Created if inserted_ms < cancelled_directly_ms => {
                EnqueueDisposition::Conflict
            }
            answer => answer,
        }
    }
}

pub(super) fn digest(kind: &Name, payload: Option<&[u8]>) -> String {
    let mut hash = sha1_smol::Sha1::from(kind.as_str());
    if let Some(payload) = payload {
        hash.update(b" ");
        hash.update(payload);
    }
    hash.digest().to_string()[..DIGEST_CHARS].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_call_takes_a_cancelled_id_only_if_it_surely_began_after_the_cancel() {
        let kind = Name::new("pay").expect("a name");
        let marks = JobMarks::parse("cancelled_us=100000000");
        let summary = IdHolderSummary::new(&kind, Some(b""), JobState::Cancelled, &marks);
        // The script writes the same text.
        assert_eq!(summary.to_string(), "100000.0.3ddf05fa186afb85");
        let holder = IdHolder {
            state: JobState::Cancelled,
            is_being_cancelled: false,
            summary: IdHolderSummary::parse(&summary.to_string()),
        };

        for (now_ms, age_ms, expected) in [
            (100_000, 0, EnqueueDisposition::Created),
            (50_000, 0, EnqueueDisposition::Created),
            (120_000, 20_001, EnqueueDisposition::Kept),
            (120_000, 20_000, EnqueueDisposition::Conflict),
            (120_000, 10_001, EnqueueDisposition::Conflict),
            (120_000, 10_000, EnqueueDisposition::Created),
        ] {
            let job = NewJob {
                age_ms,
                ..NewJob::new(kind.clone())
            };
            assert_eq!(holder.answer(&job, now_ms), expected, "{now_ms} {age_ms}");
        }
    }
}
