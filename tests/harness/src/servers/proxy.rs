//! A TCP proxy that injects network faults into one link. It can delay, throttle and freeze traffic, lose replies, and reset or
//! refuse connections.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

use crate::random::SeededRng;

/// The buffer of one direction of a connection. A chunk is the data of one read.
const MAX_CHUNKS_IN_FLIGHT: usize = 64;

/// How the proxy treats a chunk on its way to the server.
pub enum RequestAction {
    Forward,
    /// Forwards the chunk, but drops the reply and closes the connection.
    LoseReply,
    /// Holds back this chunk and all later ones, like [`Proxy::hold`].
    Hold,
    /// Forwards the chunk, and treats the next one of the same connection as [`Hold`](Self::Hold).
    HoldNext,
}

type RequestFilter = Box<dyn FnMut(&[u8]) -> RequestAction + Send>;

/// The active faults and the counters of a proxy.
#[derive(Default)]
struct ProxyState {
    /// Connections with a lower number forward nothing, but stay open.
    frozen_below: AtomicUsize,
    /// Connections with a lower number forward requests, but no replies.
    mute_below: AtomicUsize,
    /// Whether each direction is held back. Held chunks are delivered later.
    held: [AtomicBool; 2],
    /// The next reply is dropped, and its connection with it.
    lose_reply: AtomicBool,
    /// Runs after a reply is lost, before the client can notice.
    on_lost_reply: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// Every nth reply is lost. 0 turns this off.
    lose_every: AtomicU64,
    request_filter: Mutex<Option<RequestFilter>>,
    /// The connection whose next request is held back, with all later requests.
    hold_next_on: Mutex<Option<usize>>,
    /// The first reply with this text is held back, with all later ones.
    held_reply: Mutex<Option<&'static str>>,
    /// The connection of `held_reply`. With `others_pass`, only this connection is held back.
    held_connection: AtomicUsize,
    others_pass: AtomicBool,
    /// The connections whose next reply is lost.
    losing_connections: Mutex<Vec<usize>>,
    replies: AtomicU64,
    lost: AtomicUsize,
    connections: AtomicUsize,
    /// New connections are closed at once.
    refuse: AtomicBool,
    /// The range of each chunk's latency.
    min_delay_us: AtomicU64,
    max_delay_us: AtomicU64,
    /// Bytes per second in each direction. 0 means unlimited.
    rate: AtomicU64,
    jitter: Mutex<SeededRng>,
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

        let state = Arc::new(ProxyState::default());
        let resets = watch::Sender::new(0);
        tokio::spawn(accept(listener, server_port, state.clone(), resets.clone()));

        Self {
            port,
            state,
            resets,
        }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/0", self.port)
    }

    /// Stops forwarding on the open connections forever, without closing them. New connections are frozen too, until
    /// [`thaw_for_new_connections`](Self::thaw_for_new_connections).
    pub fn freeze(&self) {
        self.state.frozen_below.store(usize::MAX, SeqCst);
    }

    /// Stops forwarding on the open connections, without closing them. New connections work.
    pub fn freeze_open(&self) {
        self.state.frozen_below.store(self.connections(), SeqCst);
    }

    /// New connections work again; those that were open never will.
    pub fn thaw_for_new_connections(&self) {
        self.state.frozen_below.store(self.connections(), SeqCst);
    }

    /// Holds back requests, replies or both. A later call with `false` delivers the held data.
    pub fn hold(&self, to_server: bool, from_server: bool) {
        self.state.held[TO_SERVER].store(to_server, SeqCst);
        self.state.held[FROM_SERVER].store(from_server, SeqCst);
    }

    /// Stops forwarding replies on the open connections. Their requests still arrive, and new connections work.
    pub fn freeze_replies(&self) {
        self.state.mute_below.store(self.connections(), SeqCst);
    }

    /// The server gets the next request; its reply is lost with the connection.
    pub fn lose_next_reply(&self) {
        self.state.lose_reply.store(true, SeqCst);
    }

    /// Like [`lose_next_reply`](Self::lose_next_reply), and runs `then` before the client can retry.
    pub fn lose_next_reply_and(&self, then: impl FnOnce() + Send + 'static) {
        *self.state.on_lost_reply.lock().expect("no panic") = Some(Box::new(then));
        self.lose_next_reply();
    }

    /// Loses every nth reply with its connection. 0 turns this off.
    pub fn lose_every(&self, count: u64) {
        self.state.lose_every.store(count, SeqCst);
    }

    /// Chooses an action for each chunk that goes to the server, by its content.
    pub fn filter_requests(&self, filter: impl FnMut(&[u8]) -> RequestAction + Send + 'static) {
        *self.state.request_filter.lock().expect("no panic") = Some(Box::new(filter));
    }

    /// Whether requests are held back.
    pub fn holds(&self) -> bool {
        self.state.held[TO_SERVER].load(SeqCst)
    }

    /// Holds back the first reply that has this text, with all later ones, as [`hold`](Self::hold) does.
    pub fn hold_replies_from(&self, text: &'static str) {
        *self.state.held_reply.lock().expect("no panic") = Some(text);
    }

    /// Holds back only the connection that matched [`hold_replies_from`](Self::hold_replies_from).
    pub fn let_other_connections_pass(&self) {
        self.state.others_pass.store(true, SeqCst);
    }

    /// Whether replies are held back.
    pub fn holds_replies(&self) -> bool {
        self.state.held[FROM_SERVER].load(SeqCst)
    }

    /// How many replies were lost.
    pub fn lost(&self) -> usize {
        self.state.lost.load(SeqCst)
    }

    /// Adds a random latency to each chunk in each direction. The chunks of a connection keep their order.
    pub fn delay(&self, min: Duration, max: Duration) {
        self.state
            .min_delay_us
            .store(min.as_micros() as u64, SeqCst);
        self.state
            .max_delay_us
            .store(max.as_micros() as u64, SeqCst);
    }

    /// Limits the bytes per second in each direction of each connection. 0 means unlimited.
    pub fn rate(&self, bytes: u64) {
        self.state.rate.store(bytes, SeqCst);
    }

    /// Resets all open connections with RST.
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
    /// When to deliver a chunk of `size` bytes that was just read.
    fn arrival(&self, size: usize, previous_arrival: Monotonic) -> Monotonic {
        let min_us = self.min_delay_us.load(SeqCst);
        let max_us = self.max_delay_us.load(SeqCst).max(min_us);
        let delay = self
            .jitter
            .lock()
            .expect("no panic")
            .in_range(min_us..=max_us);

        let started = previous_arrival.max(monotonic() + Duration::from_micros(delay));
        match self.rate.load(SeqCst) {
            0 => started,
            rate => started + Duration::from_secs_f64(size as f64 / rate as f64),
        }
    }

    fn inspect_request(&self, request: &[u8], connection: usize) {
        let mut hold_next_on = self.hold_next_on.lock().expect("no panic");
        if *hold_next_on == Some(connection) {
            *hold_next_on = None;
            self.held[TO_SERVER].store(true, SeqCst);
            return;
        }

        let mut filter = self.request_filter.lock().expect("no panic");
        let Some(filter) = filter.as_mut() else {
            return;
        };

        match filter(request) {
            RequestAction::LoseReply => self
                .losing_connections
                .lock()
                .expect("no panic")
                .push(connection),
            RequestAction::Hold => self.held[TO_SERVER].store(true, SeqCst),
            RequestAction::HoldNext => *hold_next_on = Some(connection),
            RequestAction::Forward => {}
        }
    }

    fn is_held(&self, direction: usize, connection: usize) -> bool {
        let passes =
            self.others_pass.load(SeqCst) && connection != self.held_connection.load(SeqCst);
        self.held[direction].load(SeqCst) && !passes
    }

    fn inspect_reply(&self, reply: &[u8], connection: usize) {
        let is_in_reply = |text: &mut &str| {
            reply
                .windows(text.len())
                .any(|bytes| bytes == text.as_bytes())
        };
        let matched = self
            .held_reply
            .lock()
            .expect("no panic")
            .take_if(is_in_reply);

        if matched.is_some() {
            self.held_connection.store(connection, SeqCst);
            self.held[FROM_SERVER].store(true, SeqCst);
        }
    }

    /// Counts a reply, and decides whether to lose it.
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
    state: Arc<ProxyState>,
    resets: watch::Sender<u64>,
) {
    while let Ok((client, _)) = listener.accept().await {
        let number = state.connections.fetch_add(1, SeqCst);
        if state.refuse.load(SeqCst) {
            continue;
        }

        tokio::spawn(serve_connection(
            client,
            server_port,
            number,
            state.clone(),
            resets.subscribe(),
        ));
    }
}

