//! Ordering keys and limit keys, as operators see them.
//!
//! No store has an index of keys by backlog, or of held keys. So a store only scans its keys in
//! short steps, and the provided methods of [`InspectJobKeys`] combine a bounded number of steps.

use std::cmp::Reverse;
use std::collections::HashMap;

use async_trait::async_trait;
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::{JobId, Name};

use crate::{Page, StoreError};

/// Most held keys of one queue in a list.
pub const HELD_KEYS_MAX: usize = 100;
/// Most held keys of all queues in a list.
const ALL_HELD_KEYS_MAX: usize = 1_000;
/// How many holders of ordering keys one call of [`InspectJobKeys::held_step`] reads.
pub const HELD_STEP: usize = 100;
/// Most steps of a search for held keys. They reach the end if a job holds fewer than 10,000 keys,
/// or if fewer than 5,000 keys have waiting jobs.
const HELD_STEPS_MAX: usize = 100;
/// How many keys one call of [`InspectJobKeys::backlog_step`] reads.
pub const BACKLOG_STEP: usize = 100;
/// A list of backlogs reads this many keys one by one, and takes as many samples of the remaining
/// jobs.
const BACKLOG_KEYS: usize = 1_000;

/// An ordering key or a limit key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConcurrencyKeyRef {
    /// Its queue.
    pub queue: Name,
    /// The kind of a limit key. `None` for an ordering key, which holds for all kinds of its queue.
    pub kind: Option<Name>,
    /// Its text.
    pub key: String,
}

/// A key at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConcurrencyKeyStatus {
    /// Which key it is.
    pub name: ConcurrencyKeyRef,
    /// Its jobs that wait, due or not.
    pub waiting: u64,
    /// The waiting jobs that are due.
    pub due: u64,
    /// The earliest due time of the due jobs, in milliseconds since 1970. No job counts as due
    /// before its enqueue.
    pub oldest_due_ms: Option<u64>,
    /// The job that goes first.
    pub first: FirstJobOfKey,
}

/// A job that holds the key, if the key's concurrency is used up. Otherwise the key's next job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstJobOfKey {
    /// The job's id, or its lasting name if a newer job has the id.
    pub id: JobId,
    /// Its kind.
    pub kind: Name,
    /// Its state.
    pub state: JobState,
    /// Whether a run of it has ended.
    pub has_run: bool,
    /// Whether the rate of its key allows no start now.
    pub is_over_rate: bool,
}

/// What the jobs of a key wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyWaitReason {
    /// A dead letter holds the key.
    DeadLetter,
    /// The first job is running.
    Running,
    /// As many jobs are running as the key's limit allows.
    Limit,
    /// The key's rate is used up.
    Rate,
    /// The first job has run, and waits for its next attempt.
    NextAttempt,
    /// The first job is not due yet.
    DueTime,
    /// The key lets its first job start.
    Runner,
}

impl ConcurrencyKeyStatus {
    /// What its jobs wait for.
    pub fn wait(&self) -> KeyWaitReason {
        match self.first.state {
            JobState::Dead => KeyWaitReason::DeadLetter,
            JobState::Running if self.name.kind.is_some() && self.waiting > 0 => {
                KeyWaitReason::Limit
            }
            JobState::Running => KeyWaitReason::Running,
            JobState::Scheduled if self.first.has_run => KeyWaitReason::NextAttempt,
            JobState::Scheduled => KeyWaitReason::DueTime,
            _ if self.first.is_over_rate => KeyWaitReason::Rate,
            _ => KeyWaitReason::Runner,
        }
    }
}

/// The keys that a dead letter holds while due jobs wait behind it.
#[derive(Debug, Default)]
pub struct KeysHeldByDeadLetters {
    /// The keys, those with the most due jobs first.
    pub keys: Vec<ConcurrencyKeyStatus>,
    /// Whether the list may be incomplete.
    pub is_part: bool,
}

/// The keys with the most due jobs.
#[derive(Debug, Default)]
pub struct MostBackloggedKeys {
    /// The keys, those with the most due jobs first.
    pub keys: Vec<ConcurrencyKeyStatus>,
    /// Keys with fewer waiting jobs than this may have been skipped. 1 if all keys were read.
    pub skipped_below: u64,
}

/// The result of [`InspectJobKeys::backlog_step`].
#[derive(Debug)]
pub struct KeyBacklogPage {
    /// Keys, each with about the number of its due jobs.
    pub page: Page<(ConcurrencyKeyRef, u64)>,
    /// The sampling interval, in waiting jobs; 1 if no job was skipped.
    pub stride: u64,
}

/// Reads ordering keys and limit keys.
#[async_trait]
pub trait InspectJobKeys: Send + Sync {
    /// The status of these keys, in the same order. Omits keys without a waiting job or a holder.
    async fn keys(
        &self,
        names: &[ConcurrencyKeyRef],
    ) -> Result<Vec<ConcurrencyKeyStatus>, StoreError>;

