//! The deadline and the expiry of a job. Keep in sync with lua/includes/holders.lua.

use super::facts::{META_DEADLINE, ensure_valid, set};
use super::{DELAY_MS_MAX, DUE_MS_MAX, DueTime, Job, NewJob};

/// Reads a value of [`META_DEADLINE`].
pub(super) fn parse(text: &str) -> Option<DueTime> {
    let parse_ms = |digits: &str, max: u64| {
        let ms = digits.parse().ok()?;
        (ms <= max && !digits.starts_with('+')).then_some(ms)
    };

    match text.strip_prefix('@') {
        Some(digits) => parse_ms(digits, DUE_MS_MAX).map(DueTime::At),
        None => parse_ms(text, DELAY_MS_MAX).map(DueTime::In),
    }
}

/// The time that a deadline means, in milliseconds since 1970.
fn to_timestamp_ms(deadline: DueTime, enqueued_ms: u64) -> Option<u64> {
    match deadline {
        DueTime::In(ms) => enqueued_ms.checked_add(ms),
        DueTime::At(ms) => Some(ms),
    }
}

pub(super) fn check(text: &str) -> Result<(), String> {
    ensure_valid(
        parse(text).is_some(),
        "milliseconds, at most 100 years, or @ and milliseconds since 1970",
        text,
    )
}

impl NewJob {
    /// The same job, of which no attempt starts after `deadline`. A duration counts from the
    /// enqueue. `now_ms` is the current time since 1970.
    ///
    /// # Errors
    /// When the job would wait until its deadline.
    pub fn with_deadline(mut self, deadline: DueTime, now_ms: u64) -> Result<Self, String> {
        let text = match deadline {
            DueTime::In(ms) => ms.to_string(),
            DueTime::At(ms) => format!("@{ms}"),
        };
        set(&mut self.meta, META_DEADLINE, text);

        let Some(deadline_ms) = self.deadline_ms(now_ms) else {
            return Err("expected at most 100 years".to_owned());
        };
        let (accepted_ms, due_ms) = self.times(now_ms);
        let is_delayed = accepted_ms < due_ms;
        if deadline_ms <= due_ms && (is_delayed || deadline == DueTime::NOW) {
            return Err(
                "expected later than the job's due time: a duration counts from the enqueue"
                    .to_owned(),
            );
        }
        Ok(self)
    }

    /// Its deadline if it is enqueued at `now_ms`, both in milliseconds since 1970.
    pub fn deadline_ms(&self, now_ms: u64) -> Option<u64> {
        let deadline = self.facts().deadline()?;
        let (accepted_ms, _) = self.times(now_ms);
        to_timestamp_ms(deadline, accepted_ms)
    }
}

impl Job {
    /// The time after which no attempt starts, in milliseconds since 1970.
    pub fn deadline_ms(&self) -> Option<u64> {
        to_timestamp_ms(self.facts().deadline()?, self.enqueued_ms)
    }

    /// The time that `expires_in` has set for its first start, in milliseconds since 1970.
    pub fn expires_ms(&self) -> Option<u64> {
        self.enqueued_ms.checked_add(self.facts().expires_in_ms()?)
    }

    /// The time after which the job has expired. `is_untouched`: it has neither started nor been
    /// requeued.
    ///
    /// A reschedule beyond `expires_in` lifts that expiry. Waiting for an earlier job of its id
    /// does not.
    pub fn start_by_ms(&self, due_ms: u64, is_untouched: bool) -> Option<u64> {
        let expires_ms = self.expires_ms().filter(|expires_ms| {
            is_untouched && (due_ms <= *expires_ms || self.follows().next().is_some())
        });

        [expires_ms, self.deadline_ms()].into_iter().flatten().min()
    }
}
