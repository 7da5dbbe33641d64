//! Random bytes for guests, in any amount that fits their memory.
//!
//! wasmtime-wasi generates all bytes of a call at once, in host memory. These functions generate them in pieces, and pass
//! a checkpoint before each piece. The bytes don't depend on the size of a piece, so journals replay them.

use wasmtime::component::Linker;
use wasmtime::{Caller, Error, Result, StoreContextMut};
use wasmtime_wasi::p2::bindings::random::insecure::Host as _;
use wasmtime_wasi::p2::bindings::random::random::Host as _;
use wasmtime_wasi::random::WasiRandomView;

use super::guest::GuestInstanceData;
use super::{checkpoint, preview1};
use crate::limits::host_usage;

/// The size of a piece, in bytes. A recorded run computes one hash for each byte, a plain program one for 32 bytes.
const PIECE_BYTES: usize = 4 << 10;

// The interface and name of each replaced function. A test in `imports.rs` checks the versions.
pub(super) const SECURE_BYTES: (&str, &str) = ("wasi:random/random@0.2.12", "get-random-bytes");
pub(super) const INSECURE_BYTES: (&str, &str) =
    ("wasi:random/insecure@0.2.12", "get-insecure-random-bytes");

/// The generator of a function. Each has its own sequence in a journal.
#[derive(Debug, Clone, Copy)]
pub(super) enum RandomGeneratorKind {
    Secure,
    Insecure,
    /// For `random_get` of plain programs.
    Program,
}

impl RandomGeneratorKind {
    async fn fill(self, state: &mut GuestInstanceData, buffer: &mut [u8]) -> Result<()> {
        for piece in buffer.chunks_mut(PIECE_BYTES) {
            checkpoint::stop_or_yield(state).await?;

            let length = piece.len() as u64;
            match (self, &mut state.rng) {
                (Self::Secure, _) => {
                    piece.copy_from_slice(&state.random().get_random_bytes(length)?)
                }
                (Self::Insecure, _) => {
                    piece.copy_from_slice(&state.random().get_insecure_random_bytes(length)?);
                }
                (Self::Program, Some(rng)) => rng.fill(piece),
                (Self::Program, None) => getrandom::fill(piece)
                    .map_err(|error| Error::msg(format!("no random numbers: {error}")))?,
            }
        }
        Ok(())
    }
}

/// Replaces the functions of WASI 0.2 that return random bytes. The linker must allow shadowing.
pub(super) fn link(linker: &mut Linker<GuestInstanceData>) -> Result<()> {
    for ((interface, name), generator) in [
        (SECURE_BYTES, RandomGeneratorKind::Secure),
        (INSECURE_BYTES, RandomGeneratorKind::Insecure),
    ] {
        linker
            .instance(interface)?
            .func_wrap_async(name, move |store, (length,)| {
                Box::new(random_bytes(store, generator, length))
            })?;
    }
    Ok(())
}

/// Replaces `random_get` of preview 1. The linker must allow shadowing.
pub(super) fn link_preview1(
    linker: &mut wasmtime::Linker<GuestInstanceData>,
    generator: RandomGeneratorKind,
) -> Result<()> {
    linker.func_wrap_async(
        preview1::WASI,
        "random_get",
        move |caller, (address, length): (u32, u32)| {
            Box::new(random_get(
                caller,
                generator,
                address as usize,
                length as usize,
            ))
        },
    )?;
    Ok(())
}

async fn random_bytes(
    mut store: StoreContextMut<'_, GuestInstanceData>,
    generator: RandomGeneratorKind,
    length: u64,
) -> Result<(Vec<u8>,)> {
    host_usage::reserve_reply_buffer(store.data_mut(), length)?;
    store.data_mut().memory.wait_for_room().await?;
    let mut bytes = vec![0; usize::try_from(length)?];
    generator.fill(store.data_mut(), &mut bytes).await?;
    Ok((bytes,))
}

async fn random_get(
    mut caller: Caller<'_, GuestInstanceData>,
    generator: RandomGeneratorKind,
    address: usize,
    length: usize,
) -> Result<u32> {
    const SUCCESS: u32 = 0;

    let (memory, state) = preview1::exported_memory(&mut caller)?.data_and_store_mut(&mut caller);
    let buffer = preview1::guest_slice(memory, address, length)?;
    generator.fill(state, buffer).await?;
    Ok(SUCCESS)
}
