//! Where the alerts about a store go.

use super::board::Board;
use super::message::Context;

/// Everything that one check needs to publish alerts.
pub(super) struct Outlet<'a> {
    pub(super) board: &'a Board,
    pub(super) context: &'a Context,
    /// The store's name, which begins the keys.
    pub(super) store: &'a str,
}

impl Outlet<'_> {
    /// The key of an alert about the store: the same from every process that watches it.
    pub(super) fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.store)
    }
}
