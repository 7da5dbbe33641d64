//! The dashboard: pages for people, beside the HTTP API.
//!
//! [`visit`] checks each request and has the table of pages. Pages are complete without a script;
//! with it, the overview stays live ([`pages::live`]). Pages read and change jobs through the same
//! functions as the API and the commands.

use std::sync::Arc;

use axum::Router;
use tokio::sync::Semaphore;

use crate::api::ApiState;

mod address;
mod assets;
mod form;
mod once;
mod overview_snapshot;
mod pages;
mod parts;
mod request;
mod security_headers;
mod visit;

/// Limits the viewers of live pages. Further viewers get no updates.
const VIEWERS_MAX: usize = 100;

/// The state that all pages share.
struct DashboardState {
    api: Arc<ApiState>,
    overview_cache: overview_snapshot::OverviewCache,
    history_cache: pages::charts::AttemptCountHistoryCache,
    viewer_permits: Arc<Semaphore>,
    /// The flags with which commands use this store.
    store_flags: String,
}

/// The routes of the API, with the pages. `store_flags` are those with which commands use this
/// store.
pub fn router(api: &Arc<ApiState>, store_flags: String) -> Router {
    let dashboard = DashboardState {
        api: Arc::clone(api),
        overview_cache: overview_snapshot::OverviewCache::default(),
        history_cache: pages::charts::AttemptCountHistoryCache::default(),
        viewer_permits: Arc::new(Semaphore::new(VIEWERS_MAX)),
        store_flags,
    };
    crate::api::router(api).merge(visit::router(&Arc::new(dashboard)))
}
