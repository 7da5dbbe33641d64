//! Passes the event loop's requests and waits from WebAssembly to the runner. `testing/async_host.rs` is its native twin.

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::exchange::{CHUNK_BYTES_MAX, from_fault, from_wit_response, to_nanos, to_wit_request};
use super::{HttpError, OutgoingRequest};
use crate::bindings::hourhand::job::http::{Fault, Response as WitResponse};
use crate::bindings::hourhand::job::requests::{self, Event};
use crate::task::event_loop::{TicketId, WaitEnd};

#[derive(Default)]
pub(crate) struct AsyncHost {
    open: Vec<OpenRequest>,
    open_max: OnceCell<u32>,
    clock_start: OnceCell<Instant>,
}

struct OpenRequest {
    id: TicketId,
    /// The runner's number for it.
    number: u32,
    request: Arc<OutgoingRequest>,
    deadline: Option<Duration>,
    sent_chunks: usize,
    response: Option<WitResponse>,
}

impl AsyncHost {
    pub(crate) fn now(&self) -> Duration {
        #[allow(
            clippy::disallowed_methods,
            reason = "the one place of the SDK that reads the monotonic clock"
        )]
        let now = Instant::now();
        now - *self.clock_start.get_or_init(|| now)
    }

    pub(crate) fn has_open_requests(&self) -> bool {
        !self.open.is_empty()
    }

    pub(crate) fn has_free_connection(&self) -> bool {
        self.open.len() < *self.open_max.get_or_init(requests::open_max) as usize
    }

    pub(crate) fn open(
        &mut self,
        id: TicketId,
        request: Arc<OutgoingRequest>,
    ) -> Result<(), HttpError> {
        let mut head = to_wit_request(&request, false);
        for (_, value) in &mut head.headers {
            encode_header(value);
        }
        let number = requests::start(&head).map_err(|fault| from_fault(&request, fault))?;

        let deadline = request
            .timeout
            .map(|timeout| self.now().saturating_add(timeout));
        self.open.push(OpenRequest {
            id,
            number,
            request,
            deadline,
            sent_chunks: 1,
            response: None,
        });
        Ok(())
    }

    /// Does nothing unless the request is open.
    pub(crate) fn abort(&mut self, id: TicketId) {
        if let Some(index) = self.open.iter().position(|open| open.id == id) {
            requests::abort(self.open.remove(index).number);
        }
    }

    pub(crate) fn wait(&mut self, timeout: Option<Duration>) -> WaitEnd {
        let Some((number, event)) = requests::wait(timeout.map(to_nanos)) else {
            return WaitEnd::TimedOut;
        };
        let index = self.open.iter().position(|open| open.number == number);
        let index = index.expect("only open requests have events");
        let Some(result) = self.open[index].advance(event).transpose() else {
            return WaitEnd::Advanced;
        };

        let OpenRequest {
            id,
            request,
            deadline,
            ..
        } = self.open.remove(index);
        let time_left = deadline.map(|deadline| deadline.saturating_sub(self.now()));
        let answer = match result {
            Ok(response) => Ok((from_wit_response(&request, response), time_left)),
            Err(fault) => Err(from_fault(&request, fault)),
        };
        WaitEnd::Answered(id, answer)
    }
}

impl OpenRequest {
    /// Returns the response once it is whole.
    fn advance(&mut self, event: Event) -> Result<Option<WitResponse>, Fault> {
        match event {
            Event::Failed(fault) => return Err(fault),
            Event::Writable => {
                let body = self.request.body.as_deref().unwrap_or_default();
                let chunk = body.chunks(CHUNK_BYTES_MAX).nth(self.sent_chunks);
                self.sent_chunks += 1;
                requests::write(self.number, chunk.unwrap_or_default())?;
            }
            Event::Response(mut response) => {
                decode_header(&mut response.headers);
                self.response = Some(response);
            }
            Event::Piece((chunk, has_more)) => {
                let response = self
                    .response
                    .as_mut()
                    .expect("the head comes before the body");
                response.body.extend_from_slice(&chunk);
                response.has_more = has_more;
            }
        }
        Ok(self.response.take_if(|response| !response.has_more))
    }
}

/// In this interface, a header has one character for each byte. The SDK's headers are UTF-8.
fn encode_header(text: &mut String) {
    if !text.is_ascii() {
        *text = text.bytes().map(char::from).collect();
    }
}

fn decode_header(text: &mut String) {
    if !text.is_ascii() {
        let bytes = Vec::from_iter(text.chars().map(|character| character as u8));
        *text = String::from_utf8_lossy(&bytes).into_owned();
    }
}
