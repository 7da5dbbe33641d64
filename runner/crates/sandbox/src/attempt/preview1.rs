//! Plain WASI programs (preview 1): what they may import, and how they start.
//!
//! They run unchanged. An adapter to WASI 0.2 would keep its state in the program's memory, which the allocators of Go
//! and old C libraries would overwrite.

use wasmtime::{Caller, Engine, Error, Extern, InstancePre, Linker, Memory, Module, Store, Trap};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p1::wasi_snapshot_preview1::WasiSnapshotPreview1;
use wasmtime_wasi::p1::{self, WasiP1Ctx};

use super::guest::GuestState;
use crate::LoadError;

mod listing;
mod transfer;

pub(crate) use listing::Listing;
use transfer::{Buffers, Transfer};

pub(crate) const WASI: &str = "wasi_snapshot_preview1";
const START: &str = "_start";
/// The size of one batch of random bytes. Other jobs can use the thread between two batches.
const RANDOM_BYTES_AT_ONCE: usize = 1 << 20;
/// The error code of all calls to sockets.
const NO_SOCKET: i32 = 57;

pub(crate) type Program = InstancePre<GuestState>;

/// A linker with all that programs may import.
pub(crate) fn linker(engine: &Engine) -> wasmtime::Result<Linker<GuestState>> {
    let mut linker = wasi_linker(engine)?;
    linker.allow_shadowing(true);
    // The wasmtime-wasi version generates the bytes in host memory first, and limits their number.
    linker.func_wrap_async(WASI, "random_get", |caller, (at, length): (u32, u32)| {
        Box::new(random_get(caller, at as usize, length as usize))
    })?;
    Ok(linker)
}

/// A linker with WASI preview 1. It uses the random generator of WASI 0.2, so a journal replays on a handler whether or
/// not the handler is wrapped.
pub(crate) fn wasi_linker(engine: &Engine) -> wasmtime::Result<Linker<GuestState>> {
    let mut linker = Linker::new(engine);
    p1::add_to_linker_async(&mut linker, |state: &mut GuestState| &mut state.wasi)?;
    linker.allow_shadowing(true);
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
                Box::new(transfer.run(caller, Buffers { fd, list, count, done_at }))
            },
        )?;
    }
    for (name, transfer) in [("fd_pread", Transfer::ReadAt as fn(u64) -> _), ("fd_pwrite", Transfer::WriteAt)]
    {
        linker.func_wrap_async(
            WASI,
            name,
            move |caller, (fd, list, count, offset, done_at): (i32, i32, i32, u64, i32)| {
                Box::new(transfer(offset).run(caller, Buffers { fd, list, count, done_at }))
            },
        )?;
    }
    // The wasmtime-wasi versions log a line at each call.
    linker.func_wrap(WASI, "sock_accept", |_: i32, _: i32, _: i32| NO_SOCKET)?;
    linker.func_wrap(WASI, "sock_recv", |_: i32, _: i32, _: i32, _: i32, _: i32, _: i32| NO_SOCKET)?;
    linker.func_wrap(WASI, "sock_send", |_: i32, _: i32, _: i32, _: i32, _: i32| NO_SOCKET)?;
    linker.func_wrap(WASI, "sock_shutdown", |_: i32, _: i32| NO_SOCKET)?;
    linker.allow_shadowing(false);
    Ok(linker)
}

/// Links a program.
///
/// # Errors
/// [`LoadError::Refused`] when the program imports more than WASI preview 1, or has no valid `_start`.
pub(crate) fn link(linker: &Linker<GuestState>, module: &Module) -> Result<Program, LoadError> {
    let starts = module.get_export(START).and_then(|export| export.func().cloned());
    if starts.is_none_or(|start| start.params().len() + start.results().len() > 0) {
        return Err(LoadError::Refused(format!(
            "its {START} has arguments or results; build it for wasm32-wasip1"
        )));
    }
    linker.instantiate_pre(module).map_err(|error| {
        LoadError::Refused(format!("{error:#}; to programs the sandbox offers WASI preview 1, nothing else"))
    })
}

/// Runs the program to its end. A return counts as exit code 0.
pub(crate) async fn run(program: &Program, store: &mut Store<GuestState>) -> Error {
    let ended = async {
        let instance = program.instantiate_async(&mut *store).await?;
        let start = instance.get_typed_func::<(), ()>(&mut *store, START)?;
        start.call_async(&mut *store, ()).await
    };
    ended.await.map_or_else(|error| error, |()| I32Exit(0).into())
}

async fn random_get(mut caller: Caller<'_, GuestState>, at: usize, length: usize) -> wasmtime::Result<u32> {
    const SUCCESS: u32 = 0;
    let memory = memory_of(&mut caller)?;
    let end = at.checked_add(length).ok_or(Trap::MemoryOutOfBounds)?;
    for from in (at..end).step_by(RANDOM_BYTES_AT_ONCE) {
        let to = end.min(from + RANDOM_BYTES_AT_ONCE);
        let (memory, state) = memory.data_and_store_mut(&mut caller);
        let place = memory.get_mut(from..to).ok_or(Trap::MemoryOutOfBounds)?;
        match &mut state.rng {
            Some(rng) => rng.fill(place),
            None => {
                getrandom::fill(place).map_err(|error| Error::msg(format!("no random numbers: {error}")))?;
            }
        }
        if to < end {
            tokio::task::yield_now().await;
        }
    }
    // Checked for empty ranges too.
    if end > memory.data_size(&caller) { Err(Trap::MemoryOutOfBounds.into()) } else { Ok(SUCCESS) }
}

fn memory_of(caller: &mut Caller<'_, GuestState>) -> wasmtime::Result<Memory> {
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    memory.ok_or_else(|| Error::msg("the program exports no memory"))
}

/// Sets enough host-call fuel for the copies of the next wasmtime-wasi call. The caller has already limited their size.
fn allow_copies(to: &mut WasiP1Ctx) {
    const BYTES: usize = 4 << 20;
    to.set_hostcall_fuel(BYTES);
}
