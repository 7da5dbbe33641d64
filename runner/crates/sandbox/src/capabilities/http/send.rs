//! Handles one request of a guest: checks it, and gets its response. All interfaces of HTTP end here.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{Method, Request, Response};
use hyper::body::Frame;
use tokio::sync::OwnedSemaphorePermit;
use wasmtime_wasi_http::{Error, RequestOptions};

use super::body::GuestRequestBody;
use super::job_requests::AttemptHttpTracker;
use super::log::{HttpExchangeRecorder, ResponseBodyEnding, has_effect};
use super::network::NetworkResponseBody;
use super::request_error::HttpRequestError;
use super::target::RequestTarget;
use super::{answers, span};
use crate::OpenSpanGuard;
use crate::capabilities::gateway::{
    HttpNetworkOrMock, LiveServices, ReplayServices, ReplayableCall,
};
use crate::journal::JournalRecorder;

/// Sends a request, and waits for the head of its response. A failure is logged and recorded.
///
/// The request is boxed, because the future of each function on its way would hold a copy.
pub(super) async fn send(
    job: Arc<AttemptHttpTracker>,
    request: Box<Request<GuestRequestBody>>,
    options: Option<RequestOptions>,
) -> Result<Response<ResponseBody>, HttpRequestError> {
    job.activity.begin_request();
    let mut reporter = HttpRequestEndReporter {
        job,
        method: request.method().clone(),
        target: None,
        exchange: None,
        span: None,
    };

    let HttpRequestEndReporter {
        job,
        target,
        exchange,
        span,
        ..
    } = &mut reporter;
    let answer = job
        .lease_gate
        .unless_stopped(pin!(dispatch_request(
            job, request, options, target, exchange, span
        )))
        .await
        .flatten();
    let response = answer.inspect_err(|error| reporter.report_failure(error))?;

    if let Some(span) = &reporter.span {
        span::record_status(span, response.status());
    }
    // Only a response from the network is recorded as it arrives.
    if matches!(response.body(), ResponseBodySource::Memory(..)) {
        reporter.exchange = None;
    }
    Ok(response.map(|source| ResponseBody { source, reporter }))
}

/// Reports the end of a request to the job's log, its journal and its trace.
struct HttpRequestEndReporter {
    job: Arc<AttemptHttpTracker>,
    method: Method,
    target: Option<RequestTarget>,
    exchange: Option<HttpExchangeRecorder>,
    span: Option<OpenSpanGuard>,
}

impl HttpRequestEndReporter {
    fn report_failure(&mut self, error: &HttpRequestError) {
        // If the job timed out while it waited, the journal records the response as unfinished.
        if let Some(exchange) = self.exchange.take_if(|_| !self.job.time_left().is_zero()) {
            exchange.record_end(Some(error.to_recorded()));
        }
        if let Some(span) = self.span.take() {
            let (code_name, _) = error.to_recorded();
            span.record_response(None, Some(code_name));
        }
        self.job
            .log_failure(&self.method, self.target.as_ref(), error);
    }
}

impl Drop for HttpRequestEndReporter {
    fn drop(&mut self) {
        self.job.activity.end_request();

        // Hides the values of a request that has not ended, for example after its timeout.
        if let Some(exchange) = &self.exchange {
            exchange.learn_hidden_values();
        }
    }
}

/// The body of a response. Dropping it before its end closes the connection.
pub(super) struct ResponseBody {
    source: ResponseBodySource,
    reporter: HttpRequestEndReporter,
}

enum ResponseBodySource {
    Network(NetworkResponseBody),
    /// A body that is there already, and how it ends.
    Memory(Bytes, ResponseBodyEnding<HttpRequestError>),
}

