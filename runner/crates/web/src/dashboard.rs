//! The dashboard: pages for people, beside the HTTP API.
//!
//! [`visit`] checks each request and has the table of pages. Pages are complete without a script;
//! with it, the overview stays live ([`live`]). What a page shows and does goes through the same
//! functions as the API and the commands.

use std::sync::Arc;

use axum::Router;
use tokio::sync::Semaphore;

use crate::api::Api;

mod address;
mod assets;
mod form;
mod outlook;
mod pages;
mod parts;
mod visit;

/// Limits the viewers of live pages. Further viewers get no updates.
const VIEWERS_MAX: usize = 100;

/// The state that all pages share.
struct Dashboard {
    api: Arc<Api>,
    outlooks: outlook::Outlooks,
    history: pages::charts::Reading,
    viewers: Arc<Semaphore>,
    /// The flags with which commands use this store.
    store_flags: String,
}

/// The routes of the API, with the pages. `store_flags` are those with which commands use this
/// store.
pub fn router(api: &Arc<Api>, store_flags: String) -> Router {
    let dashboard = Dashboard {
        api: Arc::clone(api),
        outlooks: outlook::Outlooks::default(),
        history: pages::charts::Reading::default(),
        viewers: Arc::new(Semaphore::new(VIEWERS_MAX)),
        store_flags,
    };
    visit::router(&Arc::new(dashboard), crate::api::router(api))
}
