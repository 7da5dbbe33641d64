//! The open alerts of this process, and their delivery to the webhook.
//!
//! The webhook gets only the latest state of each alert, one call at a time. So a slow or broken
//! webhook causes no growing queue. Once it works again, it gets the alerts that are still open.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hourhand_config::alerts::AlertFormat;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::events::{self, FleetEventRecord};
use hourhand_fleet::open_alert::{AlertCategory, OpenAlert};
use hourhand_store::Store;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::history;
use super::message::{AlertMessage, AlertStatus};
use super::webhook_client::{AlertDeliveryError, AlertWebhookClient};

/// The longest time between two calls about an open alert, for Alertmanager. It ends alerts that are not repeated.
const REPEAT_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Urgent messages overtake others that have waited less than this.
const URGENT_HEAD_START: Duration = Duration::from_secs(120);
/// How many events wait for a store that is away, and how often it is tried.
const UNRECORDED_EVENTS_MAX: usize = 1_000;
const RECORD_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The alerts that were sent since the last write to the store, by key: `Some` if open, `None` if resolved.
pub(super) type UnsavedAlertChanges = BTreeMap<String, Option<OpenAlert>>;

#[derive(Default)]
pub(super) struct AlertDispatcher {
    alerts: Mutex<BTreeMap<String, AlertDeliveryState>>,
    message_queued: Notify,
    has_webhook: bool,
    /// The alerts that other processes have raised at the same receiver.
    inherited: Mutex<BTreeMap<String, OpenAlert>>,
    unsaved: Mutex<UnsavedAlertChanges>,
    save_needed: Notify,
    /// One dispatcher for each further member of an Alertmanager cluster, so that a member that hangs
    /// delays no other.
    cluster_members: Vec<Self>,
    /// The events that are not recorded yet, with their times.
    unrecorded_events: Mutex<VecDeque<(Monotonic, FleetEventRecord)>>,
    event_queued: Notify,
}

struct AlertDeliveryState {
    message: Arc<AlertMessage>,
    /// When this message is to be sent; `None` once the webhook has it.
    send_at: Option<Monotonic>,
    /// The form in which the receiver may have this alert as open.
    open_at_receiver: Option<OpenAlert>,
    /// Why the latest call has failed.
    error: Option<String>,
}

impl AlertDispatcher {
    /// A dispatcher that posts to `count` URLs.
    pub(super) fn for_urls(count: usize) -> Self {
        Self {
            has_webhook: count > 0,
            cluster_members: (1..count).map(|_| Self::for_urls(1)).collect(),
            ..Self::default()
        }
    }

