//! Where the alerts about a store go.

use super::board::AlertDispatcher;
use super::message::AlertReporterContext;

/// Everything that one check needs to publish alerts.
pub(super) struct AlertSink<'a> {
    pub(super) dispatcher: &'a AlertDispatcher,
    pub(super) context: &'a AlertReporterContext,
    /// The store's name, which begins the keys.
    pub(super) store_name: &'a str,
}

impl AlertSink<'_> {
    /// The key of an alert about the store: the same from every process that watches it.
    pub(super) fn alert_key(&self, name: &str) -> String {
        format!("{}/{name}", self.store_name)
    }
}
