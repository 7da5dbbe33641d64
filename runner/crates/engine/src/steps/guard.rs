//! Watches for runners and handlers without steps, which would start a run again from its top.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_core::troubles::{self, Trouble};
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::report::{LiveRunner, live};
use hourhand_handlers::route::Wait;
use hourhand_store::{Pulse, Reports, SessionId};
use parking_lot::Mutex;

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

    /// Whether a live runner without support for steps takes jobs of this queue.
    pub(crate) fn has_old_runner_for(&self, queue: &Name) -> bool {
        self.old.lock().iter().any(|it| it.endangers_runs(queue))
    }

    /// The outcome of a job that must wait, which uses no attempt. A run without a version becomes a trouble.
    pub(crate) fn postpone(&self, job: &ActiveJob, wait: Wait) -> Outcome {
        if wait == Wait::NoVersionWithSteps {
            let kind = &job.job.kind;
            let before = self.stranded.lock().replace((kind.clone(), job.taken_ms));
            if before.is_none() {
                tracing::error!(%kind, "open runs wait for a version with steps");
            }
        }

        let age_ms = job.taken_ms.saturating_sub(job.job.enqueued_ms);
        Outcome::Snoozed {
            delay_ms: (age_ms / 4).clamp(1_000, WAIT_MS_MAX),
        }
    }
}
