//! Streams request and response bodies between the guest and the network.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hourhand_core::clock::{self, Monotonic};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use wasmtime_wasi_http::{Error, WasiBody};

use super::job_requests::JobRequests;
use super::log::{BodyEnd, Exchange};
use super::request_error::RequestError;

/// How many chunks of a response are buffered for the guest.
const PIECES: usize = 2;

/// The body of a guest's request. If it is dropped before its end, the rest is still read: a guest that is writing
/// while its request is denied or answered must see the denial or the answer, not a closed stream.
pub(super) struct Outgoing {
    body: Option<WasiBody>,
    /// The first chunk, if it was read before the request's head was sent.
    first: Option<Result<Frame<Bytes>, Error>>,
    io: Handle,
}

/// What a guest does first with its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Begins {
    /// The guest writes a chunk.
    Written,
    /// The guest ends the body, so there is nothing to send.
    Ended,
    /// The guest drops the body unfinished.
    Dropped,
}

impl Outgoing {
    pub(super) fn new(body: WasiBody, io: Handle) -> Self {
        Self { body: Some(body), first: None, io }
    }

    /// Waits for what the guest does first with its body. Cancel-safe.
    pub(super) async fn begins(&mut self) -> Begins {
        if let (None, Some(body)) = (&self.first, &mut self.body) {
            self.first = body.frame().await;
            if !matches!(self.first, Some(Ok(_))) {
                self.body = None;
            }
        }
        match self.first {
            Some(Ok(_)) => Begins::Written,
            Some(Err(_)) => Begins::Dropped,
            None => Begins::Ended,
        }
    }

    /// Discards the body instead of sending it. Calls `late` if the guest still writes data.
    pub(super) fn leave(&mut self, late: impl FnOnce() + Send + 'static) {
        self.first = None;
        if let Some(mut body) = self.body.take() {
            self.io.spawn(async move {
                let mut late = Some(late);
                while let Some(Ok(piece)) = body.frame().await {
                    if let Some(late) = late.take_if(|_| piece.is_data()) {
                        late();
                    }
                }
            });
        }
    }
}

impl Body for Outgoing {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(first));
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(cx);
        if let Poll::Ready(None | Some(Err(_))) = polled {
            self.body = None;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        if self.first.is_some() {
            // The hint of the body covers only the rest.
            return SizeHint::default();
        }
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        if let Some(mut body) = self.body.take().filter(|body| !body.is_end_stream()) {
            // Ends when the guest has written everything or is gone.
            self.io.spawn(async move { while let Some(Ok(_)) = body.frame().await {} });
        }
    }
}

/// The progress of sending a body, for the task that waits for the response.
pub(super) struct Sending {
    began: Monotonic,
    /// When the last chunk was read, in milliseconds after `began`.
    last_ms: AtomicU64,
    /// Whether the upload is waiting for the guest's next chunk.
    guest_owes: AtomicBool,
    too_much: AtomicBool,
}

impl Sending {
    fn took(&self) {
        self.last_ms.store(clock::monotonic().duration_since(self.began).as_millis() as u64, Relaxed);
    }

    /// Whether the body was cut because the job has sent too much.
    pub(super) fn too_much(&self) -> bool {
        self.too_much.load(Relaxed)
    }

    /// Resolves when `within` has passed since the last chunk was sent. Time spent waiting for the guest's next chunk doesn't count.
    pub(super) async fn stalled(&self, within: Duration) {
        loop {
            let last = self.began + Duration::from_millis(self.last_ms.load(Relaxed));
            let until = if self.guest_owes.load(Relaxed) { clock::monotonic() } else { last } + within;
            if until <= clock::monotonic() {
                return;
            }
            tokio::time::sleep_until(until.into()).await;
        }
    }
}

/// A request body whose bytes count against the job's send limit.
pub(super) struct Counted {
    body: Outgoing,
    job: Arc<JobRequests>,
    sending: Arc<Sending>,
    /// Records the sent bytes for the journal.
    exchange: Option<Exchange>,
}

impl Counted {
    pub(super) fn new(
        body: Outgoing,
        job: Arc<JobRequests>,
        exchange: Option<Exchange>,
    ) -> (Self, Arc<Sending>) {
        let sending = Arc::new(Sending {
            began: clock::monotonic(),
            last_ms: AtomicU64::new(0),
            guest_owes: AtomicBool::new(false),
            too_much: AtomicBool::new(false),
        });
        (Self { body, job, sending: Arc::clone(&sending), exchange }, sending)
    }
}

impl Body for Counted {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.sending.guest_owes.store(polled.is_pending(), Relaxed);
        if polled.is_ready() {
            self.sending.took();
        }
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            if !self.job.count_sent(data.len()) {
                self.sending.too_much.store(true, Relaxed);
                return Poll::Ready(Some(Err(Error::HttpRequestBodySize(None))));
            }
            if let Some(exchange) = &self.exchange {
                exchange.sent(data);
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reads the whole body of a request that is answered without the network.
pub(super) async fn collected(mut body: Outgoing, job: &JobRequests) -> Result<Bytes, RequestError> {
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| RequestError::new(error, "the guest did not finish its request"))?;
        if let Some(data) = frame.data_ref() {
            if !job.count_sent(data.len()) {
                return Err(job.sent_too_much());
            }
            all.extend_from_slice(data);
        }
    }
    Ok(all.freeze())
}

