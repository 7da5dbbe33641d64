//! The loop that checks for problems, and passes them to the tracker.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving_runners;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_fleet::report::merged_outbox_reports;
use hourhand_fleet::work::RECENT_MINUTES;
use hourhand_handlers::canary::CanaryEvent;
use hourhand_store::store_view::{StoreStatsCache, StoreStatsSnapshot};
use hourhand_store::{Store, StoreError};
use hourhand_telemetry::status::RunnerStatus;

use super::canaries::{self, CanaryEventPoller};
use super::dead_letters::DeadLetterCounter;
use super::dispatcher::AlertDispatcher;
use super::message::{AlertMessage, AlertStatus, CommonAlertFields};
use super::open_alert_store::OpenAlertStore;
use super::outboxes::OutboxTableCheck;
use super::overdue::waits_for_fleet_limit;
use super::process::{OwnClaimsCheck, StoreReadCheck};
use super::publisher::AlertPublisher;
use super::tracker::AlertTracker;
use super::verdict_checks::VerdictChecks;
use crate::verdict::FleetHealthVerdict;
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
    tracker: AlertTracker,
    checks: StoreChecks,
    /// `watch` has not been able to read the store since then.
    unreadable_since: Option<Monotonic>,
}

/// The state of the checks of the store, while this process reports on it.
struct StoreChecks {
    verdict: VerdictChecks,
    dead_letters: DeadLetterCounter,
    canaries: CanaryEventPoller,
    /// The store's name, which begins the keys of its alerts.
    store_name: Option<String>,
    next_check: Monotonic,
}

impl StoreChecks {
    fn new(alert_after: Duration, is_runner: bool) -> Self {
        let now = monotonic();
        Self {
            verdict: VerdictChecks::new(alert_after, is_runner),
            dead_letters: DeadLetterCounter::new(now),
            canaries: CanaryEventPoller::default(),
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
            checks: StoreChecks::new(alert_after, runner.is_some()),
            runner,
            common,
            alert_store,
            tracker: AlertTracker::new(alert_after),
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
                self.checks = StoreChecks::new(self.alert_after, true);
                if was_reporter {
                    self.tracker.hand_over();
                    dispatcher.hand_over();
                }
            } else if self.checks.next_check <= began || !self.tracker.is_idle() {
                let result = self.check_store(dispatcher).await;
                self.check_store_readable(result.err(), dispatcher);
            }
            was_reporter = is_reporter;

            let interval = CHECK_INTERVAL_MAX.min(self.alert_after / 3);
            let next_check = (began + interval).max(monotonic());
            sleep_until_next_check(next_check, interval).await;
        }
    }

    fn check_own_claims(&mut self, dispatcher: &AlertDispatcher) {
        let Some(runner) = &self.runner else { return };
        self.common.last_claim_seconds = Some(runner.claims.time_since_success().as_secs());
        self.common.round_trip_ms = runner
            .claims
            .round_trip()
            .map(|took| took.as_millis() as u64);

        let check = OwnClaimsCheck {
            readiness: runner.claims.check_ready(),
            common: &self.common,
        };
        let publisher = publisher(dispatcher, &self.common, &self.checks.store_name);
        self.tracker.update(&check, monotonic(), &publisher);
    }

    /// Only for `hourhand watch`. In a runner, the alert about claims covers an outage.
    fn check_store_readable(&mut self, error: Option<StoreError>, dispatcher: &AlertDispatcher) {
        if self.runner.is_some() {
            return;
        }

        let now = monotonic();
        let since = self.unreadable_since.unwrap_or(now);
        self.unreadable_since = error.is_some().then_some(since);

        let check = StoreReadCheck {
            outage: error.map(|error| (error, now.saturating_duration_since(since))),
            common: &self.common,
        };
        let publisher = publisher(dispatcher, &self.common, &self.checks.store_name);
        self.tracker.update(&check, now, &publisher);
    }

    /// Reads the latest verdict, runs every check of the store, and schedules the next.
    async fn check_store(&mut self, dispatcher: &AlertDispatcher) -> Result<(), StoreError> {
        let began = monotonic();
        let (verdict, reading) = match self.verdicts.read().await {
            Ok(latest) => latest,
            Err(error) => {
                self.check_own_outboxes(dispatcher);
                return Err(error);
            }
        };

        if self.checks.store_name.is_none() {
            self.checks.store_name = Some(read_store_name(&**self.stats_cache.store()).await?);
        }
        if let Some(alert_store) = &self.alert_store {
            alert_store.load_into(dispatcher).await;
        }
        self.update_common_fields(&reading);

        let publisher = publisher(dispatcher, &self.common, &self.checks.store_name);
        let outboxes = OutboxTableCheck {
            reports: merged_outbox_reports(&verdict.runners),
            are_reports_complete: !verdict.runners.is_empty(),
            publisher: &publisher,
        };
        self.tracker.update(&outboxes, began, &publisher);
        self.checks
            .verdict
            .run(&verdict, &mut self.tracker, began, &publisher);

        let store = &**self.stats_cache.store();
        self.checks
            .dead_letters
            .poll(store, &reading.counts)
            .await?;
        let dead_letters = self
            .checks
            .dead_letters
            .take_check(&self.tracker, began, &publisher);
        self.tracker.update(&dead_letters, began, &publisher);

        for (kind, event) in self.checks.canaries.poll(store, &reading).await? {
            report_canary(&kind, &event, &publisher);
        }
        if let Some(alert_store) = &mut self.alert_store {
            alert_store.resolve_inherited(&verdict, began, &publisher);
        }

        self.checks.next_check = began + self.min_time_to_next_check(&verdict);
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
        let has_late_rows = merged_outbox_reports(&verdict.runners)
            .values()
            .any(|report| report.waited() >= Duration::from_secs(1));
        // Failures become a problem only once they outweigh the successes of the last minutes.
        let hour = &verdict.last_hour;
        let has_recent_failures = hour
            .counts
            .iter()
            .any(|counts| counts.minute + RECENT_MINUTES > hour.minute && counts.failed() > 0);

        if has_late_jobs || has_late_rows || has_recent_failures {
            Duration::ZERO
        } else {
            IDLE_CHECK_INTERVAL_MAX.min(self.alert_after)
        }
    }

    /// While the store can't be read, a runner still has its own reports.
    fn check_own_outboxes(&mut self, dispatcher: &AlertDispatcher) {
        let (Some(runner), Some(_)) = (&self.runner, &self.checks.store_name) else {
            return;
        };

        let publisher = publisher(dispatcher, &self.common, &self.checks.store_name);
        let check = OutboxTableCheck {
            reports: runner.metrics.outboxes.reports().into_iter().collect(),
            are_reports_complete: false,
            publisher: &publisher,
        };
        self.tracker.update(&check, monotonic(), &publisher);
    }
}

fn publisher<'a>(
    dispatcher: &'a AlertDispatcher,
    common: &'a CommonAlertFields,
    store_name: &'a Option<String>,
) -> AlertPublisher<'a> {
    AlertPublisher {
        dispatcher,
        common,
        store_name: store_name.as_deref().unwrap_or_default(),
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

fn report_canary(kind: &Name, event: &CanaryEvent, publisher: &AlertPublisher<'_>) {
    // Each decision has its own key, so the next one doesn't replace it before it is sent.
    let name = format!("canary/{kind}/{}", event.at_ms);
    let text = canaries::describe_event(kind, event);
    publisher.dispatcher.publish(AlertMessage {
        status: AlertStatus::Info,
        kind: Some(kind.clone()),
        ..publisher.message(AlertCategory::Canary, &name, text)
    });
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
