//! Handles one request of a guest: checks it, and gets its response. All interfaces of HTTP end here.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{Method, Request, Response};
use hyper::body::Frame;
use tokio::sync::OwnedSemaphorePermit;
use wasmtime_wasi_http::{Error, RequestOptions};

use super::body::Outgoing;
use super::job_requests::JobRequests;
use super::log::{BodyEnd, Exchange};
use super::network::Download;
use super::request_error::RequestError;
use super::target::Target;
use super::{answers, span};
use crate::OpenSpan;
use crate::capabilities::outside::{Call, HttpPeer, Live, Replay};
use crate::journal::Recorder;

/// Sends a request, and waits for the head of its response. A failure is logged and recorded.
pub(super) async fn send(
    job: Arc<JobRequests>,
    request: Request<Outgoing>,
    options: Option<RequestOptions>,
) -> Result<Response<ResponseBody>, RequestError> {
    let mut reporter = Notes {
        job,
        method: request.method().clone(),
        target: None,
        exchange: None,
        span: None,
    };

    let Notes {
        job,
        target,
        exchange,
        span,
        ..
    } = &mut reporter;
    let answer = job
        .client
        .unless_stopped(pin!(answer(job, request, options, target, exchange, span)))
        .await
        .flatten();
    let response = answer.inspect_err(|error| reporter.failed(error))?;

    if let Some(span) = &reporter.span {
        span::responded(span, response.status());
    }
    // Only a response from the network is recorded as it arrives.
    if matches!(response.body(), Source::Memory(..)) {
        reporter.exchange = None;
    }
    Ok(response.map(|source| ResponseBody {
        source,
        notes: reporter,
    }))
}

/// Reports the end of a request to the job's log, its journal and its trace.
struct Notes {
    job: Arc<JobRequests>,
    method: Method,
    target: Option<Target>,
    exchange: Option<Exchange>,
    span: Option<OpenSpan>,
}

impl Notes {
    fn failed(&mut self, error: &RequestError) {
        // If the job timed out while it waited, the journal records the response as unfinished.
        if let Some(exchange) = self.exchange.take_if(|_| !self.job.remaining().is_zero()) {
            exchange.ended(Some(error.noted()));
        }
        if let Some(span) = self.span.take() {
            let (code_name, _) = error.noted();
            span.answered(None, Some(code_name));
        }
        self.job.note(&self.method, self.target.as_ref(), error);
    }
}

impl Drop for Notes {
    /// Hides the values of a request that has not ended, for example after its timeout.
    fn drop(&mut self) {
        if let Some(exchange) = &self.exchange {
            exchange.learn();
        }
    }
}

/// The body of a response. Dropping it before its end closes the connection.
pub(super) struct ResponseBody {
    source: Source,
    notes: Notes,
}

enum Source {
    Network(Download),
    /// A body that is there already, and how it ends.
    Memory(Bytes, BodyEnd<RequestError>),
}

impl ResponseBody {
    /// The next chunk, which may be empty, or the trailers; `None` at the end. A failure is logged and recorded. After a
    /// cancelled call, the body is of no use.
    pub(super) async fn frame(&mut self) -> Result<Option<Frame<Bytes>>, RequestError> {
        let download = match &mut self.source {
            Source::Network(download) => download,
            Source::Memory(bytes, _) if !bytes.is_empty() => {
                return Ok(Some(Frame::data(std::mem::take(bytes))));
            }
            Source::Memory(_, end) => {
                return match std::mem::replace(end, BodyEnd::Whole) {
                    BodyEnd::Whole => Ok(None),
                    BodyEnd::Failed(failure) => Err(failure),
                    BodyEnd::Never => std::future::pending().await,
                };
            }
        };

        let job = &self.notes.job;
        let frame = job
            .client
            .unless_stopped(pin!(download.frame(job)))
            .await
            .flatten();
        let frame = frame.inspect_err(|error| self.notes.failed(error))?;

        let Some(frame) = frame else {
            // Dropping the span ends it.
            self.notes.span = None;
            if let Some(exchange) = self.notes.exchange.take() {
                exchange.ended(None);
            }
            return Ok(None);
        };

        if let Some(exchange) = &self.notes.exchange
            && let Some(data) = frame.data_ref()
        {
            exchange.received(data);
        }
        Ok(Some(frame))
    }

    /// Waits for `future`, while the connection goes on with the request. Fails if requests are stopped meanwhile.
    pub(super) async fn meanwhile<F: Future>(
        &mut self,
        future: F,
    ) -> Result<F::Output, RequestError> {
        let Source::Network(download) = &mut self.source else {
            return Ok(future.await);
        };

        let client = &self.notes.job.client;
        let waited = client.unless_stopped(pin!(download.drive(future))).await;
        waited.inspect_err(|error| self.notes.failed(error))
    }

