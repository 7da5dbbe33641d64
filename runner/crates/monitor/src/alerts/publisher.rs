//! What a check needs to write and publish alerts.

use hourhand_fleet::open_alert::AlertCategory;

use super::dispatcher::AlertDispatcher;
use super::message::{AlertMessage, CommonAlertFields};

pub(super) struct AlertPublisher<'a> {
    pub(super) dispatcher: &'a AlertDispatcher,
    pub(super) common: &'a CommonAlertFields,
    /// The store's name, which begins the keys of alerts about it.
    pub(super) store_name: &'a str,
}

impl AlertPublisher<'_> {
    /// The key of an alert about the store: the same from every process that watches it.
    pub(super) fn alert_key(&self, name: &str) -> String {
        format!("{}/{name}", self.store_name)
    }

    /// The message of an alert about the store.
    pub(super) fn message(&self, alert: AlertCategory, name: &str, text: String) -> AlertMessage {
        AlertMessage::new(alert, self.alert_key(name), text, self.common)
    }
}
