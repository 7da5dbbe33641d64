//! The loop that checks for problems, and passes them to the alerters.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving;
use hourhand_fleet::open_alert::Subject;
use hourhand_fleet::report::{LiveRunner, outboxes};
use hourhand_handlers::canary::Event;
use hourhand_store::store_view::{Seen, StoreView};
use hourhand_store::{Store, StoreError};
use hourhand_telemetry::status::{NotReady, READY_FOR, RunnerStatus};
use hourhand_util::phrases::span;
use hourhand_util::units::counted;

use super::board::Board;
use super::canaries::{self, CanaryEvents};
use super::dead_letters::{DeadLetters, News, PERIOD};
use super::lasting::Lasting;
use super::ledger::Ledger;
use super::message::{Context, Message};
use super::outboxes::Outboxes;
use super::outlet::Outlet;
use super::overdue::is_limited;
use super::queues::Queues;
use super::versions::Versions;
use crate::verdict::{self, Verdict};
use crate::verdicts::Verdicts;

/// The longest time between two checks while something is late.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The longest time between two checks of the store while nothing is late.
const IDLE_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

pub(super) struct Watcher {
    after: Duration,
    view: Arc<StoreView>,
    verdicts: Verdicts,
    runner: Option<RunnerStatus>,
    context: Context,
    /// `None` without a webhook.
    ledger: Option<Ledger>,
    store: OfStore,
    /// `watch` has not been able to read the store since then.
    failing: Option<Monotonic>,
}

/// The state of the alerts about the store, while this process reports them.
struct OfStore {
    queues: Queues,
    dead: DeadLetters,
    canaries: CanaryEvents,
    outboxes: Outboxes,
    versions: Versions,
    lasting: Lasting,
    /// The store's name, which begins the keys of its alerts.
    name: Option<String>,
    next_look: Monotonic,
}

impl OfStore {
    fn new(alert_after: Duration) -> Self {
        let now = monotonic();
        Self {
            queues: Queues::new(alert_after, now),
            dead: DeadLetters::new(now),
            canaries: CanaryEvents::default(),
            outboxes: Outboxes::new(alert_after),
            versions: Versions::new(alert_after),
            lasting: Lasting::new(alert_after),
            name: None,
            next_look: now,
        }
    }
}

impl Watcher {
    pub(super) fn new(
        name: String,
        alert_after: Duration,
        view: Arc<StoreView>,
        runner: Option<RunnerStatus>,
        ledger: Option<Ledger>,
    ) -> Self {
        let context = Context {
            runner: name,
            store: view.store().describe(),
            ..Context::default()
        };
        let own_claims = runner.as_ref().map(|runner| runner.claims.clone());

        Self {
            after: alert_after,
            verdicts: Verdicts::new(view.clone(), own_claims),
            view,
            runner,
            context,
            ledger,
            store: OfStore::new(alert_after),
            failing: None,
        }
    }

    /// Checks for problems until the future is dropped.
    pub(super) async fn run(mut self, board: &Board) {
        let mut was_reporter = false;

        loop {
            let began = monotonic();
            self.look_at_claims(board);

            let is_reporter = self
                .runner
                .as_ref()
                .is_none_or(|runner| runner.reporter.is_chosen());
            if !is_reporter {
                // Another runner reports. If this one takes over, it must start from that moment.
                self.store = OfStore::new(self.after);
                if was_reporter {
                    board.hand_over();
                }
            } else if self.store.next_look <= began || board.has_recovering_alert() {
                let result = self.look_at_store(board).await;
                self.look_at_error(result.err(), board);
            }
            was_reporter = is_reporter;

            let interval = CHECK_INTERVAL_MAX.min(self.after / 3);
            let next_check = (began + interval).max(monotonic());
            rest(next_check, interval).await;
        }
    }

