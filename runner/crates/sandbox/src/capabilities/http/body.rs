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

use super::job_requests::AttemptHttpTracker;
use super::request_error::HttpRequestError;

/// How many chunks of a body are buffered for its reader.
const BUFFERED_CHUNKS_MAX: usize = 2;

/// The body of a guest's request. If it is dropped before its end, the rest is still read: a guest that is writing
/// while its request is denied or answered must see the denial or the answer, not a closed stream.
pub(super) struct GuestRequestBody {
    body: Option<WasiBody>,
    /// The first chunk, if it was read before the request's head was sent.
    first_frame: Option<Result<Frame<Bytes>, Error>>,
    io: Handle,
}

/// What a guest does first with its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstRequestBodyAction {
    /// The guest writes a chunk.
    Written,
    /// The guest ends the body, so there is nothing to send.
    Ended,
    /// The guest drops the body unfinished.
    Dropped,
}

impl GuestRequestBody {
    pub(super) fn new(body: WasiBody, io: Handle) -> Self {
        Self {
            body: Some(body),
            first_frame: None,
            io,
        }
    }

    /// A body that is complete in memory.
    pub(super) fn from_bytes(bytes: Bytes, io: Handle) -> Self {
        let body = Full::new(bytes).map_err(|never| match never {});
        Self::new(body.boxed_unsync(), io)
    }

    /// Waits for what the guest does first with its body. Cancel-safe.
    pub(super) async fn wait_for_start(&mut self) -> FirstRequestBodyAction {
        if let (None, Some(body)) = (&self.first_frame, &mut self.body) {
            self.first_frame = body.frame().await;
            if !matches!(self.first_frame, Some(Ok(_))) {
                self.body = None;
            }
        }

        match self.first_frame {
            Some(Ok(_)) => FirstRequestBodyAction::Written,
            Some(Err(_)) => FirstRequestBodyAction::Dropped,
            None => FirstRequestBodyAction::Ended,
        }
    }

    /// The first chunk, if it has been written and not taken.
    pub(super) fn first_chunk(&self) -> Option<&Bytes> {
        self.first_frame.as_ref()?.as_ref().ok()?.data_ref()
    }

    /// Discards the body instead of sending it. Calls `on_late_data` if the guest still writes data.
    pub(super) fn discard(&mut self, on_late_data: impl FnOnce() + Send + 'static) {
        self.first_frame = None;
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

impl Body for GuestRequestBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if let Some(first) = self.first_frame.take() {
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
        self.first_frame.is_none() && self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        if self.first_frame.is_some() {
            // The hint of the body covers only the rest.
            return SizeHint::default();
        }
        match &self.body {
            Some(body) => body.size_hint(),
            None => SizeHint::with_exact(0),
        }
    }
}

impl Drop for GuestRequestBody {
    fn drop(&mut self) {
        if let Some(mut body) = self.body.take().filter(|body| !body.is_end_stream()) {
            // Ends when the guest has written everything or is gone.
            self.io
                .spawn(async move { while let Some(Ok(_)) = body.frame().await {} });
        }
    }
}

/// Reads the whole body of a request that is answered without the network.
pub(super) async fn read_whole_body(
    mut body: GuestRequestBody,
    job: &AttemptHttpTracker,
) -> Result<Bytes, HttpRequestError> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            HttpRequestError::new(error, "the guest did not finish its request")
        })?;
        if let Some(data) = frame.data_ref() {
            if !job.count_sent(data.len()) {
                return Err(job.send_limit_error());
            }
            bytes.extend_from_slice(data);
        }
    }
    Ok(bytes.freeze())
}

/// A chunk of a body; `None` marks the end. Without that marker, a body whose sender was dropped would look complete.
pub(super) type BodyChunk = Option<Result<Frame<Bytes>, Error>>;

/// The writing end of a body.
pub(super) struct BodySender {
    chunks: mpsc::Sender<BodyChunk>,
    /// Whether the reader is waiting for the next chunk.
    is_reader_waiting: Arc<AtomicBool>,
}

/// The reading end of a body.
struct BodyReceiver {
    chunks: mpsc::Receiver<BodyChunk>,
    is_reader_waiting: Arc<AtomicBool>,
    has_ended: bool,
    /// The permit for one of the job's connections, held until the body ends.
    permit: Option<Arc<OwnedSemaphorePermit>>,
}

/// Creates a body whose chunks arrive later. It holds `permit` until it is fully read or dropped.
pub(super) fn channel(permit: Option<Arc<OwnedSemaphorePermit>>) -> (BodySender, WasiBody) {
    let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS_MAX);
    let is_reader_waiting = Arc::new(AtomicBool::new(false));
    let body = BodyReceiver {
        chunks: receiver,
        is_reader_waiting: Arc::clone(&is_reader_waiting),
        has_ended: false,
        permit,
    };
    (
        BodySender {
            chunks: sender,
            is_reader_waiting,
        },
        body.boxed_unsync(),
    )
}

impl Body for BodyReceiver {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }

        let polled = self.chunks.poll_recv(cx);
        self.is_reader_waiting.store(polled.is_pending(), Relaxed);
        let Poll::Ready(chunk) = polled else {
            return Poll::Pending;
        };

        let chunk = chunk.unwrap_or(Some(Err(Error::HttpResponseIncomplete)));
        self.has_ended = !matches!(chunk, Some(Ok(_)));
        if self.has_ended {
            self.permit = None;
        }
        Poll::Ready(chunk)
    }
}

impl BodySender {
    /// Adds a chunk, a failure or the end, when there is room. Returns false if the body was dropped.
    pub(super) async fn send(&self, chunk: BodyChunk) -> bool {
        self.chunks.send(chunk).await.is_ok()
    }

    /// Resolves when the body is dropped. Returns whether its reader was waiting for the next chunk.
    pub(super) async fn wait_until_dropped(&self) -> bool {
        self.chunks.closed().await;
        self.is_reader_waiting.load(Relaxed)
    }
}
