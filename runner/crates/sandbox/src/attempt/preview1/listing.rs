//! Lists a directory as it was when the program began to read it.
//!
//! The library reads the directory again at each call and skips as many entries as it has returned. A program that
//! deletes the files that it finds would see only every second one.

use std::fs::{self, File, FileType};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirEntryExt, FileTypeExt, MetadataExt};
use std::sync::Arc;

use wasmtime::{Caller, Trap};
use wasmtime_wasi::WasiView;
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::p1::{WasiP1Ctx, wasi_snapshot_preview1 as wasi};
use wiggle::GuestMemory;

use super::memory_of;
use crate::attempt::guest::GuestState;

// Error codes of preview 1.
const SUCCESS: i32 = 0;
const BAD_DESCRIPTOR: i32 = 8;
const IO: i32 = 29;

/// The entries of a directory, in the format of preview 1.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    bytes: Vec<u8>,
    /// Where each entry begins.
    starts: Vec<usize>,
}

impl Listing {
    fn of(dir: &File) -> io::Result<Self> {
        let own = dir.metadata()?;
        let mut listing = Self::default();
        listing.push(own.dev(), own.ino(), Some(own.file_type()), b".");
        listing.push(own.dev(), own.ino(), Some(own.file_type()), b"..");
        for entry in fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))? {
            let entry = entry?;
            listing.push(
                own.dev(),
                entry.ino(),
                entry.file_type().ok(),
                entry.file_name().as_bytes(),
            );
        }
        Ok(listing)
    }

    fn push(&mut self, device: u64, inode: u64, kind: Option<FileType>, name: &[u8]) {
        self.starts.push(self.bytes.len());
        // The same inode number that wasmtime-wasi returns for `stat`.
        let mut number = DefaultHasher::new();
        (device, inode).hash(&mut number);
        self.bytes.extend((self.starts.len() as u64).to_le_bytes());
        self.bytes.extend(number.finish().to_le_bytes());
        self.bytes.extend((name.len() as u32).to_le_bytes());
        self.bytes.extend([kind.map_or(0, code_of), 0, 0, 0]);
        self.bytes.extend(name);
    }

    /// The entries after the first `count`.
    fn after(&self, count: u64) -> &[u8] {
        let start = usize::try_from(count)
            .ok()
            .and_then(|count| self.starts.get(count));
        start.map_or(&[], |start| &self.bytes[*start..])
    }

    /// The memory of the host that it uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.capacity() + self.starts.capacity() * size_of::<usize>()
    }
}

fn code_of(kind: FileType) -> u8 {
    match kind {
        kind if kind.is_block_device() => 1,
        kind if kind.is_char_device() => 2,
        kind if kind.is_dir() => 3,
        kind if kind.is_file() => 4,
        kind if kind.is_symlink() => 7,
        _ => 0,
    }
}

pub(super) async fn read(
    mut caller: Caller<'_, GuestState>,
    (fd, at, length, cookie, used_at): (i32, u32, u32, u64, u32),
) -> wasmtime::Result<i32> {
    let memory = memory_of(&mut caller)?;
    let (bytes, state) = memory.data_and_store_mut(&mut caller);
    if cookie == 0 || !state.listings.contains_key(&fd) {
        let Some(threads) = state
            .opened
            .as_ref()
            .map(|opened| Arc::clone(opened.threads()))
        else {
            return Ok(BAD_DESCRIPTOR);
        };
        let dir = match dir_of(&mut state.wasi, fd).await? {
            Ok(dir) => dir,
            Err(code) => return Ok(code),
        };
        let Some(Ok(listing)) = threads.call(move || Listing::of(&dir)).await else {
            return Ok(IO);
        };
        state.listings.insert(fd, listing);
        state.usage.count_soon();
    }
    let rest = state
        .listings
        .get(&fd)
        .map(|listing| listing.after(cookie))
        .unwrap_or_default();
    let used = rest.len().min(length as usize);
    let place = bytes
        .get_mut(at as usize..)
        .and_then(|from| from.get_mut(..used));
    place
        .ok_or(Trap::MemoryOutOfBounds)?
        .copy_from_slice(&rest[..used]);
    let place = bytes
        .get_mut(used_at as usize..)
        .and_then(|from| from.first_chunk_mut());
    *place.ok_or(Trap::MemoryOutOfBounds)? = (used as u32).to_le_bytes();
    if used < length as usize {
        // The program has read all entries. If it reads again, the directory is listed again.
        state.listings.remove(&fd);
    }
    Ok(SUCCESS)
}

/// The directory behind a descriptor, or an error code. wasmtime-wasi doesn't expose it, so this opens `.` in the
/// directory and finds the new handle in the resource table.
async fn dir_of(to: &mut WasiP1Ctx, fd: i32) -> wasmtime::Result<Result<Arc<File>, i32>> {
    const MUST_BE_A_DIRECTORY: i32 = 2;
    const READ: i64 = 1 << 1 | 1 << 14;
    const ANSWER: usize = 4;
    let known: Vec<usize> = dirs(to).map(|dir| Arc::as_ptr(&dir).addr()).collect();
    let mut place = *b".\0\0\0\0\0\0\0";
    let mut memory = GuestMemory::Unshared(&mut place);
    super::allow_copies(to);
    let code = wasi::path_open(
        to,
        &mut memory,
        fd,
        0,
        0,
        1,
        MUST_BE_A_DIRECTORY,
        READ,
        0,
        0,
        ANSWER as i32,
    )
    .await?;
    if code != SUCCESS {
        return Ok(Err(code));
    }
    let opened = dirs(to).find(|dir| !known.contains(&Arc::as_ptr(dir).addr()));
    let number = i32::from_le_bytes([
        place[ANSWER],
        place[ANSWER + 1],
        place[ANSWER + 2],
        place[ANSWER + 3],
    ]);
    wasi::fd_close(to, &mut GuestMemory::Unshared(&mut place), number).await?;
    Ok(opened.ok_or(BAD_DESCRIPTOR))
}

fn dirs(to: &mut WasiP1Ctx) -> impl Iterator<Item = Arc<File>> {
    to.ctx()
        .table
        .iter_mut()
        .filter_map(|object| match object.downcast_ref::<Descriptor>()? {
            Descriptor::Dir(dir) => Some(Arc::clone(&dir.dir)),
            Descriptor::File(_) => None,
        })
}
