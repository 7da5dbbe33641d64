//! Run your application's own async functions as jobs.
//!
//! Use this for a job that doesn't fit the sandbox, for example because it needs SMTP or a subprocess. A runner's
//! webhook handler posts each job to the [`Receiver`], which is a `tower` service.
//! `hourhand init --lang rust` writes that handler, and the secret that signs its requests.
//!
//! ```
//! use hourhand_jobs::receiver::{JobContext, Receiver};
//! use hourhand_jobs::{Job, Permanent};
//!
//! #[derive(serde::Serialize, serde::Deserialize, Job)]
//! #[job(kind = "app.greet")]
//! struct Greet {
//!     name: String,
//! }
//!
//! #[derive(Clone)]
//! struct App {
//!     greeting: &'static str,
//! }
//!
//! async fn greet(app: App, ctx: JobContext, job: Greet) -> anyhow::Result<String> {
//!     anyhow::ensure!(!job.name.is_empty(), Permanent::new("no name"));
//!     Ok(format!("{}, {} (attempt {})", app.greeting, job.name, ctx.attempt()))
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> anyhow::Result<()> {
//! # let secret = "whsec_MDEyMzQ1Njc4OWFiY2RlZg==";
//! let app = App { greeting: "hello" };
//! let receiver = Receiver::new(secret, app.clone())?.job(greet);
//! let router: axum::Router = axum::Router::new().nest_service("/jobs", receiver.clone());
//!
//! // After the server's graceful shutdown:
//! receiver.close().await;
//!
//! // A test calls the function itself.
//! let ada = Greet { name: "Ada".to_owned() };
//! assert_eq!(greet(app, JobContext::for_test::<Greet>(), ada).await?, "hello, Ada (attempt 1)");
//! # Ok(())
//! # }
//! ```
//!
//! # Outcomes
//!
//! | the function | the job |
//! |---|---|
//! | returns `Ok` | completes, with the value's JSON as its result |
//! | returns an error, or panics | is retried, as is a kind without a function |
//! | returns [`RetryAfter`](crate::RetryAfter) | is retried after that delay |
//! | returns [`Snooze`](crate::Snooze) | runs again later, and uses no attempt |
//! | returns [`Permanent`](crate::Permanent), or can't read the payload | is a dead letter |
//!
//! These errors also count as the source of another error. With `panic = "abort"`, a panic ends the whole process.
//! The receiver logs failures with `tracing`, and each function runs in a span with the job's id and kind.
//!
//! # Timeouts and repeats
//!
//! Each function runs in a task of its own, so **neither the runner's timeout nor a lost connection stops it**.
//! Only the [hard limit](Receiver::hard_limit) does. A repeat of a running job waits for that job, and a repeat of a
//! recently completed job gets its result. Both hold only within one process, so use
//! [`first_time`](JobContext::first_time) for writes that must not repeat.
//!
//! A GET is a health check. It returns 200, or 503 if the receiver is closed or its functions hang.

mod answer;
mod attempt;
mod context;
mod request;
mod slots;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{env, fmt};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body::Body;
use http_body_util::Full;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::answer::Answer;
pub use self::context::{FirstTime, JobContext};
use self::request::{ReceivedJob, SigningKeys};
use self::slots::{Admission, Slots};
use crate::{InvalidArgument, Job};

const SLOTS_DEFAULT: usize = 32;

type BoxError = Box<dyn Error + Send + Sync>;
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
/// Decodes a payload, calls the application's function, and encodes its outcome.
type JobFunction<S> = Arc<dyn Fn(S, ReceivedJob) -> BoxFuture<Answer> + Send + Sync>;

/// A `tower` service that runs jobs. Each function gets a clone of the state `S`. Clones of a receiver share its slots.
#[derive(Clone)]
pub struct Receiver<S> {
    settings: Arc<Settings<S>>,
    slots: Arc<Slots>,
}

#[derive(Clone)]
struct Settings<S> {
    state: S,
    keys: SigningKeys,
    functions: BTreeMap<&'static str, JobFunction<S>>,
    hard_limit: Option<Duration>,
}

impl<S: Clone + Send + Sync + 'static> Receiver<S> {
    /// A receiver with the secret in `HOURHAND_WEBHOOK_SECRET`, and any hard limit in `HOURHAND_HARD_LIMIT`, such as `10m`.
    pub fn from_env(state: S) -> Result<Self, InvalidArgument> {
        let secret = env::var("HOURHAND_WEBHOOK_SECRET").unwrap_or_default();
        let receiver = Self::new(&secret, state)?;

        let limit = env::var("HOURHAND_HARD_LIMIT").unwrap_or_default();
        if limit.trim().is_empty() {
            return Ok(receiver);
        }
        match humantime::parse_duration(&limit) {
            Ok(limit) if !limit.is_zero() => Ok(receiver.hard_limit(limit)),
            _ => Err(InvalidArgument(format!(
                "HOURHAND_HARD_LIMIT: expected a duration such as 10m, got {limit:?}"
            ))),
        }
    }

    /// A receiver that accepts this signing secret, or several with spaces between them.
    pub fn new(secret: &str, state: S) -> Result<Self, InvalidArgument> {
        let settings = Settings {
            state,
            keys: SigningKeys::parse(secret)?,
            functions: BTreeMap::new(),
            hard_limit: None,
        };
        Ok(Self {
            settings: Arc::new(settings),
            slots: Arc::new(Slots::new(SLOTS_DEFAULT)),
        })
    }

    /// Adds the function for the jobs of type `J`: `async fn(state: S, ctx: JobContext, job: J) -> Result<T, E>`.
    ///
    /// # Panics
    /// If the kind or its alias has a function already.
    #[must_use]
    #[track_caller]
    pub fn job<J, F, T, E>(
        mut self,
        function: impl Fn(S, JobContext, J) -> F + Send + Sync + 'static,
    ) -> Self
    where
        J: Job + DeserializeOwned,
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Serialize,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        let call = move |state, job: ReceivedJob| -> BoxFuture<Answer> {
            let started = job
                .payload()
                .map(|payload| function(state, job.context, payload));
            Box::pin(async move {
                match started {
                    Ok(running) => Answer::of_function(running.await.map_err(E::into)),
                    Err(invalid_payload) => invalid_payload,
                }
            })
        };

        let call: JobFunction<S> = Arc::new(call);
        let functions = &mut Arc::make_mut(&mut self.settings).functions;
        for kind in BTreeSet::from([J::KIND, J::HANDLER_KIND]) {
            let earlier = functions.insert(kind, Arc::clone(&call));
            assert!(
                earlier.is_none(),
                "kind {kind}: expected one function, got a second"
            );
        }
        self
    }

    /// Sets how many jobs run at once. The default is 32. Further jobs wait in the store, and use no attempt.
    ///
    /// # Panics
    /// If `count` is 0.
    #[must_use]
    #[track_caller]
    pub fn slots(self, count: usize) -> Self {
        assert!(count > 0, "slots: expected at least 1, got 0");
        self.slots.set_count(count);
        self
    }

    /// Sets how long a function may run. The receiver then drops its future, and the attempt fails.
    /// Keep it above the manifest's `timeout`. By default, there is no limit.
    ///
    /// That doesn't stop work in `spawn_blocking`, or a subprocess without `kill_on_drop`.
    /// A function that blocks its thread can't be dropped. It fails the health check, and can stall the whole server.
    #[must_use]
    pub fn hard_limit(mut self, limit: Duration) -> Self {
        Arc::make_mut(&mut self.settings).hard_limit = Some(limit);
        self
    }

    /// Refuses new jobs, and waits for the running ones. Call it after your server's graceful shutdown, which waits
    /// only for the jobs whose runner is still connected.
    pub async fn close(&self) {
        self.slots.close().await;
    }

    async fn receive<B>(&self, request: Request<B>) -> Answer
    where
        B: Body<Error: Into<BoxError>>,
    {
        if request::is_health_check(&request) {
            return self.slots.health();
        }

        let job = match request::read_job(request, &self.settings.keys).await {
            Ok(job) => job,
            Err(rejection) => return rejection,
        };

        match self.slots.admit(&job.context) {
            Admission::Answered(answer) => answer,
            Admission::Repeat(earlier) => {
                let answer = tokio::time::timeout(job.context.remaining(), earlier.wait()).await;
                answer.unwrap_or_else(|_| {
                    Answer::failed("an earlier attempt of this job is still running")
                })
            }
            Admission::New(slot, answer) => {
                let settings = Arc::clone(&self.settings);
                let hard_limit = settings.hard_limit;
                attempt::spawn(slot, job, hard_limit, |job| settings.run(job));
                answer.wait().await
            }
        }
    }
}

impl<S: Clone> Settings<S> {
    async fn run(self: Arc<Self>, job: ReceivedJob) -> Answer {
        let kind = job.context.kind();
        let Some(function) = self.functions.get(kind) else {
            let kinds = self.functions.keys();
            let message = format!("no function for the kind {kind}: the receiver has {kinds:?}");
            return Answer::retry(StatusCode::NOT_FOUND, message);
        };

        function(self.state.clone(), job).await
    }
}

impl<S, B> tower_service::Service<Request<B>> for Receiver<S>
where
    S: Clone + Send + Sync + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    type Response = Response<Full<Bytes>>;
    type Error = Infallible;
    type Future = BoxFuture<Result<Self::Response, Infallible>>;

    /// Always ready, because a full receiver must answer `busy`.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let receiver = self.clone();
        Box::pin(async move { Ok(receiver.receive(request).await.into_response()) })
    }
}

impl<S> fmt::Debug for Receiver<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver")
            .field("kinds", &self.settings.functions.keys())
            .finish_non_exhaustive()
    }
}
