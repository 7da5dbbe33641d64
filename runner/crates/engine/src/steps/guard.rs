//! Keeps runs from handlers and runners without steps, which would start them from the top.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_admin::fleet::report::{LiveRunner, live};
use hourhand_admin::json::stats_out::is_live;
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_core::troubles::{self, Trouble};
use hourhand_store::{Pulse, Reports, SessionId};
use parking_lot::Mutex;

use crate::canaries::versions::Version;
use crate::run::executor::Executor;
use crate::shared::active_job::ActiveJob;
use crate::shared::next_due::NextDue;

/// The longest time until a job that must wait is checked again, in milliseconds.
const WAIT_MS_MAX: u64 = 30_000;

#[derive(Default)]
pub(crate) struct Guard {
    /// The live sessions that support steps. Their reports are parsed only once.
    new: Mutex<BTreeSet<SessionId>>,
    /// The live runners that don't.
    old: Mutex<Vec<LiveRunner>>,
    /// The kind of the last run that found no version with steps, and the store's time then.
    stranded: Mutex<Option<(Name, u64)>>,
    /// Whether this runner sweeps for all.
    pub(super) sweeps: tokio::sync::watch::Sender<bool>,
}

impl Guard {
    /// Takes in the reply to a heartbeat of the session `own`, and sets the troubles.
    pub(crate) fn beat(
        &self,
        own: &SessionId,
        pulse: &Pulse,
        reports: &Reports,
        next_due: &NextDue,
    ) {
        let (now_ms, said) = (pulse.now_us / 1_000, next_due.served.said());
        let has_steps = |kind: &Name| said.report.steps.iter().flatten().any(|it| it == kind);
        let mut new = self.new.lock();
        let sessions = pulse
            .sessions
            .iter()
            .filter(|seen| is_live(seen, now_ms))
            .cloned();
        let (known, others): (Vec<_>, Vec<_>) =
            sessions.partition(|seen| new.contains(&seen.session));
        let mut old = live(&others, reports, now_ms);
        *new = known.into_iter().map(|seen| seen.session).collect();
        new.extend(
            old.extract_if(.., |it| it.steps().is_some())
                .map(|it| it.session),
        );
        self.sweeps.send_replace(new.first() == Some(own));
        let endangers = |runner: &&LiveRunner| {
            next_due
                .lanes()
                .all
                .iter()
                .any(|lane| has_steps(&lane.kind) && runner.endangers_runs(&lane.queue))
        };
        let runner = old.iter().find(endangers).map(|it| &it.info.name);
        if runner.is_some() && !troubles::current().contains_key(Trouble::OldRunner.as_str()) {
            tracing::error!(
                runner,
                "a runner without support for steps serves a queue of runs"
            );
        }
        Trouble::OldRunner.set("no run starts beside", runner);
        *self.old.lock() = old;
        let mut stranded = self.stranded.lock();
        stranded
            .take_if(|(kind, at_ms)| has_steps(kind) || now_ms.abs_diff(*at_ms) > 2 * WAIT_MS_MAX);
        Trouble::NoSteps.set("kind", stranded.as_ref().map(|(kind, _)| kind));
    }
}

/// The version that may run a job, or else an outcome that uses no attempt.
pub(crate) async fn admit(
    executor: &Executor,
    job: &ActiveJob,
    version: Version,
) -> Result<Version, Outcome> {
    let guard = &executor.served.steps;
    match (version.handler.steps, job.job.has_stepped()) {
        _ if job.job.event().is_some() => return Ok(version),
        (true, false)
            if guard
                .old
                .lock()
                .iter()
                .any(|it| it.endangers_runs(&job.job.queue)) => {}
        (false, true) => {
            let served = Arc::clone(&executor.served);
            let last = executor
                .state
                .io
                .spawn_blocking(move || served.registry.with_steps(&version.handler));
            if let Ok(Some(handler)) = last.await {
                return Ok(handler.into());
            }
            if guard
                .stranded
                .lock()
                .replace((job.job.kind.clone(), job.taken_ms))
                .is_none()
            {
                tracing::error!(kind = %job.job.kind, "open runs wait for a version with steps");
            }
        }
        _ => return Ok(version),
    }
    let age_ms = job.taken_ms.saturating_sub(job.job.enqueued_ms);
    Err(Outcome::Snoozed {
        delay_ms: (age_ms / 4).clamp(1_000, WAIT_MS_MAX),
    })
}
