//! The event loop's host in a test. Requests are answered at once and in their order, and a wait only moves the clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::recorder;
use crate::http::{HttpError, OutgoingRequest};
use crate::task::event_loop::{ExchangeResult, TicketId, WaitEnd};

#[derive(Default)]
pub(crate) struct AsyncHost {
    open: BTreeMap<TicketId, ExchangeResult>,
    now: Duration,
}

impl AsyncHost {
    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    pub(crate) fn has_open_requests(&self) -> bool {
        !self.open.is_empty()
    }

    pub(crate) fn has_free_connection(&self) -> bool {
        true
    }

    pub(crate) fn open(
        &mut self,
        id: TicketId,
        request: Arc<OutgoingRequest>,
    ) -> Result<(), HttpError> {
        let answer = recorder::http(&request, false).map(|response| (response, request.timeout));
        self.open.insert(id, answer);
        Ok(())
    }

    pub(crate) fn abort(&mut self, id: TicketId) {
        self.open.remove(&id);
    }

    pub(crate) fn wait(&mut self, timeout: Option<Duration>) -> WaitEnd {
        if let Some((id, answer)) = self.open.pop_first() {
            return WaitEnd::Answered(id, answer);
        }

        let waited = timeout.unwrap_or_default();
        // A real database needs real time, or each timeout around a statement would end first.
        if recorder::needs_tokio() {
            std::thread::sleep(waited);
        }
        self.now = self.now.saturating_add(waited);
        recorder::advance_clock(waited);
        WaitEnd::TimedOut
    }
}
