//! Looks regularly at what may be wrong, and reports what has changed.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving;
use hourhand_fleet::open_alert::Subject;
use hourhand_fleet::report::{LiveRunner, outboxes};
use hourhand_handlers::canary::Event;
use hourhand_store::store_view::StoreView;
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
use crate::verdict;
use crate::verdicts::Verdicts;

/// The longest time between two looks while something is late, and while nothing is.
const LOOK_EVERY: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(30)];

pub(super) struct Watcher {
    after: Duration,
    view: Arc<StoreView>,
    verdicts: Verdicts,
    runner: Option<RunnerStatus>,
    context: Context,
    /// `None` without a webhook.
    ledger: Option<Ledger>,
    /// What was seen of the store.
    store: OfStore,
    /// `watch` has not been able to read the store since then.
    failing: Option<Monotonic>,
}

/// What was seen of the store, while this process reports what is wrong there.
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
    fn new(after: Duration) -> Self {
        let now = monotonic();
        Self {
            queues: Queues::new(after, now),
            dead: DeadLetters::new(now),
            canaries: CanaryEvents::default(),
            outboxes: Outboxes::new(after),
            versions: Versions::new(after),
            lasting: Lasting::new(after),
            name: None,
            next_look: now,
        }
    }
}

impl Watcher {
    pub(super) fn new(
        name: String,
        after: Duration,
        view: Arc<StoreView>,
        runner: Option<RunnerStatus>,
        ledger: Option<Ledger>,
    ) -> Self {
        let context = Context {
            runner: name,
            store: view.store().describe(),
            ..Context::default()
        };
        Self {
            after,
            verdicts: Verdicts::new(
                view.clone(),
                runner.as_ref().map(|runner| runner.claims.clone()),
            ),
            view,
            runner,
            context,
            ledger,
            store: OfStore::new(after),
            failing: None,
        }
    }

    /// Looks until it is dropped.
    pub(super) async fn run(mut self, board: &Board) {
        let mut reported = false;
        loop {
            let began = monotonic();
            self.look_at_claims(board);
            let reports = self
                .runner
                .as_ref()
                .is_none_or(|runner| runner.reporter.is_chosen());
            if !reports {
                // Until now another runner has reported.
                self.store = OfStore::new(self.after);
                if reported {
                    board.hand_over();
                }
            } else if self.store.next_look <= began || board.has_recovering_alert() {
                let looked = self.look_at_store(board).await;
                self.look_at_error(looked.err(), board);
            }
            reported = reports;
            let pause = LOOK_EVERY[0].min(self.after / 3);
            rest((began + pause).max(monotonic()), pause).await;
        }
    }

    /// Whether this runner's own claims succeed. One whose slots are all busy is well: if jobs wait for it, they are
    /// overdue.
    fn look_at_claims(&mut self, board: &Board) {
        let Some(runner) = &self.runner else { return };
        self.context.last_claim_seconds = Some(runner.claims.since_good().as_secs());
        self.context.round_trip_ms = runner
            .claims
            .round_trip()
            .map(|took| took.as_millis() as u64);
        let name = &self.context.runner;
        let message = |text| {
            Message::new(
                Subject::Claims,
                format!("claims/{name}"),
                text,
                &self.context,
            )
        };

        let readiness = runner.claims.ready();
        let is_good = matches!(readiness, Ok(()) | Err(NotReady::Full { .. }));
        let end = message(format!("runner {name} claims jobs again"));
        board.track_recovery(end, is_good, monotonic(), self.after);

        if let Err(ref why @ NotReady::NoClaim { since, ref error }) = readiness
            && since >= self.after.max(READY_FOR)
        {
            let problem = match error {
                Some(error @ (StoreError::Unreachable(_) | StoreError::NotReady(_))) => {
                    verdict::unknown(error)
                }
                _ => verdict::runners::failing_claims(),
            };
            let message = message(format!("runner {name} starts no jobs: {why}")).about(&problem);
            if !board.is_open(&message.key) {
                board.raise(message);
            }
        }
    }

    /// Whether `watch` can read the store. A runner that cannot has no good claims either.
    fn look_at_error(&mut self, error: Option<StoreError>, board: &Board) {
        if self.runner.is_some() {
            return;
        }
        let name = &self.context.runner;
        let message =
            |text| Message::new(Subject::Store, format!("store/{name}"), text, &self.context);
        let end = message(format!("{name} can read the store again"));
        board.track_recovery(end, error.is_none(), monotonic(), self.after);

        let Some(error) = error else {
            self.failing = None;
            return;
        };
        let since =
            monotonic().saturating_duration_since(*self.failing.get_or_insert_with(monotonic));
        let message = message(format!(
            "{name} has not been able to read the store for {}: {error}",
            span(since)
        ))
        .about(&verdict::unknown(&error));
        if since >= self.after && !board.is_open(&message.key) {
            board.raise(message);
        }
    }