/// A chunk of a response body; `None` marks the end. Without that marker, a body whose sender was dropped would look complete.
type Piece = Option<Result<Frame<Bytes>, Error>>;

/// Sends a response body to the guest, chunk by chunk.
pub(super) struct Pieces {
    pieces: mpsc::Sender<Piece>,
    /// Whether the guest is waiting for the next chunk.
    awaited: Arc<AtomicBool>,
}

/// The guest's end of a response's body.
struct Received {
    pieces: mpsc::Receiver<Piece>,
    awaited: Arc<AtomicBool>,
    ended: bool,
    /// The permit for one of the job's connections, held until the body ends.
    turn: Option<Arc<OwnedSemaphorePermit>>,
}

/// Creates a response body whose chunks arrive later. It holds the permit `turn` until it is fully read or dropped.
pub(super) fn received(turn: Option<Arc<OwnedSemaphorePermit>>) -> (Pieces, WasiBody) {
    let (pieces, receiver) = mpsc::channel(PIECES);
    let awaited = Arc::new(AtomicBool::new(false));
    let body = Received { pieces: receiver, awaited: Arc::clone(&awaited), ended: false, turn };
    (Pieces { pieces, awaited }, body.boxed_unsync())
}

impl Body for Received {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let polled = self.pieces.poll_recv(cx);
        self.awaited.store(polled.is_pending(), Relaxed);
        let Poll::Ready(piece) = polled else { return Poll::Pending };
        let piece = piece.unwrap_or(Some(Err(Error::HttpResponseIncomplete)));
        self.ended = !matches!(piece, Some(Ok(_)));
        if self.ended {
            self.turn = None;
        }
        Poll::Ready(piece)
    }
}

impl Pieces {
    /// Forwards `incoming` until it ends or fails, or the guest drops it. `note` is called with a failure before the guest sees it.
    pub(super) async fn pass_on(
        self,
        job: &JobRequests,
        mut incoming: Incoming,
        (between, exchange): (Duration, Option<Exchange>),
        stopped: impl Future<Output = RequestError>,
        note: impl FnOnce(&RequestError),
    ) {
        let passed = async {
            loop {
                let waited = tokio::time::timeout(between.min(job.remaining()), incoming.frame()).await;
                let frame = match waited {
                    Ok(None) => return Ok(()),
                    Ok(Some(Ok(frame))) => frame,
                    Ok(Some(Err(error))) => return Err(RequestError::body(&error)),
                    Err(_) => return Err(silent(between)),
                };
                let data_fits = frame.data_ref().is_none_or(|data| job.count_received(data.len()));
                let trailers_fit = frame.trailers_ref().is_none_or(|fields| job.count_fields(fields));
                if !(data_fits && trailers_fit) {
                    return Err(job.received_too_much());
                }
                if let (Some(exchange), Some(data)) = (&exchange, frame.data_ref()) {
                    exchange.received(data);
                }
                if self.pieces.send(Some(Ok(frame))).await.is_err() {
                    return Ok(());
                }
            }
        };
        let passed = tokio::select! {
            biased;
            () = self.pieces.closed() => {
                if let Some(exchange) = exchange.filter(|_| !self.awaited.load(Relaxed)) {
                    exchange.left();
                }
                return;
            }
            fault = stopped => Err(fault),
            passed = passed => passed,
        };
        // If the job timed out while waiting for the body, the journal records the response as unfinished.
        if let Some(exchange) = &exchange
            && !(passed.is_err() && job.remaining().is_zero())
        {
            exchange.ended(passed.as_ref().err().map(RequestError::noted));
        }
        let last = passed.err().map(|fault| {
            note(&fault);
            Err(fault.code)
        });
        // The guest may have dropped the body.
        let _ = self.pieces.send(last).await;
    }

    /// Forwards a body that is already in memory.
    pub(super) async fn pass_whole(self, body: Bytes, end: BodyEnd<RequestError>) {
        // The guest may have dropped the body.
        let _ = self.pieces.send(Some(Ok(Frame::data(body)))).await;
        let last = match end {
            BodyEnd::Whole => None,
            BodyEnd::Failed(failure) => Some(Err(failure.code)),
            BodyEnd::Never => return self.pieces.closed().await,
        };
        let _ = self.pieces.send(last).await;
    }
}

/// The error for a server that has stopped sending.
fn silent(within: Duration) -> RequestError {
    let why = format!("the server has sent nothing more for {} ms", within.as_millis());
    RequestError::new(Error::ConnectionReadTimeout, &why)
}