    /// The permit for one of the job's connections, which an unread body must hold.
    pub(super) fn turn(&self) -> Option<Arc<OwnedSemaphorePermit>> {
        match &self.source {
            Source::Network(download) => download.turn.clone(),
            Source::Memory(..) => None,
        }
    }

    /// Records that the guest does not want the rest.
    pub(super) fn leave(mut self) {
        if let Some(exchange) = self.notes.exchange.take() {
            exchange.left();
        }
    }
}

/// Gets the response from the network, a mock or the journal. Fills in the last three parameters
/// on the way, so that the caller can report a request that fails or is stopped.
async fn answer(
    job: &Arc<JobRequests>,
    request: Request<Outgoing>,
    options: Option<RequestOptions>,
    parsed_target: &mut Option<Target>,
    exchange: &mut Option<Exchange>,
    span: &mut Option<OpenSpan>,
) -> Result<Response<Source>, RequestError> {
    let target = match Target::of(request.uri()) {
        Ok(target) => parsed_target.insert(target),
        Err(reason) => {
            job.count_request()?;
            return Err(RequestError::new(Error::HttpRequestUriInvalid, &reason));
        }
    };

    let mut call = SendRequest {
        job,
        target,
        options,
        exchange,
        span,
    };
    job.outside.call(&mut call, request).await
}

struct SendRequest<'a> {
    job: &'a Arc<JobRequests>,
    target: &'a Target,
    options: Option<RequestOptions>,
    /// The request's place in the journal. Its bodies and its end are recorded there while they stream.
    exchange: &'a mut Option<Exchange>,
    span: &'a mut Option<OpenSpan>,
}

impl Call for SendRequest<'_> {
    type Request = Request<Outgoing>;
    type Answer = Response<Source>;
    type Error = RequestError;

    fn admit(&mut self, request: &Self::Request) -> Result<(), RequestError> {
        self.job.count_request()?;
        if !self.target.is_allowed(self.job.grant()) {
            return Err(self.job.not_allowed(self.target));
        }
        self.job.times(self.options)?;
        check_framing(request)
    }

    fn record_request(
        &mut self,
        request: &Self::Request,
        recorder: &Arc<Recorder>,
    ) -> Result<(), RequestError> {
        let url = answers::absolute(request.uri(), self.target)?.to_string();
        *self.exchange = Exchange::begin(recorder, request.method(), url, request.headers());
        Ok(())
    }

    async fn live(
        &mut self,
        mut request: Self::Request,
        live: &Live,
    ) -> Result<Self::Answer, RequestError> {
        let Self {
            job,
            target,
            options,
            ..
        } = *self;
        if let Some(trace) = live.services.as_ref().and_then(|services| services.trace()) {
            *self.span = span::begin(trace, job, target, &mut request);
        }

        match &live.http {
            HttpPeer::Answers(answers) => {
                let response = Box::pin(answers::answer(&**answers, job, target, request)).await?;
                Ok(response.map(|body| Source::Memory(body, BodyEnd::Whole)))
            }
            HttpPeer::Network(network) => {
                let timeouts = job.times(options)?;
                let exchange = self.exchange.clone();
                let response = network
                    .send(job, target, request, timeouts, exchange)
                    .await?;
                Ok(response.map(Source::Network))
            }
        }
    }

    fn record_answer(&mut self, response: &Self::Answer, recorder: &Recorder) {
        match response.body() {
            Source::Network(_) => {
                if let Some(exchange) = &self.exchange {
                    exchange.responded(response.status(), response.headers());
                }
            }
            Source::Memory(body, _) => recorder.scrub().learn(body),
        }
    }

    async fn replay(
        &mut self,
        request: Self::Request,
        _: &Replay,
    ) -> Result<Self::Answer, RequestError> {
        let exchange = self
            .exchange
            .as_ref()
            .ok_or_else(|| RequestError::limit("too many requests".to_owned()))?;
        let (response, end) = Box::pin(answers::play(exchange, self.job, request)).await?;
        Ok(response.map(|body| Source::Memory(body, end)))
    }
}

/// Refuses requests that two servers could read differently, and methods that handlers may not use.
fn check_framing(request: &Request<Outgoing>) -> Result<(), RequestError> {
    if request.method() == Method::TRACE {
        let reason = "TRACE is not allowed: the response would show secrets that the runner adds to requests";
        return Err(RequestError::new(Error::HttpRequestMethodInvalid, reason));
    }
    if request.method() == Method::CONNECT {
        let reason = "CONNECT is not allowed: handlers get no tunnels";
        return Err(RequestError::new(Error::HttpRequestMethodInvalid, reason));
    }

    let headers = request.headers();
    let repeats_length = headers.get_all(CONTENT_LENGTH).iter().count() > 1;
    if repeats_length || headers.contains_key(TRANSFER_ENCODING) {
        let reason = "it names its length twice, or in two ways";
        return Err(RequestError::new(Error::HttpProtocolError, reason));
    }
    Ok(())
}
