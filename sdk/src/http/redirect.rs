//! Sends a request, and follows its redirects.

use std::sync::Arc;

use super::{HttpError, OutgoingRequest, Response};
use crate::host;
use crate::task::event_loop;

/// Headers that must not reach another origin.
const CREDENTIAL_HEADERS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];
/// The prefix of the headers that describe a body.
const BODY_HEADER_PREFIX: &str = "content-";

pub(super) const ALL_STATUSES: &[u16] = &[301, 302, 303, 307, 308];
/// The redirects that preserve method and body.
pub(super) const PRESERVING_STATUSES: &[u16] = &[307, 308];

/// The redirects that a request follows; by default none.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RedirectPolicy {
    pub(super) max: u32,
    pub(super) statuses: &'static [u16],
}

impl RedirectPolicy {
    /// Where a request goes next that has followed `redirect_count` redirects; `None` if this response is its last.
    fn next_location<'a>(
        self,
        request: &OutgoingRequest,
        response: &'a Response,
        redirect_count: u32,
    ) -> Result<Option<&'a str>, HttpError> {
        let should_follow = self.max > 0 && self.statuses.contains(&response.status());
        let location = response.header("location").filter(|_| should_follow);

        if location.is_some() && redirect_count == self.max {
            let message = request.error_message(format_args!("more than {} redirects", self.max));
            return Err(HttpError::Response(message));
        }
        Ok(location)
    }
}

/// Sends the request, and follows redirects as the policy allows. Returns the last response.
pub(super) fn send(
    mut request: OutgoingRequest,
    policy: RedirectPolicy,
) -> Result<Response, HttpError> {
    event_loop::before_blocking_request();
    let mut redirect_count = 0;

    loop {
        let is_redirect = redirect_count > 0;
        let response = host::http(&request, is_redirect)?;

        let Some(location) = policy.next_location(&request, &response, redirect_count)? else {
            return Ok(response);
        };
        redirect_count += 1;
        apply_redirect(&mut request, response.status(), location)?;
    }
}

/// Like [`send`], through the event loop.
pub(super) async fn send_async(
    request: OutgoingRequest,
    policy: RedirectPolicy,
) -> Result<Response, HttpError> {
    let mut request = Arc::new(request);
    let mut redirect_count = 0;

    loop {
        let (response, time_left) = event_loop::exchange(Arc::clone(&request)).await?;

        let Some(location) = policy.next_location(&request, &response, redirect_count)? else {
            return Ok(response);
        };
        redirect_count += 1;

        let next = Arc::make_mut(&mut request);
        next.timeout = time_left;
        apply_redirect(next, response.status(), location)?;
    }
}

/// Changes the request's URL, method, headers and body as the redirect requires.
fn apply_redirect(
    request: &mut OutgoingRequest,
    status: u16,
    location: &str,
) -> Result<(), HttpError> {
    let target = request.url.join(location).map_err(|error| {
        let message =
            request.error_message(format_args!("no redirect can be followed there: {error}"));
        HttpError::Invalid(message)
    })?;

    if !target.is_same_origin(&request.url) {
        request
            .headers
            .retain(|(name, _)| !is_credential_header(name));
    }
    request.url = target;

    let becomes_get = match status {
        303 => request.method != "HEAD",
        301 | 302 => request.method == "POST",
        _ => false,
    };
    if becomes_get {
        request.method = "GET".to_owned();
        request.body = None;
        request
            .headers
            .retain(|(name, _)| !name.to_ascii_lowercase().starts_with(BODY_HEADER_PREFIX));
    }
    Ok(())
}

fn is_credential_header(name: &str) -> bool {
    CREDENTIAL_HEADERS
        .iter()
        .any(|header| name.eq_ignore_ascii_case(header))
}
