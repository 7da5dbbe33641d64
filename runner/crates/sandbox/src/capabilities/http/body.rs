//! Bodies that pass between a guest and its request in chunks.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Frame, SizeHint};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use wasmtime_wasi_http::{Error, WasiBody};

use super::job_requests::JobRequests;
use super::request_error::RequestError;

/// How many chunks of a body are buffered for its reader.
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
        Self {
            body: Some(body),
            first: None,
            io,
        }
    }

    /// A body that is complete in memory.
    pub(super) fn from_bytes(bytes: Bytes, io: Handle) -> Self {
        let body = Full::new(bytes).map_err(|never| match never {});
        Self::new(body.boxed_unsync(), io)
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

    /// The first chunk, if it has been written and not taken.
    pub(super) fn first(&self) -> Option<&Bytes> {
        self.first.as_ref()?.as_ref().ok()?.data_ref()
    }

    /// Discards the body instead of sending it. Calls `on_late_data` if the guest still writes data.
    pub(super) fn leave(&mut self, on_late_data: impl FnOnce() + Send + 'static) {
        self.first = None;
        let Some(mut body) = self.body.take() else {
            return;
        };

        self.io.spawn(async move {
            let mut on_late_data = Some(on_late_data);
            while let Some(Ok(frame)) = body.frame().await {
                if frame.is_data()
                    && let Some(callback) = on_late_data.take()
                {
                    callback();
                }
            }
        });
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
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };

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
        match &self.body {
            Some(body) => body.size_hint(),
            None => SizeHint::with_exact(0),
        }
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        if let Some(mut body) = self.body.take().filter(|body| !body.is_end_stream()) {
            // Ends when the guest has written everything or is gone.
            self.io
                .spawn(async move { while let Some(Ok(_)) = body.frame().await {} });
        }
    }
}

/// Reads the whole body of a request that is answered without the network.
pub(super) async fn collected(
    mut body: Outgoing,
    job: &JobRequests,
) -> Result<Bytes, RequestError> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|error| RequestError::new(error, "the guest did not finish its request"))?;
        if let Some(data) = frame.data_ref() {
            if !job.count_sent(data.len()) {
                return Err(job.sent_too_much());
            }
            bytes.extend_from_slice(data);
        }
    }
    Ok(bytes.freeze())
}

/// A chunk of a body; `None` marks the end. Without that marker, a body whose sender was dropped would look complete.
pub(super) type Piece = Option<Result<Frame<Bytes>, Error>>;

/// The writing end of a body.
pub(super) struct Pieces {
    pieces: mpsc::Sender<Piece>,
    /// Whether the reader is waiting for the next chunk.
    awaited: Arc<AtomicBool>,
}

/// The reading end of a body.
struct Received {
    pieces: mpsc::Receiver<Piece>,
    awaited: Arc<AtomicBool>,
    ended: bool,
    /// The permit for one of the job's connections, held until the body ends.
    turn: Option<Arc<OwnedSemaphorePermit>>,
}

/// Creates a body whose chunks arrive later. It holds `permit` until it is fully read or dropped.
pub(super) fn in_pieces(permit: Option<Arc<OwnedSemaphorePermit>>) -> (Pieces, WasiBody) {
    let (sender, receiver) = mpsc::channel(PIECES);
    let is_reader_waiting = Arc::new(AtomicBool::new(false));
    let body = Received {
        pieces: receiver,
        awaited: Arc::clone(&is_reader_waiting),
        ended: false,
        turn: permit,
    };
    (
        Pieces {
            pieces: sender,
            awaited: is_reader_waiting,
        },
        body.boxed_unsync(),
    )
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
        let Poll::Ready(chunk) = polled else {
            return Poll::Pending;
        };

        let chunk = chunk.unwrap_or(Some(Err(Error::HttpResponseIncomplete)));
        self.ended = !matches!(chunk, Some(Ok(_)));
        if self.ended {
            self.turn = None;
        }
        Poll::Ready(chunk)
    }
}

impl Pieces {
    /// Adds a chunk, a failure or the end, when there is room. Returns false if the body was dropped.
    pub(super) async fn send(&self, chunk: Piece) -> bool {
        self.pieces.send(chunk).await.is_ok()
    }

    /// Resolves when the body is dropped. Returns whether its reader was waiting for the next chunk.
    pub(super) async fn dropped(&self) -> bool {
        self.pieces.closed().await;
        self.awaited.load(Relaxed)
    }
}
