//! Plain WASI programs (preview 1): what they may import, and how they start.
//!
//! They run unchanged. An adapter to WASI 0.2 would keep its state in the program's memory, which the allocators of Go
//! and old C libraries would overwrite.

use wasmtime::{Caller, Engine, Error, Extern, InstancePre, Linker, Memory, Module, Store, Trap};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p1::wasi_snapshot_preview1::WasiSnapshotPreview1;
use wasmtime_wasi::p1::{self, WasiP1Ctx, wasi_snapshot_preview1 as wasi};
use wiggle::GuestMemory;

use super::checkpoint::interrupt_at_deadline;
use super::guest::GuestInstanceData;
use super::random::{self, RandomGeneratorKind};
use crate::ModuleLoadError;

mod listing;
mod transfer;

pub(crate) use listing::DirectoryListing;
use transfer::{FileIoArguments, FileIoOperation};

pub(crate) const WASI: &str = "wasi_snapshot_preview1";
const START: &str = "_start";
/// The most that one call of wasmtime-wasi may copy, in bytes. A longer iovec list gets an error code.
const COPY_BYTES_MAX: usize = 4 << 20;
/// The error code of a call that succeeds.
const SUCCESS: i32 = 0;
/// The error code of all calls to sockets.
const ERRNO_NOTSOCK: i32 = 57;
/// The error code for a descriptor that is not open.
const ERRNO_BADF: i32 = 8;

pub(crate) type LinkedWasiProgram = InstancePre<GuestInstanceData>;

/// A linker with all that programs may import.
pub(crate) fn program_linker(engine: &Engine) -> wasmtime::Result<Linker<GuestInstanceData>> {
    wasi_linker(engine, RandomGeneratorKind::Program)
}

/// A linker with WASI preview 1.
pub(super) fn wasi_linker(
    engine: &Engine,
    generator: RandomGeneratorKind,
) -> wasmtime::Result<Linker<GuestInstanceData>> {
    let mut linker = Linker::new(engine);
    p1::add_to_linker_async(&mut linker, |state: &mut GuestInstanceData| &mut state.wasi)?;

    linker.allow_shadowing(true);
    random::link_preview1(&mut linker, generator)?;
    // The wasmtime-wasi version refuses codes above 125. This one keeps the low 8 bits of a code, as Unix does.
    linker.func_wrap(WASI, "proc_exit", |code: u32| -> wasmtime::Result<()> {
        Err(I32Exit(i32::from(code as u8)).into())
    })?;
    linker.func_wrap_async(
        WASI,
        "fd_readdir",
        |caller, (fd, buffer, length, cookie, used_address)| {
            Box::new(listing::fd_readdir(
                caller,
                fd,
                buffer,
                length,
                cookie,
                used_address,
            ))
        },
    )?;
    linker.func_wrap_async(WASI, "poll_oneoff", |caller, arguments| {
        Box::new(poll_until_deadline(caller, arguments))
    })?;
    override_transfers(&mut linker)?;
    override_sockets(&mut linker)?;
    linker.allow_shadowing(false);

    Ok(linker)
}

/// `poll_oneoff`, with which a program sleeps. It traps at the deadline, so that the timeout has a call stack.
async fn poll_until_deadline(
    mut caller: Caller<'_, GuestInstanceData>,
    (subscriptions, events, count, result_address): (i32, i32, i32, i32),
) -> wasmtime::Result<i32> {
    let memory = exported_memory(&mut caller)?;
    let (bytes, state) = memory.data_and_store_mut(&mut caller);
    let memory = &mut GuestMemory::Unshared(bytes);

    let context: &mut WasiP1Ctx = &mut state.wasi;
    refill_hostcall_fuel(context);
    let poll = wasi::poll_oneoff(
        context,
        memory,
        subscriptions,
        events,
        count,
        result_address,
    );
    interrupt_at_deadline(&state.activity.clock, poll).await
}

/// Replaces the functions that read and write files with ones that copy in pieces.
fn override_transfers(linker: &mut Linker<GuestInstanceData>) -> wasmtime::Result<()> {
    for (name, operation) in [
        ("fd_read", FileIoOperation::Read),
        ("fd_write", FileIoOperation::Write),
    ] {
        linker.func_wrap_async(
            WASI,
            name,
            move |caller, (fd, iovecs, count, result_address)| {
                let args = FileIoArguments {
                    fd,
                    iovecs,
                    count,
                    result_address,
                };
                Box::new(operation.run(caller, args))
            },
        )?;
    }

    for (name, operation) in [
        ("fd_pread", FileIoOperation::ReadAt as fn(u64) -> _),
        ("fd_pwrite", FileIoOperation::WriteAt),
    ] {
        linker.func_wrap_async(
            WASI,
            name,
            move |caller, (fd, iovecs, count, offset, result_address)| {
                let args = FileIoArguments {
                    fd,
                    iovecs,
                    count,
                    result_address,
                };
                Box::new(operation(offset).run(caller, args))
            },
        )?;
    }
    Ok(())
}

