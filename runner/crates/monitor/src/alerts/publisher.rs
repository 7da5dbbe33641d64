//! Publishes the alerts about a store.

use super::dispatcher::AlertDispatcher;
use super::message::{AlertMessage, CommonAlertFields};

/// Everything that one check needs to publish alerts.
pub(super) struct StoreAlertPublisher<'a> {
    pub(super) dispatcher: &'a AlertDispatcher,
    pub(super) common: &'a CommonAlertFields,
    /// The store's name, which begins the keys.
    pub(super) store_name: &'a str,
}

impl StoreAlertPublisher<'_> {
    /// The key of an alert about the store: the same from every process that watches it.
    pub(super) fn alert_key(&self, name: &str) -> String {
        format!("{}/{name}", self.store_name)
    }

    /// See [`AlertDispatcher::publish`].
    pub(super) fn publish(&self, message: AlertMessage) {
        self.dispatcher.publish(message);
    }

    /// See [`AlertDispatcher::resolve`].
    pub(super) fn resolve(&self, resolution: AlertMessage) {
        self.dispatcher.resolve(resolution);
    }
}
