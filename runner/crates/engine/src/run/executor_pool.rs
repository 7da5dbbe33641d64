//! Runs jobs that have a slot on the guest threads.
//!
//! Most runs take microseconds, too little to spawn, queue and wake a task for each. Instead, a few
//! *workers* take jobs from one queue and run them in sequence. If a job has to wait (for a call,
//! its turn, a timer), its worker first hands the queue over to another worker.
//!
//! Kinds take turns in that queue, so that a flood of one kind delays no start of another.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_util::fair_queue::{FairQueue, KindIndex};
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// A worker yields its thread to other tasks after it has run jobs for this long.
const YIELD_BUDGET: Duration = Duration::from_millis(2);
/// A job that has to wait uses this much more of the budget. So the jobs whose replies have come
/// end before many more begin, and the live instances stay in the processor's cache.
const WAITING_JOB_COST: Duration = Duration::from_micros(200);

pub(crate) struct JobOfKind<J> {
    pub(crate) kind: Name,
    pub(crate) weight: u32,
    pub(crate) job: J,
}

/// A pool of workers. `J` is the type of a job.
pub(crate) struct ExecutorPool<J> {
    runtime: Handle,
    /// How many workers may take from the queue at once: as many as there are threads.
    max_workers: usize,
    state: Mutex<WorkerPoolState<J>>,
}

struct WorkerPoolState<J> {
    queue: FairQueue<J>,
    /// Workers that are taking from the queue, not counting those whose job waits.
    active_workers: usize,
}

impl<J: Send + 'static> ExecutorPool<J> {
    /// Jobs will run on `runtime`, which has `threads` threads.
    pub(crate) fn new(runtime: Handle, threads: usize) -> Self {
        let state = Mutex::new(WorkerPoolState {
            queue: FairQueue::default(),
            active_workers: 0,
        });
        Self {
            runtime,
            max_workers: threads.max(1),
            state,
        }
    }

    /// Whether all guest threads have work now.
    pub(crate) fn is_saturated(&self) -> bool {
        let metrics = self.runtime.metrics();
        // Tokio documents that this count is odd while the thread is parked.
        (0..metrics.num_workers())
            .all(|thread| metrics.worker_park_unpark_count(thread).is_multiple_of(2))
    }

    pub(crate) fn has_queued_jobs(&self) -> bool {
        !self.state.lock().queue.is_empty()
    }

    /// The jobs of a kind that no worker has taken yet.
    pub(crate) fn queued_count(&self, kind: &Name) -> usize {
        self.state.lock().queue.len_of(kind.as_str())
    }

    /// Queues the jobs, those of each kind in this order. Workers call `run` for each.
    pub(crate) fn push<F>(
        self: &Arc<Self>,
        jobs: impl IntoIterator<Item = JobOfKind<J>>,
        run: fn(J) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut state = self.state.lock();
        for JobOfKind { kind, weight, job } in jobs {
            state.queue.push(kind.as_str(), weight, job);
        }

        let free_permits = self.max_workers.saturating_sub(state.active_workers);
        let new_workers = state.queue.len().min(free_permits);
        state.active_workers += new_workers;
        drop(state);

        for _ in 0..new_workers {
            self.spawn_worker(run, Duration::ZERO);
        }
    }

    fn spawn_worker<F>(self: &Arc<Self>, run: fn(J) -> F, spent_budget: Duration)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // Boxed, because tokio copies a task's future several times, and this one holds a job's.
        let worker = Box::pin(Arc::clone(self).run_worker(run, spent_budget));
        self.runtime.spawn(worker);
    }

    /// Runs queued jobs until none is left, or until other workers have all permits.
    async fn run_worker<F>(self: Arc<Self>, run: fn(J) -> F, spent_budget: Duration)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut permit = WorkerPermit {
            pool: self,
            run,
            is_held: true,
            spent_budget,
        };

        loop {
            if permit.spent_budget >= YIELD_BUDGET {
                permit.spent_budget = Duration::ZERO;
                tokio::task::yield_now().await;
            }

            let Some((kind, job)) = permit.next_job() else {
                return;
            };
            let began_at = monotonic();

            // Most jobs end in their first poll.
            let mut job_future = pin!(run(job));
            let is_done = poll_fn(|cx| Poll::Ready(job_future.as_mut().poll(cx).is_ready())).await;
            permit.charge(kind, monotonic().duration_since(began_at));
            if is_done {
                continue;
            }

            permit.hand_over();
            job_future.await;
            if !permit.try_reacquire() {
                return;
            }
        }
    }
}

