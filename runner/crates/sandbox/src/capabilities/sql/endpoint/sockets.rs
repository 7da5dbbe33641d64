//! `wasi:sockets/tcp` over buffers. No real socket is opened, and a guest can connect only to [`ENDPOINT_ADDRESS`].

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use wasmtime::component::{Linker, Resource, ResourceType, Val};
use wasmtime::{Result, StoreContextMut};
use wasmtime_wasi::WasiView;
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress};
use wasmtime_wasi::p2::bindings::sockets::tcp::ShutdownType;
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, DynPollable, InputStream, Network, OutputStream, Pollable,
    StreamError, StreamResult,
};

use super::Client;
use crate::attempt::guest::GuestInstanceData;
use crate::attempt::missing_feature::OTHER_ADDRESS;

/// The SDK's `database_url` has this address. It is reserved for documentation, so no real server has it.
const ENDPOINT_ADDRESS: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 5432));
/// The most connections of a guest. Each takes six of its resources.
const CONNECTIONS_MAX: usize = 128;
/// How much a guest can send before it must poll, in bytes. Until then, that memory isn't counted.
const SENT_BYTES_MAX: usize = 16 << 10;

pub(crate) const CREATE_INTERFACE: &str = "wasi:sockets/tcp-create-socket@0.2.12";
pub(crate) const TCP_INTERFACE: &str = "wasi:sockets/tcp@0.2.12";

/// These methods fail with `access-denied`.
const DENIED_METHODS: &str = "start-bind finish-bind start-listen finish-listen accept";
/// These options mean nothing for a buffer. They can't be read, and setting them does nothing.
const OPTIONS: &str = "keep-alive-enabled keep-alive-idle-time keep-alive-interval keep-alive-count hop-limit receive-buffer-size send-buffer-size";

type Store<'a> = StoreContextMut<'a, GuestInstanceData>;
type SocketReply<T> = Result<(Result<T, ErrorCode>,)>;

/// The bytes between a guest's socket and its connection.
#[derive(Default)]
pub(super) struct Pipe {
    sent: BytesMut,
    unread: BytesMut,
    /// The guest sends no more.
    pub(super) is_closed_by_guest: bool,
    /// The guest reads no more either.
    pub(super) is_dropped_by_guest: bool,
    is_closed_by_endpoint: bool,
}

pub(super) type SharedPipe = Arc<Mutex<Pipe>>;

impl Pipe {
    pub(super) fn take_sent(&mut self) -> BytesMut {
        self.sent.split()
    }

    pub(super) fn deliver(&mut self, reply: &[u8], is_last: bool) {
        self.unread.extend_from_slice(reply);
        self.is_closed_by_endpoint = is_last;
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.unread.len()
    }
}

struct Socket {
    family: IpAddressFamily,
    state: SocketState,
}

enum SocketState {
    New,
    Connecting,
    Connected(SharedPipe),
}

/// Replaces wasmtime's TCP sockets. The linker must allow shadowing.
pub(crate) fn link(linker: &mut Linker<GuestInstanceData>) -> Result<()> {
    linker
        .instance(CREATE_INTERFACE)?
        .func_wrap("create-tcp-socket", create)?;

    let mut tcp = linker.instance(TCP_INTERFACE)?;
    let method = |name: &str| format!("[method]tcp-socket.{name}");
    tcp.resource("tcp-socket", ResourceType::host::<Socket>(), drop_socket)?;
    tcp.func_wrap(&method("start-connect"), start_connect)?;
    tcp.func_wrap(&method("finish-connect"), finish_connect)?;
    tcp.func_wrap(&method("subscribe"), subscribe)?;
    tcp.func_wrap(&method("shutdown"), shutdown)?;
    tcp.func_wrap(&method("address-family"), address_family)?;
    tcp.func_wrap(&method("local-address"), address)?;
    tcp.func_wrap(&method("remote-address"), address)?;
    tcp.func_wrap(&method("is-listening"), |_, _: (Resource<Socket>,)| {
        Ok((false,))
    })?;

    let mut always_return = |name: &str, result: Result<(), &'static str>| {
        tcp.func_new(&method(name), move |_, _, _, results| {
            let to_value = |code: &str| Some(Box::new(Val::Enum(code.to_owned())));
            results.fill(Val::Result(result.map(|()| None).map_err(to_value)));
            Ok(())
        })
    };
    for name in DENIED_METHODS.split(' ') {
        always_return(name, Err("access-denied"))?;
    }
    for name in OPTIONS.split(' ') {
        always_return(name, Err("not-supported"))?;
        always_return(&format!("set-{name}"), Ok(()))?;
    }
    always_return("set-listen-backlog-size", Ok(()))
}

fn socket_mut<'a>(store: &'a mut Store<'_>, socket: &Resource<Socket>) -> Result<&'a mut Socket> {
    Ok(store.data_mut().ctx().table.get_mut(socket)?)
}

fn create(mut store: Store<'_>, (family,): (IpAddressFamily,)) -> SocketReply<Resource<Socket>> {
    let state = SocketState::New;
    Ok((Ok(store
        .data_mut()
        .ctx()
        .table
        .push(Socket { family, state })?),))
}

