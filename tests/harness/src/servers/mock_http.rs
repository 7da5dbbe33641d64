//! A small HTTP server of a test's own, on a free port of the loopback address: answers as the test says, badly too, and keeps
//! what it was asked.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// A request as it came.
#[derive(Debug, Clone)]
pub struct ReceivedRequest {
    pub method: String,
    /// What stands in the request line: the path with the query.
    pub target: String,
    /// Names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl ReceivedRequest {
    /// The first field of this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }
}

/// What the server does with a request.
#[derive(Debug, Clone)]
pub enum MockReply {
    /// Status, header fields, body.
    Plain(u16, Vec<(&'static str, String)>, Vec<u8>),
    /// These bytes as they are, and the end.
    Raw(Vec<u8>),
    /// These bytes, and then nothing more, for as long as somebody holds the other end.
    Stall(Vec<u8>),
    /// A head, and then these bytes again and again, for as long as somebody takes them.
    Endless(Vec<u8>),
    /// Nothing: the connection is closed.
    Close,
}

impl MockReply {
    pub fn status(status: u16) -> Self {
        Self::Plain(status, Vec::new(), Vec::new())
    }

    pub fn text(text: impl Into<String>) -> Self {
        Self::Plain(200, Vec::new(), text.into().into_bytes())
    }

    /// A redirect that keeps method and body.
    pub fn redirect(to: impl Into<String>) -> Self {
        Self::Plain(307, vec![("Location", to.into())], Vec::new())
    }
}

type RequestHandler = dyn Fn(&ReceivedRequest) -> MockReply + Send + Sync;

struct ServerState {
    handler: Box<RequestHandler>,
    tls: Option<Arc<rustls::ServerConfig>>,
    /// Accepts, and says nothing: not even TLS's greeting.
    is_silent: bool,
    requests: Mutex<Vec<ReceivedRequest>>,
    connections: AtomicU32,
    open_connections: AtomicU32,
    ended: AtomicBool,
}

/// A running server.
pub struct MockHttpServer {
    address: SocketAddr,
    shared: Arc<ServerState>,
}

impl MockHttpServer {
    /// A server that answers like this.
    pub fn start(answers: impl Fn(&ReceivedRequest) -> MockReply + Send + Sync + 'static) -> Self {
        Self::launch(Box::new(answers), None, false)
    }

    /// The same over TLS, with the certificate and the key of these files.
    pub fn start_tls(
        certificate: &Path,
        key: &Path,
        answers: impl Fn(&ReceivedRequest) -> MockReply + Send + Sync + 'static,
    ) -> Self {
        let certificates = CertificateDer::pem_file_iter(certificate).expect("a certificate");
        let certificates: Vec<_> = certificates
            .map(|found| found.expect("a certificate"))
            .collect();
        let key = PrivateKeyDer::from_pem_file(key).expect("a key");
        let provider = hourhand_core::tls::provider();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(certificates, key)
            .expect("a key of this certificate");
        Self::launch(Box::new(answers), Some(Arc::new(config)), false)
    }

    /// A server that takes connections and never says anything.
    pub fn silent() -> Self {
        Self::launch(Box::new(|_| MockReply::Close), None, true)
    }

    fn launch(
        answers: Box<RequestHandler>,
        tls: Option<Arc<rustls::ServerConfig>>,
        deaf: bool,
    ) -> Self {
        Self::launch_at("127.0.0.1:0", answers, tls, deaf)
    }

    /// A server at this address, as when it comes back after an outage.
    pub fn start_at(
        address: &str,
        answers: impl Fn(&ReceivedRequest) -> MockReply + Send + Sync + 'static,
    ) -> Self {
        Self::launch_at(address, Box::new(answers), None, false)
    }

    fn launch_at(
        address: &str,
        answers: Box<RequestHandler>,
        tls: Option<Arc<rustls::ServerConfig>>,
        deaf: bool,
    ) -> Self {
        let listener = TcpListener::bind(address).expect("a free port");
        let address = listener.local_addr().expect("its address");
        let shared = Arc::new(ServerState {
            handler: answers,
            tls,
            is_silent: deaf,
            requests: Mutex::default(),
            connections: AtomicU32::new(0),
            open_connections: AtomicU32::new(0),
            ended: AtomicBool::new(false),
        });
        let serving = Arc::clone(&shared);
        thread::spawn(move || {
            for stream in listener.incoming() {
                if serving.ended.load(SeqCst) {
                    return;
                }
                let (Ok(stream), shared) = (stream, Arc::clone(&serving)) else {
                    continue;
                };
                shared.connections.fetch_add(1, SeqCst);
                shared.open_connections.fetch_add(1, SeqCst);
                thread::spawn(move || {
                    // A client that has gone is no failure of the server.
                    let _ = serve(&stream, &shared);
                    let _ = stream.shutdown(Shutdown::Both);
                    shared.open_connections.fetch_sub(1, SeqCst);
                });
            }
        });
        Self { address, shared }
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// `http://127.0.0.1:PORT` and this path.
    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port())
    }

    /// What it was asked, in order.
    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.shared
            .requests
            .lock()
            .expect("no thread has panicked")
            .clone()
    }

