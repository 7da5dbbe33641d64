//! A TCP proxy in front of a server: the network at its worst. It delays, slows down, freezes, loses replies, resets and
//! refuses, as it is told at any moment. One proxy is one link.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

/// What one direction of a connection may hold that is under way.
const MAX_CHUNKS_IN_FLIGHT: usize = 64;

/// What becomes of a piece on its way to the server.
pub enum RequestAction {
    Forward,
    /// The server gets it; its reply is lost with the connection.
    LoseReply,
    /// It is held back, with all later ones, as by [`Proxy::hold`].
    Hold,
}

type RequestFilter = Box<dyn FnMut(&[u8]) -> RequestAction + Send>;

/// What the proxy is to do, and did.
#[derive(Default)]
struct ProxyState {
    /// Connections with a lower number pass nothing on, and are not closed either.
    frozen_below: AtomicUsize,
    /// Connections with a lower number pass on requests, and no reply.
    mute_below: AtomicUsize,
    /// Nothing passes to the server, or from it, while this is so; what was held back comes afterwards.
    held: [AtomicBool; 2],
    /// The next reply is dropped, and its connection with it.
    lose_reply: AtomicBool,
    /// What is done before the client can notice.
    on_lost_reply: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// So is each so manieth; 0 for none.
    lose_every: AtomicU64,
    request_filter: Mutex<Option<RequestFilter>>,
    /// The first reply with this text is held back, with all later ones.
    held_reply: Mutex<Option<&'static str>>,
    /// The connection of that reply, and whether the others are let go.
    held_connection: AtomicUsize,
    others_pass: AtomicBool,
    /// The connections whose next reply is lost.
    losing_connections: Mutex<Vec<usize>>,
    replies: AtomicU64,
    lost: AtomicUsize,
    connections: AtomicUsize,
    /// New connections are closed at once.
    refuse: AtomicBool,
    /// The least and the most that each piece takes on its way, in microseconds.
    delay: [AtomicU64; 2],
    /// Bytes a second in each direction; 0 for no bound.
    rate: AtomicU64,
    jitter: AtomicU64,
}

const TO_SERVER: usize = 0;
const FROM_SERVER: usize = 1;

