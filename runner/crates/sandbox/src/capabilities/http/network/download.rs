//! The body of a response as it comes from the network. At its end, the connection goes back to the pool.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, Incoming};
use tokio::sync::OwnedSemaphorePermit;
use wasmtime_wasi_http::Error;

use super::connection::HttpConnection;
use super::gzip::GzipDecoder;
use super::pool::HttpConnectionPool;
use crate::capabilities::http::job_requests::AttemptHttpTracker;
use crate::capabilities::http::request_error::HttpRequestError;

pub(crate) struct NetworkResponseBody {
    pub(super) incoming: Incoming,
    /// `None` after the last byte. Dropping it earlier closes it.
    pub(super) connection: Option<Box<HttpConnection>>,
    pub(super) pool: Arc<HttpConnectionPool>,
    /// How long the connection may be idle afterwards.
    pub(super) idle_max: Duration,
    /// The longest wait between two chunks.
    pub(super) chunk_timeout: Duration,
    pub(super) gzip: Option<Box<GzipDecoder>>,
    /// The bytes of a compressed body that have been counted against the job's limit.
    pub(super) counted_gzip_bytes: usize,
    /// The permit for one of the job's connections. A body holds it until it is read, because it uses host memory. An
    /// empty one doesn't, because the guest may never read it.
    pub(crate) permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl NetworkResponseBody {
    /// The next chunk or the trailers, decompressed and counted; `None` at the end.
    pub(crate) async fn next_frame(
        &mut self,
        job: &AttemptHttpTracker,
    ) -> Result<Option<Frame<Bytes>>, HttpRequestError> {
        let (frame, bytes) = match self.gzip.take() {
            None => {
                let frame = self.next_raw_frame(job).await?;
                let bytes = frame
                    .as_ref()
                    .and_then(Frame::data_ref)
                    .map_or(0, Bytes::len);
                (frame, bytes)
            }
            Some(gzip) => self.next_decompressed_frame(job, gzip).await?,
        };

        let trailers = frame.as_ref().and_then(Frame::trailers_ref);
        if job.count_received(bytes) && trailers.is_none_or(|fields| job.count_fields(fields)) {
            Ok(frame)
        } else {
            Err(job.receive_limit_error())
        }
    }

    /// The next frame of a gzip body, and the bytes that it adds to the count. A chunk may be empty.
    async fn next_decompressed_frame(
        &mut self,
        job: &AttemptHttpTracker,
        mut gzip: Box<GzipDecoder>,
    ) -> Result<(Option<Frame<Bytes>>, usize), HttpRequestError> {
        let damaged = |error| {
            HttpRequestError::new(
                Error::HttpResponseIncomplete,
                &format!("the response's gzip is damaged: {error}"),
            )
        };

        // Decompression never waits, so it must yield to other tasks.
        tokio::task::coop::consume_budget().await;

        let mut decompressed = gzip.next_chunk().map_err(damaged)?;
        if decompressed.is_none() {
            decompressed = match self.next_raw_frame(job).await?.map(Frame::into_data) {
                Some(Ok(compressed)) => {
                    gzip.feed(compressed);
                    Some(gzip.next_chunk().map_err(damaged)?.unwrap_or_default())
                }
                Some(Err(trailers)) => {
                    self.gzip = Some(gzip);
                    return Ok((Some(trailers), 0));
                }
                None => gzip.finish().map_err(damaged)?,
            };
        }

        let bytes = gzip.counted_bytes() - self.counted_gzip_bytes;
        self.counted_gzip_bytes = gzip.counted_bytes();
        self.gzip = decompressed.is_some().then_some(gzip);
        Ok((decompressed.map(Frame::data), bytes))
    }

    async fn next_raw_frame(
        &mut self,
        job: &AttemptHttpTracker,
    ) -> Result<Option<Frame<Bytes>>, HttpRequestError> {
        let Some(connection) = &mut self.connection else {
            return Ok(None);
        };

        let frame = connection.drive(self.incoming.frame());
        let waited = tokio::time::timeout(self.chunk_timeout.min(job.time_left()), frame).await;
        let frame = waited.map_err(|_| read_timeout_error(self.chunk_timeout))?;
        let frame = frame
            .transpose()
            .map_err(|error| HttpRequestError::from_body_error(&error))?;

        // Before the guest gets the last chunk, because the job may end at once.
        if frame.is_none() || self.incoming.is_end_stream() {
            self.release_connection();
        }
        Ok(frame)
    }

    /// Waits for `future`. Meanwhile the rest of the request is sent, if the response has begun before its end.
    pub(crate) async fn drive<F: Future>(&mut self, future: F) -> F::Output {
        match &mut self.connection {
            Some(connection) => connection.drive(future).await,
            None => future.await,
        }
    }

    /// Gives the connection to the pool, or closes it. Call it only after the last byte.
    pub(super) fn release_connection(&mut self) {
        if let Some(mut connection) = self.connection.take()
            && connection.become_idle(self.idle_max)
        {
            self.pool.put(connection);
        }
    }
}

/// The error for a server that has stopped sending.
fn read_timeout_error(timeout: Duration) -> HttpRequestError {
    let reason = format!(
        "the server has sent nothing more for {} ms",
        timeout.as_millis()
    );
    HttpRequestError::new(Error::ConnectionReadTimeout, &reason)
}
