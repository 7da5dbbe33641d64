//! Runs jobs that have a slot on the guest threads.
//!
//! Most runs take microseconds, too little to spawn, queue and wake a task for each. Instead, a few
//! *workers* take jobs from one queue and run them in sequence. If a job has to wait (for a call,
//! its turn, a timer), its worker first hands the queue over to another worker.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use tokio::runtime::Handle;

/// A worker yields its thread to other tasks after this many jobs.
const JOBS_IN_A_ROW: usize = 64;
/// A job that has to wait uses this much more of the budget. So the jobs whose replies have come
/// end before many more begin, and the live instances stay in the processor's cache. It costs
/// nothing while guests compute, because each yield would then delay the queue by a time slice.
const WAITING_JOB_ADDS: usize = 7;

/// A pool of workers. `J` is the type of a job.
pub(crate) struct ExecutorPool<J> {
    guests: Handle,
    /// How many workers may take from the queue at once: as many as there are threads.
    most: usize,
    guests_compute: Box<dyn Fn() -> bool + Send + Sync>,
    inner: Mutex<Inner<J>>,
}

struct Inner<J> {
    queue: VecDeque<J>,
    /// Workers that are taking from the queue, not counting those whose job waits.
    working: usize,
}

impl<J: Send + 'static> ExecutorPool<J> {
    /// Jobs will run on `runtime`, which has `threads` threads.
    pub(crate) fn new(
        runtime: Handle,
        threads: usize,
        has_computing_guests: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new(Inner {
            queue: VecDeque::new(),
            working: 0,
        });
        Self {
            guests: runtime,
            most: threads.max(1),
            guests_compute: Box::new(has_computing_guests),
            inner: state,
        }
    }

    /// Whether all guest threads have work now.
    pub(crate) fn is_saturated(&self) -> bool {
        let metrics = self.guests.metrics();
        // The count is odd while a thread sleeps.
        (0..metrics.num_workers())
            .all(|thread| metrics.worker_park_unpark_count(thread).is_multiple_of(2))
    }

    /// Queues the jobs in this order. Workers call `run` for each.
    pub(crate) fn push<F>(self: &Arc<Self>, jobs: impl IntoIterator<Item = J>, run: fn(J) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut state = self.inner.lock();
        state.queue.extend(jobs);
        let free_permits = self.most.saturating_sub(state.working);
        let new_workers = state.queue.len().min(free_permits);
        state.working += new_workers;
        drop(state);

        for _ in 0..new_workers {
            self.guests.spawn(Arc::clone(self).work(run, 0));
        }
    }

    /// Runs queued jobs until none is left, or until other workers have all permits.
    async fn work<F>(self: Arc<Self>, run: fn(J) -> F, spent_budget: usize)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut permit = Place {
            pool: self,
            run,
            taken: true,
            in_a_row: spent_budget,
        };

        loop {
            if permit.in_a_row >= JOBS_IN_A_ROW {
                permit.in_a_row = 0;
                tokio::task::yield_now().await;
            }

            let Some(job) = permit.next() else { return };
            permit.in_a_row += 1;

            // Most jobs end in their first poll.
            let mut job_future = pin!(run(job));
            let is_done = poll_fn(|cx| Poll::Ready(job_future.as_mut().poll(cx).is_ready())).await;
            if is_done {
                continue;
            }

            permit.leave();
            job_future.await;
            if !permit.take_again() {
                return;
            }
        }
    }
}

/// A worker's permit to take jobs from the queue.
struct Place<J: Send + 'static, F: Future<Output = ()> + Send + 'static> {
    pool: Arc<ExecutorPool<J>>,
    run: fn(J) -> F,
    taken: bool,
    /// How much of [`JOBS_IN_A_ROW`] this permit has used since its last yield.
    in_a_row: usize,
}

impl<J: Send + 'static, F: Future<Output = ()> + Send + 'static> Place<J, F> {
    /// The next job. If there is none, releases the permit.
    fn next(&mut self) -> Option<J> {
        let mut state = self.pool.inner.lock();
        let job = state.queue.pop_front();
        if job.is_none() {
            state.working -= 1;
            self.taken = false;
        }
        job
    }

    /// Hands the permit to a new worker if jobs are queued, and releases it otherwise.
    fn leave(&mut self) {
        if !self.taken {
            return;
        }
        self.taken = false;

        let mut state = self.pool.inner.lock();
        if state.queue.is_empty() {
            state.working -= 1;
            return;
        }
        drop(state);

        let spent_budget = if (self.pool.guests_compute)() {
            0
        } else {
            self.in_a_row + WAITING_JOB_ADDS
        };
        let next_worker = Arc::clone(&self.pool).work(self.run, spent_budget);
        self.pool.guests.spawn(next_worker);
    }

