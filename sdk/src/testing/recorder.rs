//! The thread's host while a handler runs natively: serves what the test has set, and records what the handler did.
//!
//! Without one, log lines and progress go nowhere, the clock is the system's, and everything else is unavailable.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::SystemTime;

use super::http::{self, Answers};
use super::jobs::Jobs;
use super::state::State;
use super::{LogLine, Progress, SentRequest, SentStatement, sql};
use crate::http::{HttpError, Response, Sent};
use crate::sql::{Rows, SqlError, Value};
use crate::{Context, Level, Refused};

const NO_HOST: &str = "no runner is here, and no TestHost::enter around the call";

thread_local! {
    static HOST: RefCell<Option<Rc<Recorder>>> = const { RefCell::new(None) };
}

pub(super) struct Recorder {
    pub(super) now: Cell<Option<SystemTime>>,
    pub(super) life: RefCell<super::steps::Life>,
    secrets: BTreeMap<String, String>,
    cancelled_after: Option<u32>,
    asked: Cell<u32>,
    answers: Answers,
    databases: sql::Answers,
    pub(super) logs: RefCell<Vec<LogLine>>,
    pub(super) progress: RefCell<Vec<Progress>>,
    pub(super) jobs: RefCell<Jobs>,
    pub(super) requests: RefCell<Vec<SentRequest>>,
    pub(super) statements: RefCell<Vec<SentStatement>>,
    pub(super) state: RefCell<State>,
}

impl Recorder {
    /// For a run of this job.
    pub(super) fn new(
        job: &Context,
        now: Option<SystemTime>,
        state: BTreeMap<String, Vec<u8>>,
        secrets: BTreeMap<String, String>,
        cancelled_after: Option<u32>,
        answers: Answers,
        databases: sql::Answers,
    ) -> Self {
        Self {
            now: Cell::new(now),
            life: RefCell::default(),
            secrets,
            cancelled_after,
            asked: Cell::new(0),
            answers,
            databases,
            logs: RefCell::default(),
            progress: RefCell::default(),
            jobs: RefCell::new(Jobs::of(job, 0)),
            requests: RefCell::default(),
            statements: RefCell::default(),
            state: RefCell::new(State::new(state)),
        }
    }

    /// Whether the handler has heard that it is cancelled.
    pub(super) fn has_told_cancelled(&self) -> bool {
        self.cancelled_after
            .is_some_and(|after| self.asked.get() > after)
    }
}

/// Restores the previous host when a run ends, also by a panic.
struct Previous(Option<Rc<Recorder>>);

impl Drop for Previous {
    fn drop(&mut self) {
        HOST.set(self.0.take());
    }
}

/// Runs `work` with `host` as this thread's host.
pub(super) fn entered<T>(host: Rc<Recorder>, work: impl FnOnce() -> T) -> T {
    #[cfg(feature = "log")]
    crate::logger::install();

    let _previous = Previous(HOST.replace(Some(host)));
    work()
}

fn current() -> Option<Rc<Recorder>> {
    HOST.with_borrow(Option::clone)
}

/// This thread's host, for a call that is refused without one.
pub(super) fn required() -> Result<Rc<Recorder>, Refused> {
    current().ok_or_else(|| Refused::Unavailable(NO_HOST.to_owned()))
}

pub(super) fn with_state() -> Result<Rc<Recorder>, Refused> {
    let is_plain = required()?.life.borrow().run.is_none();
    required()?
        .life
        .borrow_mut()
        .demand(is_plain, "a handler with steps has no state");
    required()
}

/// In a module, this converts the refusal of `wit/job.wit`.
pub(crate) fn refused(refused: Refused) -> Refused {
    refused
}

/// The time that the test has set.
pub(crate) fn time_of_test() -> Option<SystemTime> {
    current()?.now.get()
}

pub(crate) fn log(level: Level, message: &str) {
    if let Some(host) = current() {
        host.logs.borrow_mut().push(LogLine {
            level,
            message: message.to_owned(),
        });
    }
}

pub(crate) fn progress(percent: u8, message: &str) {
    if let Some(host) = current() {
        host.progress.borrow_mut().push(Progress {
            percent,
            message: message.to_owned(),
        });
    }
}

pub(crate) fn is_cancelled() -> bool {
    let Some(host) = current() else { return false };
    host.asked.set(host.asked.get().saturating_add(1));
    host.has_told_cancelled()
}

pub(crate) fn secret(name: &str) -> Result<String, Refused> {
    let denied = || {
        Refused::Denied(format!(
            "secret {name:?}: the test grants none, see TestHost::secret"
        ))
    };
    required()?.secrets.get(name).cloned().ok_or_else(denied)
}

pub(crate) fn http(sent: &Sent, _is_redirected: bool) -> Result<Response, HttpError> {
    let host = current().ok_or_else(|| HttpError::Connection(NO_HOST.to_owned()))?;
    host.life.borrow_mut().admit("an HTTP request");
    http::check(sent)?;
    let request = SentRequest::of(sent);
    host.requests.borrow_mut().push(request.clone());
    host.answers.answer(sent, &request)
}

pub(crate) fn sql(database: &str, text: &str, parameters: Vec<Value>) -> Result<Rows, SqlError> {
    let host = required()?;
    host.life.borrow_mut().admit("a SQL statement");
    let sent = SentStatement {
        database: database.to_owned(),
        text: text.to_owned(),
        parameters,
    };
    let answer = host.databases.answer(&sent);
    host.statements.borrow_mut().push(sent);
    answer
}
