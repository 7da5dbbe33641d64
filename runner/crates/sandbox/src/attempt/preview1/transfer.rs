//! Reads and writes large buffers in pieces.
//!
//! wasmtime-wasi copies a whole buffer into host memory and keeps the copy until the call ends. A call to an unresponsive file never ends.

use wasmtime::{Caller, Trap};
use wasmtime_wasi::p1::wasi_snapshot_preview1 as wasi;
use wiggle::GuestMemory;

use super::{COPY_BYTES_MAX, memory_of};
use crate::attempt::guest::GuestState;

/// The most that one call of the library copies, in bytes.
const PIECE_BYTES: u32 = 1 << 20;
const SUCCESS: i32 = 0;

/// The function of preview 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transfer {
    Read,
    ReadAt(u64),
    Write,
    WriteAt(u64),
}

/// The arguments of a transfer, except the file offset: the descriptor, the iovec list and its length, and the address
/// that receives the byte count.
#[derive(Debug, Clone, Copy)]
pub(super) struct Buffers {
    pub(super) fd: i32,
    pub(super) list: i32,
    pub(super) count: i32,
    pub(super) done_at: i32,
}

impl Transfer {
    pub(super) async fn run(
        self,
        mut caller: Caller<'_, GuestState>,
        buffers: Buffers,
    ) -> wasmtime::Result<i32> {
        let memory = memory_of(&mut caller)?;
        let (bytes, state) = memory.data_and_store_mut(&mut caller);
        let Some((entry, start, length)) =
            first_buffer(bytes, buffers)?.filter(|(.., length)| *length > PIECE_BYTES)
        else {
            return self.call(bytes, state, buffers).await;
        };
        let one = Buffers {
            list: entry as i32,
            count: 1,
            ..buffers
        };
        let mut done = 0;
        let mut code = SUCCESS;
        while code == SUCCESS && done < length {
            let piece = PIECE_BYTES.min(length - done);
            put(bytes, entry, start + done)?;
            put(bytes, entry + 4, piece)?;
            code = self.further(done).call(bytes, state, one).await?;
            let moved = if code == SUCCESS {
                get(bytes, buffers.done_at as u32)?
            } else {
                0
            };
            done += moved;
            // A read may be short, so it ends after one piece.
            if moved < piece || matches!(self, Self::Read | Self::ReadAt(_)) {
                break;
            }
            // Writes to the log never block. Without this yield, other jobs and a stop signal would never get the thread.
            tokio::task::yield_now().await;
        }
        put(bytes, entry, start)?;
        put(bytes, entry + 4, length)?;
        if done == 0 {
            return Ok(code);
        }
        put(bytes, buffers.done_at as u32, done)?;
        Ok(SUCCESS)
    }

    /// The same transfer with its file offset advanced by `done` bytes.
    fn further(self, done: u32) -> Self {
        match self {
            Self::ReadAt(offset) => Self::ReadAt(offset.saturating_add(done.into())),
            Self::WriteAt(offset) => Self::WriteAt(offset.saturating_add(done.into())),
            other => other,
        }
    }

    async fn call(
        self,
        bytes: &mut [u8],
        state: &mut GuestState,
        buffers: Buffers,
    ) -> wasmtime::Result<i32> {
        let Buffers {
            fd,
            list,
            count,
            done_at,
        } = buffers;
        let (memory, to) = (&mut GuestMemory::Unshared(bytes), &mut state.wasi);
        super::allow_copies(to);
        match self {
            Self::Read => wasi::fd_read(to, memory, fd, list, count, done_at).await,
            Self::ReadAt(offset) => {
                wasi::fd_pread(to, memory, fd, list, count, offset as i64, done_at).await
            }
            Self::Write => wasi::fd_write(to, memory, fd, list, count, done_at).await,
            Self::WriteAt(offset) => {
                wasi::fd_pwrite(to, memory, fd, list, count, offset as i64, done_at).await
            }
        }
    }
}

/// The first non-empty buffer, the only one that wasmtime-wasi uses. Returns the address of its iovec entry, its start and its length.
fn first_buffer(bytes: &[u8], buffers: Buffers) -> wasmtime::Result<Option<(u32, u32, u32)>> {
    // wasmtime-wasi refuses a longer list, and the search must not hold the thread.
    for index in 0..(buffers.count as u32).min(COPY_BYTES_MAX as u32 / 8) {
        let entry = index
            .checked_mul(8)
            .and_then(|offset| offset.checked_add(buffers.list as u32));
        let entry = entry.ok_or(Trap::MemoryOutOfBounds)?;
        let length = get(bytes, entry.checked_add(4).ok_or(Trap::MemoryOutOfBounds)?)?;
        if length > 0 {
            return Ok(Some((entry, get(bytes, entry)?, length)));
        }
    }
    Ok(None)
}

fn get(bytes: &[u8], at: u32) -> wasmtime::Result<u32> {
    let found = bytes.get(at as usize..).and_then(|rest| rest.first_chunk());
    Ok(u32::from_le_bytes(*found.ok_or(Trap::MemoryOutOfBounds)?))
}

fn put(bytes: &mut [u8], at: u32, value: u32) -> wasmtime::Result<()> {
    let place = bytes
        .get_mut(at as usize..)
        .and_then(|rest| rest.first_chunk_mut());
    *place.ok_or(Trap::MemoryOutOfBounds)? = value.to_le_bytes();
    Ok(())
}
