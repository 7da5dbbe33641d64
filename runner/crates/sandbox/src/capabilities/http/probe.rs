//! Asks whether a webhook's receiver is up, with a request that carries no job.
//!
//! The probe is an empty POST, because many routes take no other method, and some maintenance modes stop only POST.
//! It has no signature, so a receiver rejects it before any work.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock;
use wasmtime_wasi_http::Error;

use super::body::GuestRequestBody;
use super::job_requests::AttemptHttpTracker;
use super::send;
use super::webhook::{WebhookOutcomeHeader, is_proxy_timeout};
use crate::attempt::activity::GuestActivity;
use crate::capabilities::gateway::RecordReplayGateway;
use crate::grants::Grants;
use crate::{AttemptGrantsAndServices, HandlerModule, JobLog, Sandbox};

/// How long a probe may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebhookProbeResult {
    /// An answer with `Hourhand-Outcome`: the receiver is up.
    Up,
    /// Another answer, or a connection that ended without one. A user's own receiver may do either.
    Inconclusive,
    /// A 502 or 503, as from a proxy whose application is down, with the text for it.
    Rejected(String),
    /// No connection, or no answer in time, for this reason.
    Unanswered(String),
}

impl Sandbox {
    /// Sends a probe within a handler's grants. `None` unless the handler is a webhook with `require_outcome`.
    pub async fn probe_webhook(
        &self,
        module: &HandlerModule,
        grants: &Arc<Grants>,
    ) -> Option<WebhookProbeResult> {
        let webhook = grants.webhook.as_ref()?;
        if !webhook.requires_outcome {
            return None;
        }

        let lease_gate = &self.shared.http_lease_gate;
        let head = webhook.request_head(0).header("hourhand-probe", "1");
        let body = GuestRequestBody::from_bytes(Bytes::new(), lease_gate.io_runtime());
        let request = head.body(body).ok()?;

        let access = AttemptGrantsAndServices {
            grants: Arc::clone(grants),
            ..AttemptGrantsAndServices::default()
        };
        let requests = AttemptHttpTracker::new(
            Arc::clone(lease_gate),
            RecordReplayGateway::new(access, &self.shared.network),
            grants.manifest_file_for(module.name()),
            GuestActivity::until(clock::monotonic() + PROBE_TIMEOUT),
            Arc::new(JobLog::new(0)),
        );

        let response = match send::send(Arc::new(requests), Box::new(request), None).await {
            Ok(response) => response,
            Err(error) if error.is_unsent || matches!(error.code, Error::ConnectionReadTimeout) => {
                return Some(WebhookProbeResult::Unanswered(error.reason));
            }
            Err(_) => return Some(WebhookProbeResult::Inconclusive),
        };

        let status = response.status();
        let has_outcome = WebhookOutcomeHeader::from_response(status, response.headers()).is_some();
        Some(if has_outcome {
            WebhookProbeResult::Up
        } else if is_proxy_timeout(status) {
            WebhookProbeResult::Unanswered("a proxy's timeout has ended the probe".to_owned())
        } else if let status @ (502 | 503) = status.as_u16() {
            WebhookProbeResult::Rejected(format!(
                "status {status} without a valid Hourhand-Outcome"
            ))
        } else {
            WebhookProbeResult::Inconclusive
        })
    }
}