    /// Connections that it has taken so far.
    pub fn connections(&self) -> u32 {
        self.shared.connections.load(SeqCst)
    }

    /// Waits until it has been asked so often.
    pub fn wait_for_requests(&self, count: usize) {
        self.wait("requests", |shared| {
            shared
                .requests
                .lock()
                .expect("no thread has panicked")
                .len()
                >= count
        });
    }

    /// Waits until nobody holds a connection to it.
    pub fn wait_until_disconnected(&self) {
        self.wait("the end of all connections", |shared| {
            shared.open_connections.load(SeqCst) == 0
        });
    }

    #[track_caller]
    fn wait(&self, what: &str, done: impl Fn(&ServerState) -> bool) {
        crate::waiting::eventually(what, Duration::from_secs(60), || {
            done(&self.shared).then_some(())
        });
    }
}

impl Drop for MockHttpServer {
    fn drop(&mut self) {
        self.shared.ended.store(true, SeqCst);
        let _ = TcpStream::connect(self.address);
    }
}

trait ByteStream: Read + Write {}
impl<T: Read + Write> ByteStream for T {}

fn serve(stream: &TcpStream, shared: &ServerState) -> std::io::Result<()> {
    let mut plain = stream;
    if shared.is_silent {
        return discard_until_closed(&mut plain);
    }
    let mut wire: Box<dyn ByteStream + '_> = match &shared.tls {
        Some(config) => {
            let tls =
                rustls::ServerConnection::new(Arc::clone(config)).map_err(std::io::Error::other)?;
            Box::new(rustls::StreamOwned::new(tls, plain))
        }
        None => Box::new(plain),
    };
    let Some(seen) = read_request(&mut wire)? else {
        return Ok(());
    };
    let reply = (shared.handler)(&seen);
    shared
        .requests
        .lock()
        .expect("no thread has panicked")
        .push(seen);
    match reply {
        MockReply::Plain(status, headers, body) => {
            let mut head = format!(
                "HTTP/1.1 {status} Said\r\nContent-Length: {}\r\n",
                body.len()
            );
            for (name, value) in headers {
                head.push_str(&format!("{name}: {value}\r\n"));
            }
            wire.write_all(format!("{head}Connection: close\r\n\r\n").as_bytes())?;
            wire.write_all(&body)?;
            wire.flush()
        }
        MockReply::Raw(bytes) => {
            wire.write_all(&bytes)?;
            wire.flush()
        }
        MockReply::Stall(bytes) => {
            wire.write_all(&bytes)?;
            wire.flush()?;
            discard_until_closed(&mut wire)
        }
        MockReply::Endless(bytes) => {
            wire.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
            loop {
                wire.write_all(&bytes)?;
            }
        }
        MockReply::Close => Ok(()),
    }
}

fn discard_until_closed(wire: &mut dyn Read) -> std::io::Result<()> {
    let mut sink = [0; 4096];
    while wire.read(&mut sink)? > 0 {}
    Ok(())
}

/// `None` when the client has left without asking anything.
pub fn read_request(wire: &mut dyn Read) -> std::io::Result<Option<ReceivedRequest>> {
    let mut reader = BufReader::new(wire);
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace().map(str::to_owned);
    let (method, target) = (
        words.next().unwrap_or_default(),
        words.next().unwrap_or_default(),
    );
    let mut seen = ReceivedRequest {
        method,
        target,
        headers: Vec::new(),
        body: Vec::new(),
    };
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(':') else {
            break;
        };
        seen.headers
            .push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    if let Some(length) = seen.header("content-length") {
        let length = length.parse().map_err(std::io::Error::other)?;
        reader.take(length).read_to_end(&mut seen.body)?;
    } else if seen.header("transfer-encoding").is_some() {
        loop {
            let mut size = String::new();
            reader.read_line(&mut size)?;
            let size = u64::from_str_radix(size.trim(), 16).map_err(std::io::Error::other)?;
            let mut piece = vec![0; size as usize + 2];
            reader.read_exact(&mut piece)?;
            if size == 0 {
                break;
            }
            seen.body.extend_from_slice(&piece[..size as usize]);
        }
    }
    Ok(Some(seen))
}
