//! A moment between two readings of the store's clock.

use anyhow::{Result, ensure};

/// Both ends are included. The unit is milliseconds for due times, microseconds for events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeWindow {
    pub lo: u64,
    pub hi: u64,
}

impl TimeWindow {
    pub(crate) fn exact(at: u64) -> Self {
        Self { lo: at, hi: at }
    }

    pub(crate) fn plus(self, ahead: u64) -> Self {
        Self {
            lo: self.lo.saturating_add(ahead),
            hi: self.hi.saturating_add(ahead),
        }
    }

    pub(crate) fn minus(self, back: u64) -> Self {
        Self {
            lo: self.lo.saturating_sub(back),
            hi: self.hi.saturating_sub(back),
        }
    }

    pub(crate) fn earlier(self, other: Self) -> Self {
        Self {
            lo: self.lo.min(other.lo),
            hi: self.hi.min(other.hi),
        }
    }

    pub(crate) fn later(self, other: Self) -> Self {
        Self {
            lo: self.lo.max(other.lo),
            hi: self.hi.max(other.hi),
        }
    }

    pub(crate) fn shifted(self, by: i64) -> Self {
        Self {
            lo: self.lo.saturating_add_signed(by),
            hi: self.hi.saturating_add_signed(by),
        }
    }

    /// A window in milliseconds as one in microseconds.
    pub(crate) fn micros(self) -> Self {
        Self {
            lo: self.lo * 1_000,
            hi: self.hi * 1_000 + 999,
        }
    }

    pub(crate) fn contains(self, at: u64) -> bool {
        (self.lo..=self.hi).contains(&at)
    }

    /// Whether `at` has come; `None` when it depends on the exact moment.
    pub(crate) fn reached(self, at: u64) -> Option<bool> {
        if at <= self.lo {
            Some(true)
        } else if at > self.hi {
            Some(false)
        } else {
            None
        }
    }

    /// Checks that a time from the store lies in the window, and narrows the window to it.
    pub(crate) fn narrow_to(&mut self, what: &str, at: u64) -> Result<()> {
        ensure!(self.contains(at), "{what} is {at}, and not in {self:?}");
        *self = Self::exact(at);
        Ok(())
    }

    /// Splits the window so that within each part, each of the `thresholds` has either come or not.
    pub(crate) fn split_at(self, thresholds: impl Iterator<Item = u64>) -> Vec<Self> {
        let mut cuts: Vec<u64> = thresholds
            .filter(|at| self.reached(*at).is_none())
            .collect();
        cuts.sort_unstable();
        cuts.dedup();

        let mut parts = Vec::with_capacity(cuts.len() + 1);
        let mut lo = self.lo;
        for cap_debt in cuts {
            parts.push(Self {
                lo,
                hi: cap_debt - 1,
            });
            lo = cap_debt;
        }
        parts.push(Self { lo, hi: self.hi });
        parts
    }
}
