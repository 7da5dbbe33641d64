//! Responds to requests without the network: from a journal, or from an `HttpAnswers` implementation.

use bytes::Bytes;
use http::{Request, Response, Uri};
use wasmtime_wasi_http::Error;

use crate::capabilities::outside::HttpAnswers;

use super::body::{Outgoing, collected};
use super::connect::Route;
use super::job_requests::JobRequests;
use super::log::{BodyEnd, Exchange, Played};
use super::request_error::RequestError;
use super::target::Target;

/// A buffered response, and how its body ends.
pub(super) type Whole = (Response<Bytes>, BodyEnd<RequestError>);

/// The absolute URI of a request.
pub(super) fn absolute(uri: &Uri, target: &Target) -> Result<Uri, RequestError> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    Uri::builder()
        .scheme(target.scheme.as_str())
        .authority(target.host_header())
        .path_and_query(path)
        .build()
        .map_err(|_| RequestError::new(Error::HttpRequestUriInvalid, "its path is not valid"))
}

/// Reads the whole request and returns the response recorded in the journal.
pub(super) async fn play(
    exchange: &Exchange,
    job: &JobRequests,
    request: Request<Outgoing>,
) -> Result<Whole, RequestError> {
    let body = collected(request.into_body(), job).await?;
    exchange.sent(&body);

    match exchange.answer() {
        Played::Response(response, end) => {
            let end = match end {
                BodyEnd::Whole => BodyEnd::Whole,
                BodyEnd::Failed(failure) => BodyEnd::Failed(RequestError::played(&failure)),
                BodyEnd::Never => BodyEnd::Never,
            };
            Ok((response, end))
        }
        Played::Failure(failure) => Err(RequestError::played(&failure)),
        Played::Never => std::future::pending().await,
    }
}

/// Reads the whole request and returns the response from `answers`.
pub(super) async fn answer(
    answers: &dyn HttpAnswers,
    job: &JobRequests,
    target: &Target,
    request: Request<Outgoing>,
) -> Result<Response<Bytes>, RequestError> {
    if let Err(denial) = Route::check_mocked(job, target) {
        let origin = target.origin();
        let reason = denial.why;
        let warning = format!("mock: with these settings, a runner denies {origin}: {reason}");
        job.log().line("WARN", &warning);
    }

    let (mut head, body) = request.into_parts();
    head.uri = absolute(&head.uri, target)?;
    let body = collected(body, job).await?;

    let response = answers
        .answer(Request::from_parts(head, body))
        .await
        .map_err(|reason| RequestError::new(Error::DestinationNotFound, &reason))?;

    let is_within_limit =
        job.count_fields(response.headers()) && job.count_received(response.body().len());
    if !is_within_limit {
        return Err(job.received_too_much());
    }
    Ok(response)
}
