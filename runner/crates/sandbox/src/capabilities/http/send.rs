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
    noted: &mut Option<Exchange>,
) -> Result<Answered, RequestError> {
    job.count_request()?;
    let target =
        Target::of(request.uri()).map_err(|why| RequestError::new(Error::HttpRequestUriInvalid, &why))?;
    let target = &*found.insert(target);
    if !target.is_allowed(job.grant()) {
        return Err(job.not_allowed(target));
    }
    let times = job.times(options)?;
    check_framing(&request)?;
    if let Some(recorder) = &job.access.recorder {
        let url = answers::absolute(request.uri(), target)?.to_string();
        *noted = Exchange::begin(recorder, request.method(), url, request.headers());
        if recorder.is_replay() {
            let exchange =
                noted.as_ref().ok_or_else(|| RequestError::limit("too many requests".to_owned()))?;
            return answers::play(exchange, job, request).await.map(Answered::Instead);
        }
    }
    if let Some(answers) = &job.access.http_answers {
        let answer = answers::answer(&**answers, job, target, request).await?;
        return Ok(Answered::Instead((answer, BodyEnd::Whole)));
    }
    let (response, connection) = network::send(job, target, request, times, noted.clone()).await?;
    if let Some(exchange) = &noted {
        exchange.responded(response.status(), response.headers());
    }
    Ok(Answered::Network { response, between: times.between_bytes, connection, exchange: noted.clone() })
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
