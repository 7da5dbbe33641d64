//! The loop that checks for problems, and passes them to the alerters.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving_runners;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_fleet::report::{LiveRunner, merged_outbox_reports};
use hourhand_fleet::work::RECENT_MINUTES;
use hourhand_handlers::canary::CanaryEvent;
use hourhand_store::store_view::{StoreStatsCache, StoreStatsSnapshot};
use hourhand_store::{Store, StoreError};
use hourhand_telemetry::status::{NotReadyReason, READY_FOR, RunnerStatus};
use hourhand_util::phrases::human_duration;
use hourhand_util::units::count_with_noun;

use super::canaries::{self, CanaryEventPoller};
use super::dead_letters::{DeadLetterAlertUpdate, DeadLetterTracker, REPORT_INTERVAL};
use super::dispatcher::AlertDispatcher;
use super::message::{AlertMessage, CommonAlertFields};
use super::open_alert_store::OpenAlertStore;
use super::outboxes::OutboxTableAlerter;
use super::overdue::waits_for_fleet_limit;
use super::persistent::PersistentProblemAlerter;
use super::publisher::StoreAlertPublisher;
use super::queues::LateQueueAlerter;
use super::versions::HandlerVersionMismatchAlerter;
use crate::verdict::{self, FleetHealthVerdict};
use crate::verdict_cache::HealthVerdictCache;

/// The longest time between two checks while something is late.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The longest time between two checks of the store while nothing is late.
const IDLE_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

pub(super) struct AlertWatcher {
    alert_after: Duration,
    stats_cache: Arc<StoreStatsCache>,
    verdicts: HealthVerdictCache,
    runner: Option<RunnerStatus>,
    common: CommonAlertFields,
    /// `None` without a webhook.
    alert_store: Option<OpenAlertStore>,
    alerters: StoreAlerters,
    /// `watch` has not been able to read the store since then.
    unreadable_since: Option<Monotonic>,
}

/// The state of the alerts about the store, while this process reports them.
struct StoreAlerters {
    queues: LateQueueAlerter,
    dead_letters: DeadLetterTracker,
    canaries: CanaryEventPoller,
    outboxes: OutboxTableAlerter,
    versions: HandlerVersionMismatchAlerter,
    persistent: PersistentProblemAlerter,
    /// The store's name, which begins the keys of its alerts.
    store_name: Option<String>,
    next_check: Monotonic,
}

impl StoreAlerters {
    fn new(alert_after: Duration) -> Self {
        let now = monotonic();
        Self {
            queues: LateQueueAlerter::new(alert_after, now),
            dead_letters: DeadLetterTracker::new(now),
            canaries: CanaryEventPoller::default(),
            outboxes: OutboxTableAlerter::new(alert_after),
            versions: HandlerVersionMismatchAlerter::new(alert_after),
            persistent: PersistentProblemAlerter::new(alert_after),
            store_name: None,
            next_check: now,
        }
    }
}

impl AlertWatcher {
    pub(super) fn new(
        name: String,
        alert_after: Duration,
        stats_cache: Arc<StoreStatsCache>,
        runner: Option<RunnerStatus>,
        alert_store: Option<OpenAlertStore>,
    ) -> Self {
        let common = CommonAlertFields {
            runner: name,
            store: stats_cache.store().describe(),
            ..CommonAlertFields::default()
        };
        let own_claims = runner.as_ref().map(|runner| runner.claims.clone());

        Self {
            alert_after,
            verdicts: HealthVerdictCache::new(stats_cache.clone(), own_claims),
            stats_cache,
            runner,
            common,
            alert_store,
            alerters: StoreAlerters::new(alert_after),
            unreadable_since: None,
        }
    }

    /// Checks for problems until the future is dropped.
    pub(super) async fn run(mut self, dispatcher: &AlertDispatcher) {
        let mut was_reporter = false;

        loop {
            let began = monotonic();
            self.check_own_claims(dispatcher);

            let is_reporter = self
                .runner
                .as_ref()
                .is_none_or(|runner| runner.reporter.is_reporter());
            if !is_reporter {
                // Another runner reports. If this one takes over, it must start from that moment.
                self.alerters = StoreAlerters::new(self.alert_after);
                if was_reporter {
                    dispatcher.hand_over();
                }
            } else if self.alerters.next_check <= began || dispatcher.has_recovering_alert() {
                let result = self.check_store(dispatcher).await;
                self.check_store_readable(result.err(), dispatcher);
            }
            was_reporter = is_reporter;

            let interval = CHECK_INTERVAL_MAX.min(self.alert_after / 3);
            let next_check = (began + interval).max(monotonic());
            sleep_until_next_check(next_check, interval).await;
        }
    }