    /// The first jobs of a key: those that hold it, then the waiting ones in the order in which
    /// they start.
    async fn key_jobs(
        &self,
        name: &ConcurrencyKeyRef,
        limit: usize,
    ) -> Result<Vec<JobView>, StoreError>;

    /// A page of the ordering keys that have due jobs, and are held by a job without a lease. It
    /// skips the keys that no job holds, and those without waiting jobs.
    ///
    /// A cursor is `<queue>/<key>`, with the store's own text for the queue. Any text is valid.
    async fn held_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
    ) -> Result<Page<ConcurrencyKeyRef>, StoreError>;

    /// The next keys with waiting jobs; the first cursor is empty. With `samples`, it takes every
    /// n-th job's key, with n chosen so that all steps together return about `samples` keys.
    async fn backlog_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
        samples: Option<usize>,
    ) -> Result<KeyBacklogPage, StoreError>;

    /// The ordering keys that a dead letter holds while due jobs wait behind it: up to
    /// [`HELD_KEYS_MAX`] of each queue.
    async fn held_keys(&self) -> Result<Vec<ConcurrencyKeyStatus>, StoreError> {
        Ok(self.held_keys_of(None).await?.keys)
    }

    /// Like [`held_keys`](Self::held_keys), for one queue or for all.
    async fn held_keys_of(
        &self,
        queue: Option<&Name>,
    ) -> Result<KeysHeldByDeadLetters, StoreError> {
        let mut names = Vec::new();
        let mut count_by_queue = HashMap::<Name, usize>::new();
        let mut next_cursor = Some(String::new());
        let mut is_partial = false;

        for _ in 0..HELD_STEPS_MAX {
            if names.len() >= ALL_HELD_KEYS_MAX {
                break;
            }
            let Some(cursor) = &next_cursor else { break };
            let page = self.held_step(queue, cursor).await?;

            let mut is_queue_full = false;
            for name in page.items {
                let count = count_by_queue.entry(name.queue.clone()).or_default();
                *count += 1;
                is_queue_full = *count > HELD_KEYS_MAX;
                if is_queue_full {
                    is_partial = true;
                } else {
                    names.push(name);
                }
            }

            // Many held keys of one queue must not hide those of the next.
            next_cursor = match page.cursor {
                Some(next) if is_queue_full => Some(skip_rest_of_queue(cursor, next)),
                next => next,
            };
        }

        is_partial |= next_cursor.is_some() || names.len() > ALL_HELD_KEYS_MAX;
        names.truncate(ALL_HELD_KEYS_MAX);

        let mut keys = by_backlog(self.keys(&names).await?);
        keys.retain(|key| key.wait() == KeyWaitReason::DeadLetter && key.due > 0);
        Ok(KeysHeldByDeadLetters {
            keys,
            is_part: is_partial,
        })
    }

    /// Up to `limit` keys with the most due jobs, of one queue or of all. A key with a thousandth
    /// of the waiting jobs that have keys is never skipped.
    async fn longest_keys(
        &self,
        queue: Option<&Name>,
        limit: usize,
    ) -> Result<MostBackloggedKeys, StoreError> {
        let mut due_counts = Vec::new();
        let mut next_cursor = Some(String::new());
        let mut skipped_below = 1;
        let mut keys_scanned = 0;

        while let Some(cursor) = next_cursor {
            let samples = (keys_scanned >= BACKLOG_KEYS).then_some(BACKLOG_KEYS);
            let KeyBacklogPage { page, stride } =
                self.backlog_step(queue, &cursor, samples).await?;

            due_counts.extend(page.items);
            next_cursor = page.cursor;
            skipped_below = skipped_below.max(stride);
            keys_scanned += BACKLOG_STEP;
        }

        due_counts.sort_by_key(|(_, due)| Reverse(*due));
        let names: Vec<ConcurrencyKeyRef> = due_counts
            .into_iter()
            .take(limit)
            .map(|(name, _)| name)
            .collect();
        Ok(MostBackloggedKeys {
            keys: by_backlog(self.keys(&names).await?),
            skipped_below,
        })
    }
}

/// A cursor behind the queue's last key, if both cursors are in the same queue. Otherwise `next`.
fn skip_rest_of_queue(previous: &str, next: String) -> String {
    if let Some((queue, _)) = next.split_once('/')
        && let Some((previous_queue, _)) = previous.split_once('/')
        && queue == previous_queue
    {
        // '0' follows '/' in ASCII.
        return format!("{queue}0");
    }
    next
}

/// Sorts keys: those with the most due jobs first, then those with the most waiting jobs.
pub fn by_backlog(mut keys: Vec<ConcurrencyKeyStatus>) -> Vec<ConcurrencyKeyStatus> {
    let backlog = |key: &ConcurrencyKeyStatus| Reverse((key.due, key.waiting));
    keys.sort_by(|a, b| (backlog(a), &a.name).cmp(&(backlog(b), &b.name)));
    keys
}
