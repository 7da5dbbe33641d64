//! Enqueue jobs through a runner's HTTP API, and wait for their results.
//!
//! Create one [`Client`] with [`Client::from_env`], and share it. In tests, a [`FakeRunner`] supplies the client:
//!
//! ```
//! use hourhand_jobs::client::{Client, ClientError, FakeRunner};
//! use hourhand_jobs::{Job, seconds};
//!
//! #[derive(serde::Serialize, serde::Deserialize, Job)]
//! #[job(kind = "invoice")]
//! struct WriteInvoice {
//!     order: u64,
//! }
//!
//! async fn invoice_number(client: &Client, order: u64) -> Result<String, ClientError> {
//!     let job = WriteInvoice { order }.job().id(format!("invoice-{order}"));
//!     let enqueued = client.enqueue(&job).await?;
//!     client.result(&enqueued, seconds(10)).await
//! }
//!
//! # #[tokio::main]
//! # async fn main() {
//! let runner = FakeRunner::new().answer(|job: WriteInvoice| Ok(format!("A-{}", job.order)));
//! assert_eq!(invoice_number(&runner.client(), 7).await.unwrap(), "A-7");
//! assert_eq!(runner.jobs()[0].id, "invoice-7");
//! # }
//! ```
//!
//! # Retries
//!
//! The client retries after a lost connection, 10 seconds of silence, or status 408, 429 or 5xx, until its
//! [timeout](Client::timeout). Every try has the same job id, so a retry creates no second job.
//! If the first job could have freed its id by then, as with [`OnConflict::Replace`](crate::OnConflict::Replace) or a
//! short [`id_until`](NewJob::id_until), the client retries only a request that has certainly changed nothing.
//!
//! If a call fails with [`maybe_done`](RequestError::maybe_done), or if you drop its future, the job may be stored.
//! So **give your jobs [ids](NewJob::id)**, which make your own retries safe too.
//!
//! # TLS
//!
//! For an `https` URL, the client trusts the system's certificate authorities, or else those in `SSL_CERT_FILE`.
//! A self-signed certificate needs `basicConstraints=CA:FALSE`. The client follows no redirects, and uses no proxy and no Unix socket.
//!
//! rustls needs a crypto provider, and panics in any crate that leaves the choice to it if a program has two. So this crate turns
//! on none by itself, and `client` needs one of these features:
//!
//! | feature | when to use it |
//! |---|---|
//! | `tls-ring` | The runner's URL is `https`, unless your application uses rustls with aws-lc-rs alone. A provider that you have installed comes first. |
//! | `tls-from-app` | In that case, and for `http`. The client takes the provider that you have installed, or else the only one that your features of rustls turn on. With an `https` URL and neither, rustls panics when you create the client. |

#[cfg(not(any(feature = "tls-from-app", feature = "tls-ring")))]
compile_error!(
    "the `client` feature of hourhand-jobs needs one more feature. If the runner's URL is https, add `tls-ring`, unless your \
     application uses rustls with aws-lc-rs alone. In that case, and for http, add `tls-from-app`"
);

mod answers;
mod api;
mod error;
mod fake;
mod retry;
mod transport;

use std::env;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;

pub use self::answers::{
    CancelAnswer, CancelResult, Delivery, EnqueueResult, Enqueued, RescheduleResult,
};
use self::api::HttpApi;
pub use self::error::{ClientError, RequestError};
pub use self::fake::{FakeJob, FakeRunner, FakeState};
use crate::checked_job::CheckedJob;
use crate::checks::check_due;
use crate::{Due, InvalidArgument, NewEvent, NewJob, Target};

const URL_DEFAULT: &str = "http://127.0.0.1:7676";

/// Calls a runner. Clones share their connections. It needs a tokio runtime.
#[derive(Debug, Clone)]
pub struct Client {
    backend: Backend,
}

#[derive(Debug, Clone)]
enum Backend {
    Http(HttpApi),
    Fake(FakeRunner),
}

impl Client {
    /// A client with the token in `HOURHAND_TOKEN`, for the runner at `HOURHAND_URL` or else `http://127.0.0.1:7676`.
    pub fn from_env() -> Result<Self, InvalidArgument> {
        let url = env::var("HOURHAND_URL").ok().filter(|url| !url.is_empty());
        let token = env::var("HOURHAND_TOKEN").unwrap_or_default();
        Self::new(url.as_deref().unwrap_or(URL_DEFAULT), &token)
    }

