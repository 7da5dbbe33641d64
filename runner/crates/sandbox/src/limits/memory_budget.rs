//! Shares `memory_total` between the running jobs. A job that finds no room waits.
//!
//! If all jobs grew until nothing was left, none could finish. So room for one job's whole limit is kept in *reserve*, and
//! lent to one waiting job at a time, the *borrower*. A job is ended only if waits form a circle.
//!
//! A kind that has much memory also leaves a *margin* of the rest to the other kinds, so that their jobs still start.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::throttled::LogThrottle;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::attempt::activity::GuestActivity;

/// A borrower that is in one statement for so long may be waiting for the lock or the connection of a waiting job.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);
/// A slow statement looks the same. So a job that has sent a request is ended only after this time, or when half of the
/// borrower's time is used up.
const SURELY_BLOCKED_AFTER: Duration = Duration::from_secs(30);
/// The margin is the memory outside the reserve, divided by this number.
const MARGIN_DIVISOR: u64 = 8;
/// How often the waiting jobs are checked, also for room that was promised to a job which has not grown.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The job can't get its memory. The trap that ends it carries this.
#[derive(Debug, thiserror::Error)]
#[error("the memory that all jobs of a runner may have is used up (--memory-total)")]
pub(crate) struct RunnerMemoryFullError;

pub(crate) struct MemoryBudget {
    cap: u64,
    /// The amount that one job could use if it ran alone.
    single_job_max: u64,
    may_wait: bool,
    /// Lets claims skip the lock while no job waits.
    has_waiters: AtomicBool,
    state: Mutex<BudgetState>,
}

/// One job's part of the budget.
pub(crate) struct MemoryHolder {
    kind: String,
    limit: u64,
    /// Whether the job keeps a connection to a database until its end.
    holds_connection: bool,
    activity: Arc<GuestActivity>,
    /// Changes only under the budget's lock.
    taken: AtomicU64,
}

#[derive(Default)]
struct BudgetState {
    in_use: u64,
    in_use_by_kind: HashMap<String, u64>,
    /// How many running jobs have each limit.
    limits: BTreeMap<u64, usize>,
    borrower: Option<Arc<MemoryHolder>>,
    /// The largest first, and else in the order of their arrival.
    waiters: Vec<Waiter>,
    checked_at: Option<Monotonic>,
    log_throttle: LogThrottle,
}

struct Waiter {
    holder: Arc<MemoryHolder>,
    bytes: u64,
    answer: oneshot::Sender<Result<(), RunnerMemoryFullError>>,
}

impl MemoryHolder {
    pub(crate) fn new(
        kind: &str,
        limit: u64,
        holds_connection: bool,
        activity: Arc<GuestActivity>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kind: kind.to_owned(),
            limit,
            holds_connection,
            activity,
            taken: AtomicU64::new(0),
        })
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    pub(crate) fn taken(&self) -> u64 {
        self.taken.load(Relaxed)
    }

    fn growth_max(&self) -> u64 {
        self.limit.saturating_sub(self.taken())
    }
}

