//! The messages of one connection. The reader of a message sees its length before its body is buffered.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::{DbError, NoticeLevel, SqlDriverError};

/// The usual size of each buffer.
const BUFFER_BYTES: usize = 16 << 10;
/// How much is kept of a message that is not a row. The description of the most columns is smaller.
pub(super) const KEPT_BYTES_MAX: usize = 512 << 10;

/// The SQLSTATE of `transaction_timeout`. The server then closes the connection, but the cause is the job's.
pub(super) const TRANSACTION_TIMEOUT: &str = "25P04";

/// A header has a tag and a length. The length counts its own bytes too.
const LENGTH_BYTES: usize = 4;
const HEADER_BYTES: usize = 1 + LENGTH_BYTES;

/// The first byte of each message of the server.
pub(super) mod tags {
    pub(crate) const AUTHENTICATION: u8 = b'R';
    pub(crate) const BACKEND_KEY: u8 = b'K';
    pub(crate) const BIND_COMPLETE: u8 = b'2';
    pub(crate) const CLOSE_COMPLETE: u8 = b'3';
    pub(crate) const COMMAND_COMPLETE: u8 = b'C';
    pub(crate) const DATA_ROW: u8 = b'D';
    pub(crate) const EMPTY_QUERY: u8 = b'I';
    pub(crate) const ERROR: u8 = b'E';
    pub(crate) const NO_DATA: u8 = b'n';
    pub(crate) const NOTICE: u8 = b'N';
    pub(crate) const NOTIFICATION: u8 = b'A';
    pub(crate) const PARAMETER_DESCRIPTION: u8 = b't';
    pub(crate) const PARAMETER_STATUS: u8 = b'S';
    pub(crate) const PARSE_COMPLETE: u8 = b'1';
    pub(crate) const READY_FOR_QUERY: u8 = b'Z';
    pub(crate) const ROW_DESCRIPTION: u8 = b'T';
}

pub(super) trait AsyncByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncByteStream for T {}

pub(super) struct PostgresMessageStream {
    stream: Box<dyn AsyncByteStream>,
    input: BytesMut,
    /// What [`Self::flush`] sends.
    pub(super) output: BytesMut,
}

impl PostgresMessageStream {
    pub(super) fn new(stream: Box<dyn AsyncByteStream>) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
        }
    }

    pub(super) async fn flush(&mut self) -> Result<(), SqlDriverError> {
        self.stream
            .write_all(&self.output)
            .await
            .map_err(connection_lost)?;
        self.output.clear();
        if self.output.capacity() > BUFFER_BYTES {
            self.output = BytesMut::new();
        }
        self.stream.flush().await.map_err(connection_lost)
    }

    /// The type of the next message, and the length of its body. Skips notifications and changed settings.
    pub(super) async fn read_header(&mut self) -> Result<(u8, usize), SqlDriverError> {
        loop {
            while self.input.len() < HEADER_BYTES {
                self.fill_buffer().await?;
            }
            let tag = self.input.get_u8();
            let length = (self.input.get_u32() as usize)
                .checked_sub(LENGTH_BYTES)
                .ok_or_else(protocol_error)?;

            if !matches!(tag, tags::NOTIFICATION | tags::PARAMETER_STATUS) {
                return Ok((tag, length));
            }
            self.read_body(length, 0).await?;
        }
    }

    /// Reads a body, and returns at most its first `kept` bytes.
    pub(super) async fn read_body(
        &mut self,
        length: usize,
        kept: usize,
    ) -> Result<BytesMut, SqlDriverError> {
        let kept = kept.min(length);
        self.input.reserve(kept.saturating_sub(self.input.len()));
        while self.input.len() < kept {
            self.fill_buffer().await?;
        }

        let body = self.input.split_to(kept);
        if kept > BUFFER_BYTES {
            // Lets the large allocation go with the body.
            self.input = BytesMut::from(&self.input[..]);
        }

        let mut to_skip = length - kept;
        while to_skip > self.input.len() {
            to_skip -= self.input.len();
            self.input.clear();
            self.fill_buffer().await?;
        }
        self.input.advance(to_skip);
        Ok(body)
    }

    /// The next message that is no notice, where no row is expected.
    pub(super) async fn read_message(&mut self) -> Result<(u8, BytesMut), SqlDriverError> {
        loop {
            let (tag, length) = self.read_header().await?;
            let body = self.read_body(length, KEPT_BYTES_MAX).await?;
            if tag != tags::NOTICE {
                return Ok((tag, body));
            }
        }
    }

    /// Whether the server has ended an idle connection, with or without a last error. The error of a transaction that
    /// took too long is left for the next pipeline to read.
    pub(super) fn is_closed_by_server(&mut self) -> bool {
        let polled = pin!(self.fill_buffer()).poll(&mut Context::from_waker(Waker::noop()));
        let is_closed = matches!(polled, Poll::Ready(Err(_)));
        let has_error = self.input.first() == Some(&tags::ERROR);
        if !is_closed && !has_error {
            return false;
        }

        let mut windows = self.input.windows(TRANSACTION_TIMEOUT.len());
        !windows.any(|code| code == TRANSACTION_TIMEOUT.as_bytes())
    }

    async fn fill_buffer(&mut self) -> Result<(), SqlDriverError> {
        if self.input.capacity() - self.input.len() < BUFFER_BYTES / 8 {
            self.input.reserve(BUFFER_BYTES);
        }
        match self
            .stream
            .read_buf(&mut self.input)
            .await
            .map_err(connection_lost)?
        {
            0 => Err(SqlDriverError::ConnectionLost(
                "the server closed the connection".to_owned(),
            )),
            _ => Ok(()),
        }
    }
}

