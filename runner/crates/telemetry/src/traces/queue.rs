//! The spans that wait for the collector, in batches. A full queue drops new spans.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::SpanExportCounts;

/// The size of a batch, in bytes. Only one attempt alone can be larger. By default, nginx accepts twice as much.
const BATCH_BYTES: usize = 512 << 10;
/// The maximum size of all waiting batches.
const BYTES_MAX: usize = 16 << 20;
/// How long spans wait for others, unless a batch is full.
const LINGER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SpanBatch {
    /// With commas between the spans.
    pub(super) json: Vec<u8>,
    pub(super) spans: u64,
}

#[derive(Default)]
struct QueuedSpanBatches {
    batches: VecDeque<SpanBatch>,
    /// The size of all batches together.
    bytes: usize,
}

pub(super) struct SpanQueue {
    waiting: Mutex<QueuedSpanBatches>,
    new_batch: Notify,
    /// Once the runner stops: when the last request must have ended.
    deadline: watch::Sender<Option<Monotonic>>,
    pub(super) counts: Arc<SpanExportCounts>,
}

impl SpanQueue {
    pub(super) fn new(counts: Arc<SpanExportCounts>) -> Self {
        Self {
            waiting: Mutex::default(),
            new_batch: Notify::new(),
            deadline: watch::Sender::new(None),
            counts,
        }
    }

    /// Adds the spans of one attempt, or drops them all.
    pub(super) fn push(&self, json: &[u8], spans: u64) {
        let QueuedSpanBatches { batches, bytes } = &mut *self.waiting.lock();
        if *bytes + json.len() >= BYTES_MAX {
            self.counts.dropped.fetch_add(spans, Relaxed);
            return;
        }
        *bytes += json.len();

        if let Some(last) = batches.back_mut() {
            if last.json.len() + json.len() < BATCH_BYTES {
                last.json.push(b',');
                *bytes += 1;
                last.json.extend_from_slice(json);
                last.spans += spans;
                return;
            }
            // The batch is full, and won't grow again.
            last.json.shrink_to_fit();
        }

        batches.push_back(SpanBatch {
            json: json.to_vec(),
            spans,
        });
        self.new_batch.notify_one();
    }

    /// Waits until a batch is due. `None` once the queue is closed and empty. An idle runner has no timer here.
    pub(super) async fn next_batch(&self) -> Option<SpanBatch> {
        let batch_is_due = async {
            self.wait_for_batches(1).await;
            // A second batch means that the first one is full.
            let _ = tokio::time::timeout(LINGER, self.wait_for_batches(2)).await;
        };

        tokio::select! {
            _ = self.wait_until_closed() => {}
            () = batch_is_due => {}
        }
        self.pop()
    }

    pub(super) fn pop(&self) -> Option<SpanBatch> {
        let mut waiting = self.waiting.lock();
        let batch = waiting.batches.pop_front()?;
        waiting.bytes -= batch.json.len();
        Some(batch)
    }

    async fn wait_for_batches(&self, count: usize) {
        while self.waiting.lock().batches.len() < count {
            self.new_batch.notified().await;
        }
    }

    /// Closes the queue. The exporter has `timeout` to send the waiting spans.
    pub(super) fn close(&self, timeout: Duration) {
        self.deadline.send_replace(Some(monotonic() + timeout));
    }

    pub(super) fn is_closed(&self) -> bool {
        self.deadline.borrow().is_some()
    }

    /// Waits until the queue is closed, and returns the deadline.
    pub(super) async fn wait_until_closed(&self) -> Monotonic {
        let mut deadline = self.deadline.subscribe();
        // The sender lives as long as `self`.
        deadline
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|deadline| *deadline)
            .unwrap_or_else(monotonic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_and_the_queue_keep_to_their_sizes() {
        let queue = SpanQueue::new(Arc::default());
        let attempt = vec![b'1'; 100_000];

        for _ in 0..2 {
            for _ in 0..200 {
                queue.push(&attempt, 3);
            }

            let batches: Vec<SpanBatch> = std::iter::from_fn(|| queue.pop()).collect();
            assert!(batches.iter().all(|batch| batch.json.len() <= BATCH_BYTES));
            assert_eq!(
                (
                    batches.len(),
                    batches.iter().map(|batch| batch.spans).sum::<u64>()
                ),
                (34, 3 * 167)
            );
            assert_eq!(
                (
                    queue.counts.dropped.swap(0, Relaxed),
                    queue.waiting.lock().bytes
                ),
                (3 * 33, 0)
            );
        }
    }
}
