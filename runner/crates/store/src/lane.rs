//! Lanes: where the jobs of a queue and kind wait.

use std::borrow::Cow;

use hourhand_core::job::{ConcurrencyKey, Job, NewJob};
use hourhand_core::names::{KEYED, Name, is_for_keys};

/// A queue and kind: the unit of a claim. Its jobs wait by priority, in three parts.
///
/// Jobs with a key wait in a second lane of the same queue and kind. A store claims from both lanes
/// at once. When it reports queues and kinds, it omits the second lane's suffix.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Lane {
    /// The queue of its jobs.
    pub queue: Name,
    /// The kind of its jobs.
    pub kind: Name,
}

impl Lane {
    fn for_job(queue: &Name, kind: &Name, key: Option<ConcurrencyKey<'_>>) -> Self {
        let lane = Self {
            queue: queue.clone(),
            kind: kind.clone(),
        };
        if key.is_some() { lane.for_keys() } else { lane }
    }

    /// The corresponding lane for jobs with a key.
    pub fn for_keys(&self) -> Self {
        // Jobs with a key have a kind that is short enough: see `NewJob::validate`.
        let kind =
            Name::new(&format!("{}{KEYED}", self.kind)).unwrap_or_else(|_| self.kind.clone());
        Self {
            queue: self.queue.clone(),
            kind,
        }
    }

    /// Whether it is for jobs with a key.
    pub fn is_for_keys(&self) -> bool {
        is_for_keys(&self.kind)
    }

    /// The kind whose handler runs its jobs.
    pub fn served_kind(&self) -> Cow<'_, Name> {
        served_kind(&self.kind)
    }

    /// The lane that a runner requests in order to get this lane's jobs: the lane without the
    /// suffix for keys.
    pub fn served(self) -> Self {
        if self.is_for_keys() {
            return Self {
                kind: self.served_kind().into_owned(),
                queue: self.queue,
            };
        }
        self
    }
}

impl From<&NewJob> for Lane {
    fn from(job: &NewJob) -> Self {
        Self::for_job(&job.queue, &job.kind, job.key())
    }
}

impl From<&Job> for Lane {
    fn from(job: &Job) -> Self {
        Self::for_job(&job.queue, &job.kind, job.key())
    }
}

/// The kind without the mark of a lane for jobs with a key.
pub fn served_kind(kind: &Name) -> Cow<'_, Name> {
    if let Some(stripped) = kind.as_str().strip_suffix(KEYED)
        && let Ok(served) = Name::new(stripped)
    {
        return Cow::Owned(served);
    }
    Cow::Borrowed(kind)
}
