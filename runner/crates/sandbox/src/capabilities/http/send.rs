//! Handles one request of a guest: checks it, gets its response, and passes that on.

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{Method, Request, Response};
use hyper::body::{Body as _, Incoming};
use tokio::sync::oneshot;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody};

use super::answers;
use super::body::{self, Outgoing};
use super::job_requests::JobRequests;
use super::log::{BodyEnd, Exchange};
use super::network::{self, Connection};
use super::request_error::RequestError;
use super::target::Target;
use crate::capabilities::outside::{Call, HttpPeer, Live, Replay};
use crate::journal::Recorder;

/// A response whose body is still arriving.
type Answer = Result<Response<WasiBody>, Error>;

/// Sends `request` and passes the response to the guest. Everything ends when the guest drops `answered`.
pub(super) async fn send(
    job: Arc<JobRequests>,
    request: Request<Outgoing>,
    options: Option<RequestOptions>,
    mut answered: oneshot::Sender<Answer>,
) {
    let method = request.method().clone();
    let (mut target, mut exchange) = (None, None);
    let answer = tokio::select! {
        biased;
        () = answered.closed() => return,
        fault = job.client.stopped() => Err(fault),
        answer = answer(&job, request, options, &mut target, &mut exchange) => answer,
    };
    if let (Err(fault), Some(exchange)) = (&answer, &exchange)
        && !job.remaining().is_zero()
    {
        exchange.ended(Some(fault.noted()));
    }
    match answer {
        Ok(answer) => {
            answer.pass_on(&job, answered, |fault| job.note(&method, target.as_ref(), fault)).await;
        }
        Err(fault) => {
            job.note(&method, target.as_ref(), &fault);
            // The guest may have dropped the receiver.
            let _ = answered.send(Err(fault.code));
        }
    }
}

/// The head of a response, and the source of its body.
enum Answered {
    Network {
        response: Response<Incoming>,
        between: Duration,
        connection: Connection,
        exchange: Option<Exchange>,
    },
    Instead(answers::Whole),
}

impl Answered {
    async fn pass_on(
        self,
        job: &JobRequests,
        answered: oneshot::Sender<Answer>,
        note: impl FnOnce(&RequestError),
    ) {
        match self {
            Self::Network { response, between, connection, exchange } => {
                let (head, incoming) = response.into_parts();
                // An unread body uses host memory, so it holds the connection permit. An empty body doesn't, because the
                // guest may never read it.
                let turn = (!incoming.is_end_stream()).then(|| Arc::clone(&connection.turn));
                let (pieces, body) = body::received(turn);
                if answered.send(Ok(Response::from_parts(head, body))).is_ok() {
                    pieces.pass_on(job, incoming, (between, exchange), job.client.stopped(), note).await;
                }
            }
            Self::Instead((response, end)) => {
                let (head, whole) = response.into_parts();
                let (pieces, body) = body::received(None);
                if answered.send(Ok(Response::from_parts(head, body))).is_ok() {
                    pieces.pass_whole(whole, end).await;
                }
            }
        }
    }
}

async fn answer(
    job: &Arc<JobRequests>,
    request: Request<Outgoing>,
    options: Option<RequestOptions>,
    found: &mut Option<Target>,
    exchange: &mut Option<Exchange>,
) -> Result<Answered, RequestError> {
    let target = match Target::of(request.uri()) {
        Ok(target) => found.insert(target),
        Err(why) => {
            job.count_request()?;
            return Err(RequestError::new(Error::HttpRequestUriInvalid, &why));
        }
    };
    job.outside.call(&mut SendRequest { job, target, options, exchange }, request).await
}

struct SendRequest<'a> {
    job: &'a Arc<JobRequests>,
    target: &'a Target,
    options: Option<RequestOptions>,
    /// The request's place in the journal. Its bodies and its end are recorded there while they stream.
    exchange: &'a mut Option<Exchange>,
}

impl Call for SendRequest<'_> {
    type Request = Request<Outgoing>;
    type Answer = Answered;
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

    async fn live(&mut self, request: Self::Request, live: &Live) -> Result<Answered, RequestError> {
        let Self { job, target, options, .. } = *self;
        match &live.http {
            HttpPeer::Answers(answers) => {
                let response = answers::answer(&**answers, job, target, request).await?;
                Ok(Answered::Instead((response, BodyEnd::Whole)))
            }
            HttpPeer::Network(network) => {
                let (times, exchange) = (job.times(options)?, self.exchange.clone());
                let (response, connection) =
                    network::send(network, job, target, request, times, exchange.clone()).await?;
                Ok(Answered::Network { response, between: times.between_bytes, connection, exchange })
            }
        }
    }

    fn record_answer(&mut self, answer: &Answered, recorder: &Recorder) {
        match answer {
            Answered::Network { response, exchange, .. } => {
                exchange.iter().for_each(|it| it.responded(response.status(), response.headers()));
            }
            Answered::Instead((response, _)) => recorder.scrub().learn(response.body()),
        }
    }

    async fn replay(&mut self, request: Self::Request, _: &Replay) -> Result<Answered, RequestError> {
        let exchange =
            self.exchange.as_ref().ok_or_else(|| RequestError::limit("too many requests".to_owned()))?;
        answers::play(exchange, self.job, request).await.map(Answered::Instead)
    }
}

/// Refuses requests that two servers could read differently, and methods that handlers may not use.
fn check_framing(request: &Request<Outgoing>) -> Result<(), RequestError> {
    if request.method() == Method::TRACE {
        let why = "TRACE is not allowed: the response would show secrets that the runner adds to requests";
        return Err(RequestError::new(Error::HttpRequestMethodInvalid, why));
    }
    if request.method() == Method::CONNECT {
        let why = "CONNECT is not allowed: handlers get no tunnels";
        return Err(RequestError::new(Error::HttpRequestMethodInvalid, why));
    }
    let headers = request.headers();
    if headers.get_all(CONTENT_LENGTH).iter().count() > 1 || headers.contains_key(TRANSFER_ENCODING) {
        let why = "it names its length twice, or in two ways";
        return Err(RequestError::new(Error::HttpProtocolError, why));
    }
    Ok(())
}
