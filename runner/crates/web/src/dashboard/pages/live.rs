//! Streams updates of the overview as server-sent events. The store is read once for all viewers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http::{HeaderMap, Response};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

use super::overview::live_fragments;
use crate::api::ApiError;
use crate::api::access::sign_in::BrowserSession;
use crate::api::access::tokens::TokenRole;
use crate::dashboard::DashboardState;

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one event stream.
struct OverviewSseSubscriber {
    dashboard: Arc<DashboardState>,
    /// Checked again for each update, because the session may end while the page is open.
    headers: HeaderMap,
    session: BrowserSession,
    is_first_message: bool,
    has_ended: bool,
    _permit: OwnedSemaphorePermit,
}

/// `GET /live`.
pub(crate) async fn stream(
    State(dashboard): State<Arc<DashboardState>>,
    request: Request<Body>,
) -> Response<Body> {
    let (head, _) = request.into_parts();
    let session = match authorize_viewer(&dashboard, &head.headers).await {
        Ok(session) => session,
        Err(error) => return error.to_response(),
    };
    let Ok(permit) = Arc::clone(&dashboard.viewer_permits).try_acquire_owned() else {
        let detail = "too many pages are live: this one stays as it is until it is loaded again";
        return ApiError::unavailable(detail).to_response();
    };

    let viewer = OverviewSseSubscriber {
        dashboard,
        headers: head.headers,
        session,
        is_first_message: true,
        has_ended: false,
        _permit: permit,
    };
    // The thread of the connections polls the body, and must not render pages.
    let route_runtime = Handle::current();
    let messages = stream::unfold(viewer, move |viewer| {
        route_runtime
            .spawn(next_chunk(viewer))
            .map(|next| next.ok().flatten())
    });

    // The second header makes nginx pass on each message at once.
    let headers = [
        ("content-type", "text/event-stream"),
        ("x-accel-buffering", "no"),
    ];
    (headers, Body::from_stream(messages)).into_response()
}

/// Waits for the next part of the stream.
async fn next_chunk(
    mut viewer: OverviewSseSubscriber,
) -> Option<(Result<Bytes, Infallible>, OverviewSseSubscriber)> {
    if viewer.has_ended {
        return None;
    }
    if !std::mem::take(&mut viewer.is_first_message) {
        sleep(UPDATE_INTERVAL).await;
    }

    let update = render_update(&mut viewer).await?;
    Some((Ok(update.into()), viewer))
}

async fn authorize_viewer(
    dashboard: &DashboardState,
    headers: &HeaderMap,
) -> Result<BrowserSession, ApiError> {
    dashboard.api.origin.check(headers)?;
    let viewer = dashboard.api.authenticate_browser(headers).await?;
    if viewer.caller.has_role(TokenRole::Read) {
        return Ok(viewer);
    }
    Err(ApiError::forbidden("this token may not look at jobs"))
}

/// The next message. The last one reports that the sign-in has ended.
async fn render_update(viewer: &mut OverviewSseSubscriber) -> Option<String> {
    let backend = viewer.dashboard.api.store().ok()?;
    let verdict = backend.health_cache.latest().await;

    // Without the store, the token can't be checked. The update then only reports the outage.
    if verdict.reading.is_some() {
        match authorize_viewer(&viewer.dashboard, &viewer.headers).await {
            Ok(session) => viewer.session = session,
            Err(error) if error.status.is_client_error() => {
                viewer.has_ended = true;
                return Some("event: signed-out\ndata:\n\n".to_owned());
            }
            // An empty comment keeps the stream open.
            Err(_) => return Some(":\n\n".to_owned()),
        }
    }

    let overview = viewer
        .dashboard
        .overview_cache
        .get_or_build(&verdict, &backend.stats_cache)
        .await;
    let html = live_fragments(&verdict, overview.as_deref(), &viewer.session);
    Some(server_sent_event(&html.into_string()))
}

/// HTML as one event. A line end would end its field.
fn server_sent_event(html: &str) -> String {
    let data = html.replace('\r', "&#13;").replace('\n', "\ndata: ");
    format!("data: {data}\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_end_an_event() {
        assert_eq!(
            server_sent_event("<p>a\n\nevent: x\r</p>"),
            "data: <p>a\ndata: \ndata: event: x&#13;</p>\n\n"
        );
    }
}
