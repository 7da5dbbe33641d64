//! Opens a guest's granted directories as WASI preopens.

use std::fs::{self, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use wasmtime_wasi::{FsPerms, WasiCtxBuilder};

use crate::grants::{DirGrant, Grants};

pub(crate) mod thread_pools;

/// Opens the directories of a guest. Blocks for as long as their file systems take to respond.
///
/// # Errors
/// A message that explains why a directory cannot be opened.
pub(crate) fn preopen_dirs(wasi: &mut WasiCtxBuilder, grants: &Grants) -> Result<(), String> {
    for dir in &grants.dirs {
        preopen_dir(wasi, dir).map_err(|error| {
            format!(
                "cannot open the directory {} of allow.dirs: {error}",
                dir.host.display()
            )
        })?;
    }
    Ok(())
}

/// Preopens one directory. WASI confines the guest to it, whatever symlinks it contains. But a symlink may have replaced
/// the directory itself since the operator allowed it. So it is opened once, and that same handle is both checked and
/// given to the guest.
fn preopen_dir(wasi: &mut WasiCtxBuilder, dir: &DirGrant) -> Result<(), String> {
    let handle = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC)
        .open(&dir.host)
        .map_err(|error| error.to_string())?;

    let handle_path = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
    let real_path = fs::read_link(&handle_path)
        .map_err(|error| format!("{}: {error}", handle_path.display()))?;
    if real_path != dir.host {
        return Err(format!("it is a link to {}", real_path.display()));
    }

    let perms = if dir.writable {
        FsPerms::ReadWrite
    } else {
        FsPerms::ReadOnly
    };
    let preopened = wasi
        .preopened_dir(&handle_path, &dir.guest, perms)
        .map(drop);
    // Keep the descriptor open until here, so that its number can't be reused earlier.
    drop(handle);
    preopened.map_err(|error| format!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_preopened_unless_its_path_has_a_symlink() {
        let root = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(root.path()).unwrap();
        fs::create_dir_all(root.join("other/x")).unwrap();
        fs::create_dir(root.join("real")).unwrap();
        fs::write(root.join("file"), "").unwrap();
        std::os::unix::fs::symlink(root.join("other"), root.join("link")).unwrap();

        let preopen = |path: &str, writable: bool| {
            let dir = DirGrant {
                host: root.join(path),
                guest: "/data".to_owned(),
                writable,
            };
            preopen_dir(&mut WasiCtxBuilder::new(), &dir)
        };

        assert_eq!(preopen("real", false), Ok(()));
        assert_eq!(preopen("real", true), Ok(()));
        let other = root.join("other").display().to_string();
        assert_eq!(
            preopen("link", false),
            Err(format!("it is a link to {other}"))
        );
        assert_eq!(
            preopen("link/x", false),
            Err(format!("it is a link to {other}/x"))
        );
        assert!(
            preopen("file", false)
                .unwrap_err()
                .contains("Not a directory")
        );
        assert!(preopen("none", false).unwrap_err().contains("No such file"));
    }
}