    async fn look_at_store(&mut self, board: &Board) -> Result<(), StoreError> {
        let began = monotonic();
        let (verdict, seen) = self
            .verdicts
            .read()
            .await
            .inspect_err(|_| self.look_at_outboxes(board, None))?;
        if self.store.name.is_none() {
            self.store.name = Some(name_of(&**self.view.store()).await?);
        }
        if let Some(ledger) = &self.ledger {
            ledger.inherit(board).await;
        }
        let runners = || serving(&seen.sessions, seen.counts.now_ms);
        self.context.slots = Some(runners().map(|info| info.concurrency).sum());
        self.context.running = Some(runners().map(|info| info.running).sum());
        if self.runner.is_none() {
            self.context.round_trip_ms = Some(seen.took.as_millis() as u64);
        }
        self.look_at_outboxes(board, Some(&verdict.runners));
        let outlet = Outlet {
            board,
            context: &self.context,
            store: self.store.name.as_deref().unwrap_or_default(),
        };
        self.store
            .versions
            .look(&verdict.differences, began, &outlet);
        self.store.lasting.look(&verdict, began, &outlet);
        self.store
            .dead
            .look(&**self.view.store(), &seen.counts)
            .await?;
        for (kind, news) in self.store.dead.news(began) {
            report_dead(kind, &news, &outlet);
        }
        for (kind, event) in self
            .store
            .canaries
            .look(&**self.view.store(), &seen)
            .await?
        {
            report_canary(&kind, &event, &outlet);
        }
        self.store
            .queues
            .look(&verdict, self.runner.is_some(), began, &outlet);
        if let Some(ledger) = &mut self.ledger {
            ledger.end_left(&verdict, began, &outlet);
        }
        // While nothing is late, looks that are as far apart as jobs may be late are early enough.
        let is_late = verdict
            .problems
            .iter()
            .any(|one| one.is_overdue() || is_limited(one));
        let is_calm = !is_late && self.store.outboxes.is_calm() && self.store.lasting.is_calm();
        self.store.next_look = if is_calm {
            began + LOOK_EVERY[1].min(self.after)
        } else {
            began
        };
        Ok(())
    }

    /// Without a reading of the store, a runner still has its own reports.
    fn look_at_outboxes(&mut self, board: &Board, runners: Option<&[LiveRunner]>) {
        let Some(store) = &self.store.name else {
            return;
        };
        let (now, outlet) = (
            monotonic(),
            Outlet {
                board,
                context: &self.context,
                store,
            },
        );
        let Some(runners) = runners else {
            let own = self
                .runner
                .iter()
                .flat_map(|runner| runner.metrics.outboxes.reports())
                .collect();
            return self.store.outboxes.look(own, now, &outlet);
        };
        self.store.outboxes.look(outboxes(runners), now, &outlet);
        if !runners.is_empty() {
            self.store.outboxes.forget_unreported(now, &outlet);
        }
    }
}

/// [`Store::identity`] writes. A store that takes no writes may have its name already.
async fn name_of(store: &dyn Store) -> Result<String, StoreError> {
    match store.identity().await {
        Err(error @ StoreError::NotReady(_)) => store
            .export_source()
            .await
            .ok()
            .and_then(|it| it.name)
            .ok_or(error),
        name => name,
    }
}

fn report_canary(kind: &Name, event: &Event, outlet: &Outlet<'_>) {
    // Each one is a message of its own: the next may come before it is sent.
    let key = outlet.key(&format!("canary/{kind}/{}", event.at_ms));
    let text = canaries::text(kind, event);
    outlet.board.tell(Message {
        kind: Some(kind.clone()),
        ..Message::new(Subject::Canary, key, text, outlet.context)
    });
}

fn report_dead(kind: Name, news: &News, outlet: &Outlet<'_>) {
    let key = outlet.key(&format!("dead/{kind}"));
    let message = |text| Message {
        kind: Some(kind.clone()),
        ..Message::new(Subject::DeadLetters, key, text, outlet.context)
    };
    match *news {
        News::New {
            count,
            more,
            reason,
        } => {
            let least = if more { "at least " } else { "" };
            let letters = counted(count, "new dead letter");
            let text = format!("{least}{letters} of kind {kind}; the commonest reason: {reason}");
            outlet.board.raise(Message {
                dead: Some(count),
                reason: Some(reason),
                ..message(text).about(&verdict::failures::dead_letters(kind.as_str(), count))
            });
        }
        News::Over => {
            outlet.board.resolve(message(format!(
                "no new dead letters of kind {kind} for {}",
                span(PERIOD)
            )));
        }
    }
}

/// Sleeps until the next look. If the process has stood still meanwhile, its other loops first catch up: what they have
/// missed is no reason for an alert.
async fn rest(mut until: Monotonic, pause: Duration) {
    loop {
        tokio::time::sleep_until(until.into()).await;
        let now = monotonic();
        if now.saturating_duration_since(until) < pause {
            return;
        }
        until = now + pause;
    }
}
