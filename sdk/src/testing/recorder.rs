//! The host of a handler that runs natively. It serves the test's data, and records the handler's
//! calls. Its `pub(crate)` functions mirror those that the handler calls in WebAssembly.
//!
//! On a thread without a host, logs and progress are dropped, the clock is the system's, and all
//! other calls fail.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use super::http::{self, HttpMock};
use super::jobs::FollowUpJobs;
use super::state::InMemoryState;
use super::{LogLine, Progress, SentRequest, SentStatement, sql};
use crate::http::{HttpError, OutgoingRequest, Response};
use crate::sql::{Rows, SqlError, Value};
use crate::{Context, Level, Refused};

const NO_HOST: &str = "no runner is here, and no TestHost::enter around the call";

thread_local! {
    static HOST: RefCell<Option<Rc<RecordingHost>>> = const { RefCell::new(None) };
}

pub(super) struct RecordingHost {
    pub(super) now: Cell<Option<SystemTime>>,
    pub(super) tracker: RefCell<super::steps::StepTracker>,
    secrets: BTreeMap<String, String>,
    cancelled_after: Option<u32>,
    /// How often the handler has called `is_cancelled`.
    cancellation_polls: Cell<u32>,
    http: HttpMock,
    sql: sql::SqlMock,
    /// The URLs of real databases, by their names.
    pub(super) database_urls: BTreeMap<String, String>,
    pub(super) logs: RefCell<Vec<LogLine>>,
    pub(super) progress: RefCell<Vec<Progress>>,
    pub(super) jobs: RefCell<FollowUpJobs>,
    pub(super) requests: RefCell<Vec<SentRequest>>,
    pub(super) statements: RefCell<Vec<SentStatement>>,
    pub(super) state: RefCell<InMemoryState>,
}

impl RecordingHost {
    pub(super) fn new(
        job: &Context,
        now: Option<SystemTime>,
        state: BTreeMap<String, Vec<u8>>,
        secrets: BTreeMap<String, String>,
        cancelled_after: Option<u32>,
        http: HttpMock,
        sql: sql::SqlMock,
    ) -> Self {
        Self {
            now: Cell::new(now),
            tracker: RefCell::default(),
            secrets,
            cancelled_after,
            cancellation_polls: Cell::new(0),
            http,
            sql,
            database_urls: BTreeMap::new(),
            logs: RefCell::default(),
            progress: RefCell::default(),
            jobs: RefCell::new(FollowUpJobs::new(job, 0)),
            requests: RefCell::default(),
            statements: RefCell::default(),
            state: RefCell::new(InMemoryState::new(state)),
        }
    }

    /// Whether `is_cancelled` has returned `true` to the handler.
    pub(super) fn has_reported_cancellation(&self) -> bool {
        self.cancelled_after
            .is_some_and(|after| self.cancellation_polls.get() > after)
    }
}

/// Restores the previous host when a run ends, also by a panic.
struct RestoreHostGuard(Option<Rc<RecordingHost>>);

impl Drop for RestoreHostGuard {
    fn drop(&mut self) {
        #[cfg(feature = "postgres")]
        crate::task::tokio_runtime::shut_down();

        HOST.set(self.0.take());
    }
}

/// Runs `work` with `host` as this thread's host.
pub(super) fn with_host<T>(host: Rc<RecordingHost>, work: impl FnOnce() -> T) -> T {
    #[cfg(feature = "log")]
    crate::logger::install();

    let _previous = RestoreHostGuard(HOST.replace(Some(host)));
    work()
}

fn current_host() -> Option<Rc<RecordingHost>> {
    HOST.with_borrow(Option::clone)
}

/// This thread's host, for a call that is refused without one.
pub(super) fn require_host() -> Result<Rc<RecordingHost>, Refused> {
    current_host().ok_or_else(|| Refused::Unavailable(NO_HOST.to_owned()))
}

/// This thread's host, for a call that uses state. Fails the run if the handler has steps.
pub(super) fn require_host_for_state() -> Result<Rc<RecordingHost>, Refused> {
    let host = require_host()?;
    let has_steps = host.tracker.borrow().run_id.is_some();
    host.tracker
        .borrow_mut()
        .ensure(!has_steps, "a handler with steps has no state");

    Ok(host)
}

/// Does nothing. Its counterpart in WebAssembly converts the refusal of `wit/job.wit`.
pub(crate) fn refused(refused: Refused) -> Refused {
    refused
}

/// The time that the test has set.
pub(crate) fn mocked_time() -> Option<SystemTime> {
    current_host()?.now.get()
}

pub(super) fn advance_clock(duration: Duration) {
    if let Some(host) = current_host()
        && let Some(later) = crate::host::now().checked_add(duration)
    {
        host.now.set(Some(later));
    }
}

pub(crate) fn log(level: Level, message: &str) {
    if let Some(host) = current_host() {
        host.logs.borrow_mut().push(LogLine {
            level,
            message: message.to_owned(),
        });
    }
}

pub(crate) fn progress(percent: u8, message: &str) {
    if let Some(host) = current_host() {
        host.progress.borrow_mut().push(Progress {
            percent,
            message: message.to_owned(),
        });
    }
}

pub(crate) fn is_cancelled() -> bool {
    let Some(host) = current_host() else {
        return false;
    };
    host.cancellation_polls
        .set(host.cancellation_polls.get().saturating_add(1));
    host.has_reported_cancellation()
}

pub(crate) fn secret(name: &str) -> Result<String, Refused> {
    match require_host()?.secrets.get(name) {
        Some(value) => Ok(value.clone()),
        None => Err(Refused::Denied(format!(
            "secret {name:?}: the test grants none, see TestHost::secret"
        ))),
    }
}

pub(crate) fn http(request: &OutgoingRequest, _is_redirected: bool) -> Result<Response, HttpError> {
    let host = current_host().ok_or_else(|| HttpError::Connection(NO_HOST.to_owned()))?;
    host.tracker
        .borrow_mut()
        .ensure_inside_step("an HTTP request");
    http::check_request(request)?;

    let recorded = SentRequest::from_outgoing(request);
    host.requests.borrow_mut().push(recorded.clone());
    host.http.answer(request, &recorded)
}

pub(crate) fn sql(database: &str, text: &str, parameters: Vec<Value>) -> Result<Rows, SqlError> {
    let host = require_host()?;
    host.tracker
        .borrow_mut()
        .ensure_inside_step("a SQL statement");

    let statement = SentStatement {
        database: database.to_owned(),
        text: text.to_owned(),
        parameters,
    };
    let answer = host.sql.answer(&statement);
    host.statements.borrow_mut().push(statement);
    answer
}

#[cfg(feature = "postgres")]
#[track_caller]
pub(crate) fn database_url(database: &str) -> String {
    match current_host().and_then(|host| host.database_urls.get(database).cloned()) {
        Some(url) => url,
        None => {
            panic!("the test has no URL for the database {database:?}: see TestHost::database_url")
        }
    }
}

/// Only a test with a real database runs on tokio. Cargo may turn the feature on for other crates' tests too.
pub(crate) fn needs_tokio() -> bool {
    current_host().is_some_and(|host| !host.database_urls.is_empty())
}