    /// Alerts if this runner's own claims fail. A runner whose slots are all busy is healthy: jobs
    /// that wait for it get the alert `overdue`.
    fn look_at_claims(&mut self, board: &Board) {
        let Some(runner) = &self.runner else { return };
        self.context.last_claim_seconds = Some(runner.claims.since_good().as_secs());
        self.context.round_trip_ms = runner
            .claims
            .round_trip()
            .map(|took| took.as_millis() as u64);

        let name = &self.context.runner;
        let message = |text| {
            let key = format!("claims/{name}");
            Message::new(Subject::Claims, key, text, &self.context)
        };

        let readiness = runner.claims.ready();
        let is_healthy = matches!(readiness, Ok(()) | Err(NotReady::Full { .. }));
        let resolution = message(format!("runner {name} claims jobs again"));
        board.track_recovery(resolution, is_healthy, monotonic(), self.after);

        if let Err(ref reason @ NotReady::NoClaim { since, ref error }) = readiness
            && since >= self.after.max(READY_FOR)
        {
            let problem = match error {
                Some(error @ (StoreError::Unreachable(_) | StoreError::NotReady(_))) => {
                    verdict::unknown(error)
                }
                _ => verdict::runners::failing_claims(),
            };
            let message =
                message(format!("runner {name} starts no jobs: {reason}")).about(&problem);
            if !board.is_open(&message.key) {
                board.publish(message);
            }
        }
    }

    /// Alerts if `hourhand watch` can't read the store. In a runner, the alert about claims covers that.
    fn look_at_error(&mut self, error: Option<StoreError>, board: &Board) {
        if self.runner.is_some() {
            return;
        }

        let name = &self.context.runner;
        let message =
            |text| Message::new(Subject::Store, format!("store/{name}"), text, &self.context);
        let resolution = message(format!("{name} can read the store again"));
        board.track_recovery(resolution, error.is_none(), monotonic(), self.after);

        let Some(error) = error else {
            self.failing = None;
            return;
        };

        let now = monotonic();
        let unreadable_since = *self.failing.get_or_insert(now);
        let outage = now.saturating_duration_since(unreadable_since);

        let text = format!(
            "{name} has not been able to read the store for {}: {error}",
            span(outage)
        );
        let message = message(text).about(&verdict::unknown(&error));
        if outage >= self.after && !board.is_open(&message.key) {
            board.publish(message);
        }
    }

    /// Reads the latest verdict, passes it to every alerter, and schedules the next check.
    async fn look_at_store(&mut self, board: &Board) -> Result<(), StoreError> {
        let began = monotonic();
        let (verdict, reading) = match self.verdicts.read().await {
            Ok(latest) => latest,
            Err(error) => {
                self.look_at_outboxes(board, None);
                return Err(error);
            }
        };

        if self.store.name.is_none() {
            self.store.name = Some(name_of(&**self.view.store()).await?);
        }
        if let Some(ledger) = &self.ledger {
            ledger.inherit(board).await;
        }
        self.update_context(&reading);
        self.look_at_outboxes(board, Some(&verdict.runners));

        let outlet = Outlet {
            board,
            context: &self.context,
            store: self.store.name.as_deref().unwrap_or_default(),
        };
        let store = &**self.view.store();
        self.store
            .versions
            .look(&verdict.differences, began, &outlet);
        self.store.lasting.look(&verdict, began, &outlet);

        self.store.dead.look(store, &reading.counts).await?;
        for (kind, update) in self.store.dead.news(began) {
            report_dead(kind, &update, &outlet);
        }
        for (kind, event) in self.store.canaries.look(store, &reading).await? {
            report_canary(&kind, &event, &outlet);
        }

        let is_runner = self.runner.is_some();
        self.store.queues.look(&verdict, is_runner, began, &outlet);
        if let Some(ledger) = &mut self.ledger {
            ledger.end_left(&verdict, began, &outlet);
        }

        self.store.next_look = began + self.min_time_to_next_check(&verdict);
        Ok(())
    }

