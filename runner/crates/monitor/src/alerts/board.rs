//! The open alerts of this process, and their delivery to the webhook.
//!
//! The webhook gets only the latest state of each alert, one call at a time. So a slow or broken
//! webhook causes no growing queue. Once it works again, it gets the alerts that are still open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hourhand_config::alerts::Format;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::Trouble;
use hourhand_fleet::events::{self, Event};
use hourhand_fleet::open_alert::{Open, Subject};
use hourhand_store::Store;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::history;
use super::message::{Message, Status};
use super::post::{Failure, Poster};

/// The longest time between two calls about an open alert, for Alertmanager. It ends alerts that are not repeated.
const REPEAT_MAX: Duration = Duration::from_secs(30);
/// Urgent messages overtake others that have waited less than this.
const HEAD_START: Duration = Duration::from_secs(120);

/// The alerts that were sent since the last write to the store, by key: `Some` if open, `None` if resolved.
pub(super) type Changes = BTreeMap<String, Option<Open>>;

#[derive(Default)]
pub(super) struct Board {
    open: Mutex<BTreeMap<String, Alert>>,
    changed: Notify,
    has_webhook: bool,
    /// The alerts that other processes have raised at the same receiver.
    left: Mutex<BTreeMap<String, Open>>,
    unsaved: Mutex<Changes>,
    to_save: Notify,
    /// One dispatcher for each further member of an Alertmanager cluster, so that a member that hangs
    /// delays no other.
    members: Vec<Self>,
    /// The events that are not recorded yet.
    events: Mutex<Vec<Event>>,
    news: Notify,
}

struct Alert {
    message: Arc<Message>,
    /// When this message is to be sent; `None` once the webhook has it.
    send_at: Option<Monotonic>,
    /// The form in which the receiver may have this alert as open.
    known: Option<Open>,
    /// Why the latest call has failed.
    error: Option<String>,
    /// Since when every check has found the problem gone.
    good_since: Option<Monotonic>,
}

impl Board {
    pub(super) fn new(has_webhook: bool) -> Self {
        Self {
            has_webhook,
            ..Self::default()
        }
    }

    /// A dispatcher that posts to `count` URLs.
    pub(super) fn for_urls(count: usize) -> Self {
        Self {
            members: (1..count).map(|_| Self::new(true)).collect(),
            ..Self::new(count > 0)
        }
    }