    /// Takes a permit again if one is free and jobs are queued. True if it did.
    fn take_again(&mut self) -> bool {
        let mut state = self.pool.inner.lock();
        self.taken = !state.queue.is_empty() && state.working < self.pool.most;
        state.working += usize::from(self.taken);
        self.taken
    }
}

impl<J: Send + 'static, F: Future<Output = ()> + Send + 'static> Drop for Place<J, F> {
    /// Passes the permit on, so that the queue keeps moving after a panic.
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;
    use std::time::Duration;

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    type Done = mpsc::UnboundedSender<usize>;
    type Job = (usize, Option<oneshot::Receiver<()>>, Done);

    async fn run((number, until, done): Job) {
        if let Some(until) = until {
            let _ = until.await;
        }
        let _ = done.send(number);
    }

    fn threads(count: usize) -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(count)
            .enable_all()
            .build()
            .unwrap()
    }

    #[test]
    fn jobs_that_wait_keep_none_of_the_others() {
        let runtime = threads(2);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 2, || false));
        let (done, mut ended) = mpsc::unbounded_channel();

        let mut wake = Vec::new();
        let mut jobs: Vec<Job> = Vec::new();
        for number in 0..300 {
            let mut until = None;
            if number % 3 == 0 {
                let (sender, receiver) = oneshot::channel::<()>();
                wake.push(sender);
                until = Some(receiver);
            }
            jobs.push((number, until, done.clone()));
        }
        pool.push(jobs, run);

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

            pool.push([(300, None, done)], run);
            assert_eq!(
                ended.recv().await,
                Some(300),
                "and workers are there for what comes later"
            );
        });
        assert_eq!(pool.inner.lock().queue.len(), 0);
    }

    #[test]
    fn a_single_thread_runs_them_in_their_order() {
        let runtime = threads(1);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 1, || false));
        let (done, mut ended) = mpsc::unbounded_channel();

        pool.push((0..1_000).map(|number| (number, None, done.clone())), run);
        for number in 0..1_000 {
            assert_eq!(runtime.block_on(ended.recv()), Some(number));
        }
    }

    #[test]
    fn a_job_that_computes_keeps_none_waiting_while_a_thread_is_free() {
        static GO_ON: AtomicUsize = AtomicUsize::new(0);
        async fn computes((number, _, done): Job) {
            while number == 0 && GO_ON.load(SeqCst) == 0 {
                std::thread::yield_now();
            }
            let _ = done.send(number);
        }

        let runtime = threads(2);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 2, || false));
        let (done, mut ended) = mpsc::unbounded_channel();

        pool.push([(0, None, done.clone())], computes);
        while !pool.inner.lock().queue.is_empty() {
            std::thread::yield_now();
        }

        pool.push([(1, None, done)], computes);
        assert_eq!(runtime.block_on(ended.recv()), Some(1));

        GO_ON.store(1, SeqCst);
        assert_eq!(runtime.block_on(ended.recv()), Some(0));
    }

    async fn panics_at_first((number, _, done): Job) {
        assert_ne!(number, 0, "as this test wants it");
        let _ = done.send(number);
    }

    #[test]
    fn a_panic_stops_nobody_else() {
        let runtime = threads(1);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 1, || false));
        let (done, mut ended) = mpsc::unbounded_channel();

        for _ in 0..3 {
            pool.push(
                (0..3).map(|number| (number, None, done.clone())),
                panics_at_first,
            );
            for number in 1..3 {
                assert_eq!(runtime.block_on(ended.recv()), Some(number));
            }
        }
    }

    static AT_ONCE: AtomicUsize = AtomicUsize::new(0);
    static MOST: AtomicUsize = AtomicUsize::new(0);

    async fn busy((_, _, done): Job) {
        MOST.fetch_max(AT_ONCE.fetch_add(1, SeqCst) + 1, SeqCst);
        std::thread::sleep(Duration::from_micros(100));
        AT_ONCE.fetch_sub(1, SeqCst);
        let _ = done.send(0);
    }

    #[test]
    fn no_more_workers_than_threads_take_jobs() {
        let runtime = threads(4);
        let pool = Arc::new(ExecutorPool::new(runtime.handle().clone(), 2, || false));
        let (done, mut ended) = mpsc::unbounded_channel();

        for _ in 0..100 {
            pool.push((0..5).map(|number| (number, None, done.clone())), busy);
        }
        for _ in 0..500 {
            runtime.block_on(ended.recv());
        }

        assert!(MOST.load(SeqCst) <= 2, "{} at once", MOST.load(SeqCst));
        runtime.block_on(async {
            while pool.inner.lock().working > 0 {
                tokio::task::yield_now().await;
            }
        });
    }
}