    /// This dispatcher, then those of the further cluster members.
    fn with_cluster_members(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.cluster_members)
    }

    /// Writes the events of the alerts to the store, until the future is dropped. Those of an outage
    /// wait for its end.
    pub(super) async fn run_event_recorder(&self, store: &dyn Store) {
        loop {
            let oldest = self.unrecorded_events.lock().pop_front();
            let Some((at, event)) = oldest else {
                self.event_queued.notified().await;
                continue;
            };

            while let Err(error) = events::record_past(store, event.clone(), at).await {
                if !error.is_passing() {
                    tracing::warn!(%error, event = event.text, "cannot record an event");
                    break;
                }
                tokio::time::sleep(RECORD_RETRY_INTERVAL).await;
            }
        }
    }

    /// Whether the alert with this key is firing.
    pub(super) fn is_open(&self, key: &str) -> bool {
        self.firing_message(key).is_some()
    }

    /// The last message of an open alert.
    pub(super) fn firing_message(&self, key: &str) -> Option<Arc<AlertMessage>> {
        let alerts = self.alerts.lock();
        let message = &alerts.get(key)?.message;
        (message.status == AlertStatus::Firing).then(|| Arc::clone(message))
    }

    /// Drops the alerts about the store without resolving them. Another runner reports on the store
    /// from now on, and finds the open alerts there.
    pub(super) fn hand_over(&self) {
        for dispatcher in self.with_cluster_members() {
            let mut alerts = dispatcher.alerts.lock();
            alerts.retain(|_, alert| alert.message.alert == AlertCategory::Claims);
        }
        self.inherited.lock().clear();
    }

    /// Inherits the stored alerts of other processes. If the store has lost an open alert of this
    /// process, queues that alert to be saved again.
    pub(super) fn sync_with_stored(&self, mut stored: BTreeMap<String, OpenAlert>) {
        let alerts = self.alerts.lock();
        for (key, alert) in alerts.iter() {
            let is_stored = stored.remove(key).is_some();
            if !is_stored && alert.open_at_receiver.is_some() {
                self.unsaved
                    .lock()
                    .insert(key.clone(), alert.open_at_receiver.clone());
                self.save_needed.notify_one();
            }
        }
        *self.inherited.lock() = stored;
    }

    /// The alerts that only other processes have raised.
    pub(super) fn inherited_alerts(&self) -> BTreeMap<String, OpenAlert> {
        self.inherited.lock().clone()
    }

    pub(super) fn unsaved_changes(&self) -> UnsavedAlertChanges {
        self.unsaved.lock().clone()
    }

    pub(super) async fn wait_for_unsaved_changes(&self) -> UnsavedAlertChanges {
        while self.unsaved_changes().is_empty() {
            self.save_needed.notified().await;
        }
        self.unsaved_changes()
    }

    /// Removes saved changes from the unsaved ones. A newer change of the same alert stays.
    pub(super) fn mark_saved(&self, changes: &UnsavedAlertChanges) {
        self.unsaved
            .lock()
            .retain(|key, open| changes.get(key) != Some(open));
    }

    /// Records that the receiver may have an alert as open, or with `None`, that it has the resolution.
    /// Queues the change to be saved.
    fn set_open_at_receiver(&self, key: &str, open_alert: Option<OpenAlert>) {
        if let Some(alert) = self.alerts.lock().get_mut(key)
            && alert.open_at_receiver != open_alert
        {
            alert.open_at_receiver.clone_from(&open_alert);
            self.unsaved.lock().insert(key.to_owned(), open_alert);
            self.save_needed.notify_one();
        }
    }

    /// Logs a message and queues it for every URL. A firing message opens or updates its alert. The
    /// message also becomes an event, unless it only repeats an open alert.
    pub(super) fn publish(&self, message: AlertMessage) {
        message.log();

        let is_repeat = self.firing_message(&message.key).is_some_and(|open| {
            open.status == message.status
                && open.urgent == message.urgent
                && open.cause == message.cause
        });
        if !is_repeat {
            let mut unrecorded = self.unrecorded_events.lock();
            if unrecorded.len() < UNRECORDED_EVENTS_MAX {
                unrecorded.push_back((monotonic(), history::alert_event(&message)));
            }
            self.event_queued.notify_one();
        }

        let inherited = self.inherited.lock().remove(&message.key);
        for dispatcher in self.with_cluster_members() {
            dispatcher.queue_for_delivery(message.clone(), inherited.clone());
        }
    }

    fn queue_for_delivery(&self, message: AlertMessage, inherited: Option<OpenAlert>) {
        let mut alerts = self.alerts.lock();
        if message.status != AlertStatus::Firing && !self.has_webhook {
            alerts.remove(&message.key);
            return;
        }

        let (open_at_receiver, error) = match alerts.remove(&message.key) {
            Some(previous) => (previous.open_at_receiver, previous.error),
            None => (None, None),
        };
        let alert = AlertDeliveryState {
            message: Arc::new(message),
            send_at: Some(monotonic()),
            open_at_receiver: open_at_receiver.or(inherited),
            error,
        };
        alerts.insert(alert.message.key.clone(), alert);
        self.message_queued.notify_one();
    }

    /// The next message for the webhook, and when to send it. Drops the alerts that were resolved
    /// before the receiver got them.
    fn next_delivery(&self) -> Option<(Monotonic, Arc<AlertMessage>)> {
        let mut alerts = self.alerts.lock();
        alerts.retain(|_, alert| {
            alert.open_at_receiver.is_some() || alert.message.status != AlertStatus::Resolved
        });

        let pending = alerts
            .values()
            .filter_map(|alert| Some((alert.send_at?, alert.message.clone())));
        let now = monotonic();
        pending.min_by_key(|&(send_at, ref message)| {
            // All due messages tie in the first key, so urgency decides among them.
            let rank = if message.urgent {
                send_at
            } else {
                send_at + URGENT_HEAD_START
            };
            (now.max(send_at), rank)
        })
    }

    /// Records a delivery, and schedules the repeat of an open alert after `repeat`. If the alert has
    /// a newer message by now, that one stays queued.
    fn mark_delivered(&self, message: &Arc<AlertMessage>, repeat: Option<Duration>) {
        let is_firing = message.status == AlertStatus::Firing;
        self.set_open_at_receiver(&message.key, is_firing.then(|| message.to_open_alert()));

        let mut alerts = self.alerts.lock();
        let Some(alert) = alerts.get_mut(&message.key) else {
            return;
        };
        if Arc::ptr_eq(&alert.message, message) {
            alert.send_at = repeat.map(|repeat| monotonic() + repeat);
            alert.error = None;
            if !is_firing {
                alerts.remove(&message.key);
            }
        }
    }

    /// Schedules the retry of a message that was not delivered. Other alerts don't wait for it.
    fn mark_failed(&self, message: &Arc<AlertMessage>, failure: AlertDeliveryError) {
        let mut alerts = self.alerts.lock();
        if let Some(alert) = alerts.get_mut(&message.key)
            && Arc::ptr_eq(&alert.message, message)
        {
            alert.send_at = Some(monotonic() + failure.retry_after);
            alert.error = Some(failure.error);
        }
    }

    /// Sends the queued messages to each URL, until the future is dropped.
    pub(super) async fn run_deliveries(
        &self,
        clients: Vec<AlertWebhookClient>,
        alert_after: Duration,
    ) {
        let urls = self.with_cluster_members().zip(clients).zip(1..);
        let loops = urls.map(|((dispatcher, client), url_number)| {
            dispatcher.run_delivery_loop(client, url_number, alert_after)
        });
        join_all(loops).await;
    }

    async fn run_delivery_loop(
        &self,
        mut client: AlertWebhookClient,
        url_number: u32,
        alert_after: Duration,
    ) {
        let needs_repeats = client.format() == AlertFormat::Alertmanager;
        let repeat = needs_repeats.then_some(alert_after.min(REPEAT_INTERVAL_MAX));

        loop {
            let error = self
                .alerts
                .lock()
                .values()
                .find_map(|alert| alert.error.clone());
            RunnerProblemKind::AlertWebhook.set(&format!("URL {url_number}"), error);

            client.wait_for_rate_limit().await;
            let Some((send_at, message)) = self.next_delivery() else {
                self.message_queued.notified().await;
                continue;
            };
            if send_at > monotonic() {
                tokio::select! {
                    () = tokio::time::sleep_until(send_at.into()) => {}
                    () = self.message_queued.notified() => {}
                }
                continue;
            }

            match self.send(&mut client, &message).await {
                Ok(()) => self.mark_delivered(&message, repeat),
                Err(failure) => {
                    tracing::warn!(
                        error = failure.error,
                        key = message.key,
                        "an alert did not reach the webhook, trying again later"
                    );
                    self.mark_failed(&message, failure);
                }
            }
        }
    }

    /// Sends a message. For a pager, each severity is a separate alert, so a change of severity first
    /// resolves the old one. A pager gets no message that needs no action.
    async fn send(
        &self,
        client: &mut AlertWebhookClient,
        message: &AlertMessage,
    ) -> Result<(), AlertDeliveryError> {
        let open_as_urgent = self
            .alerts
            .lock()
            .get(&message.key)
            .and_then(|alert| Some(alert.open_at_receiver.as_ref()?.urgent));
        let is_pager = client.format().is_pager();
        let is_firing = message.status == AlertStatus::Firing;

        if is_pager
            && let Some(urgent) = open_as_urgent
            && (!is_firing || urgent != message.urgent)
        {
            let resolution = AlertMessage {
                status: AlertStatus::Resolved,
                urgent,
                ..message.clone()
            };
            client.deliver(&resolution).await?;
        }

        if is_firing {
            // A failed call may still have arrived, and then needs a resolution later.
            self.set_open_at_receiver(&message.key, Some(message.to_open_alert()));
        }
        if is_firing || !is_pager {
            client.deliver(message).await
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::message::CommonAlertFields;

    fn message(key: &str) -> AlertMessage {
        AlertMessage::new(
            AlertCategory::Overdue,
            key.to_owned(),
            String::new(),
            &CommonAlertFields::default(),
        )
    }

    fn resolution(key: &str) -> AlertMessage {
        AlertMessage {
            status: AlertStatus::Resolved,
            ..message(key)
        }
    }

    fn next(dispatcher: &AlertDispatcher) -> Option<(String, AlertStatus)> {
        dispatcher
            .next_delivery()
            .map(|(_, message)| (message.key.clone(), message.status))
    }

    #[test]
    fn a_webhook_gets_the_latest_state_of_each_alert() {
        let dispatcher = AlertDispatcher::for_urls(1);
        dispatcher.publish(resolution("never raised"));
        dispatcher.publish(message("short"));
        dispatcher.publish(resolution("short"));
        assert_eq!(next(&dispatcher), None, "it is over before it was sent");
        dispatcher.publish(message("a"));
        let (_, sent) = dispatcher.next_delivery().expect("a message");
        // While that is on its way, the alert ends.
        dispatcher.publish(resolution("a"));
        assert!(!dispatcher.is_open("a"));
        dispatcher.mark_delivered(&sent, None);
        assert_eq!(
            next(&dispatcher),
            Some(("a".to_owned(), AlertStatus::Resolved))
        );
        dispatcher.mark_delivered(&dispatcher.next_delivery().expect("a message").1, None);
        assert_eq!(next(&dispatcher), None);
        assert!(dispatcher.alerts.lock().is_empty());
    }

    #[test]
    fn a_rejected_message_keeps_no_other_waiting() {
        let dispatcher = AlertDispatcher::for_urls(1);
        dispatcher.publish(message("a"));
        let (_, refused) = dispatcher.next_delivery().expect("a message");
        dispatcher.publish(message("b"));
        dispatcher.mark_failed(
            &refused,
            AlertDeliveryError {
                error: "refused".to_owned(),
                retry_after: Duration::from_secs(60),
            },
        );
        let (at, other) = dispatcher.next_delivery().expect("a message");
        assert!(other.key == "b" && at <= monotonic());
        dispatcher.mark_delivered(&other, None);
        let (at, again) = dispatcher.next_delivery().expect("a message");
        assert!(again.key == "a" && at > monotonic());

        // A newer message of the same alert is sent at once.
        dispatcher.publish(message("a"));
        assert!(dispatcher.next_delivery().expect("a message").0 <= monotonic());
    }

    #[test]
    fn an_alert_that_the_store_has_lost_is_written_again() {
        let dispatcher = AlertDispatcher::for_urls(1);
        dispatcher.publish(message("a"));
        dispatcher.mark_delivered(&dispatcher.next_delivery().expect("a message").1, None);
        let written = dispatcher.unsaved_changes();
        dispatcher.mark_saved(&written);
        dispatcher.sync_with_stored(
            [("a".to_owned(), AlertMessage::to_open_alert(&message("a")))].into(),
        );
        assert!(
            dispatcher.unsaved_changes().is_empty() && dispatcher.inherited_alerts().is_empty()
        );
        dispatcher.sync_with_stored(BTreeMap::new());
        assert_eq!(dispatcher.unsaved_changes(), written);
    }

    #[test]
    fn an_urgent_message_goes_first() {
        let dispatcher = AlertDispatcher::for_urls(1);
        dispatcher.publish(AlertMessage {
            urgent: false,
            ..message("a")
        });
        dispatcher.publish(AlertMessage {
            urgent: true,
            ..message("b")
        });
        assert_eq!(
            next(&dispatcher),
            Some(("b".to_owned(), AlertStatus::Firing))
        );
    }

    #[test]
    fn a_broken_webhook_leaves_one_message_an_alert() {
        let dispatcher = AlertDispatcher::for_urls(1);
        for _ in 0..1_000 {
            dispatcher.publish(message("a"));
            dispatcher.publish(resolution("a"));
            dispatcher.publish(message("b"));
        }
        assert_eq!(
            next(&dispatcher),
            Some(("b".to_owned(), AlertStatus::Firing))
        );
        assert_eq!(dispatcher.alerts.lock().len(), 1);
    }
}