/// A running proxy. It ends with its runtime.
pub struct Proxy {
    port: u16,
    state: Arc<ProxyState>,
    resets: watch::Sender<u64>,
}
impl Proxy {
    /// A proxy in front of a port of the loopback address.
    pub async fn start(server_port: u16) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0))
            .await
            .expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        let (orders, resets) = (Arc::new(ProxyState::default()), watch::Sender::new(0));
        tokio::spawn(accept(
            listener,
            server_port,
            orders.clone(),
            resets.clone(),
        ));
        Self {
            port,
            state: orders,
            resets,
        }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/0", self.port)
    }

    /// From now on nothing passes on what is open now, forever, and nothing is closed; nor on new connections, until
    /// [`thaw_for_new_connections`](Self::thaw_for_new_connections).
    pub fn freeze(&self) {
        self.state.frozen_below.store(usize::MAX, SeqCst);
    }

    /// From now on nothing passes on the connections that are open, and nothing is closed; new ones work.
    pub fn freeze_open(&self) {
        self.state.frozen_below.store(self.connections(), SeqCst);
    }

    /// New connections work again; those that were open never will.
    pub fn thaw_for_new_connections(&self) {
        self.state.frozen_below.store(self.connections(), SeqCst);
    }

    /// Holds back what goes to the server, what comes from it, or both; what was held back comes when it is let go.
    pub fn hold(&self, to_server: bool, from_server: bool) {
        self.state.held[TO_SERVER].store(to_server, SeqCst);
        self.state.held[FROM_SERVER].store(from_server, SeqCst);
    }

    /// From now on no reply passes on the connections that are open; their requests do, and new connections work.
    pub fn freeze_replies(&self) {
        self.state.mute_below.store(self.connections(), SeqCst);
    }

    /// The server gets the next request; its reply is lost with the connection.
    pub fn lose_next_reply(&self) {
        self.state.lose_reply.store(true, SeqCst);
    }

    /// The same, and something is done before the client can notice and send its request again.
    pub fn lose_next_reply_and(&self, then: impl FnOnce() + Send + 'static) {
        *self.state.on_lost_reply.lock().expect("no panic") = Some(Box::new(then));
        self.lose_next_reply();
    }

    /// Loses each so manieth reply with its connection; 0 for none.
    pub fn lose_every(&self, count: u64) {
        self.state.lose_every.store(count, SeqCst);
    }

    /// Decides by its content what becomes of each piece that goes to the server.
    pub fn filter_requests(&self, decide: impl FnMut(&[u8]) -> RequestAction + Send + 'static) {
        *self.state.request_filter.lock().expect("no panic") = Some(Box::new(decide));
    }

    /// Whether what goes to the server is held back.
    pub fn holds(&self) -> bool {
        self.state.held[TO_SERVER].load(SeqCst)
    }

    /// Holds back the first reply that has this text, with all later ones, as [`hold`](Self::hold) does.
    pub fn hold_replies_from(&self, text: &'static str) {
        *self.state.held_reply.lock().expect("no panic") = Some(text);
    }

    /// From now on only the connection of that reply is held back.
    pub fn let_other_connections_pass(&self) {
        self.state.others_pass.store(true, SeqCst);
    }

    /// Whether what comes from the server is held back.
    pub fn holds_replies(&self) -> bool {
        self.state.held[FROM_SERVER].load(SeqCst)
    }

    /// How many replies were lost.
    pub fn lost(&self) -> usize {
        self.state.lost.load(SeqCst)
    }

    /// What each piece takes on its way, in each direction; those of one connection stay in their order.
    pub fn delay(&self, least: Duration, most: Duration) {
        self.state.delay[0].store(least.as_micros() as u64, SeqCst);
        self.state.delay[1].store(most.as_micros() as u64, SeqCst);
    }

    /// At most so many bytes a second in each direction of each connection; 0 for no bound.
    pub fn rate(&self, bytes: u64) {
        self.state.rate.store(bytes, SeqCst);
    }

    /// Resets (RST) all that is open.
    pub fn reset_all(&self) {
        self.resets.send_modify(|resets| *resets += 1);
    }

    /// Whether new connections are closed at once.
    pub fn refuse(&self, refuse: bool) {
        self.state.refuse.store(refuse, SeqCst);
    }

    /// How many connections were made.
    pub fn connections(&self) -> usize {
        self.state.connections.load(SeqCst)
    }
}

impl ProxyState {
    /// When a piece of so many bytes that came now has arrived on the other side.
    fn arrival(&self, size: usize, before: Monotonic) -> Monotonic {
        let [least, most] = [0, 1].map(|end| self.delay[end].load(SeqCst));
        let step = self.jitter.fetch_add(0x9E37_79B9_7F4A_7C15, SeqCst);
        let delay = least + (step ^ (step >> 29)) % (most.saturating_sub(least) + 1);
        let started = before.max(monotonic() + Duration::from_micros(delay));
        match self.rate.load(SeqCst) {
            0 => started,
            rate => started + Duration::from_secs_f64(size as f64 / rate as f64),
        }
    }

    fn inspect_request(&self, request: &[u8], connection: usize) {
        match self
            .request_filter
            .lock()
            .expect("no panic")
            .as_mut()
            .map(|decide| decide(request))
        {
            Some(RequestAction::LoseReply) => self
                .losing_connections
                .lock()
                .expect("no panic")
                .push(connection),
            Some(RequestAction::Hold) => self.held[TO_SERVER].store(true, SeqCst),
            Some(RequestAction::Forward) | None => {}
        }
    }

    fn is_held(&self, direction: usize, connection: usize) -> bool {
        let passes =
            self.others_pass.load(SeqCst) && connection != self.held_connection.load(SeqCst);
        self.held[direction].load(SeqCst) && !passes
    }

