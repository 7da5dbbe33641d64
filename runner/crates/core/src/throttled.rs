//! Rate-limits repeated log messages.

use std::time::Duration;

use crate::clock::Monotonic;

/// Lets one message through per [`PERIOD`](Self::PERIOD), and counts the others.
///
/// ```
/// use hourhand_core::throttled::LogThrottle;
///
/// let mut outage = LogThrottle::new();
/// let now = hourhand_core::clock::monotonic();
/// assert_eq!(outage.admit(now), Some(0));
/// assert_eq!(outage.admit(now), None);
/// ```
#[derive(Debug, Clone, Default)]
pub struct LogThrottle {
    last_admitted: Option<Monotonic>,
    suppressed: u64,
}

impl LogThrottle {
    /// The time between two messages.
    pub const PERIOD: Duration = Duration::from_secs(3);

    /// Lets the first message through.
    pub const fn new() -> Self {
        Self {
            last_admitted: None,
            suppressed: 0,
        }
    }

    /// `None` if a message at `now` must be suppressed. Otherwise, the number of messages that were
    /// suppressed since the last one.
    pub fn admit(&mut self, now: Monotonic) -> Option<u64> {
        let has_period_passed = self
            .last_admitted
            .is_none_or(|last| now.saturating_duration_since(last) >= Self::PERIOD);
        if !has_period_passed {
            self.suppressed += 1;
            return None;
        }

        self.last_admitted = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::monotonic;

    #[test]
    fn one_message_in_three_seconds_passes_and_the_rest_is_counted() {
        let start = monotonic();
        let mut throttle = LogThrottle::new();
        let mut passed = Vec::new();
        for tenth in 0..100 {
            if let Some(suppressed) = throttle.admit(start + Duration::from_millis(tenth * 100)) {
                passed.push((tenth, suppressed));
            }
        }
        assert_eq!(passed, [(0, 0), (30, 29), (60, 29), (90, 29)]);
    }
}