    /// Alerts if this runner's own claims fail. A runner whose slots are all busy is healthy: jobs
    /// that wait for it get the alert `overdue`.
    fn check_own_claims(&mut self, dispatcher: &AlertDispatcher) {
        let Some(runner) = &self.runner else { return };
        self.common.last_claim_seconds = Some(runner.claims.time_since_success().as_secs());
        self.common.round_trip_ms = runner
            .claims
            .round_trip()
            .map(|took| took.as_millis() as u64);

        let name = &self.common.runner;
        let message = |text| {
            let key = format!("claims/{name}");
            AlertMessage::new(AlertCategory::Claims, key, text, &self.common)
        };

        let readiness = runner.claims.check_ready();
        let is_healthy = matches!(readiness, Ok(()) | Err(NotReadyReason::Full { .. }));
        let resolution = message(format!("runner {name} claims jobs again"));
        dispatcher.track_recovery(resolution, is_healthy, monotonic(), self.alert_after);

        if let Err(ref reason @ NotReadyReason::NoClaim { since, ref error }) = readiness
            && since >= self.alert_after.max(READY_FOR)
        {
            let problem = match error {
                Some(error @ (StoreError::Unreachable(_) | StoreError::NotReady { .. })) => {
                    verdict::unavailable_store_problem(error)
                }
                _ => verdict::runners::failing_claims_problem(),
            };
            let message =
                message(format!("runner {name} starts no jobs: {reason}")).with_problem(&problem);
            if !dispatcher.is_open(&message.key) {
                dispatcher.publish(message);
            }
        }
    }

    /// Alerts if `hourhand watch` can't read the store. In a runner, the alert about claims covers that.
    fn check_store_readable(&mut self, error: Option<StoreError>, dispatcher: &AlertDispatcher) {
        if self.runner.is_some() {
            return;
        }

        let name = &self.common.runner;
        let message = |text| {
            AlertMessage::new(
                AlertCategory::Store,
                format!("store/{name}"),
                text,
                &self.common,
            )
        };
        let resolution = message(format!("{name} can read the store again"));
        dispatcher.track_recovery(resolution, error.is_none(), monotonic(), self.alert_after);

        let Some(error) = error else {
            self.unreadable_since = None;
            return;
        };

        let now = monotonic();
        let unreadable_since = *self.unreadable_since.get_or_insert(now);
        let outage = now.saturating_duration_since(unreadable_since);

        let text = format!(
            "{name} has not been able to read the store for {}: {error}",
            human_duration(outage)
        );
        let message = message(text).with_problem(&verdict::unavailable_store_problem(&error));
        if outage >= self.alert_after && !dispatcher.is_open(&message.key) {
            dispatcher.publish(message);
        }
    }

    /// Reads the latest verdict, passes it to every alerter, and schedules the next check.
    async fn check_store(&mut self, dispatcher: &AlertDispatcher) -> Result<(), StoreError> {
        let began = monotonic();
        let (verdict, reading) = match self.verdicts.read().await {
            Ok(latest) => latest,
            Err(error) => {
                self.check_outboxes(dispatcher, None);
                return Err(error);
            }
        };

        if self.alerters.store_name.is_none() {
            self.alerters.store_name = Some(read_store_name(&**self.stats_cache.store()).await?);
        }
        if let Some(alert_store) = &self.alert_store {
            alert_store.load_into(dispatcher).await;
        }
        self.update_common_fields(&reading);
        self.check_outboxes(dispatcher, Some(&verdict.runners));

        let publisher = StoreAlertPublisher {
            dispatcher,
            common: &self.common,
            store_name: self.alerters.store_name.as_deref().unwrap_or_default(),
        };
        let store = &**self.stats_cache.store();
        self.alerters
            .versions
            .update(&verdict.differences, began, &publisher);
        self.alerters.persistent.update(&verdict, began, &publisher);

        self.alerters
            .dead_letters
            .poll(store, &reading.counts)
            .await?;
        for (kind, update) in self.alerters.dead_letters.take_due_updates(began) {
            report_dead_letters(kind, &update, &publisher);
        }
        for (kind, event) in self.alerters.canaries.poll(store, &reading).await? {
            report_canary(&kind, &event, &publisher);
        }

        let is_runner = self.runner.is_some();
        self.alerters
            .queues
            .update(&verdict, is_runner, began, &publisher);
        if let Some(alert_store) = &mut self.alert_store {
            alert_store.resolve_inherited(&verdict, began, &publisher);
        }

        self.alerters.next_check = began + self.min_time_to_next_check(&verdict);
        Ok(())
    }

