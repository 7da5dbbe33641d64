//! Reads and writes large buffers in pieces.
//!
//! wasmtime-wasi copies a whole buffer into host memory and keeps the copy until the call ends. A
//! call to an unresponsive file never ends.
//!
//! wasmtime-wasi uses only the first non-empty buffer of a call, so only that one is split. If the
//! test below fails after an upgrade, limit the sum of all buffers instead.

use wasmtime::{Caller, Trap};
use wasmtime_wasi::p1::wasi_snapshot_preview1 as wasi;
use wiggle::GuestMemory;

use super::{COPY_BYTES_MAX, SUCCESS, exported_memory, read_u32, write_u32};
use crate::attempt::guest::GuestInstanceData;

/// The most that one call of wasmtime-wasi copies, in bytes.
const PIECE_BYTES: u32 = 1 << 20;
/// An iovec is a buffer's address followed by its length.
const IOVEC_BYTES: u32 = 8;
const IOVEC_LENGTH_OFFSET: u32 = 4;

/// `fd_read`, `fd_pread`, `fd_write` or `fd_pwrite`, with the file offset if it takes one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileIoOperation {
    Read,
    ReadAt(u64),
    Write,
    WriteAt(u64),
}

/// The arguments of a transfer, except the file offset: the descriptor, the iovec list and its length, and the address
/// that receives the byte count.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileIoArguments {
    pub(super) fd: i32,
    pub(super) iovecs: i32,
    pub(super) count: i32,
    pub(super) result_address: i32,
}

/// An entry of the guest's list of buffers.
struct GuestIovec {
    /// The address of the entry itself.
    address: u32,
    start: u32,
    length: u32,
}

impl GuestIovec {
    /// Overwrites the entry in the guest's memory, so that it covers this part of its buffer.
    fn point_at(&self, memory: &mut [u8], offset: u32, length: u32) -> wasmtime::Result<()> {
        write_u32(memory, self.address, self.start + offset)?;
        write_u32(memory, self.address + IOVEC_LENGTH_OFFSET, length)
    }
}

impl FileIoOperation {
    /// Reads or writes in pieces of at most [`PIECE_BYTES`]. Returns an error code.
    pub(super) async fn run(
        self,
        mut caller: Caller<'_, GuestInstanceData>,
        args: FileIoArguments,
    ) -> wasmtime::Result<i32> {
        let memory = exported_memory(&mut caller)?;
        let (bytes, state) = memory.data_and_store_mut(&mut caller);
        let iovec = match first_buffer(bytes, args)? {
            Some(iovec) if iovec.length > PIECE_BYTES => iovec,
            _ => return self.call_wasmtime_wasi(bytes, state, args).await,
        };

        let piece_args = FileIoArguments {
            iovecs: iovec.address as i32,
            count: 1,
            ..args
        };
        let mut done = 0;
        let mut errno = SUCCESS;
        while errno == SUCCESS && done < iovec.length {
            let piece = PIECE_BYTES.min(iovec.length - done);
            iovec.point_at(bytes, done, piece)?;
            errno = self
                .advanced_by(done)
                .call_wasmtime_wasi(bytes, state, piece_args)
                .await?;
            let moved = if errno == SUCCESS {
                read_u32(bytes, args.result_address as u32)?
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

        // Restore the guest's entry.
        iovec.point_at(bytes, 0, iovec.length)?;
        if done == 0 {
            return Ok(errno);
        }
        write_u32(bytes, args.result_address as u32, done)?;
        Ok(SUCCESS)
    }

    /// The same transfer with its file offset advanced by `done` bytes.
    fn advanced_by(self, done: u32) -> Self {
        match self {
            Self::ReadAt(offset) => Self::ReadAt(offset.saturating_add(done.into())),
            Self::WriteAt(offset) => Self::WriteAt(offset.saturating_add(done.into())),
            other => other,
        }
    }

    async fn call_wasmtime_wasi(
        self,
        bytes: &mut [u8],
        state: &mut GuestInstanceData,
        args: FileIoArguments,
    ) -> wasmtime::Result<i32> {
        let FileIoArguments {
            fd,
            iovecs,
            count,
            result_address,
        } = args;
        let memory = &mut GuestMemory::Unshared(bytes);
        let ctx = &mut *state.wasi;

        super::refill_hostcall_fuel(ctx);
        match self {
            Self::Read => wasi::fd_read(ctx, memory, fd, iovecs, count, result_address).await,
            Self::ReadAt(offset) => {
                let offset = offset.cast_signed();
                wasi::fd_pread(ctx, memory, fd, iovecs, count, offset, result_address).await
            }
            Self::Write => wasi::fd_write(ctx, memory, fd, iovecs, count, result_address).await,
            Self::WriteAt(offset) => {
                let offset = offset.cast_signed();
                wasi::fd_pwrite(ctx, memory, fd, iovecs, count, offset, result_address).await
            }
        }
    }
}

/// The first non-empty buffer, the only one that wasmtime-wasi uses.
fn first_buffer(memory: &[u8], args: FileIoArguments) -> wasmtime::Result<Option<GuestIovec>> {
    let add =
        |address: u32, offset: u32| address.checked_add(offset).ok_or(Trap::MemoryOutOfBounds);
    // wasmtime-wasi refuses a longer list, and the search must not hold the thread.
    let count = (args.count as u32).min(COPY_BYTES_MAX as u32 / IOVEC_BYTES);

    for index in 0..count {
        let address = add(args.iovecs as u32, index * IOVEC_BYTES)?;
        let length = read_u32(memory, add(address, IOVEC_LENGTH_OFFSET)?)?;
        if length > 0 {
            let start = read_u32(memory, address)?;
            return Ok(Some(GuestIovec {
                address,
                start,
                length,
            }));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use wasmtime_wasi::WasiCtxBuilder;

    use super::super::{AlignedScratchMemory, refill_hostcall_fuel};
    use super::*;

    #[tokio::test]
    async fn wasmtime_wasi_writes_only_the_first_non_empty_buffer() {
        const STDOUT: i32 = 1;
        const RESULT_ADDRESS: i32 = 24;

        let AlignedScratchMemory(bytes) = &mut AlignedScratchMemory([0; 32]);
        for (index, length) in (0..).zip([0, 2, 5]) {
            write_u32(bytes, index * IOVEC_BYTES + IOVEC_LENGTH_OFFSET, length).unwrap();
        }

        let mut ctx = WasiCtxBuilder::new().build_p1();
        refill_hostcall_fuel(&mut ctx);
        let mut memory = GuestMemory::Unshared(bytes);
        let errno = wasi::fd_write(&mut ctx, &mut memory, STDOUT, 0, 3, RESULT_ADDRESS).await;

        assert_eq!(errno.unwrap(), SUCCESS);
        assert_eq!(read_u32(bytes, RESULT_ADDRESS as u32).unwrap(), 2);
    }
}
