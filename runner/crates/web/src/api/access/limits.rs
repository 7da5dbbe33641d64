//! How many requests a second each token may send.

use std::collections::HashMap;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;

/// A bucket for each name: a second's worth of requests may come at once.
pub(crate) struct RateLimit {
    rate: f64,
    buckets: Mutex<HashMap<String, Bucket>>,
}

struct Bucket {
    left: f64,
    filled: Monotonic,
}

impl RateLimit {
    pub(crate) fn new(rate: u32) -> Self {
        Self {
            rate: f64::from(rate),
            buckets: Mutex::default(),
        }
    }

    /// Whether one more request of this name fits. Names are those of tokens, so that there are few.
    pub(crate) fn admits(&self, name: &str) -> bool {
        self.admits_at(name, monotonic())
    }

    fn admits_at(&self, name: &str, now: Monotonic) -> bool {
        let mut buckets = self.buckets.lock();
        if !buckets.contains_key(name) {
            buckets.insert(
                name.to_owned(),
                Bucket {
                    left: self.rate,
                    filled: now,
                },
            );
        }
        let Some(bucket) = buckets.get_mut(name) else {
            return true;
        };
        let filled = now.saturating_duration_since(bucket.filled).as_secs_f64() * self.rate;
        bucket.left = (bucket.left + filled).min(self.rate);
        bucket.filled = now;
        let admitted = bucket.left >= 1.0;
        if admitted {
            bucket.left -= 1.0;
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_name_has_its_own_requests_a_second() {
        let (limit, start) = (RateLimit::new(10), monotonic());
        let admitted = |name: &str, ms: u64| {
            (0..50)
                .filter(|_| limit.admits_at(name, start + Duration::from_millis(ms)))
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
