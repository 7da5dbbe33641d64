//! The overview as it changes: one stream of events for each viewer, from what is read once for all.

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

/// The pause between two messages.
const EVERY: Duration = Duration::from_secs(1);

/// One viewer.
struct Viewer {
    dashboard: Arc<Dashboard>,
    /// What its browser sends: the sign-in may end while it looks.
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
    let Ok(place) = Arc::clone(&dashboard.viewers).try_acquire_owned() else {
        let many = "too many pages are live: this one stays as it is until it is loaded again";
        return guarded(Problem::unavailable(many).response());
    };
    let viewer = Viewer {
        dashboard,
        headers: head.headers,
        signed_in,
        is_first: true,
        _place: place,
    };
    // The thread of the connections polls the body, and must not render pages.
    let requests = Handle::current();
    let messages = stream::unfold(viewer, move |viewer| {
        requests.spawn(next(viewer)).map(|next| next.ok().flatten())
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
    Some((Ok(message(&mut viewer).await?.into()), viewer))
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
    // Without the store, a token can't be checked again, and the message has nothing but that.
    if verdict.seen.is_some() {
        match signed_in(&viewer.dashboard, &viewer.headers).await {
            Ok(signed_in) => viewer.signed_in = signed_in,
            Err(problem) if problem.status.is_client_error() => return None,
            Err(_) => return Some(":\n\n".to_owned()),
        }
    }
    let outlook = viewer.dashboard.outlooks.of(&verdict);
    Some(event(
        &parts(&verdict, outlook.as_deref(), &viewer.signed_in).into_string(),
    ))
}

/// HTML as one event. A line end would end its field.
fn event(html: &str) -> String {
    format!(
        "data: {}\n\n",
        html.replace('\r', "&#13;").replace('\n', "\ndata: ")
    )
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
