//! Counts the releases that a database causes, so that no job repeats forever.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};

use hourhand_sql::DatabaseAttemptVerdict;
use parking_lot::Mutex;

/// After this many of [`DatabaseAttemptVerdict::Retry`] or conflicts in a row, the job counts as their cause, and the last one
/// uses an attempt.
pub(crate) const FREE_RELEASES_MAX: u32 = 10;
/// The maximum number of jobs whose repeats are counted. Other runners may have ended them.
const COUNTED_JOBS_MAX: usize = 10_000;

/// Counts how often in a row a database made the runner release each job, by record number.
#[derive(Default)]
pub(crate) struct SqlRetryCounter(Mutex<HashMap<u64, ConsecutiveSqlRetries>>);

struct ConsecutiveSqlRetries {
    variant: Discriminant<DatabaseAttemptVerdict>,
    count: u32,
}

impl SqlRetryCounter {
    /// Records the verdict of a run. Returns how often in a row the job was released with such a
    /// verdict, up to [`FREE_RELEASES_MAX`].
    pub(crate) fn count_verdict(
        &self,
        record: u64,
        verdict: Option<&DatabaseAttemptVerdict>,
    ) -> u32 {
        let mut streaks = self.0.lock();
        let old_streak = streaks.remove(&record);
        let Some(
            verdict @ (DatabaseAttemptVerdict::Wait(_)
            | DatabaseAttemptVerdict::Retry(_)
            | DatabaseAttemptVerdict::Conflict(_)),
        ) = verdict
        else {
            return 0;
        };

        let variant = discriminant(verdict);
        let count = match old_streak {
            Some(streak) if streak.variant == variant => streak.count + 1,
            _ => 1,
        };

        if streaks.len() >= COUNTED_JOBS_MAX {
            streaks.clear();
        }
        let streak = ConsecutiveSqlRetries {
            variant,
            count: count % FREE_RELEASES_MAX,
        };
        streaks.insert(record, streak);
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_verdicts_of_one_job_count_in_a_row() {
        let repeats = SqlRetryCounter::default();
        let again = DatabaseAttemptVerdict::Retry(String::new());
        let wait = DatabaseAttemptVerdict::Wait(String::new());
        let counts = |verdict, times| {
            (0..times)
                .map(|_| repeats.count_verdict(7, verdict))
                .collect::<Vec<u32>>()
        };

        assert_eq!(
            counts(Some(&again), 12),
            [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 1, 2]
        );
        assert_eq!(repeats.count_verdict(8, Some(&again)), 1);
        assert_eq!(
            [
                counts(Some(&wait), 2),
                counts(None, 2),
                counts(Some(&wait), 2)
            ],
            [[1, 2], [0, 0], [1, 2]]
        );
    }
}
