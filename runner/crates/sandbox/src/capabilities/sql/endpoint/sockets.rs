//! `wasi:sockets/tcp` over buffers. No real socket is opened, and a guest can connect only to [`ENDPOINT_ADDRESS`].

use std::collections::VecDeque;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use wasmtime::component::{Lift, Linker, LinkerInstance, Lower, Resource, ResourceType};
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
/// The usual size of a buffer. A guest must poll after it has sent this much, and until then that memory isn't counted.
pub(super) const BUFFER_BYTES: usize = 16 << 10;

pub(crate) const CREATE_INTERFACE: &str = "wasi:sockets/tcp-create-socket@0.2.12";
pub(crate) const TCP_INTERFACE: &str = "wasi:sockets/tcp@0.2.12";

type Store<'a> = StoreContextMut<'a, GuestInstanceData>;
type SocketReply<T> = Result<(Result<T, ErrorCode>,)>;

/// The bytes between a guest's socket and its connection.
#[derive(Default)]
pub(super) struct Pipe {
    sent: BytesMut,
    unread: VecDeque<u8>,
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
        self.unread.extend(reply);
        self.is_closed_by_endpoint = is_last;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.unread.capacity()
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

    tcp.func_wrap(
        &method("start-bind"),
        |_, _: (Resource<Socket>, Resource<Network>, IpSocketAddress)| {
            Ok((Err::<(), _>(ErrorCode::AccessDenied),))
        },
    )?;
    tcp.func_wrap(
        &method("accept"),
        unsupported::<(
            Resource<Socket>,
            Resource<DynInputStream>,
            Resource<DynOutputStream>,
        )>,
    )?;
    for name in ["finish-bind", "start-listen", "finish-listen"] {
        tcp.func_wrap(&method(name), unsupported::<()>)?;
    }
    tcp.func_wrap(&method("set-listen-backlog-size"), ignore::<u64>)?;

    link_option::<bool>(&mut tcp, "keep-alive-enabled")?;
    link_option::<u64>(&mut tcp, "keep-alive-idle-time")?;
    link_option::<u64>(&mut tcp, "keep-alive-interval")?;
    link_option::<u32>(&mut tcp, "keep-alive-count")?;
    link_option::<u8>(&mut tcp, "hop-limit")?;
    link_option::<u64>(&mut tcp, "receive-buffer-size")?;
    link_option::<u64>(&mut tcp, "send-buffer-size")
}

fn method(name: &str) -> String {
    format!("[method]tcp-socket.{name}")
}

/// An option means nothing for a buffer. It can't be read, and setting it does nothing.
fn link_option<T: Lift + Lower + 'static>(
    tcp: &mut LinkerInstance<'_, GuestInstanceData>,
    name: &str,
) -> Result<()> {
    tcp.func_wrap(&method(name), unsupported::<T>)?;
    tcp.func_wrap(&method(&format!("set-{name}")), ignore::<T>)
}

fn unsupported<T>(_: Store<'_>, _: (Resource<Socket>,)) -> SocketReply<T> {
    Ok((Err(ErrorCode::NotSupported),))
}

fn ignore<T>(_: Store<'_>, _: (Resource<Socket>, T)) -> SocketReply<()> {
    Ok((Ok(()),))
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

        let mut bytes = vec![0; pipe.unread.len().min(bytes_max)];
        pipe.unread
            .read_exact(&mut bytes)
            .map_err(|error| StreamError::Trap(error.into()))?;
        if pipe.unread.is_empty() {
            pipe.unread.shrink_to(BUFFER_BYTES);
        }
        Ok(bytes.into())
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
        Ok(BUFFER_BYTES - pipe.sent.len())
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
