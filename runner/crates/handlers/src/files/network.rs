//! Detects network file systems, where events and file leases miss the writes of other machines.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// File systems that report no changes made by other machines, by their numbers in `statfs(2)` (`magic.h` of the
/// kernel).
const NETWORK_FILE_SYSTEMS: [(i64, &str); 8] = [
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xfe53_4d42, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0x0102_1997, "9p"),
    (0x6573_5546, "FUSE"),
    (0x00c3_6400, "Ceph"),
    (0x7461_636f, "OCFS2"),
];

/// The name of the network file system that `path` is on, if it is on one.
pub(crate) fn network_file_system(path: &Path) -> Option<&'static str> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    let mut stats = std::mem::MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: the path is a C string and the pointer is to a statfs of ours, which the call fills.
    if unsafe { libc::statfs(path.as_ptr(), stats.as_mut_ptr()) } != 0 {
        return None;
    }

    // SAFETY: the call has succeeded, so it has initialised the struct.
    let magic = unsafe { stats.assume_init() }.f_type;
    #[allow(
        clippy::useless_conversion,
        reason = "the field has another type on other systems"
    )]
    let magic = i64::from(magic);
    NETWORK_FILE_SYSTEMS
        .iter()
        .find(|(number, _)| *number == magic)
        .map(|(_, name)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_file_system_is_no_network_file_system_and_a_missing_one_is_not_either() {
        assert_eq!(network_file_system(Path::new("/proc")), None);
        assert_eq!(network_file_system(Path::new("/no/such/folder")), None);
    }
}
