//! Lists a directory as it was when the program began to read it.
//!
//! wasmtime-wasi reads the directory again at each call and skips as many entries as it has
//! returned. A program that deletes the files that it finds would see only every second one.
//!
//! This relies on two internals of wasmtime-wasi: it keeps open directories in the resource table,
//! and it hashes inode numbers. If the test below fails after an upgrade, follow its `path_open`
//! and its `MetadataHashValue`.

use std::fs::{self, File, FileType};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirEntryExt, FileTypeExt, MetadataExt};
use std::sync::Arc;

use wasmtime::Caller;
use wasmtime_wasi::WasiView;
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::p1::{WasiP1Ctx, wasi_snapshot_preview1 as wasi};
use wiggle::GuestMemory;

use super::{
    AlignedScratchMemory, ERRNO_BADF, SUCCESS, exported_memory, guest_slice, read_u32, write_u32,
};
use crate::attempt::guest::GuestInstanceData;

/// The error code of preview 1 for a failed read.
const ERRNO_IO: i32 = 29;

/// The entries of a directory, in the format of preview 1.
#[derive(Debug, Default)]
pub(crate) struct DirectoryListing {
    bytes: Vec<u8>,
    /// Where each entry begins.
    starts: Vec<usize>,
}

impl DirectoryListing {
    fn read_from(dir: &File) -> io::Result<Self> {
        let stat = dir.metadata()?;
        let mut listing = Self::default();
        listing.push(stat.dev(), stat.ino(), Some(stat.file_type()), b".");
        listing.push(stat.dev(), stat.ino(), Some(stat.file_type()), b"..");

        for entry in fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))? {
            let entry = entry?;
            listing.push(
                stat.dev(),
                entry.ino(),
                entry.file_type().ok(),
                entry.file_name().as_bytes(),
            );
        }
        Ok(listing)
    }

    /// Appends a `dirent` and its name.
    fn push(&mut self, device: u64, inode: u64, kind: Option<FileType>, name: &[u8]) {
        self.starts.push(self.bytes.len());
        let next_cookie = self.starts.len() as u64;

        // The same inode number that wasmtime-wasi returns for `stat`.
        let mut hasher = DefaultHasher::new();
        (device, inode).hash(&mut hasher);
        let guest_inode = hasher.finish();

        self.bytes.extend(next_cookie.to_le_bytes());
        self.bytes.extend(guest_inode.to_le_bytes());
        self.bytes.extend((name.len() as u32).to_le_bytes());
        self.bytes.extend([kind.map_or(0, file_type_code), 0, 0, 0]);
        self.bytes.extend(name);
    }

    /// The entries after the first `count`.
    fn entries_after(&self, count: u64) -> &[u8] {
        let start = usize::try_from(count)
            .ok()
            .and_then(|count| self.starts.get(count));
        start.map_or(&[], |start| &self.bytes[*start..])
    }

    /// The memory of the host that it uses, in bytes.
    pub(crate) fn host_bytes(&self) -> usize {
        self.bytes.capacity() + self.starts.capacity() * size_of::<usize>()
    }
}

fn file_type_code(kind: FileType) -> u8 {
    match kind {
        kind if kind.is_block_device() => 1,
        kind if kind.is_char_device() => 2,
        kind if kind.is_dir() => 3,
        kind if kind.is_file() => 4,
        kind if kind.is_symlink() => 7,
        _ => 0,
    }
}

/// Fills the guest's buffer with the entries after the first `cookie`, and writes the number of
/// bytes to `used_address`. Returns an error code.
pub(super) async fn fd_readdir(
    mut caller: Caller<'_, GuestInstanceData>,
    fd: i32,
    buffer_address: u32,
    length: u32,
    cookie: u64,
    used_address: u32,
) -> wasmtime::Result<i32> {
    let memory = exported_memory(&mut caller)?;
    let (bytes, state) = memory.data_and_store_mut(&mut caller);

    if cookie == 0 || !state.listings.contains_key(&fd) {
        let Some(open_files) = &state.open_files else {
            return Ok(ERRNO_BADF);
        };
        let threads = Arc::clone(open_files.threads());
        let dir = match find_directory(&mut state.wasi, fd).await? {
            DirectoryOrErrno::Found(dir) => dir,
            DirectoryOrErrno::Failed { errno } => return Ok(errno),
        };
        let Some(Ok(listing)) = threads
            .run_blocking(move || DirectoryListing::read_from(&dir))
            .await
        else {
            return Ok(ERRNO_IO);
        };
        state.listings.insert(fd, listing);
        state.usage.request_recount();
    }

    let rest = state
        .listings
        .get(&fd)
        .map(|listing| listing.entries_after(cookie))
        .unwrap_or_default();
    let used = rest.len().min(length as usize);
    guest_slice(bytes, buffer_address as usize, used)?.copy_from_slice(&rest[..used]);
    write_u32(bytes, used_address, used as u32)?;

    if used < length as usize {
        // The program has read all entries. If it reads again, the directory is listed again.
        state.listings.remove(&fd);
    }
    Ok(SUCCESS)
}