impl ResponseBody {
    /// The next chunk, which may be empty, or the trailers; `None` at the end. A failure is logged and recorded. After a
    /// cancelled call, the body is of no use.
    pub(super) async fn next_frame(&mut self) -> Result<Option<Frame<Bytes>>, HttpRequestError> {
        let download = match &mut self.source {
            ResponseBodySource::Network(download) => download,
            ResponseBodySource::Memory(bytes, _) if !bytes.is_empty() => {
                return Ok(Some(Frame::data(std::mem::take(bytes))));
            }
            ResponseBodySource::Memory(_, end) => {
                return match std::mem::replace(end, ResponseBodyEnding::Complete) {
                    ResponseBodyEnding::Complete => Ok(None),
                    ResponseBodyEnding::Failed(failure) => {
                        self.reporter.job.record_if_limit(&failure);
                        Err(failure)
                    }
                    ResponseBodyEnding::Stalled => std::future::pending().await,
                };
            }
        };

        let job = &self.reporter.job;
        let frame = job
            .lease_gate
            .unless_stopped(pin!(download.next_frame(job)))
            .await
            .flatten();
        let frame = frame.inspect_err(|error| self.reporter.report_failure(error))?;

        let Some(frame) = frame else {
            // Dropping the span ends it.
            self.reporter.span = None;
            if let Some(exchange) = self.reporter.exchange.take() {
                exchange.record_end(None);
            }
            return Ok(None);
        };

        if let Some(exchange) = &self.reporter.exchange
            && let Some(data) = frame.data_ref()
        {
            exchange.record_received(data);
        }
        Ok(Some(frame))
    }

    /// Waits for `future`, while the connection goes on with the request. Fails if requests are stopped meanwhile.
    pub(super) async fn drive<F: Future>(
        &mut self,
        future: F,
    ) -> Result<F::Output, HttpRequestError> {
        let ResponseBodySource::Network(download) = &mut self.source else {
            return Ok(future.await);
        };

        let lease_gate = &self.reporter.job.lease_gate;
        let waited = lease_gate
            .unless_stopped(pin!(download.drive(future)))
            .await;
        waited.inspect_err(|error| self.reporter.report_failure(error))
    }

    /// The permit for one of the job's connections, which an unread body must hold.
    pub(super) fn connection_permit(&self) -> Option<Arc<OwnedSemaphorePermit>> {
        match &self.source {
            ResponseBodySource::Network(download) => download.permit.clone(),
            ResponseBodySource::Memory(..) => None,
        }
    }

    /// Records that the guest does not want the rest.
    pub(super) fn abandon(mut self) {
        if let Some(exchange) = self.reporter.exchange.take() {
            exchange.record_abandoned();
        }
    }
}

/// Gets the response from the network, a mock or the journal. Fills in the last three parameters
/// on the way, so that the caller can report a request that fails or is stopped.
async fn dispatch_request(
    job: &Arc<AttemptHttpTracker>,
    request: Box<Request<GuestRequestBody>>,
    options: Option<RequestOptions>,
    parsed_target: &mut Option<RequestTarget>,
    exchange: &mut Option<HttpExchangeRecorder>,
    span: &mut Option<OpenSpanGuard>,
) -> Result<Response<ResponseBodySource>, HttpRequestError> {
    let target = match RequestTarget::from_uri(request.uri()) {
        Ok(target) => parsed_target.insert(target),
        Err(reason) => {
            job.count_request()?;
            return Err(HttpRequestError::new(Error::HttpRequestUriInvalid, &reason));
        }
    };

    let mut call = HttpRequestCall {
        job,
        target,
        options,
        exchange,
        span,
    };
    job.gateway.call(&mut call, request).await
}

struct HttpRequestCall<'a> {
    job: &'a Arc<AttemptHttpTracker>,
    target: &'a RequestTarget,
    options: Option<RequestOptions>,
    /// The request's place in the journal. Its bodies and its end are recorded there while they stream.
    exchange: &'a mut Option<HttpExchangeRecorder>,
    span: &'a mut Option<OpenSpanGuard>,
}