    fn update_context(&mut self, reading: &Seen) {
        let runners = || serving(&reading.sessions, reading.counts.now_ms);
        self.context.slots = Some(runners().map(|info| info.concurrency).sum());
        self.context.running = Some(runners().map(|info| info.running).sum());

        if self.runner.is_none() {
            self.context.round_trip_ms = Some(reading.took.as_millis() as u64);
        }
    }

    /// While nothing is late, one check in each `alert_after` is early enough.
    fn min_time_to_next_check(&self, verdict: &Verdict) -> Duration {
        let has_late_jobs = verdict
            .problems
            .iter()
            .any(|problem| problem.is_overdue() || is_limited(problem));
        let is_idle =
            !has_late_jobs && self.store.outboxes.is_calm() && self.store.lasting.is_calm();

        if is_idle {
            IDLE_CHECK_INTERVAL_MAX.min(self.after)
        } else {
            Duration::ZERO
        }
    }

    /// Checks the outbox tables. `runners` is `None` if the store can't be read. A runner then still
    /// has its own reports.
    fn look_at_outboxes(&mut self, board: &Board, runners: Option<&[LiveRunner]>) {
        let Some(store) = &self.store.name else {
            return;
        };
        let now = monotonic();
        let outlet = Outlet {
            board,
            context: &self.context,
            store,
        };

        let Some(runners) = runners else {
            let own_reports = self
                .runner
                .iter()
                .flat_map(|runner| runner.metrics.outboxes.reports())
                .collect();
            return self.store.outboxes.look(own_reports, now, &outlet);
        };

        self.store.outboxes.look(outboxes(runners), now, &outlet);
        if !runners.is_empty() {
            self.store.outboxes.forget_unreported(now, &outlet);
        }
    }
}

/// [`Store::identity`] writes. If the store rejects writes, this reads the name that it may have
/// already.
async fn name_of(store: &dyn Store) -> Result<String, StoreError> {
    match store.identity().await {
        Err(error @ StoreError::NotReady(_)) => {
            let source = store.export_source().await.ok();
            source.and_then(|source| source.name).ok_or(error)
        }
        name => name,
    }
}

fn report_canary(kind: &Name, event: &Event, outlet: &Outlet<'_>) {
    // Each decision has its own key, so the next one doesn't replace it before it is sent.
    let key = outlet.key(&format!("canary/{kind}/{}", event.at_ms));
    let text = canaries::text(kind, event);
    outlet.board.tell(Message {
        kind: Some(kind.clone()),
        ..Message::new(Subject::Canary, key, text, outlet.context)
    });
}

fn report_dead(kind: Name, update: &News, outlet: &Outlet<'_>) {
    let key = outlet.key(&format!("dead/{kind}"));
    let message = |text| Message {
        kind: Some(kind.clone()),
        ..Message::new(Subject::DeadLetters, key, text, outlet.context)
    };

    match *update {
        News::New {
            count,
            more,
            reason,
        } => {
            let at_least = if more { "at least " } else { "" };
            let letters = counted(count, "new dead letter");
            let text =
                format!("{at_least}{letters} of kind {kind}; the commonest reason: {reason}");
            let problem = verdict::failures::dead_letters(kind.as_str(), count);

            outlet.board.publish(Message {
                dead: Some(count),
                reason: Some(reason),
                ..message(text).about(&problem)
            });
        }
        News::Over => {
            let text = format!("no new dead letters of kind {kind} for {}", span(PERIOD));
            outlet.board.resolve(message(text));
        }
    }
}

/// Sleeps until the next check. If the process was suspended meanwhile, it sleeps another
/// `interval`, so that the other loops catch up first and cause no false alert.
async fn rest(mut until: Monotonic, interval: Duration) {
    loop {
        tokio::time::sleep_until(until.into()).await;
        let now = monotonic();
        let overslept = now.saturating_duration_since(until);
        if overslept < interval {
            return;
        }
        until = now + interval;
    }
}