/// Forwards one connection until one side closes it, a reply is lost, or it is reset.
async fn serve_connection(
    mut client: TcpStream,
    server_port: u16,
    number: usize,
    state: Arc<ProxyState>,
    mut resets: watch::Receiver<u64>,
) {
    let Ok(mut server) = TcpStream::connect(("127.0.0.1", server_port)).await else {
        return;
    };
    let _ = client.set_nodelay(true);
    let _ = server.set_nodelay(true);

    let (client_read, client_write) = client.split();
    let (server_read, server_write) = server.split();

    let reset = tokio::select! {
        () = forward(client_read, server_write, number, &state, TO_SERVER) => false,
        () = forward(server_read, client_write, number, &state, FROM_SERVER) => false,
        _ = resets.changed() => true,
    };

    if reset {
        // Closing with a linger time of zero discards unsent data, and sends RST.
        let _ = client.set_zero_linger();
        let _ = server.set_zero_linger();
    }
}

/// Forwards one direction of a connection. Each chunk is written at its arrival time.
async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    number: usize,
    state: &ProxyState,
    direction: usize,
) {
    let (in_flight, mut arriving) = mpsc::channel::<(Monotonic, Vec<u8>)>(MAX_CHUNKS_IN_FLIGHT);

    let read = async {
        let mut buffer = vec![0u8; 64 << 10];
        let mut last_arrival = monotonic();
        while let Ok(size) = from.read(&mut buffer).await {
            if direction == FROM_SERVER && size > 0 && state.loses_reply(number) {
                return;
            }
            if direction == TO_SERVER && size > 0 {
                state.inspect_request(&buffer[..size], number);
            } else {
                state.inspect_reply(&buffer[..size], number);
            }

            last_arrival = state.arrival(size, last_arrival);
            if size == 0 {
                break;
            }

            let chunk = buffer[..size].to_vec();
            if in_flight.send((last_arrival, chunk)).await.is_err() {
                break;
            }
        }

        // The writer still delivers the chunks in flight, and then ends the connection.
        drop(in_flight);
        std::future::pending::<()>().await;
    };

    let write = async {
        while let Some((at, chunk)) = arriving.recv().await {
            tokio::time::sleep_until(at.into()).await;
            while state.is_held(direction, number) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }

            let is_muted = direction == FROM_SERVER && number < state.mute_below.load(SeqCst);
            if is_muted || number < state.frozen_below.load(SeqCst) {
                // Both sides stay open and silent, as if a host had lost power.
                std::future::pending::<()>().await;
            }

            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };

    tokio::select! {
        () = read => {}
        () = write => {}
    }
}
