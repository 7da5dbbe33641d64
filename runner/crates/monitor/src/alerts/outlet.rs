//! Where the alerts about a store go.

use super::board::Board;
use super::message::Context;

/// Where the messages of one look go.
pub(super) struct Outlet<'a> {
    pub(super) board: &'a Board,
    pub(super) context: &'a Context,
    /// The store's name, which begins the keys.
    pub(super) store: &'a str,
}

impl Outlet<'_> {
    /// The key of an alert about the store: the same from every process that watches it.
    pub(super) fn key(&self, what: &str) -> String {
        format!("{}/{what}", self.store)
    }
}
