//! The idle connections of all handlers.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::connection::HttpConnection;
use crate::capabilities::http::connect::PooledConnectionRouteKey;

/// How often idle connections are checked, so that those which have expired or which the server has closed go away.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct HttpConnectionPool {
    idle_max: usize,
    idle: Mutex<IdleConnections>,
}

#[derive(Default)]
struct IdleConnections {
    /// The one that was used last is at the back.
    connections: VecDeque<Box<HttpConnection>>,
    /// The latest routes whose servers have kept a connection open.
    trusted_routes: VecDeque<PooledConnectionRouteKey>,
    /// Runs only while there are connections.
    sweeper: Option<JoinHandle<()>>,
}

impl HttpConnectionPool {
    pub(super) fn new(idle_max: usize) -> Arc<Self> {
        Arc::new(Self {
            idle_max,
            idle: Mutex::default(),
        })
    }

    pub(super) fn len(&self) -> usize {
        self.idle.lock().connections.len()
    }

    /// Takes the usable connection of this route that was used last: its server is the least likely to close it now.
    pub(super) fn take(&self, route: &PooledConnectionRouteKey) -> Option<Box<HttpConnection>> {
        loop {
            let mut idle = self.idle.lock();
            let index = idle
                .connections
                .iter()
                .rposition(|connection| connection.route == *route)?;
            let mut connection = idle.connections.remove(index)?;
            drop(idle);

            if connection.is_usable() {
                return Some(connection);
            }
        }
    }

    /// Like [`Self::take`], for a request that must not be sent twice. Some servers close after each response without
    /// saying so, and such a request would fail if it met that close. So a route's first reuse waits a moment.
    pub(super) async fn take_trusted(
        &self,
        route: &PooledConnectionRouteKey,
    ) -> Option<Box<HttpConnection>> {
        let mut connection = self.take(route)?;
        let is_trusted = connection.is_trusted || self.idle.lock().trusted_routes.contains(route);
        if !is_trusted {
            if !connection.stays_open().await {
                return None;
            }

            // Another request may have added the route meanwhile.
            self.distrust(route);
            let trusted = &mut self.idle.lock().trusted_routes;
            trusted.truncate(self.idle_max);
            trusted.push_front(route.clone());
        }

        connection.is_trusted = true;
        Some(connection)
    }

    /// Forgets that the server of this route keeps connections open.
    pub(super) fn distrust(&self, route: &PooledConnectionRouteKey) {
        self.idle
            .lock()
            .trusted_routes
            .retain(|trusted| trusted != route);
    }

    /// Keeps a connection. A full pool closes the one that has been idle the longest.
    pub(super) fn put(self: &Arc<Self>, connection: Box<HttpConnection>) {
        let mut idle = self.idle.lock();
        idle.connections.push_back(connection);
        if idle.sweeper.as_ref().is_none_or(JoinHandle::is_finished) {
            idle.sweeper = Some(tokio::spawn(sweep_idle_connections(Arc::downgrade(self))));
        }

        let is_full = idle.connections.len() > self.idle_max;
        let oldest = idle.connections.pop_front_if(|_| is_full);

        // Closes the socket outside the lock.
        drop(idle);
        drop(oldest);
    }
}

async fn sweep_idle_connections(pool: Weak<HttpConnectionPool>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(pool) = pool.upgrade() else { return };

        let mut idle = pool.idle.lock();
        idle.connections
            .retain_mut(|connection| connection.is_usable());
        if idle.connections.is_empty() {
            idle.sweeper = None;
            return;
        }
    }
}