/// A worker's permit to take jobs from the queue.
struct WorkerPermit<J: Send + 'static, F: Future<Output = ()> + Send + 'static> {
    pool: Arc<ExecutorPool<J>>,
    run: fn(J) -> F,
    is_held: bool,
    /// How much of [`YIELD_BUDGET`] this permit has used since its last yield.
    spent_budget: Duration,
}

impl<J: Send + 'static, F: Future<Output = ()> + Send + 'static> WorkerPermit<J, F> {
    /// The next job. If there is none, releases the permit.
    fn next_job(&mut self) -> Option<(KindIndex, J)> {
        let mut state = self.pool.state.lock();
        let job = state.queue.pop();
        if job.is_none() {
            state.active_workers -= 1;
            self.is_held = false;
        }
        job
    }

    /// Counts the time for which a job has used the worker.
    fn charge(&mut self, kind: KindIndex, duration: Duration) {
        self.spent_budget += duration;
        self.pool.state.lock().queue.charge(kind, duration);
    }

    /// Hands the permit to a new worker if jobs are queued, and releases it otherwise.
    fn hand_over(&mut self) {
        if !self.is_held {
            return;
        }
        self.is_held = false;

        let mut state = self.pool.state.lock();
        if state.queue.is_empty() {
            state.active_workers -= 1;
            return;
        }
        drop(state);

        let spent_budget = self.spent_budget + WAITING_JOB_COST;
        self.pool.spawn_worker(self.run, spent_budget);
    }

    /// Takes a permit again if one is free and jobs are queued. True if it did.
    fn try_reacquire(&mut self) -> bool {
        let mut state = self.pool.state.lock();
        self.is_held = !state.queue.is_empty() && state.active_workers < self.pool.max_workers;
        state.active_workers += usize::from(self.is_held);
        self.is_held
    }
}

impl<J: Send + 'static, F: Future<Output = ()> + Send + 'static> Drop for WorkerPermit<J, F> {
    /// Passes the permit on, so that the queue keeps moving after a panic.
    fn drop(&mut self) {
        self.hand_over();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    type JobDoneSender = mpsc::UnboundedSender<usize>;
    type TestJob = (usize, Option<oneshot::Receiver<()>>, JobDoneSender);

    async fn run((number, until, done): TestJob) {
        if let Some(until) = until {
            let _ = until.await;
        }
        let _ = done.send(number);
    }

    fn of_kind(
        kind: &str,
        jobs: impl IntoIterator<Item = TestJob>,
    ) -> impl Iterator<Item = JobOfKind<TestJob>> {
        jobs.into_iter().map(|job| JobOfKind {
            kind: Name::new(kind).unwrap(),
            weight: 1,
            job,
        })
    }

    #[tokio::test]
    async fn a_flood_of_one_kind_does_not_queue_another_behind_it() {
        let pool = Arc::new(ExecutorPool::new(Handle::current(), 1));
        let (done, mut ended) = mpsc::unbounded_channel();

        let flood = (0..100).map(|number| (number, None, done.clone()));
        pool.push(of_kind("flood", flood), run);
        pool.push(of_kind("other", [(100, None, done)]), run);

        assert_eq!(ended.recv().await, Some(0));
        assert_eq!(ended.recv().await, Some(100));
    }

    fn runtime_with_threads(count: usize) -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(count)
            .enable_all()
            .build()
            .unwrap()
    }