    /// A client for the runner at this URL, which can have a path. `hourhand token add` prints a token.
    pub fn new(url: &str, token: &str) -> Result<Self, InvalidArgument> {
        let backend = Backend::Http(HttpApi::new(url, token)?);
        Ok(Self { backend })
    }

    /// Sets the time for one request with all its retries. The default is 20 seconds.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        if let Backend::Http(api) = &mut self.backend {
            api.timeout = timeout;
        }
        self
    }

    /// Enqueues a job. A conflict is a [`RequestError`] with the status 409.
    pub async fn enqueue(&self, job: &NewJob) -> Result<Enqueued, ClientError> {
        let job = CheckedJob::new(job)?;
        match &self.backend {
            Backend::Http(api) => api.enqueue(&job).await,
            Backend::Fake(fake) => fake.enqueue(&job),
        }
    }

    /// Checks all jobs, and then sends them in as many requests as they need. So after a [`RequestError`], only some
    /// may be enqueued. **A conflict doesn't fail the call**, and shows only in the `result` of its job.
    pub async fn enqueue_many(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, ClientError> {
        let jobs = CheckedJob::all(jobs)?;
        match &self.backend {
            Backend::Http(api) => api.enqueue_many(&jobs).await,
            Backend::Fake(fake) => Ok(fake.enqueue_many(&jobs)),
        }
    }

    /// Sends an event to a workflow, and returns the job that delivers it.
    pub async fn send(&self, event: &NewEvent) -> Result<Enqueued, ClientError> {
        self.enqueue(&event.0).await
    }

    /// Sends an event, and waits until it is delivered. The token also needs the `result` role.
    pub async fn send_and_wait(
        &self,
        event: &NewEvent,
        timeout: Duration,
    ) -> Result<Delivery, ClientError> {
        let sent = self.send(event).await?;
        let delivery = self.result(&sent, timeout).await?;

        // After `Kept`, the result describes the earlier event.
        match (sent.result, delivery) {
            (EnqueueResult::Kept, Delivery::Delivered | Delivery::Late) => Ok(Delivery::Repeat),
            _ => Ok(delivery),
        }
    }

    /// Cancels a job, whether it waits or runs. The token needs the `cancel` role.
    pub async fn cancel(&self, job: impl Into<Target>) -> Result<CancelAnswer, ClientError> {
        let target = job.into();
        target.check()?;

        match &self.backend {
            Backend::Http(api) => api.cancel(&target).await,
            Backend::Fake(fake) => fake.cancel(&target),
        }
    }

    /// Changes the due time of a waiting job. The token needs the `cancel` role.
    /// A time after the job's deadline is a [`RequestError`].
    pub async fn reschedule(
        &self,
        job: impl Into<Target>,
        due: Due,
    ) -> Result<RescheduleResult, ClientError> {
        let target = job.into();
        target.check()?;
        check_due(due, SystemTime::now()).map_err(InvalidArgument)?;

        match &self.backend {
            Backend::Http(api) => api.reschedule(&target, due).await,
            Backend::Fake(fake) => fake.reschedule(&target, due),
        }
    }

    /// Waits until a job has ended, and reads its result as JSON. A job without a result gives `()` or `None`.
    /// The token needs the `result` role.
    ///
    /// It also waits for a job whose outbox row isn't sent yet. If the runner doesn't respond, the call takes up to
    /// 5 seconds longer than `timeout`.
    pub async fn result<T: DeserializeOwned>(
        &self,
        job: impl Into<Target>,
        timeout: Duration,
    ) -> Result<T, ClientError> {
        let target = job.into();
        let id = target.id.clone();

        let bytes = self.result_bytes(target, timeout).await?;
        let json: &[u8] = if bytes.is_empty() { b"null" } else { &bytes };
        serde_json::from_slice(json).map_err(|error| ClientError::ResultType { id, error })
    }

    /// Like [`result`](Self::result), for a result that isn't JSON.
    pub async fn result_bytes(
        &self,
        job: impl Into<Target>,
        timeout: Duration,
    ) -> Result<Vec<u8>, ClientError> {
        let target = job.into();
        target.check()?;

        match &self.backend {
            Backend::Http(api) => api.result(target, timeout).await,
            Backend::Fake(fake) => fake.result(&target),
        }
    }
}
