//! A small HTTP server on a free loopback port. It records each request, and sends the reply that the test chooses, even a broken one.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// A request that the server has received.
#[derive(Debug, Clone)]
pub struct ReceivedRequest {
    pub method: String,
    /// The path with the query.
    pub target: String,
    /// Names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl ReceivedRequest {
    /// The first header with this name.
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
    /// Sends these bytes, and closes the connection.
    Raw(Vec<u8>),
    /// Sends these bytes, and stays silent until the client disconnects.
    Stall(Vec<u8>),
    /// Sends a head, and repeats these bytes until the client disconnects.
    Endless(Vec<u8>),
    /// Closes the connection without a reply.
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
    /// Accepts connections but sends nothing, not even a TLS handshake.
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
    /// Starts a server whose replies come from `handler`.
    pub fn start(handler: impl Fn(&ReceivedRequest) -> MockReply + Send + Sync + 'static) -> Self {
        Self::launch(Box::new(handler), None, false)
    }

    /// Like [`start`](Self::start), over TLS with this certificate and key.
    pub fn start_tls(
        certificate: &Path,
        key: &Path,
        handler: impl Fn(&ReceivedRequest) -> MockReply + Send + Sync + 'static,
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
        Self::launch(Box::new(handler), Some(Arc::new(config)), false)
    }

    /// Starts a server that accepts connections and never sends anything.
    pub fn silent() -> Self {
        Self::launch(Box::new(|_| MockReply::Close), None, true)
    }

    fn launch(
        handler: Box<RequestHandler>,
        tls: Option<Arc<rustls::ServerConfig>>,
        is_silent: bool,
    ) -> Self {
        Self::launch_at("127.0.0.1:0", handler, tls, is_silent)
    }

    /// A server at this address, as when it comes back after an outage.
    pub fn start_at(
        address: &str,
        handler: impl Fn(&ReceivedRequest) -> MockReply + Send + Sync + 'static,
    ) -> Self {
        Self::launch_at(address, Box::new(handler), None, false)
    }

    fn launch_at(
        address: &str,
        handler: Box<RequestHandler>,
        tls: Option<Arc<rustls::ServerConfig>>,
        is_silent: bool,
    ) -> Self {
        let listener = TcpListener::bind(address).expect("a free port");
        let address = listener.local_addr().expect("its address");
        let shared = Arc::new(ServerState {
            handler,
            tls,
            is_silent,
            requests: Mutex::default(),
            connections: AtomicU32::new(0),
            open_connections: AtomicU32::new(0),
            ended: AtomicBool::new(false),
        });

        let serving = Arc::clone(&shared);
        thread::spawn(move || accept(&listener, &serving));
        Self { address, shared }
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// `http://127.0.0.1:PORT` and this path.
    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port())
    }

    /// The requests so far, in order.
    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.shared
            .requests
            .lock()
            .expect("no thread has panicked")
            .clone()
    }

    /// The number of connections accepted so far.
    pub fn connections(&self) -> u32 {
        self.shared.connections.load(SeqCst)
    }

    /// Waits for a total of `count` requests.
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

    /// Waits until all clients have disconnected.
    pub fn wait_until_disconnected(&self) {
        self.wait("the end of all connections", |shared| {
            shared.open_connections.load(SeqCst) == 0
        });
    }

    #[track_caller]
    fn wait(&self, what: &str, done: impl Fn(&ServerState) -> bool) {
        crate::waiting::eventually(what, || done(&self.shared).then_some(()));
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

fn accept(listener: &TcpListener, shared: &Arc<ServerState>) {
    for stream in listener.incoming() {
        if shared.ended.load(SeqCst) {
            return;
        }
        let Ok(stream) = stream else { continue };

        shared.connections.fetch_add(1, SeqCst);
        shared.open_connections.fetch_add(1, SeqCst);

        let shared = Arc::clone(shared);
        thread::spawn(move || {
            // Clients may disconnect at any time, so errors are ignored.
            let _ = serve(&stream, &shared);
            let _ = stream.shutdown(Shutdown::Both);
            shared.open_connections.fetch_sub(1, SeqCst);
        });
    }
}

fn serve(stream: &TcpStream, shared: &ServerState) -> std::io::Result<()> {
    let mut plain = stream;
    if shared.is_silent {
        return discard_until_closed(&mut plain);
    }

    let mut connection: Box<dyn ByteStream + '_> = match &shared.tls {
        Some(config) => {
            let tls =
                rustls::ServerConnection::new(Arc::clone(config)).map_err(std::io::Error::other)?;
            Box::new(rustls::StreamOwned::new(tls, plain))
        }
        None => Box::new(plain),
    };

    let Some(request) = read_request(&mut connection)? else {
        return Ok(());
    };
    let reply = (shared.handler)(&request);
    shared
        .requests
        .lock()
        .expect("no thread has panicked")
        .push(request);

    write_reply(&mut connection, reply)
}

fn write_reply(connection: &mut dyn ByteStream, reply: MockReply) -> std::io::Result<()> {
    match reply {
        MockReply::Plain(status, headers, body) => {
            let mut head = format!(
                "HTTP/1.1 {status} Said\r\nContent-Length: {}\r\n",
                body.len()
            );
            for (name, value) in headers {
                head.push_str(&format!("{name}: {value}\r\n"));
            }

            connection.write_all(format!("{head}Connection: close\r\n\r\n").as_bytes())?;
            connection.write_all(&body)?;
            connection.flush()
        }
        MockReply::Raw(bytes) => {
            connection.write_all(&bytes)?;
            connection.flush()
        }
        MockReply::Stall(bytes) => {
            connection.write_all(&bytes)?;
            connection.flush()?;
            discard_until_closed(connection)
        }
        MockReply::Endless(bytes) => {
            connection.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
            loop {
                connection.write_all(&bytes)?;
            }
        }
        MockReply::Close => Ok(()),
    }
}

fn discard_until_closed(connection: &mut dyn Read) -> std::io::Result<()> {
    let mut sink = [0; 4096];
    while connection.read(&mut sink)? > 0 {}
    Ok(())
}

/// Reads one request. Returns `None` if the client disconnects without sending one.
pub fn read_request(connection: &mut dyn Read) -> std::io::Result<Option<ReceivedRequest>> {
    let mut reader = BufReader::new(connection);
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Ok(None);
    }

    let mut words = line.split_whitespace().map(str::to_owned);
    let method = words.next().unwrap_or_default();
    let target = words.next().unwrap_or_default();
    let mut request = ReceivedRequest {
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
        request
            .headers
            .push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }

    if let Some(length) = request.header("content-length") {
        let length = length.parse().map_err(std::io::Error::other)?;
        reader.take(length).read_to_end(&mut request.body)?;
    } else if request.header("transfer-encoding").is_some() {
        request.body = read_chunked_body(&mut reader)?;
    }

    Ok(Some(request))
}

fn read_chunked_body(reader: &mut impl BufRead) -> std::io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let size = usize::from_str_radix(line.trim(), 16).map_err(std::io::Error::other)?;

        // Each chunk is followed by CRLF.
        let mut chunk = vec![0; size + 2];
        reader.read_exact(&mut chunk)?;
        if size == 0 {
            return Ok(body);
        }
        body.extend_from_slice(&chunk[..size]);
    }
}