enum DirectoryOrErrno {
    Found(Arc<File>),
    Failed { errno: i32 },
}

/// The directory behind a descriptor, or an error code. wasmtime-wasi doesn't expose it, so this opens `.` in the
/// directory and finds the new handle in the resource table.
async fn find_directory(context: &mut WasiP1Ctx, fd: i32) -> wasmtime::Result<DirectoryOrErrno> {
    const MUST_BE_A_DIRECTORY: i32 = 2;
    const RIGHTS_READ_AND_READDIR: i64 = 1 << 1 | 1 << 14;
    const PATH_ADDRESS: i32 = 0;
    const PATH_LENGTH: i32 = 1;
    const NEW_FD_ADDRESS: u32 = 4;

    let open_before: Vec<usize> = open_directories(context)
        .map(|dir| Arc::as_ptr(&dir).addr())
        .collect();

    let AlignedScratchMemory(scratch) = &mut AlignedScratchMemory(*b".\0\0\0\0\0\0\0");
    super::refill_hostcall_fuel(context);
    let errno = wasi::path_open(
        context,
        &mut GuestMemory::Unshared(scratch),
        fd,
        0, // lookup flags
        PATH_ADDRESS,
        PATH_LENGTH,
        MUST_BE_A_DIRECTORY,
        RIGHTS_READ_AND_READDIR,
        0, // inherited rights
        0, // descriptor flags
        NEW_FD_ADDRESS as i32,
    )
    .await?;
    if errno != SUCCESS {
        return Ok(DirectoryOrErrno::Failed { errno });
    }

    let new_dir =
        open_directories(context).find(|dir| !open_before.contains(&Arc::as_ptr(dir).addr()));
    let new_fd = read_u32(scratch, NEW_FD_ADDRESS)?.cast_signed();
    wasi::fd_close(context, &mut GuestMemory::Unshared(scratch), new_fd).await?;

    Ok(match new_dir {
        Some(dir) => DirectoryOrErrno::Found(dir),
        None => DirectoryOrErrno::Failed { errno: ERRNO_BADF },
    })
}

fn open_directories(context: &mut WasiP1Ctx) -> impl Iterator<Item = Arc<File>> {
    context.ctx().table.iter_mut().filter_map(|object| {
        match object.downcast_ref::<Descriptor>()? {
            Descriptor::Dir(dir) => Some(Arc::clone(&dir.dir)),
            Descriptor::File(_) => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use wasmtime_wasi::{FsPerms, WasiCtxBuilder};

    use super::*;

    #[tokio::test]
    async fn a_listing_has_the_inode_numbers_of_wasmtime_wasi() {
        const PREOPENED_FD: i32 = 3;
        /// Both in a `dirent` and in a `filestat`.
        const INODE: std::ops::Range<usize> = 8..16;

        let temp = tempfile::tempdir().unwrap();
        let mut builder = WasiCtxBuilder::new();
        builder
            .preopened_dir(temp.path(), "/", FsPerms::ReadOnly)
            .unwrap();
        let mut context = builder.build_p1();

        let DirectoryOrErrno::Found(dir) =
            find_directory(&mut context, PREOPENED_FD).await.unwrap()
        else {
            panic!("the directory is not in the resource table");
        };
        let listing = DirectoryListing::read_from(&dir).unwrap();

        let AlignedScratchMemory(stat) = &mut AlignedScratchMemory([0; 64]);
        let mut memory = GuestMemory::Unshared(stat);
        let errno = wasi::fd_filestat_get(&mut context, &mut memory, PREOPENED_FD, 0).await;
        assert_eq!(errno.unwrap(), SUCCESS);
        assert_eq!(listing.entries_after(0)[INODE], stat[INODE]);
    }
}