impl MemoryBudget {
    pub(crate) fn new(cap: u64) -> Self {
        Self {
            cap,
            single_job_max: cap,
            may_wait: true,
            has_waiters: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    /// Nobody waits for such a run, so it ends at once if it finds no room.
    pub(crate) fn for_background_runs(cap: u64, single_job_max: u64) -> Self {
        Self {
            single_job_max,
            may_wait: false,
            ..Self::new(cap)
        }
    }

    pub(crate) fn in_use(&self) -> u64 {
        self.state.lock().in_use
    }

    pub(crate) fn cap(&self) -> u64 {
        self.cap
    }

    pub(crate) fn single_job_max(&self) -> u64 {
        self.single_job_max
    }

    pub(crate) fn has_waiting_job(&self, kind: &str) -> bool {
        self.has_waiters.load(Relaxed)
            && self
                .state
                .lock()
                .waiters
                .iter()
                .any(|waiter| waiter.holder.kind == kind)
    }

    /// Counts a job that starts. [`Self::leave`] must follow.
    pub(crate) fn join(&self, holder: &MemoryHolder) {
        *self.state.lock().limits.entry(holder.limit).or_default() += 1;
    }

    /// Frees all that a job has taken.
    pub(crate) fn leave(&self, holder: &Arc<MemoryHolder>) {
        let state = &mut *self.state.lock();
        state.give_back(holder, holder.taken());
        state
            .waiters
            .retain(|waiter| !Arc::ptr_eq(&waiter.holder, holder));
        state
            .borrower
            .take_if(|borrower| Arc::ptr_eq(borrower, holder));

        if let Some(count) = state.limits.get_mut(&holder.limit) {
            *count -= 1;
        }
        state.limits.retain(|_, count| *count > 0);
        self.distribute(state);
    }

    pub(crate) fn give_back(&self, holder: &MemoryHolder, bytes: u64) {
        let state = &mut *self.state.lock();
        state.give_back(holder, bytes);
        self.distribute(state);
    }

    /// Takes `bytes` if there is room now.
    pub(crate) fn try_take(&self, holder: &Arc<MemoryHolder>, bytes: u64) -> bool {
        let state = &mut *self.state.lock();
        let has_room = self.has_room(state, holder, bytes);
        if has_room {
            state.take(holder, bytes);
        }
        has_room
    }

    /// Waits for `bytes`. That time doesn't count against the job's timeout.
    ///
    /// # Errors
    /// When the job must end, so that another can finish.
    pub(crate) async fn take(
        &self,
        holder: &Arc<MemoryHolder>,
        bytes: u64,
    ) -> Result<(), RunnerMemoryFullError> {
        if !self.may_wait {
            return self
                .try_take(holder, bytes)
                .then_some(())
                .ok_or(RunnerMemoryFullError);
        }

        let _pause = holder.activity.clock.pause();
        let mut answer = self.line_up(holder, bytes);
        loop {
            tokio::select! {
                answered = &mut answer => return answered.unwrap_or(Err(RunnerMemoryFullError)),
                () = tokio::time::sleep(CHECK_INTERVAL) => self.check_waiters(),
            }
        }
    }

    /// Each waiting job has a timer, and one check serves them all.
    fn check_waiters(&self) {
        let now = monotonic();
        let state = &mut *self.state.lock();
        if state
            .checked_at
            .is_none_or(|checked_at| now >= checked_at + CHECK_INTERVAL)
        {
            state.checked_at = Some(now);
            self.distribute(state);
        }
    }

    fn line_up(
        &self,
        holder: &Arc<MemoryHolder>,
        bytes: u64,
    ) -> oneshot::Receiver<Result<(), RunnerMemoryFullError>> {
        let (answer, answered) = oneshot::channel();
        let state = &mut *self.state.lock();
        state.waiters.push(Waiter {
            holder: Arc::clone(holder),
            bytes,
            answer,
        });
        self.distribute(state);

        if !state.waiters.is_empty()
            && let Some(left_out) = state.log_throttle.admit(monotonic())
        {
            tracing::warn!(kind = %holder.kind, left_out, "jobs wait for memory, because memory_total is used up");
        }
        answered
    }

    /// What the jobs other than the borrower may have together. The reserve is at most half, so that a few small jobs
    /// with a high limit still run side by side.
    fn shared_cap(&self, state: &BudgetState) -> u64 {
        let largest_limit = state.limits.last_key_value().map_or(0, |(limit, _)| *limit);
        let reserve = if self.may_wait {
            largest_limit.min(self.cap / 2)
        } else {
            0
        };
        self.cap - reserve
    }

    fn margin(&self, state: &BudgetState) -> u64 {
        if self.may_wait {
            self.shared_cap(state) / MARGIN_DIVISOR
        } else {
            0
        }
    }

    fn has_room(&self, state: &BudgetState, holder: &Arc<MemoryHolder>, bytes: u64) -> bool {
        if state.in_use + bytes > self.cap {
            return false;
        }
        if state.is_borrower(holder) {
            return true;
        }

        // A borrower that needs more than the reserve waits for running jobs to end, so no new one may take their room.
        let is_new = holder.taken() == 0;
        if is_new && state.is_borrower_waiting() {
            return false;
        }
        let lent = state
            .borrower
            .as_ref()
            .map_or(0, |borrower| borrower.taken());
        let margin = self.margin(state);
        let of_kind = state.in_use_by_kind.get(&holder.kind).copied().unwrap_or(0);
        let left_free = if of_kind + bytes > margin { margin } else { 0 };
        state.in_use - lent + bytes + left_free <= self.shared_cap(state)
    }

    /// Answers each waiting job that can be answered.
    fn distribute(&self, state: &mut BudgetState) {
        let is_loan_needless = state.in_use + self.margin(state) <= self.shared_cap(state);
        if is_loan_needless && !state.is_borrower_waiting() {
            state.borrower = None;
        }

        self.serve_all_with_room(state);
        if let Some(next) = state.next_borrower()
            && self.may_take_over(state, &next)
        {
            state.borrower = Some(next);
            self.serve_all_with_room(state);
        }

        self.help_blocked_borrower(state);
        if let Some(index) = state.job_to_end_for_the_borrower() {
            state.refuse(index);
        }
        self.has_waiters.store(!state.waiters.is_empty(), Relaxed);
    }

    /// A borrower that uses little, perhaps for hours, hands the reserve to a larger job that can finish with what is free.
    fn may_take_over(&self, state: &BudgetState, next: &MemoryHolder) -> bool {
        let Some(borrower) = &state.borrower else {
            return true;
        };
        next.taken() > borrower.taken()
            && state.in_use + next.growth_max() <= self.cap
            && !borrower.activity.has_transaction()
    }

    /// Within a kind, the job that has come furthest goes first, and the next only if there is room for both to finish.
    /// Otherwise all jobs of a backlog would grow in step, and only the borrower would end.
    fn serve_all_with_room(&self, state: &mut BudgetState) {
        state
            .waiters
            .sort_by_key(|waiter| Reverse(waiter.holder.taken()));

        let mut promised_by_kind = HashMap::<String, u64>::new();
        let mut index = 0;
        while let Some(Waiter { holder, bytes, .. }) = state.waiters.get(index) {
            let promised = promised_by_kind.get(&holder.kind).copied().unwrap_or(0);
            let is_borrower = state.is_borrower(holder);
            let needed = if is_borrower {
                *bytes
            } else {
                bytes + promised
            };
            if !self.has_room(state, holder, needed) {
                index += 1;
                continue;
            }

            let holder = Arc::clone(holder);
            // A job that only starts may well stay small.
            let is_growing = holder.taken() > 0;
            state.serve(index);
            if is_growing && !is_borrower {
                *promised_by_kind.entry(holder.kind.clone()).or_default() += holder.growth_max();
            }
        }
    }

    /// If the borrower seems to wait for a job that waits for it, that job may use the reserve too, or else ends.
    fn help_blocked_borrower(&self, state: &mut BudgetState) {
        let Some(borrower) = &state.borrower else {
            return;
        };
        let statement_time = borrower.activity.time_in_statement().unwrap_or_default();
        if statement_time < BLOCKED_AFTER {
            return;
        }
        let time_left = borrower
            .activity
            .clock
            .deadline()
            .saturating_duration_since(monotonic());
        let is_surely_blocked = statement_time >= time_left.min(SURELY_BLOCKED_AFTER);

        let with_transaction = state.position(|holder| holder.activity.has_transaction());
        let Some(index) =
            with_transaction.or_else(|| state.position(|holder| holder.holds_connection))
        else {
            return;
        };
        if state.in_use + state.waiters[index].bytes <= self.cap {
            state.serve(index);
        } else if is_surely_blocked || !state.waiters[index].holder.activity.has_sent() {
            state.refuse(index);
        }
    }
}

impl BudgetState {
    fn take(&mut self, holder: &MemoryHolder, bytes: u64) {
        holder.taken.fetch_add(bytes, Relaxed);
        self.in_use += bytes;

        match self.in_use_by_kind.get_mut(&holder.kind) {
            Some(of_kind) => *of_kind += bytes,
            None => _ = self.in_use_by_kind.insert(holder.kind.clone(), bytes),
        }
    }

    fn give_back(&mut self, holder: &MemoryHolder, bytes: u64) {
        holder.taken.fetch_sub(bytes, Relaxed);
        self.in_use -= bytes;

        if let Some(of_kind) = self.in_use_by_kind.get_mut(&holder.kind) {
            *of_kind -= bytes;
        }
    }

    fn serve(&mut self, index: usize) {
        let waiter = self.waiters.remove(index);
        self.take(&waiter.holder, waiter.bytes);
        // A job that was stopped meanwhile frees this when it leaves.
        let _ = waiter.answer.send(Ok(()));
    }

    fn refuse(&mut self, index: usize) {
        let _ = self
            .waiters
            .remove(index)
            .answer
            .send(Err(RunnerMemoryFullError));
    }

    /// The index of the first waiting job that matches.
    fn position(&self, matches: impl Fn(&Arc<MemoryHolder>) -> bool) -> Option<usize> {
        self.waiters
            .iter()
            .position(|waiter| matches(&waiter.holder))
    }

    fn is_borrower(&self, holder: &Arc<MemoryHolder>) -> bool {
        self.borrower
            .as_ref()
            .is_some_and(|borrower| Arc::ptr_eq(borrower, holder))
    }

    fn is_borrower_waiting(&self) -> bool {
        self.position(|holder| self.is_borrower(holder)).is_some()
    }

    /// Others may be waiting for the locks of a transaction, so its job goes first.
    fn next_borrower(&self) -> Option<Arc<MemoryHolder>> {
        let index = self
            .position(|holder| holder.activity.has_transaction())
            .unwrap_or(0);
        self.waiters
            .get(index)
            .map(|waiter| Arc::clone(&waiter.holder))
    }

    /// If even the borrower waits, and only waiting jobs have memory, one of them must end. That costs an attempt only if
    /// it has sent a request.
    fn job_to_end_for_the_borrower(&self) -> Option<usize> {
        let of_waiters: u64 = self
            .waiters
            .iter()
            .map(|waiter| waiter.holder.taken())
            .sum();
        if of_waiters < self.in_use || !self.is_borrower_waiting() {
            return None;
        }

        let (index, _) = self
            .waiters
            .iter()
            .enumerate()
            .filter(|(_, waiter)| waiter.holder.taken() > 0 && !self.is_borrower(&waiter.holder))
            .max_by_key(|(_, waiter)| {
                (!waiter.holder.activity.has_sent(), waiter.holder.taken())
            })?;
        Some(index)
    }
}

#[cfg(test)]
mod tests;
