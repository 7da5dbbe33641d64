//! Asks whether a webhook's receiver is up, with a request that carries no job.
//!
//! The probe is an empty POST, because many routes take no other method, and some maintenance modes stop only POST.
//! It has no signature, so a receiver rejects it before any work.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock;
use wasmtime_wasi_http::Error;

use super::body::Outgoing;
use super::job_requests::JobRequests;
use super::send;
use super::webhook::{Mark, is_proxy_timeout};
use crate::capabilities::outside::Outside;
use crate::grants::Grants;
use crate::{HostAccess, JobLog, Module, Sandbox};

/// How long a probe may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// An answer with `Hourhand-Outcome`: the receiver is up.
    Good,
    /// Another answer, or a connection that ended without one. A user's own receiver may do either.
    Unmarked,
    /// A 502 or 503, as from a proxy whose application is down, with the text for it.
    Rejected(String),
    /// No connection, or no answer in time, for this reason.
    Unanswered(String),
}

impl Sandbox {
    /// Sends a probe within a handler's grants. `None` unless the handler is a webhook with `require_outcome`.
    pub async fn probe(&self, module: &Module, grants: &Arc<Grants>) -> Option<Probe> {
        let webhook = grants.webhook.as_ref()?;
        if !webhook.requires_outcome {
            return None;
        }

        let client = &self.shared.http;
        let head = webhook.head(0).header("hourhand-probe", "1");
        let body = Outgoing::from_bytes(Bytes::new(), client.io());
        let request = head.body(body).ok()?;

        let access = HostAccess {
            grants: Arc::clone(grants),
            ..HostAccess::default()
        };
        let requests = JobRequests::new(
            Arc::clone(client),
            Outside::new(access, &self.shared.network),
            grants.manifest_of(module.name()),
            clock::monotonic() + PROBE_TIMEOUT,
            Arc::new(JobLog::new(0)),
        );

        Some(match send::send(Arc::new(requests), request, None).await {
            Ok(response) if Mark::of(response.status(), response.headers()).is_some() => {
                Probe::Good
            }
            Ok(response) if is_proxy_timeout(response.status()) => {
                Probe::Unanswered("a proxy's timeout has ended the probe".to_owned())
            }
            Ok(response) if matches!(response.status().as_u16(), 502 | 503) => {
                let status = response.status().as_u16();
                Probe::Rejected(format!("status {status} without a valid Hourhand-Outcome"))
            }
            Err(error) if error.is_unsent || matches!(error.code, Error::ConnectionReadTimeout) => {
                Probe::Unanswered(error.why)
            }
            Ok(_) | Err(_) => Probe::Unmarked,
        })
    }
}
