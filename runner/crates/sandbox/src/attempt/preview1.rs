//! Plain WASI programs (preview 1): what they may import, and how they start.
//!
//! They run unchanged. An adapter to WASI 0.2 would keep its state in the program's memory, which the allocators of Go
//! and old C libraries would overwrite.

use wasmtime::{Caller, Engine, Error, Extern, InstancePre, Linker, Memory, Module, Store};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p1::wasi_snapshot_preview1::WasiSnapshotPreview1;
use wasmtime_wasi::p1::{self, WasiP1Ctx};

use super::guest::GuestState;
use super::random::{self, Generator};
use crate::LoadError;

mod listing;
mod transfer;

pub(crate) use listing::Listing;
use transfer::{Buffers, Transfer};

pub(crate) const WASI: &str = "wasi_snapshot_preview1";
const START: &str = "_start";
/// The most that one call of wasmtime-wasi may copy, in bytes. A longer iovec list gets an error code.
const COPY_BYTES_MAX: usize = 4 << 20;
/// The error code of all calls to sockets.
const NO_SOCKET: i32 = 57;

pub(crate) type Program = InstancePre<GuestState>;

/// A linker with all that programs may import.
pub(crate) fn linker(engine: &Engine) -> wasmtime::Result<Linker<GuestState>> {
    wasi_linker(engine, Generator::Program)
}

/// A linker with WASI preview 1.
pub(super) fn wasi_linker(
    engine: &Engine,
    generator: Generator,
) -> wasmtime::Result<Linker<GuestState>> {
    let mut linker = Linker::new(engine);
    p1::add_to_linker_async(&mut linker, |state: &mut GuestState| &mut state.wasi)?;
    linker.allow_shadowing(true);
    random::link_preview1(&mut linker, generator)?;
    // The wasmtime-wasi version refuses codes above 125. This one keeps the low 8 bits of a code, as Unix does.
    linker.func_wrap(WASI, "proc_exit", |code: u32| -> wasmtime::Result<()> {
        Err(I32Exit(i32::from(code as u8)).into())
    })?;
    linker.func_wrap_async(WASI, "fd_readdir", |caller, arguments| {
        Box::new(listing::read(caller, arguments))
    })?;
    for (name, transfer) in [("fd_read", Transfer::Read), ("fd_write", Transfer::Write)] {
        linker.func_wrap_async(
            WASI,
            name,
            move |caller, (fd, list, count, done_at): (i32, i32, i32, i32)| {
                Box::new(transfer.run(
                    caller,
                    Buffers {
                        fd,
                        list,
                        count,
                        done_at,
                    },
                ))
            },
        )?;
    }
    for (name, transfer) in [
        ("fd_pread", Transfer::ReadAt as fn(u64) -> _),
        ("fd_pwrite", Transfer::WriteAt),
    ] {
        linker.func_wrap_async(
            WASI,
            name,
            move |caller, (fd, list, count, offset, done_at): (i32, i32, i32, u64, i32)| {
                Box::new(transfer(offset).run(
                    caller,
                    Buffers {
                        fd,
                        list,
                        count,
                        done_at,
                    },
                ))
            },
        )?;
    }
    // The wasmtime-wasi versions log a line at each call.
    linker.func_wrap(WASI, "sock_accept", |_: i32, _: i32, _: i32| NO_SOCKET)?;
    linker.func_wrap(
        WASI,
        "sock_recv",
        |_: i32, _: i32, _: i32, _: i32, _: i32, _: i32| NO_SOCKET,
    )?;
    linker.func_wrap(
        WASI,
        "sock_send",
        |_: i32, _: i32, _: i32, _: i32, _: i32| NO_SOCKET,
    )?;
    linker.func_wrap(WASI, "sock_shutdown", |_: i32, _: i32| NO_SOCKET)?;
    linker.allow_shadowing(false);
    Ok(linker)
}

/// Links a program.
///
/// # Errors
/// [`LoadError::Refused`] when the program imports more than WASI preview 1, or has no valid `_start`.
pub(crate) fn link(linker: &Linker<GuestState>, module: &Module) -> Result<Program, LoadError> {
    let starts = module
        .get_export(START)
        .and_then(|export| export.func().cloned());
    if starts.is_none_or(|start| start.params().len() + start.results().len() > 0) {
        return Err(LoadError::Refused(format!(
            "its {START} has arguments or results; build it for wasm32-wasip1"
        )));
    }
    linker.instantiate_pre(module).map_err(|error| {
        LoadError::Refused(format!(
            "{error:#}; to programs the sandbox offers WASI preview 1, nothing else"
        ))
    })
}

/// Runs the program to its end. A return counts as exit code 0.
pub(crate) async fn run(program: &Program, store: &mut Store<GuestState>) -> Error {
    let ended = async {
        let instance = program.instantiate_async(&mut *store).await?;
        let start = instance.get_typed_func::<(), ()>(&mut *store, START)?;
        start.call_async(&mut *store, ()).await
    };
    ended
        .await
        .map_or_else(|error| error, |()| I32Exit(0).into())
}

pub(super) fn memory_of(caller: &mut Caller<'_, GuestState>) -> wasmtime::Result<Memory> {
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    memory.ok_or_else(|| Error::msg("the program exports no memory"))
}

/// Sets enough host-call fuel for the copies of the next wasmtime-wasi call. The caller has already limited their size.
fn allow_copies(to: &mut WasiP1Ctx) {
    to.set_hostcall_fuel(COPY_BYTES_MAX);
}
