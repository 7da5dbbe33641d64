//! The open alerts of this process, and what the webhook knows of them.
//!
//! The webhook gets the latest state of each alert, one call at a time. So a slow or broken one leaves no growing queue,
//! and hears of what is still wrong once it works again.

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
/// Urgent messages go before others that have waited less long than this.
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
    /// A board for each further member of an Alertmanager cluster, so that a member that hangs delays no other.
    members: Vec<Self>,
    /// The events that are not recorded yet.
    events: Mutex<Vec<Event>>,
    news: Notify,
}

struct Alert {
    message: Arc<Message>,
    /// When this message is to be sent; `None` once the webhook has it.
    send_at: Option<Monotonic>,
    /// How the webhook may have it as open.
    known: Option<Open>,
    /// Why the latest call has failed.
    error: Option<String>,
    /// Since when each look has found its problem gone.
    good_since: Option<Monotonic>,
}

impl Board {
    pub(super) fn new(has_webhook: bool) -> Self {
        Self {
            has_webhook,
            ..Self::default()
        }
    }

    /// A board that posts to `count` URLs.
    pub(super) fn for_urls(count: usize) -> Self {
        Self {
            members: (1..count).map(|_| Self::new(true)).collect(),
            ..Self::new(count > 0)
        }
    }

    /// This board and those of the further members.
    fn each(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.members)
    }

    /// Records the events of its alerts until it is dropped.
    pub(super) async fn record(&self, store: &dyn Store) {
        loop {
            self.news.notified().await;
            let happened = std::mem::take(&mut *self.events.lock());
            for event in happened {
                events::note(store, event).await;
            }
        }
    }

    /// Whether this is wrong, and was reported.
    pub(super) fn is_open(&self, key: &str) -> bool {
        self.firing(key).is_some()
    }

    /// The last message of an open alert.
    pub(super) fn firing(&self, key: &str) -> Option<Arc<Message>> {
        self.open
            .lock()
            .get(key)
            .map(|alert| alert.message.clone())
            .filter(|it| it.status == Status::Firing)
    }

    /// The open alerts about this.
    pub(super) fn open(&self, subject: Subject) -> Vec<Arc<Message>> {
        let open = self.open.lock();
        let is_open =
            |message: &&Arc<Message>| message.alert == subject && message.status == Status::Firing;
        open.values()
            .map(|alert| &alert.message)
            .filter(is_open)
            .cloned()
            .collect()
    }

    /// Reports what is good to know.
    pub(super) fn tell(&self, message: Message) {
        self.put(Message {
            status: Status::Info,
            ..message
        });
    }

    /// Reports that something is wrong, or has news about it.
    pub(super) fn raise(&self, message: Message) {
        self.put(message);
    }

    /// Reports with this message's text that its alert is over, if it is open. The other keys are those of the alert.
    pub(super) fn resolve(
        &self,
        Message {
            key, text, context, ..
        }: Message,
    ) {
        if let Some(open) = self.firing(&key) {
            self.put(Message::end_of(open.to_open(), key, text, &context));
        }
    }

    /// Takes in a look at the problem of an alert. Resolves the alert with `end` once all looks have been good for `recovery`.
    pub(super) fn track_recovery(
        &self,
        end: Message,
        is_good: bool,
        now: Monotonic,
        recovery: Duration,
    ) {
        let good_since = self.open.lock().get_mut(&end.key).and_then(|alert| {
            let is_recovering = is_good && alert.message.status == Status::Firing;
            alert.good_since = is_recovering.then(|| alert.good_since.unwrap_or(now));
            alert.good_since
        });

        if good_since.is_some_and(|since| since + recovery <= now) {
            self.resolve(end);
        }
    }

    /// Whether an open alert is about to end.
    pub(super) fn has_recovering_alert(&self) -> bool {
        self.open
            .lock()
            .values()
            .any(|alert| alert.good_since.is_some())
    }

    /// Another runner reports what is wrong with the store from now on, and finds the open alerts there.
    pub(super) fn hand_over(&self) {
        for board in self.each() {
            board
                .open
                .lock()
                .retain(|_, alert| alert.message.alert == Subject::Claims);
        }
        self.left.lock().clear();
    }

    /// Takes in what the store has as open. The alerts of this process that it has lost are written again.
    pub(super) fn inherit(&self, mut stored: BTreeMap<String, Open>) {
        let open = self.open.lock();
        for (key, alert) in open.iter() {
            if stored.remove(key).is_none() && alert.known.is_some() {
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

    /// What the store doesn't have yet.
    pub(super) fn changes(&self) -> Changes {
        self.unsaved.lock().clone()
    }

    /// Waits until the store lacks something.
    pub(super) async fn next_changes(&self) -> Changes {
        while self.changes().is_empty() {
            self.to_save.notified().await;
        }
        self.changes()
    }

    /// The store has these changes. There may be newer ones by now.
    pub(super) fn saved(&self, changes: &Changes) {
        self.unsaved
            .lock()
            .retain(|key, open| changes.get(key) != Some(open));
    }

    /// From now on the webhook may have an alert as open, or has its end.
    fn set_known(&self, key: &str, known: Option<Open>) {
        if let Some(alert) = self.open.lock().get_mut(key)
            && alert.known != known
        {
            alert.known.clone_from(&known);
            self.unsaved.lock().insert(key.to_owned(), known);
            self.to_save.notify_one();
        }
    }

    /// Reports a message with the status that it has.
    pub(super) fn put(&self, message: Message) {
        message.log();
        let is_repeat = |open: Arc<Message>| {
            (open.status, open.urgent, open.cause)
                == (message.status, message.urgent, message.cause)
        };
        if !self.firing(&message.key).is_some_and(is_repeat) {
            self.events.lock().push(history::event(&message));
            self.news.notify_one();
        }
        let inherited = self.left.lock().remove(&message.key);
        self.each()
            .for_each(|board| board.queue(message.clone(), inherited.clone()));
    }

    fn queue(&self, message: Message, inherited: Option<Open>) {
        let mut open = self.open.lock();
        if message.status != Status::Firing && !self.has_webhook {
            open.remove(&message.key);
            return;
        }
        let (known, error) = open
            .remove(&message.key)
            .map(|it| (it.known, it.error))
            .unwrap_or_default();
        let known = known.or(inherited);
        open.insert(
            message.key.clone(),
            Alert {
                message: Arc::new(message),
                send_at: Some(monotonic()),
                known,
                error,
                good_since: None,
            },
        );
        self.changed.notify_one();
    }

    /// The next message for the webhook, and when to send it. What began and ended without its knowledge is left out.
    fn next(&self) -> Option<(Monotonic, Arc<Message>)> {
        let mut open = self.open.lock();
        open.retain(|_, alert| alert.known.is_some() || alert.message.status != Status::Resolved);
        let pending = open
            .values()
            .filter_map(|alert| Some((alert.send_at?, alert.message.clone())));
        let now = monotonic();
        pending.min_by_key(|(at, message)| {
            (
                now.max(*at),
                if message.urgent {
                    *at
                } else {
                    *at + HEAD_START
                },
            )
        })
    }

    /// The webhook has got this message, and needs an open alert again after `repeat`. There may be a newer one by now.
    fn delivered(&self, message: &Arc<Message>, repeat: Option<Duration>) {
        self.set_known(
            &message.key,
            (message.status == Status::Firing).then(|| message.to_open()),
        );
        let mut open = self.open.lock();
        let Some(alert) = open.get_mut(&message.key) else {
            return;
        };
        if Arc::ptr_eq(&alert.message, message) {
            alert.send_at = repeat.map(|repeat| monotonic() + repeat);
            alert.error = None;
            if message.status != Status::Firing {
                open.remove(&message.key);
            }
        }
    }

    /// The webhook has not got this message. Those about other things do not wait for it.
    fn rejected(&self, message: &Arc<Message>, Failure { error, rest }: Failure) {
        let mut open = self.open.lock();
        if let Some(alert) = open.get_mut(&message.key)
            && Arc::ptr_eq(&alert.message, message)
        {
            alert.send_at = Some(monotonic() + rest);
            alert.error = Some(error);
        }
    }

    /// Sends messages to each URL until it is dropped. `after` is the time before an alert.
    pub(super) async fn post(&self, posters: Vec<Poster>, after: Duration) {
        let urls = self.each().zip(posters).zip(1..);
        join_all(urls.map(|((board, poster), number)| board.post_to(poster, number, after))).await;
    }

    async fn post_to(&self, mut poster: Poster, number: u32, after: Duration) {
        let repeat = (poster.format() == Format::Alertmanager).then_some(after.min(REPEAT_MAX));
        loop {
            let error = self
                .open
                .lock()
                .values()
                .find_map(|alert| alert.error.clone());
            Trouble::AlertWebhook.set(&format!("URL {number}"), error);
            poster.wait().await;
            let Some((at, message)) = self.next() else {
                self.changed.notified().await;
                continue;
            };
            if at > monotonic() {
                tokio::select! {
                    () = tokio::time::sleep_until(at.into()) => {}
                    () = self.changed.notified() => {}
                }
                continue;
            }
            match self.send(&mut poster, &message).await {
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

    /// Sends a message. At a pager, another severity makes another alert, so the one before is resolved; and a message that
    /// needs no action is left out.
    async fn send(&self, poster: &mut Poster, message: &Message) -> Result<(), Failure> {
        let known = self
            .open
            .lock()
            .get(&message.key)
            .and_then(|alert| Some(alert.known.as_ref()?.urgent));
        let (is_pager, is_firing) = (poster.format().is_pager(), message.status == Status::Firing);
        if let Some(urgent) =
            known.filter(|urgent| is_pager && (!is_firing || *urgent != message.urgent))
        {
            poster
                .deliver(&Message {
                    status: Status::Resolved,
                    urgent,
                    ..message.clone()
                })
                .await?;
        }
        if is_firing {
            // A call that fails may still have arrived, and then needs its end.
            self.set_known(&message.key, Some(message.to_open()));
        }
        if is_firing || !is_pager {
            poster.deliver(message).await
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
        board.raise(message("short"));
        board.resolve(message("short"));
        assert_eq!(next(&board), None, "it is over before it was sent");
        board.raise(message("a"));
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
        board.raise(message("a"));
        let (_, refused) = board.next().expect("a message");
        board.raise(message("b"));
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
        // News of it is sent at once.
        board.raise(message("a"));
        assert!(board.next().expect("a message").0 <= monotonic());
    }

    #[test]
    fn an_alert_that_the_store_has_lost_is_written_again() {
        let board = Board::new(true);
        board.raise(message("a"));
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
        board.raise(Message {
            urgent: false,
            ..message("a")
        });
        board.raise(Message {
            urgent: true,
            ..message("b")
        });
        assert_eq!(next(&board), Some(("b".to_owned(), Status::Firing)));
    }

    #[test]
    fn a_broken_webhook_leaves_one_message_an_alert() {
        let board = Board::new(true);
        for _ in 0..1_000 {
            board.raise(message("a"));
            board.resolve(message("a"));
            board.raise(message("b"));
        }
        assert_eq!(next(&board), Some(("b".to_owned(), Status::Firing)));
        assert_eq!(board.open.lock().len(), 1);
    }
}
