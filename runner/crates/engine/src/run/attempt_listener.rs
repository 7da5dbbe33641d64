//! The listeners of an attempt, from the job's slot to the store's reply to its outcome.
//!
//! `wiring/features.rs` has their list. A plain job has the same outcome without any of them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_store::{SettleReply, Settlement};

use super::ended_attempt::EndedAttempt;
use super::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;

/// The methods are in the order of their calls, and must not block. A listener that has to wait
/// returns a future, which ends before the next listener is called.
pub(crate) trait AttemptListener: Send + Sync {
    /// The job has a slot. A start check may still refuse it.
    fn on_slot_taken(&self, _job: &ActiveJob) {}

    /// The job has passed [`check_job`](super::start_check::StartCheck::check_job). [`Self::on_end`] always follows.
    fn on_start(&self, _job: &ActiveJob) {}

    /// The version in `route` is about to run.
    fn on_handler_start(&self, _job: &ActiveJob, _route: &HandlerVersionRoute) {}

    /// The handler and its transaction have ended. The retry policy then reads `attempt`, so a
    /// listener can still change the outcome.
    fn on_handler_end(&self, _attempt: &mut EndedAttempt<'_>) {}

    /// The outcome is decided, and the job still has its slot.
    fn on_end<'a>(
        &'a self,
        _job: &'a Arc<ActiveJob>,
        _settlement: &Settlement,
    ) -> Option<BoxFuture<'a, ()>> {
        None
    }

    /// The store was unavailable for these outcomes, which will be sent again.
    fn on_settle_failed(&self, _executor: &JobExecutor, _settlements: &mut [Settlement]) {}

    /// The store has answered for these outcomes. Their jobs are still in flight.
    fn on_settled(
        &self,
        _executor: &JobExecutor,
        _settlements: &[Settlement],
        _answers: &[SettleReply],
    ) {
    }
}
