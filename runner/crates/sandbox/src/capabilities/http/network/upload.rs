//! The body of a request on its way to the network: counted, recorded, and kept while it may have to be sent again.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::{self, Monotonic};
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use wasmtime_wasi_http::Error;

use crate::capabilities::http::body::GuestRequestBody;
use crate::capabilities::http::job_requests::{AttemptHttpTracker, HttpMemoryReservation};
use crate::capabilities::http::log::HttpExchangeRecorder;

/// The most memory that a kept body may use, in bytes.
pub(super) const RESEND_BYTES_MAX: usize = 512 << 10;

/// hyper has one handle, and the task that waits for the response has another.
#[derive(Clone)]
pub(super) struct NetworkRequestBody(Arc<Mutex<RequestBodyUploadState>>);

struct RequestBodyUploadState {
    body: GuestRequestBody,
    job: Arc<AttemptHttpTracker>,
    /// Records the sent bytes for the journal.
    exchange: Option<HttpExchangeRecorder>,
    /// The chunks that were sent; `None` if they are not all there.
    resend_buffer: Option<ResendBuffer>,
    /// Kept chunks that are sent again, before the rest.
    chunks_to_resend: VecDeque<Bytes>,
    /// When the last chunk was taken; `None` while the guest owes the next one.
    last_chunk_at: Option<Monotonic>,
    /// The bytes that hyper has yet to take, if known. It doesn't ask for the end of a body with a length.
    bytes_left: Option<u64>,
    is_over_limit: bool,
}

struct ResendBuffer {
    chunks: VecDeque<Bytes>,
    reservation: HttpMemoryReservation,
}

impl NetworkRequestBody {
    pub(super) fn new(
        body: GuestRequestBody,
        job: &Arc<AttemptHttpTracker>,
        exchange: Option<HttpExchangeRecorder>,
    ) -> Self {
        let state = RequestBodyUploadState {
            body,
            job: Arc::clone(job),
            exchange,
            resend_buffer: None,
            chunks_to_resend: VecDeque::new(),
            last_chunk_at: Some(clock::monotonic()),
            bytes_left: None,
            is_over_limit: false,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Begins a request with this `Content-Length`.
    pub(super) fn begin(&self, length: Option<u64>) {
        self.0.lock().bytes_left = length;
    }

    /// Whether hyper has taken the last chunk.
    pub(super) fn is_fully_taken(&self) -> bool {
        self.is_end_stream() || self.0.lock().bytes_left == Some(0)
    }

    /// Buffers the chunks from now on, so that the request can be sent again.
    pub(super) fn start_buffering(&self) {
        let mut state = self.0.lock();
        state.resend_buffer = Some(ResendBuffer {
            chunks: VecDeque::new(),
            reservation: state.job.reserve_bytes(0),
        });
    }

    pub(super) fn stop_buffering(&self) {
        self.0.lock().resend_buffer = None;
    }

    /// Restarts the body. Returns false if the buffer lacks any chunk that was sent.
    pub(super) fn rewind(&self) -> bool {
        let mut state = self.0.lock();
        let Some(buffer) = state.resend_buffer.take() else {
            return false;
        };

        state.chunks_to_resend = buffer.chunks;
        true
    }

    /// Whether the body was cut because the job has sent too much.
    pub(super) fn is_over_limit(&self) -> bool {
        self.0.lock().is_over_limit
    }

    /// Resolves when `timeout` has passed since the last chunk was sent. Time spent waiting for the
    /// guest's next chunk doesn't count.
    pub(super) async fn wait_until_stalled(&self, timeout: Duration) {
        let mut deadline = clock::monotonic() + timeout;
        loop {
            tokio::time::sleep_until(deadline.into()).await;
            deadline = self.0.lock().last_chunk_at.unwrap_or_else(clock::monotonic) + timeout;
            if deadline <= clock::monotonic() {
                return;
            }
        }
    }
}

impl RequestBodyUploadState {
    /// Counts, records and buffers a frame that hyper takes.
    fn record_frame(&mut self, frame: Result<Frame<Bytes>, Error>) -> Result<Frame<Bytes>, Error> {
        // The buffer is put back only if this frame can be sent again too.
        let buffer = self.resend_buffer.take();
        let Some(data) = frame.as_ref().ok().and_then(Frame::data_ref) else {
            return frame;
        };

        if !self.job.count_sent(data.len()) {
            self.is_over_limit = true;
            return Err(Error::HttpRequestBodySize(None));
        }
        if let Some(exchange) = &self.exchange {
            exchange.record_sent(data);
        }

        // A guest can write many tiny chunks.
        let bytes = data.len() + 2 * size_of::<Bytes>();
        if let Some(mut buffer) = buffer
            && buffer.reservation.bytes() + bytes <= RESEND_BYTES_MAX
        {
            buffer.reservation.add(bytes);
            buffer.chunks.push_back(data.clone());
            self.resend_buffer = Some(buffer);
        }
        frame
    }
}

impl Drop for RequestBodyUploadState {
    /// Records the beginning of a body that got no connection, so that its hidden values get marks.
    fn drop(&mut self) {
        if let (Some(exchange), Some(unsent)) = (&self.exchange, self.body.first_chunk()) {
            exchange.record_sent(unsent);
        }
    }
}

impl Body for NetworkRequestBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let mut state = self.0.lock();
        let polled = match state.chunks_to_resend.pop_front() {
            Some(chunk) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
            None => Pin::new(&mut state.body)
                .poll_frame(cx)
                .map(|frame| Some(state.record_frame(frame?))),
        };

        if let Poll::Ready(Some(Ok(frame))) = &polled {
            state.bytes_left = match frame.data_ref() {
                Some(data) => state
                    .bytes_left
                    .map(|left| left.saturating_sub(data.len() as u64)),
                // Trailers end a body.
                None => Some(0),
            };
        }
        state.last_chunk_at = polled.is_ready().then(clock::monotonic);
        polled
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.lock();
        state.chunks_to_resend.is_empty() && state.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.0.lock();
        if state.chunks_to_resend.is_empty() {
            state.body.size_hint()
        } else {
            SizeHint::default()
        }
    }
}
