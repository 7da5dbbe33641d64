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
    exchange.sent(&collected(request.into_body(), job).await?);
    match exchange.answer() {
        Played::Response(response, end) => {
            let end = match end {
                BodyEnd::Whole => BodyEnd::Whole,
                BodyEnd::Failed(failure) => BodyEnd::Failed(RequestError::played(&failure)),
                BodyEnd::Never => BodyEnd::Never,
            };
            Ok((response, end))
        }
        Played::Failure(code, why) => Err(RequestError::played(&(code, why))),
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
    if let Err(RequestError { why, .. }) = Route::check_mocked(job, target) {
        job.log().line(
            "WARN",
            &format!(
                "mock: with these settings, a runner denies {}: {why}",
                target.origin()
            ),
        );
    }
    let (mut head, body) = request.into_parts();
    head.uri = absolute(&head.uri, target)?;
    let body = collected(body, job).await?;
    let answered = answers.answer(Request::from_parts(head, body)).await;
    let answer = answered.map_err(|why| RequestError::new(Error::DestinationNotFound, &why))?;
    if !job.count_fields(answer.headers()) || !job.count_received(answer.body().len()) {
        return Err(job.received_too_much());
    }
    Ok(answer)
}
