//! The bytes of a connection, with or without TLS, and what the kernel knows about them.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use rustls::HandshakeKind;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// A TCP connection that counts what is written to it.
pub(crate) struct CountingSocket {
    tcp: TcpStream,
    written_bytes: u64,
}

/// An open connection.
pub(crate) enum MaybeTlsStream {
    Plain(CountingSocket),
    Tls(Box<TlsStream<CountingSocket>>),
}

/// A stream that hyper reads and writes, while its owner can still inspect it.
#[derive(Clone)]
pub(super) struct SharedSocketStream(Arc<Mutex<SharedSocketState>>);

struct SharedSocketState {
    stream: MaybeTlsStream,
    /// The first sign that the connection is over.
    end: Option<SocketCloseKind>,
    /// Bytes have arrived that the kernel may not have acknowledged yet.
    owes_ack: bool,
    /// The last write did not succeed, so hyper or TLS still has bytes to send.
    has_unsent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SocketCloseKind {
    /// The server has closed it in order. Such a close acknowledges all that had arrived by then.
    Closed,
    /// Any other end, such as a reset. It says nothing about what had arrived.
    Broken,
}

/// What has become of written bytes, after the server has ended the connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SentBytesDeliveryStatus {
    /// They were never sent, or the server had closed its socket before they arrived.
    Lost,
    /// They are not acknowledged, but a server that has only stopped writing may still read them.
    InTransit,
    MayHaveArrived,
}

impl CountingSocket {
    pub(crate) fn new(tcp: TcpStream) -> Self {
        // Nagle's algorithm would delay small requests.
        let _ = tcp.set_nodelay(true);
        Self {
            tcp,
            written_bytes: 0,
        }
    }

    /// Whether nothing waits to be read, not even the end. It asks the kernel, because tokio may not know yet.
    #[allow(unsafe_code, reason = "tokio has no read that ignores its own state")]
    fn has_nothing_to_read(&self) -> bool {
        let mut byte = 0_u8;
        let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;

        // SAFETY: the descriptor is open, and the buffer has the one byte that the call may write.
        let read = unsafe { libc::recv(self.tcp.as_raw_fd(), (&raw mut byte).cast(), 1, flags) };
        read < 0 && io::Error::last_os_error().kind() == ErrorKind::WouldBlock
    }

    /// How many of the written bytes the other side has not acknowledged; 0 if the kernel doesn't say.
    #[allow(
        unsafe_code,
        reason = "the standard library has no way to ask for this"
    )]
    fn unacknowledged_bytes(&self) -> u64 {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the descriptor is open, and this request writes one int.
        let result = unsafe { libc::ioctl(self.tcp.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
        if result == 0 {
            bytes.try_into().unwrap_or(0)
        } else {
            0
        }
    }
}

trait AsyncReadWrite: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncReadWrite for T {}

impl MaybeTlsStream {
    /// Whether its TLS handshake has resumed a session.
    pub(super) fn is_resumed(&self) -> bool {
        let Self::Tls(tls) = self else {
            return false;
        };
        let (_, session) = tls.get_ref();
        session.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    fn socket(&self) -> &CountingSocket {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(tls) => tls.get_ref().0,
        }
    }

    fn io(&mut self) -> Pin<&mut dyn AsyncReadWrite> {
        match self {
            Self::Plain(socket) => Pin::new(socket),
            Self::Tls(tls) => Pin::new(&mut **tls),
        }
    }
}

impl SharedSocketStream {
    pub(super) fn new(stream: MaybeTlsStream) -> Self {
        Self(Arc::new(Mutex::new(SharedSocketState {
            stream,
            end: None,
            owes_ack: false,
            has_unsent: false,
        })))
    }

    /// Whether the server has neither closed it nor sent anything that is still unread.
    pub(super) fn has_nothing_to_read(&self) -> bool {
        self.0.lock().stream.socket().has_nothing_to_read()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.0.lock().has_unsent
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.lock().end.is_some()
    }

    /// The bytes written so far.
    pub(super) fn written_bytes(&self) -> u64 {
        self.0.lock().stream.socket().written_bytes
    }

    /// What has become of the bytes after the first `bytes`.
    pub(super) fn delivery_after(&self, bytes: u64) -> SentBytesDeliveryStatus {
        let state = self.0.lock();
        let socket = state.stream.socket();
        let later_bytes = socket.written_bytes - bytes;
        // Checked before the unacknowledged bytes, whose count no longer changes after a reset.
        let is_reset = socket.tcp.peer_addr().is_err();

        if later_bytes == 0 {
            SentBytesDeliveryStatus::Lost
        } else if state.end == Some(SocketCloseKind::Broken)
            || socket.unacknowledged_bytes() < later_bytes
        {
            SentBytesDeliveryStatus::MayHaveArrived
        } else if is_reset {
            SentBytesDeliveryStatus::Lost
        } else {
            SentBytesDeliveryStatus::InTransit
        }
    }

    /// Acknowledges at once what has arrived. A server with Nagle's algorithm holds back the rest of a response until
    /// then, and the kernel would wait 40 ms on a connection that has carried requests before.
    pub(super) fn acknowledge(&self) {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.owes_ack) {
            let _ = state.stream.socket().tcp.set_quickack(true);
        }
    }

    fn track_write<T>(
        &self,
        write: impl FnOnce(Pin<&mut dyn AsyncReadWrite>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.0.lock();
        let polled = write(state.stream.io());
        state.has_unsent = !matches!(polled, Poll::Ready(Ok(_)));
        let error = match ready!(polled) {
            Ok(written) => return Poll::Ready(Ok(written)),
            Err(error) => error,
        };

        // A reset is reported as a broken pipe only if an orderly close came before it.
        let kind = error.kind();
        let end = match kind {
            ErrorKind::BrokenPipe => SocketCloseKind::Closed,
            _ => SocketCloseKind::Broken,
        };
        state.end.get_or_insert(end);

        // The server may have answered before it closed. The same reset wakes the reader, which finds that or the end.
        let is_reset = matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        if is_reset {
            Poll::Pending
        } else {
            Poll::Ready(Err(error))
        }
    }
}

impl AsyncRead for SharedSocketStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        let room = buf.remaining();

        match ready!(state.stream.io().poll_read(cx, buf)) {
            Ok(()) if room == 0 || buf.remaining() < room => state.owes_ack = true,
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
                state.end.get_or_insert(SocketCloseKind::Broken);
                return Poll::Ready(Err(error));
            }
            // The end of the stream. Many servers close without TLS's `close_notify`. hyper still
            // detects a truncated body that has a length or chunks.
            _ => {
                let end = *state.end.get_or_insert(SocketCloseKind::Closed);
                if end == SocketCloseKind::Broken {
                    // An earlier write has consumed the error.
                    return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SharedSocketStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().owes_ack = false;
        self.track_write(|io| io.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.track_write(|io| io.poll_flush(cx))
    }

    /// Sends nothing, because further bytes could cause a reset that says nothing about the request. The drop closes it.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for CountingSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buf)
    }
}

impl AsyncWrite for CountingSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let tcp = Pin::new(&mut self.tcp);
        let written = ready!(match pieces {
            // The cheaper system call.
            [piece] => tcp.poll_write(cx, piece),
            _ => tcp.poll_write_vectored(cx, pieces),
        })?;
        self.written_bytes += written as u64;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
