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

use crate::capabilities::http::body::Outgoing;
use crate::capabilities::http::job_requests::{HeldBytes, JobRequests};
use crate::capabilities::http::log::Exchange;

/// The most memory that a kept body may use, in bytes.
pub(super) const KEPT_BYTES_MAX: usize = 512 << 10;

/// hyper has one handle, and the task that waits for the response has another.
#[derive(Clone)]
pub(super) struct Upload(Arc<Mutex<State>>);

struct State {
    body: Outgoing,
    job: Arc<JobRequests>,
    /// Records the sent bytes for the journal.
    exchange: Option<Exchange>,
    /// The chunks that were sent; `None` if they are not all there.
    kept: Option<Kept>,
    /// Kept chunks that are sent again, before the rest.
    again: VecDeque<Bytes>,
    /// When the last chunk was taken; `None` while the guest owes the next one.
    last: Option<Monotonic>,
    /// The bytes that hyper has yet to take, if known. It doesn't ask for the end of a body with a length.
    left: Option<u64>,
    too_much: bool,
}

struct Kept {
    chunks: VecDeque<Bytes>,
    held: HeldBytes,
}

impl Upload {
    pub(super) fn new(body: Outgoing, job: &Arc<JobRequests>, exchange: Option<Exchange>) -> Self {
        let state = State {
            body,
            job: Arc::clone(job),
            exchange,
            kept: None,
            again: VecDeque::new(),
            last: Some(clock::monotonic()),
            left: None,
            too_much: false,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Begins a request with this `Content-Length`.
    pub(super) fn begin(&self, length: Option<u64>) {
        self.0.lock().left = length;
    }

    /// Whether hyper has taken the last chunk.
    pub(super) fn is_taken(&self) -> bool {
        self.is_end_stream() || self.0.lock().left == Some(0)
    }

    /// Buffers the chunks from now on, so that the request can be sent again.
    pub(super) fn keep(&self) {
        let mut state = self.0.lock();
        state.kept = Some(Kept {
            chunks: VecDeque::new(),
            held: state.job.hold_bytes(0),
        });
    }

    pub(super) fn forget(&self) {
        self.0.lock().kept = None;
    }

    /// Restarts the body. Returns false if the buffer lacks any chunk that was sent.
    pub(super) fn rewind(&self) -> bool {
        let mut state = self.0.lock();
        let Some(buffer) = state.kept.take() else {
            return false;
        };

        state.again = buffer.chunks;
        true
    }

    /// Whether the body was cut because the job has sent too much.
    pub(super) fn is_too_much(&self) -> bool {
        self.0.lock().too_much
    }

    /// Resolves when `timeout` has passed since the last chunk was sent. Time spent waiting for the
    /// guest's next chunk doesn't count.
    pub(super) async fn stalled(&self, timeout: Duration) {
        let mut deadline = clock::monotonic() + timeout;
        loop {
            tokio::time::sleep_until(deadline.into()).await;
            deadline = self.0.lock().last.unwrap_or_else(clock::monotonic) + timeout;
            if deadline <= clock::monotonic() {
                return;
            }
        }
    }
}

impl State {
    /// Counts, records and buffers a frame that hyper takes.
    fn took(&mut self, frame: Result<Frame<Bytes>, Error>) -> Result<Frame<Bytes>, Error> {
        // The buffer is put back only if this frame can be sent again too.
        let buffer = self.kept.take();
        let Some(data) = frame.as_ref().ok().and_then(Frame::data_ref) else {
            return frame;
        };

        if !self.job.count_sent(data.len()) {
            self.too_much = true;
            return Err(Error::HttpRequestBodySize(None));
        }
        if let Some(exchange) = &self.exchange {
            exchange.sent(data);
        }

        // A guest can write many tiny chunks.
        let bytes = data.len() + 2 * size_of::<Bytes>();
        if let Some(mut buffer) = buffer
            && buffer.held.bytes() + bytes <= KEPT_BYTES_MAX
        {
            buffer.held.add(bytes);
            buffer.chunks.push_back(data.clone());
            self.kept = Some(buffer);
        }
        frame
    }
}

impl Drop for State {
    /// Records the beginning of a body that got no connection, so that its hidden values get marks.
    fn drop(&mut self) {
        if let (Some(exchange), Some(unsent)) = (&self.exchange, self.body.first()) {
            exchange.sent(unsent);
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let mut state = self.0.lock();
        let polled = match state.again.pop_front() {
            Some(chunk) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
            None => Pin::new(&mut state.body)
                .poll_frame(cx)
                .map(|frame| Some(state.took(frame?))),
        };

        if let Poll::Ready(Some(Ok(frame))) = &polled {
            state.left = match frame.data_ref() {
                Some(data) => state
                    .left
                    .map(|left| left.saturating_sub(data.len() as u64)),
                // Trailers end a body.
                None => Some(0),
            };
        }
        state.last = polled.is_ready().then(clock::monotonic);
        polled
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.lock();
        state.again.is_empty() && state.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.0.lock();
        if state.again.is_empty() {
            state.body.size_hint()
        } else {
            SizeHint::default()
        }
    }
}