impl ReplayableCall for HttpRequestCall<'_> {
    type Request = Box<Request<GuestRequestBody>>;
    type Answer = Response<ResponseBodySource>;
    type Error = HttpRequestError;

    fn admit(&mut self, request: &Self::Request) -> Result<(), HttpRequestError> {
        self.job.count_request()?;
        if !self.target.is_allowed(self.job.grant()) {
            return Err(self.job.not_allowed_error(self.target));
        }
        self.job.timeouts(self.options)?;
        check_framing(request)
    }

    fn is_kept_for_repeat(request: &Self::Request) -> bool {
        has_effect(request.method())
    }

    fn record_request(
        &mut self,
        request: &Self::Request,
        recorder: &Arc<JournalRecorder>,
    ) -> Result<(), HttpRequestError> {
        let url = answers::absolute_uri(request.uri(), self.target)?.to_string();
        *self.exchange =
            HttpExchangeRecorder::begin(recorder, request.method(), url, request.headers());
        Ok(())
    }

    async fn call_live(
        &mut self,
        mut request: Self::Request,
        live: &LiveServices,
    ) -> Result<Self::Answer, HttpRequestError> {
        let Self {
            job,
            target,
            options,
            ..
        } = *self;
        if has_effect(request.method()) {
            job.check_no_request_has_changed()?;
            if let Some(exchange) = &self.exchange
                && exchange.has_earlier_requests_left()
            {
                let answering = answers::earlier_response(exchange, job, target, *request);
                let (response, end) = Box::pin(answering).await?;
                return Ok(response.map(|body| ResponseBodySource::Memory(body, end)));
            }
        }

        if let Some(trace) = live.services.as_ref().and_then(|services| services.trace()) {
            *self.span = span::begin(trace, job, target, &mut request);
        }

        match &live.http {
            HttpNetworkOrMock::Mock(mock) => {
                let response =
                    Box::pin(answers::mock_response(&**mock, job, target, *request)).await?;
                Ok(response
                    .map(|body| ResponseBodySource::Memory(body, ResponseBodyEnding::Complete)))
            }
            HttpNetworkOrMock::Network(network) => {
                let timeouts = job.timeouts(options)?;
                let exchange = self.exchange.clone();
                let response = network
                    .send(job, target, request, timeouts, exchange)
                    .await?;
                Ok(response.map(ResponseBodySource::Network))
            }
        }
    }

    fn record_answer(&mut self, response: &Self::Answer, recorder: &JournalRecorder) {
        match response.body() {
            ResponseBodySource::Network(_) => {
                if let Some(exchange) = &self.exchange {
                    exchange.record_response_head(response.status(), response.headers());
                }
            }
            ResponseBodySource::Memory(body, _) => recorder.scrubber().learn_hidden_values(body),
        }
    }

    async fn replay(
        &mut self,
        request: Self::Request,
        _: &ReplayServices,
    ) -> Result<Self::Answer, HttpRequestError> {
        let exchange = self
            .exchange
            .as_ref()
            .ok_or_else(|| HttpRequestError::limit("too many requests".to_owned()))?;
        let (response, end) =
            Box::pin(answers::replay_response(exchange, self.job, *request)).await?;
        Ok(response.map(|body| ResponseBodySource::Memory(body, end)))
    }
}

/// Refuses requests that two servers could read differently, and methods that handlers may not use.
fn check_framing(request: &Request<GuestRequestBody>) -> Result<(), HttpRequestError> {
    if request.method() == Method::TRACE {
        let reason = "TRACE is not allowed: the response would show secrets that the runner adds to requests";
        return Err(HttpRequestError::new(
            Error::HttpRequestMethodInvalid,
            reason,
        ));
    }
    if request.method() == Method::CONNECT {
        let reason = "CONNECT is not allowed: handlers get no tunnels";
        return Err(HttpRequestError::new(
            Error::HttpRequestMethodInvalid,
            reason,
        ));
    }

    let headers = request.headers();
    let repeats_length = headers.get_all(CONTENT_LENGTH).iter().count() > 1;
    if repeats_length || headers.contains_key(TRANSFER_ENCODING) {
        let reason = "it names its length twice, or in two ways";
        return Err(HttpRequestError::new(Error::HttpProtocolError, reason));
    }
    Ok(())
}
