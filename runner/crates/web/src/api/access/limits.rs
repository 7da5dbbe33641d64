//! Limits the request rate of each API token.

use std::collections::HashMap;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;

/// A token bucket for each name, which allows a burst of one second's requests.
pub(crate) struct RequestRateLimiter {
    rate: f64,
    buckets: Mutex<HashMap<String, RateLimitBucket>>,
}

struct RateLimitBucket {
    available: f64,
    refilled_at: Monotonic,
}

impl RequestRateLimiter {
    pub(crate) fn new(rate: u32) -> Self {
        Self {
            rate: f64::from(rate),
            buckets: Mutex::default(),
        }
    }

    /// Counts a request, if it is within the limit. Names are those of tokens, so there are few.
    pub(crate) fn try_admit(&self, name: &str) -> bool {
        self.try_admit_at(name, monotonic())
    }

    fn try_admit_at(&self, name: &str, now: Monotonic) -> bool {
        let mut buckets = self.buckets.lock();
        let bucket = buckets.entry(name.to_owned()).or_insert(RateLimitBucket {
            available: self.rate,
            refilled_at: now,
        });

        let elapsed = now.saturating_duration_since(bucket.refilled_at);
        let refill = elapsed.as_secs_f64() * self.rate;
        bucket.available = (bucket.available + refill).min(self.rate);
        bucket.refilled_at = now;

        let admitted = bucket.available >= 1.0;
        if admitted {
            bucket.available -= 1.0;
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_name_has_its_own_rate_limit() {
        let limit = RequestRateLimiter::new(10);
        let start = monotonic();
        let admitted = |name: &str, ms: u64| {
            (0..50)
                .filter(|_| limit.try_admit_at(name, start + Duration::from_millis(ms)))
                .count()
        };

        assert_eq!((admitted("a", 0), admitted("b", 0)), (10, 10));
        assert_eq!((admitted("a", 500), admitted("a", 500)), (5, 0));
        assert_eq!(
            admitted("a", 60_000),
            10,
            "no more than a second's worth is saved"
        );
    }
}