    fn inspect_reply(&self, reply: &[u8], connection: usize) {
        let is_in = |text: &mut &str| {
            reply
                .windows(text.len())
                .any(|bytes| bytes == text.as_bytes())
        };
        if self
            .held_reply
            .lock()
            .expect("no panic")
            .take_if(is_in)
            .is_some()
        {
            self.held_connection.store(connection, SeqCst);
            self.held[FROM_SERVER].store(true, SeqCst);
        }
    }

    /// Whether this reply is one that gets lost.
    fn loses_reply(&self, connection: usize) -> bool {
        let every = self.lose_every.load(SeqCst);
        let number = self.replies.fetch_add(1, SeqCst) + 1;
        let lost = self.lose_reply.swap(false, SeqCst)
            || (every > 0 && number.is_multiple_of(every))
            || self
                .losing_connections
                .lock()
                .expect("no panic")
                .contains(&connection);
        if lost {
            self.lost.fetch_add(1, SeqCst);
            if let Some(then) = self.on_lost_reply.lock().expect("no panic").take() {
                then();
            }
        }
        lost
    }
}

async fn accept(
    listener: TcpListener,
    server_port: u16,
    orders: Arc<ProxyState>,
    resets: watch::Sender<u64>,
) {
    while let Ok((client, _)) = listener.accept().await {
        let number = orders.connections.fetch_add(1, SeqCst);
        if orders.refuse.load(SeqCst) {
            continue;
        }
        tokio::spawn(serve_connection(
            client,
            server_port,
            number,
            orders.clone(),
            resets.subscribe(),
        ));
    }
}

/// One connection, until one side ends it, a reply is lost, or it is reset.
async fn serve_connection(
    mut client: TcpStream,
    server_port: u16,
    number: usize,
    orders: Arc<ProxyState>,
    mut resets: watch::Receiver<u64>,
) {
    let Ok(mut server) = TcpStream::connect(("127.0.0.1", server_port)).await else {
        return;
    };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (client_read, client_write) = client.split();
    let (server_read, server_write) = server.split();
    let reset = tokio::select! {
        () = forward(client_read, server_write, number, &orders, TO_SERVER) => false,
        () = forward(server_read, client_write, number, &orders, FROM_SERVER) => false,
        _ = resets.changed() => true,
    };
    if reset {
        // A close that lingers for no time throws away what is under way, and is a reset on the wire.
        let _ = (client.set_zero_linger(), server.set_zero_linger());
    }
}

/// Reads pieces and writes each when it has arrived. Ends with the connection.
async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    number: usize,
    orders: &ProxyState,
    direction: usize,
) {
    let (under_way, mut arriving) = mpsc::channel::<(Monotonic, Vec<u8>)>(MAX_CHUNKS_IN_FLIGHT);
    let read = async {
        let mut buffer = vec![0u8; 64 << 10];
        let mut last = monotonic();
        while let Ok(size) = from.read(&mut buffer).await {
            if direction == FROM_SERVER && size > 0 && orders.loses_reply(number) {
                return;
            }
            if direction == TO_SERVER && size > 0 {
                orders.inspect_request(&buffer[..size], number);
            } else {
                orders.inspect_reply(&buffer[..size], number);
            }
            last = orders.arrival(size, last);
            if size == 0
                || under_way
                    .send((last, buffer[..size].to_vec()))
                    .await
                    .is_err()
            {
                break;
            }
        }
        // What is under way still arrives.
        drop(under_way);
        std::future::pending::<()>().await;
    };
    let write = async {
        while let Some((at, piece)) = arriving.recv().await {
            tokio::time::sleep_until(at.into()).await;
            while orders.is_held(direction, number) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            let mute = direction == FROM_SERVER && number < orders.mute_below.load(SeqCst);
            if mute || number < orders.frozen_below.load(SeqCst) {
                // Keeps both sides open and says nothing, as a host that lost its power would.
                std::future::pending::<()>().await;
            }
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
}
