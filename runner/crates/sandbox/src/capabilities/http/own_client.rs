//! The HTTP client of handlers, for the requests of the runner itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::{self, Monotonic};
use http::header::CONTENT_LENGTH;
use http::{Request, Response};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use tokio::runtime::Handle;

use super::body::GuestRequestBody;
use super::job_requests::AttemptHttpTracker;
use super::target::RequestTarget;
use super::{HttpLeaseGate, HttpProxy, PooledHttpClient, send};
use crate::attempt::activity::GuestActivity;
use crate::capabilities::gateway::RecordReplayGateway;
use crate::grants::{Grants, HttpGrant};
use crate::{AttemptGrantsAndServices, JobLog};

/// The most that is read of a response's body by default, in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Why a request of the runner got no response. The message may have the host's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpSendError {
    #[error("{0}")]
    InvalidTarget(String),
    #[error("no response within {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("{0}")]
    Failed(String),
}

hourhand_core::error_into_string!(HttpSendError);

/// Sends requests to addresses that the operator has chosen, which may be private.
pub struct RunnerHttpClient {
    lease_gate: Arc<HttpLeaseGate>,
    network: Arc<PooledHttpClient>,
    body_bytes_max: usize,
}

impl RunnerHttpClient {
    /// A client with connections of its own. The proxy gets the names of the targets, because no address is refused.
    pub fn new(mut proxy: Option<HttpProxy>) -> Self {
        if let Some(proxy) = &mut proxy {
            proxy.resolves_names = true;
        }

        Self {
            lease_gate: Arc::new(HttpLeaseGate::new(None)),
            network: PooledHttpClient::new(None, proxy),
            body_bytes_max: BODY_BYTES_MAX,
        }
    }

    /// Sets how many bytes of a response's body the client reads at most.
    #[must_use]
    pub fn with_body_limit(self, body_bytes_max: usize) -> Self {
        Self {
            body_bytes_max,
            ..self
        }
    }

    /// Sends a request with an absolute URI, on the caller's runtime. It follows no redirect. The response has as much of
    /// its body as arrives within the time, by default up to 64 KiB.
    ///
    /// # Errors
    /// Why no response came. The text may have the host's name.
    pub async fn send(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, HttpSendError> {
        let deadline = clock::monotonic() + timeout;
        let target =
            RequestTarget::from_uri(request.uri()).map_err(HttpSendError::InvalidTarget)?;
        let job = self.context_allowing(&target, deadline);

        let length = request.body().len();
        request.headers_mut().insert(CONTENT_LENGTH, length.into());
        let request = request.map(|body| GuestRequestBody::from_bytes(body, Handle::current()));

        let sent =
            tokio::time::timeout_at(deadline.into(), send::send(job, Box::new(request), None))
                .await;
        let response = sent.map_err(|_| HttpSendError::TimedOut(timeout))?;
        let (head, mut body) = response
            .map_err(|error| HttpSendError::Failed(error.reason))?
            .into_parts();

        let mut bytes = Vec::new();
        while bytes.len() < self.body_bytes_max
            && let Ok(Some(frame)) = body.next_frame().await
        {
            if let Some(data) = frame.data_ref() {
                bytes.extend_from_slice(data);
            }
        }
        bytes.truncate(self.body_bytes_max);
        Ok(Response::from_parts(head, bytes.into()))
    }

    /// The context of a request that may reach `target` at any address.
    fn context_allowing(
        &self,
        target: &RequestTarget,
        deadline: Monotonic,
    ) -> Arc<AttemptHttpTracker> {
        let http = HttpGrant {
            allow: vec![target.origin()],
            private: vec![IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())],
            ..HttpGrant::default()
        };
        let access = AttemptGrantsAndServices {
            grants: Arc::new(Grants {
                http,
                ..Grants::default()
            }),
            ..AttemptGrantsAndServices::default()
        };

        Arc::new(AttemptHttpTracker::new(
            Arc::clone(&self.lease_gate),
            RecordReplayGateway::new(access, &self.network),
            String::new(),
            GuestActivity::until(deadline),
            Arc::new(JobLog::new(0)),
        ))
    }
}
