//! The checks before a start, which decide whether a job starts, on which version, and how.
//!
//! `wiring/features.rs` has their list. The defaults below describe a plain job.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_core::names::Name;
use hourhand_handlers::KindHandlerVersions;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_store::Settlement;

use super::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;
use crate::shared::claim_limits::{ClaimDemand, ClaimLimits};

/// The methods are in the order of their calls. Those that wait return `None` for a job that
/// doesn't concern them, so that such a job costs no allocation.
pub(crate) trait StartCheck: Send + Sync {
    /// Whether no job of a kind may start at `now_ms`, on the store's clock. Called before a claim,
    /// and again just before an attempt.
    fn blocks_kind(&self, _kind: &Name, _now_ms: &dyn Fn() -> u64) -> bool {
        false
    }

    /// Lowers the number of jobs that the next claim may take.
    fn limit_claim(&self, _demand: &ClaimDemand<'_>, _limits: &mut ClaimLimits) {}

    /// Checks a job that has a slot.
    fn check_job<'a>(
        &'a self,
        _executor: &'a Arc<JobExecutor>,
        _job: &'a Arc<ActiveJob>,
    ) -> Option<BoxFuture<'a, StartVerdict>> {
        None
    }

    /// A route that replaces the direct one to the stable version.
    fn choose_version(
        &self,
        _job: &ActiveJob,
        _versions: &KindHandlerVersions,
    ) -> Option<HandlerVersionRoute> {
        None
    }

    /// Runs the job in place of a plain attempt, if its sort of handler needs work around the attempt.
    fn run_instead<'a>(
        &'a self,
        _executor: &'a Arc<JobExecutor>,
        _job: &'a Arc<ActiveJob>,
        _route: &'a HandlerVersionRoute,
    ) -> Option<BoxFuture<'a, Settlement>> {
        None
    }
}

#[allow(clippy::large_enum_variant, reason = "only returned, and never stored")]
pub(crate) enum StartVerdict {
    Start,
    /// The job gets no attempt now. This settlement makes it wait, or ends it.
    Settle(Settlement),
}
