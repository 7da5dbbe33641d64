//! Until when a job of the model may start.

use anyhow::{Context, Result};
use hourhand_core::job::Job;
use hourhand_core::job::facts::{META_DEADLINE, META_EXPIRES, set, value};

use super::ModelJob;
use crate::model::window::Window;

/// The time that `expires_in` means for a job that was enqueued at `enqueued`.
pub(crate) fn expiry_of(meta: &[(String, String)], enqueued: Window) -> Option<Window> {
    Some(enqueued.plus(value(meta, META_EXPIRES)?.parse().ok()?))
}

/// The same for `deadline`.
pub(crate) fn deadline_of(meta: &[(String, String)], enqueued: Window) -> Option<Window> {
    let text = value(meta, META_DEADLINE)?;
    Some(match text.strip_prefix('@') {
        Some(ms) => Window::exact(ms.parse().ok()?),
        None => enqueued.plus(text.parse().ok()?),
    })
}

impl ModelJob {
    pub(crate) fn can_expire(&self) -> bool {
        self.expiry.or(self.deadline).is_some()
    }

    /// Such a job keeps its id after it has expired.
    pub(crate) fn may_have_written(&self) -> bool {
        self.life.has_steps || self.crashes > 0
    }

    /// A start, a requeue and a reschedule beyond it lift `expires_in`. Nothing lifts a deadline. A job that runs goes
    /// by the time of its claim.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        let running = self.taken().filter(|_| self.runs(Window::exact(now_ms)));
        let is_lifted = |ms: u64| {
            self.has_run
                || self.was_requeued
                || running.is_some_and(|taken| taken.claimed_ms <= ms)
                || self.due() > ms && self.follows.is_empty()
        };
        self.expiry
            .is_some_and(|expiry| expiry.lo < now_ms && !is_lifted(expiry.lo))
            || self.deadline.is_some_and(|deadline| {
                deadline.lo < running.map_or(now_ms, |taken| taken.claimed_ms)
            })
    }

    /// Whether later jobs of its id wait for it.
    pub(crate) fn is_open(&self, now_ms: u64) -> bool {
        self.taken().is_some() || self.waits() && !self.has_expired(now_ms)
    }

    /// Compares both times, and takes their texts from the store.
    pub(super) fn agree_on_deadlines(&mut self, seen: &Job) -> Result<()> {
        let enqueued = Window::exact(seen.enqueued_ms);
        for (name, expected, got) in [
            (
                META_EXPIRES,
                &mut self.expiry,
                expiry_of(&seen.meta, enqueued),
            ),
            (
                META_DEADLINE,
                &mut self.deadline,
                deadline_of(&seen.meta, enqueued),
            ),
        ] {
            let Some(expected) = expected else { continue };
            expected.pin(name, got.with_context(|| format!("it has no {name}"))?.lo)?;
            set(
                &mut self.job.meta,
                name,
                value(&seen.meta, name).unwrap_or_default().to_owned(),
            );
        }
        Ok(())
    }
}
