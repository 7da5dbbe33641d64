//! Detects network file systems, where events and file leases miss the writes of other machines.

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
    let magic = rustix::fs::statfs(path).ok()?.f_type;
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
