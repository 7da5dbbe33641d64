//! Where a guest's stdout and stderr go: into the job's log, or, for the stdout of a command, into its result.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use wasmtime_wasi::cli::{IsTerminal, StdoutStream};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};

use super::log::JobLog;

/// The maximum size of one write by a guest, in bytes. The host allocates a buffer of that size.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// A command wrote more to stdout than a result may have.
#[derive(Debug, thiserror::Error)]
#[error("more on stdout than a result may have")]
pub(crate) struct OutputLimitError;

#[derive(Clone)]
pub(crate) enum GuestOutputSink {
    Log(Arc<JobLog>),
    /// A write beyond the limit ends the command, because output can't be taken back.
    Result {
        buffer: Arc<Mutex<Vec<u8>>>,
        bytes_max: usize,
    },
}

impl GuestOutputSink {
    fn push(&self, bytes: &[u8]) -> Result<(), OutputLimitError> {
        match self {
            Self::Log(log) => log.print(bytes),
            Self::Result { buffer, bytes_max } => {
                let mut buffer = buffer.lock();
                if bytes.len() > bytes_max.saturating_sub(buffer.len()) {
                    return Err(OutputLimitError);
                }
                buffer.extend_from_slice(bytes);
            }
        }
        Ok(())
    }
}

impl IsTerminal for GuestOutputSink {
    fn is_terminal(&self) -> bool {
        false
    }
}

impl StdoutStream for GuestOutputSink {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(self.clone())
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(self.clone())
    }
}

impl OutputStream for GuestOutputSink {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.push(&bytes)
            .map_err(|full| StreamError::Trap(full.into()))
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(WRITE_BYTES_MAX)
    }
}

#[async_trait::async_trait]
impl Pollable for GuestOutputSink {
    async fn ready(&mut self) {}
}

impl AsyncWrite for GuestOutputSink {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        self.push(bytes).map_err(std::io::Error::other)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_kept_up_to_its_limit() {
        let buffer = Arc::<Mutex<Vec<u8>>>::default();
        let stdout = GuestOutputSink::Result {
            buffer: Arc::clone(&buffer),
            bytes_max: 5,
        };
        assert!(
            stdout.push(b"abc").is_ok() && stdout.push(b"de").is_ok() && stdout.push(b"").is_ok()
        );
        assert!(stdout.push(b"f").is_err());
        assert_eq!(*buffer.lock(), b"abcde");
    }
}