/// Lets all socket functions fail silently. Those of wasmtime-wasi log a line at each call.
fn override_sockets(linker: &mut Linker<GuestInstanceData>) -> wasmtime::Result<()> {
    linker.func_wrap(WASI, "sock_accept", |_: i32, _: i32, _: i32| ERRNO_NOTSOCK)?;
    linker.func_wrap(
        WASI,
        "sock_recv",
        |_: i32, _: i32, _: i32, _: i32, _: i32, _: i32| ERRNO_NOTSOCK,
    )?;
    linker.func_wrap(
        WASI,
        "sock_send",
        |_: i32, _: i32, _: i32, _: i32, _: i32| ERRNO_NOTSOCK,
    )?;
    linker.func_wrap_async(WASI, "sock_shutdown", |caller, (fd, _): (i32, i32)| {
        Box::new(socket_errno(caller, fd))
    })?;
    Ok(())
}

async fn socket_errno(mut caller: Caller<'_, GuestInstanceData>, fd: i32) -> i32 {
    let context: &mut WasiP1Ctx = &mut caller.data_mut().wasi;
    let mut no_memory = GuestMemory::Unshared(&mut []);

    match context.fd_fdstat_get(&mut no_memory, fd.into()).await {
        Ok(_) => ERRNO_NOTSOCK,
        Err(_) => ERRNO_BADF,
    }
}

/// Links a program.
///
/// # Errors
/// [`ModuleLoadError::Refused`] when the program imports more than WASI preview 1, or has no valid `_start`.
pub(crate) fn link(
    linker: &Linker<GuestInstanceData>,
    module: &Module,
) -> Result<LinkedWasiProgram, ModuleLoadError> {
    let start_type = module
        .get_export(START)
        .and_then(|export| export.func().cloned());
    let is_valid = start_type.is_some_and(|ty| ty.params().len() + ty.results().len() == 0);
    if !is_valid {
        return Err(ModuleLoadError::Refused(format!(
            "its {START} has arguments or results; build it for wasm32-wasip1"
        )));
    }

    linker.instantiate_pre(module).map_err(|error| {
        ModuleLoadError::Refused(format!(
            "{error:#}; to programs the sandbox offers WASI preview 1, nothing else"
        ))
    })
}

/// Runs the program to its end. A return counts as exit code 0.
pub(crate) async fn run(
    program: &LinkedWasiProgram,
    store: &mut Store<GuestInstanceData>,
) -> Error {
    let call = async {
        let instance = program.instantiate_async(&mut *store).await?;
        let start = instance.get_typed_func::<(), ()>(&mut *store, START)?;
        start.call_async(&mut *store, ()).await
    };
    match call.await {
        Ok(()) => I32Exit(0).into(),
        Err(error) => error,
    }
}

pub(super) fn exported_memory(
    caller: &mut Caller<'_, GuestInstanceData>,
) -> wasmtime::Result<Memory> {
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    memory.ok_or_else(|| Error::msg("the program exports no memory"))
}

fn read_u32(memory: &[u8], address: u32) -> wasmtime::Result<u32> {
    let rest = memory.get(address as usize..).unwrap_or_default();
    let bytes = rest.first_chunk().ok_or(Trap::MemoryOutOfBounds)?;
    Ok(u32::from_le_bytes(*bytes))
}

fn write_u32(memory: &mut [u8], address: u32, value: u32) -> wasmtime::Result<()> {
    guest_slice(memory, address as usize, size_of::<u32>())?.copy_from_slice(&value.to_le_bytes());
    Ok(())
}

/// A part of the guest's memory. Traps if it is out of bounds.
pub(super) fn guest_slice(
    memory: &mut [u8],
    address: usize,
    length: usize,
) -> Result<&mut [u8], Trap> {
    memory
        .get_mut(address..)
        .and_then(|rest| rest.get_mut(..length))
        .ok_or(Trap::MemoryOutOfBounds)
}

/// Stands in for a guest's memory when the host itself calls wasmtime-wasi, which checks the
/// alignment of host addresses.
#[repr(align(8))]
struct AlignedScratchMemory<const BYTES: usize>([u8; BYTES]);

/// Sets enough host-call fuel for the copies of the next wasmtime-wasi call. The caller has already limited their size.
fn refill_hostcall_fuel(wasi: &mut WasiP1Ctx) {
    wasi.set_hostcall_fuel(COPY_BYTES_MAX);
}
