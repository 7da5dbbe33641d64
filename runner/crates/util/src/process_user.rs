//! Turns a process of root into one of another user, so that the files it creates belong to that user.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

/// The bits of two capabilities, and the version of their layout, from `linux/capability.h`.
const CAP_DAC_OVERRIDE: u32 = 1 << 1;
const CAP_DAC_READ_SEARCH: u32 = 1 << 2;
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;

static HAS_ROOT_FILE_ACCESS: AtomicBool = AtomicBool::new(false);

/// The part of root's access to files that a process keeps. The programs that it starts get none of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootFileAccess {
    None,
    Read,
    ReadAndWrite,
}

/// A user of this machine.
#[derive(Debug)]
pub struct UserAccount {
    name: CString,
    pub uid: u32,
    gid: u32,
    pub home: PathBuf,
}

#[repr(C)]
struct CapabilityHeader {
    version: u32,
    pid: libc::c_int,
}

#[repr(C)]
#[derive(Default)]
struct CapabilitySets {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// Whether this process runs as another user than root, but can read files that this user can't.
pub fn has_root_file_access() -> bool {
    HAS_ROOT_FILE_ACCESS.load(Ordering::Relaxed)
}

impl UserAccount {
    /// `None` if there is no user with this name.
    pub fn find(name: &str) -> Option<Self> {
        let name = CString::new(name).ok()?;
        let mut entry = std::mem::MaybeUninit::<libc::passwd>::uninit();
        let mut strings = vec![0; 16 << 10];
        let mut found = std::ptr::null_mut();

        // SAFETY: the name ends with a zero, and the other pointers lead to memory of the given sizes. If the call
        // sets `found`, it points to `entry`, whose strings are in `strings`.
        unsafe {
            libc::getpwnam_r(
                name.as_ptr(),
                entry.as_mut_ptr(),
                strings.as_mut_ptr(),
                strings.len(),
                &raw mut found,
            );
            let entry = found.as_ref()?;
            let home = CStr::from_ptr(entry.pw_dir);

            Some(Self {
                name,
                uid: entry.pw_uid,
                gid: entry.pw_gid,
                home: OsStr::from_bytes(home.to_bytes()).into(),
            })
        }
    }

    /// Makes this process one of this user, with the user's groups. There is no way back. Call it before a second
    /// thread starts, because each thread has its own capabilities.
    ///
    /// # Errors
    /// When the process isn't root's.
    pub fn become_user(&self, access: RootFileAccess) -> io::Result<()> {
        let capabilities = match access {
            RootFileAccess::None => 0,
            RootFileAccess::Read => CAP_DAC_READ_SEARCH,
            RootFileAccess::ReadAndWrite => CAP_DAC_OVERRIDE,
        };
        let mut header = CapabilityHeader {
            version: CAPABILITY_VERSION_3,
            pid: 0,
        };
        let low_bits = CapabilitySets {
            effective: capabilities,
            permitted: capabilities,
            inheritable: 0,
        };
        let sets = [low_bits, CapabilitySets::default()];
        let keep_capabilities: libc::c_ulong = 1;

        // SAFETY: the name ends with a zero, and the header and the two sets have the kernel's layout.
        unsafe {
            check(libc::initgroups(self.name.as_ptr(), self.gid))?;
            check(libc::setgid(self.gid))?;
            check(libc::prctl(libc::PR_SET_KEEPCAPS, keep_capabilities))?;
            check(libc::setuid(self.uid))?;
            check(libc::syscall(
                libc::SYS_capset,
                &raw mut header,
                sets.as_ptr(),
            ))?;
        }

        HAS_ROOT_FILE_ACCESS.store(access != RootFileAccess::None, Ordering::Relaxed);
        Ok(())
    }
}

fn check(result: impl Into<i64>) -> io::Result<()> {
    if result.into() == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_name() {
        let uid = |name| UserAccount::find(name).map(|user| user.uid);
        assert_eq!([uid("root"), uid("no such user")], [Some(0), None]);
    }
}
