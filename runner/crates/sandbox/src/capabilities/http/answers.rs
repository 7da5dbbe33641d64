//! Responds to requests without the network: from a journal, from the run before a conflict, or from an `HttpMock` implementation.

use bytes::Bytes;
use http::{Request, Response, Uri};
use wasmtime_wasi_http::Error;

use crate::capabilities::gateway::HttpMock;

use super::body::{GuestRequestBody, read_whole_body};
use super::connect::PooledConnectionRouteKey;
use super::job_requests::AttemptHttpTracker;
use super::log::{HttpExchangeRecorder, ReplayedResponse, ResponseBodyEnding};
use super::request_error::HttpRequestError;
use super::target::RequestTarget;

/// A buffered response, and how its body ends.
pub(super) type BufferedResponse = (Response<Bytes>, ResponseBodyEnding<HttpRequestError>);

/// The absolute URI of a request.
pub(super) fn absolute_uri(uri: &Uri, target: &RequestTarget) -> Result<Uri, HttpRequestError> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    Uri::builder()
        .scheme(target.scheme.as_str())
        .authority(target.host_header())
        .path_and_query(path)
        .build()
        .map_err(|_| HttpRequestError::new(Error::HttpRequestUriInvalid, "its path is not valid"))
}

/// Reads the whole request and returns the response recorded in the journal.
pub(super) async fn replay_response(
    exchange: &HttpExchangeRecorder,
    job: &AttemptHttpTracker,
    request: Request<GuestRequestBody>,
) -> Result<BufferedResponse, HttpRequestError> {
    let body = read_whole_body(request.into_body(), job).await?;
    exchange.record_sent(&body);

    buffered(exchange.replay_response()).await
}

/// In a repeat, reads the whole request and returns the response that an earlier run got. A request that differs is refused.
pub(super) async fn earlier_response(
    exchange: &HttpExchangeRecorder,
    job: &AttemptHttpTracker,
    target: &RequestTarget,
    request: Request<GuestRequestBody>,
) -> Result<BufferedResponse, HttpRequestError> {
    let (head, body) = request.into_parts();
    let body = read_whole_body(body, job).await?;
    exchange.record_sent(&body);

    match exchange.earlier_response(&body) {
        Some(response) => buffered(response).await,
        None => Err(job.refuse_changed_request(&head.method, target)),
    }
}

async fn buffered(response: ReplayedResponse) -> Result<BufferedResponse, HttpRequestError> {
    match response {
        ReplayedResponse::Response(response, end) => {
            let end = match end {
                ResponseBodyEnding::Complete => ResponseBodyEnding::Complete,
                ResponseBodyEnding::Failed(failure) => {
                    ResponseBodyEnding::Failed(HttpRequestError::from_recorded(&failure))
                }
                ResponseBodyEnding::Stalled => ResponseBodyEnding::Stalled,
            };
            Ok((response, end))
        }
        ReplayedResponse::Failure(failure) => Err(HttpRequestError::from_recorded(&failure)),
        ReplayedResponse::Stalled => std::future::pending().await,
    }
}

/// Reads the whole request and returns the mock's response.
pub(super) async fn mock_response(
    mock: &dyn HttpMock,
    job: &AttemptHttpTracker,
    target: &RequestTarget,
    request: Request<GuestRequestBody>,
) -> Result<Response<Bytes>, HttpRequestError> {
    if let Err(denial) = PooledConnectionRouteKey::check_mocked(job, target) {
        let origin = target.origin();
        let reason = denial.reason;
        let warning = format!("mock: with these settings, a runner denies {origin}: {reason}");
        job.log().add_line("WARN", &warning);
    }

    let (mut head, body) = request.into_parts();
    head.uri = absolute_uri(&head.uri, target)?;
    let body = read_whole_body(body, job).await?;

    let response = mock
        .answer(Request::from_parts(head, body))
        .await
        .map_err(|error| HttpRequestError::new(Error::DestinationNotFound, &error.to_string()))?;

    let is_within_limit =
        job.count_fields(response.headers()) && job.count_received(response.body().len());
    if !is_within_limit {
        return Err(job.receive_limit_error());
    }
    Ok(response)
}
