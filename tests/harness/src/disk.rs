//! A small disk in memory, which a test can fill.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::not_tried::not_tried;

/// Set in the copy of a test that runs in a namespace where it may mount.
const IN_NAMESPACE_VARIABLE: &str = "HOURHAND_TEST_NAMESPACE";

/// The free space on the disk of a directory.
#[allow(unsafe_code, reason = "the standard library has no statvfs")]
pub fn free_bytes(dir: &Path) -> u64 {
    let path = CString::new(dir.as_os_str().as_bytes()).expect("no zero byte");

    // SAFETY: all of a statvfs may be zero, and the call fills it; the path is a terminated string.
    let stats = unsafe {
        let mut stats: libc::statvfs = std::mem::zeroed();
        assert_eq!(libc::statvfs(path.as_ptr(), &raw mut stats), 0);
        stats
    };
    stats.f_bavail * stats.f_frsize
}

/// A disk of 64 MiB.
pub struct Disk(PathBuf);

#[allow(unsafe_code, reason = "the standard library mounts nothing")]
impl Disk {
    fn mount(directory: &Path) -> std::io::Result<Self> {
        let path = CString::new(directory.as_os_str().as_bytes()).expect("no zero byte");
        let kind = c"tmpfs";
        let size = c"size=64m";

        // SAFETY: all are terminated strings that outlive the call.
        let status = unsafe {
            libc::mount(
                kind.as_ptr(),
                path.as_ptr(),
                kind.as_ptr(),
                libc::MS_NOSUID,
                size.as_ptr().cast(),
            )
        };

        if status == 0 {
            Ok(Self(directory.to_owned()))
        } else {
            Err(std::io::Error::last_os_error())
        }
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The free space in bytes.
    pub fn free(&self) -> u64 {
        free_bytes(&self.0)
    }

    /// Uses up space with a file of this size.
    pub fn take(&self, name: &str, bytes: usize) {
        fs::write(self.0.join(name), vec![0; bytes]).expect("written");
    }

    /// Uses up all remaining space with one file.
    pub fn fill_up(&self, name: &str) {
        let mut file = File::create(self.0.join(name)).expect("made");
        for chunk_size in [1 << 16, 1 << 12, 1] {
            while file.write_all(&vec![0; chunk_size]).is_ok() {}
        }
    }

    /// Deletes a file to free its space.
    pub fn give_back(&self, name: &str) {
        fs::remove_file(self.0.join(name)).expect("removed");
    }
}

#[allow(unsafe_code, reason = "the standard library mounts nothing")]
impl Drop for Disk {
    fn drop(&mut self) {
        let path = CString::new(self.0.as_os_str().as_bytes()).expect("no zero byte");
        // SAFETY: a terminated string that outlives the call.
        unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) };
    }
}

/// Runs a test on a small disk. `test` is its full name: if only root may mount, the test runs again in a user namespace.
/// If that isn't allowed either, the test is reported as not tried.
pub fn on_a_disk(test: &str, body: impl FnOnce(&Disk)) {
    let directory = tempfile::tempdir().expect("a folder");
    match Disk::mount(directory.path()) {
        Ok(disk) => body(&disk),
        Err(_) if std::env::var_os(IN_NAMESPACE_VARIABLE).is_none() => in_a_namespace(test),
        Err(error) => not_tried(&format!("a disk cannot be mounted: {error}")),
    }
}

#[allow(clippy::print_stdout, reason = "the output of the copy")]
fn in_a_namespace(test: &str) {
    let test_program = std::env::current_exe().expect("this program");
    let output = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount"])
        .arg(test_program)
        .args([test, "--exact", "--nocapture"])
        .env(IN_NAMESPACE_VARIABLE, "1")
        .output();

    match output {
        Ok(output) if String::from_utf8_lossy(&output.stdout).contains("running 1 test") => {
            let printed =
                String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
            println!("{printed}");
            assert!(output.status.success(), "{printed}");
        }
        _ => not_tried("neither may a disk be mounted nor a namespace be made"),
    }
}
