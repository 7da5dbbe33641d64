//! Until when a job may start. lua/enqueue.lua has the same rule.

use super::hidden::META_FOLLOWS;
use super::reserved::{META_DEADLINE, META_EXPIRES, expect, set, value};
use super::{DELAY_MS_MAX, DUE_MS_MAX, Due, Job, NewJob};

/// The time that a value of [`META_DEADLINE`] means, in milliseconds since 1970.
fn read(text: &str, enqueued_ms: u64) -> Option<u64> {
    let (digits, from_ms, max) = match text.strip_prefix('@') {
        Some(digits) => (digits, 0, DUE_MS_MAX),
        None => (text, enqueued_ms, DELAY_MS_MAX),
    };
    let ms = digits
        .parse()
        .ok()
        .filter(|ms| *ms <= max && !digits.starts_with('+'))?;
    from_ms.checked_add(ms)
}

pub(super) fn check(text: &str) -> Result<(), String> {
    expect(
        read(text, 0).is_some(),
        "milliseconds, at most 100 years, or @ and milliseconds since 1970",
        text,
    )
}

impl NewJob {
    /// The same job, of which no attempt starts after `deadline`. A duration counts from the enqueue. `now_ms` is the
    /// current time since 1970.
    ///
    /// # Errors
    /// When the job would wait until its deadline.
    pub fn with_deadline(mut self, deadline: Due, now_ms: u64) -> Result<Self, String> {
        let text = match deadline {
            Due::In(ms) => ms.to_string(),
            Due::At(ms) => format!("@{ms}"),
        };
        set(&mut self.meta, META_DEADLINE, text);
        let (accepted_ms, due_ms) = self.times(now_ms);
        match self.deadline_ms(now_ms) {
            None => Err("expected at most 100 years".to_owned()),
            Some(ms) if ms <= due_ms && (accepted_ms < due_ms || deadline == Due::NOW) => Err(
                "expected later than the job's due time: a duration counts from the enqueue"
                    .to_owned(),
            ),
            Some(_) => Ok(self),
        }
    }

    /// Its deadline if it is enqueued at `now_ms`, both in milliseconds since 1970.
    pub fn deadline_ms(&self, now_ms: u64) -> Option<u64> {
        read(value(&self.meta, META_DEADLINE)?, self.times(now_ms).0)
    }
}

impl Job {
    /// The time after which no attempt starts, in milliseconds since 1970.
    pub fn deadline_ms(&self) -> Option<u64> {
        read(value(&self.meta, META_DEADLINE)?, self.enqueued_ms)
    }

    /// The time that `expires_in` has set for its first start, in milliseconds since 1970.
    pub fn expires_ms(&self) -> Option<u64> {
        self.enqueued_ms
            .checked_add(value(&self.meta, META_EXPIRES)?.parse().ok()?)
    }

    /// The time after which the job has expired. `is_untouched`: it has neither started nor been requeued.
    ///
    /// A reschedule beyond `expires_in` lifts that expiry. Waiting for an earlier job of its id does not.
    pub fn start_by_ms(&self, due_ms: u64, is_untouched: bool) -> Option<u64> {
        let holds =
            |ms: &u64| is_untouched && (due_ms <= *ms || value(&self.meta, META_FOLLOWS).is_some());
        self.expires_ms()
            .filter(holds)
            .into_iter()
            .chain(self.deadline_ms())
            .min()
    }
}