fn connection_lost(error: io::Error) -> SqlDriverError {
    SqlDriverError::ConnectionLost(format!("the connection is lost: {error}"))
}

pub(super) fn protocol_error() -> SqlDriverError {
    SqlDriverError::ConnectionLost(
        "the server's answer does not follow the protocol of PostgreSQL".to_owned(),
    )
}

/// The unread part of a body.
pub(crate) struct PostgresMessageReader<'a>(pub(crate) &'a [u8]);

impl<'a> PostgresMessageReader<'a> {
    pub(super) fn read_bytes(&mut self, length: usize) -> Result<&'a [u8], SqlDriverError> {
        self.0.split_off(..length).ok_or_else(protocol_error)
    }

    pub(super) fn read_u16(&mut self) -> Result<u16, SqlDriverError> {
        self.0.try_get_u16().map_err(|_| protocol_error())
    }

    pub(super) fn read_u32(&mut self) -> Result<u32, SqlDriverError> {
        self.0.try_get_u32().map_err(|_| protocol_error())
    }

    /// Text up to a zero byte, or to the end of a body that was cut.
    pub(super) fn read_text(&mut self) -> String {
        let end = self
            .0
            .iter()
            .position(|byte| *byte == 0)
            .unwrap_or(self.0.len());
        let text = String::from_utf8_lossy(&self.0[..end]).into_owned();
        self.0 = self.0.get(end + 1..).unwrap_or_default();
        text
    }

    /// A value of a row; `None` for `NULL`.
    pub(crate) fn read_value(&mut self) -> Result<Option<&'a [u8]>, SqlDriverError> {
        match self.read_u32()? {
            u32::MAX => Ok(None),
            length => self.read_bytes(length as usize).map(Some),
        }
    }

    /// The level of a `NoticeResponse`, and its message with detail and hint.
    pub(super) fn into_notice(mut self) -> (NoticeLevel, String) {
        let mut level = NoticeLevel::Notice;
        let mut parts = Vec::new();

        // Each field begins with its type, and a zero byte ends the list.
        while let Ok(&[field @ 1..=u8::MAX]) = self.read_bytes(1) {
            match (field, self.read_text()) {
                (b'S' | b'V', severity) if severity == "WARNING" => level = NoticeLevel::Warning,
                (b'M' | b'D' | b'H', text) => parts.push(text),
                _ => {}
            }
        }
        (level, parts.join(": "))
    }

    /// The error of an `ErrorResponse`, and whether the server closes the connection after it.
    pub(super) fn into_error(mut self) -> (DbError, bool) {
        let mut error = DbError {
            sqlstate: "XX000".to_owned(),
            code: 0,
            message: String::new(),
            constraint: None,
        };
        let mut is_fatal = false;

        while let Ok(&[field @ 1..=u8::MAX]) = self.read_bytes(1) {
            match (field, self.read_text()) {
                (b'S' | b'V', severity) => is_fatal |= severity == "FATAL" || severity == "PANIC",
                (b'C', sqlstate) if sqlstate.len() == 5 => error.sqlstate = sqlstate,
                (b'M', message) => error.message = message,
                (b'n', constraint) => error.constraint = Some(constraint),
                _ => {}
            }
        }
        (error, is_fatal)
    }
}