fn start_connect(
    mut store: Store<'_>,
    (socket, _network, address): (Resource<Socket>, Resource<Network>, IpSocketAddress),
) -> SocketReply<()> {
    if SocketAddr::from(address) != ENDPOINT_ADDRESS {
        store.data_mut().capabilities.last_denial = Some(OTHER_ADDRESS.to_owned());
        return Ok((Err(ErrorCode::AccessDenied),));
    }

    let socket = socket_mut(&mut store, &socket)?;
    Ok((match socket.state {
        SocketState::New => {
            socket.state = SocketState::Connecting;
            Ok(())
        }
        SocketState::Connecting | SocketState::Connected(_) => Err(ErrorCode::InvalidState),
    },))
}

fn finish_connect(
    mut store: Store<'_>,
    (socket,): (Resource<Socket>,),
) -> SocketReply<(Resource<DynInputStream>, Resource<DynOutputStream>)> {
    if !matches!(
        socket_mut(&mut store, &socket)?.state,
        SocketState::Connecting
    ) {
        return Ok((Err(ErrorCode::NotInProgress),));
    }

    let guest = store.data_mut();
    let clients = &mut guest
        .capabilities
        .postgres_endpoint
        .get_or_insert_default()
        .clients;
    if clients.len() >= CONNECTIONS_MAX {
        guest.capabilities.last_limit_refusal = Some(format!(
            "a handler's driver may have at most {CONNECTIONS_MAX} connections: use a smaller pool"
        ));
        return Ok((Err(ErrorCode::NewSocketLimit),));
    }

    let pipe = SharedPipe::default();
    clients.push(Client {
        pipe: Arc::clone(&pipe),
        connection: Default::default(),
        held_bytes: 0,
    });

    let table = guest.ctx().table;
    let input: DynInputStream = Box::new(ReplyStream(Arc::clone(&pipe)));
    let output: DynOutputStream = Box::new(RequestStream(Arc::clone(&pipe)));
    table.get_mut(&socket)?.state = SocketState::Connected(pipe);
    Ok((Ok((
        table.push_child(input, &socket)?,
        table.push_child(output, &socket)?,
    )),))
}

fn subscribe(
    mut store: Store<'_>,
    (socket,): (Resource<Socket>,),
) -> Result<(Resource<DynPollable>,)> {
    Ok((wasmtime_wasi::p2::subscribe(
        store.data_mut().ctx().table,
        socket,
    )?,))
}

fn shutdown(
    mut store: Store<'_>,
    (socket, direction): (Resource<Socket>, ShutdownType),
) -> SocketReply<()> {
    let SocketState::Connected(pipe) = &socket_mut(&mut store, &socket)?.state else {
        return Ok((Err(ErrorCode::InvalidState),));
    };

    pipe.lock().is_closed_by_guest |= direction != ShutdownType::Receive;
    Ok((Ok(()),))
}

fn address_family(
    mut store: Store<'_>,
    (socket,): (Resource<Socket>,),
) -> Result<(IpAddressFamily,)> {
    Ok((socket_mut(&mut store, &socket)?.family,))
}

/// Both ends of a connection have the endpoint's address.
fn address(mut store: Store<'_>, (socket,): (Resource<Socket>,)) -> SocketReply<IpSocketAddress> {
    Ok((match socket_mut(&mut store, &socket)?.state {
        SocketState::New => Err(ErrorCode::InvalidState),
        SocketState::Connecting | SocketState::Connected(_) => Ok(ENDPOINT_ADDRESS.into()),
    },))
}

fn drop_socket(mut store: Store<'_>, id: u32) -> Result<()> {
    let socket = store
        .data_mut()
        .ctx()
        .table
        .delete(Resource::<Socket>::new_own(id))?;

    if let SocketState::Connected(pipe) = socket.state {
        let mut pipe = pipe.lock();
        pipe.is_closed_by_guest = true;
        pipe.is_dropped_by_guest = true;
    }
    Ok(())
}

#[async_trait]
impl Pollable for Socket {
    async fn ready(&mut self) {}
}

/// What the guest reads.
struct ReplyStream(SharedPipe);

#[async_trait]
impl Pollable for ReplyStream {
    /// Replies are written before a poll begins, so none can come during it.
    async fn ready(&mut self) {
        let is_ready = {
            let pipe = self.0.lock();
            !pipe.unread.is_empty() || pipe.is_closed_by_endpoint
        };
        if !is_ready {
            std::future::pending().await
        }
    }
}

impl InputStream for ReplyStream {
    fn read(&mut self, bytes_max: usize) -> StreamResult<Bytes> {
        let mut pipe = self.0.lock();
        if pipe.unread.is_empty() && pipe.is_closed_by_endpoint {
            return Err(StreamError::Closed);
        }

        let length = pipe.unread.len().min(bytes_max);
        Ok(pipe.unread.split_to(length).freeze())
    }
}

/// What the guest writes.
struct RequestStream(SharedPipe);

#[async_trait]
impl Pollable for RequestStream {
    /// The buffer is emptied before a poll begins.
    async fn ready(&mut self) {}
}

impl OutputStream for RequestStream {
    fn check_write(&mut self) -> StreamResult<usize> {
        let pipe = self.0.lock();
        if pipe.is_closed_by_guest || pipe.is_closed_by_endpoint {
            return Err(StreamError::Closed);
        }
        Ok(SENT_BYTES_MAX - pipe.sent.len())
    }

    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > self.check_write()? {
            return Err(StreamError::trap("it writes more than check-write allows"));
        }

        self.0.lock().sent.extend_from_slice(&bytes);
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }
}