    fn update_common_fields(&mut self, reading: &StoreStatsSnapshot) {
        let runners = || serving_runners(&reading.sessions, reading.counts.now_ms);
        self.common.slots = Some(runners().map(|info| info.concurrency).sum());
        self.common.running = Some(runners().map(|info| info.running).sum());

        if self.runner.is_none() {
            self.common.round_trip_ms = Some(reading.took.as_millis() as u64);
        }
    }

    /// While nothing is late and no attempt fails, one check in each `alert_after` is early enough.
    fn min_time_to_next_check(&self, verdict: &FleetHealthVerdict) -> Duration {
        let has_late_jobs = verdict
            .problems
            .iter()
            .any(|problem| problem.is_overdue() || waits_for_fleet_limit(problem));
        // Failures become a problem only once they outweigh the successes of the last minutes.
        let hour = &verdict.last_hour;
        let has_recent_failures = hour
            .counts
            .iter()
            .any(|counts| counts.minute + RECENT_MINUTES > hour.minute && counts.failed() > 0);

        let is_idle = !has_late_jobs
            && !has_recent_failures
            && self.alerters.outboxes.has_no_late_row()
            && self.alerters.persistent.has_no_pending_alert();

        if is_idle {
            IDLE_CHECK_INTERVAL_MAX.min(self.alert_after)
        } else {
            Duration::ZERO
        }
    }

    /// Checks the outbox tables. `runners` is `None` if the store can't be read. A runner then still
    /// has its own reports.
    fn check_outboxes(&mut self, dispatcher: &AlertDispatcher, runners: Option<&[LiveRunner]>) {
        let Some(store_name) = &self.alerters.store_name else {
            return;
        };
        let now = monotonic();
        let publisher = StoreAlertPublisher {
            dispatcher,
            common: &self.common,
            store_name,
        };

        let Some(runners) = runners else {
            let own_reports = self
                .runner
                .iter()
                .flat_map(|runner| runner.metrics.outboxes.reports())
                .collect();
            return self.alerters.outboxes.update(own_reports, now, &publisher);
        };

        self.alerters
            .outboxes
            .update(merged_outbox_reports(runners), now, &publisher);
        if !runners.is_empty() {
            self.alerters.outboxes.resolve_unreported(now, &publisher);
        }
    }
}

/// [`Store::identity`] writes. If the store rejects writes, this reads the name that it may have
/// already.
async fn read_store_name(store: &dyn Store) -> Result<String, StoreError> {
    match store.identity().await {
        Err(error @ StoreError::NotReady { .. }) => {
            let source = store.export_source().await.ok();
            source.and_then(|source| source.name).ok_or(error)
        }
        name => name,
    }
}

fn report_canary(kind: &Name, event: &CanaryEvent, publisher: &StoreAlertPublisher<'_>) {
    // Each decision has its own key, so the next one doesn't replace it before it is sent.
    let key = publisher.alert_key(&format!("canary/{kind}/{}", event.at_ms));
    let text = canaries::describe_event(kind, event);
    publisher.dispatcher.publish_info(AlertMessage {
        kind: Some(kind.clone()),
        ..AlertMessage::new(AlertCategory::Canary, key, text, publisher.common)
    });
}

fn report_dead_letters(
    kind: Name,
    update: &DeadLetterAlertUpdate,
    publisher: &StoreAlertPublisher<'_>,
) {
    let key = publisher.alert_key(&format!("dead/{kind}"));
    let message = |text| AlertMessage {
        kind: Some(kind.clone()),
        ..AlertMessage::new(AlertCategory::DeadLetters, key, text, publisher.common)
    };

    match *update {
        DeadLetterAlertUpdate::New {
            count,
            more,
            reason,
        } => {
            let at_least = if more { "at least " } else { "" };
            let letters = count_with_noun(count, "new dead letter");
            let text =
                format!("{at_least}{letters} of kind {kind}; the commonest reason: {reason}");
            let problem = verdict::failures::dead_letters_problem(kind.as_str(), count);

            publisher.publish(AlertMessage {
                dead: Some(count),
                reason: Some(reason),
                ..message(text).with_problem(&problem)
            });
        }
        DeadLetterAlertUpdate::Resolved => {
            let text = format!(
                "no new dead letters of kind {kind} for {}",
                human_duration(REPORT_INTERVAL)
            );
            publisher.resolve(message(text));
        }
    }
}

/// Sleeps until the next check. If the process was suspended meanwhile, it sleeps another
/// `interval`, so that the other loops catch up first and cause no false alert.
async fn sleep_until_next_check(mut until: Monotonic, interval: Duration) {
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