    #[test]
    fn waiting_jobs_do_not_block_other_jobs() {
        let runtime = runtime_with_threads(2);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 2));
        let (done, mut ended) = mpsc::unbounded_channel();

        let mut wake = Vec::new();
        let mut jobs: Vec<TestJob> = Vec::new();
        for number in 0..300 {
            let mut until = None;
            if number % 3 == 0 {
                let (sender, receiver) = oneshot::channel::<()>();
                wake.push(sender);
                until = Some(receiver);
            }
            jobs.push((number, until, done.clone()));
        }
        pool.push(of_kind("k", jobs), run);

        runtime.block_on(async {
            let mut first: Vec<usize> = Vec::new();
            while first.len() < 200 {
                first.push(ended.recv().await.unwrap());
            }
            assert!(first.iter().all(|number| number % 3 != 0), "{first:?}");

            wake.clear();
            for _ in 0..100 {
                assert_eq!(ended.recv().await.unwrap() % 3, 0);
            }

            pool.push(of_kind("k", [(300, None, done)]), run);
            assert_eq!(
                ended.recv().await,
                Some(300),
                "and workers are there for what comes later"
            );
        });
        assert_eq!(pool.state.lock().queue.len(), 0);
    }

    #[test]
    fn a_single_thread_runs_jobs_in_order() {
        let runtime = runtime_with_threads(1);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 1));
        let (done, mut ended) = mpsc::unbounded_channel();

        pool.push(
            of_kind("k", (0..1_000).map(|number| (number, None, done.clone()))),
            run,
        );
        for number in 0..1_000 {
            assert_eq!(runtime.block_on(ended.recv()), Some(number));
        }
    }

    #[test]
    fn a_computing_job_blocks_no_other_while_a_thread_is_free() {
        static GO_ON: AtomicUsize = AtomicUsize::new(0);
        async fn computes((number, _, done): TestJob) {
            while number == 0 && GO_ON.load(SeqCst) == 0 {
                std::thread::yield_now();
            }
            let _ = done.send(number);
        }

        let runtime = runtime_with_threads(2);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 2));
        let (done, mut ended) = mpsc::unbounded_channel();

        pool.push(of_kind("k", [(0, None, done.clone())]), computes);
        while !pool.state.lock().queue.is_empty() {
            std::thread::yield_now();
        }

        pool.push(of_kind("k", [(1, None, done)]), computes);
        assert_eq!(runtime.block_on(ended.recv()), Some(1));

        GO_ON.store(1, SeqCst);
        assert_eq!(runtime.block_on(ended.recv()), Some(0));
    }

    async fn panics_at_first((number, _, done): TestJob) {
        assert_ne!(number, 0, "as this test wants it");
        let _ = done.send(number);
    }

    #[test]
    fn a_panicking_job_does_not_stop_the_queue() {
        let runtime = runtime_with_threads(1);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 1));
        let (done, mut ended) = mpsc::unbounded_channel();

        for _ in 0..3 {
            pool.push(
                of_kind("k", (0..3).map(|number| (number, None, done.clone()))),
                panics_at_first,
            );
            for number in 1..3 {
                assert_eq!(runtime.block_on(ended.recv()), Some(number));
            }
        }
    }

    static AT_ONCE: AtomicUsize = AtomicUsize::new(0);
    static MAX_AT_ONCE: AtomicUsize = AtomicUsize::new(0);

    async fn busy((_, _, done): TestJob) {
        MAX_AT_ONCE.fetch_max(AT_ONCE.fetch_add(1, SeqCst) + 1, SeqCst);
        std::thread::sleep(Duration::from_micros(100));
        AT_ONCE.fetch_sub(1, SeqCst);
        let _ = done.send(0);
    }

    #[test]
    fn no_more_workers_than_threads_take_jobs() {
        let runtime = runtime_with_threads(4);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 2));
        let (done, mut ended) = mpsc::unbounded_channel();

        for _ in 0..100 {
            pool.push(
                of_kind("k", (0..5).map(|number| (number, None, done.clone()))),
                busy,
            );
        }
        for _ in 0..500 {
            runtime.block_on(ended.recv());
        }

        assert!(
            MAX_AT_ONCE.load(SeqCst) <= 2,
            "{} at once",
            MAX_AT_ONCE.load(SeqCst)
        );
        runtime.block_on(async {
            while pool.state.lock().active_workers > 0 {
                tokio::task::yield_now().await;
            }
        });
    }
}
