//! Streams updates of the overview as server-sent events. The store is read once for all viewers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

use super::overview::parts;
use crate::api::Problem;
use crate::api::access::sign_in::SignedIn;
use crate::api::access::tokens::Role;
use crate::dashboard::Dashboard;
use crate::dashboard::visit::guarded;

const EVERY: Duration = Duration::from_secs(1);

/// The state of one event stream.
struct Viewer {
    dashboard: Arc<Dashboard>,
    /// Checked again for each update, because the session may end while the page is open.
    headers: HeaderMap,
    signed_in: SignedIn,
    is_first: bool,
    _place: OwnedSemaphorePermit,
}

/// `GET /live`.
pub(crate) async fn stream(
    State(dashboard): State<Arc<Dashboard>>,
    request: Request<Body>,
) -> Response<Body> {
    let (head, _) = request.into_parts();
    let signed_in = match signed_in(&dashboard, &head.headers).await {
        Ok(signed_in) => signed_in,
        Err(problem) => return guarded(problem.response()),
    };
    let Ok(permit) = Arc::clone(&dashboard.viewers).try_acquire_owned() else {
        let detail = "too many pages are live: this one stays as it is until it is loaded again";
        return guarded(Problem::unavailable(detail).response());
    };

    let viewer = Viewer {
        dashboard,
        headers: head.headers,
        signed_in,
        is_first: true,
        _place: permit,
    };
    // The thread of the connections polls the body, and must not render pages.
    let route_runtime = Handle::current();
    let messages = stream::unfold(viewer, move |viewer| {
        route_runtime
            .spawn(next(viewer))
            .map(|next| next.ok().flatten())
    });

    let mut response = Response::new(Body::from_stream(messages));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    guarded(response)
}

/// Waits for the next part of the stream.
async fn next(mut viewer: Viewer) -> Option<(Result<Bytes, Infallible>, Viewer)> {
    if !std::mem::take(&mut viewer.is_first) {
        sleep(EVERY).await;
    }

    let update = message(&mut viewer).await?;
    Some((Ok(update.into()), viewer))
}

async fn signed_in(dashboard: &Dashboard, headers: &HeaderMap) -> Result<SignedIn, Problem> {
    dashboard.api.origin.check(headers)?;
    let viewer = dashboard.api.signed_in(headers).await?;
    if viewer.caller.may(Role::Read) {
        return Ok(viewer);
    }
    Err(Problem::forbidden("this token may not look at jobs"))
}

/// The next message; `None` once the sign-in has ended.
async fn message(viewer: &mut Viewer) -> Option<String> {
    let opened = viewer.dashboard.api.store().ok()?;
    let verdict = opened.verdicts.look().await;

    // Without the store, the token can't be checked. The update then only reports the outage.
    if verdict.seen.is_some() {
        match signed_in(&viewer.dashboard, &viewer.headers).await {
            Ok(signed_in) => viewer.signed_in = signed_in,
            Err(problem) if problem.status.is_client_error() => return None,
            // An empty comment keeps the stream open.
            Err(_) => return Some(":\n\n".to_owned()),
        }
    }

    let outlook = viewer.dashboard.outlooks.of(&verdict);
    let html = parts(&verdict, outlook.as_deref(), &viewer.signed_in);
    Some(event(&html.into_string()))
}

/// HTML as one event. A line end would end its field.
fn event(html: &str) -> String {
    let data = html.replace('\r', "&#13;").replace('\n', "\ndata: ");
    format!("data: {data}\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_end_an_event() {
        assert_eq!(
            event("<p>a\n\nevent: x\r</p>"),
            "data: <p>a\ndata: \ndata: event: x&#13;</p>\n\n"
        );
    }
}
