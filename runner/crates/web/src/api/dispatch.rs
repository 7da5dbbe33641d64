//! Chooses the thread of a request. Probes are answered on the thread of the connections, and all
//! other requests on a thread of their own. So no parser and no page can delay a probe, or an alert
//! on the thread of the connections.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use http::{Request, Response, StatusCode};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::ApiError;
use super::connection_slots::CONNECTIONS_MAX;
use super::routes::{AccessRequirement, ROUTES};

/// Limits the requests that run or wait on the routes' thread. The remaining connections are for
/// probes and live pages.
const QUEUED_REQUESTS_MAX: usize = CONNECTIONS_MAX * 3 / 4;

/// The routes, and the thread on which they run.
#[derive(Clone)]
pub(super) struct RequestThreadDispatcher {
    routes: TowerToHyperService<Router>,
    route_runtime: Handle,
    queue_permits: Arc<Semaphore>,
}

impl RequestThreadDispatcher {
    pub(super) fn new(router: Router, route_runtime: Handle) -> Self {
        let queue_permits = Arc::new(Semaphore::new(QUEUED_REQUESTS_MAX));
        Self {
            routes: TowerToHyperService::new(router),
            route_runtime,
            queue_permits,
        }
    }

    pub(super) async fn answer(self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path();
        let is_probe = ROUTES
            .iter()
            .any(|route| route.access == AccessRequirement::Nothing && route.path == path);
        let answer = async move {
            let Ok(response) = self.routes.call(request).await;
            response
        };
        if is_probe {
            return answer.await;
        }

        let Ok(permit) = self.queue_permits.try_acquire_owned() else {
            return ApiError::unavailable("too many requests are being worked on").to_response();
        };
        let task = self.route_runtime.spawn(async move {
            let _permit = permit;
            answer.await
        });

        let failed = "the request failed: it may or may not have been done";
        task.await.unwrap_or_else(|_| {
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, failed).to_response()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use axum::routing::get;
    use futures_util::FutureExt;
    use tokio::runtime::Builder;

    use super::*;

    #[tokio::test]
    async fn probes_are_answered_while_a_route_blocks_its_thread() {
        let route_runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .expect("a thread");
        let barrier = Arc::new(Barrier::new(2));
        let in_route = Arc::clone(&barrier);
        let blocks = move || async move { (0..2).for_each(|_| _ = in_route.wait()) };
        let router = Router::new()
            .route("/blocks", get(blocks))
            .route("/healthz", get(async || ()));
        let dispatcher = RequestThreadDispatcher::new(router, route_runtime.handle().clone());
        let ask = |path| {
            dispatcher
                .clone()
                .answer(Request::get(path).body(Body::empty()).expect("a request"))
        };

        let mut blocked = Box::pin(ask("/blocks"));
        assert!(blocked.as_mut().now_or_never().is_none());
        barrier.wait();

        for _ in 1..QUEUED_REQUESTS_MAX {
            assert!(ask("/waits").now_or_never().is_none());
        }
        assert_eq!(
            ask("/waits").await.status(),
            StatusCode::SERVICE_UNAVAILABLE
        );
        assert_eq!(ask("/healthz").await.status(), StatusCode::OK);

        barrier.wait();
        assert_eq!(blocked.await.status(), StatusCode::OK);
        route_runtime.shutdown_background();
    }
}