    /// This dispatcher, then those of the further cluster members.
    fn each(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.members)
    }

    /// Writes the events of the alerts to the store, until the future is dropped.
    pub(super) async fn record(&self, store: &dyn Store) {
        loop {
            self.news.notified().await;
            let unrecorded = std::mem::take(&mut *self.events.lock());
            for event in unrecorded {
                events::note(store, event).await;
            }
        }
    }

    /// Whether the alert with this key is firing.
    pub(super) fn is_open(&self, key: &str) -> bool {
        self.firing(key).is_some()
    }

    /// The last message of an open alert.
    pub(super) fn firing(&self, key: &str) -> Option<Arc<Message>> {
        let alerts = self.open.lock();
        let message = &alerts.get(key)?.message;
        (message.status == Status::Firing).then(|| Arc::clone(message))
    }

    /// The last messages of the open alerts with this subject.
    pub(super) fn open(&self, subject: Subject) -> Vec<Arc<Message>> {
        let alerts = self.open.lock();
        alerts
            .values()
            .map(|alert| &alert.message)
            .filter(|message| message.alert == subject && message.status == Status::Firing)
            .cloned()
            .collect()
    }

    /// Publishes a message that needs no action, and opens no alert.
    pub(super) fn tell(&self, message: Message) {
        self.publish(Message {
            status: Status::Info,
            ..message
        });
    }

    /// Resolves the alert with this message's key, if it is open. The resolution has this message's
    /// text and context, and takes its other fields from the open alert.
    pub(super) fn resolve(&self, resolution: Message) {
        let Message {
            key, text, context, ..
        } = resolution;
        if let Some(open) = self.firing(&key) {
            self.publish(Message::end_of(open.to_open(), key, text, &context));
        }
    }

    /// Records one check of an alert's problem. Resolves the alert once all checks have been healthy
    /// for `recovery_time`.
    pub(super) fn track_recovery(
        &self,
        resolution: Message,
        is_healthy: bool,
        now: Monotonic,
        recovery_time: Duration,
    ) {
        let healthy_since = self.open.lock().get_mut(&resolution.key).and_then(|alert| {
            let is_recovering = is_healthy && alert.message.status == Status::Firing;
            alert.good_since = is_recovering.then(|| alert.good_since.unwrap_or(now));
            alert.good_since
        });

        if healthy_since.is_some_and(|since| since + recovery_time <= now) {
            self.resolve(resolution);
        }
    }

    /// Whether an open alert is about to end.
    pub(super) fn has_recovering_alert(&self) -> bool {
        self.open
            .lock()
            .values()
            .any(|alert| alert.good_since.is_some())
    }

    /// Drops the alerts about the store without resolving them. Another runner reports on the store
    /// from now on, and finds the open alerts there.
    pub(super) fn hand_over(&self) {
        for board in self.each() {
            let mut alerts = board.open.lock();
            alerts.retain(|_, alert| alert.message.alert == Subject::Claims);
        }
        self.left.lock().clear();
    }

    /// Inherits the stored alerts of other processes. If the store has lost an open alert of this
    /// process, queues that alert to be saved again.
    pub(super) fn inherit(&self, mut stored: BTreeMap<String, Open>) {
        let alerts = self.open.lock();
        for (key, alert) in alerts.iter() {
            let is_stored = stored.remove(key).is_some();
            if !is_stored && alert.known.is_some() {
                self.unsaved.lock().insert(key.clone(), alert.known.clone());
                self.to_save.notify_one();
            }
        }
        *self.left.lock() = stored;
    }

    /// The alerts that only other processes have raised.
    pub(super) fn left(&self) -> BTreeMap<String, Open> {
        self.left.lock().clone()
    }

    pub(super) fn changes(&self) -> Changes {
        self.unsaved.lock().clone()
    }

    pub(super) async fn next_changes(&self) -> Changes {
        while self.changes().is_empty() {
            self.to_save.notified().await;
        }
        self.changes()
    }

    /// Removes saved changes from the unsaved ones. A newer change of the same alert stays.
    pub(super) fn saved(&self, changes: &Changes) {
        self.unsaved
            .lock()
            .retain(|key, open| changes.get(key) != Some(open));
    }

    /// Records that the receiver may have an alert as open, or with `None`, that it has the resolution.
    /// Queues the change to be saved.
    fn set_known(&self, key: &str, open_alert: Option<Open>) {
        if let Some(alert) = self.open.lock().get_mut(key)
            && alert.known != open_alert
        {
            alert.known.clone_from(&open_alert);
            self.unsaved.lock().insert(key.to_owned(), open_alert);
            self.to_save.notify_one();
        }
    }

    /// Logs a message and queues it for every URL. A firing message opens or updates its alert. The
    /// message also becomes an event, unless it only repeats an open alert.
    pub(super) fn publish(&self, message: Message) {
        message.log();

        let is_repeat = self.firing(&message.key).is_some_and(|open| {
            open.status == message.status
                && open.urgent == message.urgent
                && open.cause == message.cause
        });
        if !is_repeat {
            self.events.lock().push(history::event(&message));
            self.news.notify_one();
        }

        let inherited = self.left.lock().remove(&message.key);
        for board in self.each() {
            board.queue(message.clone(), inherited.clone());
        }
    }

    fn queue(&self, message: Message, inherited: Option<Open>) {
        let mut alerts = self.open.lock();
        if message.status != Status::Firing && !self.has_webhook {
            alerts.remove(&message.key);
            return;
        }

        let (open_at_receiver, error) = match alerts.remove(&message.key) {
            Some(previous) => (previous.known, previous.error),
            None => (None, None),
        };
        let alert = Alert {
            message: Arc::new(message),
            send_at: Some(monotonic()),
            known: open_at_receiver.or(inherited),
            error,
            good_since: None,
        };
        alerts.insert(alert.message.key.clone(), alert);
        self.changed.notify_one();
    }

    /// The next message for the webhook, and when to send it. Drops the alerts that were resolved
    /// before the receiver got them.
    fn next(&self) -> Option<(Monotonic, Arc<Message>)> {
        let mut alerts = self.open.lock();
        alerts.retain(|_, alert| alert.known.is_some() || alert.message.status != Status::Resolved);

        let pending = alerts
            .values()
            .filter_map(|alert| Some((alert.send_at?, alert.message.clone())));
        let now = monotonic();
        pending.min_by_key(|&(send_at, ref message)| {
            // All due messages tie in the first key, so urgency decides among them.
            let rank = if message.urgent {
                send_at
            } else {
                send_at + HEAD_START
            };
            (now.max(send_at), rank)
        })
    }

    /// Records a delivery, and schedules the repeat of an open alert after `repeat`. If the alert has
    /// a newer message by now, that one stays queued.
    fn delivered(&self, message: &Arc<Message>, repeat: Option<Duration>) {
        let is_firing = message.status == Status::Firing;
        self.set_known(&message.key, is_firing.then(|| message.to_open()));

        let mut alerts = self.open.lock();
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
    fn rejected(&self, message: &Arc<Message>, failure: Failure) {
        let mut alerts = self.open.lock();
        if let Some(alert) = alerts.get_mut(&message.key)
            && Arc::ptr_eq(&alert.message, message)
        {
            alert.send_at = Some(monotonic() + failure.rest);
            alert.error = Some(failure.error);
        }
    }

    /// Sends the queued messages to each URL, until the future is dropped.
    pub(super) async fn post(&self, clients: Vec<Poster>, alert_after: Duration) {
        let urls = self.each().zip(clients).zip(1..);
        let loops = urls
            .map(|((board, client), url_number)| board.post_to(client, url_number, alert_after));
        join_all(loops).await;
    }

    async fn post_to(&self, mut client: Poster, url_number: u32, alert_after: Duration) {
        let needs_repeats = client.format() == Format::Alertmanager;
        let repeat = needs_repeats.then_some(alert_after.min(REPEAT_MAX));

        loop {
            let error = self
                .open
                .lock()
                .values()
                .find_map(|alert| alert.error.clone());
            Trouble::AlertWebhook.set(&format!("URL {url_number}"), error);

            client.wait().await;
            let Some((send_at, message)) = self.next() else {
                self.changed.notified().await;
                continue;
            };
            if send_at > monotonic() {
                tokio::select! {
                    () = tokio::time::sleep_until(send_at.into()) => {}
                    () = self.changed.notified() => {}
                }
                continue;
            }

            match self.send(&mut client, &message).await {
                Ok(()) => self.delivered(&message, repeat),
                Err(failure) => {
                    tracing::warn!(
                        error = failure.error,
                        key = message.key,
                        "an alert did not reach the webhook, trying again later"
                    );
                    self.rejected(&message, failure);
                }
            }
        }
    }

    /// Sends a message. For a pager, each severity is a separate alert, so a change of severity first
    /// resolves the old one. A pager gets no message that needs no action.
    async fn send(&self, client: &mut Poster, message: &Message) -> Result<(), Failure> {
        let open_as_urgent = self
            .open
            .lock()
            .get(&message.key)
            .and_then(|alert| Some(alert.known.as_ref()?.urgent));
        let is_pager = client.format().is_pager();
        let is_firing = message.status == Status::Firing;

        if is_pager
            && let Some(urgent) = open_as_urgent
            && (!is_firing || urgent != message.urgent)
        {
            let resolution = Message {
                status: Status::Resolved,
                urgent,
                ..message.clone()
            };
            client.deliver(&resolution).await?;
        }

        if is_firing {
            // A failed call may still have arrived, and then needs a resolution later.
            self.set_known(&message.key, Some(message.to_open()));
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
    use crate::alerts::message::Context;

    fn message(key: &str) -> Message {
        Message::new(
            Subject::Overdue,
            key.to_owned(),
            String::new(),
            &Context::default(),
        )
    }

    fn next(board: &Board) -> Option<(String, Status)> {
        board
            .next()
            .map(|(_, message)| (message.key.clone(), message.status))
    }

    #[test]
    fn a_webhook_gets_the_latest_state_of_each_alert() {
        let board = Board::new(true);
        board.resolve(message("never raised"));
        board.publish(message("short"));
        board.resolve(message("short"));
        assert_eq!(next(&board), None, "it is over before it was sent");
        board.publish(message("a"));
        let (_, sent) = board.next().expect("a message");
        // While that is on its way, the alert ends.
        board.resolve(message("a"));
        assert!(!board.is_open("a"));
        board.delivered(&sent, None);
        assert_eq!(next(&board), Some(("a".to_owned(), Status::Resolved)));
        board.delivered(&board.next().expect("a message").1, None);
        assert_eq!(next(&board), None);
        assert!(board.open.lock().is_empty());
    }

    #[test]
    fn a_rejected_message_keeps_no_other_waiting() {
        let board = Board::new(true);
        board.publish(message("a"));
        let (_, refused) = board.next().expect("a message");
        board.publish(message("b"));
        board.rejected(
            &refused,
            Failure {
                error: "refused".to_owned(),
                rest: Duration::from_secs(60),
            },
        );
        let (at, other) = board.next().expect("a message");
        assert!(other.key == "b" && at <= monotonic());
        board.delivered(&other, None);
        let (at, again) = board.next().expect("a message");
        assert!(again.key == "a" && at > monotonic());

        // A newer message of the same alert is sent at once.
        board.publish(message("a"));
        assert!(board.next().expect("a message").0 <= monotonic());
    }

    #[test]
    fn an_alert_that_the_store_has_lost_is_written_again() {
        let board = Board::new(true);
        board.publish(message("a"));
        board.delivered(&board.next().expect("a message").1, None);
        let written = board.changes();
        board.saved(&written);
        board.inherit([("a".to_owned(), Message::to_open(&message("a")))].into());
        assert!(board.changes().is_empty() && board.left().is_empty());
        board.inherit(BTreeMap::new());
        assert_eq!(board.changes(), written);
    }

    #[test]
    fn an_urgent_message_goes_first() {
        let board = Board::new(true);
        board.publish(Message {
            urgent: false,
            ..message("a")
        });
        board.publish(Message {
            urgent: true,
            ..message("b")
        });
        assert_eq!(next(&board), Some(("b".to_owned(), Status::Firing)));
    }

    #[test]
    fn a_broken_webhook_leaves_one_message_an_alert() {
        let board = Board::new(true);
        for _ in 0..1_000 {
            board.publish(message("a"));
            board.resolve(message("a"));
            board.publish(message("b"));
        }
        assert_eq!(next(&board), Some(("b".to_owned(), Status::Firing)));
        assert_eq!(board.open.lock().len(), 1);
    }
}
